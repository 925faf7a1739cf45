//! Flota on tokio.
//!
//! [`connect`] starts a driver on the runtime it is called in and returns the [`Client`]. What is here is sockets and
//! timers; everything else is the same in every runtime and comes from `flota_core`.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let fleet = flota_tokio::connect_with(flota_tokio::Options::from_env()?).await?;
//! fleet.topic("orders").send("4 apples").await?;
//! # Ok(())
//! # }
//! ```
//!
//! Features: `serde` for bodies as JSON, `lists` for queues shared with `@imqueue/core`, `tls` for TLS with the ring
//! crypto provider, `tls-no-provider` for TLS with the rustls provider that the application installs.

mod net;

use flota_core::driver::Alarm;

#[doc(inline)]
pub use flota_core::driver::app::*;

pub use net::Tokio;

/// Checks the configuration, binds the announcement socket and starts the driver as a task of the current runtime.
///
/// Returns before any broker is there: [`Client::ready`] waits for the first, and sends wait by themselves.
///
/// # Errors
///
/// [`ConnectError`], which says what was attempted, what came of it, and what to do.
///
/// # Panics
///
/// Outside of a tokio runtime, or in one whose I/O or time is not enabled.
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
    // Its client is told when it ends, also by a panic. It bounds its turns by itself; the runtime's own budget would
    // tell it that sockets are empty which are not, and let it forget who has just announced itself.
    drop(tokio::spawn(tokio::task::unconstrained(driver)));
    Ok(client)
}
