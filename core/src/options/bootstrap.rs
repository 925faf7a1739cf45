//! The [`Options`] for finding the fleet in the brokers' roster.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Options;
use crate::config::{ConfigError, Endpoint, Network, Placement};
use crate::roster::{DEFAULT_NAME, Rules};

#[derive(Clone, Debug, Default)]
pub(crate) struct Bootstrap {
    addresses: Vec<Endpoint>,
    name: Option<String>,
    allow: Vec<Network>,
}

impl Options {
    /// Learns the fleet from the roster on any of these servers, and then follows it on the brokers themselves. This replaces
    /// earlier bootstrap addresses, and an empty list turns bootstrapping off. For URLs, use `Options::bootstrap`.
    ///
    /// A client reads one broker's copy of the roster every 1.1 s, and repairs it if it is stale. An
    /// [announcer](crate::config::Config::announce) lists its broker in every copy. Fixed brokers and discovery can be used at
    /// the same time. With [keys](Self::announce_keys), only signed entries are accepted.
    ///
    /// The roster lists at most 1,024 brokers. If a fleet was split, clients reunite the parts that have a server in
    /// common.
    ///
    /// A bootstrap server that is not in its own roster may be a restored copy, a proxy of a member, or an unlisted
    /// replica. The client follows that roster only in the last two cases, which it recognises by the replication id in
    /// `INFO`, or else with a short-lived key. It reports `roster_inherited` for a copy, and also when it has to guess:
    ///
    /// - A server that allows neither `INFO` nor a write is taken for a member or a replica.
    /// - A replica that is promoted while its announcer reaches no other server stays in its former primary's fleet.
    ///
    /// ```
    /// use flota_core::{config::Config, options::Options};
    ///
    /// let options = Options::new(Config::default()).bootstrap_from(["10.0.0.5:6379".parse()?]);
    /// assert_eq!(options.bootstrap_addresses().len(), 1);
    /// # Ok::<(), flota_core::config::ConfigError>(())
    /// ```
    pub fn bootstrap_from(mut self, addresses: impl IntoIterator<Item = Endpoint>) -> Self {
        self.settings.bootstrap.addresses = addresses.into_iter().collect();
        self
    }

    /// The servers that are asked for the fleet. Empty if bootstrapping is off.
    #[must_use]
    pub fn bootstrap_addresses(&self) -> &[Endpoint] {
        &self.settings.bootstrap.addresses
    }

    /// Uses only the roster entries of the fleet with this name, or all with `*`. The default is the name for discovery, or
    /// `imq-broker`. An announcer always uses the name that it announces.
    pub fn roster_name(mut self, name: impl Into<String>) -> Self {
        self.settings.bootstrap.name = Some(name.into());
        self
    }

    /// Uses only the roster entries whose IP address is in one of these networks, or that are bootstrap addresses. The default
    /// is [`Discovery::allow`](crate::config::Discovery::allow), or every address and host name.
    pub fn roster_allow(mut self, networks: impl IntoIterator<Item = Network>) -> Self {
        self.settings.bootstrap.allow = networks.into_iter().collect();
        self
    }

    pub(crate) fn bootstraps(&self) -> bool {
        !self.bootstrap_addresses().is_empty()
    }

    /// Whether the client is meant to know every broker. A fixed list may name only some on purpose.
    pub(crate) fn finds_brokers(&self) -> bool {
        self.config.discovery.is_some() || self.bootstraps()
    }

    /// The rules for roster entries, without the keys.
    pub(crate) fn roster_rules(&self) -> Rules {
        let (Bootstrap { addresses, name, allow }, discovery) =
            (&self.settings.bootstrap, self.config.discovery.as_ref());
        let name = match (&self.config.announce, name) {
            (Some(announce), _) => Some(announce.name.clone()),
            (None, Some(name)) => (name != "*").then(|| name.clone()),
            (None, None) => discovery.map_or(Some(DEFAULT_NAME.into()), |discovery| discovery.name.clone()),
        };
        let allow = discovery.filter(|_| allow.is_empty()).map_or(allow, |discovery| &discovery.allow).clone();
        Rules { name, allow, given: [&addresses[..], &self.config.brokers].concat(), keys: None }
    }

    /// Like [`Config::validate`](crate::config::Config::validate), but bootstrap addresses count as a source of brokers.
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        if !self.bootstraps() {
            return self.config.validate();
        }
        if self.config.placement == Placement::Strict {
            let must = "strict placement needs a fixed fleet: list the brokers instead of bootstrap addresses";
            return Err(ConfigError::new("placement", "Strict", must));
        }
        let announced = self.config.brokers.iter().filter(|_| self.config.announce.is_some());
        let has_database = |at: &&Endpoint| self.settings.access.get(at).is_some_and(|access| access.database() != 0);
        if let Some(address) = self.bootstrap_addresses().iter().chain(announced).find(has_database) {
            let must = "a fleet with bootstrap addresses uses database 0; remove the number from the URL";
            return Err(ConfigError::new("bootstrap", &address.to_string(), must));
        }
        self.config.validate_settings()
    }
}
