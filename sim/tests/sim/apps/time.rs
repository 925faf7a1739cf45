//! Virtual time, skips, and waiting until nothing is left to do.

use std::time::{Duration, UNIX_EPOCH};

use flota_core::diagnostic::Level;
use flota_core::driver::app::{Client, HandlerResult, Job, Mail, Message, Order, Request, Schedule, TrackedState};
use flota_sim::apps::{self, Apps};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval, sleep, timeout};

use super::{HOUR, Log, SECOND, seeds, worker};

/// Without a skip, every test that waits for an hour would exceed this limit.
const SHORT: Duration = Duration::from_secs(120);

#[test]
fn a_message_that_is_delayed_by_an_hour_arrives_on_time() {
    let apps = Apps::new(0).time_limit(SHORT).test(async |client, env| {
        let (reminders, start) = (client.topic("reminders"), Instant::now());
        let mut jobs = reminders.group("mail").subscribe().await?;
        reminders.send(Message::new("trial ends").key_str("ann").header("plan", "pro").delay(HOUR)).await?;
        let [sent] = &env.sent("reminders")[..] else { panic!("one message is scheduled") };
        assert_eq!(
            (&*sent.text(), sent.key(), sent.header("plan")),
            ("trial ends", Some(&b"ann"[..]), Some(&b"pro"[..]))
        );
        assert!(timeout(HOUR - SECOND / 1_000, jobs.next()).await.is_err());
        assert_eq!(jobs.next().await.unwrap().id(), sent.id());
        assert!(start.elapsed() < HOUR + SECOND, "{:?}", start.elapsed());
        assert_eq!(env.sent("reminders").len(), 1);
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn settle_waits_for_all_retries_and_the_dead_letter() {
    apps::test(async |client, env| {
        tokio::spawn(
            client.topic("orders").group("billing").run(async |_: Job| HandlerResult::<()>::Err("declined".into())),
        );
        client.topic("orders").send("order 1").await?;
        env.settle().await;
        let [dead] = &env.dead_letters("orders")[..] else { panic!("one dead letter") };
        assert_eq!((dead.body(), dead.reason(), dead.attempts()), (&b"order 1"[..], Some("declined"), Some(5)));
        assert_eq!(dead.group(), Some("billing"));
        Ok(())
    });
}

#[test]
fn every_kind_of_consumer_works_after_a_skip_of_a_month() {
    let log = Log::default();
    let seen = log.clone();
    let service = async move |client: Client, _| -> HandlerResult {
        let mut diagnostics = client.diagnostics();
        let mut news = client.broadcast("news").subscribe().await?;
        let ordered = async |job: Job| log.add(String::from_utf8_lossy(job.body()));
        let listed = async |_: Mail| log.add("list");
        tokio::select! {
            biased;
            ended = client.topic("orders").group("billing").order(Order::Key).run(&ordered) => ended?,
            ended = client.list("mails").run(&listed) => ended?,
            ended = client.service("echo").serve(async |request: Request| request.body().to_string()) => ended?,
            () = async { while news.next().await.is_some() { log.add("news") } } => {}
            () = async { while let Some(one) = diagnostics.next().await { assert_eq!(one.level(), Level::Info, "{one}") } } => {}
        }
        Ok(())
    };
    let apps = Apps::new(1).brokers(2).options(|options| options.namespace("shop")).service("all", 2, service);
    let apps = apps.time_limit(SHORT).test(async move |client, env| {
        let (month, start) = (HOUR * 720, env.now());
        client.topic("orders").send(Message::new("due").at(start + month)).await?;
        env.settle().await;
        assert!((month..month + SECOND * 5).contains(&env.now().duration_since(start)?));
        sleep(HOUR * 24).await;
        assert_eq!(timeout(SECOND, client.service("echo").call("hello")).await??.content.body, "hello");
        client.broadcast("news").publish("news").await?;
        client.list("mails").push(&"mail").await?;
        client.topic("orders").send("now").await?;
        sleep(SECOND * 2).await;
        assert_eq!(["due", "now", "list", "news"].map(|line| seen.count(line)), [1, 1, 1, 2]);
        assert_eq!(env.published("news").len(), 1);
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn the_timer_of_a_service_ends_a_skip() {
    let log = Log::default();
    let seen = log.clone();
    let hourly = async |client: Client, _| -> HandlerResult {
        client.ready().await?;
        let mut hours = interval(HOUR);
        loop {
            hours.tick().await;
            timeout(SECOND / 10, client.topic("orders").send("report")).await??;
        }
    };
    let apps = Apps::new(2)
        .service("hourly", 1, hourly)
        .service("billing", 1, move |client, env| worker(client, env, log.clone(), SECOND));
    let apps = apps.time_limit(SHORT).test(async move |_, _| {
        sleep(HOUR * 3 + SECOND * 60).await;
        assert_eq!(seen.count("report"), 4);
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn the_timers_of_a_service_are_never_early_and_at_most_five_percent_late() {
    let (ended, mut all_ended) = mpsc::unbounded_channel();
    let sleeper = async move |_, env: apps::Env| -> HandlerResult {
        for ms in (0..100).map(|round| 1 + env.random() % (10 << (round / 5))) {
            let (start, wall, wanted) = (Instant::now(), env.now(), Duration::from_millis(ms));
            sleep(wanted).await;
            assert!((wanted..=wanted + wanted / 20).contains(&start.elapsed()), "{wanted:?}: {:?}", start.elapsed());
            assert_eq!(env.now().duration_since(wall)?, start.elapsed());
        }
        Ok(ended.send(())?)
    };
    let apps = Apps::new(3)
        .service("sleeper", 1, sleeper)
        .test(async move |_, _| Ok(all_ended.recv().await.ok_or("no end")?));
    apps.run().unwrap();
}

#[test]
fn a_schedule_lets_time_skip_and_ticks_on_time() {
    // The longer period outlasts the schedule's record.
    for period in [HOUR * 24, HOUR * 24 * 40] {
        let scheduler = async move |client: Client, env: apps::Env| -> HandlerResult {
            let job = client.topic("reports").recur("regular", Schedule::every(period)?)?;
            Ok(job.run_until(env.stopping(), |_| "report").await?)
        };
        let apps = Apps::new(0).brokers(3).service("scheduler", 2, scheduler);
        let apps = apps.time_limit(SHORT).test(async move |client, env| {
            let mut jobs = client.topic("reports").group("mail").subscribe().await?;
            env.settle().await;
            let periods = env.now().duration_since(UNIX_EPOCH)?.as_secs() / period.as_secs();
            for tick in (1..=3).map(|count| UNIX_EPOCH + period * (periods as u32 + count)) {
                drop(jobs.next().await.unwrap().done());
                let late = env.now().duration_since(tick)?;
                assert!(late < SECOND / 50, "{late:?}");
            }
            Ok(())
        });
        apps.run().unwrap();
    }
}

#[test]
fn a_wait_lets_time_skip_until_its_timeout_or_its_job() {
    let apps = Apps::new(0).brokers(2).time_limit(SHORT).test(async |client, _| {
        let group = client.topic("reports").group("mail").track(HOUR);
        tokio::spawn(group.run(async |_: Job| ()));
        let id = client.topic("reports").send(Message::new("report").delay(HOUR)).await?.id;
        let start = Instant::now();
        let wait = async |timeout| (group.wait(id, timeout).await.unwrap().state, start.elapsed());
        let (short, long) = tokio::join!(biased; wait(HOUR / 2), wait(HOUR * 2));
        assert!(!short.0.is_final() && (HOUR / 2..HOUR / 2 + SECOND / 100).contains(&short.1), "{short:?}");
        assert!(long.0 == TrackedState::Done && long.1 < HOUR + SECOND, "{long:?}");
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn many_waits_and_a_schedule_let_time_skip_under_random_faults() {
    let scheduler = async |client: Client, env: apps::Env| -> HandlerResult {
        let job = client.topic("reports").recur("hourly", Schedule::every(HOUR)?)?;
        Ok(job.run_until(env.stopping(), |_| "report").await?)
    };
    let waiting = |seed| {
        Apps::new(seed).brokers(2).chaos().service("scheduler", 2, scheduler).test(async |client, env| {
            for _ in 0..10 {
                let (group, id) = (client.topic("unread").group("mail"), client.topic("unread").send("x").await?.id);
                tokio::spawn(async move { group.wait(id, HOUR * 4).await });
                sleep(SECOND / 20).await;
            }
            sleep(HOUR * 3).await;
            assert_eq!(env.sent("reports").len(), 3);
            Ok(())
        })
    };
    apps::check(seeds(), waiting).unwrap();
}

#[test]
fn a_wait_notices_a_cancellation_just_before_a_skip_or_during_one() {
    for after in (38..48).map(|quarters| SECOND * quarters / 4).chain([HOUR]) {
        let apps = Apps::new(0).time_limit(SHORT).test(async move |client, _| {
            let (topic, start) = (client.topic("reports"), Instant::now());
            let (group, id) = (topic.group("mail"), topic.send("report").await?.id);
            let cancel = async {
                sleep(after).await;
                topic.cancel(id).await.unwrap();
            };
            assert_eq!(tokio::join!(biased; group.wait(id, HOUR * 2), cancel).0?.state, TrackedState::Cancelled);
            assert!(start.elapsed() < after + SECOND, "{:?}", start.elapsed());
            Ok(())
        });
        apps.run().unwrap();
    }
}

#[test]
fn a_long_call_is_not_skipped() {
    apps::test(async |client, _| {
        let start = Instant::now();
        assert!(client.service("absent").timeout(SECOND * 300).call("hello").await.is_err());
        assert_eq!(start.elapsed().as_secs(), 300);
        Ok(())
    });
}

#[test]
fn settle_waits_for_lists_and_not_for_messages_that_no_consumer_takes() {
    apps::test(async |client, env| {
        let log = Log::default();
        let handled = log.clone();
        tokio::spawn(client.list("mails").run(move |_: Mail| {
            let log = log.clone();
            async move {
                sleep(SECOND * 8).await;
                log.add("mail");
            }
        }));
        tokio::spawn(client.topic("paused").group("billing").run(async |_: Job| ()));
        env.settle().await;
        client.admin().pause_group("paused", "billing").await?;
        sleep(SECOND * 5).await;
        client.topic("paused").send("waits").await?;
        client.topic("unread").send("waits").await?;
        client.topic("unread").send(Message::new("waits").delay(HOUR)).await?;
        client.list("unread").push(&"waits").await?;
        client.list("mails").push(&"mail").await?;
        let start = Instant::now();
        env.settle().await;
        assert_eq!(handled.count("mail"), 1);
        assert!(start.elapsed() < SECOND * 15);
        Ok(())
    });
}

#[test]
fn a_task_may_wait_in_a_loop_of_yields() {
    apps::test(async |_, _| {
        let timer = tokio::spawn(sleep(SECOND / 10));
        while !timer.is_finished() {
            tokio::task::yield_now().await;
        }
        Ok(timer.await?)
    });
}

#[tokio::test]
async fn a_simulation_can_start_inside_a_runtime() {
    apps::test(async |client, env| {
        client.topic("orders").send("order 1").await?;
        assert_eq!(env.sent("orders").len(), 1);
        Ok(())
    });
}
