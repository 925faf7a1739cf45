//! Each way in which a run ends or waits, and the timeout of a wait.

use flota_core::driver::app::TrackedState::*;
use flota_core::driver::app::admin::{Letters, Position};
use flota_core::driver::app::{Client, Group, HandlerResult, Job, Limit, Message, Order, Reject};
use flota_sim::apps::{Apps, Env};
use tokio::time::{Instant, sleep};

use super::super::{HOUR, SECOND};
use super::{fill, numbered};

/// Runs one worker, whose handler does what the body says, beside `test`.
fn simulate(
    configure: fn(Group) -> HandlerResult<Group>,
    test: impl AsyncFnOnce(Client, Group, Env) -> HandlerResult + Send + 'static,
) {
    let worker = async move |client: Client, env: Env| -> HandlerResult {
        let handle = async |job: Job| -> HandlerResult {
            match job.text()? {
                "bad" => return Err(Reject::new("bad").into()),
                "snooze" => {
                    job.snooze(HOUR);
                    return Ok(());
                }
                "crash" => env.kill("worker", 0, SECOND),
                _ => {}
            }
            sleep(if job.text()? == "slow" { 10 * SECOND } else { SECOND / 10 }).await;
            Ok(job.set_result(job.body_bytes())?)
        };
        Ok(configure(client.topic("t").group("g").track(20 * SECOND).concurrency(1))?.run(&handle).await?)
    };
    let apps = Apps::new(1).brokers(2).options(|options| options.namespace("shop")).service("worker", 1, worker);
    apps.test(async move |client, env| test(client.clone(), client.topic("t").group("g"), env).await).run().unwrap();
}

#[test]
fn a_job_that_no_handler_finishes_still_ends() {
    let configs: [fn(Group) -> _; 2] =
        [|group| Ok(group.max_deliveries(2)), |group| Ok(group.max_deliveries(2).order(Order::Key).dedupe(HOUR))];
    for configure in configs {
        simulate(configure, async |client, group, _| {
            let (topic, keyed) = (client.topic("t"), |body| Message::new(body).key("k"));
            topic.send(keyed("slow")).await?;
            let expired = topic.send(keyed("x").expires(5 * SECOND)).await?.id;
            assert_eq!(group.wait(expired, 60 * SECOND).await?.state, Expired);
            let replaced = topic.clone().debounce(HOUR).send(keyed("x").unique("first")).await?.id;
            let deleted = topic.clone().debounce(HOUR).send(keyed("x")).await?.id;
            assert_eq!(
                [group.status(replaced).await?.state, group.status(deleted).await?.state],
                [Replaced, Scheduled]
            );
            client.admin().cancel("t", &[deleted]).await?;
            assert_eq!(group.status(deleted).await?.state, Cancelled);
            let poison = topic.send(Message::new("crash").unique("first")).await?.id;
            let status = group.wait(poison, 200 * SECOND).await?;
            assert_eq!((status.state, status.attempt), (Dead, Some(2)));
            Ok(())
        });
    }
}

#[test]
fn the_record_of_a_postponed_job_lasts_until_it_is_due() {
    let configure = |group: Group| Ok(group.limit(Limit::new("api").rate(0.001).per_key())?);
    simulate(configure, async |client, group, _| {
        let ids = fill(&client, "t", ["snooze", "x"].into_iter().map(|body| Message::new(body).key("k"))).await?;
        sleep(60 * SECOND).await;
        assert_eq!([group.status(ids[0]).await?.state, group.status(ids[1]).await?.state], [Retrying, Waiting]);
        Ok(())
    });
}

#[test]
fn only_a_success_makes_later_sends_duplicates() {
    let test = async |client: Client, group: Group, _| {
        let send = async |body| client.topic("t").send(Message::new(body).unique("name")).await.unwrap().id;
        let id = send("bad").await;
        assert_eq!(group.wait(id, HOUR).await?.state, Dead);
        for (body, state) in [("slow", Running), ("snooze", Retrying)] {
            assert_eq!(group.wait(send(body).await, 3 * SECOND).await?.state, state);
            client.topic("t").cancel(id).await?;
        }
        assert_eq!(group.wait(send("third").await, 3 * SECOND).await?.result.unwrap(), "third");
        for _ in 0..2 {
            sleep(SECOND).await;
            assert_eq!(group.status(send("bad").await).await?.result.unwrap(), "third");
        }
        Ok(())
    };
    simulate(|group| Ok(group.dedupe(HOUR)), test);
}

#[test]
fn a_scheduled_run_does_not_displace_a_later_one() {
    for broker in 0..2 {
        let test = async move |client: Client, group: Group, env: Env| {
            let (topic, later) = (client.topic("t"), |body, name| Message::new(body).unique(name).delay(100 * SECOND));
            sleep(2 * SECOND).await;
            let cancelled = topic.send(later("old", "a").key("k")).await?.id;
            client.admin().cancel_job("t", cancelled, Some("g")).await?;
            topic.send(later("new", "a").key("k")).await?;
            let first = topic.send(later("old", "b")).await?;
            // A key takes the name to the other broker.
            let mut second = first;
            for key in 0..32 {
                if second.broker == first.broker {
                    second = topic.send(later("new", "b").key(key.to_string())).await?;
                }
            }
            assert_ne!(first.broker, second.broker);
            env.drain(broker);
            for id in [cancelled, second.id] {
                assert_eq!(group.wait(id, 200 * SECOND).await?.result.unwrap(), "new");
            }
            Ok(())
        };
        simulate(Ok, test);
    }
}

#[test]
fn a_scheduled_name_has_one_place_and_does_not_wait_for_a_dead_broker() {
    let apps = Apps::new(1).brokers(3).test(async |client, env| {
        let topic = client.topic("t").partitions(4);
        for round in 0..2 {
            let began = Instant::now();
            for name in 0..20 {
                let message = Message::new("x").unique(format!("{round}-{name}")).delay(HOUR);
                let (first, second) = (topic.send(message.clone()).await?, topic.send(message).await?);
                assert_eq!((first.broker, first.partition), (second.broker, second.partition));
            }
            assert!(began.elapsed() < 3 * SECOND);
            env.crash_broker(round, HOUR);
            sleep(SECOND).await;
        }
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn a_cancelled_job_takes_no_token() {
    let test = async |client: Client, group: Group, _| {
        group.wait(client.topic("t").send("first").await?.id, HOUR).await?;
        let ids = fill(&client, "t", numbered(16).map(|message| message.key("k"))).await?;
        // The worker has fetched some of them.
        sleep(SECOND).await;
        for id in &ids[..15] {
            client.topic("t").cancel(*id).await?;
        }
        assert_eq!(group.wait(ids[15], 11 * SECOND).await?.state, Done);
        Ok(())
    };
    simulate(|group| Ok(group.limit(Limit::new("api").rate(0.1))?), test);
}

#[test]
fn an_outage_neither_ends_nor_prolongs_a_wait() {
    simulate(Ok, async |client, group, env| {
        let id = client.topic("t").send(Message::new("x").delay(5 * SECOND)).await?.id;
        (0..2).for_each(|broker| env.crash_broker(broker, 45 * SECOND));
        let began = Instant::now();
        let short = group.wait(id, 2 * SECOND).await?;
        assert!(short.is_partial && began.elapsed().abs_diff(2 * SECOND) < SECOND / 100, "{short:?}");
        assert_eq!(group.wait(id, 600 * SECOND).await?.state, Done);
        Ok(())
    });
}

#[test]
fn a_wait_does_not_take_an_earlier_run_while_the_broker_of_its_own_is_down() {
    for broker in 0..2 {
        let test = async move |client: Client, group: Group, env: Env| {
            let topic = client.topic("t");
            for _ in 0..4 {
                group.wait(topic.send(Message::new("old").unique("name")).await?.id, HOUR).await?;
            }
            let id = topic.send(Message::new("new").unique("name").delay(5 * SECOND)).await?.id;
            let late_wait = async {
                sleep(SECOND).await;
                env.crash_broker(broker, 45 * SECOND);
                sleep(SECOND).await;
                // A job that ends during the outage is not in doubt.
                let other = topic.send(Message::new("x").unique("other")).await?.id;
                sleep(SECOND).await;
                assert_eq!(group.wait(other, SECOND).await?.state, Done);
                group.wait(id, HOUR).await
            };
            let (early, late) = tokio::join!(biased; group.wait(id, HOUR), late_wait);
            assert_eq!([early?.result.unwrap(), late?.result.unwrap()], ["new"; 2]);
            Ok(())
        };
        simulate(|group| Ok(group.track(HOUR)), test);
    }
}

#[test]
fn a_cancelled_job_neither_dies_nor_expires() {
    let test = async |client: Client, group: Group, env: Env| {
        for message in [Message::new("crash"), Message::new("x").delay(20 * SECOND).expires(SECOND / 1_000)] {
            let id = client.topic("t").send(message).await?.id;
            sleep(10 * SECOND).await;
            client.admin().cancel_job("t", id, Some("g")).await?;
            env.settle().await;
            assert_eq!((group.status(id).await?.state, env.dead_letters("t").len()), (Cancelled, 0));
        }
        Ok(())
    };
    simulate(|group| Ok(group.max_deliveries(1).track(HOUR)), test);
}

#[test]
fn cancelling_a_blocking_retry_frees_its_key() {
    let test = async |client: Client, group: Group, _| {
        let ids = fill(&client, "t", ["snooze", "x"].into_iter().map(|body| Message::new(body).key("k"))).await?;
        assert_eq!(group.wait(ids[1], 30 * SECOND).await?.state, Waiting);
        client.topic("t").cancel(ids[0]).await?;
        assert_eq!(group.wait(ids[1], 3 * SECOND).await?.state, Done);
        Ok(())
    };
    simulate(|group| Ok(group.order(Order::Key).on_retry(flota_core::op::Retry::Block)), test);
}

#[test]
fn a_reset_ends_the_runs_that_it_skips_and_an_ending_does_not_outlive_a_later_run() {
    simulate(Ok, async |client, group, env| {
        let send = async || client.topic("t").send(Message::new("x").unique("name")).await.unwrap().id;
        let snoozed = client.topic("t").send("snooze").await?.id;
        group.wait(send().await, HOUR).await?;
        sleep(SECOND).await;
        env.kill("worker", 0, 5 * SECOND);
        sleep(SECOND).await;
        let named = send().await;
        sleep(SECOND).await;
        client.admin().reset_group("t", "g", Position::Now, true).await?;
        assert_eq!([group.status(snoozed).await?.state, group.status(named).await?.state], [Cancelled; 2]);
        assert_eq!(group.wait(send().await, HOUR).await?.state, Done);
        sleep(21 * SECOND).await;
        assert_eq!(group.status(named).await?.state, Unknown);
        Ok(())
    });
}

#[test]
fn a_cancellation_survives_the_failover_of_every_broker() {
    for brokers in 1..=2 {
        let apps = Apps::new(1).brokers(brokers).replicas().test(async move |client, env| {
            let (id, group) = (client.topic("t").send("x").await?.id, client.topic("t").group("g"));
            group.status(id).await?;
            sleep(SECOND + SECOND / 10).await;
            (0..brokers).for_each(|broker| env.fail_over(broker));
            sleep(SECOND / 100).await;
            client.topic("t").cancel(id).await?;
            sleep(15 * SECOND).await;
            assert_eq!(group.status(id).await?.state, Cancelled);
            Ok(())
        });
        apps.run().unwrap();
    }
}

#[test]
fn a_replay_during_a_failover_is_not_undone() {
    let worker = async |client: Client, _| {
        client.topic("t").group("g").track(HOUR).run(async |_: Job| Err::<(), _>(Reject::new("bad"))).await
    };
    let apps = Apps::new(1).brokers(1).replicas().service("worker", 1, worker).test(async |client, env| {
        let id = client.topic("t").send("x").await?.id;
        sleep(5 * SECOND + SECOND / 10).await;
        env.kill("worker", 0, HOUR);
        env.fail_over(0);
        sleep(SECOND / 100).await;
        assert_eq!(client.admin().replay("t", Letters::all()).await?.done, 1);
        sleep(15 * SECOND).await;
        assert_eq!(client.topic("t").group("g").status(id).await?.state, Waiting);
        Ok(())
    });
    apps.run().unwrap();
}
