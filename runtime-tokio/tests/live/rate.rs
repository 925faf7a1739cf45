//! `Group::rate`. Only lower bounds on time are asserted, which hold on a loaded machine too.

use std::future::pending;
use std::time::{Duration, Instant};

use flota_tokio::{Batch, Client, Job, Message};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use crate::support::{PATIENCE, Redis, client_of, require_redis, within};

async fn fill(client: &Client, count: usize) {
    let results = client.topic("t").partitions(3).send_all((0..count).map(|_| Message::new("x"))).await;
    assert!(results.iter().all(Result::is_ok));
}

/// Asserts that the `n`th message after `since` started no earlier than the rate allows, with `burst` at once.
async fn assert_paced(starts: &mut UnboundedReceiver<Instant>, since: Instant, count: u32, rate: u32, burst: u32) {
    for n in 1..=count {
        let elapsed = within(starts.recv()).await.unwrap() - since;
        assert!(elapsed >= Duration::from_secs(1) * n.saturating_sub(burst) / rate, "{n} after {elapsed:?}");
    }
}

#[tokio::test]
async fn every_kind_of_consumer_is_paced_and_saves_up_nothing_while_idle() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    let group = |name| client.topic("t").partitions(3).group(name).rate(16).unwrap();
    let [(run, run_starts), (batch, batch_starts), (own, own_starts)] = [(); 3].map(|()| unbounded_channel());
    tokio::spawn(group("run").run(move |_: Job| {
        run.send(Instant::now()).unwrap();
        async {}
    }));
    tokio::spawn(group("batch").run_batch(4, Duration::ZERO, move |jobs: Batch| {
        jobs.iter().for_each(|_| batch.send(Instant::now()).unwrap());
        async {}
    }));
    let mut jobs = group("own").subscribe().await.unwrap();
    tokio::spawn(async move {
        while let Some(job) = jobs.next().await {
            own.send(Instant::now()).unwrap();
            job.done();
        }
    });
    let mut consumers = [(run_starts, 1), (batch_starts, 4), (own_starts, 1)];
    for _ in 0..2 {
        let since = Instant::now();
        fill(&client, 12).await;
        for (starts, burst) in &mut consumers {
            assert_paced(starts, since, 12, 16, *burst).await;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

#[tokio::test]
async fn a_high_rate_is_kept_in_steps() {
    require_redis!();
    let servers = [Redis::start()];
    let (client, (sender, mut starts)) = (client_of(&servers).await, unbounded_channel());
    fill(&client, 1_000).await;
    let since = Instant::now();
    tokio::spawn(client.topic("t").group("g").rate(2_000).unwrap().run(move |_: Job| {
        sender.send(Instant::now()).unwrap();
        async {}
    }));
    // One step of 5 ms, and 10 ms that make up for late timers.
    assert_paced(&mut starts, since, 1_000, 2_000, 30).await;
}

#[tokio::test]
async fn a_limited_runner_leaves_the_backlog_to_others_and_stops_while_it_waits() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let (client, other) = (client_of(&servers).await, client_of(&servers).await);
    fill(&client, 40).await;
    let (sender, mut starts) = unbounded_channel();
    let group = client.topic("t").group("g").rate(0.001).unwrap().handler_timeout(2 * PATIENCE).grace(Duration::ZERO);
    let runner = group.run(move |_: Job| {
        sender.send(()).unwrap();
        pending::<()>()
    });
    let (stopper, runner) = (runner.stopper(), tokio::spawn(runner));
    within(starts.recv()).await.unwrap();
    let mut jobs = other.topic("t").group("g").subscribe().await.unwrap();
    for _ in 0..39 {
        let job = within(jobs.next()).await.unwrap();
        assert_eq!(job.attempt(), 1);
        job.done();
    }
    stopper.stop();
    within(runner).await.unwrap().unwrap();
    assert_eq!(client.inspect().await.unwrap().stats.delivered, 1);
}

#[tokio::test]
async fn waiting_uses_up_no_timeout_claim_time_or_delivery() {
    require_redis!();
    let servers = [Redis::start()];
    let (client, (sender, mut attempts)) = (client_of(&servers).await, unbounded_channel());
    fill(&client, 3).await;
    let short = Duration::from_millis(30);
    let group = client.topic("t").group("g").rate(2).unwrap().max_deliveries(1);
    tokio::spawn(group.handler_timeout(short).claim_after(short).claim_period(short).run(move |job: Job| {
        sender.send(job.attempt()).unwrap();
        async {}
    }));
    for _ in 0..3 {
        assert_eq!(within(attempts.recv()).await, Some(1));
    }
}

#[tokio::test]
async fn closing_the_client_ends_a_subscription_that_waits() {
    require_redis!();
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    fill(&client, 2).await;
    let mut jobs = client.topic("t").group("g").rate(0.001).unwrap().subscribe().await.unwrap();
    within(jobs.next()).await.unwrap().done();
    let (next, closed) = within(async { tokio::join!(jobs.next(), client.close(PATIENCE)) }).await;
    assert!(next.is_none());
    assert_eq!(closed.unwrap().failed, 0);
}
