//! A server's address: parsing and display.

use alloc::sync::Arc;
use core::fmt;
use core::net::SocketAddr;
use core::str::FromStr;

use super::{ConfigError, redact};

/// A server's address: an IP address or a host name, with a port. The driver resolves a host name for every connection.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Endpoint {
    /// An IP address and a port.
    Ip(SocketAddr),
    /// A host name and a port.
    Name(Arc<str>, u16),
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Name(host, port) => write!(f, "{host}:{port}"),
        }
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self::Ip(address)
    }
}

impl Endpoint {
    /// The port.
    #[must_use]
    pub fn port(&self) -> u16 {
        match self {
            Self::Ip(address) => address.port(),
            Self::Name(_, port) => *port,
        }
    }

    /// Returns the same host with another port.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Self {
        match self.clone() {
            Self::Ip(mut address) => {
                address.set_port(port);
                Self::Ip(address)
            }
            Self::Name(host, _) => Self::Name(host, port),
        }
    }

    /// Parses `HOST:PORT`, or a host alone, which gets port 6379.
    pub(crate) fn with_default_port(text: &str) -> Option<Self> {
        let has_port = text.contains(':') && !text.ends_with(']');
        // A lone flag, such as the `-u` of a pasted `redis-cli` command, is not a host.
        let bare = || Self::parse(&alloc::format!("{text}:6379")).filter(|_| !text.starts_with('-'));
        if has_port { Self::parse(text) } else { bare() }
    }

    fn parse(text: &str) -> Option<Self> {
        if let Ok(address) = text.parse::<SocketAddr>() {
            return (address.port() != 0).then_some(Self::Ip(address));
        }
        let (host, port) = text.rsplit_once(':')?;
        let port = port.parse().ok().filter(|port| *port != 0)?;
        let is_name = host.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_'));
        let last_label = host.strip_suffix('.').unwrap_or(host).rsplit('.').next()?;
        let is_bad_literal = last_label.bytes().all(|b| b.is_ascii_digit());
        (is_name && !is_bad_literal).then(|| Self::Name(host.into(), port))
    }
}

impl FromStr for Endpoint {
    type Err = ConfigError;

    /// Parses `10.0.0.5:6379`, `[2001:db8::7]:6379` or `redis-1.internal:6379`.
    fn from_str(text: &str) -> Result<Self, ConfigError> {
        Self::parse(text).ok_or_else(|| bad_broker(text))
    }
}

pub(super) fn bad_broker(text: &str) -> ConfigError {
    let must = if text.contains("://") {
        "expected HOST:PORT; connect to a URL with connect_url or Options::from_url"
    } else {
        "expected HOST:PORT with a port from 1 to 65535"
    };
    ConfigError::new("brokers", &redact(text), must)
}
