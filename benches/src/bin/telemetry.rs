//! Sends or consumes a number of messages through the real client and one Redis server. `benches/telemetry.sh` counts its
//! instructions.
//!
//! ```sh
//! telemetry none|prometheus send|send_all|send_serial|run|subscribe MESSAGES
//! ```

use std::time::Duration;

use flota_benches::Outcome;
use flota_benches::server::Server;
use flota_tokio::{Config, Job, Topic, connect};
use tokio::task::JoinSet;

const TOPIC: &str = "orders";
const BODY: &[u8] = &[b'x'; 100];
/// The number of tasks that call `send` concurrently.
const SENDERS: u64 = 250;
/// Fills the topic on the server, so that this process executes no instructions for it.
const FILL: &str =
    "for n = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'id', string.format('%036d', n), 'payload', ARGV[2]) end";

fn main() -> Outcome<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [recorder, workload, messages] = &args[..] else {
        return Err("usage: telemetry RECORDER WORKLOAD MESSAGES".into());
    };
    let messages: u64 = messages.parse()?;
    let render = install(recorder)?;
    let mut server = Server::start(0)?;
    let is_consumer = matches!(&**workload, "run" | "subscribe");
    if is_consumer {
        let stream = format!("stream:topic:{TOPIC}:p:0");
        server.query::<()>(redis::cmd("EVAL").arg(FILL).arg(1).arg(stream).arg(messages).arg(BODY))?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(measure(server.port, workload, messages))?;
    // Rendering moves the samples into their buckets, which is part of their cost.
    let Some(text) = render.map(|render| render()) else { return Ok(()) };
    let counter = if is_consumer { "flota_messages_acknowledged_total" } else { "flota_messages_produced_total" };
    let is_exact = text.lines().any(|line| line.starts_with(counter) && line.ends_with(&format!(" {messages}")));
    if is_exact { Ok(()) } else { Err(format!("{counter} is not {messages}:\n{text}").into()) }
}

/// Installs the named recorder, and returns the function that renders its metrics.
fn install(recorder: &str) -> Outcome<Option<Box<dyn Fn() -> String>>> {
    match recorder {
        "none" => Ok(None),
        #[cfg(feature = "metrics")]
        "prometheus" => {
            let buckets = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];
            let handle =
                metrics_exporter_prometheus::PrometheusBuilder::new().set_buckets(&buckets)?.install_recorder()?;
            Ok(Some(Box::new(move || handle.render())))
        }
        other => Err(format!("unknown recorder {other:?}: use none, or prometheus with the feature metrics").into()),
    }
}

async fn measure(port: u16, workload: &str, messages: u64) -> Outcome<()> {
    let client = connect(Config::brokers([format!("127.0.0.1:{port}")])?).await?;
    let topic = client.topic(TOPIC);
    match workload {
        "send" => send(&topic, SENDERS, messages).await?,
        "send_serial" => send(&topic, 1, messages).await?,
        "send_all" => {
            topic.send_all((0..messages).map(|_| BODY)).await.into_iter().try_for_each(|sent| sent.map(drop))?
        }
        "run" => run(&topic, messages).await?,
        "subscribe" => {
            let mut jobs = topic.group("billing").in_flight(256).subscribe().await?;
            for _ in 0..messages {
                drop(jobs.next().await.ok_or("the client was closed")?.done());
            }
            jobs.close(Duration::from_secs(10)).await?;
        }
        other => return Err(format!("unknown workload {other:?}").into()),
    }
    client.close(Duration::from_secs(10)).await?;
    Ok(())
}

async fn send(topic: &Topic, tasks: u64, messages: u64) -> Outcome<()> {
    let mut senders = JoinSet::new();
    for task in 0..tasks {
        let topic = topic.clone();
        senders.spawn(async move {
            for _ in 0..(messages + task) / tasks {
                topic.send(BODY).await?;
            }
            Outcome::Ok(())
        });
    }
    senders.join_all().await.into_iter().collect()
}

async fn run(topic: &Topic, messages: u64) -> Outcome<()> {
    let stopper = std::cell::OnceCell::new();
    let mut handled = 0;
    let runner = topic.group("billing").run(|_: Job| {
        handled += 1;
        if handled == messages {
            stopper.get().into_iter().for_each(flota_tokio::Stopper::stop);
        }
        async {}
    });
    stopper.get_or_init(|| runner.stopper());
    Ok(runner.await?)
}
