//! Recurring jobs, and debounced sends.

#![allow(clippy::disallowed_types, reason = "a tick is a `SystemTime`; no clock is read")]

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use flota_core::driver::app::{Client, HandlerResult, Job, Message, Recurring, Schedule, Stopping, Worker};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use super::super::{SECOND, seeds};
use super::{Change, Shared, assert_found, fleet, now_ms};

/// Sends each tick's Unix second.
async fn scheduler(client: Client, env: Env, period: Duration, catch_up: Duration) -> HandlerResult {
    let job = client.topic("ticks").recur("each", Schedule::every(period)?)?.catch_up(catch_up);
    Ok(job.run_until(env.stopping(), |tick| tick.duration_since(UNIX_EPOCH).unwrap().as_secs().to_string()).await?)
}

/// The ticks that brokers have stored, in order.
fn ticks(env: &Env) -> Vec<u64> {
    let mut ticks: Vec<u64> = env.sent("ticks").iter().map(|sent| sent.text().parse().unwrap()).collect();
    ticks.sort_unstable();
    ticks
}

/// Three schedulers, of which one is redeployed and one killed. With the bug, all are down for a while.
fn recurring(seed: u64, has_bug: bool) -> Apps {
    let built = Shared::<Vec<std::time::SystemTime>>::new();
    let seen = built.clone();
    let scheduler = async move |client: Client, env: Env| -> HandlerResult {
        let job = client.topic("ticks").recur(&format!("each-{seed}"), Schedule::every(SECOND)?)?;
        let message = |tick: std::time::SystemTime| {
            built.with(|built| built.push(tick));
            tick.duration_since(UNIX_EPOCH).unwrap().as_secs().to_string()
        };
        Ok(job.run_until(env.stopping(), message).await?)
    };
    fleet(seed).service("scheduler", 3, scheduler).test(async move |_, env| {
        let first = now_ms(&env) / 1_000 + 2;
        sleep(2 * SECOND).await;
        Change::make(seed, &env).await;
        env.stop("scheduler", 0, SECOND);
        sleep(25 * SECOND).await;
        let built = seen.with(|built| built.clone());
        assert_eq!(built.iter().collect::<BTreeSet<_>>().len(), built.len(), "a tick was sent twice");
        // Ticks are sent within a few milliseconds of a whole second.
        sleep(Duration::from_millis(1_000 - now_ms(&env) % 1_000 + env.random() % 4)).await;
        (if has_bug { 0..3 } else { 1..3 }).for_each(|instance| env.kill("scheduler", instance, 3 * SECOND));
        sleep(15 * SECOND).await;
        let sent = ticks(&env);
        let missed: Vec<u64> = (first..now_ms(&env) / 1_000).filter(|tick| !sent.contains(tick)).collect();
        assert!(missed.is_empty(), "ticks were missed: {missed:?}");
        Ok(())
    })
}

#[test]
fn no_tick_is_missed_or_doubled_while_the_fleet_changes() {
    check(seeds(), |seed| recurring(seed, false)).unwrap();
}

#[test]
#[cfg(feature = "mutants")]
fn a_tick_without_a_claim_is_caught() {
    super::assert_caught(flota_core::mutant::Mutant::TickUnclaimed, |seed| recurring(seed, false), "sent twice");
}

#[test]
fn a_schedule_that_no_process_runs_is_found() {
    assert_found(|seed| recurring(seed, true), "ticks were missed");
}

#[test]
fn after_an_outage_only_the_latest_missed_tick_is_sent_and_only_if_it_is_recent() {
    for (catch_up, expected) in [(60 * SECOND, [0, 10, 40, 50]), (2 * SECOND, [0, 10, 50, 60])] {
        let service = move |client, env| scheduler(client, env, 10 * SECOND, catch_up);
        let apps =
            Apps::new(1).brokers(2).spare_brokers(6).service("scheduler", 1, service).test(async move |_, env| {
                while ticks(&env).len() < 2 {
                    sleep(SECOND / 10).await;
                }
                sleep(SECOND).await;
                env.kill("scheduler", 0, 33 * SECOND);
                // The record pair changes meanwhile.
                (2..8).for_each(|broker| env.start_broker(broker));
                sleep(55 * SECOND).await;
                let sent = ticks(&env);
                assert_eq!(sent.iter().map(|tick| tick - sent[0]).take(4).collect::<Vec<_>>(), expected);
                Ok(())
            });
        apps.run().unwrap();
    }
}

/// Runs a schedule from `from` to `until`, in seconds after the Unix second `base`. Each body is its tick in those terms.
async fn run_between(job: Recurring, env: &Env, base: u64, [from, until]: [u64; 2]) {
    let reach = |second: u64| sleep(Duration::from_millis((base + second) * 1_000 - now_ms(env)));
    reach(from).await;
    let body = |tick: std::time::SystemTime| (tick.duration_since(UNIX_EPOCH).unwrap().as_secs() - base).to_string();
    job.run_until(reach(until), body).await.unwrap();
}

fn every(client: &Client, seconds: u32) -> Recurring {
    client.topic("ticks").recur("each", Schedule::every(seconds * SECOND).unwrap()).unwrap()
}

fn next_minute(env: &Env) -> u64 {
    (now_ms(env) / 60_000 + 1) * 60
}

#[test]
fn a_changed_schedule_sends_no_tick_of_the_past_in_a_rolling_deploy_or_after_downtime() {
    for old_stops in [32, 56] {
        let apps = Apps::new(1).brokers(3).test(async move |client, env| {
            let base = next_minute(&env);
            let run = |period, times| run_between(every(&client, period), &env, base, times);
            // The last scheduler finds its own schedule in the record, and catches up.
            tokio::join!(biased; run(30, [25, old_stops]), run(20, [43, 65]), run(20, [47, 65]), run(20, [85, 88]));
            assert_eq!(ticks(&env), [30, 60, 80]);
            Ok(())
        });
        apps.run().unwrap();
    }
}

#[test]
fn ticks_are_skipped_while_the_last_sent_one_runs_even_across_a_restart() {
    let apps = |seed| {
        let worker = |client: Client, _| {
            client.topic("ticks").group("g").concurrency(4).track(600 * SECOND).run(|_| sleep(17 * SECOND))
        };
        Apps::new(seed).brokers(3).service("worker", 1, worker).test(async |client, env| {
            let base = next_minute(&env);
            let run = |times| run_between(every(&client, 5).no_overlap(), &env, base, times);
            tokio::join!(biased; run([2, 31]), run([3, 31]), run([33, 52]));
            assert_eq!(ticks(&env), [5, 25, 45]);
            Ok(())
        })
    };
    check(0..3, apps).unwrap();
}

#[test]
fn a_spawned_schedule_repeats_a_closure_that_fails_or_hangs() {
    let apps = Apps::new(1).brokers(2).test(async |client, env| {
        let (mut calls, mut diagnostics, base) = (0, client.diagnostics(), next_minute(&env));
        let runner = every(&client, 60).runner(move |tick| {
            calls += 1;
            async move {
                sleep(if calls == 2 { 3_600 * SECOND } else { SECOND }).await;
                let second = tick.duration_since(UNIX_EPOCH)?.as_secs() - base;
                if calls == 1 { Err("no database".into()) } else { HandlerResult::Ok(second.to_string()) }
            }
        });
        let (stopper, task) = (runner.stopper(), tokio::spawn(runner));
        while !diagnostics.next().await.unwrap().message().ends_with("no database") {}
        sleep(20 * SECOND).await;
        assert!(client.health().await.to_string().starts_with("degraded\nrecur_failed: "));
        sleep(50 * SECOND).await;
        assert_eq!(client.health().await.to_string(), "healthy");
        stopper.stop();
        task.await??;
        assert_eq!(ticks(&env), [0, 60]);
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn a_scheduler_whose_closure_keeps_failing_leaves_the_tick_to_another() {
    let apps = Apps::new(1).brokers(2).test(async |client, env| {
        tokio::spawn(every(&client, 60).runner(async |_| Err::<String, _>("no database")));
        run_between(every(&client, 60), &env, next_minute(&env), [2, 30]).await;
        assert_eq!(ticks(&env), [0]);
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn a_failed_task_stops_the_schedules_and_tasks_of_its_worker() {
    let apps = Apps::new(1).test(async |client, env| {
        let mut has_cleaned_up = false;
        let worker = Worker::with_error_type()
            .with(client.topic("ticks").group("g").run(async |_| ()))
            .with(every(&client, 1))
            .with(async |_| Ok(()))
            .with(async |stop: Stopping| {
                stop.await;
                sleep(SECOND).await;
                has_cleaned_up = true;
                Ok(())
            })
            .with(async |_| {
                sleep(10 * SECOND).await;
                Err("no database".into())
            });
        let ended: HandlerResult = worker.run_until(std::future::pending::<()>()).await;
        assert_eq!(ended.unwrap_err().to_string(), "no database");
        assert!(has_cleaned_up && env.sent("ticks").len() >= 9);
        // These spellings compiled before a worker had an error type.
        let released = Worker::default().with::<_, _>(client.topic("ticks").group("g").run(async |_| ()));
        Ok(tokio::spawn(released.run_until(sleep(SECOND))).await??)
    });
    apps.run().unwrap();
}

#[test]
fn ticks_are_skipped_while_the_last_sent_one_waits_even_without_tracking() {
    let apps = Apps::new(1).brokers(3).test(async |client, env| {
        let group = client.topic("ticks").group("g");
        group.subscribe().await?.close(SECOND).await?;
        let base = next_minute(&env);
        let run = |times| run_between(every(&client, 5).no_overlap(), &env, base, times);
        run([2, 21]).await;
        assert_eq!(ticks(&env), [5]);
        tokio::spawn(group.run(async |_| ()));
        run([23, 32]).await;
        assert_eq!(ticks(&env), [5, 25, 30]);
        Ok(())
    });
    apps.run().unwrap();
}

#[test]
fn the_last_message_of_each_burst_is_delivered_while_the_fleet_changes() {
    let debounced = |seed| {
        let bodies = Shared::<Vec<String>>::new();
        let seen = bodies.clone();
        let worker = move |client: Client, _| {
            let handle = move |job: Job| {
                bodies.with(|all| all.push(job.text().unwrap().into()));
                std::future::ready(())
            };
            client.topic("reindex").group("g").dedupe(600 * SECOND).run(handle)
        };
        fleet(seed).service("worker", 1, worker).test(async move |client, env| {
            let bursts = async {
                for version in 0..40 {
                    for key in ["a", "b", "c"] {
                        let topic = client.topic("reindex").debounce(10 * SECOND).partitions(2);
                        topic.send(Message::new(format!("{key} {version}")).key_str(key)).await?;
                    }
                    sleep(if version == 19 { 15 * SECOND } else { SECOND / 4 }).await;
                }
                HandlerResult::Ok(())
            };
            tokio::join!(biased; bursts, Change::make(seed, &env)).0?;
            env.settle().await;
            let bodies = seen.with(|all| all.clone());
            let has_last = |key| [19, 39].iter().all(|version| bodies.contains(&format!("{key} {version}")));
            assert!(Change::loses_messages(seed) || ["a", "b", "c"].into_iter().all(has_last), "{bodies:?}");
            // A failover repeats the sends of up to 10 s.
            assert!(Change::of(seed) == Change::Failover || bodies.len() <= 12, "{bodies:?}");
            Ok(())
        })
    };
    check(seeds(), debounced).unwrap();
}
