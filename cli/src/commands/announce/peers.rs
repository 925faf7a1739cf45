//! The other brokers, which receive the messages of a drain.
//!
//! They are tracked from the start, so that a wrong password or key is logged long before the drain needs them.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use flota_core::config::Announce;
use flota_tokio::{BrokerInfo, BrokerUrl, Client, Endpoint, Options};

use super::destinations::Destinations;
use super::server::{Server, connect_quietly};
use super::variable;
use crate::args::AnnounceArgs;
use crate::error::Failure;
use crate::fleet::why_unready;

/// How long an announcer listens before it warns that it hears no other broker.
const ALONE: Duration = Duration::from_secs(15);
/// How long a replica's primary has to answer.
const ANSWER: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(super) struct Peers {
    client: Client,
    /// The settings for the server and the configured brokers, without discovery and bootstrap addresses.
    options: Options,
    /// The addresses of the announced server.
    own: [Endpoint; 2],
}

impl Peers {
    pub(super) async fn connect(
        args: &AnnounceArgs,
        server: &Server,
        what: &Announce,
        to: &Destinations,
    ) -> Result<Self, Failure> {
        let (flags, port) = (&args.drain, to.port());
        let mut options =
            fleet_options(args, what, to.sends_datagrams().then(|| (Ipv4Addr::UNSPECIFIED, port).into()))?;
        check_databases(args, server.url())?;
        let has_address = flags.discover.is_some() || variable("FLOTA_DISCOVER").is_some_and(|text| text.contains(':'));
        if let Some(discovery) = options.config_mut().discovery.as_mut().filter(|_| !has_address) {
            discovery.listen.set_port(port);
        }
        let client = flota_tokio::connect_with(options.clone().metrics(false)).await?;
        let own = [server.address().clone(), what.advertise.clone()];
        if let Some(discovery) = &options.config().discovery {
            let wait = ALONE.max(what.interval.saturating_mul(3));
            drop(tokio::spawn(warn_if_alone(client.clone(), own.clone(), discovery.listen, wait)));
        }

        options = options.bootstrap_from([]);
        if !options.config().brokers.contains(server.address()) {
            options = options.brokers([server.url().clone()])?;
        }
        let config = options.config_mut();
        config.discovery = None;
        // A server that is listed under two addresses keeps the first.
        config.brokers.sort_by_key(|broker| broker != server.address());
        Ok(Self { client, options, own })
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// The other brokers that are being announced.
    pub(super) fn announced(&self) -> Vec<Endpoint> {
        let fleet = self.client.fleet();
        let others = fleet.iter().filter(|broker| !broker.is_static && !broker.leaving);
        others.map(|broker| broker.address.clone()).filter(|address| !self.own.contains(address)).collect()
    }

    /// The options for a fixed fleet of the server, the configured brokers and `announced`. A drain cannot use discovery
    /// itself, because it has a client for each key space and only one socket receives a unicast announcement.
    pub(super) fn fleet(&self, announced: &[Endpoint]) -> Options {
        let mut options = self.options.clone();
        let brokers = &mut options.config_mut().brokers;
        brokers.extend(announced.iter().filter(|address| !self.options.config().brokers.contains(address)).cloned());
        options
    }

    /// Whether there are other brokers but none of them answers. One of them may know a group that has yet to read this
    /// broker's messages.
    pub(super) fn are_silent(&self) -> bool {
        let fleet = self.client.fleet();
        let others = || fleet.iter().filter(|broker| !self.own.contains(&broker.address) && !broker.leaving);
        others().next().is_some() && !others().any(|broker| broker.ready)
    }

    /// Whether the server at `address` answers as a primary.
    pub(super) async fn is_primary(&self, address: &Endpoint) -> bool {
        let Ok(client) = connect_quietly(self.fleet(std::slice::from_ref(address))).await else { return false };
        let is_ready = |fleet: &[BrokerInfo]| fleet.iter().any(|broker| broker.ready && broker.address == *address);
        matches!(tokio::time::timeout(ANSWER, client.until(is_ready)).await, Ok(Ok(())))
    }

    /// Explains why no broker can take messages.
    pub(super) fn explain_absence(&self) -> String {
        let fleet = self.client.fleet();
        let others: Vec<_> = fleet.iter().filter(|broker| !self.own.contains(&broker.address)).collect();
        let state = |broker: &&BrokerInfo| match broker.leaving || broker.ready {
            true if broker.leaving && broker.announcements == 0 => format!("{} is not in the roster", broker.address),
            true => format!("{} is stopping or draining", broker.address),
            false => format!("{} is not ready ({})", broker.address, why_unready(broker)),
        };
        match others.iter().map(state).collect::<Vec<_>>().join(", ") {
            states if states.is_empty() => "it is the last broker that this announcer knows".into(),
            states => format!("no other broker can take messages: {states}"),
        }
    }
}

/// The options for a client of all brokers. `discover` is where it listens by default.
pub(super) fn fleet_options(
    args: &AnnounceArgs,
    what: &Announce,
    discover: Option<SocketAddr>,
) -> Result<Options, Failure> {
    let mut options = args.fleet_options(&what.name, discover)?;
    options.config_mut().service = Some(super::SERVICE.into());
    // A server that has kept its data knows the fleet, even if every bootstrap address has died.
    let mut servers = options.bootstrap_addresses().to_vec();
    servers.extend((!servers.is_empty()).then(|| what.advertise.clone()));
    Ok(options.bootstrap_from(servers))
}

/// Brokers that announce only to services would otherwise learn of the mistake when they stop.
async fn warn_if_alone(client: Client, own: [Endpoint; 2], listen: SocketAddr, wait: Duration) {
    let has_other = |fleet: &[BrokerInfo]| fleet.iter().any(|broker| !own.contains(&broker.address));
    if tokio::time::timeout(wait, client.until(has_other)).await.is_err() {
        tracing::warn!(
            code = "no_other_broker",
            "no other broker has been announced on UDP {listen}, so a drain could not move any message; if there are \
             others, fix any refusal logged above, include the brokers in --to or --selector, or list them with --broker"
        );
    }
}

/// Messages are moved to the database with the same number. In any other, the services would not find them.
fn check_databases(args: &AnnounceArgs, own: &BrokerUrl) -> Result<(), Failure> {
    let mut lists: Vec<String> = args.drain.brokers.iter().map(|urls| urls.as_str().into()).collect();
    if lists.is_empty() && args.drain.discover.is_none() {
        lists.extend(variable("FLOTA_BROKERS"));
    }
    let urls = BrokerUrl::parse_list(&lists.join(","))?;
    let Some(other) = urls.iter().find(|url| ![0, own.database()].contains(&url.database())) else { return Ok(()) };
    let (address, database) = (other.endpoint(), other.database());
    Err(Failure::usage(format!("the URL of {address} has database {database}, but --redis has {}", own.database()))
        .hint("remove the number: a drain moves every database to the database with the same number"))
}
