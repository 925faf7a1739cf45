//! Virtual time, skips, and waiting until nothing is left to do.

use std::time::Duration;

use flota_core::diagnostic::Level;
use flota_core::driver::app::{Client, HandlerResult, Job, Mail, Message, Order, Request};
use flota_sim::apps::{self, Apps};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval, sleep, timeout};

use super::{HOUR, Log, SECOND, worker};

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
