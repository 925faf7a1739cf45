//! Sets of tasks: what each task has for itself, and what a worker does with one that it cannot read.

use std::future::{pending, ready};

use flota_core::driver::app::{
    Cancellation, Client, ErrorKind, HandlerResult, HealthStatus, Job, Limit, Message, Reject, Schedule, Task, Tasks,
    TrackedState, Verdict, Worker,
};
use flota_sim::apps::{Apps, Env, check, test};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{HOUR, Log, SECOND, seeds};

#[derive(Deserialize, Serialize)]
struct Order {
    id: u32,
}

const ECHO: Task<Order, u32> = Task::new("echo");
const OTHER: Task<Order, u32> = Task::new("other");

async fn echo(order: Order, _: Job) -> HandlerResult<u32> {
    Ok(order.id)
}

/// A set with the task `echo`.
fn set(client: &Client) -> Tasks {
    client.tasks("shop").handler(ECHO, echo)
}

/// Collects the client's diagnostics, each with its code.
fn diagnostics(client: &Client) -> Log {
    let (mut diagnostics, log) = (client.diagnostics(), Log::default());
    let lines = log.clone();
    tokio::spawn(async move {
        while let Some(diagnostic) = diagnostics.next().await {
            lines.add(format!("{}: {diagnostic}", diagnostic.code()));
        }
    });
    log
}

#[track_caller]
fn assert_logged(log: &Log, code: &str, text: &str) {
    assert!(log.lines().iter().any(|line| line.starts_with(code) && line.contains(text)), "{:#?}", log.lines());
}

fn run_for(hours: u32, test: impl AsyncFnOnce(Client, Env) -> HandlerResult + Send + 'static) {
    Apps::new(0)
        .brokers(1)
        .time_limit(hours * HOUR)
        .test(async move |client, env| test(client, env).await)
        .run()
        .unwrap();
}

#[test]
fn a_task_is_waiting_before_any_worker_has_run_and_can_be_cancelled() {
    test(async |client, _| {
        let tasks = set(&client);
        let (first, second) = (tasks.send(ECHO, &Order { id: 1 }).await?, tasks.send(ECHO, &Order { id: 2 }).await?);
        assert_eq!(first.status().await?.state, TrackedState::Waiting);
        assert_eq!(first.result(SECOND).await.unwrap_err().kind(), ErrorKind::NoAnswer);
        first.cancel().await?;
        tokio::spawn(tasks.run());
        assert_eq!(second.result(HOUR).await?, 2);
        let error = first.result(HOUR).await.unwrap_err();
        assert_eq!((error.kind(), error.status().unwrap().state), (ErrorKind::Failed, TrackedState::Cancelled));
        Ok(())
    });
}

#[test]
fn each_task_has_its_own_attempts_and_backoff() {
    test(async |client, env| {
        let failing = async |_, job: Job| Err::<u32, _>(format!("attempt {}", job.attempt()));
        let (log, slow) = (diagnostics(&client), OTHER.max_deliveries(3).retry(20 * SECOND, 20 * SECOND));
        let quick = Task::new("quick").max_deliveries(30).retry(SECOND / 100, SECOND / 100);
        let tasks = set(&client).handler(slow, failing).handler(quick, failing);
        tokio::spawn(tasks.run());
        let began = Instant::now();
        for (task, attempts, seconds) in [(quick, 30, 0..10), (slow, 3, 20..52)] {
            let error = tasks.send(task, &Order { id: 1 }).await?.result(HOUR).await.unwrap_err();
            assert!(error.to_string().ends_with(&format!("has failed: attempt {attempts}")), "{error}");
            assert!(seconds.contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
        }
        assert_eq!(env.dead_letters("shop").iter().map(|letter| letter.attempts().unwrap()).sum::<u32>(), 33);
        assert_logged(&log, "handler_failed", r#"task "other""#);
        Ok(())
    });
}

#[test]
fn a_rejection_is_final_and_a_panic_is_a_failed_attempt() {
    test(async |client, _| {
        let rejecting = async |_, _| Err::<u32, _>(Reject::new("no such order"));
        let tasks = client.tasks("shop").handler(OTHER, rejecting).handler(ECHO, async |order: Order, job: Job| {
            if job.attempt() == 1 {
                // Unlike `panic!`, this does not call the hook that fails the simulation.
                std::panic::resume_unwind(Box::new("a bug"));
            }
            HandlerResult::Ok(order.id + job.attempt())
        });
        tokio::spawn(tasks.run());
        let error = tasks.send(OTHER, &Order { id: 1 }).await?.result(HOUR).await.unwrap_err();
        assert_eq!((error.status().unwrap().attempt, error.kind()), (Some(1), ErrorKind::Failed));
        assert_eq!(tasks.send(ECHO, &Order { id: 10 }).await?.result(HOUR).await?, 12);
        Ok(())
    });
}

#[test]
fn a_short_timeout_ends_only_its_own_task() {
    test(async |client, _| {
        let log = diagnostics(&client);
        let hangs = OTHER.handler_timeout(2 * SECOND).max_deliveries(1);
        let tasks = client.tasks("shop").handler(hangs, |_, _| pending::<HandlerResult<u32>>());
        let tasks = tasks.handler(ECHO, async |order, job| {
            sleep(100 * SECOND).await;
            echo(order, job).await
        });
        tokio::spawn(tasks.run());
        let (slow, began) = (tasks.send(ECHO, &Order { id: 1 }).await?, Instant::now());
        let error = tasks.send(hangs, &Order { id: 2 }).await?.result(HOUR).await.unwrap_err();
        assert!(
            error.to_string().contains("timeout after 2 s") && (2..4).contains(&began.elapsed().as_secs()),
            "{error}"
        );
        assert_eq!((slow.result(HOUR).await?, slow.status().await?.attempt), (1, Some(1)));
        assert_logged(&log, "handler_", "timed out after 2s");
        Ok(())
    });
}

#[test]
fn a_task_that_always_fails_does_not_slow_the_others() {
    test(async |client, _| {
        let tasks = set(&client).handler(OTHER, async |_, _| Err::<u32, _>("no database"));
        tokio::spawn(tasks.run());
        for id in 0..200 {
            tasks.send(OTHER, &Order { id }).await?;
        }
        for id in 0..20 {
            sleep(SECOND).await;
            assert_eq!(tasks.send(ECHO, &Order { id }).await?.result(SECOND).await?, id);
        }
        assert_eq!(client.health().await.status(), HealthStatus::Healthy);
        Ok(())
    });
}

#[test]
fn a_unique_name_belongs_to_its_task_and_is_freed_by_a_failure() {
    test(async |client, _| {
        let runs = Log::default();
        let handler = async |runs: Log, order: Order, _| {
            runs.add(order.id);
            if order.id == 0 { Err(Reject::new("no such order")) } else { Ok(order.id) }
        };
        let tasks = client.tasks("shop").with_state(runs.clone()).handler(ECHO, handler).handler(OTHER, handler);
        tokio::spawn(tasks.run());
        for (task, id, result) in [(ECHO, 0, None), (ECHO, 1, Some(1)), (ECHO, 2, Some(1)), (OTHER, 3, Some(3))] {
            assert_eq!(tasks.send(task, &Order { id }).unique("order-7").await?.result(HOUR).await.ok(), result);
        }
        assert_eq!(runs.lines(), ["0", "1", "3"]);
        Ok(())
    });
}

#[test]
fn a_success_outranks_a_delayed_or_cancelled_send_of_its_name_and_a_lost_broker() {
    let test = async |client: Client, env: Env| {
        let tasks = set(&client);
        let send = |id: u32, name: u32| tasks.send(ECHO, &Order { id }).unique(&name.to_string());
        tokio::spawn(tasks.run());
        for id in 0..8 {
            let first = send(id, id).await?;
            assert_eq!(first.result(HOUR).await?, id);
            let late = send(100, id).delay(2 * HOUR).await?;
            assert_eq!(first.result(SECOND).await?, id);
            assert_eq!(late.cancel().await?, Cancellation::Removed);
            assert_eq!(send(100, id).await?.result(SECOND).await?, id);
        }
        env.drain(0);
        sleep(60 * SECOND).await;
        env.crash_broker(0, HOUR);
        sleep(10 * SECOND).await;
        for id in 0..8 {
            let again = send(100, id).await?;
            sleep(SECOND).await;
            assert_eq!(again.result(10 * SECOND).await?, id);
        }
        Ok(())
    };
    Apps::new(0).brokers(2).test(test).run().unwrap();
}

#[test]
fn a_duplicate_starts_soon_after_the_first_send_has_failed() {
    test(async |client, _| {
        let tasks = client.tasks("shop").handler(ECHO, async |order: Order, _| {
            sleep(2 * SECOND).await;
            if order.id == 0 { Err(Reject::new("no such order")) } else { Ok(order.id) }
        });
        tokio::spawn(tasks.run());
        tasks.send(ECHO, &Order { id: 0 }).unique("order-7").await?;
        sleep(SECOND / 2).await;
        assert_eq!(tasks.send(ECHO, &Order { id: 1 }).unique("order-7").await?.result(8 * SECOND).await?, 1);
        Ok(())
    });
}

#[test]
fn unknown_tasks_leave_a_rate_to_the_others_and_the_doctor_reports_them() {
    test(async |client, _| {
        let tasks = set(&client).try_with_group(|group| group.limit(Limit::new("bank").rate(2.0)))?;
        tokio::spawn(tasks.run());
        for id in 0..30 {
            tasks.send(OTHER, &Order { id }).await?;
        }
        for id in 0..10 {
            sleep(2 * SECOND).await;
            assert_eq!(tasks.send(ECHO, &Order { id }).await?.result(2 * SECOND).await?, id);
        }
        let (admin, mut doctor) = (client.admin(), client.admin().doctor());
        for is_reported in [false, true] {
            let findings = doctor.examine(&admin.snapshot().await?).await;
            let found = findings.iter().find(|finding| finding.code() == "tasks_postponed");
            assert_eq!(found.map(|it| it.message().contains("other")), is_reported.then_some(true), "{findings:?}");
            sleep(HOUR / 10).await;
        }
        Ok(())
    });
}

#[test]
fn a_result_that_cannot_be_stored_does_not_repeat_the_task() {
    test(async |client, _| {
        const LARGE: Task<(), String> = Task::new("large");
        let log = diagnostics(&client);
        let tasks = client.tasks("shop").handler(LARGE, async |(), _| HandlerResult::Ok("x".repeat(1 << 16)));
        tokio::spawn(tasks.run());
        let error = tasks.send(LARGE, &()).await?.result(HOUR).await.unwrap_err();
        assert_eq!((error.kind(), error.status().unwrap().state), (ErrorKind::NotFound, TrackedState::Done));
        assert_logged(&log, "result_not_stored", "65538 bytes");
        Ok(())
    });
}

#[test]
fn an_unknown_task_is_postponed_for_a_day_and_a_malformed_one_is_dead_at_once() {
    run_for(26, async |client, env| {
        let (log, tasks, topic) = (diagnostics(&client), set(&client), client.topic("shop"));
        tokio::spawn(tasks.run());
        let unknown = tasks.send(OTHER, &Order { id: 1 }).await?;
        topic.send(Message::new(r#"{"id": 1, "gift": true}"#).header_str("flota-task", "echo")).await?;
        for body in [&b"[1]"[..], b"{", b"", b"{\"id\": \"\xff\"}"] {
            topic.send(Message::new(body).header_str("flota-task", "echo")).await?;
        }
        topic.send(r#"{"id": 1}"#).await?;
        sleep(23 * HOUR).await;
        let status = unknown.status().await?;
        assert_eq!((status.state, env.dead_letters("shop").len()), (TrackedState::Retrying, 5));
        assert!(status.error.unwrap().contains("does not declare it"));
        assert_logged(&log, "task_unknown", r#"unknown argument "gift""#);

        let error = unknown.result(2 * HOUR).await.unwrap_err();
        assert!(error.to_string().contains("more than a day old"), "{error}");
        sleep(HOUR / 6).await;
        assert!(env.dead_letters("shop").iter().map(|letter| letter.attempts()).eq([Some(1); 7]));
        Ok(())
    });
}

/// After a rollback, the workers do not know that the task has more attempts than any of their own.
#[test]
fn an_older_worker_keeps_a_task_that_has_had_many_attempts() {
    test(async |client, env| {
        let patient = OTHER.max_deliveries(50).retry(SECOND, SECOND);
        let new = set(&client).handler(patient, async |_, job: Job| (job.attempt() > 30).then_some(7).ok_or("not yet"));
        let (sent, run) = (new.send(patient, &Order { id: 1 }).await?, new.run());
        let reached = async {
            while sent.status().await.unwrap().attempt < Some(25) {
                sleep(SECOND).await;
            }
        };
        Worker::new().with(run).run_until(reached).await?;
        Worker::new().with(set(&client).run()).run_until(sleep(60 * SECOND)).await?;
        assert_eq!(env.dead_letters("shop").len(), 0);
        tokio::spawn(new.run());
        assert_eq!((sent.result(HOUR).await?, sent.status().await?.attempt), (7, Some(31)));
        Ok(())
    });
}

#[test]
fn a_crowd_of_workers_runs_each_tick_of_a_task_once() {
    const REPORT: Task = Task::new("report");
    let build = |seed| {
        let (ticks, log) = (Log::default(), Log::default());
        let (handled, warnings) = (ticks.clone(), log.clone());
        let worker = async move |client: Client, env: Env| {
            let report = async |ticks: Log, (), job: Job| {
                ticks.add(job.id());
                HandlerResult::Ok(())
            };
            let tasks = set(&client).with_state(handled.clone()).handler(REPORT, report);
            let run = tasks.recur(REPORT, Schedule::every(10 * SECOND)?).run();
            Worker::new().with(run).run_until(env.stopping()).await?;
            warnings.add("stopped");
            client.close(SECOND).await?;
            HandlerResult::Ok(())
        };
        Apps::new(seed).service("worker", 5, worker).test(async move |_, env| {
            sleep(50 * SECOND).await;
            env.stop("worker", 0, SECOND);
            sleep(50 * SECOND).await;
            let lines = ticks.lines();
            assert!((9..=11).contains(&lines.len()) && lines.iter().all(|id| ticks.count(id) == 1), "{lines:?}");
            assert_eq!((log.count("stopped"), env.dead_letters("shop").len()), (1, 0));
            Ok(())
        })
    };
    check(seeds(), build).unwrap();
}

/// Django's queues have no table of tasks, and only five attempts.
#[test]
fn a_broken_worker_of_a_django_queue_buries_no_task() {
    let worker = async |client: Client, env: Env| {
        let verdict = match env.instance() {
            0 => Verdict::Retry { reason: "no database".into(), after: None },
            _ => Verdict::Done,
        };
        let group = client.topic("default").group("django");
        group.run_tasks(None, Vec::new(), move |_, _| Box::pin(ready(verdict.clone()))).await
    };
    let test = async |client: Client, env: Env| {
        for _ in 0..300 {
            client.topic("default").send(r#"{"task": "shop.tasks.bill"}"#).await?;
            sleep(SECOND / 10).await;
        }
        env.settle().await;
        assert_eq!(env.dead_letters("default").len(), 0);
        Ok(())
    };
    check(seeds(), |seed| Apps::new(seed).service("worker", 2, worker).test(test)).unwrap();
}

#[test]
fn the_latest_note_survives_a_drain_and_no_lookup_lists_it() {
    let test = async |client: Client, env: Env| {
        let (tasks, mut ids) = (set(&client), Vec::new());
        let group = tasks.clone().into_group();
        for id in 0..10 {
            let sent = tasks.send(ECHO, &Order { id }).await?;
            for text in ["first", "second"] {
                group.set_note(sent.id(), text.into(), HOUR).await?;
                sleep(SECOND / 100).await;
            }
            ids.push(sent.id());
        }
        tokio::spawn(tasks.run());
        env.drain(0);
        sleep(60 * SECOND).await;
        env.crash_broker(0, HOUR);
        for id in ids {
            assert_eq!(group.note(id).await?, "second");
            assert_eq!(client.admin().job("shop", id, None).await?.len(), 1);
        }
        Ok(())
    };
    Apps::new(0).brokers(2).test(test).run().unwrap();
}
