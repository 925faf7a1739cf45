//! Finds the fleet in the [roster](crate::roster), starting from the bootstrap addresses, and keeps its copies equal.
//!
//! The only operation is an *exchange*: read a server's copy, merge it, and write back what the server lacks. A client makes
//! one exchange per [`POLL`], with each connected member in turn. Other servers get a *visit* on a short connection: the
//! bootstrap addresses, and listed brokers that have expired. Parts of a fleet that share either therefore become one.
//!
//! An announcer connects to no member. It polls its own server, and visits all others: at once when it changes a listing, and
//! otherwise slowly.
//!
//! No copy is merged before the [`admission`] of its server, which keeps two fleets apart.
//!
//! Listings have no heartbeat, so no clock decides on membership. Each client expires the members that it cannot reach.

mod admission;
mod exchange;
mod own;
mod peer;
mod polls;
mod proof;
mod reports;
mod spread;
mod trust;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::time::Duration;

pub(crate) use self::admission::Admission;
use self::own::Own;
use self::peer::{Pace, Peer};
use self::polls::{POLL, Polls};
use self::proof::Proof;
use self::reports::Reports;
use self::spread::Spread;
use crate::announce::Keys;
use crate::config::Endpoint;
use crate::effect::{Cx, Effect, Standing, Timer};
use crate::id::BrokerId;
use crate::key::ROSTER;
use crate::mutant::Mutant;
use crate::options::Options;
use crate::output::Unready;
use crate::rng::{Purpose, Rng, Seed};
use crate::roster::{Listing, MAX_MEMBERS, Membership, State};
use crate::time::Mono;
use crate::timers::{TimerSlot, Timers};

/// The most concurrent visits.
const MAX_VISITS: usize = 128;
/// A client that has a broker makes one or two successful visits in this time. With its polls, that is under one command a
/// second.
const CLIENT_VISITS: Duration = Duration::from_secs(60);
/// An announcer makes one or two successful visits in this time.
const ANNOUNCER_VISITS: Duration = Duration::from_secs(3);
/// The longest pause between the visits to an address that fails, and between an announcer's visits to a bootstrap address.
const RETRY: Duration = Duration::from_secs(8);

/// A pass over all addresses may be postponed by this much for each of them, so that many failures share one pass.
const SLACK: Duration = Duration::from_micros(100);

pub(crate) struct Bootstrap {
    membership: Membership,
    /// The bootstrap addresses, each with the addresses of its host name.
    seeds: BTreeMap<Endpoint, Vec<Endpoint>>,
    /// Every address in `seeds` and `membership`.
    peers: BTreeMap<Endpoint, Peer>,
    polls: Polls,
    /// Present in an announcer.
    own: Option<Own>,
    spread: Spread,
    proof: Proof,
    /// The key of the namespace's roster. It is used where the ACL denies the shared one, or that is empty.
    confined_key: Option<String>,
    reports: Reports,
    repairs_from: Mono,
    /// The last input has only reported on a connection.
    may_postpone: bool,
    timer: TimerSlot,
    rng: Rng,
}

impl Bootstrap {
    pub(crate) fn new(options: &Options, prefix: Option<&str>, seed: Seed, timers: &mut Timers<Timer>) -> Self {
        Self {
            membership: Membership::new(options.roster_rules()),
            seeds: options.bootstrap_addresses().iter().map(|address| (address.clone(), Vec::new())).collect(),
            peers: BTreeMap::new(),
            polls: Polls::default(),
            own: options.config().announce.as_ref().map(|_| Own::default()),
            spread: Spread::default(),
            proof: Proof::default(),
            confined_key: prefix.map(|prefix| format!("{prefix}{ROSTER}")),
            reports: Reports::default(),
            repairs_from: Mono::default(),
            may_postpone: false,
            timer: timers.register(Timer::Roster),
            rng: Rng::new(seed, Purpose::Roster),
        }
    }

    pub(crate) fn set_keys(&mut self, keys: Keys) {
        self.membership.set_keys(keys);
        self.polls.read_in_full();
    }

    /// Sets the addresses of a bootstrap host name. Dials of the name itself may always reach the same one.
    pub(crate) fn on_resolved(&mut self, name: &Endpoint, addresses: &[SocketAddr]) {
        if let Some(known) = self.seeds.get_mut(name) {
            *known = addresses.iter().take(MAX_MEMBERS).copied().map(Endpoint::Ip).collect();
        }
    }

    /// The bootstrap address that is `address`, or that resolves to it.
    pub(crate) fn seed_of(&self, address: &Endpoint) -> Option<&Endpoint> {
        let by_name = || self.seeds.iter().find(|(_, resolved)| resolved.contains(address));
        self.seeds.get_key_value(address).or_else(by_name).map(|(seed, _)| seed)
    }

    /// How many replicas the roster lists for the broker at `address`. Counts do not say, so they give the greatest number.
    pub(crate) fn replicas_of(&self, address: &Endpoint) -> usize {
        match self.membership.listing(address).filter(|listing| !listing.state().has_departed()) {
            _ if self.own.is_some() || self.membership.state(address).is_none() => 0,
            Some(of) => {
                self.membership.listings().filter(|it| it.state() == State::Replica && it.store() == of.store()).count()
            }
            None => usize::MAX,
        }
    }

    pub(crate) fn on_ready(&mut self, broker: BrokerId, address: Endpoint, store: &str) {
        match &mut self.own {
            Some(own) => own.on_connected(store),
            None => self.peers.get_mut(&address).into_iter().for_each(Peer::on_answered),
        }
        self.polls.add(broker, address);
        self.may_postpone = true;
    }

    /// `address` is `None` if the engine has closed the connection for good.
    pub(crate) fn on_unready(&mut self, broker: BrokerId, address: Option<&Endpoint>, why: &Unready, now: Mono) {
        self.polls.remove(broker);
        self.may_postpone = true;
        if let Some(peer) = address.filter(|_| self.own.is_none()).and_then(|address| self.peers.get_mut(address)) {
            peer.on_disconnected(why, now);
        }
    }

    /// The fleet had no room for a listed address. It is offered again after its next visit.
    pub(crate) fn on_fleet_full(&mut self, address: &Endpoint, cx: &mut Cx<'_>) {
        self.peers.get_mut(address).into_iter().for_each(Peer::on_left_out);
        self.reports.on_fleet_full(address, cx);
    }

    /// Whether the first brokers are known, or no bootstrap address has provided any.
    pub(crate) fn has_started(&self) -> bool {
        let has_result = |seed| self.peers.get(seed).is_some_and(Peer::has_result);
        self.own.is_some() || !self.membership.is_empty() || self.seeds.keys().all(has_result)
    }

    /// Updates the fleet, and starts the exchanges that are due. Call it after every input, and when the timer fires.
    pub(crate) fn advance(&mut self, cx: &mut Cx<'_>) {
        let now = cx.now.mono;
        let soon = now + SLACK * u32::try_from(self.peers.len()).unwrap_or(u32::MAX);
        if core::mem::take(&mut self.may_postpone) {
            cx.timers.arm_no_later(self.timer, soon);
            return;
        }
        self.add_peers(now);
        let expiry = if self.own.is_none() { self.update_fleet(cx) } else { Mono::NEVER };
        let mut peers = core::mem::take(&mut self.peers);
        peers.retain(|at, peer| {
            peer.visit().is_some() || self.membership.state(at).is_some() || self.seed_of(at).is_some()
        });
        self.peers = peers;
        self.ask_witnesses(cx);
        let next = expiry.min(self.poll(cx)).min(self.start_visits(cx));
        cx.timers.arm(self.timer, next.max(soon));
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn owns_timer(&self, slot: TimerSlot) -> bool {
        self.timer == slot
    }

    fn add_peers(&mut self, now: Mono) {
        for address in self.seeds.keys().chain(self.seeds.values().flatten()).chain(self.membership.addresses()) {
            if self.peers.contains_key(address) {
                continue;
            }
            let is_doubtful = matches!(self.membership.state(address), Some(State::Lost | State::Drained));
            let mut peer = Peer::new(now);
            if is_doubtful || self.seeds.contains_key(address) {
                peer.hurry();
            } else if self.own.is_some() {
                peer.stagger(&mut self.rng);
                self.spread.add(address);
            }
            self.peers.insert(address.clone(), peer);
        }
    }

    /// Tells the fleet of each address whose standing has changed. Returns the time of the next expiry.
    fn update_fleet(&mut self, cx: &mut Cx<'_>) -> Mono {
        let (now, patience) = (cx.now.mono, cx.config.timing.grace.saturating_add(POLL));
        let (mut changes, mut next) = (Vec::new(), Mono::NEVER);
        for (address, peer) in &mut self.peers {
            let state = self.membership.state(address);
            let standing = match state {
                Some(State::Up | State::Lost) => Standing::Member,
                Some(State::Drained) => Standing::ReadOnly,
                // Clients with other bootstrap addresses do not read this server, so it gets messages only if there is no other.
                None if peer.is_unlisted() && self.membership.is_empty() => Standing::Member,
                None if peer.is_missing() && !self.membership.is_empty() => Standing::ReadOnly,
                Some(State::Replica | State::Down | State::Left) | None => Standing::Withdrawn,
            };
            let version =
                (state == Some(State::Up)).then(|| self.membership.listing(address).map_or(0, Listing::version));
            changes.extend(peer.update(standing, version, patience, now).map(|standing| (address.clone(), standing)));
            next = next.min(peer.expiry(patience));
        }
        // A process that sends one message uses the first broker that is ready, which is usually the first that it dials.
        if changes.len() > 1 {
            let first = self.rng.between(0, changes.len() as u64 - 1);
            changes.rotate_left(usize::try_from(first).unwrap_or(0));
        }
        // A host name may lead to a member. Of two addresses of one server, the fleet keeps the one that joined first.
        changes.sort_by_key(|(_, standing)| *standing == Standing::ReadOnly);
        changes.into_iter().for_each(|change| cx.effect(Effect::Listed(Box::new(change))));
        next
    }

    /// Polls the next broker if that is due. Returns the time of the next poll.
    fn poll(&mut self, cx: &mut Cx<'_>) -> Mono {
        let is_seed = |at: &Endpoint| self.own.is_some() || self.seeds.contains_key(at);
        let polled = self.polled().filter(|(_, at)| !cx.mutant(Mutant::OnlySeedsPolled) || is_seed(at));
        let brokers: Vec<BrokerId> = polled.map(|(broker, _)| broker).collect();
        if let Some((broker, tag)) = self.polls.next(&brokers, cx.now.mono) {
            self.send_read(broker, tag, cx);
        }
        self.polls.due()
    }

    /// The connected brokers whose copy is trusted. A broker that is merely announced is not among them, or a forged datagram
    /// could bring entries into the roster.
    fn polled(&self) -> impl Iterator<Item = (BrokerId, &Endpoint)> {
        self.polls.ready().filter(|(_, at)| match &self.own {
            Some(own) => own.address().is_some(),
            None => self.peers.get(at).is_some_and(Peer::is_member),
        })
    }

    /// Starts the visits that are due. Returns the time of the next one.
    fn start_visits(&mut self, cx: &mut Cx<'_>) -> Mono {
        let (now, is_cut_off) = (cx.now.mono, self.own.is_none() && self.polled().next().is_none());
        // Clients would take a server for a stranger if other copies listed it before its own does.
        if self.own.as_ref().is_some_and(Own::is_storing) && self.polled().next().is_some() {
            return Mono::NEVER;
        }
        let wanted = self.to_visit(is_cut_off, cx);
        for address in self.spread.next(&wanted, self.own.as_ref().and_then(Own::address)) {
            self.peers.get_mut(&address).into_iter().for_each(Peer::hurry);
        }
        let answering =
            wanted.iter().filter(|at| self.peers.get(at).is_some_and(|peer| peer.error().is_none())).count();
        let answering = u32::try_from(answering).unwrap_or(u32::MAX);
        let mut room = MAX_VISITS.saturating_sub(self.peers.values().filter(|peer| peer.visit().is_some()).count());
        let mut due = Vec::new();
        for address in wanted {
            let pace = match &self.own {
                Some(_) if self.seeds.contains_key(&address) => Pace { repeat: RETRY, retry: RETRY / 4 },
                Some(_) => Pace { repeat: ANNOUNCER_VISITS * answering, retry: RETRY },
                None if is_cut_off => Pace { repeat: POLL, retry: RETRY / 4 },
                None => Pace { repeat: CLIENT_VISITS * answering, retry: RETRY },
            };
            due.extend(self.peers.get(&address).map(|peer| (peer.next_visit(pace), address)));
        }
        due.retain(|(_, address)| !self.proof.is_asking(address));
        due.sort();
        for (at, address) in due {
            if at > now {
                return at;
            }
            let (tag, command) = self.read_store(self.polls.is_confined());
            let Some(peer) = self.peers.get_mut(&address).filter(|_| room > 0) else { break };
            room -= 1;
            peer.begin_visit(tag, &mut self.rng);
            cx.effect(Effect::Visit(Box::new((address, Some(command)))));
        }
        Mono::NEVER
    }

    /// The addresses that get visits, in order. `is_cut_off`: this is a client without a connected member.
    fn to_visit(&self, is_cut_off: bool, cx: &Cx<'_>) -> Vec<Endpoint> {
        // A withdrawn address may belong to another server by now, so it is the last resort.
        let has_no_seed = self.seeds.keys().all(|seed| self.peers.get(seed).is_some_and(|peer| peer.error().is_some()));
        let searches = is_cut_off || self.own.as_ref().is_some_and(|own| own.is_new(cx));
        // A broker that restarts without its data cannot find a fleet whose bootstrap addresses have died.
        let is_recent =
            |it: &Listing| Duration::from_millis(wall_ms(cx).abs_diff(it.version())) < cx.config.timing.forget;
        let is_wanted = |address: &Endpoint, peer: &Peer| match self.membership.state(address) {
            _ if peer.is_member() && !is_cut_off => false,
            _ if self.seed_of(address).is_some() => true,
            _ if self.own.as_ref().is_some_and(|own| own.is_at(address)) => false,
            Some(State::Up | State::Lost | State::Drained) => {
                self.own.is_some() || !cx.mutant(Mutant::ExpiredNotVisited)
            }
            Some(State::Replica) => self.own.is_some() || is_cut_off,
            Some(State::Down) => has_no_seed && (searches || self.membership.listing(address).is_some_and(is_recent)),
            Some(State::Left) | None => false,
        };
        self.peers
            .iter()
            .filter(|(address, peer)| is_wanted(address, peer))
            .map(|(address, _)| address.clone())
            .collect()
    }
}

fn wall_ms(cx: &Cx<'_>) -> u64 {
    cx.now.wall.as_micros() / 1_000
}
