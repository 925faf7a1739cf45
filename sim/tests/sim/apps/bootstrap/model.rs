//! The true fleet, the settings of each process, and the oracles.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use flota_core::announce::{Keys, Transport};
use flota_core::config::{Announce, Endpoint};
use flota_core::driver::{Client, FleetEvent};
use flota_core::options::Options;
use flota_core::output::BrokerChange;

use super::SECOND;

/// The replica of broker `n` is the server `BROKERS + n`.
pub(super) const BROKERS: u32 = 6;
/// No process may use it: it lacks the signature, or is outside the allowed network.
const FORGED: &str = "10.9.9.9:6379";

pub(super) fn address(server: u32) -> Endpoint {
    format!("10.1.0.{server}:6379").parse().unwrap()
}

fn broker_at(at: &Endpoint) -> u32 {
    (0..2 * BROKERS).find(|server| address(*server) == *at).unwrap_or_else(|| panic!("a client uses {at}")) % BROKERS
}

#[derive(Clone)]
pub(super) struct Model(u64, Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The primary of each member.
    members: BTreeMap<u32, u32>,
    /// The server that new processes are given.
    bootstrap: Option<u32>,
    /// The brokers that may depart in this round, and the clients that may lose one.
    disturbed: BTreeSet<u32>,
    cut: BTreeSet<(String, u32)>,
    /// The brokers that have lost their data in this round.
    wiped: BTreeSet<u32>,
    clients: BTreeMap<String, Client>,
    /// The messages that were neither handled nor deleted by a fault, each with its broker once it is stored.
    unhandled: BTreeMap<String, Option<u32>>,
    handled: u32,
}

impl Model {
    pub(super) fn new(seed: u64) -> Self {
        Self(seed, Arc::new(Mutex::new(State { members: (0..3).map(|n| (n, n)).collect(), ..State::default() })))
    }

    pub(super) fn with_replicas(seed: u64) -> Self {
        Self::new(seed * 5 + 4)
    }

    pub(super) fn seed(&self) -> u64 {
        self.0
    }

    pub(super) fn has_replicas(&self) -> bool {
        self.0 % 5 == 4
    }

    pub(super) fn servers(&self) -> Range<u32> {
        0..if self.has_replicas() { 2 * BROKERS } else { BROKERS }
    }

    pub(super) fn options(&self, mut options: Options) -> Options {
        let config = options.config_mut();
        let service = config.service.clone().unwrap();
        let server: Option<u32> = service.strip_prefix("announcer-").map(|server| server.parse().unwrap());
        config.discovery = None;
        if let Some(advertise) = server.map(address) {
            (config.brokers, config.timing.backoff_cap) = (vec![advertise.clone()], SECOND);
            let (name, transport) = ("imq-broker".into(), Transport::Plain);
            config.announce = Some(Announce { name, advertise, interval: SECOND, to: Vec::new(), transport });
        }
        if service == "test" {
            (config.brokers, config.timing.backoff_cap) = (self.servers().map(address).collect(), SECOND);
        } else {
            // The first announcers start together, and name one broker or each other in a ring.
            let first = server.filter(|_| self.0 % 7 < 4).map_or(0, |server| (server + 1) % 3);
            options = options.bootstrap_from([address(self.state().bootstrap.unwrap_or(first))]);
        }
        let options = if self.0.is_multiple_of(3) { options.namespace("shop") } else { options };
        match self.0 % 2 {
            0 => options.announce_keys(Keys::new([[7; 32]]).unwrap()),
            _ => options.roster_allow(["10.1.0.0/16".parse().unwrap()]),
        }
    }

    pub(super) fn forged_entries(&self) -> [String; 4] {
        [format!("@{FORGED} imq-broker"), "9 up - -".into(), "store".into(), "9 member 10.9.9.8:1 1000 0 ".into()]
    }

    // ---- the fleet ----

    /// The primaries.
    pub(super) fn members(&self) -> Vec<u32> {
        self.state().members.values().copied().collect()
    }

    pub(super) fn primary(&self, broker: u32) -> u32 {
        self.state().members[&broker]
    }

    /// After a failover, that server is a replica.
    pub(super) fn choose_bootstrap_address(&self, broker: u32) {
        self.state().bootstrap = Some(broker);
    }

    pub(super) fn on_joined(&self, broker: u32) {
        self.state().members.insert(broker, broker);
    }

    /// Returns the broker's primary.
    pub(super) fn on_removed(&self, broker: u32) -> u32 {
        self.state().members.remove(&broker).unwrap()
    }

    /// Allows a broker to depart in this round. Returns `false` if it has a fault already.
    pub(super) fn disturb(&self, broker: u32) -> bool {
        self.state().disturbed.insert(broker)
    }

    pub(super) fn is_wiped_and_disturbed(&self, broker: u32) -> bool {
        let state = self.state();
        state.wiped.contains(&broker) && state.disturbed.contains(&broker)
    }

    /// Records a failover, if the broker can have one.
    pub(super) fn may_fail_over(&self, broker: u32) -> bool {
        let may = self.has_replicas() && self.primary(broker) == broker && self.disturb(broker);
        self.state().members.extend(may.then_some((broker, BROKERS + broker)));
        may
    }

    pub(super) fn on_cut(&self, client: String, broker: u32) {
        self.state().cut.insert((client, broker));
    }

    pub(super) fn on_converged(&self) {
        let mut state = self.state();
        (state.disturbed, state.cut, state.wiped, state.handled) = Default::default();
    }

    // ---- messages ----

    pub(super) fn on_sending(&self, body: &str) {
        self.state().unhandled.insert(body.into(), None);
    }

    pub(super) fn on_stored(&self, body: &str, at: &Endpoint) {
        self.state().unhandled.entry(body.into()).and_modify(|broker| *broker = Some(broker_at(at)));
    }

    pub(super) fn on_handled(&self, body: &str) {
        self.state().unhandled.remove(body);
        self.state().handled += 1;
    }

    pub(super) fn on_data_lost(&self, broker: u32) {
        self.state().wiped.insert(broker);
        self.state().unhandled.retain(|_, stored| stored.is_some_and(|stored| stored != broker));
    }

    // ---- oracles ----

    /// Fails as soon as the client uses a forged address, or drops a member that it can reach.
    pub(super) fn watch(&self, name: String, client: &Client) {
        self.state().clients.insert(name.clone(), client.clone());
        let (model, mut events, mut used) = (self.clone(), client.events(), BTreeSet::new());
        tokio::spawn(async move {
            while let Some(event) = events.next().await {
                let FleetEvent::Broker(event) = event else { continue };
                let (broker, state) = (broker_at(&event.address), model.state());
                let is_primary = state.members.get(&broker).is_some_and(|server| address(*server) == event.address);
                used.extend((event.change == BrokerChange::Ready).then(|| event.address.clone()));
                let has_reason = match event.change {
                    // A bootstrap server that is not listed yet begins as a departed member.
                    BrokerChange::Withdrawn => !used.contains(&event.address),
                    BrokerChange::Expired { .. } => state.cut.contains(&(name.clone(), broker)),
                    _ => true,
                };
                let is_right = has_reason || !is_primary || state.disturbed.contains(&broker);
                drop(state);
                assert!(is_right, "{name} removed a reachable broker: {event:?}");
            }
        });
    }

    /// Each client must use exactly the members.
    pub(super) fn wrong_views(&self) -> Vec<String> {
        let members: BTreeSet<Endpoint> = self.members().into_iter().map(address).collect();
        let check = |(name, client): (&String, &Client)| {
            let used =
                client.fleet().iter().filter(|it| !it.leaving).map(|it| (it.address.clone(), it.ready)).collect();
            let wanted: BTreeSet<_> = members.iter().map(|at| (at.clone(), true)).collect();
            (wanted != used).then(|| format!("{name} has not converged: it has {used:?} instead of {members:?}"))
        };
        self.state().clients.iter().filter_map(check).collect()
    }

    /// Each copy must list exactly the members as up.
    pub(super) fn wrong_roster(&self, server: u32, roster: &[String]) -> Option<String> {
        let up = roster.chunks(2).filter(|entry| entry[1].contains(" up ") && !entry[0].contains(FORGED));
        let up: BTreeSet<String> = up.map(|entry| entry[0].clone()).collect();
        let members: BTreeSet<String> =
            self.members().iter().map(|it| format!("@{} imq-broker", address(*it))).collect();
        (up != members).then(|| format!("the roster on server {server} lists {up:?} instead of {members:?}"))
    }

    pub(super) fn stranded(&self) -> Option<String> {
        let state = self.state();
        let brokers: Vec<u32> = state.unhandled.values().flatten().copied().collect();
        let is_idle = (state.handled == 0).then(|| "no message was handled".into());
        (!brokers.is_empty()).then(|| format!("messages are stranded on the brokers {brokers:?}")).or(is_idle)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.1.lock().unwrap()
    }
}
