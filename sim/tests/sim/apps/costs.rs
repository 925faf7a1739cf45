//! The commands that brokers run for idle topics, pools and crowds, including those inside scripts. A test fails if its count rises.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use flota_core::command::Command;
use flota_core::driver::app::{Client, Group, HandlerResult, Job, Message, Pool, Worker};
use flota_sim::apps::{Apps, Env};
use tokio::time::{Instant, sleep};

use super::{HOUR, Log, SECOND};

/// Counts the commands of all brokers, except its own.
struct Meter {
    client: Client,
    own: u32,
}

impl Meter {
    async fn read(&mut self) -> f64 {
        let mut total = 0;
        for broker in self.client.fleet().iter() {
            let info = Command::Raw(["INFO".into(), "stats".into()].into());
            let reply = self.client.command(broker.id, info).await.unwrap();
            let mut lines = reply.view().as_str().unwrap().lines();
            total +=
                lines.find_map(|line| line.strip_prefix("total_commands_processed:")?.parse::<u32>().ok()).unwrap();
            self.own += 1;
        }
        f64::from(total - self.own)
    }

    /// The commands per second and broker. Reading every second keeps the simulator from skipping the time.
    async fn rate(&mut self, seconds: u32) -> f64 {
        let (began, before) = (Instant::now(), self.read().await);
        let mut after = before;
        for _ in 0..seconds {
            sleep(SECOND).await;
            after = self.read().await;
        }
        (after - before) / began.elapsed().as_secs_f64() / self.client.fleet().iter().count() as f64
    }
}

fn meter(client: &Client) -> Meter {
    Meter { client: client.clone(), own: 0 }
}

#[track_caller]
fn assert_at_most(what: &str, count: f64, most: f64) {
    println!("{what}: {count:.3}");
    assert!(count <= most, "{what}: {count:.3} commands, and the limit is {most}");
}

/// An application with ten kinds of jobs that have nothing to do.
#[derive(Clone, Copy)]
struct Idle {
    workers: u32,
    partitions: u32,
    settings: fn(Group) -> Group,
    /// What each topic was sent some minutes ago. The handler fails once for the body `fail`.
    earlier: fn() -> Vec<Message>,
}

const IDLE: Idle = Idle { workers: 1, partitions: 1, settings: |group| group, earlier: Vec::new };

impl Idle {
    const TOPICS: u32 = 10;

    /// Checks the commands per second, topic, worker and broker.
    fn costs_at_most(self, what: &'static str, most: f64) {
        let topic = move |client: &Client, number| client.topic(&format!("t{number}")).partitions(self.partitions);
        let worker = async move |client: Client, env: Env| {
            let handle = |job: Job| async move {
                if job.text()? == "fail" && job.attempt() == 1 { Err("once".into()) } else { HandlerResult::Ok(()) }
            };
            let groups = (0..Self::TOPICS).map(|number| (self.settings)(topic(&client, number).group("g")));
            groups.fold(Worker::new(), |worker, group| worker.with(group.run(handle))).run_until(env.stopping()).await
        };
        let apps = Apps::new(1).brokers(2).options(|options| options.namespace("shop")).time_limit(HOUR);
        let apps = apps.service("worker", self.workers, worker).test(async move |client, _| {
            for number in 0..Self::TOPICS {
                for message in (self.earlier)() {
                    topic(&client, number).send(message).await?;
                }
            }
            let mut meter = meter(&client);
            meter.rate(100).await;
            assert_at_most(what, meter.rate(300).await / f64::from(Self::TOPICS * self.workers), most);
            Ok(())
        });
        apps.run().unwrap();
    }
}

#[test]
fn an_idle_topic_costs_a_broker_two_commands_a_second() {
    IDLE.costs_at_most("unused", 2.0);
    Idle { earlier: || vec![Message::new("fail"); 4], ..IDLE }.costs_at_most("after retries", 2.0);
    Idle { settings: |group| group.concurrency(1), ..IDLE }.costs_at_most("one handler", 2.1);
    Idle { settings: |group| group.track(HOUR).dedupe(HOUR), ..IDLE }.costs_at_most("tracked", 2.6);
}

#[test]
fn an_idle_topic_costs_little_more_with_a_reminder_partitions_or_a_second_worker() {
    Idle { earlier: || vec![Message::new("x").delay(24 * HOUR); 4], ..IDLE }.costs_at_most("a reminder", 2.7);
    Idle { partitions: 16, ..IDLE }.costs_at_most("16 partitions", 3.0);
    Idle { workers: 2, ..IDLE }.costs_at_most("two workers", 2.6);
}

#[test]
fn an_idle_worker_is_on_time_for_delays_and_notices_a_pause() {
    for workers in [1, 2] {
        let log = Log::default();
        let (seen, handle) = (log.clone(), move |client, env| super::worker(client, env, log, Duration::ZERO));
        let apps = Apps::new(1).brokers(2).service("worker", workers, handle).test(async move |client, env| {
            let mut meter = meter(&client);
            client.topic("orders").send(Message::new("tomorrow").delay(24 * HOUR)).await?;
            for (round, (delay_ms, late_ms)) in
                [(100, 1_500), (1_600, 50), (70_000, 50)].repeat(3).into_iter().enumerate()
            {
                meter.rate(65).await;
                sleep(Duration::from_millis(env.random() % 1_500)).await;
                client
                    .topic("orders")
                    .send(Message::new(round.to_string()).delay(Duration::from_millis(delay_ms)))
                    .await?;
                let deadline = Instant::now() + Duration::from_millis(delay_ms + late_ms);
                meter.rate((delay_ms / 1_000 * 9 / 10) as u32).await;
                tokio::time::sleep_until(deadline).await;
                assert_eq!(seen.count(&round.to_string()), 1, "a delay of {delay_ms} ms was over {late_ms} ms late");
            }
            for _ in 0..5 {
                meter.rate(20).await;
                client.admin().pause_group("orders", "billing").await?;
                sleep(Duration::from_millis(1_600)).await;
                let before = seen.lines().len();
                client.topic("orders").send("paused").await?;
                sleep(SECOND).await;
                assert_eq!(seen.lines().len(), before);
                client.admin().resume_group("orders", "billing").await?;
            }
            Ok(())
        });
        apps.time_limit(HOUR).run().unwrap();
    }
}

/// The commands per job and the jobs per second, while `workers` handle a backlog of `jobs` in each topic.
fn backlog(
    apps: Apps,
    (workers, takes): (u32, fn(&Env) -> Duration),
    (topics, jobs): (u32, u32),
    settings: impl Fn(Group, &Pool, u32) -> Group + Copy + Send + 'static,
) -> (f64, f64) {
    let (handled, result) = (Arc::new(AtomicU32::new(0)), Log::default());
    let (counted, figures) = (handled.clone(), result.clone());
    let worker = async move |client: Client, env: Env| {
        let handle = |_: Job| async {
            sleep(takes(&env)).await;
            counted.fetch_add(1, Relaxed);
        };
        let pool = Pool::weighted(32);
        let groups = (0..topics).map(|number| settings(client.topic(&format!("t{number}")).group("g"), &pool, number));
        groups.fold(Worker::new(), |worker, group| worker.with(group.run(&handle))).run_until(env.stopping()).await
    };
    let apps = apps.service("worker", workers, worker).test(async move |client, _| {
        sleep(8 * SECOND).await;
        let topic = |number| client.topic(&format!("t{number}"));
        let due = Instant::now() + 5 * SECOND;
        // All topics get their backlog at the same time.
        for number in 0..topics {
            client.admin().pause_group(topic(number).name(), "g").await?;
        }
        tokio::time::sleep_until(due).await;
        for number in 0..topics {
            topic(number).send_all((0..jobs).map(|job| job.to_string())).await;
        }
        for number in 0..topics {
            client.admin().resume_group(topic(number).name(), "g").await?;
        }
        let mut meter = meter(&client);
        let mut after = async |share: u32| {
            while handled.load(Relaxed) < topics * jobs * share / 100 {
                sleep(SECOND / 100).await;
            }
            (Instant::now(), f64::from(handled.load(Relaxed)), meter.read().await)
        };
        let (first, last) = (after(40).await, after(90).await);
        figures.add((last.2 - first.2) / (last.1 - first.1));
        figures.add((last.1 - first.1) / (last.0 - first.0).as_secs_f64());
        Ok(())
    });
    apps.run().unwrap();
    let figure = |index: usize| result.lines()[index].parse().unwrap();
    (figure(0), figure(1))
}

#[test]
fn a_pool_costs_little_more_than_separate_handlers() {
    let apps = || Apps::new(1);
    let worker: (_, fn(&Env) -> _) = (1, |_| SECOND / 100);
    let (cost, alone) = backlog(apps(), worker, (1, 20_000), |group, _, _| group.concurrency(32));
    assert_at_most("no pool", cost, 0.15);
    // This cost varies by a quarter between seeds.
    let weighted = |group: Group, pool: &Pool, at| group.pool(pool, 9 - 8 * at).unwrap();
    let runs = [1, 2, 3].map(|seed| backlog(Apps::new(seed), worker, (2, 10_000), weighted));
    assert_at_most("a pool of 2 topics", runs.iter().map(|(cost, _)| cost / 3.0).sum(), 0.8);
    let two = runs[0].1;
    let (cost, fifty) = backlog(apps(), worker, (50, 800), |group, pool, _| group.pool(pool, 1).unwrap());
    assert_at_most("a pool of 50 topics", cost, 0.52);
    let equal = |group: Group, pool: &Pool, _| group.pool(pool, 1).unwrap();
    let (cost, _) = backlog(apps(), (1, |_| SECOND / 1_000), (50, 2_000), equal);
    assert_at_most("a pool of 50 topics, 1 ms", cost, 0.32);
    let uneven: (_, fn(&Env) -> _) = (1, |env| Duration::from_millis(env.random() % 21));
    let (cost, _) = backlog(apps(), uneven, (1, 20_000), |group, _, _| group.concurrency(32));
    assert_at_most("no pool, uneven jobs", cost, 0.65);
    assert_at_most("a pool of 2 topics, uneven jobs", backlog(apps(), uneven, (2, 10_000), equal).0, 1.8);
    println!("jobs a second: {alone:.0} without a pool, {two:.0} with 2 topics, {fifty:.0} with 50");
    assert!(two.min(fifty) >= 0.8 * alone);
}

#[test]
fn a_message_of_a_crowds_backlog_costs_a_read_and_an_acknowledgement() {
    let (cost, _) =
        backlog(Apps::new(1).brokers(2), (40, |_| SECOND / 50), (1, 20_000), |group, _, _| group.concurrency(1));
    assert_at_most("a crowd's backlog", cost, 2.1);
}
