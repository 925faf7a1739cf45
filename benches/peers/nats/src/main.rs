//! NATS JetStream: a work-queue stream with one replica, pipelined publishes, and a durable pull consumer that
//! acknowledges each message.
//!
//! The first argument is the storage, `memory` or `file`. Except for `latency`, the job's load is the number of
//! unconfirmed publishes, and also the size of a pull.

use std::collections::VecDeque;
use std::sync::Arc;

use async_nats::Subject;
use async_nats::jetstream::consumer::{AckPolicy, PullConsumer, pull};
use async_nats::jetstream::stream::{self, RetentionPolicy, StorageType};
use async_nats::jetstream::{self, Context};
use bytes::Bytes;
use futures_util::StreamExt;

#[path = "../../../src/e2e/job.rs"]
#[allow(dead_code, reason = "each contender uses what it needs")]
mod job;

use job::{Figures, Job, Outcome, Tally, Watch};

const NAME: &str = "bench";
/// The size of a pull in `latency`: the default of `async-nats`.
const DEFAULT_PULL: usize = 200;

fn main() -> Outcome<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let storage = match args.first().map(String::as_str) {
        Some("memory") => StorageType::Memory,
        Some("file") => StorageType::File,
        _ => return Err("usage: flota-peer-nats memory|file PORT WHAT COUNT SIZE LOAD".into()),
    };
    let job = Job::parse(&args[1..])?;
    let runtime = tokio::runtime::Runtime::new()?;
    // Spawn the job, because the thread that calls `block_on` is not a worker.
    println!("{}", runtime.block_on(runtime.spawn(run(job, storage)))??);
    Ok(())
}

async fn run(job: Job, storage: StorageType) -> Outcome<Figures> {
    let context = jetstream::new(async_nats::connect(format!("127.0.0.1:{}", job.ports[0])).await?);
    let retention = RetentionPolicy::WorkQueue;
    let config = stream::Config { name: NAME.into(), retention, storage, ..Default::default() };
    let stream = context.get_or_create_stream(config).await?;
    let (count, window) = (job.count, job.load.max(1) as usize);
    let bodies = std::iter::repeat_n(Bytes::from(vec![b'x'; job.size]), count as usize);
    if job.what == "send" {
        let watch = Watch::start();
        publish(context, bodies, window).await?;
        return Ok(watch.stop(count));
    }
    let pull = if job.what == "latency" { DEFAULT_PULL } else { window };
    let config = pull::Config {
        durable_name: Some("g".into()),
        ack_policy: AckPolicy::Explicit,
        // The server's default is 1,000. It must not cut a pull short.
        max_ack_pending: (2 * pull as i64).max(1_000),
        ..Default::default()
    };
    let consumer = stream.create_consumer(config).await?;
    let (tally, watch) = (Arc::new(Tally::new(count)), Watch::start());
    match job.what.as_str() {
        "consume" => consume(consumer, pull, &tally, |_| tally.add(1)).await?,
        "both" => {
            let publishing = publish(context, bodies, window);
            let tally = tally.clone();
            let consuming = tokio::spawn(async move { consume(consumer, pull, &tally, |_| tally.add(1)).await });
            publishing.await?;
            consuming.await??;
        }
        "latency" => {
            let (began, runtime) = (tally.began(), tokio::runtime::Handle::current());
            let pacing = tokio::task::spawn_blocking(move || {
                job.pace(began, |messages| {
                    let bodies: Vec<Bytes> = messages.map(|n| job.body_due(n).into()).collect();
                    runtime.spawn(publish(context.clone(), bodies.into_iter(), DEFAULT_PULL));
                })
            });
            consume(consumer, pull, &tally, |body| tally.add_due(Job::due_of(body))).await?;
            pacing.await??;
        }
        other => return Err(format!("nats does not support the workload {other:?}").into()),
    }
    Ok(Figures { latency: tally.latency(), ..watch.stop(count) })
}

/// Publishes with up to `window` unconfirmed messages, and waits for every confirmation.
async fn publish(context: Context, bodies: impl Iterator<Item = Bytes>, window: usize) -> Outcome<()> {
    let mut unconfirmed = VecDeque::new();
    for body in bodies {
        unconfirmed.push_back(context.publish(Subject::from_static(NAME), body).await?);
        if unconfirmed.len() >= window
            && let Some(oldest) = unconfirmed.pop_front()
        {
            oldest.await?;
        }
    }
    for confirmation in unconfirmed {
        confirmation.await?;
    }
    Ok(())
}

/// Handles and acknowledges messages until the tally is complete. The client pulls again when half of a batch is left.
async fn consume(consumer: PullConsumer, pull: usize, tally: &Tally, handle: impl Fn(&[u8])) -> Outcome<()> {
    let mut messages = consumer.stream().max_messages_per_batch(pull).messages().await?;
    while !tally.is_complete() {
        let message = messages.next().await.ok_or("the subscription ended")??;
        handle(&message.payload);
        message.ack().await?;
    }
    Ok(())
}
