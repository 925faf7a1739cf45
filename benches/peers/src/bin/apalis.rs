//! `apalis` with its Redis storage: jobs in batches of 100, each handled and acknowledged by itself.
//!
//! It asks for jobs every 5 ms: at 1 ms its workers stop asking now and then. With more than some 8,000 jobs waiting they
//! end, so it gets fewer than that.

use std::sync::Arc;
use std::time::Duration;

use apalis::layers::WorkerBuilderExt;
use apalis::prelude::{BackendExt, BoxDynError, Data, TaskSink, WorkerBuilder};
use apalis_redis::{Config, RedisStorage};
use serde::{Deserialize, Serialize};

#[path = "../../../src/e2e/job.rs"]
#[allow(dead_code, reason = "each contender uses what it needs")]
mod job;

use job::{Figures, Job, Outcome, Tally, Watch};

const TASKS: u64 = 64;
const BATCH: usize = 100;
const POLL: Duration = Duration::from_millis(5);

/// Its bodies are JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Body {
    due: u64,
    rest: String,
}

impl Body {
    /// As many bytes as the others' bodies: the names and the digits are about 24 of them.
    fn new(job: &Job, due: u64) -> Self {
        Self { due, rest: "x".repeat(job.size.saturating_sub(24)) }
    }
}

async fn handle(body: Body, tally: Data<Arc<Tally>>) -> Result<(), BoxDynError> {
    tally.add_due(body.due);
    Ok(())
}

fn main() -> Outcome<()> {
    let job = Job::parse(&std::env::args().skip(1).collect::<Vec<_>>())?;
    let runtime = tokio::runtime::Runtime::new()?;
    println!("{}", runtime.block_on(runtime.spawn(run(job)))??);
    // Its consumer would complain about being taken down.
    std::process::exit(0)
}

async fn run(job: Job) -> Outcome<Figures> {
    let storage = storage(&job).await?;
    let job = Arc::new(job);
    let (tally, watch) = (Arc::new(Tally::new(job.count)), Watch::start());
    match job.what.as_str() {
        "send" => send(storage, &job).await?,
        "consume" => {
            consume(&job, &tally).await?;
            tally.complete().await;
        }
        "both" => {
            consume(&job, &tally).await?;
            send(storage, &job).await?;
            tally.complete().await;
        }
        "latency" => {
            consume(&job, &tally).await?;
            pace(storage, &job, &tally).await?;
            tally.complete().await;
        }
        other => return Err(format!("apalis cannot do {other:?}").into()),
    }
    Ok(Figures { latency: tally.latency(), ..watch.stop(job.count) })
}

async fn storage(job: &Job) -> Outcome<RedisStorage<Body>> {
    let connection = apalis_redis::connect(format!("redis://127.0.0.1:{}/", job.ports[0])).await?;
    Ok(RedisStorage::new(connection).with_config(Config::default().queue("bench").batch_size(BATCH)))
}

async fn send(storage: RedisStorage<Body>, job: &Job) -> Outcome<()> {
    let task = |n| {
        let (mut storage, body) = (storage.clone(), Body::new(job, 0));
        let share = job.count / TASKS + u64::from(n < job.count % TASKS);
        tokio::spawn(async move {
            for _ in 0..share {
                storage.push(body.clone()).await?;
            }
            Outcome::Ok(())
        })
    };
    for task in (0..TASKS).map(task).collect::<Vec<_>>() {
        task.await??;
    }
    Ok(())
}

/// Until the process ends.
async fn consume(job: &Job, tally: &Arc<Tally>) -> Outcome<()> {
    let (storage, tally) = (storage(job).await?.poll_with_interval(POLL), tally.clone());
    tokio::spawn(async move {
        let worker = WorkerBuilder::new(format!("bench-{}", std::process::id())).backend(storage);
        if let Err(error) = worker.concurrency(TASKS as usize).data(tally).build(handle).run().await {
            eprintln!("apalis does not consume: {error}");
            std::process::exit(1);
        }
    });
    Ok(())
}

async fn pace(storage: RedisStorage<Body>, job: &Arc<Job>, tally: &Arc<Tally>) -> Outcome<()> {
    let (job, began, runtime) = (job.clone(), tally.began(), tokio::runtime::Handle::current());
    let pacing = tokio::task::spawn_blocking(move || {
        job.pace(began, |messages| {
            for message in messages {
                let (mut storage, body) = (storage.clone(), Body::new(&job, job.due(message)));
                runtime.spawn(async move { storage.push(body).await });
            }
        })
    });
    pacing.await?
}
