//! Chooses the address to advertise when `--advertise` is not given.
//!
//! The first rule that applies decides, once, at startup:
//!
//! 1. `SELECTED_INTERFACES`, a list of text prefixes separated by commas, must match exactly one address of this host.
//!    IPv6 addresses count only if no IPv4 address matches.
//! 2. If `--redis` is not a loopback address, that address is advertised. The name of another host is an error.
//! 3. If every destination is a loopback address or `localhost`, the server's loopback address is advertised.
//! 4. The candidates are this host's addresses, except loopback and link-local ones and those of interfaces that are
//!    down. The preferences are, in order: a subnet that contains every IP address in `--to` and `--bootstrap`; an
//!    interface that does not lead to this host's containers or virtual machines, as `docker0`, `cni0` and `virbr0` do; IPv4.
//!
//! If several candidates remain, or none, the command exits with status 2 and lists the addresses.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use flota_core::announce::Transport;
use flota_core::config::Endpoint;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::destinations::Destinations;
use super::{dns, log, variable};
use crate::error::Failure;
use crate::interfaces::{self, Local};

const HINT: &str =
    "pass --advertise HOST[:PORT], or set SELECTED_INTERFACES to a prefix of exactly one address, such as `10.0.`";

/// Returns the one sensible address of `server`, and logs the choice.
pub(super) async fn choose(server: &Endpoint, to: &Destinations, json: bool) -> Result<Endpoint, Failure> {
    let local = interfaces::local()?;
    let (address, reason) = match variable("SELECTED_INTERFACES") {
        Some(prefixes) => (selected(&local, &prefixes)?, "SELECTED_INTERFACES matches it".into()),
        None => match server_address(server, &local).await? {
            address if !address.is_loopback() => (address, "--redis names it".into()),
            address if to.are_loopback() => (address, "every destination is on this host".into()),
            _ => of_host(&local, &to.neighbours())?,
        },
    };
    log(&format!("advertising {address} because {reason}; --advertise overrides this"), json);
    Ok(SocketAddr::from((address, server.port())).into())
}

/// Warns if the server turns clients away at the advertised address, because of its `bind` setting or protected mode.
/// Another host's address is not checked: behind NAT, it may be unreachable from here.
pub(super) async fn check(address: SocketAddr, transport: Transport) {
    if std::net::UdpSocket::bind((address.ip(), 0)).is_err() {
        return;
    }
    let warn = |problem: &str| {
        tracing::warn!(
            code = "advertised_unreachable",
            "services cannot use the advertised address {address}: {problem}"
        );
    };
    match timeout(Duration::from_secs(5), TcpStream::connect(address)).await {
        Ok(Err(error)) => {
            warn(&format!("{error}; add it to the server's `bind` setting, or advertise another address"))
        }
        // A server in protected mode sends its refusal without waiting for a command.
        Ok(Ok(mut stream)) if transport != Transport::Tls => {
            let mut start = [0; 7];
            let _ = timeout(Duration::from_secs(1), stream.read_exact(&mut start)).await;
            if start == *b"-DENIED" {
                warn("the server is in protected mode; set a password");
            }
        }
        _ => {}
    }
}

/// The address that `--redis` stands for. A name must belong to this host: another host's name can move to a new
/// address while the announcer keeps advertising the old one.
async fn server_address(server: &Endpoint, local: &[Local]) -> Result<IpAddr, Failure> {
    let (name, port) = match server {
        Endpoint::Ip(at) if at.ip().is_unspecified() => return Ok(Ipv4Addr::LOCALHOST.into()),
        Endpoint::Ip(at) => return Ok(at.ip()),
        Endpoint::Name(name, port) => (name, *port),
    };
    let failure = |why: String| cannot_choose(&why).hint("pass --advertise with the address that services connect to");
    let addresses: Vec<IpAddr> = match timeout(dns::SLOW, dns::resolve(name, port)).await {
        Ok(Ok(addresses)) => addresses.iter().map(SocketAddr::ip).collect(),
        Ok(Err(error)) => return Err(failure(format!("{name} does not resolve: {error}"))),
        Err(_) => return Err(failure(format!("the lookup of {name} timed out"))),
    };
    let is_local = |address: &IpAddr| address.is_loopback() || local.iter().any(|local| local.address() == *address);
    match addresses.iter().copied().filter(is_local).collect::<Vec<_>>()[..] {
        [] => Err(failure(format!("--redis names another host, {name} ({})", listed(&addresses)))),
        [one] => Ok(one),
        // The name does not single out an address, so the choice is the same as for a server on loopback.
        _ => Ok(Ipv4Addr::LOCALHOST.into()),
    }
}

fn selected(local: &[Local], prefixes: &str) -> Result<IpAddr, Failure> {
    let mut all: Vec<IpAddr> = local.iter().map(Local::address).collect();
    all.dedup();
    let mut picked = interfaces::selected(&all, prefixes);
    prefer(&mut picked, IpAddr::is_ipv4);
    let why = match picked[..] {
        [one] => return Ok(one),
        [] => format!("matches none of {}", listed(&all)),
        _ => format!("matches several: {}", listed(&picked)),
    };
    Err(cannot_choose(&format!("SELECTED_INTERFACES={prefixes:?} {why}")).hint(HINT))
}

/// Chooses among this host's addresses, and returns the reason too.
fn of_host(local: &[Local], to: &[SocketAddr]) -> Result<(IpAddr, String), Failure> {
    let mut candidates: Vec<&Local> = local.iter().filter(|local| local.is_reachable()).collect();
    let remote: Vec<IpAddr> = to.iter().map(SocketAddr::ip).filter(|to| !to.is_loopback()).collect();
    let is_beside_destinations = |local: &&Local| !remote.is_empty() && remote.iter().all(|to| local.is_in_subnet(*to));
    prefer(&mut candidates, is_beside_destinations);
    prefer(&mut candidates, |local| !local.is_for_guests());
    prefer(&mut candidates, |local| local.address().is_ipv4());
    candidates.dedup_by_key(|local| local.address());
    let why = match candidates[..] {
        [one] if is_beside_destinations(&one) => {
            return Ok((one.address(), format!("it is in the subnet of --to or --bootstrap, on {}", one.interface())));
        }
        [one] => return Ok((one.address(), format!("it is this host's only candidate, on {}", one.interface()))),
        [] => format!("this host has no address that other hosts can reach, only [{}]", listed(local)),
        _ => format!("this host has several: {}", listed(&candidates)),
    };
    Err(cannot_choose(&why).hint(HINT))
}

/// Keeps only the preferred items, if there are any.
fn prefer<T>(items: &mut Vec<T>, is_preferred: impl Fn(&T) -> bool) {
    if items.iter().any(&is_preferred) {
        items.retain(is_preferred);
    }
}

fn cannot_choose(why: &str) -> Failure {
    Failure::usage(format!("cannot choose an address to advertise: {why}"))
}

fn listed(items: &[impl ToString]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `NAME ADDRESS/PREFIX [down]`, separated by commas, and adds the loopback interface.
    fn host(text: &str) -> Vec<Local> {
        let parse = |entry: &str| {
            let words: Vec<&str> = entry.trim().split([' ', '/']).collect();
            Local::new(words[0], words[1].parse().unwrap(), words[2].parse().unwrap(), words.len() == 3)
        };
        text.split(',').chain(["lo 127.0.0.1/8", "lo ::1/128"]).map(parse).collect()
    }

    fn chosen(text: &str, to: &str) -> String {
        let result = of_host(&host(text), &[to.parse().unwrap()]);
        result.map_or_else(|failure| failure.in_one_line(), |(address, _)| address.to_string())
    }

    #[test]
    fn addresses_that_services_cannot_use_are_no_candidates() {
        for other in [
            "eth1 10.9.0.1/24 down",
            "eth1 169.254.3.4/16",
            "lo 10.9.0.1/32",
            "docker0 172.17.0.1/16",
            "br-0123456789ab 172.18.0.1/16",
            "virbr0 192.168.122.1/24",
            "kube-ipvs0 10.96.0.1/32",
            "eth0 fd00::5/64",
        ] {
            assert_eq!(chosen(&format!("{other}, eth0 10.0.0.5/24"), "255.255.255.255:1"), "10.0.0.5", "{other}");
        }
        assert_eq!(chosen("eth0 fd00::5/64, eth0 169.254.172.2/22", "[fd01::1]:1"), "fd00::5");
        assert!(chosen("eth0 10.0.0.5/24 down", "255.255.255.255:1").contains("10.0.0.5 (eth0, down)"));
    }

    #[test]
    fn the_subnet_of_the_destinations_decides_between_interfaces() {
        let several = "eth0 10.0.0.5/24, br-lan 10.0.1.5/24, docker0 172.17.0.1/16";
        assert_eq!(chosen(several, "10.0.1.255:1"), "10.0.1.5");
        assert_eq!(chosen(several, "172.17.0.2:1"), "172.17.0.1");
        assert!(chosen(several, "255.255.255.255:1").ends_with("several: 10.0.0.5 (eth0), 10.0.1.5 (br-lan)"));
    }

    #[test]
    fn selected_interfaces_must_match_one_address() {
        let local = host("eth0 10.0.0.5/24, eth0 1000::5/64");
        let picked = |prefixes| selected(&local, prefixes).ok().map(|address| address.to_string());
        assert_eq!((picked("10").as_deref(), picked("1000:").as_deref()), (Some("10.0.0.5"), Some("1000::5")));
        assert_eq!((picked("300."), picked("1")), (None, None));
    }
}
