//! Groups whose settings change in a deploy, differ between workers, or do not fit the messages.

use std::time::Duration;

use flota_core::driver::app::{Client, Group, HandlerResult, Job, Limit, Message, Order, Worker};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use super::super::{Log, SECOND, seeds};
use super::{Change, fill, fleet, numbered};

const PARTITIONS: u32 = 3;

fn group(client: &Client, is_ordered: bool) -> Group {
    let group = client.topic("t").partitions(PARTITIONS).group("g").concurrency(4).max_deliveries(50);
    if is_ordered { group.order(Order::Key) } else { group }
}

/// Runs jobs of 300 ms until `end`, and logs the key and the body of each.
async fn work(group: Group, log: Log, end: impl Future<Output = ()> + Send) -> HandlerResult {
    let runner = group.run(move |job: Job| {
        log.add(format!("{} {}", String::from_utf8_lossy(job.field(b"key").unwrap_or_default()), job.text().unwrap()));
        sleep(Duration::from_millis(300))
    });
    Ok(Worker::new().with(runner).run_until(end).await?)
}

/// Logs the messages of the client's diagnostics with `code`.
fn listen(client: &Client, code: &'static str, log: &Log) {
    let (mut diagnostics, log) = (client.diagnostics(), log.clone());
    tokio::spawn(async move {
        while let Some(diagnostic) = diagnostics.next().await {
            if diagnostic.code() == code {
                log.add(diagnostic.message());
            }
        }
    });
}

/// One key for each partition of each broker.
async fn spread_keys(client: &Client) -> HandlerResult<Vec<String>> {
    sleep(2 * SECOND).await;
    let mut keys = std::collections::BTreeMap::new();
    for key in (0..100).map(|key| key.to_string()) {
        let stored = client.topic("t").partitions(PARTITIONS).send(Message::new("0").key(key.clone())).await?;
        keys.insert((stored.broker, stored.partition), key);
    }
    work(group(client, false), Log::default(), sleep(15 * SECOND)).await?;
    Ok(keys.into_values().collect())
}

/// A fair worker sorts the backlogs of most partitions. The others get theirs afterwards.
fn fairness_turned_off(seed: u64) -> Apps {
    let is_ordered = seed.is_multiple_of(2);
    Apps::new(seed).brokers(1 + (seed % 3) as u32).test(async move |client, _| {
        let (keys, log) = (spread_keys(&client).await?, Log::default());
        let backlog = |key: &String| numbered(300).map(|message| message.key(key.clone())).collect::<Vec<_>>();
        let (sorted, unread) = keys.split_at(keys.len() * 2 / 3);
        fill(&client, "t", sorted.iter().flat_map(backlog)).await?;
        work(group(&client, is_ordered).fair_by_key(), Log::default(), sleep(2 * SECOND)).await?;
        fill(&client, "t", unread.iter().flat_map(backlog)).await?;
        let group = group(&client, is_ordered);
        let (group, seconds) = match seed % 8 {
            0..4 => (group, 20),
            4 | 5 => (group.in_flight(8), 20),
            // The handlers need 20 s for the messages that are prefetched at the start.
            _ => (group.in_flight(256), 40),
        };
        work(group, log.clone(), sleep(seconds * SECOND)).await?;
        let lines = log.lines();
        let of = |key| lines.iter().filter_map(|line| line.strip_prefix(&format!("{key} "))?.parse().ok()).collect();
        let numbers: Vec<Vec<u32>> = keys.iter().map(of).collect();
        let counts: Vec<usize> = numbers.iter().map(Vec::len).collect();
        // A round gives each sorted partition a page of claims, and each stream at least one read. With pages of 8, a round
        // has up to 57 of the 268 jobs.
        let least = if matches!(seed % 8, 4 | 5) { 4 } else { 8 };
        assert!(counts.iter().all(|count| *count >= least), "a partition was starved: {counts:?}");
        assert!(!is_ordered || numbers.iter().all(|of| of.is_sorted_by(|a, b| a + 1 == *b)), "{numbers:?}");
        Ok(())
    })
}

#[test]
fn turning_fairness_off_starves_no_partition() {
    check(seeds(), fairness_turned_off).unwrap();
}

#[test]
#[cfg(feature = "mutants")]
fn a_claim_that_keeps_its_turn_is_caught() {
    super::assert_caught(flota_core::mutant::Mutant::ClaimKeepsTurn, fairness_turned_off, "a partition was starved");
}

/// Sends four jobs a second for 40 s. Returns how often the doctor has found `order_mismatch` meanwhile.
async fn send_and_examine(client: &Client) -> HandlerResult<usize> {
    let (admin, mut found) = (client.admin(), 0);
    let mut doctor = admin.doctor();
    for round in 0..20 {
        fill(client, "t", (0..8).map(|key| Message::new(round.to_string()).key(key.to_string()))).await?;
        sleep(2 * SECOND).await;
        let findings = doctor.examine(&admin.snapshot().await?).await;
        found += findings.iter().filter(|finding| finding.code() == "order_mismatch").count();
    }
    Ok(found)
}

#[test]
fn ordered_and_unordered_workers_each_report_the_other() {
    let build = |seed: u64| {
        let logs = [Log::default(), Log::default()];
        let seen = logs.clone();
        let worker = move |client: Client, env: Env| {
            listen(&client, "order_mismatch", &seen[env.instance() as usize]);
            async move {
                sleep(env.instance() * 3 * SECOND).await;
                work(group(&client, u64::from(env.instance()) == seed % 2), Log::default(), env.stopping()).await
            }
        };
        Apps::new(seed).brokers(2).service("worker", 2, worker).test(async move |client, _| {
            assert!(send_and_examine(&client).await? > 10, "the doctor missed the mismatch");
            assert_eq!(logs.map(|log| log.lines().len()), [1, 1]);
            Ok(())
        })
    };
    check(seeds(), build).unwrap();
}

#[test]
fn workers_that_agree_report_no_mismatch() {
    let build = |seed: u64| {
        let (log, is_ordered) = (Log::default(), !seed.is_multiple_of(3));
        let seen = log.clone();
        let before = move |client, env: Env| work(group(&client, !is_ordered), Log::default(), env.stopping());
        let worker = move |client: Client, env: Env| {
            listen(&client, "order_mismatch", &seen);
            async move {
                sleep(5 * SECOND).await;
                work(group(&client, is_ordered), Log::default(), env.stopping()).await
            }
        };
        fleet(seed).service("before", 1, before).service("worker", 3, worker).test(async move |client, env| {
            let faults = async {
                sleep(4 * SECOND).await;
                env.kill("before", 0, Duration::MAX);
                sleep(6 * SECOND).await;
                env.pause("worker", 0, 22 * SECOND);
                env.kill("worker", 1, SECOND);
                Change::make(seed, &env).await;
                sleep(10 * SECOND).await;
                env.stop("worker", 2, SECOND);
            };
            let (found, ()) = tokio::join!(biased; send_and_examine(&client), faults);
            assert_eq!((found?, log.lines()), (0, Vec::new()));
            Ok(())
        })
    };
    check(seeds(), build).unwrap();
}

#[test]
fn a_tenant_header_is_reported_only_if_no_message_has_it() {
    fn rate(header: &str, rate: f64) -> Limit {
        Limit::new("each").rate(rate).per_header(header)
    }
    let build = |case: u64| {
        Apps::new(case).test(async move |client, _| {
            let (log, group) = (Log::default(), group(&client, false));
            let (group, missing) = match case {
                0 => (group.fair_by_header("Tenant")?, Some("header \"Tenant\"")),
                1 => (group.limit(rate("Tenant", 0.001))?, Some("header \"Tenant\"")),
                2 => (group.fair_by_header("tenant")?.limit(rate("other", 1.0))?, Some("header \"other\"")),
                3 => (group.fair_by_key(), Some("a key")),
                4 => (group.fair_by_header("tenant")?, None),
                _ => (group.limit(rate("tenant", 1.0))?, None),
            };
            listen(&client, "tenant_missing", &log);
            fill(&client, "t", numbered(300).chain([Message::new("300").header("tenant", "a")])).await?;
            work(group, Log::default(), sleep(10 * SECOND)).await?;
            let lines = log.lines();
            assert_eq!(lines.len(), usize::from(missing.is_some()), "{lines:?}");
            assert!(missing.is_none_or(|text| lines[0].contains(text)), "{lines:?}");
            Ok(())
        })
    };
    check(0..6, build).unwrap();
}
