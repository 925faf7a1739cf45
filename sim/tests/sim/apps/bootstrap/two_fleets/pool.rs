//! The true owner of each server, the settings of each process, and the oracles.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use flota_core::announce::{Keys, Transport};
use flota_core::config::{Announce, Endpoint};
use flota_core::driver::Client;
use flota_core::options::Options;

use super::{SECOND, address};

pub(super) const SERVERS: u32 = 6;
/// The bootstrap server of a fleet has the fleet's number.
pub(super) const FLEETS: [u32; 2] = [0, 1];

#[derive(Clone)]
pub(super) struct Pool(u64, Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    owners: BTreeMap<u32, u32>,
    /// The servers whose store id has been copied, or is a copy. A second copy could be a clone within one fleet.
    copied: BTreeSet<u32>,
    clients: BTreeMap<(&'static str, u32), Client>,
    /// The messages that were neither handled nor deleted, each with its server once it is stored.
    unhandled: BTreeMap<String, Option<Endpoint>>,
    /// The fleets that have handled a message in this round.
    active: BTreeSet<u32>,
}

impl Pool {
    /// One server is free at first.
    pub(super) fn new(seed: u64) -> Self {
        let owners = (0..SERVERS - 1).map(|server| (server, server % 2)).collect();
        Self(seed, Arc::new(Mutex::new(State { owners, ..State::default() })))
    }

    pub(super) fn seed(&self) -> u64 {
        self.0
    }

    /// In half of the runs, only their bootstrap addresses tell the fleets apart. Otherwise the name or the key differs too.
    pub(super) fn options(&self, mut options: Options) -> Options {
        let config = options.config_mut();
        let service = config.service.clone().unwrap();
        config.discovery = None;
        let fleet = match service.split_once('-').map(|(role, number)| (role, number.parse().unwrap())) {
            Some(("announcer", server)) => {
                let Some(fleet) = self.owner(server) else {
                    config.brokers = vec![address(200)];
                    return options;
                };
                let (name, advertise, transport) = (self.name(fleet), address(server), Transport::Plain);
                (config.brokers, config.timing.backoff_cap) = (vec![advertise.clone()], SECOND);
                config.announce = Some(Announce { name, advertise, interval: SECOND, to: Vec::new(), transport });
                Some(fleet)
            }
            Some((_, fleet)) => Some(fleet),
            None => {
                (config.brokers, config.timing.backoff_cap) = ((0..SERVERS).map(address).collect(), SECOND / 5);
                None
            }
        };
        let options = if self.0.is_multiple_of(3) { options.namespace("shop") } else { options };
        let Some(fleet) = fleet else { return options };
        let options = options.bootstrap_from([address(fleet)]).roster_name(self.name(fleet));
        if self.0 % 4 == 3 { options.announce_keys(Keys::new([[fleet as u8; 32]]).unwrap()) } else { options }
    }

    fn name(&self, fleet: u32) -> String {
        if self.0 % 4 == 1 { format!("fleet{fleet}") } else { "imq-broker".into() }
    }

    // ---- servers ----

    pub(super) fn owner(&self, server: u32) -> Option<u32> {
        self.state().owners.get(&server).copied()
    }

    pub(super) fn set_owner(&self, server: u32, fleet: Option<u32>) {
        let mut state = self.state();
        state.owners.remove(&server);
        state.owners.extend(fleet.map(|fleet| (server, fleet)));
    }

    pub(super) fn members(&self, fleet: u32) -> Vec<u32> {
        (0..SERVERS).filter(|server| self.owner(*server) == Some(fleet)).collect()
    }

    /// Whether the server may be copied. It may not be afterwards.
    pub(super) fn claim_snapshot(&self, server: u32) -> bool {
        self.state().copied.insert(server)
    }

    // ---- messages ----

    /// Returns the body.
    pub(super) fn on_sending(&self, fleet: u32, random: u64) -> String {
        let body = format!("{fleet} {random}");
        self.state().unhandled.insert(body.clone(), None);
        body
    }

    pub(super) fn on_stored(&self, body: &str, at: Option<&Endpoint>) {
        self.state().unhandled.entry(body.into()).and_modify(|server| *server = at.cloned());
    }

    pub(super) fn on_data_lost(&self, server: u32) {
        self.state().unhandled.retain(|_, stored| stored.as_ref().is_some_and(|at| *at != address(server)));
    }

    pub(super) fn on_converged(&self) {
        self.state().active.clear();
    }

    // ---- oracles ----

    pub(super) fn on_handled(&self, fleet: u32, body: &str) {
        assert!(body.starts_with(&format!("{fleet} ")), "the message {body:?} has crossed to fleet {fleet}");
        self.state().unhandled.remove(body);
        self.state().active.insert(fleet);
    }

    pub(super) fn watch(&self, role: &'static str, fleet: u32, client: &Client) {
        self.state().clients.insert((role, fleet), client.clone());
    }

    /// Each client must use exactly its fleet's members.
    pub(super) fn wrong_views(&self) -> Vec<String> {
        let check = |((role, fleet), client): ((&str, u32), Client)| {
            let used: BTreeSet<_> =
                client.fleet().iter().filter(|it| !it.leaving).map(|it| (it.address.clone(), it.ready)).collect();
            let members: BTreeSet<_> = self.members(fleet).into_iter().map(|server| (address(server), true)).collect();
            (used != members)
                .then(|| format!("{role} {fleet} has not converged: it has {used:?} instead of {members:?}"))
        };
        let clients = self.state().clients.clone();
        clients.into_iter().filter_map(check).collect()
    }

    /// Each copy must list exactly the members as up. A merge would have brought the other fleet's bootstrap server.
    pub(super) fn wrong_roster(&self, server: u32, roster: &[String]) -> Option<String> {
        let fleet = self.owner(server)?;
        let field = |server| format!("@{} {}", address(server), self.name(fleet));
        let up: BTreeSet<String> =
            roster.chunks(2).filter(|it| it[1].contains(" up ")).map(|it| it[0].clone()).collect();
        let members: BTreeSet<String> = self.members(fleet).into_iter().map(field).collect();
        let has_crossed = roster.iter().any(|field| field.starts_with(&format!("@{} ", address(1 - fleet))));
        let crossed = has_crossed.then(|| format!("a listing has crossed to server {server}: {roster:?}"));
        crossed
            .or((up != members).then(|| format!("the roster on server {server} lists {up:?} instead of {members:?}")))
    }

    pub(super) fn stranded(&self) -> Option<String> {
        let state = self.state();
        let servers: Vec<&Endpoint> = state.unhandled.values().flatten().collect();
        let is_idle = (state.active.len() < FLEETS.len()).then(|| "a fleet has handled no message".into());
        (!servers.is_empty()).then(|| format!("messages are stranded on {servers:?}")).or(is_idle)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.1.lock().unwrap()
    }
}
