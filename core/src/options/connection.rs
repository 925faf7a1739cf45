//! The [`Options`] for broker URLs and TLS.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::{CredentialsSource, Options};
use crate::config::{Config, ConfigError, Endpoint};
use crate::tls::Tls;
use crate::url::BrokerUrl;

/// The settings that the driver applies; the engine does no I/O.
#[derive(Clone, Debug, Default)]
pub(crate) struct Connection {
    pub(crate) tls: Tls,
    tls_for_all: bool,
    /// Whether the URL of each server asks for TLS.
    tls_by_url: BTreeMap<Endpoint, bool>,
    /// Whether the servers without a URL use TLS.
    tls_for_others: bool,
    pub(crate) credentials: Option<CredentialsSource>,
    /// In a client that reads a replica: the broker whose credentials it shares.
    pub(crate) replica_of: Option<Endpoint>,
}

impl Connection {
    pub(crate) fn uses_tls(&self, broker: &Endpoint) -> bool {
        self.tls_for_all || self.tls_by_url.get(broker).copied().unwrap_or(self.tls_for_others)
    }

    pub(crate) fn uses_any_tls(&self) -> bool {
        self.tls_for_all || self.tls_for_others || self.tls_by_url.values().any(|uses_tls| *uses_tls)
    }
}

impl Options {
    /// A fixed fleet from one [`BrokerUrl`] or a comma-separated list of them.
    ///
    /// ```
    /// use flota_core::options::Options;
    ///
    /// let options = Options::from_url("rediss://app:s3cret@a.example.com:6380/2, b.example.com")?;
    /// assert_eq!(options.config().brokers.len(), 2);
    /// # Ok::<(), flota_core::config::ConfigError>(())
    /// ```
    ///
    /// # Errors
    ///
    /// An entry is invalid, or an address is listed twice with different settings.
    pub fn from_url(urls: &str) -> Result<Self, ConfigError> {
        Self::new(Config::default()).brokers(BrokerUrl::parse_list(urls)?)
    }

    /// Adds brokers to the fixed fleet. A URL's TLS scheme, credentials and database apply to that broker only.
    ///
    /// # Errors
    ///
    /// An address is listed twice with different settings.
    pub fn brokers(mut self, urls: impl IntoIterator<Item = BrokerUrl>) -> Result<Self, ConfigError> {
        for url in urls {
            self.add_url(&url, self.config.brokers.contains(url.endpoint()))?;
            if !self.config.brokers.contains(url.endpoint()) {
                self.config.brokers.push(url.endpoint().clone());
            }
        }
        Ok(self)
    }

    /// A changing fleet, from the [`BrokerUrl`] of any of its brokers or a comma-separated list of them. See
    /// [`bootstrap`](Self::bootstrap).
    ///
    /// ```
    /// let options = flota_core::options::Options::from_bootstrap("rediss://app:s3cret@brokers.internal")?;
    /// assert!(options.uses_tls(&"10.0.0.5:6379".parse()?));
    /// # Ok::<(), flota_core::config::ConfigError>(())
    /// ```
    ///
    /// # Errors
    ///
    /// An entry is invalid, or an address is listed twice with different settings.
    pub fn from_bootstrap(urls: &str) -> Result<Self, ConfigError> {
        Self::new(Config::default()).bootstrap(BrokerUrl::parse_list(urls)?)
    }

    /// Like [`bootstrap_from`](Self::bootstrap_from), with URLs.
    ///
    /// The first login in a URL becomes [`Config::credentials`], unless the fleet has a password already. If any URL uses TLS,
    /// so does every broker that has no URL of its own.
    ///
    /// # Errors
    ///
    /// An address is listed twice with different settings.
    pub fn bootstrap(mut self, urls: impl IntoIterator<Item = BrokerUrl>) -> Result<Self, ConfigError> {
        let (mut addresses, mut login) = (Vec::new(), None);
        for url in urls {
            // The first announcer names its own server, often with another login.
            if !self.config.brokers.contains(url.endpoint()) {
                self.add_url(&url, addresses.contains(url.endpoint()))
                    .map_err(|error| ConfigError { field: "bootstrap", ..error })?;
            }
            self.settings.connection.tls_for_others |= url.uses_tls();
            login = login.or(url.access().credentials(None));
            addresses.push(url.endpoint().clone());
        }
        if login.is_some() && self.config.credentials.is_none() && self.settings.connection.credentials.is_none() {
            self.settings.access.treat_words_as_passwords();
            self.config.credentials = login;
        }
        Ok(self.bootstrap_from(addresses))
    }

    /// Records a URL's scheme, login and database. They must be the known ones if the address `is_repeated` in its list.
    fn add_url(&mut self, url: &BrokerUrl, is_repeated: bool) -> Result<(), ConfigError> {
        let (endpoint, settings) = (url.endpoint(), &mut self.settings);
        let used_tls = settings.connection.tls_by_url.insert(endpoint.clone(), url.uses_tls()) == Some(true);
        if is_repeated
            && settings.access.get(endpoint).is_some_and(|known| known != url.access() || used_tls != url.uses_tls())
        {
            let must = "is listed twice with a different scheme, login or database; a server can be one broker only";
            return Err(ConfigError::new("brokers", &endpoint.to_string(), must));
        }
        settings.access.insert(endpoint.clone(), url.access().clone());
        Ok(())
    }

    /// Uses TLS for every broker, including discovered ones and those with a `redis://` URL. Announcements never turn TLS
    /// on or off.
    pub fn tls(mut self, tls: Tls) -> Self {
        self.settings.connection.tls_for_all = true;
        self.tls_for_urls(tls)
    }

    /// Sets the certificates for brokers with a `rediss://` URL, without turning TLS on for the others.
    pub fn tls_for_urls(mut self, tls: Tls) -> Self {
        self.settings.connection.tls = tls;
        self
    }

    /// Whether connections to this broker must use TLS. The driver does this itself; a program that owns the sockets of a
    /// bare [`Engine`](crate::Engine) must check.
    #[must_use]
    pub fn uses_tls(&self, broker: &Endpoint) -> bool {
        self.settings.connection.uses_tls(broker)
    }

    /// The equivalent [`Config`], if dropping the other settings would not change what is connected to or how.
    pub(crate) fn into_plain(self) -> Result<Config, ConfigError> {
        let (has_keys, bootstraps) = (self.key_source().is_some(), self.bootstraps());
        let Self { mut config, settings } = self;
        let access = || config.brokers.iter().filter_map(|broker| settings.access.get(broker));
        let mut logins: Vec<_> = access().map(|access| access.credentials(config.credentials.as_ref())).collect();
        logins.extend(config.discovery.as_ref().map(|_| config.credentials.clone()));
        logins.dedup();
        let unsupported = [
            ("FLOTA_BOOTSTRAP", bootstraps),
            ("TLS", settings.connection.uses_any_tls()),
            ("FLOTA_PASSWORD_FILE", settings.connection.credentials.is_some()),
            ("FLOTA_ANNOUNCE_KEY_FILE", has_keys),
            ("FLOTA_NAMESPACE", settings.namespace.is_some()),
            ("a database number", access().any(|access| access.database() != 0)),
            ("a password per broker", logins.len() > 1),
        ];
        if let Some((setting, _)) = unsupported.iter().find(|(_, is_used)| *is_used) {
            return Err(ConfigError::new(
                setting,
                "",
                "not supported by Config; use Options::from_env and connect_with",
            ));
        }
        config.credentials = logins.pop().flatten();
        Ok(config)
    }

    /// The options for a silent client that reads the settings of `replica`, with the URL of the broker `like`.
    pub(crate) fn for_replica(&self, like: &Endpoint, replica: &Endpoint) -> Self {
        let mut options = self.for_addresses(like, [replica.clone()].into()).tracing(false).metrics(false);
        options.settings.connection.tls_by_url.insert(replica.clone(), self.uses_tls(like) || self.uses_tls(replica));
        options.settings.connection.replica_of = Some(like.clone());
        (options.settings.accepts_replicas, options.config.announce) = (true, None);
        options
    }

    /// The options for contacting these addresses of the configured host `name`, and nothing else.
    pub(crate) fn for_addresses(&self, name: &Endpoint, addresses: Vec<Endpoint>) -> Self {
        let mut options = self.clone().bootstrap_from([]);
        let access = self.settings.access.get(name).cloned().unwrap_or_default();
        for address in &addresses {
            options.settings.access.insert(address.clone(), access.clone());
        }
        (options.config.brokers, options.config.discovery) = (addresses, None);
        options
    }
}
