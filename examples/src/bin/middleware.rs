//! Wraps a handler in [tower](https://docs.rs/tower) middleware: a log layer, a concurrency limit and a timeout.
//!
//! An error of any layer retries the message, and a `Reject` dead-letters it. Use Flota's own rate limits and retries,
//! because tower's need a service or a request that can be cloned. Time in `poll_ready` counts towards `handler_timeout`.
//!
//! ```sh
//! cargo run -p flota-examples --bin middleware 127.0.0.1:6379
//! ```

use std::time::Duration;

use flota_tokio::{Config, Job, Letters, Reject, Worker};
use tower::util::BoxCloneService;
use tower::{BoxError, ServiceBuilder, ServiceExt, service_fn};

type Handler = BoxCloneService<Job, (), BoxError>;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let client = flota_tokio::connect(Config::brokers(std::env::args().skip(1))?).await?;
    let orders = client.topic("middleware");
    orders.send("bad").await?;
    let slow = orders.send("slow").await?.id;

    let service = ServiceBuilder::new()
        .layer_fn(logged)
        .layer(BoxCloneService::layer())
        .concurrency_limit(8)
        .timeout(Duration::from_millis(500))
        .service_fn(handle);
    let billing = orders.group("billing").track(Duration::from_secs(60));
    let runner = billing.run(move |job| service.clone().oneshot(job));
    Worker::new().with(runner).run_until(billing.wait(slow, Duration::from_secs(60))).await?;

    println!("{} dead letter", client.admin().dead_letters("middleware", Letters::all()).await?.len());
    client.close(Duration::from_secs(5)).await?;
    Ok(())
}

async fn handle(job: Job) -> Result<(), BoxError> {
    match (job.text()?, job.attempt()) {
        ("bad", _) => Err(Reject::new("not an order").into()),
        ("slow", 1) => std::future::pending().await,
        _ => Ok(()),
    }
}

/// A layer that prints the result of each attempt.
fn logged(inner: Handler) -> Handler {
    BoxCloneService::new(service_fn(move |job: Job| {
        let (inner, label) = (inner.clone(), format!("{}, attempt {}", job.body().escape_ascii(), job.attempt()));
        async move {
            let result = inner.oneshot(job).await;
            println!("{label}: {}", result.as_ref().map_or_else(ToString::to_string, |()| "ok".into()));
            result
        }
    }))
}
