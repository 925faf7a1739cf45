//! Single situations that the random plans do not reach.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use flota_core::driver::app::{
    Client, Group, HandlerResult, Job, Message, Order, Stopping, TrackedState, Verdict, Worker,
};
use flota_core::op::Retry;
use flota_sim::apps::{Apps, Env, check, test};
use tokio::time::{Instant, sleep};

use super::super::{HOUR, Log, SECOND, seeds};
use super::plan::{self, Fate, Plan, Queue};
use super::{Ledger, deployment, oracles, play};

/// Collects the diagnostics with this code.
fn watch(client: &Client, code: &'static str, log: &Log) {
    let (mut diagnostics, log) = (client.diagnostics(), log.clone());
    tokio::spawn(async move {
        while let Some(diagnostic) = diagnostics.next().await {
            if diagnostic.code() == code {
                log.add(diagnostic);
            }
        }
    });
}

/// New jobs keep crashing the only worker, sooner than its sound job can end.
fn many_crashes(seed: u64) -> Apps {
    let mut plan = Plan { seed, brokers: 1, workers: 1, concurrency: 2, ..Plan::default() };
    let queue = [Queue::Tasks, Queue::Accounts, Queue::Reports][seed as usize % 3];
    plan.add(0, plan::Job { queue, customer: 0, takes_ms: 60_000, fate: Fate::Succeeds });
    for number in 0..6 {
        plan.add(
            number * 50_000,
            plan::Job { queue: Queue::Images, customer: 0, takes_ms: 1_500, fate: Fate::Crashes },
        );
    }
    let (ledger, plan) = (Ledger::new(&plan), Arc::new(plan));
    deployment(&plan, &ledger).test(async move |client, env| {
        play(&plan, &ledger, u64::MAX, &client, &env).await?;
        env.settle().await;
        oracles::no_handler_runs_too_often(&plan, &ledger);
        oracles::only_bad_jobs_become_dead_letters(&plan, &ledger, &env);
        Ok(())
    })
}

#[test]
fn a_long_job_survives_any_number_of_jobs_that_crash() {
    check(seeds(), many_crashes).unwrap();
}

/// In this seed, another job crashes the worker just after that has fetched the last attempt.
#[test]
fn a_long_job_survives_a_crash_just_after_its_last_claim() {
    many_crashes(950).run().unwrap();
}

/// Runs a job that crashes its worker, which is also killed at `kill_at`. Returns its attempts and when the last was fetched.
fn crashing_job(seed: u64, kill_at: Option<Duration>) -> (Vec<String>, Duration) {
    const OPTIONS: [fn(Group) -> Group; 4] = [
        |group| group,
        |group| group.order(Order::Key),
        |group| group.fair_by_key().track(HOUR),
        |group| group.dedupe(HOUR),
    ];
    let (attempts, fetched) = (Log::default(), Arc::new(OnceLock::new()));
    let (log, isolated) = (attempts.clone(), Arc::clone(&fetched));
    let worker = async move |client: Client, env: Env| {
        let handler = async |job: Job| {
            log.add(job.attempt());
            if job.attempt() > 1 || !seed.is_multiple_of(3) {
                env.kill("worker", 0, SECOND);
                std::future::pending::<()>().await;
            }
            Err::<(), _>("refused")
        };
        let mut diagnostics = client.diagnostics();
        let observe = async {
            while diagnostics.next().await.unwrap().code() != "job_isolated" {}
            isolated.get_or_init(|| env.now().duration_since(UNIX_EPOCH).unwrap());
        };
        let group = OPTIONS[seed as usize % 4](client.topic("t").group("g").max_deliveries(3));
        tokio::join!(group.run(&handler), observe).0
    };
    let test = async move |client: Client, env: Env| {
        client.topic("t").send("x").await?;
        if let Some(at) = kill_at {
            sleep((UNIX_EPOCH + at).duration_since(env.now())?).await;
            env.kill("worker", 0, SECOND);
        }
        env.settle().await;
        assert_eq!(env.dead_letters("t").len(), 1);
        Ok(())
    };
    Apps::new(seed).service("worker", 1, worker).test(test).run().unwrap();
    (attempts.lines(), *fetched.get().unwrap())
}

#[test]
fn a_crash_during_the_fetch_of_a_last_attempt_does_not_use_it() {
    for seed in seeds().take(100) {
        let (_, fetched) = crashing_job(seed, None);
        for early_ms in 1..=3 {
            let (attempts, _) = crashing_job(seed, Some(fetched - Duration::from_millis(early_ms)));
            assert_eq!(attempts, ["1", "2", "3"], "seed {seed}, {early_ms} ms early");
        }
    }
}

#[test]
fn a_broken_worker_in_a_restart_loop_buries_no_job() {
    let build = |seed: u64| {
        let is_repaired = Arc::new(AtomicBool::new(false));
        let repair = Arc::clone(&is_repaired);
        let worker = async move |client: Client, env: Env| {
            let handler = async |job: Job| {
                if env.instance() == 0 && !is_repaired.load(Ordering::Relaxed) {
                    env.stop("worker", 0, SECOND / 10);
                    return Err("no database");
                }
                (job.body() == b"easy" || job.is_last_attempt()).then_some(()).ok_or("try again")
            };
            let group = client.topic("t").group("g").max_deliveries(3);
            Worker::new().with(group.run(&handler)).run_until(env.stopping()).await?;
            client.close(SECOND).await?;
            HandlerResult::Ok(())
        };
        Apps::new(seed).service("worker", 2, worker).test(async move |client, env| {
            for number in 0..100 {
                client.topic("t").send(if number % 3 == 2 { "hard" } else { "easy" }).await?;
                sleep(SECOND / 5).await;
            }
            repair.store(true, Ordering::Relaxed);
            env.settle().await;
            assert_eq!(env.dead_letters("t").len(), 0);
            Ok(())
        })
    };
    check(seeds(), build).unwrap();
}

#[cfg(feature = "mutants")]
#[test]
fn a_last_attempt_beside_other_jobs_is_caught() {
    let mutant = flota_core::mutant::Mutant::LastAttemptShared;
    super::super::controls::assert_caught(mutant, many_crashes, "is a dead letter: deliveries");
}

#[test]
fn a_broken_worker_buries_no_backlog_beside_a_slow_one() {
    const OPTIONS: [fn(Group) -> Group; 5] = [
        |group| group,
        |group| group.order(Order::Key),
        |group| group.order(Order::Key).on_retry(Retry::Block),
        |group| group.fair_by_key().track(HOUR),
        |group| group.dedupe(HOUR),
    ];
    let build = |seed: u64| {
        let worker = async move |client: Client, env: Env| {
            let group = OPTIONS[seed as usize % 5](client.topic("t").partitions(2).group("g").concurrency(2));
            let handler = async |_| {
                (env.instance() > 0).then_some(()).ok_or("no database")?;
                sleep([SECOND / 2, 5 * SECOND][seed as usize % 2]).await;
                HandlerResult::Ok(())
            };
            group.run(&handler).await
        };
        Apps::new(seed).service("worker", 2, worker).test(async |client, env| {
            sleep(15 * SECOND).await;
            client.topic("t").partitions(2).send_all((0..40).map(|n| Message::new("x").key((n % 8).to_string()))).await;
            env.settle().await;
            assert_eq!(env.dead_letters("t").len(), 0);
            Ok(())
        })
    };
    check(seeds(), build).unwrap();
}

#[test]
fn a_broken_worker_buries_no_jobs_that_take_longer_than_all_their_retries() {
    let worker = async |client: Client, env: Env| {
        if env.instance() == 0 {
            sleep(25 * SECOND).await;
        }
        let handler = async |_| {
            (env.instance() > 0).then_some(()).ok_or("no database")?;
            sleep(20 * SECOND).await;
            HandlerResult::Ok(())
        };
        client.topic("t").group("g").concurrency(2).run(&handler).await
    };
    let build = |seed: u64| {
        Apps::new(seed).service("worker", [2, 7][seed as usize % 2], worker).test(async |client, env| {
            client.topic("t").send("before the broken worker starts").await?;
            sleep(35 * SECOND).await;
            client.topic("t").send_all(["x"; 24]).await;
            env.settle().await;
            assert_eq!(env.dead_letters("t").len(), 0);
            Ok(())
        })
    };
    check(seeds(), build).unwrap();
}

#[test]
fn a_failing_key_does_not_move_its_partition() {
    let log = Log::default();
    let failures = log.clone();
    let worker = async move |client: Client, env: Env| {
        let handler = async |job: Job| {
            if job.body() == b"bad" {
                failures.add(env.instance());
            }
            (job.body() != b"bad").then_some(()).ok_or("refused")
        };
        client.topic("t").partitions(2).group("g").order(Order::Key).run(&handler).await
    };
    let test = async move |client: Client, env: Env| {
        let topic = client.topic("t").partitions(2);
        sleep(15 * SECOND).await;
        topic.send_all((0..20).map(|_| Message::new("bad").key("a"))).await;
        // This key has the other partition, whose owner thus keeps succeeding.
        for _ in 0..100 {
            topic.send(Message::new("sound").key("b")).await?;
            sleep(SECOND / 5).await;
        }
        env.settle().await;
        assert_eq!(log.count(&log.lines()[0]), 20 * 5);
        Ok(())
    };
    Apps::new(0).service("worker", 2, worker).test(test).run().unwrap();
}

/// Workers are replaced every few seconds, while one job blocks its key with retries that are minutes apart.
fn deploys_during_blocking_retries(seed: u64) -> Apps {
    let runs = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&runs);
    let worker = async move |client: Client, env: Env| -> HandlerResult {
        let handler = async |job: Job| {
            runs.lock().unwrap().push((job.text().unwrap().to_string(), job.attempt(), env.now()));
            if job.body() != b"bad" {
                return Verdict::Done;
            }
            // Some attempts fail only after their worker has begun to stop.
            sleep((seed % 3) as u32 * 4 * SECOND).await;
            Verdict::Retry { reason: "later".into(), after: Some(100 * SECOND) }
        };
        let group =
            client.topic("t").partitions(2).group("g").order(Order::Key).on_retry(Retry::Block).max_deliveries(4);
        let group = [group.clone(), group.clone().track(HOUR), group.dedupe(HOUR)][(seed / 3 % 3) as usize].clone();
        Worker::new().with(group.run(&handler)).run_until(env.stopping()).await?;
        client.close(SECOND).await?;
        Ok(())
    };
    let workers = 1 + (seed % 2) as u32;
    let test = async move |client: Client, env: Env| {
        let topic = client.topic("t").partitions(2);
        topic.send_all(["bad", "next"].map(|body| Message::new(body).key("a"))).await;
        for round in 0..30 {
            sleep(12 * SECOND).await;
            env.stop("worker", round % workers, SECOND / 2);
        }
        env.settle().await;
        let runs = seen.lock().unwrap();
        let order: Vec<_> = runs.iter().map(|(body, attempt, _)| format!("{body} {attempt}")).collect();
        assert_eq!(order, ["bad 1", "bad 2", "bad 3", "bad 4", "next 1"]);
        for pair in runs[..4].windows(2) {
            let waited = pair[1].2.duration_since(pair[0].2).unwrap();
            assert!(waited >= 99 * SECOND, "a retry ran early, after {waited:?}");
            assert!(waited <= 130 * SECOND, "a retry ran late, after {waited:?}");
        }
        Ok(())
    };
    Apps::new(seed).time_limit(HOUR).service("worker", workers, worker).test(test)
}

#[test]
fn a_blocking_retry_keeps_its_delay_through_deploys() {
    check(0..18, deploys_during_blocking_retries).unwrap();
}

#[cfg(feature = "mutants")]
#[test]
fn a_handover_that_forgets_a_delay_is_caught() {
    let mutant = flota_core::mutant::Mutant::HandoverForgetsDelay;
    super::super::controls::assert_caught(mutant, deploys_during_blocking_retries, "a retry ran early");
}

#[test]
fn a_stop_leaves_a_job_with_its_handler_until_that_obeys_returns_or_times_out() {
    // The handler's duration, when the stop ends, and the attempts that another worker gets.
    for (takes, stops_after, repeats) in [(None, 10, &["1"][..]), (Some(100), 100, &[]), (Some(3_600), 600, &["2"])] {
        for order in [Order::None, Order::Key] {
            test(async move |client, env| {
                let group = client.topic("t").group("g").order(order).track(HOUR).handler_timeout(600 * SECOND);
                let old = group.run_cooperative(async |_, stop: Stopping| match takes {
                    Some(seconds) => tokio::spawn(sleep(seconds * SECOND)).await.map_err(|_| "lost"),
                    None => tokio::spawn(stop).await.map_err(|_| "lost").and(Err("aborted")),
                });
                // On a new client, an ordered group first waits for discovery.
                let (log, began) = (Log::default(), Instant::now() + 2 * SECOND);
                let deploy = async {
                    sleep(2 * SECOND).await;
                    client.topic("t").send("x").await.unwrap();
                    sleep(SECOND / 2).await;
                    let log = log.clone();
                    tokio::spawn(group.run_blocking(move |job: Job| log.add(job.attempt())));
                };
                Worker::new().with(old).run_until(deploy).await?;
                assert_eq!(began.elapsed().as_secs(), stops_after);
                env.settle().await;
                assert_eq!(log.lines(), repeats);
                Ok(())
            });
        }
    }
}

#[test]
fn a_slow_handler_is_named_at_its_timeout_and_is_live_while_it_reports_progress() {
    test(async |client, _| {
        let log = Log::default();
        watch(&client, "handler_timeouts", &log);
        let id = client.topic("t").send("x").await?.id.to_string();
        tokio::spawn(client.topic("t").group("g").run_cooperative(async |job: Job, _| {
            for percent in 0..10 {
                sleep(20 * SECOND).await;
                job.progress(percent);
            }
            sleep(HOUR).await;
        }));
        sleep(26 * SECOND).await;
        assert!(log.lines()[0].contains(&id) && log.lines()[0].contains("`handler_timeout`"));
        let mut seconds = 26;
        while client.health().await.is_live() {
            sleep(SECOND).await;
            seconds += 1;
        }
        assert!((229..=232).contains(&seconds), "{seconds}");
        Ok(())
    });
}

#[test]
fn each_dead_letter_is_logged_or_counted() {
    let log = Log::default();
    let lines = log.clone();
    let worker = async move |client: Client, env: Env| {
        watch(&client, "dead_lettered", &lines);
        let handler = async |job: Job| match job.body() {
            b"defer" => Verdict::Retry { reason: "429".into(), after: Some(Duration::ZERO) },
            b"reject" => Verdict::Reject { reason: "empty".into() },
            _ => {
                env.kill("worker", 0, SECOND);
                std::future::pending().await
            }
        };
        client.topic("t").group("g").max_deliveries(2).run(&handler).await
    };
    let test = async move |client: Client, env: Env| {
        let ends = [("defer", "2 attempts: 429"), ("reject", "1 attempt: empty"), ("crash", "2 attempts: deliveries")];
        for (number, (body, end)) in ends.into_iter().enumerate() {
            let id = client.topic("t").send(body).await?.id;
            env.settle().await;
            let line = &log.lines()[number];
            assert!(
                line.starts_with(&format!(r#"job {id} of topic "t", group "g" is a dead letter after {end}"#)),
                "{line}"
            );
        }
        sleep(20 * SECOND).await;
        client.topic("t").send_all(["reject"; 500]).await;
        while !log.lines().last().unwrap().contains("more job(s)") {
            sleep(SECOND).await;
            client.health().await;
        }
        assert_eq!(
            log.lines()[23..],
            [r#"480 more job(s) of topic "t", group "g" became dead letters, last with: empty"#]
        );
        Ok(())
    };
    Apps::new(0).service("worker", 1, worker).test(test).run().unwrap();
}

#[test]
fn a_drain_gives_a_crashed_job_no_further_attempt() {
    for is_tracked in [false, true] {
        let (log, group) = (Log::default(), |client: &Client| client.topic("t").group("g").max_deliveries(1));
        let runs = log.clone();
        let worker = async move |client: Client, env: Env| {
            let handler = async |job: Job| {
                runs.add(job.attempt());
                env.kill("worker", 0, 200 * SECOND);
                std::future::pending::<()>().await
            };
            if is_tracked { group(&client).track(HOUR) } else { group(&client) }.run(&handler).await
        };
        let test = async move |client: Client, env: Env| {
            let id = client.topic("t").send("x").await?.id;
            env.start_broker(1);
            sleep(10 * SECOND).await;
            env.drain(0);
            env.settle().await;
            assert_eq!((log.lines().len(), env.dead_letters("t")[0].reason()), (1, Some("deliveries")));
            assert!(!is_tracked || group(&client).status(id).await?.state == TrackedState::Dead);
            Ok(())
        };
        Apps::new(0).spare_brokers(1).service("worker", 1, worker).test(test).run().unwrap();
    }
}
