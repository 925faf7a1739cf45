//! BullMQ's official Rust client: jobs added one by one, and a worker that acknowledges each by itself.
//!
//! As BullMQ's guide advises, finished jobs are removed, and the worker runs many jobs at once.

use std::sync::Arc;

use bullmq::options::RedisConnectionOptions;
use bullmq::types::RemoveOnFinish;
use bullmq::{Queue, QueueOptions, Worker, WorkerOptions};
use serde::Serialize;

#[path = "../../../src/e2e/job.rs"]
#[allow(dead_code, reason = "each contender uses what it needs")]
mod job;

use job::{Figures, Job, Outcome, Tally, Watch};

const NAME: &str = "bench";

/// A job's data, which BullMQ stores as JSON.
#[derive(Clone, Serialize)]
struct Body {
    due: u64,
    rest: String,
}

impl Body {
    /// A body of about the job's size. The field names and the digits take about 24 bytes.
    fn new(job: &Job, due: u64) -> Self {
        Self { due, rest: "x".repeat(job.size.saturating_sub(24)) }
    }
}

fn main() -> Outcome<()> {
    let job = Job::parse(&std::env::args().skip(1).collect::<Vec<_>>())?;
    let runtime = tokio::runtime::Runtime::new()?;
    // Spawn the job, because the thread that calls `block_on` is not a worker.
    println!("{}", runtime.block_on(runtime.spawn(run(job)))??);
    std::process::exit(0)
}

async fn run(job: Job) -> Outcome<Figures> {
    let queue = Arc::new(Queue::with_options(NAME, QueueOptions::new().connection(connection(&job))).await?);
    let (tally, watch) = (Arc::new(Tally::new(job.count)), Watch::start());
    if job.what == "send" {
        send(&queue, &job).await?;
        return Ok(watch.stop(job.count));
    }
    let _worker = consume(&job, tally.clone()).await?;
    match job.what.as_str() {
        "consume" => {}
        "both" => send(&queue, &job).await?,
        "latency" => pace(queue, job.clone(), &tally).await?,
        other => return Err(format!("bullmq-rust does not support the workload {other:?}").into()),
    }
    tally.complete().await;
    Ok(Figures { latency: tally.latency(), ..watch.stop(job.count) })
}

fn connection(job: &Job) -> RedisConnectionOptions {
    RedisConnectionOptions::new().host("127.0.0.1").port(job.ports[0])
}

async fn send(queue: &Arc<Queue>, job: &Job) -> Outcome<()> {
    let tasks = job.in_flight();
    let task = |n| {
        let (queue, body) = (queue.clone(), Body::new(job, 0));
        let share = job.count / tasks + u64::from(n < job.count % tasks);
        tokio::spawn(async move {
            for _ in 0..share {
                queue.add("job", &body).await?;
            }
            Outcome::Ok(())
        })
    };
    for task in (0..tasks).map(task).collect::<Vec<_>>() {
        task.await??;
    }
    Ok(())
}

async fn consume(job: &Job, tally: Arc<Tally>) -> Outcome<Worker> {
    let options = WorkerOptions::new()
        .connection(connection(job))
        .concurrency(job.in_flight() as usize)
        .remove_on_complete(RemoveOnFinish::Bool(true))
        .remove_on_fail(RemoveOnFinish::Bool(true));
    let handle = move |job: bullmq::Job, _cancel: bullmq::worker::CancellationToken| {
        tally.add_due(job.data()["due"].as_u64().unwrap_or(0));
        std::future::ready(Ok(Default::default()))
    };
    Ok(Worker::with_options(NAME, handle, options).await?)
}

async fn pace(queue: Arc<Queue>, job: Job, tally: &Tally) -> Outcome<()> {
    let (began, runtime) = (tally.began(), tokio::runtime::Handle::current());
    let pacing = tokio::task::spawn_blocking(move || {
        job.pace(began, |messages| {
            for message in messages {
                let (queue, body) = (queue.clone(), Body::new(&job, job.due(message)));
                runtime.spawn(async move { queue.add("job", body).await.map(drop) });
            }
        })
    });
    pacing.await?
}
