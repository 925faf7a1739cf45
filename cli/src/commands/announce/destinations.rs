//! Merges the announcer's destinations: the addresses and names in `--to`, and the pods of `--kubernetes`.
//!
//! A new destination gets an `up` at once, and a removed one gets no `down`. A destination that is down, or a slow
//! lookup, delays no other. A broadcast needs no default route, unless the advertised address is loopback or not local.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use flota_tokio::{Client, Endpoint};
use tokio::task::JoinSet;

use super::{dns, kubernetes, port, variable};
use crate::args::{AnnounceArgs, Destination};
use crate::error::Failure;

/// Where announcements go.
pub(super) struct Destinations {
    /// The values of `--to`, or the default broadcast address.
    listed: Vec<Destination>,
    pods: Option<kubernetes::Settings>,
    /// The servers that get a roster entry instead of datagrams.
    bootstrap: Vec<Endpoint>,
    port: u16,
    json: bool,
}

impl Destinations {
    pub(super) fn new(args: &AnnounceArgs, bootstrap: &[Endpoint]) -> Result<Self, Failure> {
        let port = port(variable("REDIS_BROADCAST_PORT").as_deref());
        let pods = args.kubernetes.then(|| kubernetes::Settings::new(args, port)).transpose()?;
        let mut listed = args.to.clone();
        if listed.is_empty() && pods.is_none() && bootstrap.is_empty() {
            listed.push(Destination::Address((Ipv4Addr::BROADCAST, port).into()));
        }
        let port = match listed.first().filter(|_| pods.is_none()) {
            Some(Destination::Address(address)) => address.port(),
            Some(Destination::Name(_, port)) => *port,
            None => port,
        };
        Ok(Self { listed, pods, bootstrap: bootstrap.to_vec(), port, json: args.json })
    }

    /// The port of the pods, or else of the first destination.
    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn pods(&self) -> Option<&kubernetes::Settings> {
        self.pods.as_ref()
    }

    pub(super) fn sends_datagrams(&self) -> bool {
        !self.listed.is_empty() || self.pods.is_some()
    }

    /// The fixed destinations and the bootstrap addresses, without host names.
    pub(super) fn neighbours(&self) -> Vec<SocketAddr> {
        let servers = self.bootstrap.iter().filter_map(|at| if let Endpoint::Ip(at) = at { Some(*at) } else { None });
        servers.chain(self.fixed()).collect()
    }

    /// The destinations that never change.
    pub(super) fn fixed(&self) -> Vec<SocketAddr> {
        self.listed.iter().filter_map(Destination::address).collect()
    }

    /// The first destination that is a broadcast address.
    pub(super) fn broadcast(&self) -> Option<SocketAddr> {
        let local = crate::interfaces::local().unwrap_or_default();
        let is_broadcast =
            |ip: IpAddr| ip == Ipv4Addr::BROADCAST || local.iter().any(|it| it.has_broadcast_address(ip));
        self.fixed().into_iter().find(|to| is_broadcast(to.ip()))
    }

    /// Whether every announcement stays on this host.
    pub(super) fn are_loopback(&self) -> bool {
        let is_loopback = |to: &Destination| match to {
            Destination::Address(address) => address.ip().is_loopback(),
            Destination::Name(name, _) => name.eq_ignore_ascii_case("localhost"),
        };
        let is_local = |server: &Endpoint| match server {
            Endpoint::Ip(address) => address.ip().is_loopback(),
            Endpoint::Name(name, _) => name.eq_ignore_ascii_case("localhost"),
        };
        self.pods.is_none() && self.listed.iter().all(is_loopback) && self.bootstrap.iter().all(is_local)
    }

    /// Lists the destinations for the log.
    pub(super) fn describe(&self) -> String {
        const SHOWN: usize = 10;
        let more = (self.listed.len() > SHOWN).then(|| format!("{} more", self.listed.len() - SHOWN));
        let listed = self.listed.iter().take(SHOWN).map(ToString::to_string).chain(more);
        let roster = self.bootstrap.first().map(|server| format!("the fleet of {server}"));
        listed.chain(self.pods.iter().map(kubernetes::Settings::describe)).chain(roster).collect::<Vec<_>>().join(", ")
    }

    /// Starts one task for each name and one for the pods. They update `client` until the result is dropped.
    pub(super) fn follow(&self, client: &Client) -> Sources {
        let lists = Arc::new(Mutex::new(vec![self.fixed().into_iter().collect()]));
        super::metrics::set_destinations(self.fixed().iter().collect::<BTreeSet<_>>().len());
        let source = || {
            let mut all = lists.lock().unwrap_or_else(PoisonError::into_inner);
            all.push(BTreeSet::new());
            Source { index: all.len() - 1, lists: Arc::clone(&lists), client: client.clone() }
        };
        let mut tasks = JoinSet::new();
        for to in &self.listed {
            if let Destination::Name(name, port) = to {
                tasks.spawn(dns::follow(name.clone(), *port, source()));
            }
        }
        if let Some(settings) = &self.pods {
            tasks.spawn(kubernetes::follow(settings, source(), self.json));
        }
        Sources(tasks)
    }
}

/// The tasks that keep the destinations up to date. A task ends only if it fails.
pub(super) struct Sources(JoinSet<Failure>);

impl Sources {
    /// Waits for a failure that ends the command. The tasks also run while this is not polled.
    pub(super) async fn failure(&mut self) -> Failure {
        match self.0.join_next().await {
            Some(Ok(failure)) => failure,
            Some(Err(error)) => Failure::new("internal", format!("cannot update the destinations: {error}"))
                .hint("this is a bug in Flota; please report it with the output above"),
            None => std::future::pending().await,
        }
    }
}

/// One task's share of the destinations.
pub(super) struct Source {
    index: usize,
    lists: Arc<Mutex<Vec<BTreeSet<SocketAddr>>>>,
    client: Client,
}

impl Source {
    /// Replaces this source's addresses. Returns whether they changed.
    pub(super) fn replace(&self, addresses: BTreeSet<SocketAddr>) -> bool {
        let mut lists = self.lists.lock().unwrap_or_else(PoisonError::into_inner);
        let has_changed = lists[self.index] != addresses;
        if has_changed {
            lists[self.index] = addresses;
            super::metrics::set_destinations(lists.iter().flatten().collect::<BTreeSet<_>>().len());
            // The lock keeps the updates in order. The command's main loop notices a client that has stopped.
            let _ = self.client.set_announce_destinations(lists.iter().flatten().copied());
        }
        has_changed
    }
}
