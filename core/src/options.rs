//! [`Options`]: a [`Config`] plus the settings that `Config` cannot hold.

mod announce_keys;
mod announce_port;
mod bootstrap;
#[cfg(feature = "std")]
mod connection;
#[cfg(feature = "std")]
mod credentials;
#[cfg(feature = "std")]
mod spans;

use core::time::Duration;

pub(crate) use self::announce_keys::KeySource;
pub use self::announce_port::AnnouncePort;
#[cfg(feature = "std")]
pub(crate) use self::connection::Connection;
#[cfg(feature = "std")]
pub(crate) use self::credentials::{Callback, CredentialsSource, PendingCredentials};
#[cfg(feature = "std")]
pub use self::spans::Propagator;
#[cfg(feature = "std")]
pub(crate) use self::spans::SharedPropagator;
use crate::access::AccessTable;
use crate::config::Config;

/// All settings of an engine or client.
///
/// Programs build [`Config`] as a struct literal, so it cannot gain fields. Further settings are methods of this builder.
/// Pass it to [`Engine::with_options`](crate::Engine::with_options) or to a runtime's `connect_with`.
///
/// ```
/// use core::time::Duration;
/// use flota_core::{config::Config, options::Options};
///
/// let options = Options::from(Config::discover()).stall_after(Duration::from_secs(10));
/// assert!(options.config().discovery.is_some());
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Options {
    config: Config,
    settings: Settings,
}

/// The settings outside `Config`. Each is documented on its builder method.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) stall_after: Duration,
    pub(crate) namespace: Option<alloc::string::String>,
    /// Follows the service name in the names of connections and consumers.
    pub(crate) process: Option<alloc::string::String>,
    pub(crate) access: AccessTable,
    /// Whether replicas become ready, so that the doctor can read their settings.
    pub(crate) accepts_replicas: bool,
    pub(crate) announce_port: AnnouncePort,
    pub(crate) announce_keys: Option<KeySource>,
    bootstrap: bootstrap::Bootstrap,
    #[cfg(feature = "std")]
    pub(crate) tracing: bool,
    #[cfg(feature = "std")]
    pub(crate) metrics: bool,
    /// `None` if spans are off.
    #[cfg(feature = "std")]
    pub(crate) spans: Option<SharedPropagator>,
    #[cfg(feature = "std")]
    pub(crate) max_poll_interval: Duration,
    #[cfg(feature = "std")]
    pub(crate) slow_when_failing: bool,
    #[cfg(feature = "std")]
    pub(crate) connection: Connection,
}

impl Options {
    /// Starts from `config`, with every other setting at its default.
    pub fn new(config: Config) -> Self {
        let settings = Settings {
            stall_after: Duration::from_secs(5),
            namespace: None,
            process: None,
            access: AccessTable::default(),
            accepts_replicas: false,
            announce_port: AnnouncePort::default(),
            announce_keys: None,
            bootstrap: bootstrap::Bootstrap::default(),
            #[cfg(feature = "std")]
            tracing: true,
            #[cfg(feature = "std")]
            metrics: true,
            #[cfg(feature = "std")]
            spans: None,
            #[cfg(feature = "std")]
            max_poll_interval: Duration::from_secs(300),
            #[cfg(feature = "std")]
            slow_when_failing: true,
            #[cfg(feature = "std")]
            connection: Connection::default(),
        };
        Self { config, settings }
    }

    /// Sets how long sending or reading must be blocked before a warning is reported. The default is 5 s, which keeps
    /// an ordinary broker restart quiet. `Duration::MAX` turns these warnings off.
    pub fn stall_after(mut self, duration: Duration) -> Self {
        self.settings.stall_after = duration;
        self
    }

    /// Sets whether the driver logs diagnostics through `tracing`. The default is `true`.
    /// [`Client::diagnostics`](crate::driver::Client::diagnostics) yields them either way.
    #[cfg(feature = "std")]
    pub fn tracing(mut self, enabled: bool) -> Self {
        self.settings.tracing = enabled;
        self
    }

    /// Adds `name` to the service name in the names of connections and consumers, with `-` for each character that they
    /// cannot have. Only for the Node and Python packages.
    #[doc(hidden)]
    pub fn process(mut self, name: &str) -> Self {
        let is_allowed = |char: char| char.is_ascii_alphanumeric() || "._-".contains(char);
        self.settings.process = Some(name.chars().map(|char| if is_allowed(char) { char } else { '-' }).collect());
        self
    }

    /// Sets whether this client records metrics, with the feature `metrics`. The default is `true`. The series of all
    /// clients in a process add up, so turn it off for an auxiliary client.
    #[cfg(feature = "std")]
    pub fn metrics(mut self, enabled: bool) -> Self {
        self.settings.metrics = enabled;
        self
    }

    /// Sets how long a loop over a subscription may leave a message waiting before
    /// [`Client::health`](crate::driver::Client::health) reports it as stuck. The default is 5 minutes. Runners are
    /// judged by their handler timeout instead.
    #[cfg(feature = "std")]
    pub fn max_poll_interval(mut self, interval: Duration) -> Self {
        self.settings.max_poll_interval = interval;
        self
    }

    /// Sets whether a subscription that keeps failing leaves its messages to workers that succeed. The default is `true`.
    /// With `false`, the client does not tell other workers of its successes either.
    #[cfg(feature = "std")]
    pub fn slow_when_failing(mut self, enabled: bool) -> Self {
        self.settings.slow_when_failing = enabled;
        self
    }

    /// The configuration that these options were built from.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The configuration, for changing timing, limits or placement after `from_url` or `from_env`.
    pub fn config_mut(&mut self) -> &mut Config {
        &mut self.config
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(crate) fn settings_mut(&mut self) -> &mut Settings {
        &mut self.settings
    }

    pub(crate) fn into_config(self) -> Config {
        self.config
    }
}

impl From<Config> for Options {
    fn from(config: Config) -> Self {
        Self::new(config)
    }
}
