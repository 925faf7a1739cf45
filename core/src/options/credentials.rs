//! The [`Options`] for credentials that change.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use core::error::Error;
use core::fmt;
use core::panic::AssertUnwindSafe;
use core::pin::Pin;
use core::time::Duration;
use std::path::PathBuf;

use super::Options;
use crate::config::{Credentials, Endpoint};

impl Options {
    /// Reads the fleet's password from a file, in place of [`Config::credentials`](crate::config::Config::credentials).
    /// `user` is empty for `requirepass`.
    ///
    /// The file is in UTF-8, or in UTF-16 with a byte order mark. Final line ends and blank lines are ignored. The driver
    /// reads the file every second and before each dial, and [renews](crate::Engine::set_credentials) the open connections
    /// when the password changes. While the file is missing or empty, the previous password stays in use.
    ///
    /// If `path` is a folder when the client starts, each broker has its own file there: `HOST_PORT`, or else `HOST`. In an
    /// IPv6 address, `-` stands for `:`. A server without a file uses that of the configured host name that it was resolved
    /// from. A broker is unavailable until its file can be read, unless its URL has a password.
    pub fn password_file(mut self, user: impl Into<String>, path: impl Into<PathBuf>) -> Self {
        self.settings.connection.credentials = Some(CredentialsSource::File { user: user.into(), path: path.into() });
        self
    }

    /// Gets the fleet's credentials from `callback`, in place of a fixed password or a [file](Self::password_file). Use it
    /// for short-lived tokens.
    ///
    /// The driver calls it before the first dial, then at intervals of `every` (from a second to a day), and
    /// [renews](crate::Engine::set_credentials) the open connections when the result changes. Choose an interval well below
    /// the time for which a returned token stays valid: Azure wants the next token three minutes before the last one
    /// expires. The future runs in the driver's task, so it must not block.
    ///
    /// A call that fails, panics or takes more than 15 s is reported as `password_reload_failed`, and the previous
    /// credentials stay in use. After that, or after a broker's refusal, the next call follows within 1 to 16 s.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use flota_core::{config::Credentials, options::Options};
    /// # async fn token_from_provider() -> std::io::Result<String> { Ok("token".into()) }
    /// let options = Options::from_url("rediss://cache.example.com")?.credentials_from(Duration::from_secs(60), || async {
    ///     Ok(Credentials { user: "app".into(), password: token_from_provider().await? })
    /// });
    /// # Ok::<(), flota_core::config::ConfigError>(())
    /// ```
    pub fn credentials_from<F>(mut self, every: Duration, callback: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Credentials, Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        let callback = Callback::new(move |()| Box::pin(callback()));
        self.settings.connection.credentials = Some(CredentialsSource::Callback { callback, every });
        self
    }

    /// Like [`credentials_from`](Self::credentials_from), for brokers that each have their own token, as ElastiCache's do.
    ///
    /// `callback` gets the broker's address. For a server that was resolved from the host name of a broker or a bootstrap
    /// address, it gets that name. It is not called for a broker whose URL has a password.
    ///
    /// Each broker has its own schedule, and calls for different brokers can overlap. A broker is unavailable until a call for
    /// it has succeeded; the others are not affected. Discovered addresses come from the network, so return an error for one
    /// that you do not know.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use flota_core::{config::{Credentials, Endpoint}, options::Options};
    /// # async fn token_for(_: &Endpoint) -> std::io::Result<String> { Ok("token".into()) }
    /// let options = Options::from_url("rediss://a.example.com, rediss://b.example.com")?
    ///     .credentials_for(Duration::from_secs(60), |broker| async move {
    ///         Ok(Credentials { user: "app".into(), password: token_for(&broker).await? })
    ///     });
    /// # Ok::<(), flota_core::config::ConfigError>(())
    /// ```
    pub fn credentials_for<F>(
        mut self,
        every: Duration,
        callback: impl Fn(Endpoint) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Credentials, Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        let callback = Callback::new(move |broker| Box::pin(callback(broker)));
        self.settings.connection.credentials = Some(CredentialsSource::BrokerCallback { callback, every });
        self
    }
}

#[derive(Clone, Debug)]
pub(crate) enum CredentialsSource {
    File { user: String, path: PathBuf },
    Callback { callback: Callback, every: Duration },
    BrokerCallback { callback: Callback<Endpoint>, every: Duration },
}

pub(crate) type PendingCredentials =
    Pin<Box<dyn Future<Output = Result<Credentials, Box<dyn Error + Send + Sync>>> + Send>>;

#[derive(Clone)]
pub(crate) struct Callback<A = ()>(Arc<AssertUnwindSafe<Box<Function<A>>>>);

type Function<A> = dyn Fn(A) -> PendingCredentials + Send + Sync;

impl<A> Callback<A> {
    fn new(function: impl Fn(A) -> PendingCredentials + Send + Sync + 'static) -> Self {
        Self(Arc::new(AssertUnwindSafe(Box::new(function))))
    }
}

impl Callback<Endpoint> {
    pub(crate) fn for_broker(&self, broker: Endpoint) -> Callback {
        let callback = self.0.clone();
        Callback::new(move |()| (callback.0)(broker.clone()))
    }
}

impl Callback {
    /// The application's code runs only when the future is polled.
    pub(crate) fn call(&self) -> PendingCredentials {
        let callback = self.0.clone();
        Box::pin(async move { (callback.0)(()).await })
    }
}

impl<A> fmt::Debug for Callback<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}
