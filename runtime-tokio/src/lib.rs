//! Work queues, broadcast and request/reply on one or more plain Redis or Valkey servers, for tokio.
//!
//! Flota treats independent servers (*brokers*) as one *fleet*. The client spreads messages over the brokers, consumes
//! from all of them, and keeps working when one fails. The servers need no module and no cluster mode.
//!
//! # Tour
//!
//! - **Connect.** Pass [`Options::from_env`] to [`connect_with`], or a URL to [`connect_url`], and share the [`Client`].
//!   [`Client::ready_within`] reports a wrong address or password.
//! - **Send.** [`Client::topic`] returns a [`Topic`], a work queue. [`Topic::send`] takes a body, or a [`Message`] with
//!   headers, a [key](Message::key) or a [delay](Message::delay).
//! - **Consume.** [`Topic::group`] returns a [`Group`], and [`Group::run`] calls your handler with each [`Job`].
//!   Delivery is at least once, so make handlers idempotent.
//! - **Run many kinds of jobs.** `Client::tasks` returns `Tasks`, typed functions with results (feature `serde`).
//! - **Retry.** A handler's error retries the message, as [`Group::retry`] and [`Group::max_deliveries`] specify. A
//!   [`Reject`] dead-letters it immediately.
//! - **Shut down.** A [`Worker`] stops your handlers on `SIGTERM` (feature `signal`), and [`Client::close`] flushes the rest.
//! - **Keep order.** [`Group::order`] handles the messages of each key one at a time.
//! - **Reach every instance.** [`Client::broadcast`] returns a [`Broadcast`] channel, which a [`Listener`] reads.
//! - **Call a service.** [`Client::service`] returns a [`Service`], to call it or to serve each [`Request`].
//! - **Share a queue with `@imqueue/core`.** `Client::list` returns a `List` (feature `lists`).
//! - **Monitor.** Install a `tracing` subscriber for warnings. [`Client::health`] answers liveness and readiness probes.
//! - **Administer.** The [`admin`] module reads lag, replays dead letters, pauses groups and drains brokers.
//! - **Test.** The crate `flota-sim` runs your code on virtual time and under faults, without a Redis server.
//!
//! # Example
//!
//! Start local brokers with `flota dev`, or use any Redis server, and set `FLOTA_BROKERS` to their addresses.
//!
//! ```no_run
//! use flota_tokio::{HandlerResult, Job, Options};
//!
//! async fn bill(job: Job) -> HandlerResult {
//!     println!("billing {}", job.text()?);
//!     Ok(()) // acknowledges the message; an error retries it
//! }
//!
//! #[tokio::main]
//! async fn main() -> HandlerResult {
//!     let client = flota_tokio::connect_with(Options::from_env()?).await?;
//!     let orders = client.topic("orders");
//!
//!     orders.send("4 apples").await?;
//!     orders.group("billing").run(bill).await?; // runs until it is stopped
//!     Ok(())
//! }
//! ```
//!
//! The repository has the manual in `docs/`, and a complete service in `examples/src/bin/orders.rs`.
//!
//! # Which to prefer
//!
//! | To | Prefer | Instead of |
//! | --- | --- | --- |
//! | configure a client | [`Options`] and [`connect_with`] | [`Config`] and [`connect`], which lack TLS and namespaces |
//! | watch for faults | [`Diagnostic`], from [`Client::diagnostics`] | [`FleetEvent`], which has only some of them |
//! | read lag and backlog | [`admin::Snapshot`] | [`admin::TopicReport`], which has fewer figures |
//! | stop handlers | [`Worker`] | a [`Stopper`] for each [`Run`] |
//!
//! # Features
//!
//! No feature is enabled by default.
//!
//! | Feature | Adds |
//! | --- | --- |
//! | `serde` | JSON helpers, such as `send_json`, `run_json`, `publish_json`, `call_json` and `serve_json` |
//! | `lists` | List queues that interoperate with `@imqueue/core`; implies `serde` |
//! | `cron` | Recurring jobs by cron expression and time zone |
//! | `metrics` | Counters, gauges and histograms, through the `metrics` facade |
//! | `signal` | `Worker::run_until_signal`, which stops a worker on `SIGTERM` or Ctrl-C |
//! | `tls` | TLS with rustls and the ring crypto provider; needs a C compiler |
//! | `tls-no-provider` | TLS with the crypto provider that your application installs as the rustls default |

mod net;

use std::pin::Pin;

use flota_core::driver::Alarm;

#[doc(inline)]
pub use flota_core::driver::app::listed::*;
#[doc(hidden)]
pub use flota_core::driver::app::unlisted::*;

pub use net::Tokio;

type BoxedDriver = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Connects with a bare [`Config`]. Prefer [`connect_with`], which also accepts [`Options`].
///
/// # Errors
///
/// As for [`connect_with`].
pub async fn connect(config: Config) -> Result<Client, ConnectError> {
    connect_with(config).await
}

/// Connects to the brokers in a [URL](BrokerUrl), or in a comma-separated list of URLs.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let fleet = flota_tokio::connect_url("rediss://app:s3cret@cache.example.com:6380/0").await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// As for [`connect_with`]. `rediss://` needs the feature `tls`.
pub async fn connect_url(urls: &str) -> Result<Client, ConnectError> {
    connect_with(Options::from_url(urls).map_err(ConnectError::Config)?).await
}

/// Validates the [`Options`], starts the driver as a task on the current runtime, and returns the client.
///
/// This does not wait for a broker. Sends and consumers wait for one themselves, or you can await
/// [`Client::ready_within`]. With discovery enabled, it binds the UDP socket for announcements.
///
/// # Errors
///
/// [`ConnectError`] if the configuration is invalid or a local resource, such as the UDP socket, is unavailable. An
/// unreachable broker is not an error: the client keeps trying in the background.
///
/// # Panics
///
/// Outside a tokio runtime, or if the runtime has I/O or time disabled.
pub async fn connect_with(options: impl Into<Options>) -> Result<Client, ConnectError> {
    start(options.into())
}

/// Like [`connect_with`], but returns the driver for the caller to poll within a tokio runtime. Only for the packages of
/// other languages.
#[doc(hidden)]
pub fn connect_unspawned(options: Options) -> Result<(Client, BoxedDriver), ConnectError> {
    let alarm = Alarm::new(net::Timer::default());
    let (driver, client) = flota_core::driver::connect_with(options, Tokio::new(), alarm, net::Udp::from_std)?;
    Ok((client, Box::pin(driver)))
}

// Neither generic nor async, so that the driver is compiled once, in this crate, and not in each application.
fn start(options: Options) -> Result<Client, ConnectError> {
    let (client, driver) = connect_unspawned(options)?;
    // The handle is not needed: the client notices when the driver ends, even by a panic. The driver limits its own
    // work per poll. tokio's cooperative budget would make readable sockets look empty, and the driver could then evict
    // a broker whose announcement has already arrived.
    drop(tokio::spawn(tokio::task::unconstrained(driver)));
    Ok(client)
}
