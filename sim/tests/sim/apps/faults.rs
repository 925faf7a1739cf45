//! Each scripted fault does what its name says.

use std::time::Duration;

use flota_core::driver::app::{Client, HandlerResult, Job};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::{Instant, sleep};

use super::{Log, SECOND, send_orders, worker};

/// Runs `test` with one worker whose handler takes 5 s, and has just received `order 0`.
fn with_busy_worker(test: impl AsyncFnOnce(Client, Env, Log) -> HandlerResult + Send + 'static) {
    let log = Log::default();
    let seen = log.clone();
    let service = async move |client, env| {
        log.add("start");
        worker(client, env, log.clone(), SECOND * 5).await
    };
    let apps = Apps::new(0).service("billing", 1, service).test(async move |client, env| {
        send_orders(&client, 1).await?;
        test(client, env, seen).await
    });
    apps.run().unwrap();
}

#[test]
fn a_kill_drops_the_handler_and_releases_nothing() {
    with_busy_worker(async |_, env, log| {
        env.kill("billing", 0, SECOND);
        sleep(SECOND * 25).await;
        assert_eq!(log.lines(), ["start", "start"], "the message stays pending until it is claimed");
        env.settle().await;
        assert_eq!(log.count("order 0"), 1);
        Ok(())
    });
}

#[test]
fn a_kill_drops_the_spawned_tasks_of_one_instance() {
    let log = Log::default();
    let seen = log.clone();
    let service = async move |_, env: Env| -> HandlerResult {
        let log = log.clone();
        Ok(tokio::spawn(async move {
            sleep(SECOND * 3).await;
            log.add(env.instance());
        })
        .await?)
    };
    let apps = Apps::new(0).service("sleeper", 3, service).test(async move |_, env| {
        env.kill("sleeper", 1, Duration::MAX);
        env.settle().await;
        assert_eq!(seen.lines(), ["0", "2"]);
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn a_stop_lets_the_handler_finish_before_the_restart() {
    with_busy_worker(async |_, env, log| {
        env.stop("billing", 0, SECOND);
        env.settle().await;
        assert_eq!(log.lines(), ["start", "order 0", "start"]);
        Ok(())
    });
}

#[test]
fn a_stop_kills_a_service_at_once_or_after_its_grace_period() {
    let log = Log::default();
    let seen = log.clone();
    let service = async move |_, env: Env| -> HandlerResult {
        log.add(env.instance());
        if env.instance() == 1 {
            env.stopping().await;
        }
        std::future::pending().await
    };
    let apps = Apps::new(0).service("stubborn", 2, service).test(async move |_, env| {
        (0..2).for_each(|instance| env.stop("stubborn", instance, SECOND));
        sleep(SECOND * 30).await;
        assert_eq!(seen.lines(), ["0", "1", "0"]);
        sleep(SECOND * 2).await;
        assert_eq!(seen.lines(), ["0", "1", "0", "1"]);
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn overlapping_pauses_hold_the_tasks_until_the_last_one_ends() {
    with_busy_worker(async |_, env, log| {
        env.pause("billing", 0, SECOND * 10);
        env.pause("billing", 0, SECOND);
        sleep(SECOND * 9).await;
        assert_eq!(log.lines(), ["start"]);
        sleep(SECOND + SECOND / 100).await;
        assert_eq!(log.lines(), ["start", "order 0"], "the clock has kept running");
        Ok(())
    });
}

#[test]
fn a_partition_blocks_messages_but_not_tasks() {
    with_busy_worker(async |client, env, log| {
        env.partition("billing", 0, SECOND * 20);
        client.topic("orders").send("order 1").await?;
        sleep(SECOND * 19).await;
        assert_eq!(log.lines(), ["start", "order 0"]);
        env.settle().await;
        assert_eq!(log.count("order 1"), 1);
        Ok(())
    });
}

#[test]
fn a_crashed_broker_returns_with_its_data() {
    with_busy_worker(async |client, env, log| {
        client.topic("unread").send("kept").await?;
        let start = Instant::now();
        env.crash_broker(0, SECOND * 10);
        client.topic("orders").send("order 1").await?;
        assert!(start.elapsed() >= SECOND * 10);
        let mut unread = client.topic("unread").group("late").subscribe().await?;
        let kept = unread.next().await.unwrap();
        assert_eq!(kept.text()?, "kept");
        drop(kept.done());
        env.settle().await;
        assert_eq!(log.count("order 1"), 1);
        Ok(())
    });
}

#[test]
fn a_send_fails_in_time_if_the_broker_is_gone_for_good() {
    with_busy_worker(async |client, env, _| {
        env.crash_broker(0, Duration::MAX);
        sleep(SECOND * 100).await;
        let start = Instant::now();
        assert!(client.topic("orders").send("order 1").await.is_err());
        assert_eq!(start.elapsed().as_secs(), 30);
        Ok(())
    });
}

#[test]
fn settle_waits_for_a_listener_that_reconnects_after_a_partition() {
    for seconds in [8, 14, 16, 25] {
        let log = Log::default();
        let heard = log.clone();
        let listener = async |client: Client, _| {
            let (log, mut news) = (log, client.broadcast("news").subscribe().await?);
            while news.next().await.is_some() {
                log.add("news");
            }
            HandlerResult::Ok(())
        };
        let apps = Apps::new(0).service("cache", 1, listener).test(async move |client, env| {
            env.partition("cache", 0, SECOND * seconds);
            sleep(SECOND * 7).await;
            client.broadcast("news").publish("news").await?;
            env.settle().await;
            assert_eq!(heard.count("news"), 1, "after a partition of {seconds} s");
            Ok(())
        });
        apps.run().unwrap();
    }
}

#[test]
fn the_duration_of_a_fault_does_not_count_towards_the_time_limit() {
    let log = Log::default();
    let seen = log.clone();
    let apps = Apps::new(0).service("billing", 1, |client, env| worker(client, env, log, SECOND));
    let apps = apps.time_limit(SECOND * 60).test(async move |client, env| {
        env.kill("billing", 0, SECOND * 300);
        send_orders(&client, 1).await?;
        env.settle().await;
        assert_eq!(seen.lines(), ["order 0"]);
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn drains_move_a_backlog_to_the_last_broker() {
    let apps = Apps::new(0).brokers(3).options(|options| options.namespace("shop")).test(async |client, env| {
        send_orders(&client, 12).await?;
        env.drain(0);
        env.drain(2);
        env.settle().await;
        assert_eq!(client.fleet().iter().filter(|broker| broker.ready).count(), 1);
        let log = Log::default();
        tokio::spawn(worker(client, env.clone(), log.clone(), SECOND));
        env.settle().await;
        assert_eq!((log.lines().len(), env.sent("orders").len()), (12, 12));
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn a_failover_moves_the_clients_to_the_replica() {
    let apps = Apps::new(0).replicas().test(async |client, env| {
        let log = Log::default();
        tokio::spawn(worker(client.clone(), env.clone(), log.clone(), SECOND));
        let ready = || client.fleet().iter().find(|broker| broker.ready).unwrap().address.clone();
        let first = ready();
        for is_first in [false, true] {
            env.fail_over(0);
            send_orders(&client, 20).await?;
            env.settle().await;
            assert_eq!(ready() == first, is_first);
        }
        assert!((0..20).all(|order| log.count(&format!("order {order}")) >= 2), "{:?}", log.lines());
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn a_service_that_fails_after_a_fault_is_restarted() {
    let log = Log::default();
    let seen = log.clone();
    let service = async move |client: Client, _| -> HandlerResult {
        log.add("start");
        client.ready_within(SECOND * 3).await?;
        log.add("ready");
        Ok(client.topic("orders").group("billing").run(async |_: Job| ()).await?)
    };
    let apps = Apps::new(0).service("billing", 1, service).test(async move |_, env| {
        env.crash_broker(0, SECOND * 6);
        env.kill("billing", 0, SECOND);
        env.settle().await;
        assert_eq!(seen.lines(), ["start", "ready", "start", "start", "ready"]);
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn a_crowd_loses_nothing_in_a_deploy_with_a_drain_and_a_failover() {
    let build = |seed| {
        let log = Log::default();
        let seen = log.clone();
        let apps = Apps::new(seed).brokers(3).replicas().options(|options| options.namespace("shop")).chaos();
        let apps = apps.service("billing", 30, move |client, env| worker(client, env, log.clone(), SECOND / 5));
        apps.test(async move |client, env| {
            let orders = tokio::spawn(async move { send_orders(&client, 100).await });
            env.drain(0);
            env.fail_over(1);
            for instance in 0..30 {
                env.stop("billing", instance, SECOND);
                sleep(SECOND / 4).await;
            }
            orders.await??;
            env.settle().await;
            (0..100).for_each(|order| assert!(seen.count(&format!("order {order}")) > 0, "order {order} is lost"));
            Ok(())
        })
    };
    check(super::seeds().step_by(15), build).unwrap();
}

#[test]
fn a_failover_soon_after_a_long_restart_loses_no_send() {
    // Discovery forgets the broker. Whether the client or the replica reconnects first depends on the time.
    for down_ms in (10_000..11_000).step_by(200) {
        let apps = Apps::new(1).brokers(1).replicas().test(async move |client, env| {
            client.topic("t").send("first").await?;
            sleep(10 * SECOND).await;
            env.crash_broker(0, Duration::from_millis(down_ms));
            sleep(13 * SECOND).await;
            env.fail_over(0);
            for _ in 0..20 {
                client.topic("t").send("later").await?;
                sleep(SECOND / 10).await;
            }
            let report = client.verify_sends().await?;
            assert!(report.possibly_lost() == 0 && report.repeated() > 0, "{report:?}");
            Ok(())
        });
        apps.run().unwrap();
    }
}

/// The worker forgets the broker, and a new broker takes the place of its reader. On a busy stream, a claim scan notices the
/// message only if it precedes the first read, which depends on the seed.
#[test]
fn a_message_in_a_lost_reply_is_recovered_when_its_forgotten_broker_returns() {
    let build = |seed| {
        let log = Log::default();
        let handled = log.clone();
        let apps = Apps::new(seed)
            .spare_brokers(1)
            .service("billing", 1, |client, env| worker(client, env, log, Duration::ZERO));
        apps.test(async move |client, env| {
            sleep(5 * SECOND / 2).await;
            env.partition_from("billing", 0, 0, 12 * SECOND);
            client.topic("orders").send("lost").await?;
            sleep(10 * SECOND).await;
            env.start_broker(1);
            send_orders(&client, 60).await?;
            assert_eq!(handled.count("lost"), 1);
            Ok(())
        })
    };
    check(0..16, build).unwrap();
}
