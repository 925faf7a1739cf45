//! Traces one order through two clients with OpenTelemetry, and records their metrics for Prometheus.
//!
//! ```sh
//! FLOTA_BROKERS=127.0.0.1:6379 cargo run -p flota-examples --bin otel
//! ```
//!
//! It prints the spans of this trace, and then the metrics:
//!
//! ```text
//! checkout
//! └─ send orders
//!    └─ handle orders
//!       ├─ call prices
//!       │  └─ serve prices
//!       ├─ send parcels
//!       └─ settle orders
//! ```

use std::time::Duration;

use flota_examples::propagator::OpenTelemetry;
use flota_tokio::{Client, HandlerResult, Job, Options, Request};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use opentelemetry::trace::TracerProvider;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tokio::sync::mpsc;
use tracing::Instrument;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

const GRACE: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let traces = install_tracing();
    // A client looks for the recorder when it connects, so install the recorder first.
    let metrics = install_metrics()?;

    // In production, the shop and the warehouse are separate processes.
    let options = Options::from_env()?.propagator(OpenTelemetry);
    let shop = flota_tokio::connect_with(options.clone()).await?;
    let warehouse = flota_tokio::connect_with(options).await?;

    let prices = tokio::spawn(shop.service("prices").serve(|_: Request| async { "4.90".to_string() }));
    let (shipped, mut shipments) = mpsc::unbounded_channel();
    let client = warehouse.clone();
    let shipping = warehouse.topic("orders").group("shipping");
    let shipping = tokio::spawn(shipping.run(move |job: Job| ship(client.clone(), job, shipped.clone())));

    shop.topic("orders").send("4 apples").instrument(tracing::info_span!("checkout")).await?;
    shipments.recv().await;

    warehouse.close(GRACE).await?;
    shop.close(GRACE).await?;
    // Both runners end with `Error::Stopped`, because their clients are closed.
    let _ = (shipping.await?, prices.await?);
    traces.shutdown()?;
    // A service returns this text for `GET /metrics`.
    print!("{}", metrics.render());
    Ok(())
}

/// The handler has no tracing code: it runs in the span `handle orders`, which its call and its send continue.
async fn ship(client: Client, order: Job, shipped: mpsc::UnboundedSender<()>) -> HandlerResult {
    let price = client.call("prices", order.text()?).await?.content.body;
    client.topic("parcels").send(format!("{} for {price}", order.text()?)).await?;
    Ok(shipped.send(())?)
}

/// Prints the spans. To send them to a collector, use the exporter of `opentelemetry-otlp` instead.
fn install_tracing() -> SdkTracerProvider {
    let exporter = opentelemetry_stdout::SpanExporter::default();
    let provider = SdkTracerProvider::builder().with_batch_exporter(exporter).build();
    tracing_subscriber::registry().with(tracing_opentelemetry::layer().with_tracer(provider.tracer("shop"))).init();
    provider
}

fn install_metrics() -> anyhow::Result<PrometheusHandle> {
    // Without buckets the exporter writes summaries, which Prometheus cannot aggregate across processes.
    let buckets = [0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10.0, 30.0];
    let builder = PrometheusBuilder::new().set_buckets_for_metric(Matcher::Suffix("_seconds".into()), &buckets)?;
    let handle = builder.install_recorder()?;
    // The exporter keeps every sample in memory until the next upkeep or scrape.
    let upkeep = handle.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            upkeep.run_upkeep();
        }
    });
    Ok(handle)
}
