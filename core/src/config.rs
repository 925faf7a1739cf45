//! Configuration: brokers, discovery, timeouts and limits. It is validated once, when the engine is created.
//!
//! Start with [`Config::brokers`] or [`Config::discover`]. URLs, TLS and namespaces are set on
//! [`Options`](crate::options::Options).

mod announce;
mod endpoint;

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use core::str::FromStr;
use core::time::Duration;

pub use self::endpoint::Endpoint;
use self::endpoint::bad_broker;
use crate::announce::EncodeError;
use crate::mutant::Mutant;
pub use crate::redact::redact;

/// An IP network in CIDR notation, for [`Discovery::allow`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    address: IpAddr,
    prefix: u8,
}

impl Network {
    /// Whether the network contains `address`. An IPv4-mapped IPv6 address is treated as its IPv4 address.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        match (self.address, address.to_canonical()) {
            (IpAddr::V4(ours), IpAddr::V4(theirs)) => {
                let mask = u32::MAX.checked_shl(32 - u32::from(self.prefix)).unwrap_or(0);
                u32::from(ours) & mask == u32::from(theirs) & mask
            }
            (IpAddr::V6(ours), IpAddr::V6(theirs)) => {
                let mask = u128::MAX.checked_shl(128 - u32::from(self.prefix)).unwrap_or(0);
                u128::from(ours) & mask == u128::from(theirs) & mask
            }
            _ => false,
        }
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

impl FromStr for Network {
    type Err = ConfigError;

    /// Parses `10.0.0.0/8`, `fd00::/8` or a single address.
    fn from_str(text: &str) -> Result<Self, ConfigError> {
        let bad = || ConfigError::new("allow", text, "expected a network such as 10.0.0.0/8 or fd00::/8");
        let (address, prefix) = match text.split_once('/') {
            Some((address, prefix)) => (address, Some(prefix)),
            None => (text, None),
        };
        let address: IpAddr = address.parse().map_err(|_| bad())?;
        let widest = if address.is_ipv4() { 32 } else { 128 };
        let prefix = prefix.map_or(Ok(widest), str::parse).map_err(|_| bad())?;
        if prefix > widest { Err(bad()) } else { Ok(Self { address, prefix }) }
    }
}

/// Settings for discovering brokers through their UDP announcements.
///
/// Without [keys](crate::options::Options::announce_keys), any host on the network segment can send an announcement. These
/// settings restrict the addresses that an announcement can make this process connect to.
#[derive(Clone, Debug)]
pub struct Discovery {
    /// The UDP address to listen on. Default `0.0.0.0:63000`.
    pub listen: SocketAddr,
    /// Accepts only announcements with this fleet name. `None` accepts any name, which merges all fleets on the
    /// segment. Default `imq-broker`.
    pub name: Option<String>,
    /// Accepts only addresses in these networks. The default, an empty list, accepts all addresses.
    pub allow: Vec<Network>,
    /// Accepts host names as well as IP addresses. A host name can resolve to an address outside `allow`. Default
    /// `false`.
    pub host_names: bool,
    /// Accepts an announcement only if it comes from the IP address that it announces. This rejects announcers behind
    /// NAT. Default `false`.
    pub same_sender: bool,
}

impl Default for Discovery {
    fn default() -> Self {
        Self {
            listen: SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 63000),
            name: Some("imq-broker".to_string()),
            allow: Vec::new(),
            host_names: false,
            same_sender: false,
        }
    }
}

/// Settings for announcing a broker to the services that use [`Discovery`].
#[derive(Clone, Debug)]
pub struct Announce {
    /// The fleet name. It must not be empty or contain a TAB.
    pub name: String,
    /// The address that services should connect to.
    pub advertise: Endpoint,
    /// The time between announcements, from 1 ms to 60 s. Services expire the broker `interval + 5 s` after its last
    /// announcement.
    pub interval: Duration,
    /// The destinations of the datagrams, usually broadcast addresses. The list may be empty, and
    /// [can be replaced](crate::Engine::set_announce_destinations) while the announcer runs.
    ///
    /// With a runtime crate, datagrams to `255.255.255.255` leave through the interface of `advertise`, if that is an
    /// address of this host.
    pub to: Vec<SocketAddr>,
    /// The transport marker in the datagram. It is informational and never turns TLS on or off.
    pub transport: crate::announce::Transport,
}

/// The user name and password for the fleet's brokers. `Debug` hides the password.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The ACL user name. Leave it empty for a server that only has `requirepass`.
    pub user: String,
    /// The password.
    pub password: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials {{ user: {:?}, password: .. }}", self.user)
    }
}

/// The brokers, timeouts and limits within [`Options`](crate::options::Options), which you should prefer.
///
/// `Options` adds TLS, namespaces and the other settings, and gives access to its `Config` with
/// [`config_mut`](crate::options::Options::config_mut). Either `discovery` or `brokers` must be set, unless the options have
/// [bootstrap addresses](crate::options::Options::bootstrap_from).
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// Discovers brokers through UDP announcements. The default, `None`, uses only `brokers`.
    pub discovery: Option<Discovery>,
    /// Fixed brokers, which are always in the fleet and never expire. A host name stands for all the servers that it
    /// resolves to, and is resolved again every 5 s.
    pub brokers: Vec<Endpoint>,
    /// The credentials for every broker that has none in its URL. The default, `None`, does not authenticate.
    pub credentials: Option<Arc<Credentials>>,
    /// Makes this process announce a broker. It requires exactly one entry in `brokers`, and no `discovery`. Default
    /// `None`.
    pub announce: Option<Announce>,
    /// Where keyed messages go while their key's broker is unavailable. Default [`Placement::Rehome`].
    pub placement: Placement,
    /// The service name used in connection and consumer names, matching `[A-Za-z0-9._-]{1,40}`. The default, `None`,
    /// uses `flota`.
    pub service: Option<String>,
    /// Timeouts and intervals.
    pub timing: Timing,
    /// Limits on sizes and counts.
    pub limits: Limits,
    /// The mutant (deliberate bug) to enable. Tests use it to prove that they detect the bug.
    #[cfg(feature = "mutants")]
    #[doc(hidden)]
    pub mutant: Option<Mutant>,
}

impl Config {
    /// Whether this mutant is enabled. Without the feature `mutants`, this is `false` at compile time.
    #[inline(always)]
    pub(crate) fn is_mutant(&self, mutant: Mutant) -> bool {
        #[cfg(feature = "mutants")]
        return self.mutant == Some(mutant);
        #[cfg(not(feature = "mutants"))]
        {
            let _ = mutant;
            false
        }
    }

    /// Creates a configuration that discovers the fleet `imq-broker` on UDP port 63000.
    #[must_use]
    pub fn discover() -> Self {
        Self { discovery: Some(Discovery::default()), ..Self::default() }
    }

    /// Creates a configuration with a fixed list of brokers. A host without a port gets port 6379. For URLs, use
    /// `Options::from_url`.
    ///
    /// # Errors
    ///
    /// An address is neither `HOST` nor `HOST:PORT`.
    pub fn brokers<T: AsRef<str>>(addresses: impl IntoIterator<Item = T>) -> Result<Self, ConfigError> {
        let parse = |text: &str| Endpoint::with_default_port(text).ok_or_else(|| bad_broker(text));
        let brokers = addresses.into_iter().map(|address| parse(address.as_ref())).collect::<Result<Vec<_>, _>>()?;
        Ok(Self { brokers, ..Self::default() })
    }

    /// Checks the configuration. Creating an engine or client also does this.
    ///
    /// # Errors
    ///
    /// Returns the first invalid field, with its value and the requirement that it violates.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.discovery.is_none() && self.brokers.is_empty() {
            return Err(ConfigError::new("brokers", "", "no broker is configured and discovery is off"));
        }
        self.validate_settings()
    }

    /// Checks everything except that there is a source of brokers.
    pub(crate) fn validate_settings(&self) -> Result<(), ConfigError> {
        if self.placement == Placement::Strict && self.discovery.is_some() {
            let must = "strict placement needs a fixed fleet: list the brokers and turn discovery off";
            return Err(ConfigError::new("placement", "Strict", must));
        }
        if let Some(service) = &self.service
            && !(service.len() <= 40 && crate::name::is_name(service))
        {
            return Err(ConfigError::new("service", service, "must be 1 to 40 characters from A-Z a-z 0-9 . _ -"));
        }
        if let Some(announce) = &self.announce {
            if self.brokers.len() != 1 || self.discovery.is_some() {
                return Err(ConfigError::new(
                    "announce",
                    "",
                    "an announcer needs exactly one configured broker, with discovery off",
                ));
            }
            if announce.interval < Duration::from_millis(1) || announce.interval > Duration::from_secs(60) {
                return Err(ConfigError::new("announce.interval", "", "must be between 1 ms and 60 s"));
            }
            announce.check().map_err(|why| match why {
                EncodeError::EmptyName => ConfigError::new("announce.name", &announce.name, "must not be empty"),
                EncodeError::TabInName => ConfigError::new("announce.name", &announce.name, "must not contain a TAB"),
                EncodeError::TooLong { .. } => ConfigError::new(
                    "announce.name",
                    &announce.name,
                    "too long: the announcement would exceed 255 bytes",
                ),
                EncodeError::BadHost => {
                    let advertise = announce.advertise.to_string();
                    ConfigError::new("announce.advertise", &advertise, "expected an IP address or a valid host name")
                }
            })?;
        }
        self.timing.validate()?;
        self.limits.validate()
    }
}

/// Where keyed messages go while their key's broker is unavailable.
///
/// In both modes, the messages of a key go to one partition of one broker, in the order in which they were submitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Placement {
    /// Messages wait for [`Timing::rehome_after`], then the key moves to another broker. It moves back once its broker
    /// has been available for the same time.
    ///
    /// An ordered group keeps a key's order when brokers join or are drained. After the move away from an unavailable broker,
    /// the messages left there may be handled after newer ones, and the producer warns `order_at_risk`.
    #[default]
    Rehome,
    /// A key never moves, so it always keeps its order. Each message waits for the key's broker until its send times
    /// out.
    ///
    /// The broker is chosen by hashing the addresses exactly as they are written in [`Config::brokers`]. All services
    /// must therefore use the same list, and discovery must be off. Each key sends one message per round trip;
    /// different keys send concurrently.
    Strict,
}

/// The minimum lease TTL. It must span five ticks, so that one or two lost replies do not end the lease.
pub(crate) const LEAST_LEASE: Duration = Duration::from_secs(3);
/// The maximum lease TTL.
pub(crate) const LONGEST_LEASE: Duration = Duration::from_secs(600);

/// Timeouts and intervals. The defaults suit brokers on the same network as the service.
///
/// `connect`, `block`, `response`, `idle_ping`, `backoff_base`, `alternative_after` and `oom_probe` must be at least 1
/// ms.
#[derive(Clone, Debug)]
pub struct Timing {
    /// The timeout for connecting to a broker, including TLS and the handshake. Time spent on a slow DNS lookup is not
    /// counted. Default 2 s; a broker on the same network responds in milliseconds.
    ///
    /// A lookup may take 20 s. When lookups take an eighth of this timeout or longer, connections use the latest
    /// result, which is refreshed every 5 s.
    pub connect: Duration,
    /// The maximum time that a blocking read waits on the server. Default 2 s. With `block_margin`, a dead read
    /// connection is detected within 3 s.
    ///
    /// If the server forbids `CLIENT UNBLOCK` or `CLIENT ID`, reads block for at most 250 ms. Stopping a consumer, a
    /// `compatible` call, and the first message after a subscription changes what it reads can then take that much
    /// longer. If only `CLIENT UNBLOCK` is forbidden and `INFO` works, reads are shortened after the first refusal, so
    /// the first wake-up waits for the whole of `block`.
    pub block: Duration,
    /// The extra time allowed for the reply to a blocking read. Default 1 s, because servers round timeouts up to their
    /// next tick.
    pub block_margin: Duration,
    /// How long the oldest unanswered command may wait before its connection is closed. Default 5 s, the time that a
    /// script may run before the server replies `BUSY`.
    pub response: Duration,
    /// The interval between `PING`s on an idle command connection. They detect half-open connections at almost no cost.
    /// Default 15 s.
    ///
    /// A value below `response` applies to read connections too. If a server closes an idle connection sooner, every
    /// idle connection to it is then pinged after a quarter of the observed time. An announcer, and a client with a
    /// call that waits for its reply, ping every 500 ms from the start.
    pub idle_ping: Duration,
    /// The first reconnect delay. It grows with each failure, up to `backoff_cap`. Default 100 ms.
    ///
    /// The delay doubles. A broker that is announced again is dialled immediately, and a replica or a loading server at
    /// least once a second.
    pub backoff_base: Duration,
    /// The maximum reconnect delay. It must not be below `backoff_base`. Default 30 s.
    ///
    /// While a send or a call waits for a broker, the delay is at most 1.5 s, unless the server has rejected the client.
    pub backoff_cap: Duration,
    /// How long a connection must stay ready before the reconnect delay is reset to `backoff_base`. Default 10 s.
    pub stable_after: Duration,
    /// How long an announcement may be overdue before its broker expires. Default 5 s, as in other clients of this
    /// discovery protocol.
    pub grace: Duration,
    /// The upper limit applied to announced intervals, so that a forged announcement cannot keep a broker in the fleet
    /// forever. Default 60 s.
    pub interval_cap: Duration,
    /// How long an operation waits for a ready broker before it fails with
    /// [`NotSent::NoBroker`](crate::op::NotSent::NoBroker). Default 30 s.
    pub send_init: Duration,
    /// How long a broker that has left the fleet must be empty before a process that reads nothing disconnects from it,
    /// or an announced broker may take its place under [`Limits::brokers`]. Consumers read it while it is reachable, and
    /// redial it for this long if it was merely unheard. Default 60 s.
    pub drain: Duration,
    /// How long the engine keeps reconnecting to a broker that has left the fleet and disconnected while it still held
    /// messages. Default 10 min.
    pub forget: Duration,
    /// How long a broker may be unavailable at its current address before the engine tries another address that it
    /// announced. Default 3 s.
    pub alternative_after: Duration,
    /// The reply timeout for a server that is known to be up. Default 1 s.
    ///
    /// It applies to the identity check after a known address is announced with a new GUID, and to commands still
    /// pending on the command connection after the server has answered on a newer connection.
    pub identity: Duration,
    /// The interval at which one send is let through to a broker whose memory is full, to detect its recovery. Default
    /// 250 ms.
    pub oom_probe: Duration,
    /// With [`Placement::Rehome`], how long a broker must be unavailable before its keys move to other brokers, and
    /// available again before they move back. Default 6 s, which is longer than a typical restart and than `grace`.
    pub rehome_after: Duration,
    /// How long an unresponsive consumer keeps its exclusive partitions, from 3 s to 10 min. Use the same value for all
    /// consumers of a group.
    ///
    /// Default 15 s. A consumer renews its leases five times in this period, so one or two lost replies do no harm.
    ///
    /// `Group::claim_after` overrides it for one group.
    pub lease_ttl: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(2),
            block: Duration::from_secs(2),
            block_margin: Duration::from_secs(1),
            response: Duration::from_secs(5),
            idle_ping: Duration::from_secs(15),
            backoff_base: Duration::from_millis(100),
            backoff_cap: Duration::from_secs(30),
            stable_after: Duration::from_secs(10),
            grace: Duration::from_secs(5),
            interval_cap: Duration::from_secs(60),
            send_init: Duration::from_secs(30),
            drain: Duration::from_secs(60),
            forget: Duration::from_secs(600),
            alternative_after: Duration::from_secs(3),
            identity: Duration::from_secs(1),
            oom_probe: Duration::from_millis(250),
            rehome_after: Duration::from_secs(6),
            lease_ttl: Duration::from_secs(15),
        }
    }
}

impl Timing {
    fn validate(&self) -> Result<(), ConfigError> {
        let positive = [
            ("timing.connect", self.connect),
            ("timing.block", self.block),
            ("timing.response", self.response),
            ("timing.idle_ping", self.idle_ping),
            ("timing.backoff_base", self.backoff_base),
            // A timer that repeats with a zero interval would never let the engine wait.
            ("timing.alternative_after", self.alternative_after),
            ("timing.oom_probe", self.oom_probe),
        ];
        for (field, value) in positive {
            if value < Duration::from_millis(1) {
                return Err(ConfigError::new(field, "", "must be at least 1 ms"));
            }
        }
        if self.backoff_cap < self.backoff_base {
            return Err(ConfigError::new("timing.backoff_cap", "", "must not be below timing.backoff_base"));
        }
        if self.lease_ttl < LEAST_LEASE || self.lease_ttl > LONGEST_LEASE {
            return Err(ConfigError::new("timing.lease_ttl", "", "must be between 3 s and 10 min"));
        }
        Ok(())
    }
}

/// Limits on the engine's queues and tables.
///
/// No queue grows without a bound. Exceeding a limit causes a [`RejectReason`](crate::op::RejectReason) or a warning.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The maximum number of brokers, including those that have left but are still read. At the limit, new brokers are
    /// rejected and known ones are kept, unless one has left and has been empty for [`Timing::drain`]. At least 1.
    /// Default 10,000.
    pub brokers: u32,
    /// The number of announcement GUIDs remembered per address. At least 1. Default 4, which covers a server module and
    /// a sidecar announcer, before and after a restart.
    pub guids_per_address: u32,
    /// The number of alternative addresses remembered per broker. Default 4.
    pub alternatives: u32,
    /// The number of new brokers accepted per second from one source address. Announcements of known brokers are never
    /// limited. At least 1. Default 100.
    pub newcomers_per_second: u32,
    /// The number of new brokers accepted in one burst from one source address. At least 1. Default 1,024.
    pub newcomers_burst: u32,
    /// The maximum number of operations that wait for a broker, and separately of service calls in progress. Default
    /// 65,536.
    pub backlog_ops: u32,
    /// The maximum total size of the bodies counted by `backlog_ops`, in bytes. Default 64 MiB.
    pub backlog_bytes: u64,
    /// The number of unanswered commands on a connection at which its broker counts as having no capacity for more
    /// sends. At least 1. Default 16,384.
    pub pipeline: u32,
    /// The maximum size of a message body, in bytes. A larger message is rejected when it is sent. Default 16 MiB.
    pub body_bytes: u32,
    /// The maximum number of headers in a message. Default 100.
    pub headers: u32,
    /// The maximum number of concurrent subscriptions of each kind (topic, list queue, service, channel).
    /// Default 1,024.
    pub subscriptions: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            brokers: 10_000,
            guids_per_address: 4,
            alternatives: 4,
            newcomers_per_second: 100,
            newcomers_burst: 1_024,
            backlog_ops: 65_536,
            backlog_bytes: 64 << 20,
            pipeline: 16_384,
            body_bytes: 16 << 20,
            headers: 100,
            subscriptions: 1_024,
        }
    }
}

impl Limits {
    fn validate(&self) -> Result<(), ConfigError> {
        let positive = [
            ("limits.brokers", self.brokers),
            ("limits.guids_per_address", self.guids_per_address),
            ("limits.newcomers_per_second", self.newcomers_per_second),
            ("limits.newcomers_burst", self.newcomers_burst),
            ("limits.pipeline", self.pipeline),
        ];
        for (field, value) in positive {
            if value == 0 {
                return Err(ConfigError::new(field, "0", "must be at least 1"));
            }
        }
        Ok(())
    }
}

/// An invalid setting, with its value and the requirement that it violates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The name of the setting, usually its path in [`Config`], such as `timing.lease_ttl`.
    pub field: &'static str,
    /// The invalid value, or an empty string if it is not shown.
    pub value: String,
    /// A description of the requirement.
    pub must: &'static str,
}

impl ConfigError {
    /// Creates an error. Runtime adapters can use this for their own settings.
    #[must_use]
    pub fn new(field: &'static str, value: &str, must: &'static str) -> Self {
        Self { field, value: value.to_string(), must }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.value.is_empty() {
            write!(f, "invalid setting {}: {}", self.field, self.must)
        } else {
            write!(f, "{}={:?} is invalid: {}", self.field, self.value, self.must)
        }
    }
}

impl core::error::Error for ConfigError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_literals_or_host_names() {
        for good in ["10.0.0.5:6379", "[2001:db8::7]:6379", "redis-1.internal:6379"] {
            assert_eq!(good.parse::<Endpoint>().unwrap().to_string(), good);
        }
        for bad in ["10.0.0.5", "10.0.0.5:0", "10.0.0.5:65536", "999.1.1.1:6379", ":6379", "a b:1", "2001:db8::7:6379"]
        {
            assert_eq!(bad.parse::<Endpoint>().unwrap_err().field, "brokers", "{bad}");
        }
    }

    #[test]
    fn networks_contain_by_prefix_and_see_through_mapped_addresses() {
        let ten: Network = "10.0.0.0/8".parse().unwrap();
        assert!(ten.contains("10.255.0.1".parse().unwrap()));
        assert!(ten.contains("::ffff:10.0.0.1".parse().unwrap()));
        assert!(!ten.contains("11.0.0.1".parse().unwrap()));
        assert!("0.0.0.0/0".parse::<Network>().unwrap().contains("8.8.8.8".parse().unwrap()));
        assert!("fd00::/8".parse::<Network>().unwrap().contains("fd12::1".parse().unwrap()));
        assert!("10.0.0.0/33".parse::<Network>().is_err());
        assert!("ten/8".parse::<Network>().is_err());
    }

    #[test]
    fn a_zero_repeat_interval_is_invalid() {
        for (field, spoil) in [
            ("timing.oom_probe", (|timing| timing.oom_probe = Duration::ZERO) as fn(&mut Timing)),
            ("timing.alternative_after", |timing| timing.alternative_after = Duration::ZERO),
        ] {
            let mut config = Config::discover();
            spoil(&mut config.timing);
            assert_eq!(config.validate().map_err(|error| error.field), Err(field));
        }
    }

    #[test]
    fn an_unusable_configuration_names_its_field() {
        assert_eq!(Config::default().validate().unwrap_err().field, "brokers");
        assert_eq!(Config::discover().validate(), Ok(()));
        let config = Config { service: Some("a:b".to_string()), ..Config::discover() };
        assert_eq!(config.validate().unwrap_err().field, "service");
        let announce = |name: &str, advertise: &str| Announce {
            name: name.to_string(),
            advertise: advertise.parse().unwrap(),
            interval: Duration::from_secs(1),
            to: Vec::new(),
            transport: crate::announce::Transport::Plain,
        };
        let refused = |announce| {
            let config = Config { announce: Some(announce), ..Config::brokers(["10.0.0.5:6379"]).unwrap() };
            config.validate().err().map(|why| why.field)
        };
        assert_eq!(refused(announce("imq-broker", "10.0.0.5:6379")), None);
        assert_eq!(refused(announce("", "10.0.0.5:6379")), Some("announce.name"));
        assert_eq!(refused(announce("a\tb", "10.0.0.5:6379")), Some("announce.name"));
        assert_eq!(refused(announce(&"n".repeat(250), "10.0.0.5:6379")), Some("announce.name"));
        assert_eq!(refused(announce("imq-broker", "a..b:6379")), Some("announce.advertise"));
        let strict = |config| Config { placement: Placement::Strict, ..config };
        assert_eq!(strict(Config::discover()).validate().unwrap_err().field, "placement");
        assert_eq!(strict(Config::brokers(["10.0.0.5:6379"]).unwrap()).validate(), Ok(()));
        let mut config = Config::discover();
        config.timing.backoff_cap = Duration::ZERO;
        assert_eq!(config.validate().unwrap_err().field, "timing.backoff_cap");
        for (ttl_ms, field) in [(2_999, Some("timing.lease_ttl")), (3_000, None), (600_001, Some("timing.lease_ttl"))] {
            let mut config = Config::discover();
            config.timing.lease_ttl = Duration::from_millis(ttl_ms);
            assert_eq!(config.validate().err().map(|why| why.field), field, "{ttl_ms} ms");
        }
    }
}
