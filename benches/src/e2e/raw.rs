//! The baseline: a hand-written loop on the `redis` crate that keeps as many messages in flight as Flota does.
//!
//! Each message has one field. Nothing is claimed from dead consumers, retried or trimmed.

use std::sync::Arc;

use redis::aio::MultiplexedConnection;
use redis::{Pipeline, Value};

use super::job::{Figures, IN_FLIGHT, Job, Outcome, Tally, Watch, percentiles, resident};

/// The messages in flight, unless the job has its own number.
const BATCH: usize = IN_FLIGHT as usize;
const STREAM: &str = "raw";
const GROUP: &str = "g";
const LISTENERS: u64 = 10;
/// The number of responders, each with its own connection.
const SERVERS: u64 = 2;
/// The time to live of requests and replies, in seconds.
const EXPIRY: u64 = 60;

/// Runs a job. Only `both` uses more than the first server. `as_usual` selects conventional calls instead of minimal
/// ones.
pub(crate) async fn run(job: Job, as_usual: bool) -> Outcome<Figures> {
    match job.what.as_str() {
        "send" => {
            let mut connection = connect(&job).await?;
            let watch = Watch::start();
            send(&mut connection, &job).await?;
            Ok(watch.stop(job.count))
        }
        "consume" => consume(job).await,
        "both" => both(job).await,
        "latency" | "loaded" => latency(job).await,
        "hold" => hold(job).await,
        "broadcast" => broadcast(job).await,
        "call" => call(job, as_usual).await,
        other => Err(format!("raw does not support the workload {other:?}").into()),
    }
}

async fn connect(job: &Job) -> Outcome<MultiplexedConnection> {
    let client = redis::Client::open(("127.0.0.1", job.ports[0]))?;
    // Blocking reads must not time out.
    let config = redis::AsyncConnectionConfig::new().set_response_timeout(None);
    Ok(client.get_multiplexed_async_connection_with_config(&config).await?)
}

async fn send(connection: &mut MultiplexedConnection, job: &Job) -> Outcome<()> {
    let body = vec![b'x'; job.size];
    let mut left = job.count as usize;
    while left > 0 {
        let batch = left.min(job.in_flight() as usize);
        add(connection, std::iter::repeat_n(&body, batch)).await?;
        left -= batch;
    }
    Ok(())
}

async fn add(connection: &mut MultiplexedConnection, bodies: impl Iterator<Item = impl AsRef<[u8]>>) -> Outcome<()> {
    let mut pipeline = Pipeline::with_capacity(BATCH);
    for body in bodies {
        pipeline.cmd("XADD").arg(STREAM).arg("*").arg("p").arg(body.as_ref()).ignore();
    }
    Ok(pipeline.query_async(connection).await?)
}

async fn consume(job: Job) -> Outcome<Figures> {
    let reader = Reader::new(&job).await?;
    let watch = Watch::start();
    let tally = Tally::new(job.count);
    reader.read(&tally, |_| tally.add(1)).await?;
    Ok(watch.stop(job.count))
}

/// Sends and consumes on all servers at once. The messages and the in-flight limit are divided among the servers.
async fn both(job: Job) -> Outcome<Figures> {
    let servers = job.ports.len() as u64;
    let mut parts = Vec::new();
    for (port, n) in job.ports.iter().zip(0..) {
        let count = job.count / servers + u64::from(n < job.count % servers);
        let part = Job { ports: vec![*port], count, load: job.load.div_ceil(servers), ..job.clone() };
        parts.push((Reader::new(&part).await?, connect(&part).await?, part));
    }
    let watch = Watch::start();
    let mut working = Vec::new();
    for (reader, mut sender, part) in parts {
        let tally = Tally::new(part.count);
        working.push(tokio::spawn(async move { reader.read(&tally, |_| tally.add(1)).await }));
        working.push(tokio::spawn(async move { send(&mut sender, &part).await }));
    }
    for work in working {
        work.await??;
    }
    Ok(watch.stop(job.count))
}

/// Measures latency. Messages that are due together share one pipeline.
async fn latency(job: Job) -> Outcome<Figures> {
    let (reader, sender) = (Reader::new(&job).await?, connect(&job).await?);
    let tally = Arc::new(Tally::new(job.count));
    let watch = Watch::start();
    let reading = tokio::spawn({
        let tally = tally.clone();
        async move { reader.read(&tally, |body| tally.add_due(Job::due_of(body))).await }
    });
    let (began, runtime) = (tally.began(), tokio::runtime::Handle::current());
    let pacing = tokio::task::spawn_blocking(move || {
        job.pace(began, |messages| {
            let (mut sender, bodies) = (sender.clone(), messages.map(|n| job.body_due(n)).collect::<Vec<_>>());
            runtime.spawn(async move { add(&mut sender, bodies.iter()).await });
        })
        .map(|()| job)
    });
    let job = pacing.await??;
    reading.await??;
    Ok(Figures { latency: tally.latency(), ..watch.stop(job.count) })
}

/// Reads all messages and keeps them in memory.
async fn hold(job: Job) -> Outcome<Figures> {
    let reader = Reader::new(&job).await?;
    let before = resident()?;
    let watch = Watch::start();
    let (tally, mut held) = (Tally::new(job.count), Vec::new());
    reader
        .read(&tally, |body| {
            held.push(body.to_vec());
            tally.add(1);
        })
        .await?;
    Ok(Figures { bytes: resident()?.saturating_sub(before), ..watch.stop(held.len() as u64) })
}

/// The only consumer of a group: its connection and its batch size.
struct Reader(MultiplexedConnection, usize);

impl Reader {
    async fn new(job: &Job) -> Outcome<Self> {
        let mut connection = connect(job).await?;
        let mut create = redis::cmd("XGROUP");
        create.arg("CREATE").arg(STREAM).arg(GROUP).arg("0").arg("MKSTREAM");
        let () = create.query_async(&mut connection).await?;
        Ok(Self(connection, job.in_flight() as usize))
    }

    /// Reads batches until the tally is complete. Each read is pipelined after the `XACK` of the previous batch.
    async fn read(mut self, tally: &Tally, mut on_body: impl FnMut(&[u8])) -> Outcome<()> {
        let mut ids: Vec<Vec<u8>> = Vec::with_capacity(self.1);
        loop {
            let mut pipeline = Pipeline::with_capacity(2);
            if !ids.is_empty() {
                pipeline.cmd("XACK").arg(STREAM).arg(GROUP).arg(&ids).ignore();
            }
            if !tally.is_complete() {
                let read = pipeline.cmd("XREADGROUP").arg("GROUP").arg(GROUP).arg("c").arg("COUNT").arg(self.1);
                read.arg("BLOCK").arg(0).arg("STREAMS").arg(STREAM).arg(">");
            }
            let replies: Vec<Value> = pipeline.query_async(&mut self.0).await?;
            ids.clear();
            each_entry(replies, |id, body| {
                on_body(&body);
                ids.push(id);
            });
            if ids.is_empty() && tally.is_complete() {
                return Ok(());
            }
        }
    }
}

/// Calls `on_entry` with the id and body of each entry in `XREAD` or `XREADGROUP` replies, without copying them.
fn each_entry(replies: Vec<Value>, mut on_entry: impl FnMut(Vec<u8>, Vec<u8>)) {
    let list = |value| if let Value::Array(list) = value { list } else { Vec::new() };
    for stream in replies.into_iter().flat_map(list) {
        for entry in list(stream).pop().into_iter().flat_map(list) {
            if let Ok([Value::BulkString(id), fields]) = <[Value; 2]>::try_from(list(entry))
                && let Some(Value::BulkString(body)) = list(fields).pop()
            {
                on_entry(id, body);
            }
        }
    }
}

async fn broadcast(job: Job) -> Outcome<Figures> {
    let tally = Arc::new(Tally::new(job.count * LISTENERS));
    let mut sender = connect(&job).await?;
    for _ in 0..LISTENERS {
        let (mut connection, tally) = (connect(&job).await?, tally.clone());
        tokio::spawn(async move {
            let mut last = b"0-0".to_vec();
            while !tally.is_complete() {
                let mut read = redis::cmd("XREAD");
                read.arg("COUNT").arg(BATCH).arg("BLOCK").arg(0).arg("STREAMS").arg(STREAM).arg(&last);
                let reply: Value = read.query_async(&mut connection).await?;
                each_entry(vec![reply], |id, _| {
                    last = id;
                    tally.add(1);
                });
            }
            Outcome::Ok(())
        });
    }
    let watch = Watch::start();
    send(&mut sender, &job).await?;
    tally.complete().await;
    Ok(watch.stop(job.count))
}

/// Each call has its own expiring reply list, and each caller has its own connection. With `as_usual`, requests expire
/// too, and the responder uses separate round trips for the request and the reply.
async fn call(job: Job, as_usual: bool) -> Outcome<Figures> {
    for _ in 0..SERVERS.min(job.load) {
        tokio::spawn(answer(connect(&job).await?, as_usual));
    }
    let mut callers = Vec::new();
    for caller in 0..job.load {
        callers.push((caller, connect(&job).await?));
    }
    let (watch, each) = (Watch::start(), job.count / job.load);
    let calls = callers.into_iter().map(|(caller, mut connection)| {
        let payload = "x".repeat(job.size);
        tokio::spawn(async move {
            let mut times = Vec::with_capacity(each as usize);
            for n in 0..each {
                let began = std::time::Instant::now();
                let answers = format!("answer:{caller}:{n}");
                let mut pipeline = Pipeline::with_capacity(3);
                pipeline.cmd("RPUSH").arg("ask").arg(format!("{answers} {payload}")).ignore();
                if as_usual {
                    pipeline.cmd("EXPIRE").arg("ask").arg(EXPIRY).ignore();
                }
                pipeline.cmd("BLPOP").arg(&answers).arg(0);
                let ((_, answer),): ((String, String),) = pipeline.query_async(&mut connection).await?;
                times.push(began.elapsed().as_secs_f64() * 1e6);
                assert_eq!(answer, payload);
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

/// Answers requests forever. Unless `as_usual` is set, a reply and the wait for the next request share one pipeline.
async fn answer(mut connection: MultiplexedConnection, as_usual: bool) -> Outcome<()> {
    let mut pipeline = Pipeline::with_capacity(3);
    loop {
        if as_usual && !pipeline.is_empty() {
            let () = pipeline.query_async(&mut connection).await?;
            pipeline.clear();
        }
        pipeline.cmd("BLPOP").arg("ask").arg(0);
        let ((_, request),): ((String, String),) = pipeline.query_async(&mut connection).await?;
        let (answers, payload) = request.split_once(' ').ok_or("the request names no reply list")?;
        pipeline.clear();
        pipeline.cmd("RPUSH").arg(answers).arg(payload).ignore().cmd("EXPIRE").arg(answers).arg(EXPIRY).ignore();
    }
}
