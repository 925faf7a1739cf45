//! Status and cancellation.

use std::collections::BTreeMap;
use std::time::Duration;

use flota_core::driver::app::{Client, Error, HandlerResult, Job, MessageId, Reject, TrackedState};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use super::super::{HOUR, SECOND, seeds};
use super::{Change, Shared, assert_found, fill, fleet, now_ms, numbered};

/// A start check may have passed this long before its handler starts.
const IN_TRANSIT_MS: u64 = 20;

/// Two workers and a backlog, of which every third job is cancelled. With the bug, one worker does not track.
fn cancelling(seed: u64, has_bug: bool) -> Apps {
    let starts = Shared::<Vec<(MessageId, u64)>>::new();
    let seen = starts.clone();
    let worker = async move |client: Client, env: Env| {
        // A drain then moves cancelled jobs to a broker that joined after their cancellation.
        sleep(if Change::of(seed) == Change::Drain && (seed / 4).is_multiple_of(2) {
            40 * SECOND
        } else {
            Duration::ZERO
        })
        .await;
        let group = client.topic("t").group("g").concurrency(1);
        let group = if has_bug && env.instance() == 0 { group } else { group.track(HOUR) };
        let handle = async |job: Job| {
            starts.with(|starts| starts.push((job.message_id().unwrap(), now_ms(&env))));
            sleep(SECOND / 2).await;
            job.set_result(job.body_bytes())
        };
        group.run(&handle).await
    };
    fleet(seed).service("worker", 2, worker).test(async move |client, env| {
        let (ids, mut cancelled) = (fill(&client, "t", numbered(90)).await?, BTreeMap::new());
        let mut cancel = async |ids: &[MessageId], pause| {
            for id in ids.iter().step_by(3) {
                match client.topic("t").cancel(*id).await {
                    Ok(()) => drop(cancelled.insert(*id, now_ms(&env))),
                    Err(error) => assert!(matches!(error, Error::NoSuchBroker(_)), "{error}"),
                }
                sleep(pause).await;
            }
        };
        cancel(&ids[..45], Duration::ZERO).await;
        tokio::join!(biased; cancel(&ids[45..], SECOND / 2), Change::make(seed, &env));
        sleep(if Change::of(seed) == Change::Drain { 40 * SECOND } else { Duration::ZERO }).await;
        env.settle().await;
        let starts = seen.with(|starts| starts.clone());
        let late = starts.iter().find(|(id, at)| cancelled.get(id).is_some_and(|since| *at > since + IN_TRANSIT_MS));
        assert!(cancelled.len() >= 15 && late.is_none(), "a cancelled job was started: {late:?}");
        for (number, id) in ids.iter().enumerate().filter(|_| !Change::loses_messages(seed)) {
            let status = client.topic("t").group("g").status(*id).await?;
            let is_done = status.state == TrackedState::Done && status.result == Some(number.to_string().into());
            assert!(
                is_done || (number % 3 == 0 && status.state == TrackedState::Cancelled),
                "job {number}: {status:?}"
            );
        }
        Ok(())
    })
}

#[test]
fn no_cancelled_job_starts_and_no_result_is_lost_while_the_fleet_changes() {
    check(seeds(), |seed| cancelling(seed, false)).unwrap();
}

#[test]
fn a_worker_that_does_not_track_is_found() {
    assert_found(|seed| cancelling(seed, true), "a cancelled job was started");
}

#[test]
fn a_job_passes_through_every_state_and_its_record_expires() {
    let worker = async |client: Client, _| {
        let handle = async |job: Job| -> HandlerResult {
            job.progress(40);
            sleep(10 * SECOND).await;
            match (job.text()?, job.attempt()) {
                ("bad", _) => Err(Reject::new("no such user").into()),
                (_, 1) => Err("later".into()),
                _ => Ok(job.set_result("7.pdf")?),
            }
        };
        client.topic("t").group("g").retry(8 * SECOND, 8 * SECOND).track(60 * SECOND).run(handle).await
    };
    let apps = Apps::new(1).brokers(2).service("worker", 1, worker).test(async |client, env| {
        let (topic, group) = (client.topic("t"), client.topic("t").group("g"));
        let [good, bad, unwanted] =
            fill(&client, "t", ["good", "bad", "unwanted"].into_iter().map(Into::into)).await?[..]
        else {
            unreachable!()
        };
        let after = async |seconds, id| {
            sleep(seconds * SECOND).await;
            let status = group.status(id).await.unwrap();
            let text = status.result.map(|result| String::from_utf8_lossy(&result).into()).or(status.error);
            format!("{} {:?} {:?} {}", status.state, status.attempt, status.progress, text.unwrap_or_default())
        };
        assert_eq!(after(2, good).await, "running Some(1) Some(40) ");
        topic.cancel(unwanted).await?;
        assert_eq!(after(2, unwanted).await, "cancelled Some(1) Some(40) ");
        assert_eq!(after(8, good).await, "retrying Some(1) Some(40) later");
        assert_eq!(after(0, bad).await, "dead Some(1) Some(40) no such user");
        assert_eq!(after(8, good).await, "running Some(2) Some(40) ");
        env.kill("worker", 0, SECOND);
        assert_eq!(after(7, good).await, "stalled Some(2) Some(40) ");
        assert_eq!(group.wait(good, SECOND).await?.state, TrackedState::Stalled);
        assert_eq!(group.wait(good, HOUR).await?.state, TrackedState::Done);
        topic.cancel(good).await?;
        assert_eq!(after(0, good).await, "done Some(3) Some(40) 7.pdf");
        assert_eq!(after(60, bad).await, "unknown None None ");
        assert_eq!(env.dead_letters("t").len(), 1);
        Ok(())
    });
    apps.run().unwrap();
}
