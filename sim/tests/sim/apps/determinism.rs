//! Runs repeat exactly, and those that do not are reported.

use std::sync::atomic::{AtomicU64, Ordering};

use flota_core::driver::app::{Client, HandlerResult, Request};
use flota_sim::apps::{Apps, Env, check};
use tokio::sync::mpsc;
use tokio::time::{interval, sleep, timeout};

use super::{SECOND, in_new_process, send_orders};

/// Tokio's choice among ready branches follows the seed only with `tokio_unstable`.
macro_rules! select {
    ($($branches:tt)*) => {{
        #[cfg(tokio_unstable)]
        tokio::select! { $($branches)* }
        #[cfg(not(tokio_unstable))]
        tokio::select! { biased; $($branches)* }
    }};
}

/// Prices each order in its own task, and publishes events in the order in which `select!` picks them.
async fn pricing(client: Client, env: Env) -> HandlerResult {
    tokio::spawn(client.service("prices").serve(async |request: Request| request.body().len().to_string()));
    let (events, mut jobs) = (client.broadcast("events"), client.topic("orders").group("pricing").subscribe().await?);
    let (priced, mut prices) = mpsc::channel(2);
    let (mut ticks, mut stopping) = (interval(SECOND * 2), std::pin::pin!(env.stopping()));
    let mut seen = Vec::new();
    loop {
        select! {
            () = &mut stopping => return Ok(()),
            _ = ticks.tick() => seen.push("tick".to_string()),
            Some(price) = prices.recv() => {
                events.publish(format!("{price} after {:?}", std::mem::take(&mut seen))).await?;
            }
            Some(job) = jobs.next() => {
                seen.push(job.text()?.to_string());
                let (service, priced, delay) = (client.service("prices"), priced.clone(), env.random() % 3);
                tokio::spawn(async move {
                    sleep(SECOND / 10 * delay as u32).await;
                    let answer = timeout(SECOND, service.call(job.text().unwrap().to_string())).await;
                    let _ = priced.send(answer.is_ok()).await;
                    drop(job.done());
                });
            }
        }
    }
}

#[test]
#[ignore = "the next test runs it in a new process"]
fn prints_the_hashes_of_100_seeds() {
    for seed in 0..100 {
        let apps = Apps::new(seed).brokers(2).service("pricing", 2, pricing).chaos().test(async |client, env| {
            send_orders(&client, 10).await?;
            sleep(SECOND * 5).await;
            assert_eq!(env.sent("orders").len(), 10);
            Ok(())
        });
        println!("\nhash {:016x}", apps.run().unwrap());
    }
}

#[test]
fn each_seed_has_its_own_hash_in_every_process() {
    let hashes = || -> Vec<String> {
        let output = in_new_process("apps::determinism::prints_the_hashes_of_100_seeds", &[]);
        assert!(output.contains("1 passed"), "{output}");
        output.lines().filter(|line| line.starts_with("hash ")).map(str::to_string).collect()
    };
    let first = hashes();
    assert_eq!(first, hashes());
    assert_eq!(first.iter().collect::<std::collections::BTreeSet<_>>().len(), 100);
}

#[test]
fn blocking_work_repeats_and_takes_no_simulated_time() {
    let hashes = async |client: Client, env: Env| {
        let start = env.now();
        let tasks: Vec<_> =
            (0..20).map(|_| env.clone()).map(|env| tokio::task::spawn_blocking(move || env.random())).collect();
        let mut numbers = Vec::new();
        for task in tasks {
            numbers.push(task.await?);
        }
        assert_eq!(env.now(), start);
        client.topic("orders").send(format!("{numbers:?}")).await?;
        sleep(SECOND).await;
        HandlerResult::Ok(())
    };
    let resizer =
        |client: Client, env: Env| client.topic("orders").group("resize").run_blocking(move |_| _ = env.random());
    let build = |seed| {
        let apps = Apps::new(seed).service("hasher", 2, hashes).service("resizer", 1, resizer);
        apps.test(async move |client, env| {
            hashes(client, env.clone()).await?;
            env.settle().await;
            assert_eq!((env.sent("orders").len(), env.dead_letters("orders").len()), (3, 0));
            Ok(())
        })
    };
    (0..10).for_each(|seed| check([seed], build).unwrap());
}

#[test]
fn a_body_that_differs_between_runs_is_reported_with_both_versions() {
    static RUNS: AtomicU64 = AtomicU64::new(0);
    let stamps = async |client: Client, _| {
        sleep(SECOND * 2).await;
        client.topic("stamps").send(format!("run {}", RUNS.fetch_add(1, Ordering::Relaxed))).await.map(drop)
    };
    let report = check(7..9, |seed| Apps::new(seed).service("stamper", 1, stamps)).unwrap_err().to_string();
    assert!(report.starts_with("seed 7: the test is not deterministic"), "{report}");
    let parts =
        ["first differ after 2.5", "in stamper 0", "stores `run 0`", "stores `run 1`", "FLOTA_SEED=7 cargo test"];
    assert!(parts.iter().all(|part| report.contains(part)), "{report}");
}

#[test]
fn a_request_that_differs_only_in_its_bytes_is_reported() {
    static RUNS: AtomicU64 = AtomicU64::new(0);
    let build = |seed| {
        Apps::new(seed).test(async |client, _| {
            tokio::spawn(client.service("echo").serve(async |_: Request| String::new()));
            client.service("echo").call(RUNS.fetch_add(1, Ordering::Relaxed).to_string()).await?;
            Ok(())
        })
    };
    assert!(check(0..1, build).unwrap_err().reason().contains("not deterministic"));
}

#[test]
fn a_failure_that_does_not_repeat_is_not_blamed_on_its_seed() {
    static RUNS: AtomicU64 = AtomicU64::new(0);
    let build = |seed| {
        Apps::new(seed).test(async |_, _| {
            assert_ne!(RUNS.fetch_add(1, Ordering::Relaxed), 3, "once only");
            Ok(())
        })
    };
    let report = check(0..5, build).unwrap_err().to_string();
    assert!(report.starts_with("seed 2: the test is not deterministic"), "{report}");
    assert!(report.contains("once only") && report.contains("the test passes"), "{report}");
}

#[test]
fn an_unbiased_select_follows_the_seed_or_the_report_names_the_flag() {
    let build = |seed| {
        Apps::new(seed).test(async |client, _| {
            let mut picks = String::new();
            for _ in 0..64 {
                picks.push(tokio::select! { () = async {} => 'a', () = async {} => 'b' });
            }
            client.topic("picks").send(picks).await?;
            Ok(())
        })
    };
    let names_flag = check(0..1, build).err().map(|failure| failure.to_string().contains("--cfg tokio_unstable"));
    assert_eq!(names_flag, (!cfg!(tokio_unstable)).then_some(true));
}
