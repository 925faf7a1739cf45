//! The recipe for a summary after 100 jobs, in the simulator.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use flota_examples::summary;
use flota_sim::apps::{Apps, check};
use flota_tokio::{HandlerResult, Job, JobStatus, Reject, TrackedState};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// Returns its number, except that 13 is dead-lettered. 50 is slow, and fails once.
async fn part(job: Job) -> HandlerResult {
    sleep(if job.text()? == "50" { SECOND * 20 } else { SECOND / 10 }).await;
    match (job.text()?, job.attempt()) {
        ("13", _) => Err(Reject::new("unreadable").into()),
        ("50", 1) => Err("busy".into()),
        _ => Ok(job.set_result(job.body_bytes())?),
    }
}

fn batch(seed: u64) -> Apps {
    let summaries = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&summaries);
    let summarize = async move |batch: String, jobs: Vec<JobStatus>| {
        let results = jobs.iter().filter_map(|job| str::from_utf8(job.result.as_ref()?).ok()?.parse::<u32>().ok());
        let dead = jobs.iter().filter(|job| job.state == TrackedState::Dead).count();
        summaries.lock().unwrap().push((batch, results.sum::<u32>(), dead));
        Ok(())
    };
    Apps::new(seed)
        .brokers(3)
        .service("worker", 2, |client, _| summary::workers(&client).run(part))
        .service("summarizer", 1, async |client, _| summary::run(&client, summarize).await)
        .test(async move |client, env| {
            let start = || summary::start(&client, "march", (1..=100).map(|part| part.to_string()).collect());
            start().await?;
            sleep(SECOND / 20).await;
            env.kill("worker", 0, SECOND);
            sleep(SECOND * 5).await;
            env.kill("summarizer", 0, SECOND);
            // The producer repeats the batch while it runs, and after it has ended.
            for _ in 0..2 {
                start().await?;
                env.settle().await;
                assert_eq!(*seen.lock().unwrap(), [("march".to_string(), 5_050 - 13, 1)]);
            }
            Ok(())
        })
}

#[test]
fn one_summary_follows_100_jobs_despite_duplicates_restarts_and_a_dead_job() {
    check(crate::seeds(4), batch).unwrap();
}
