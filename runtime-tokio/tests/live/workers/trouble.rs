//! A worker's trouble makes no message a dead letter.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

use flota_tokio::{Mail, Request};
use tokio::sync::watch;

use super::*;
use crate::support::{eventually_async, free_tcp_port, versions};

const MS: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Pattern {
    Topic,
    List,
    Calls,
}

impl Pattern {
    const ALL: [Self; 3] = [Self::Topic, Self::List, Self::Calls];

    /// Runs `handler` for one message at a time.
    fn spawn<F>(self, client: &Client, handler: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = Result<(), &'static str>> + Send + 'static,
    {
        match self {
            Self::Topic => tokio::spawn(client.topic("t").group("g").concurrency(1).run(move |_| handler())),
            Self::List => tokio::spawn(client.list("t").concurrency(1).run(move |_| handler())),
            Self::Calls => tokio::spawn(client.service("t").concurrency(1).serve(move |_| {
                let result = handler();
                async { result.await.map(|()| String::new()) }
            })),
        };
    }

    async fn send(self, client: &Client, count: usize) {
        for n in 0..count {
            match self {
                Self::Topic => drop(client.topic("t").send(n.to_string()).await.unwrap()),
                Self::List => drop(client.list("t").push(&n).await.unwrap()),
                Self::Calls => {
                    let service = client.service("t").timeout(4 * PATIENCE);
                    tokio::spawn(async move { service.call("x").await });
                }
            }
        }
    }
}

#[tokio::test]
async fn a_failing_worker_leaves_its_messages_to_a_healthy_one_and_recovers() {
    const MESSAGES: usize = 60;
    require_redis!();
    for pattern in Pattern::ALL {
        let servers = [Redis::start()];
        let (broken, healthy) = (client_of(&servers).await, client_of(&servers).await);
        let (is_repaired, finished, (open, gate)) =
            (Arc::new(AtomicBool::new(false)), Counter::default(), watch::channel(false));
        let (mut diagnostics, works, counter) = (broken.diagnostics(), is_repaired.clone(), finished.clone());
        pattern.spawn(&broken, move || std::future::ready(works.load(SeqCst).then_some(()).ok_or("no database")));
        pattern.spawn(&healthy, move || {
            let (mut gate, counter) = (gate.clone(), counter.clone());
            async move {
                gate.wait_for(|is_open| *is_open).await.unwrap();
                counter.add();
                Ok(())
            }
        });
        pattern.send(&healthy, MESSAGES).await;
        assert!(next_with_code(&mut diagnostics, "handlers_failing").await.ends_with("no database"), "{pattern:?}");
        assert_eq!(broken.health().await.reasons()[0].code(), "handlers_failing");

        open.send(true).unwrap();
        // A failed call is not retried.
        finished.reaches(if pattern == Pattern::Calls { 1 } else { MESSAGES as u64 }).await;
        assert_eq!(dead_reasons(&healthy).await, [""; 0]);

        within(healthy.close(PATIENCE)).await.unwrap();
        is_repaired.store(true, SeqCst);
        pattern.send(&broken, 1).await;
        next_with_code(&mut diagnostics, "recovered").await;
        assert_eq!(broken.health().await.reasons(), []);
    }
}

#[tokio::test]
async fn a_backlog_that_really_is_bad_reaches_the_dead_letters() {
    require_redis!();
    let servers = [Redis::start()];
    let clients = [client_of(&servers).await, client_of(&servers).await];
    clients[0].topic("t").send_all(["bad"; 40]).await;
    for client in &clients {
        let group = client.topic("t").group("g").concurrency(1).max_deliveries(2).retry(MS, MS);
        tokio::spawn(group.run(|_| async { Err::<(), _>("bad") }));
    }
    eventually_async(|| dead_reasons(&clients[0]), |dead| dead.len() == 40).await;
}

#[tokio::test]
async fn a_paused_worker_is_ready_again_only_after_a_success() {
    require_redis!();
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    client.topic("t").send("x").await.unwrap();
    let mut jobs = client.topic("t").group("g").retry(MS, MS).subscribe().await.unwrap();
    within(jobs.next()).await.unwrap().release_and_pause("no disk").await.unwrap();
    within(jobs.next()).await.unwrap().retry("still no disk").await.unwrap();
    assert!(!client.health().await.is_ready());
    within(jobs.next()).await.unwrap().done().await.unwrap();
    assert!(client.health().await.is_ready());
}

#[tokio::test]
async fn a_worker_that_cannot_work_is_not_ready_and_passes_its_message_on() {
    require_redis!();
    for pattern in Pattern::ALL {
        let servers = [Redis::start()];
        let (unable, healthy, finished) = (client_of(&servers).await, client_of(&servers).await, Counter::default());
        let (mut diagnostics, group) = (unable.diagnostics(), unable.topic("t").group("g").max_deliveries(1));
        match pattern {
            Pattern::Topic => tokio::spawn(group.run(|job: Job| async { drop(job.release_and_pause("no disk")) })),
            Pattern::List => {
                tokio::spawn(unable.list("t").run(|mail: Mail| async { drop(mail.release_and_pause("no disk")) }))
            }
            Pattern::Calls => tokio::spawn(unable.service("t").serve(|request: Request| async {
                request.release_and_pause("no disk");
                String::new()
            })),
        };
        pattern.send(&healthy, 1).await;
        assert!(next_with_code(&mut diagnostics, "worker_paused").await.ends_with("no disk"), "{pattern:?}");
        let health = unable.health().await;
        assert!(health.is_live() && !health.is_ready(), "{health}");
        let counter = finished.clone();
        pattern.spawn(&healthy, move || {
            counter.add();
            async { Ok(()) }
        });
        finished.reaches(1).await;
    }
}

#[tokio::test]
async fn a_snooze_uses_no_attempt_and_keeps_deduplication() {
    require_redis!();
    let servers = [Redis::start()];
    let client = client_of(&servers).await;
    client.topic("t").send(Message::new("first").unique("same")).await.unwrap();
    let group = |name| client.topic("t").group(name).max_deliveries(1);
    for group in [group("plain"), group("ordered").order(Order::Key)] {
        let mut jobs = group.subscribe().await.unwrap();
        for _ in 0..7 {
            let job = within(jobs.next()).await.unwrap();
            assert_eq!((job.attempt(), job.snooze(MS).await.unwrap()), (1, Settled::Ok));
        }
    }

    // The copy waits for the lock of the snoozed message, and is then a duplicate.
    let mut jobs = group("dedupe").dedupe(10 * PATIENCE).claim_after(2_000 * MS).subscribe().await.unwrap();
    let first = within(jobs.next()).await.unwrap();
    client.topic("t").send(Message::new("copy").unique("same")).await.unwrap();
    first.snooze(MS).await.unwrap();
    within(jobs.next()).await.unwrap().done().await.unwrap();
    let is_finished = |groups: &Vec<(String, u64)>| groups.contains(&("dedupe".into(), 0));
    let unfinished = async || {
        let groups = client.admin().groups("t").await.unwrap().into_iter();
        groups.map(|of| (of.group, of.pending + of.lag + of.retrying)).collect()
    };
    tokio::select! {
        job = jobs.next() => panic!("the duplicate was delivered: {job:?}"),
        _ = eventually_async(unfinished, is_finished) => {}
    }
    assert_eq!(dead_reasons(&client).await, [""; 0]);
}

#[tokio::test]
async fn a_snoozed_list_message_returns() {
    require_redis!();
    let servers = [Redis::start()];
    let list = client_of(&servers).await.list("t");
    list.push("x").await.unwrap();
    let mut mails = list.subscribe().await.unwrap();
    within(mails.next()).await.unwrap().snooze(MS).await.unwrap();
    assert_eq!(within(mails.next()).await.unwrap().json::<String>().unwrap(), "x");
}

#[tokio::test]
async fn a_stop_uses_no_attempt_of_the_job_that_it_interrupts() {
    require_redis!();
    let (servers, attempts) = ([Redis::start()], Arc::new(Mutex::new(Vec::new())));
    client_of(&servers).await.topic("t").send("long").await.unwrap();
    for life in 1..=9 {
        let (client, seen) = (client_of(&servers).await, attempts.clone());
        let runner = client.topic("t").group("g").max_deliveries(1).grace(MS).run(move |job: Job| {
            seen.lock().unwrap().push(job.attempt());
            pending::<()>()
        });
        let (stopper, runner) = (runner.stopper(), tokio::spawn(runner));
        eventually(|| attempts.lock().unwrap().len(), |starts| *starts == life).await;
        match life % 3 {
            0 => stopper.stop(),
            1 => runner.abort(),
            _ => drop(within(client.clone().close(MS)).await),
        }
        let _ = within(runner).await;
        let _ = within(client.close(MS)).await;
    }
    assert_eq!(*attempts.lock().unwrap(), [1; 9]);
}

#[tokio::test]
async fn a_thread_keeps_its_job_after_a_stop_until_it_returns_or_the_client_closes() {
    require_redis!();
    for closes in [false, true] {
        let (servers, started) = ([Redis::start()], Counter::default());
        let (old, new) = (client_of(&servers).await, client_of(&servers).await);
        let (counter, gate) = (started.clone(), Arc::new(std::sync::Barrier::new(2)));
        let (group, opened) = (old.topic("t").group("g").grace(MS).handler_timeout(100 * PATIENCE), gate.clone());
        let runner = group.run_blocking(move |_: Job| {
            counter.add();
            opened.wait();
        });
        let (stopper, runner) = (runner.stopper(), tokio::spawn(runner));
        new.topic("t").send("long").await.unwrap();
        started.reaches(1).await;
        stopper.stop();
        within(runner).await.unwrap().unwrap();
        if closes {
            assert_eq!(within(old.close(MS)).await.unwrap().failed, 1);
            let mut jobs = new.topic("t").group("g").claim_after(100 * PATIENCE).subscribe().await.unwrap();
            let job = within(jobs.next()).await.unwrap();
            assert_eq!((job.attempt(), job.done().await.unwrap()), (1, Settled::Ok));
        }
        gate.wait();
        eventually(|| servers[0].count(&["XPENDING", &stream("t", 0), "g"]), |pending| *pending == 0).await;
    }
}

#[tokio::test]
async fn a_broker_outage_does_not_repeat_a_running_job() {
    const CLAIM_AFTER: Duration = Duration::from_secs(6);
    require_redis!();
    let mut servers = [Redis::with(&["--appendonly", "yes", "--appendfsync", "always"])];
    let (owner, started) = (client_of(&servers).await, Counter::default());
    let group = |client: &Client| client.topic("t").group("g").claim_after(CLAIM_AFTER).claim_period(50 * MS);
    owner.topic("t").send("long").await.unwrap();
    let mut jobs = group(&owner).subscribe().await.unwrap();
    let job = within(jobs.next()).await.unwrap();
    servers[0].kill();
    tokio::time::sleep(CLAIM_AFTER).await;
    servers[0].start_again();
    tokio::spawn(group(&client_of(&servers).await).run(started.stuck::<_, ()>()));
    tokio::time::sleep(CLAIM_AFTER + 500 * MS).await;
    assert_eq!((started.0.load(SeqCst), job.done().await.unwrap()), (0, Settled::Ok));
}

#[tokio::test]
async fn an_entry_without_an_owner_is_claimed() {
    require_redis!();
    let servers = versions::installed().iter().map(|version| Redis::of(&version.program, &[]));
    let Some(server) = servers.into_iter().find(|server| server.text(&["COMMAND", "INFO", "XNACK"]).contains("xnack"))
    else {
        return crate::support::report_skip("no installed server has XNACK");
    };
    let (client, key) = (client_of(slice::from_ref(&server)).await, stream("t", 0));
    let entry = client.topic("t").send("x").await.unwrap().entry.to_string();
    server.ask(&["XGROUP", "CREATE", &key, "g", "0"]);
    server.ask(&["XREADGROUP", "GROUP", "g", "other", "STREAMS", &key, ">"]);
    assert_eq!(server.count(&["XNACK", &key, "g", "FAIL", "IDS", "1", &entry]), 1);
    let mut jobs = client.topic("t").group("g").claim_after(10 * PATIENCE).subscribe().await.unwrap();
    assert_eq!(within(jobs.next()).await.unwrap().body(), b"x");
}

#[tokio::test]
async fn the_wait_for_readiness_names_the_cause_for_each_broker() {
    require_redis!();
    let (locked, open) = (Redis::with(&["--requirepass", "right"]), Redis::start());
    let brokers = [
        format!("redis://:wrong@{}", locked.address),
        format!("redis://{}/99", open.address),
        format!("127.0.0.1:{}", free_tcp_port()),
    ];
    let client = flota_tokio::connect_url(&brokers.join(",")).await.unwrap();
    let explain = async || client.ready_within(50 * MS).await.unwrap_err().to_string();
    let names_all = |text: &String| ["WRONGPASS", "DB index", "refused"].iter().all(|cause| text.contains(cause));
    assert!(!eventually_async(explain, names_all).await.contains(":wrong"));
    let unsent = client.topic("t").wait(MS).send("x").await.unwrap_err();
    assert!(unsent.to_string().contains("`Client::ready_within`"), "{unsent}");
    client_of(&[open]).await.ready_within(PATIENCE).await.unwrap();
}
