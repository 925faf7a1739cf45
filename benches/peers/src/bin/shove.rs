//! `shove` on Redis Streams: a consumer group whose messages are each handled and acknowledged by themselves.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shove::redis::{RedisConfig, RedisConsumerGroupConfig, RedisMode};
use shove::{
    Broker, ConsumerGroupConfig, MessageHandler, MessageMetadata, Publisher, Redis, TopologyBuilder, define_topic,
};

#[path = "../../../src/e2e/job.rs"]
#[allow(dead_code, reason = "each contender uses what it needs")]
mod job;

use job::{Figures, Job, Outcome, Tally, Watch};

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

define_topic!(Work, Body, TopologyBuilder::new("bench").dlq().build());

struct Handler;

impl MessageHandler<Work> for Handler {
    type Context = Arc<Tally>;

    async fn handle(&self, body: Body, _: MessageMetadata, tally: &Arc<Tally>) -> shove::Outcome {
        tally.add_due(body.due);
        shove::Outcome::Ack
    }
}

fn main() -> Outcome<()> {
    let job = Job::parse(&std::env::args().skip(1).collect::<Vec<_>>())?;
    let runtime = tokio::runtime::Runtime::new()?;
    println!("{}", runtime.block_on(runtime.spawn(run(job)))??);
    // Its consumer would complain about being taken down.
    std::process::exit(0)
}

async fn run(job: Job) -> Outcome<Figures> {
    let mode = RedisMode::Standalone { url: format!("redis://127.0.0.1:{}/", job.ports[0]) };
    let broker = Broker::<Redis>::new(RedisConfig::new(mode)).await?;
    // A group sees what is published after this.
    broker.topology().declare::<Work>().await?;
    let (publisher, job) = (broker.publisher().await?, Arc::new(job));
    let (tally, watch) = (Arc::new(Tally::new(job.count)), Watch::start());
    match job.what.as_str() {
        "send" => send(publisher, &job).await?,
        "consume" => {
            consume(broker, &job, &tally)?;
            tally.complete().await;
        }
        "both" => {
            consume(broker, &job, &tally)?;
            send(publisher, &job).await?;
            tally.complete().await;
        }
        "latency" | "loaded" => {
            consume(broker, &job, &tally)?;
            pace(publisher, &job, &tally).await?;
            tally.complete().await;
        }
        other => return Err(format!("shove cannot do {other:?}").into()),
    }
    Ok(Figures { latency: tally.latency(), ..watch.stop(job.count) })
}

async fn send(publisher: Publisher<Redis>, job: &Job) -> Outcome<()> {
    let tasks = job.in_flight();
    let task = |n| {
        let (publisher, body) = (publisher.clone(), Body::new(job, 0));
        let share = job.count / tasks + u64::from(n < job.count % tasks);
        tokio::spawn(async move {
            for _ in 0..share {
                publisher.publish::<Work>(&body).await?;
            }
            Outcome::Ok(())
        })
    };
    for task in (0..tasks).map(task).collect::<Vec<_>>() {
        task.await??;
    }
    Ok(())
}

/// Until the process ends.
fn consume(broker: Broker<Redis>, job: &Job, tally: &Arc<Tally>) -> Outcome<()> {
    let (tally, count) = (tally.clone(), u16::try_from(job.in_flight())?);
    tokio::spawn(async move {
        let mut group = broker.consumer_group().with_context(tally);
        let config = RedisConsumerGroupConfig::new(1..=1).with_prefetch_count(count).with_concurrent_processing(true);
        if let Err(error) = group.register::<Work, _>(ConsumerGroupConfig::new(config), || Handler).await {
            eprintln!("shove does not consume: {error}");
            std::process::exit(1);
        }
        group.run_until_timeout(std::future::pending::<()>(), Duration::from_secs(1)).await
    });
    Ok(())
}

async fn pace(publisher: Publisher<Redis>, job: &Arc<Job>, tally: &Arc<Tally>) -> Outcome<()> {
    let (job, began, runtime) = (job.clone(), tally.began(), tokio::runtime::Handle::current());
    let pacing = tokio::task::spawn_blocking(move || {
        job.pace(began, |messages| {
            for message in messages {
                let (publisher, body) = (publisher.clone(), Body::new(&job, job.due(message)));
                runtime.spawn(async move { publisher.publish::<Work>(&body).await });
            }
        })
    });
    pacing.await?
}
