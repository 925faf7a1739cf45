//! Work queues, broadcast and request/reply on one or more plain Redis or Valkey servers, for async-std and smol.
//!
//! Flota treats independent servers (*brokers*) as one *fleet*. The API is the same as in `flota-tokio`.
//! [`connect_with`] runs the client's I/O as an async-std task; with smol or any other executor, use [`start_with`] and
//! spawn the driver yourself.
//!
//! # Example
//!
//! ```no_run
//! use flota_async_std::{HandlerResult, Job, Options};
//!
//! async fn bill(job: Job) -> HandlerResult {
//!     println!("billing {}", job.text()?);
//!     Ok(()) // acknowledges the message; an error retries it
//! }
//!
//! fn main() -> HandlerResult {
//!     async_std::task::block_on(async {
//!         // Reads FLOTA_BROKERS and the other FLOTA_* variables.
//!         let client = flota_async_std::connect_with(Options::from_env()?).await?;
//!         let orders = client.topic("orders");
//!
//!         orders.send("4 apples").await?;
//!         orders.group("billing").run(bill).await?; // runs until it is stopped
//!         Ok(())
//!     })
//! }
//! ```
//!
//! # Messaging patterns
//!
//! | Pattern | Each message goes to | Start with |
//! | --- | --- | --- |
//! | Work queue | one consumer in each group, at least once | [`Topic`], [`Group`], [`Job`] |
//! | Ordered work queue | one consumer in each group, in order per key | [`Message::key`], [`Group::order`], [`Fence`] |
//! | Broadcast | every current subscriber | [`Broadcast`], [`Listener`] |
//! | Request/reply | one server, which replies | [`Service`], [`Request`] |
//! | List queue | one consumer, in Rust or `@imqueue/core` | `List` (feature `lists`) |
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

use flota_core::driver::{Alarm, Driver};

#[doc(inline)]
pub use flota_core::driver::app::*;

pub use net::AsyncIo;

/// Validates `config`, starts the driver as an async-std task, and returns the client. With discovery enabled, it also
/// binds the UDP socket for announcements.
///
/// This does not wait for a broker. Sends and consumers wait for one themselves, or you can await [`Client::ready`].
/// For TLS, namespaces and the other [`Options`], use [`connect_with`].
///
/// # Errors
///
/// [`ConnectError`] if the configuration is invalid or a local resource, such as the UDP socket, is unavailable. An
/// unreachable broker is not an error: the client keeps trying in the background.
pub async fn connect(config: Config) -> Result<Client, ConnectError> {
    connect_with(config).await
}

/// Connects to the brokers in a [URL](BrokerUrl), or in a comma-separated list of URLs.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let fleet = flota_async_std::connect_url("rediss://app:s3cret@cache.example.com:6380/0").await?;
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
    let (driver, client) = start_with(options)?;
    // The handle is not needed: the client notices when the driver ends, even by a panic.
    drop(async_std::task::spawn(driver));
    Ok(client)
}

/// Like [`connect`], but returns the driver future instead of spawning it. The client works only while you poll the
/// driver, on any executor.
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let (driver, client) = flota_async_std::start(flota_async_std::Config::discover())?;
/// std::thread::spawn(|| async_io::block_on(driver));
/// # drop(client);
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// As for [`connect`].
pub fn start(config: Config) -> Result<(Driver<AsyncIo>, Client), ConnectError> {
    start_with(config)
}

/// Like [`start`], but accepts [`Options`] as well as a [`Config`].
///
/// # Errors
///
/// As for [`connect`].
pub fn start_with(options: impl Into<Options>) -> Result<(Driver<AsyncIo>, Client), ConnectError> {
    flota_core::driver::connect_with(options, AsyncIo::new(), Alarm::new(net::Timer::default()), net::Udp::from_std)
}
