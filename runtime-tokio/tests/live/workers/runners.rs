//! A runner owns each handler until it returns, and a `Worker` stops several runners together.

use std::sync::Mutex;

use flota_tokio::{Mail, Request, Worker};
use tokio::sync::{oneshot, watch};

use super::*;

const SHORT: Duration = Duration::from_millis(50);

#[tokio::test]
async fn a_handler_keeps_its_grace_period_after_its_verdict() {
    require_redis!();
    for closes_client in [false, true] {
        let servers = [Redis::start()];
        let (client, steps) = (client_of(&servers).await, Counter::default());
        client.topic("t").send("x").await.unwrap();
        let counter = steps.clone();
        let runner = client.topic("t").group("g").grace(PATIENCE).run(move |job: Job| {
            let counter = counter.clone();
            async move {
                job.reject("card expired").await.unwrap();
                counter.add();
                tokio::time::sleep(10 * SHORT).await;
                counter.add();
            }
        });
        let (stopper, runner) = (runner.stopper(), tokio::spawn(runner));
        steps.reaches(1).await;
        if closes_client {
            assert_eq!(within(client.close(PATIENCE)).await.unwrap().failed, 0);
        }
        stopper.stop();
        let _ = within(runner).await.unwrap();
        assert_eq!(steps.0.load(SeqCst), 2);
    }
}

#[tokio::test]
async fn handlers_that_hang_after_their_verdict_time_out_and_name_the_settings() {
    require_redis!();
    let servers = [Redis::start()];
    let (client, started) = (client_of(&servers).await, Counter::default());
    let (mut diagnostics, mut stuck) = (client.diagnostics(), started.stuck::<(), ()>());
    client.topic("t").send_all(["x"; 6]).await;
    tokio::spawn(client.topic("t").group("g").concurrency(2).handler_timeout(SHORT).run(move |job: Job| {
        job.done();
        stuck(())
    }));
    started.reaches(6).await;
    let warning = next_with_code(&mut diagnostics, "handler_timeouts").await;
    assert!(warning.contains("`handler_timeout`") && warning.contains("`concurrency`"), "{warning}");
}

#[tokio::test]
async fn a_blocking_handler_keeps_its_slot_and_its_key_after_a_timeout() {
    require_redis!();
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    let (mut diagnostics, log) = (client.diagnostics(), Arc::new(Mutex::new(Vec::new())));
    client.topic("t").send_all((0..3).map(|n| Message::json(&n).unwrap().key("same"))).await;
    let group =
        client.topic("t").group("g").order(Order::Key).concurrency(2).handler_timeout(SHORT).retry(SHORT, SHORT);
    let steps = log.clone();
    tokio::spawn(group.run_blocking_json(move |n: u32, _| {
        steps.lock().unwrap().push(n);
        std::thread::sleep(6 * SHORT);
        steps.lock().unwrap().push(n);
    }));
    next_with_code(&mut diagnostics, "handler_timeouts").await;
    assert_eq!(eventually(|| log.lock().unwrap().clone(), |log| log.len() >= 6).await, [0, 0, 1, 1, 2, 2]);
}

#[tokio::test]
async fn blocking_handlers_of_every_pattern_stay_within_their_concurrency() {
    require_redis!();
    let servers = [Redis::start()];
    let (client, finished) = (client_of(&servers).await, Counter::default());
    fill(&servers[0], "t", 4, "x").await;
    let peak = Arc::new(AtomicU64::new(0));
    let blocks = || {
        let (running, peak, finished) = (AtomicU64::new(0), peak.clone(), finished.clone());
        move || {
            peak.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
            std::thread::sleep(6 * SHORT);
            running.fetch_sub(1, SeqCst);
            finished.add();
        }
    };
    let (job, mail, request) = (blocks(), blocks(), blocks());
    tokio::spawn(client.topic("t").group("g").concurrency(2).handler_timeout(SHORT).run_blocking(move |_: Job| job()));
    tokio::spawn(client.list("t").concurrency(2).handler_timeout(SHORT).run_blocking(move |_: Mail| mail()));
    tokio::spawn(client.service("t").concurrency(2).handler_timeout(SHORT).serve_blocking(move |_: Request| {
        request();
        String::from("ok")
    }));
    for _ in 0..4 {
        let service = client.service("t").timeout(PATIENCE);
        tokio::spawn(async move { service.call("x").await });
    }
    finished.reaches(12).await;
    assert!(peak.load(SeqCst) <= 2, "{peak:?}");
}

#[tokio::test]
async fn a_verdict_without_effect_is_reported() {
    require_redis!();
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    let mut diagnostics = client.diagnostics();
    client.topic("t").send("x").await.unwrap();
    let mut jobs = client.topic("t").group("own-loop").subscribe().await.unwrap();
    let job = within(jobs.next()).await.unwrap();
    servers[0].ask(&["XACK", &stream("t", 0), "own-loop", &job.entry().to_string()]);
    drop(job.retry("too late"));
    assert!(next_with_code(&mut diagnostics, "verdict_ignored").await.contains("had no effect"));

    tokio::spawn(client.topic("t").group("runner").run(|job: Job| async {
        job.done();
        Err::<(), _>("the mail was not sent")
    }));
    assert!(next_with_code(&mut diagnostics, "verdict_ignored").await.ends_with("the mail was not sent"));
}

#[tokio::test]
async fn a_worker_stops_its_consumers_before_the_services_that_they_call() {
    require_redis!();
    let servers = [Redis::start()];
    let (client, steps) = (client_of(&servers).await, Counter::default());
    fill(&servers[0], "t", 1, "x").await;
    let ((signal, stop), (open, gate)) = (oneshot::channel::<()>(), watch::channel(false));
    let shared = (client.clone(), steps.clone(), gate);
    let call = move || {
        let (client, steps, mut gate) = shared.clone();
        async move {
            steps.add();
            gate.wait_for(|is_open| *is_open).await.unwrap();
            client.call("echo", "x").await.map(|_| steps.add())
        }
    };
    let call_too = call.clone();
    let worker = Worker::new()
        .with(client.service("echo").serve_blocking(|_| String::from("ok")))
        .with(client.topic("t").group("g").grace(PATIENCE).run(move |_| call()))
        .with(client.list("t").grace(PATIENCE).run(move |_| call_too()));
    let worker = tokio::spawn(worker.run_until(stop));
    steps.reaches(2).await;
    drop(signal);
    tokio::time::sleep(4 * SHORT).await;
    open.send(true).unwrap();
    within(worker).await.unwrap().unwrap();
    assert_eq!(steps.0.load(SeqCst), 4);
}

#[tokio::test]
async fn a_runner_that_fails_stops_its_worker() {
    require_redis!();
    let client = client_of(&[Redis::start()]).await;
    let runner = |group| client.topic("t").group(group).run(|_| async {});
    let ended = within(Worker::new().with(runner("g")).with(runner("")).run_until(pending::<()>())).await;
    assert!(matches!(ended, Err(Error::Rejected(_))), "{ended:?}");
}
