//! Lists this host's addresses and applies `SELECTED_INTERFACES`.

use std::fmt;
use std::net::IpAddr;

use if_addrs::{IfAddr, Interface};

use crate::error::Failure;

/// Further prefixes are ignored, for compatibility with existing announcers.
const PREFIXES_MAX: usize = 16;
/// Name prefixes of the interfaces that lead to this host's own containers and virtual machines.
const FOR_GUESTS: &[&str] = &[
    "cali",
    "cilium_",
    "cni",
    "docker",
    "flannel",
    "incusbr",
    "kube-",
    "lxcbr",
    "lxdbr",
    "nodelocaldns",
    "podman",
    "tunl",
    "vboxnet",
    "virbr",
    "vmnet",
    "vxlan.calico",
    "weave",
];

/// An address of this host.
#[derive(Debug)]
pub(crate) struct Local {
    interface: String,
    address: IpAddr,
    prefix_bits: u8,
    is_up: bool,
}

/// Returns this host's addresses in sorted order.
pub(crate) fn local() -> Result<Vec<Local>, Failure> {
    let interfaces =
        if_addrs::get_if_addrs().map_err(|error| Failure::io("cannot list this host's addresses", &error))?;
    let convert = |interface: &Interface| {
        let prefix_bits = match &interface.addr {
            IfAddr::V4(address) => address.prefixlen,
            IfAddr::V6(address) => address.prefixlen,
        };
        Local::new(&interface.name, interface.ip(), prefix_bits, interface.is_oper_up())
    };
    let mut local: Vec<Local> = interfaces.iter().map(convert).collect();
    local.sort_by_key(Local::address);
    Ok(local)
}

impl Local {
    pub(crate) fn new(interface: &str, address: IpAddr, prefix_bits: u8, is_up: bool) -> Self {
        Self { interface: interface.into(), address, prefix_bits, is_up }
    }

    pub(crate) fn address(&self) -> IpAddr {
        self.address
    }

    pub(crate) fn interface(&self) -> &str {
        &self.interface
    }

    /// Whether other hosts could connect to the address.
    pub(crate) fn is_reachable(&self) -> bool {
        let is_link_local = match self.address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        let is_on_loopback = matches!(self.interface.split(':').next(), Some("lo" | "lo0"));
        self.is_up && !is_link_local && !is_on_loopback && !self.address.is_loopback()
    }

    /// Whether the interface's name marks it as a network of containers or virtual machines on this host.
    pub(crate) fn is_for_guests(&self) -> bool {
        // Docker names the bridges of its other networks after their ids.
        let is_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        self.interface.strip_prefix("br-").is_some_and(is_id)
            || FOR_GUESTS.iter().any(|prefix| self.interface.starts_with(prefix))
    }

    /// Whether `other` is the broadcast address of this address's subnet.
    pub(crate) fn has_broadcast_address(&self, other: IpAddr) -> bool {
        let is_last = |ip: std::net::Ipv4Addr| ip.to_bits().trailing_ones() + u32::from(self.prefix_bits) >= 32;
        self.prefix_bits < 31 && self.is_in_subnet(other) && matches!(other, IpAddr::V4(ip) if is_last(ip))
    }

    pub(crate) fn is_in_subnet(&self, other: IpAddr) -> bool {
        let common_bits = match (self.address, other) {
            (IpAddr::V4(own), IpAddr::V4(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            _ => return false,
        };
        common_bits >= u32::from(self.prefix_bits)
    }
}

impl fmt::Display for Local {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}{})", self.address, self.interface, if self.is_up { "" } else { ", down" })
    }
}

/// Returns the addresses whose text starts with one of the comma-separated prefixes. The match is textual: `10.`
/// selects 10.0.0.0/8, and `10` also selects 100.64.0.1.
pub(crate) fn selected(addresses: &[IpAddr], prefixes: &str) -> Vec<IpAddr> {
    let prefixes: Vec<&str> = prefixes.split(',').map(str::trim).filter(|p| !p.is_empty()).take(PREFIXES_MAX).collect();
    let begins = |address: &IpAddr| {
        let text = address.to_string();
        // An empty list of prefixes selects every address.
        prefixes.is_empty() || prefixes.iter().any(|prefix| text.starts_with(prefix))
    };
    addresses.iter().copied().filter(begins).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interface_prefixes_match_addresses_as_text() {
        let local: Vec<IpAddr> =
            ["10.0.0.5", "100.64.0.1", "127.0.0.1"].iter().map(|text| text.parse().unwrap()).collect();
        let picked = |prefixes| selected(&local, prefixes).iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(picked("10."), ["10.0.0.5"]);
        assert_eq!(picked("10"), ["10.0.0.5", "100.64.0.1"]);
        assert_eq!(picked(" 127. , 100.64"), ["100.64.0.1", "127.0.0.1"]);
        assert_eq!(picked("eth0"), [""; 0]);
        assert_eq!(picked(",").len(), 3);
        assert_eq!(picked(&format!("{}127.", "x,".repeat(16))), [""; 0], "the seventeenth is not read");
    }
}
