//! The Flota contender. It uses the default settings, and sends, handles and acknowledges each message individually.

use std::convert::Infallible;
use std::future::{Future, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flota_tokio::{Client, Job as Delivery, Message, Options, Request, Topic, connect_with};

use super::job::{Figures, Job, Outcome, Tally, Watch, percentiles, resident};

const LISTENERS: u64 = 10;

/// Runs a job on all its servers. Each of the `senders` tasks sends one message at a time.
pub(crate) async fn run(job: Job, senders: u64) -> Outcome<Figures> {
    let client = client(&job).await?;
    let topic = match job.what.as_str() {
        "partitions" => client.topic("bench").partitions(u32::try_from(job.load)?),
        _ => client.topic("bench"),
    };
    // More than the default keeps a large fleet busy.
    let in_hand = u32::try_from(senders.max(job.in_flight()))?;
    match job.what.as_str() {
        "send" => {
            let watch = Watch::start();
            send(job.count, job.size, senders, topic).await?;
            Ok(watch.stop(job.count))
        }
        "consume" => {
            let tally = Arc::new(Tally::new(job.count));
            consume(&topic, in_hand, &tally, count(&tally)).await
        }
        "both" | "partitions" => {
            let tally = Arc::new(Tally::new(job.count));
            let sending = tokio::spawn(send(job.count, job.size, senders, topic.clone()));
            let figures = consume(&topic, in_hand, &tally, count(&tally)).await?;
            sending.await??;
            Ok(figures)
        }
        "latency" | "loaded" => latency(job, topic, in_hand).await,
        "hold" => hold(job, topic).await,
        "broadcast" => broadcast(job, senders, client).await,
        "call" => call(job, client).await,
        other => Err(format!("flota does not support the workload {other:?}").into()),
    }
}

async fn client(job: &Job) -> Outcome<Client> {
    let options = Options::from_lookup(|name| match name {
        "FLOTA_BROKERS" => Some(job.ports.iter().map(|port| format!("127.0.0.1:{port},")).collect()),
        _ if name.starts_with("FLOTA_TLS") => std::env::var(name).ok(),
        _ => None,
    });
    let client = connect_with(options?).await?;
    client.until(|brokers| brokers.iter().filter(|broker| broker.ready).count() == job.ports.len()).await?;
    Ok(client)
}

/// Sends `count` messages from `senders` tasks. Each task awaits one send before it starts the next.
async fn send(count: u64, size: usize, senders: u64, topic: Topic) -> Outcome<()> {
    let (body, left) = (bytes::Bytes::from(vec![b'x'; size]), Arc::new(AtomicU64::new(count)));
    let sender = |_| {
        let (topic, body, left) = (topic.clone(), body.clone(), left.clone());
        tokio::spawn(async move {
            while left.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok() {
                topic.send(Message::new(body.clone())).await?;
            }
            Outcome::Ok(())
        })
    };
    for sender in (0..senders).map(sender).collect::<Vec<_>>() {
        sender.await??;
    }
    Ok(())
}

/// Consumes until the tally is complete. The consumer's shutdown is not timed.
async fn consume<F>(
    topic: &Topic,
    in_hand: u32,
    tally: &Tally,
    handler: impl FnMut(Delivery) -> F + Send + 'static,
) -> Outcome<Figures>
where
    F: Future<Output = Result<(), Infallible>> + Send + 'static,
{
    let watch = Watch::start();
    let run = topic.group("g").in_flight(in_hand).run(handler);
    let stopper = run.stopper();
    let running = tokio::spawn(run);
    tally.complete().await;
    let figures = watch.stop(tally.wanted());
    stopper.stop();
    running.await??;
    Ok(figures)
}

fn count(tally: &Arc<Tally>) -> impl FnMut(Delivery) -> std::future::Ready<Result<(), Infallible>> + use<> {
    let tally = tally.clone();
    move |_| {
        tally.add(1);
        ready(Ok(()))
    }
}

/// Measures latency. One task sends each batch of messages that are due together.
async fn latency(job: Job, topic: Topic, in_hand: u32) -> Outcome<Figures> {
    let tally = Arc::new(Tally::new(job.count));
    let heard = tally.clone();
    let (began, runtime, sender) = (tally.began(), tokio::runtime::Handle::current(), topic.clone());
    let pacing = tokio::task::spawn_blocking(move || {
        job.pace(began, |messages| {
            let (sender, bodies) = (sender.clone(), messages.map(|n| job.body_due(n)).collect::<Vec<_>>());
            runtime.spawn(async move { sender.send_all(bodies).await });
        })
    });
    let handler = move |delivery: Delivery| {
        heard.add_due(Job::due_of(delivery.body()));
        ready(Ok(()))
    };
    let figures = consume(&topic, in_hand, &tally, handler).await?;
    pacing.await??;
    Ok(Figures { latency: tally.latency(), ..figures })
}

/// Reads all messages without settling any, and measures their memory.
async fn hold(job: Job, topic: Topic) -> Outcome<Figures> {
    let in_flight = u32::try_from(job.count)?;
    let mut deliveries = topic.group("g").in_flight(in_flight).subscribe().await?;
    let (before, watch, mut held) = (resident()?, Watch::start(), Vec::new());
    for _ in 0..job.count {
        held.push(deliveries.next().await.ok_or("the subscription ended")?);
    }
    Ok(Figures { bytes: resident()?.saturating_sub(before), ..watch.stop(held.len() as u64) })
}

/// Each subscriber has its own client, as ten separate services would.
async fn broadcast(job: Job, senders: u64, publisher: Client) -> Outcome<Figures> {
    let tally = Arc::new(Tally::new(job.count * LISTENERS));
    for _ in 0..LISTENERS {
        let (client, tally) = (client(&job).await?, tally.clone());
        let mut listener = client.subscribe("bench").await?;
        tokio::spawn(async move {
            let _client = client;
            while listener.next().await.is_some() {
                tally.add(1);
            }
        });
    }
    let (watch, body) = (Watch::start(), bytes::Bytes::from(vec![b'x'; job.size]));
    let channel = publisher.broadcast("bench");
    let publish = |n| {
        let (channel, body) = (channel.clone(), body.clone());
        let share = job.count / senders + u64::from(n < job.count % senders);
        tokio::spawn(async move {
            for _ in 0..share {
                channel.publish(body.clone()).await?;
            }
            Outcome::Ok(())
        })
    };
    for publishing in (0..senders).map(publish).collect::<Vec<_>>() {
        publishing.await??;
    }
    tally.complete().await;
    Ok(watch.stop(job.count))
}

/// One client calls and another replies.
async fn call(job: Job, caller: Client) -> Outcome<Figures> {
    let server = client(&job).await?;
    tokio::spawn(server.service("echo").serve(|request: Request| ready(request.body().to_string())));
    // This untimed call waits until the responder is ready.
    caller.call("echo", "ready?").await?;
    let (watch, each) = (Watch::start(), job.count / job.load);
    let calls = (0..job.load).map(|_| {
        let (caller, payload) = (caller.clone(), "x".repeat(job.size));
        tokio::spawn(async move {
            let mut times = Vec::with_capacity(each as usize);
            for _ in 0..each {
                let began = std::time::Instant::now();
                let answer = caller.call("echo", &*payload).await?;
                times.push(began.elapsed().as_secs_f64() * 1e6);
                assert_eq!(answer.content.body, payload);
            }
            Outcome::Ok(times)
        })
    });
    let mut times = Vec::new();
    for call in calls.collect::<Vec<_>>() {
        times.extend(call.await??);
    }
    Ok(Figures { latency: percentiles(times), ..watch.stop(each * job.load) })
}
