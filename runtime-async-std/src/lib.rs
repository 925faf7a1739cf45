//! Flota on async-std, and on whatever else polls `async-io`: smol, for one.
//!
//! [`connect`] starts a driver as a task of async-std and returns the [`Client`]. [`start`] gives the driver to whoever has
//! an executor of their own. What is here is sockets and timers; everything else is the same in every runtime and comes
//! from `flota_core`.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let fleet = flota_async_std::connect_with(flota_async_std::Options::from_env()?).await?;
//! fleet.topic("orders").send("4 apples").await?;
//! # Ok(())
//! # }
//! ```
//!
//! Features: `serde` for bodies as JSON, `lists` for queues shared with `@imqueue/core`, `tls` for TLS with the ring
//! crypto provider, `tls-no-provider` for TLS with the rustls provider that the application installs.

mod net;

use flota_core::driver::{Alarm, Driver};

#[doc(inline)]
pub use flota_core::driver::app::*;

pub use net::AsyncIo;

/// Checks the configuration, binds the announcement socket and starts the driver as a task of async-std.
///
/// Returns before any broker is there: [`Client::ready`] waits for the first, and sends wait by themselves.
///
/// # Errors
///
/// [`ConnectError`], which says what was attempted, what came of it, and what to do.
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
    // Its client is told when it ends, also by a panic.
    drop(async_std::task::spawn(driver));
    Ok(client)
}

/// The same without a task: spawn the driver where you like, or poll it yourself.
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
/// As [`connect`].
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
