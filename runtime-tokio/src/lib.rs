//! Work queues, broadcast and request/reply on one or more plain Redis or Valkey servers, for tokio.
//!
//! Flota treats independent servers (*brokers*) as one *fleet*. The client spreads messages over the brokers, consumes
//! from all of them, and keeps working when one fails. The servers need no module and no cluster mode.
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
//! Work queues deliver at least once, so make handlers idempotent. By default, a failed message is retried with
//! exponential backoff and dead-lettered after five attempts; return a [`Reject`] to dead-letter it immediately. A
//! message is only as durable as the broker that stores it, unless `Topic::replicas` makes the send wait for replicas.
//!
//! # Messaging patterns
//!
//! | Pattern | Each message goes to | Start with |
//! | --- | --- | --- |
//! | Work queue | one consumer in each group | [`Topic`], [`Group`], [`Job`] |
//! | Ordered work queue | one consumer in each group, in order per key | [`Message::key`], [`Group::order`], [`Fence`] |
//! | Delayed job | a work queue, when it is due | [`Message::delay`], [`Message::at`] |
//! | Broadcast | every current subscriber | [`Broadcast`], [`Listener`] |
//! | Request/reply | one server, which replies | [`Service`], [`Request`] |
//! | List queue | one consumer, in Rust or `@imqueue/core` | `List` (feature `lists`) |
//!
//! # Running a service
//!
//! | Task | See |
//! | --- | --- |
//! | Configure brokers, passwords and TLS | [`Options::from_env`], [`connect_url`], [`Tls`], [`Client::ready_within`] |
//! | Shut down cleanly | [`Worker`], [`Run`], [`Client::close`] |
//! | Log and monitor | Install a `tracing` subscriber; [`Client::diagnostics`], [`Stats`] |
//! | Inspect groups and replay dead letters | [`Admin`] |
//! | Test without a Redis server | `embedded::Fleet` in the crate `flota-sim` |
//!
//! The repository has a manual in `docs/`, and a complete service in `examples/src/bin/orders.rs`.
//!
//! # Features
//!
//! No feature is enabled by default.
//!
//! | Feature | Adds |
//! | --- | --- |
//! | `serde` | JSON helpers, such as `send_json`, `run_json`, `publish_json`, `call_json` and `serve_json` |
//! | `lists` | List queues that interoperate with `@imqueue/core`; implies `serde` |
//! | `tls` | TLS with rustls and the ring crypto provider; needs a C compiler |
//! | `tls-no-provider` | TLS with the crypto provider that your application installs as the rustls default |

mod net;

use flota_core::driver::Alarm;

#[doc(inline)]
pub use flota_core::driver::app::*;

pub use net::Tokio;

/// Validates `config`, starts the driver as a task on the current runtime, and returns the client. With discovery
/// enabled, it also binds the UDP socket for announcements.
///
/// This does not wait for a broker. Sends and consumers wait for one themselves, or you can await [`Client::ready`].
/// For TLS, namespaces and the other [`Options`], use [`connect_with`].
///
/// # Errors
///
/// [`ConnectError`] if the configuration is invalid or a local resource, such as the UDP socket, is unavailable. An
/// unreachable broker is not an error: the client keeps trying in the background.
///
/// # Panics
///
/// Outside a tokio runtime, or if the runtime has I/O or time disabled.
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
/// As for [`connect`]. `rediss://` needs the feature `tls`.
pub async fn connect_url(urls: &str) -> Result<Client, ConnectError> {
    connect_with(Options::from_url(urls).map_err(ConnectError::Config)?).await
}

/// Like [`connect`], but accepts [`Options`] as well as a [`Config`].
///
/// # Errors
///
/// As for [`connect`].
pub async fn connect_with(options: impl Into<Options>) -> Result<Client, ConnectError> {
    let alarm = Alarm::new(net::Timer::default());
    let (driver, client) = flota_core::driver::connect_with(options, Tokio::new(), alarm, net::Udp::from_std)?;
    // The handle is not needed: the client notices when the driver ends, even by a panic. The driver limits its own
    // work per poll. tokio's cooperative budget would make readable sockets look empty, and the driver could then evict
    // a broker whose announcement has already arrived.
    drop(tokio::spawn(tokio::task::unconstrained(driver)));
    Ok(client)
}
