//! Workers share a backlog, survive a failed broker, finish on close and report failures.

mod closing;
mod runners;
mod trouble;

use std::future::pending;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use std::{fmt, slice};

use flota_tokio::config::Config;
use flota_tokio::op::{Order, Settled};
use flota_tokio::{Batch, Client, Diagnostics, Error, Group, Job, Letters, Message};

use crate::support::{
    Deadline, PATIENCE, Redis, assert_timing, client_of, client_with, eventually, require_redis, stream, within,
};

#[derive(Clone, Default)]
struct Counter(Arc<AtomicU64>);

impl Counter {
    fn add(&self) {
        self.0.fetch_add(1, SeqCst);
    }

    /// A handler that counts its start and never finishes.
    fn stuck<I, O>(&self) -> impl FnMut(I) -> std::future::Pending<O> + use<I, O> {
        let counter = self.clone();
        move |_| {
            counter.add();
            pending()
        }
    }

    async fn reaches(&self, count: u64) {
        eventually(|| self.0.load(SeqCst), |now| *now >= count).await;
    }
}

/// Stores messages in the topic and in the list of this name, on one server.
async fn fill(server: &Redis, name: &str, count: usize, body: &str) {
    let client = client_of(slice::from_ref(server)).await;
    let messages = (0..count).map(|n| Message::new(body.to_owned()).key(n.to_string()));
    assert!(client.topic(name).send_all(messages).await.iter().all(Result::is_ok));
    assert!(
        client.list(name).push_all(vec![body; count], flota_tokio::topic::When::Now).await.iter().all(Result::is_ok)
    );
}

/// The remedy and the message of the next diagnostic with this code.
async fn next_with_code(diagnostics: &mut Diagnostics, code: &str) -> String {
    loop {
        let diagnostic = within(diagnostics.next()).await.unwrap();
        if diagnostic.code() == code {
            return format!("{} | {}", diagnostic.remedy().unwrap_or_default(), diagnostic.message());
        }
    }
}

async fn dead_reasons(client: &Client) -> Vec<String> {
    client.admin().dead_letters("t", Letters::all()).await.unwrap().into_iter().map(|letter| letter.reason).collect()
}

/// Messages fetched so far, after time for any further read.
async fn fetched(client: &Client) -> u64 {
    tokio::time::sleep(Duration::from_millis(200)).await;
    client.inspect().await.unwrap().stats.delivered
}

#[tokio::test]
async fn in_flight_follows_concurrency_in_every_pattern() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    for handlers in [1, 3, 300] {
        let (client, started, name) = (client_of(&servers).await, Counter::default(), format!("t{handlers}"));
        fill(&servers[0], &name, 700, "x").await;
        let group = |group| client.topic(&name).group(group).concurrency(handlers);
        tokio::spawn(group("run").run(started.stuck::<_, ()>()));
        tokio::spawn(group("spawned").run_on(|task| drop(tokio::spawn(task)), started.stuck::<_, ()>()));
        tokio::spawn(group("batches").run_batch(2, PATIENCE, started.stuck::<Batch, ()>()));
        tokio::spawn(client.list(&name).concurrency(handlers).run(started.stuck::<_, ()>()));
        tokio::spawn(client.service(&name).concurrency(handlers).serve(started.stuck::<_, String>()));
        for _ in 0..400 {
            let service = client.service(&name);
            tokio::spawn(async move { service.call("x").await });
        }
        started.reaches(5 * u64::from(handlers)).await;
        // Each of the three groups may use the credit of the second broker's stream.
        let most = 6 * u64::from(handlers) + 3;
        assert!(fetched(&client).await <= most, "{handlers} handlers");
    }
}

#[tokio::test]
async fn a_stream_fetches_only_as_many_messages_as_its_loop_requests() {
    require_redis!();
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    fill(&servers[0], "t", 100, "x").await;
    let mut jobs = client.topic("t").group("g").subscribe().await.unwrap();
    let mut held = Vec::new();
    for count in [1, 20] {
        while held.len() < count {
            held.push(within(jobs.next()).await.unwrap());
        }
        assert_eq!(fetched(&client).await, count as u64);
    }
}

#[tokio::test]
async fn a_busy_key_leaves_handlers_to_other_keys() {
    require_redis!();
    let servers = [Redis::start()];
    let (topic, started) = (client_of(&servers).await.topic("t"), Counter::default());
    topic.send_all((0..21).map(|n| Message::new("x").key((n / 20).to_string()))).await;
    let group = topic.group("g").order(Order::Key).concurrency(2).handler_timeout(2 * PATIENCE);
    tokio::spawn(group.run(started.stuck::<_, ()>()));
    started.reaches(2).await;
}

#[tokio::test]
async fn prefetch_is_bounded_in_bytes() {
    require_redis!();
    let servers = [Redis::start()];
    let (client, started) = (client_of(&servers).await, Counter::default());
    fill(&servers[0], "t", 100, &"x".repeat(10_000)).await;
    tokio::spawn(client.topic("t").group("g").prefetch_bytes(105_000).run(started.stuck::<_, ()>()));
    tokio::spawn(client.list("t").prefetch_bytes(105_000).run(started.stuck::<_, ()>()));
    started.reaches(20).await;
    assert_eq!(fetched(&client).await, 20);
}

/// Each loop takes a message of the first broker, which then fails, and must finish the second broker's backlog.
async fn loops_outlast(fail: fn(&mut Redis), recover: fn(&mut Redis)) {
    const EACH: usize = 60;
    let mut servers = Redis::several(2, &["--appendonly", "yes", "--appendfsync", "always"]);
    fill(&servers[0], "t", EACH, "bad").await;
    let mut config = Config::brokers(servers.iter().map(|server| server.address.to_string())).unwrap();
    (config.timing.response, config.timing.backoff_cap) = (Duration::from_secs(2), Duration::from_millis(200));
    let client = client_with(config).await;
    let group = |name| client.topic("t").group(name);
    let groups: [Group; 5] = [
        group("default"),
        group("one").in_flight(1),
        group("prefetch").in_flight(64),
        group("ordered").order(Order::Key),
        group("dedupe").dedupe(PATIENCE).in_flight(1),
    ];
    let mut begun = Vec::new();
    for group in groups {
        let mut jobs = group.subscribe().await.unwrap();
        begun.push((within(jobs.next()).await.unwrap(), jobs));
    }
    let mut mails = client.list("t").in_flight(64).subscribe().await.unwrap();
    let mail = within(mails.next()).await.unwrap();
    let entry = begun[0].0.entry().to_string();
    fetched(&client).await;

    fail(&mut servers[0]);
    fill(&servers[1], "t", EACH, "good").await;
    let mut loops = tokio::task::JoinSet::new();
    for (first, mut jobs) in begun {
        loops.spawn(async move {
            assert_ne!(first.done().await.unwrap(), Settled::Ok);
            let mut good = 0;
            while good < EACH {
                let job = jobs.next().await.unwrap();
                good += usize::from(job.body() == b"good");
                job.done().await.unwrap();
            }
            jobs
        });
    }
    let _listener = within(client.broadcast("news").subscribe()).await.unwrap();
    within(async {
        assert!(mail.done().await.unwrap().is_unconfirmed());
        let mut good = 0;
        while good < EACH {
            let mail = mails.next().await.unwrap();
            good += usize::from(mail.json::<String>().unwrap() == "good");
            mail.done().await.unwrap();
        }
    })
    .await;
    let _subscriptions = within(loops.join_all()).await;

    recover(&mut servers[0]);
    eventually(|| servers[0].ask(&["XPENDING", &stream("t", 0), "default", &entry, &entry, "1"]), Vec::is_empty).await;
}

#[tokio::test]
async fn loops_that_await_receipts_outlast_a_dead_broker() {
    require_redis!();
    loops_outlast(Redis::kill, Redis::start_again).await;
}

#[tokio::test]
async fn loops_that_await_receipts_outlast_a_frozen_broker() {
    require_redis!();
    loops_outlast(|server| server.signal("STOP"), |server| server.signal("CONT")).await;
}

#[tokio::test]
async fn handlers_send_push_publish_and_call_while_the_client_closes() {
    require_redis!();
    let servers = [Redis::start()];
    let (client, started, finished) = (client_of(&servers).await, Counter::default(), Counter::default());
    fill(&servers[0], "t", 30, "x").await;
    tokio::spawn(client.service("echo").serve(|_| async { String::from("ok") }));
    let shared = (client.clone(), started.clone(), finished.clone());
    tokio::spawn(client.topic("t").group("g").concurrency(20).run(move |_| {
        let (client, started, finished) = shared.clone();
        async move {
            // A stream ends when closing begins.
            let mut idle = client.list("idle").subscribe().await?;
            started.add();
            assert!(idle.next().await.is_none());
            client.topic("out").send("x").await?;
            client.list("out").push("x").await?;
            client.broadcast("news").publish("x").await?;
            client.call("echo", "x").await?;
            finished.add();
            Ok::<_, Error>(())
        }
    }));
    started.reaches(20).await;
    let report = within(client.close(2 * PATIENCE)).await.unwrap();
    assert_eq!((finished.0.load(SeqCst), report.failed), (20, 0));
    assert_eq!(servers[0].count(&["XPENDING", &stream("t", 0), "g"]), 0);
}

#[tokio::test]
async fn the_close_report_counts_interrupted_handlers_and_unconfirmed_settlements() {
    require_redis!();
    let mut servers = [Redis::start()];
    let (client, started) = (client_of(&servers).await, Counter::default());
    fill(&servers[0], "t", 3, "x").await;
    tokio::spawn(client.list("t").concurrency(2).run(started.stuck::<_, ()>()));
    let mut jobs = client.topic("t").group("g").subscribe().await.unwrap();
    let job = within(jobs.next()).await.unwrap();
    started.reaches(2).await;
    servers[0].kill();
    job.done();
    assert_eq!(within(client.close(Duration::from_millis(100))).await.unwrap().failed, 3);
}

#[tokio::test]
async fn a_stopped_runner_reports_the_handlers_that_it_interrupts() {
    require_redis!();
    let servers = [Redis::start()];
    let (client, started) = (client_of(&servers).await, Counter::default());
    let mut diagnostics = client.diagnostics();
    client.topic("t").send_all(["a", "b", "c"]).await;
    let group = client.topic("t").group("g").concurrency(2).grace(Duration::from_millis(50));
    let runner = group.run(started.stuck::<_, ()>());
    let stopper = runner.stopper();
    let runner = tokio::spawn(runner);
    started.reaches(2).await;
    stopper.stop();
    within(runner).await.unwrap().unwrap();
    within(client.close(Duration::ZERO)).await.unwrap();
    let mut reported = Vec::new();
    while let Some(diagnostic) = within(diagnostics.next()).await {
        reported.extend((diagnostic.code() == "handlers_interrupted").then(|| diagnostic.message().to_owned()));
    }
    assert_eq!(reported, ["2 message(s) were still being handled when the grace period ended"]);
}

#[derive(Debug)]
struct ChargeFailed(std::io::Error);

impl fmt::Display for ChargeFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("charge failed")
    }
}

impl std::error::Error for ChargeFailed {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.0)
    }
}

#[tokio::test]
async fn handler_failures_reach_diagnostics_and_dead_letters() {
    require_redis!();
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    let mut diagnostics = client.diagnostics();
    let sent = client.topic("t").send_all(["error", "panic", "hang"]).await;
    let group = client.topic("t").group("g").max_deliveries(1).handler_timeout(Duration::from_millis(50));
    tokio::spawn(group.run(|job: Job| async move {
        let error: Box<dyn std::error::Error + Send + Sync> = match job.body() {
            b"error" => ChargeFailed(std::io::Error::other("card expired")).into(),
            b"panic" => panic!("bug"),
            _ => pending().await,
        };
        Err(error)
    }));
    let reasons = ["charge failed: card expired", "handler panicked: bug", "handler timeout after 50 ms"];
    let mut reported = Vec::new();
    while reported.len() < reasons.len() {
        let diagnostic = within(diagnostics.next()).await.unwrap();
        reported.extend((diagnostic.code() == "handler_failed").then(|| diagnostic.message().to_owned()));
    }
    for ((line, sent), reason) in reported.iter().zip(sent).zip(reasons) {
        let id = sent.unwrap().id;
        assert_eq!(*line, format!(r#"handler of topic "t", group "g" (job {id}, attempt 1) failed: {reason}"#));
    }
    eventually(|| servers[0].count(&["XPENDING", &stream("t", 0), "g"]), |pending| *pending == 0).await;
    let dead = client.admin().dead_letters("t", Letters::all()).await.unwrap();
    assert_eq!(dead.iter().map(|letter| &*letter.reason).collect::<Vec<_>>(), reasons);
}

/// Holds the broker's address and the concurrency (0 for the default) in the worker process of the crash test.
const WORKER: &str = "FLOTA_TEST_CRASHING_WORKER";

/// Exits at the first poison message. Prints each job that it starts.
async fn crashing_worker(settings: &str) {
    let (address, handlers) = settings.split_once(' ').unwrap();
    let client = client_with(Config::brokers([address]).unwrap()).await;
    let group = client.topic("t").group("g").claim_after(Duration::from_millis(100));
    let group = group.claim_period(Duration::from_millis(20));
    let group = if handlers == "0" { group } else { group.concurrency(handlers.parse().unwrap()) };
    let run = group.run(|job: Job| async move {
        println!("job={}", job.id());
        if job.body() == b"poison" {
            std::process::exit(1);
        }
    });
    let _ = tokio::time::timeout(Duration::from_millis(500), run).await;
    client.close(PATIENCE).await.unwrap();
}

#[tokio::test]
async fn crashes_do_not_dead_letter_jobs_that_never_started() {
    if let Ok(settings) = std::env::var(WORKER) {
        return crashing_worker(&settings).await;
    }
    require_redis!();
    for handlers in [1, 4, 0] {
        let servers = [Redis::start()];
        let client = client_of(&servers).await;
        client.topic("t").send_all((0..600).map(|n| if n % 100 == 50 { "poison" } else { "fine" })).await;
        let mut worker = Command::new(std::env::current_exe().unwrap());
        worker.args(["crashes_do_not_dead_letter_jobs_that_never_started", "--nocapture"]).stdin(Stdio::null());
        worker.env(WORKER, format!("{} {handlers}", servers[0].address));
        let mut started = String::new();
        let mut deadline = Deadline::after(2 * PATIENCE);
        for life in 0.. {
            assert_timing!(life < 100, "the backlog is never finished");
            let output = worker.output().unwrap();
            started += std::str::from_utf8(&output.stdout).unwrap();
            let distinct = started.lines().filter_map(|line| line.split_once("job=")).map(|(_, id)| id);
            let distinct = distinct.collect::<std::collections::BTreeSet<_>>().len();
            let dead = client.admin().dead_letters("t", Letters::all()).await.unwrap();
            assert!(dead.iter().all(|letter| started.contains(&*letter.id)), "concurrency {handlers}: {dead:?}");
            if distinct == 600 && dead.len() >= 6 {
                break;
            }
            deadline.observe((distinct, dead.len()));
        }
    }
}
