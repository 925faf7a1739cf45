//! Priorities.

use std::time::Duration;

use flota_core::driver::app::{Client, HandlerResult, Job, Limit, Pool, Worker};
use flota_sim::apps::{Apps, Env};
use tokio::time::sleep;

use super::super::SECOND;
use super::{Shared, fill, numbered};

/// The topic and the attempt of each start.
type Starts = Shared<Vec<(String, u32)>>;

/// One worker that starts after the test has stored `backlogs`, with the topics `t0`, `t1` and so on.
fn simulate(
    (pool, takes, limit): (fn() -> Pool, Duration, Option<Limit>),
    backlogs: &'static [(u32, u32)],
    test: impl AsyncFnOnce(Env, Starts) + Send + 'static,
) {
    let starts = Starts::new();
    let seen = starts.clone();
    let worker = async move |client: Client, env: Env| -> HandlerResult {
        sleep(3 * SECOND).await;
        let handle = |job: Job| {
            starts.with(|starts| starts.push((job.topic().into(), job.attempt())));
            sleep(takes)
        };
        let (pool, mut worker) = (pool(), Worker::new());
        for (number, (weight, _)) in backlogs.iter().enumerate() {
            let group =
                client.topic(&format!("t{number}")).group("g").handler_timeout(2 * takes).pool(&pool, *weight)?;
            let group =
                limit.clone().filter(|_| number == 0).into_iter().try_fold(group, |group, of| group.limit(of))?;
            worker = worker.with(group.run(&handle));
        }
        Ok(worker.run_until(env.stopping()).await?)
    };
    let apps = Apps::new(1).brokers(3).service("worker", 1, worker).test(async move |client, env| {
        for (number, (_, count)) in backlogs.iter().enumerate() {
            fill(&client, &format!("t{number}"), numbered(*count)).await?;
        }
        test(env, seen).await;
        Ok(())
    });
    apps.run().unwrap();
}

/// The starts of `topic` among the first `first`.
fn share(starts: &Starts, topic: &str, first: usize) -> usize {
    starts.with(|starts| starts[..first].iter().filter(|(of, _)| of == topic).count())
}

#[test]
fn a_weighted_pool_divides_its_starts_by_weight_and_leaves_no_slot_idle() {
    simulate((|| Pool::weighted(4), SECOND / 10, None), &[(9, 360), (1, 140)], async |env, starts| {
        sleep(15 * SECOND).await;
        assert!((29..=31).contains(&share(&starts, "t1", 300)), "{}", share(&starts, "t1", 300));
        // Four slots need 12.5 s, of which a service's timers may add 5%.
        assert_eq!(starts.with(|starts| starts.len()), 500);
        env.settle().await;
    });
}

#[test]
fn a_strict_pool_empties_the_higher_weights_first() {
    for takes_ms in [1, 100] {
        simulate(
            (|| Pool::strict(4), Duration::from_millis(takes_ms), None),
            &[(1, 100), (5, 100), (3, 100)],
            async |env, starts| {
                sleep(3 * SECOND).await;
                env.settle().await;
                assert_eq!(
                    (share(&starts, "t1", 100), share(&starts, "t2", 200), share(&starts, "t0", 300)),
                    (100, 100, 100)
                );
            },
        );
    }
}

#[test]
fn a_member_that_waits_for_its_limit_leaves_the_slots_to_the_others() {
    let limit = Some(Limit::new("api").rate(1));
    simulate((|| Pool::strict(2), SECOND / 10, limit), &[(9, 50), (1, 90)], async |_, starts| {
        sleep(8 * SECOND).await;
        let all = starts.with(|starts| starts.len());
        assert!(share(&starts, "t1", all) == 90 && (6..=8).contains(&share(&starts, "t0", all)), "{all}");
    });
}

#[test]
fn bursts_of_fast_jobs_keep_the_weights() {
    simulate(
        (|| Pool::weighted(16), SECOND / 200, None),
        &[(6, 3_000), (3, 3_000), (1, 3_000)],
        async |env, starts| {
            sleep(3 * SECOND).await;
            env.settle().await;
            for first in [500, 1_000, 4_000] {
                for (topic, tenths) in [("t0", 6), ("t1", 3), ("t2", 1)] {
                    // A burst has the jobs of 20 ms.
                    let share = share(&starts, topic, first);
                    assert!(
                        share.abs_diff(first * tenths / 10) <= 64,
                        "{topic} had {share} of the first {first} starts"
                    );
                }
            }
        },
    );
}

#[test]
fn a_message_that_waits_for_a_slot_uses_no_attempt_and_no_timeout() {
    simulate((|| Pool::strict(1), 20 * SECOND, None), &[(9, 3), (1, 2)], async |env, starts| {
        sleep(10 * SECOND).await;
        env.kill("worker", 0, SECOND);
        env.settle().await;
        let repeated =
            starts.with(|starts| starts.iter().filter(|(_, attempt)| *attempt > 1).cloned().collect::<Vec<_>>());
        assert_eq!((starts.with(|starts| starts.len()), repeated), (6, vec![("t0".to_string(), 2)]));
    });
}

/// Fast jobs flow until job 200 takes the only slot. The worker then crashes after `wait`. Returns the other jobs that lost an attempt.
fn charged_by_a_crash(wait: Duration) -> usize {
    let starts = Starts::new();
    let seen = starts.clone();
    let worker = async move |client: Client, env: Env| -> HandlerResult {
        let handle = async |job: Job| {
            let body = job.text().unwrap().to_string();
            starts.with(|starts| starts.push((body.clone(), job.attempt())));
            sleep(SECOND / 1_000).await;
            if body == "200" && job.attempt() == 1 {
                sleep(wait).await;
                env.kill("worker", 0, SECOND);
                sleep(SECOND).await;
            }
        };
        let group = client.topic("t").group("g").pool(&Pool::weighted(1), 1)?;
        Ok(group.run(&handle).await?)
    };
    let apps = Apps::new(1).service("worker", 1, worker).test(async move |client, env| {
        fill(&client, "t", numbered(400)).await?;
        env.settle().await;
        assert!(env.dead_letters("t").is_empty());
        Ok(())
    });
    apps.run().unwrap();
    seen.with(|starts| starts.iter().filter(|(body, attempt)| body != "200" && *attempt > 1).count())
}

#[test]
fn a_message_that_waits_among_fast_jobs_uses_no_attempt_when_its_worker_crashes() {
    for wait in [Duration::ZERO, SECOND / 50, SECOND / 8] {
        assert_eq!(charged_by_a_crash(wait), 0, "after {wait:?}");
    }
}
