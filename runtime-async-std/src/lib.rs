//! Work queues, broadcast and request/reply on one or more plain Redis or Valkey servers, for async-std and smol.
//!
//! Flota treats independent servers (*brokers*) as one *fleet*. The API is the same as in `flota-tokio`.
//! [`connect_with`] runs the client's I/O as an async-std task; with smol or any other executor, use [`start_with`] and
//! spawn the driver yourself.
//!
//! The first page of `flota-tokio` has a tour by task, and says which type to prefer where two do one job. Start with
//! [`Client`], [`Topic`], [`Group`] and [`Job`]; administration is in [`admin`].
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

use flota_core::driver::{Alarm, Driver};

#[doc(inline)]
pub use flota_core::driver::app::listed::*;
#[doc(hidden)]
pub use flota_core::driver::app::unlisted::*;

pub use net::AsyncIo;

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
/// let fleet = flota_async_std::connect_url("rediss://app:s3cret@cache.example.com:6380/0").await?;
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

/// Validates the [`Options`], starts the driver as an async-std task, and returns the client.
///
/// This does not wait for a broker. Sends and consumers wait for one themselves, or you can await
/// [`Client::ready_within`]. With discovery enabled, it binds the UDP socket for announcements.
///
/// # Errors
///
/// [`ConnectError`] if the configuration is invalid or a local resource, such as the UDP socket, is unavailable. An
/// unreachable broker is not an error: the client keeps trying in the background.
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
/// As for [`connect_with`].
pub fn start(config: Config) -> Result<(Driver<AsyncIo>, Client), ConnectError> {
    start_with(config)
}

/// Like [`start`], but accepts [`Options`] as well as a [`Config`].
///
/// # Errors
///
/// As for [`connect_with`].
pub fn start_with(options: impl Into<Options>) -> Result<(Driver<AsyncIo>, Client), ConnectError> {
    flota_core::driver::connect_with(options, AsyncIo::new(), Alarm::new(net::Timer::default()), net::Udp::from_std)
}
