//! Handlers whose work goes on after a timeout or a cancellation.

use std::collections::BTreeSet;

use flota_core::driver::app::{Client, ErrorKind, Job, Order, Request, Stopping, TrackedState};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use super::super::{HOUR, SECOND, seeds};
use super::{Change, Shared, assert_found, fill, fleet, numbered};

/// Each job takes three timeouts, in a task that nobody cancels. With the bug, the worker uses the plain runner.
fn overrunning(seed: u64, has_bug: bool) -> Apps {
    let worker = async move |client: Client, _: Env| {
        let running = Shared::<BTreeSet<_>>::new();
        let work = async |job: Job| {
            let (key, running) = ((job.broker(), job.key_str().unwrap().to_string()), running.clone());
            assert!(running.with(|keys| keys.insert(key.clone()) && keys.len() <= 2), "handlers overlap");
            let task = tokio::spawn(async move {
                sleep(3 * SECOND).await;
                running.with(|keys| keys.remove(&key));
            });
            task.await
        };
        let group = client.topic("t").group("g").concurrency(2).order(Order::Key).handler_timeout(SECOND).track(HOUR);
        if has_bug { group.run(&work).await } else { group.run_cooperative(|job, _| work(job)).await }
    };
    fleet(seed).service("worker", 1, worker).test(async move |client, env| {
        let keyed = numbered(12).zip(["a", "b", "c"].into_iter().cycle()).map(|(message, key)| message.key(key));
        let ids = fill(&client, "t", keyed).await?;
        Change::make(seed, &env).await;
        env.settle().await;
        for id in ids.into_iter().filter(|_| !Change::loses_messages(seed)) {
            assert_eq!(client.topic("t").group("g").status(id).await?.state, TrackedState::Done);
        }
        Ok(())
    })
}

#[test]
fn a_handler_keeps_its_slot_and_its_key_after_a_timeout_and_its_success_counts() {
    check(seeds(), |seed| overrunning(seed, false)).unwrap();
}

#[test]
fn the_plain_runner_lets_such_handlers_overlap() {
    assert_found(|seed| overrunning(seed, true), "handlers overlap");
}

#[test]
fn a_timeout_and_a_cancellation_are_signalled() {
    let worker = async |client: Client, _: Env| {
        let group = client.topic("t").group("g").handler_timeout(20 * SECOND).max_deliveries(1).track(HOUR);
        let jobs = group.run_cooperative(async |job: Job, stop: Stopping| {
            stop.await;
            assert_eq!(job.is_cancelled(), job.body() == b"0");
            Err::<(), _>("stopped")
        });
        let calls = client.service("s").handler_timeout(SECOND).serve_cooperative(async |request: Request, stop| {
            stop.await;
            if request.body() == "finish" { Ok("late") } else { Err("stopped") }
        });
        tokio::try_join!(biased; jobs, calls).map(drop)
    };
    let test = async |client: Client, _: Env| {
        let (ids, group) = (fill(&client, "t", numbered(2)).await?, client.topic("t").group("g"));
        assert_eq!(client.call("s", "finish").await?.content.body, "late");
        assert_eq!(client.call("s", "obey").await.unwrap_err().kind(), ErrorKind::Failed);
        assert_eq!(group.status(ids[0]).await?.state, TrackedState::Running);
        client.topic("t").cancel(ids[0]).await?;
        assert_eq!(group.wait(ids[0], 5 * SECOND).await?.state, TrackedState::Cancelled);
        assert_eq!(group.wait(ids[1], HOUR).await?.error.unwrap(), "handler timeout after 20 s: stopped");
        Ok(())
    };
    check(0..3, |seed| Apps::new(seed).brokers(2).service("worker", 1, worker).test(test)).unwrap();
}
