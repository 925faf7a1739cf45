//! The part of the model that checks when a job may go from waiting to running: fairness, priority, order and limits.
//!
//! A suspended worker can outlive its permit and sit on any job, so under chaos only the order and the ends are checked.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flota_core::driver::app::{Client, HandlerResult, Job, Limit, Message, Order, Pool, TrackedState, Worker};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use super::super::super::{HOUR, SECOND, seeds};
use super::super::{Change, Shared, fill, fleet, now_ms, numbered};

const JOB: Duration = Duration::from_millis(200);
/// The limits of each tenant of the topic `limited`.
const RATE: usize = 5;
const RUNNING: usize = 2;
const BROKERS: usize = 4;
const SMALL_TENANTS: usize = 12;

#[derive(Clone, Copy)]
struct Setup {
    workers: u32,
    is_ordered: bool,
    dedupes: bool,
    has_chaos: bool,
}

#[derive(Debug)]
struct Start {
    topic: &'static str,
    tenant: String,
    key: Option<Vec<u8>>,
    /// Its position among the messages of its key, or else of its tenant.
    number: u32,
    /// A drain has moved it.
    is_moved: bool,
    attempt: u32,
    at_ms: u64,
    /// The jobs of its tenant that ran then, including this one.
    running: usize,
    has_ended: bool,
}

/// Every start so far, in order.
#[derive(Default)]
struct Starts(Vec<Start>);

impl Starts {
    fn of(&self, topic: &str) -> impl Iterator<Item = &Start> {
        self.0.iter().filter(move |start| start.topic == topic)
    }

    /// A small tenant waits until two workers have come to its broker. A deploy or an outage may hold up some for longer.
    fn check_fairness(&self, stored_ms: &[u64], setup: Setup) {
        let overtaken = |(tenant, stored_ms): (usize, &u64)| {
            let before = self.of("fair").take_while(|start| start.tenant != tenant.to_string());
            before.filter(|start| start.at_ms > *stored_ms && start.tenant == "large").count()
        };
        let counts: Vec<usize> = stored_ms.iter().enumerate().map(overtaken).collect();
        let late = counts.iter().filter(|count| **count > BROKERS * setup.workers as usize).count();
        assert!(late <= SMALL_TENANTS / 3, "small tenants were starved: {counts:?} large jobs started before theirs");
    }

    /// While most urgent jobs remain, some are on a broker that is available.
    fn check_priority(&self) {
        let third_ms = self.of("urgent").nth(12).unwrap().at_ms;
        let bulk = self.of("bulk").filter(|start| start.at_ms < third_ms).count();
        assert!(bulk <= 2, "priority was lost: {bulk} bulk jobs started beside 12 urgent ones");
    }

    /// A key's jobs may run again, but none runs before its predecessor. A drain can move jobs past one in flight.
    fn check_order(&self) {
        let moved: BTreeSet<_> = self.of("limited").filter(|of| of.is_moved).map(|of| (&of.key, of.number)).collect();
        let mut started = BTreeSet::new();
        for start in self.of("limited").filter(|start| !start.is_moved) {
            let has_gone = |number| started.contains(&(&start.key, number)) || moved.contains(&(&start.key, number));
            assert!((0..start.number).all(has_gone), "a key lost its order: {start:?}");
            started.insert((&start.key, start.number));
        }
    }

    fn check_limits(&self) {
        let mut by_tenant: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for start in self.of("limited") {
            let times = by_tenant.entry(&start.tenant).or_default();
            times.push(start.at_ms);
            let recent = times.iter().filter(|at_ms| start.at_ms < *at_ms + 1_000).count();
            assert!(recent <= RATE + 1 && start.running <= RUNNING, "a limit was exceeded: {recent} by {start:?}");
        }
    }
}

/// Marks a start as ended when its handler returns or is dropped.
struct Running(Shared<Starts>, usize);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.with(|starts| starts.0[self.1].has_ended = true);
    }
}

async fn handle(job: Job, topic: &'static str, env: Env, starts: Shared<Starts>) {
    let tenant = String::from_utf8_lossy(job.field(b"h:tenant").unwrap_or_default()).into_owned();
    let takes = if tenant == "slow" || tenant == "large" { 3 * JOB } else { JOB };
    let index = starts.with(|starts| {
        let running = 1 + starts.of(topic).filter(|start| start.tenant == tenant && !start.has_ended).count();
        let (key, number) = (job.field(b"key").map(Vec::from), job.text().unwrap().parse().unwrap());
        let (is_moved, attempt, at_ms) = (job.field(b"origin").is_some(), job.attempt(), now_ms(&env));
        starts.0.push(Start { topic, tenant, key, number, is_moved, attempt, at_ms, running, has_ended: false });
        starts.0.len() - 1
    });
    let _running = Running(starts, index);
    sleep(takes).await;
}

async fn worker(setup: Setup, client: Client, env: Env, starts: Shared<Starts>) -> HandlerResult {
    let group = |topic| client.topic(topic).partitions(2).group("g").max_deliveries(50);
    let (pool, api) = (Pool::strict(2), Limit::new("api").rate(3));
    let each = Limit::new("tenant").rate(RATE as u32).concurrency_each(RUNNING as u32).per_header("tenant");
    let limited = group("limited").concurrency(4).track(HOUR).limit(each)?;
    let limited = if setup.is_ordered { limited.order(Order::Key) } else { limited };
    let groups = [
        ("fair", group("fair").concurrency(1).fair_by_header("tenant")?),
        ("urgent", group("urgent").pool(&pool, 2)?.limit(api.clone())?),
        ("bulk", group("bulk").pool(&pool, 1)?.limit(api)?.fair_by_key()),
        ("limited", if setup.dedupes { limited.dedupe(HOUR) } else { limited }),
    ];
    let mut worker = Worker::new();
    for (topic, group) in groups {
        let (env, starts) = (env.clone(), starts.clone());
        worker = worker.with(group.run(move |job| handle(job, topic, env.clone(), starts.clone())));
    }
    Ok(worker.run_until(env.stopping()).await?)
}

/// Each tenant has three keys, and they share one more.
fn limited_jobs() -> impl Iterator<Item = Message> {
    let job = |(number, key): (u32, u32)| {
        let tenant = ["quick", "slow"][(if key == 6 { number } else { key }) as usize % 2];
        Message::new(number.to_string()).key(key.to_string()).header("tenant", tenant)
    };
    (0..6).flat_map(|number| (0..7).map(move |key| (number, key))).map(job)
}

fn busy_tenants(seed: u64) -> Apps {
    let is = |divisor| seed.is_multiple_of(divisor);
    let setup =
        Setup { workers: if is(5) { 6 } else { 2 }, is_ordered: !is(3), dedupes: is(11), has_chaos: seed % 7 > 4 };
    let starts = Shared::<Starts>::new();
    let seen = starts.clone();
    let apps = if setup.has_chaos { fleet(seed).chaos() } else { fleet(seed) };
    let apps = apps.service("worker", setup.workers, move |client, env| worker(setup, client, env, seen.clone()));
    apps.test(async move |client, env| {
        // Keys move until the producer has heard every broker.
        sleep(2 * SECOND).await;
        let stored =
            client.topic("limited").send_all(limited_jobs()).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        fill(&client, "urgent", numbered(36)).await?;
        fill(&client, "bulk", numbered(6)).await?;
        fill(&client, "fair", numbered(24 * setup.workers).map(|message| message.header("tenant", "large"))).await?;
        let send_small = async {
            let mut stored_ms = Vec::new();
            for tenant in 0..SMALL_TENANTS {
                sleep(SECOND * 2 / 3).await;
                client.topic("fair").send(Message::new("0").header("tenant", tenant.to_string())).await?;
                stored_ms.push(now_ms(&env));
            }
            HandlerResult::Ok(stored_ms)
        };
        let change = async {
            if !Change::loses_messages(seed) {
                Change::make(seed, &env).await;
            }
            sleep(Duration::from_millis(env.random() % 4_000)).await;
            env.stop("worker", 0, SECOND);
        };
        let (stored_ms, ()) = tokio::join!(biased; send_small, change);
        let stored_ms = stored_ms?;
        env.settle().await;
        for job in &stored {
            assert_eq!(client.topic("limited").group("g").wait(job.id, 60 * SECOND).await?.state, TrackedState::Done);
        }
        starts.with(|starts| {
            let distinct: BTreeSet<_> = starts.0.iter().map(|of| (of.topic, &of.tenant, &of.key, of.number)).collect();
            assert_eq!(
                distinct.len(),
                stored.len() + 42 + 24 * setup.workers as usize + SMALL_TENANTS,
                "a job was lost"
            );
            if setup.is_ordered {
                starts.check_order();
            }
            if !setup.has_chaos {
                starts.check_fairness(&stored_ms, setup);
                starts.check_priority();
                starts.check_limits();
            }
            if !setup.has_chaos && matches!(Change::of(seed), Change::Join | Change::Drain) {
                assert!(starts.0.iter().all(|start| start.attempt == 1), "waiting used an attempt");
            }
        });
        Ok(())
    })
}

#[test]
fn jobs_start_fairly_by_priority_in_order_and_within_limits() {
    check(seeds(), busy_tenants).unwrap();
}

#[test]
fn admission_holds_while_servers_forget_their_scripts() {
    check(seeds(), |seed| busy_tenants(seed).service("flusher", 1, super::super::flush_scripts)).unwrap();
}

#[test]
#[cfg(feature = "mutants")]
fn the_mutants_of_admission_are_caught() {
    use flota_core::mutant::Mutant;

    use super::super::assert_caught;
    assert_caught(Mutant::TenantsShareQueue, busy_tenants, "small tenants were starved");
    assert_caught(Mutant::TurnKept, busy_tenants, "small tenants were starved");
    assert_caught(Mutant::OtherPermitsIgnored, busy_tenants, "a limit was exceeded");
    assert_caught(Mutant::PriorityIgnored, busy_tenants, "priority was lost");
    assert_caught(Mutant::PutBackOvertaken, busy_tenants, "a key lost its order");
    assert_caught(Mutant::TenantPermitsLocal, busy_tenants, "a limit was exceeded");
}
