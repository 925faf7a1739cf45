//! Addresses packed into eight bytes, because the oracles keep several for every connection of every service.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use flota_core::config::Endpoint;

use crate::seen::TraceHash;

/// An IPv4 address and port, or the hash of any other endpoint. Only floods and mutants produce other endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address(u64);

const HASHED: u64 = 1 << 63;

impl From<&Endpoint> for Address {
    fn from(endpoint: &Endpoint) -> Self {
        match endpoint {
            Endpoint::Ip(SocketAddr::V4(v4)) => Self(u64::from(u32::from(*v4.ip())) << 16 | u64::from(v4.port())),
            other => {
                let mut hash = TraceHash::default();
                hash.bytes(other.to_string().as_bytes());
                Self(hash.value() | HASHED)
            }
        }
    }
}

impl Address {
    /// Returns the address if it is IPv4.
    pub(crate) fn v4(self) -> Option<SocketAddrV4> {
        let ip = Ipv4Addr::from((self.0 >> 16) as u32);
        (self.0 & HASHED == 0).then(|| SocketAddrV4::new(ip, self.0 as u16))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.v4() {
            Some(v4) => v4.fmt(f),
            None => f.write_str("a non-IPv4 address"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_ordered_and_displayed() {
        let [a, b, c, d] = ["10.1.2.3:6379", "10.1.2.3:6380", "10.1.2.4:1", "[::1]:1"]
            .map(|text| Address::from(&Endpoint::Ip(text.parse().unwrap())));
        assert!(a < b && b < c && c < d, "{a} {b} {c} {d}");
        assert_eq!((a.to_string(), d.v4()), ("10.1.2.3:6379".to_string(), None));
        assert_ne!(d, Address::from(&Endpoint::Name("redis".into(), 1)));
    }
}
