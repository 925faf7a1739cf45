//! Tracks how long a service and a broker have been undisturbed. Time limits count only such time.

use std::collections::BTreeSet;

use crate::dense::Dense;
use crate::plan::{Plan, Trouble};
use crate::seen::{Host, Line, Seen, What, Word};
use crate::world;

/// The time of the last disturbance of each host and pair.
#[derive(Debug)]
pub(crate) struct Quiet {
    /// The faults that are active.
    active: BTreeSet<u32>,
    everywhere: u64,
    brokers: Vec<u64>,
    services: Vec<u64>,
    /// By service and broker.
    pairs: Vec<Vec<u64>>,
    /// Every open connection. `links` groups them by service.
    open: Dense<Link>,
    links: Vec<Links>,
}

#[derive(Debug, Default)]
struct Links {
    open: BTreeSet<Line>,
    /// The connections with commands that the socket has not accepted.
    unsent: BTreeSet<Line>,
    /// The connections that have carried a read.
    readers: BTreeSet<Line>,
    /// The last time at which the socket of a command connection was full.
    congested_at: u64,
}

#[derive(Clone, Copy, Debug)]
struct Link {
    broker: u32,
    connected: bool,
    /// The number of commands that the socket has not fully accepted.
    unsent: u32,
    /// The number of commands without a reply.
    unanswered: u32,
    /// Whether this is the command connection. Only its handshake sends `TIME`.
    commands: bool,
    /// The time of the last reply.
    answered: u64,
}

impl Link {
    fn new(broker: u32) -> Self {
        Self { broker, connected: false, unsent: 0, unanswered: 0, commands: false, answered: 0 }
    }
}

impl Quiet {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            active: BTreeSet::new(),
            everywhere: 0,
            brokers: vec![0; plan.brokers.len()],
            services: vec![0; plan.services.len()],
            pairs: vec![vec![0; plan.brokers.len()]; plan.services.len()],
            open: Dense::default(),
            links: plan.services.iter().map(|_| Links::default()).collect(),
        }
    }

    /// Returns the time since which the pair has been undisturbed, or `at` if a fault is active. Active faults that
    /// match `but` are ignored.
    pub(crate) fn since(&self, service: u32, broker: u32, at: u64, plan: &Plan, but: fn(&Trouble) -> bool) -> u64 {
        let disturbs = |fault: &u32| {
            let what = plan.faults.get(*fault as usize).map(|fault| &fault.what);
            what.is_some_and(|what| !but(what) && touches(what, service, broker))
        };
        if self.active.iter().any(disturbs) {
            return at;
        }
        let pair = self.pairs.get(service as usize).and_then(|pairs| pairs.get(broker as usize)).copied().unwrap_or(0);
        let broker = self.brokers.get(broker as usize).copied().unwrap_or(at);
        let service = self.services.get(service as usize).copied().unwrap_or(at);
        self.everywhere.max(pair).max(broker).max(service)
    }

    /// Whether the service has both a command connection and a read connection to the broker. Read connections alone
    /// are not enough, because they cannot claim.
    pub(crate) fn is_linked(&self, service: u32, broker: u32) -> bool {
        let lines = self.links.get(service as usize).into_iter().flat_map(|links| &links.open);
        let links = lines.filter_map(|line| self.open.get(line.0));
        let (mut commands, mut readers) = (0, 0);
        for link in links.filter(|link| link.connected && link.broker == broker) {
            *(if link.commands { &mut commands } else { &mut readers }) += 1;
        }
        commands > 0 && readers > 0
    }

    /// Returns the last time at which the socket of one of the service's command connections was full.
    pub(crate) fn congested_at(&self, service: u32) -> u64 {
        self.links.get(service as usize).map_or(0, |links| links.congested_at)
    }

    /// Returns each read connection without a command in progress: its service, its broker and the time of its last
    /// reply.
    pub(crate) fn idle_readers(&self) -> impl Iterator<Item = (u32, u32, u64)> {
        self.links.iter().zip(0u32..).flat_map(|(links, service)| {
            let readers = links.readers.iter().filter_map(|line| self.open.get(line.0));
            let idle = readers.filter(|link| link.connected && link.unanswered == 0);
            idle.map(move |link| (service, link.broker, link.answered))
        })
    }

    pub(crate) fn see(&mut self, seen: &Seen, plan: &Plan) {
        let at = seen.at;
        match (seen.host, &seen.what) {
            (Host::World, What::FaultBegins(fault)) => {
                self.disturb(*fault, at, plan);
                self.active.insert(*fault);
            }
            (Host::World, What::FaultEnds(fault)) => {
                self.disturb(*fault, at, plan);
                self.active.remove(fault);
            }
            (Host::Broker(broker), What::Up(_) | What::Down | What::Forgot(_)) => {
                if let Some(since) = self.brokers.get_mut(broker as usize) {
                    *since = at;
                }
            }
            (Host::Service(service), what) => self.see_service(service, at, what, plan),
            _ => {}
        }
    }

    fn see_service(&mut self, service: u32, at: u64, what: &What, plan: &Plan) {
        let Some(links) = self.links.get_mut(service as usize) else { return };
        let Some(pairs) = self.pairs.get_mut(service as usize) else { return };
        let mut disturb = |broker: u32| {
            if let Some(since) = pairs.get_mut(broker as usize) {
                *since = at;
            }
        };
        // A full socket delays every command on it.
        let congest = |link: &Link| {
            disturb(link.broker);
            if link.commands {
                links.congested_at = at;
            }
        };
        match what {
            What::Turn { .. } => links.unsent.iter().filter_map(|line| self.open.get(line.0)).for_each(congest),
            What::Stuck(line) => self.open.get(line.0).into_iter().for_each(congest),
            What::Born(_) | What::Died(_) | What::Paused | What::Resumed | What::Warned(_) => {
                if let Some(since) = self.services.get_mut(service as usize) {
                    *since = at;
                }
                if matches!(what, What::Died(_)) {
                    for line in std::mem::take(links).open {
                        self.open.remove(line.0);
                    }
                }
            }
            What::Dialled { line, to, .. } => {
                if let Some(broker) = world::broker_at(to, plan.brokers.len()) {
                    self.open.insert(line.0, Link::new(broker));
                    links.open.insert(*line);
                    disturb(broker);
                }
            }
            What::Connected(line) => {
                if let Some(link) = self.open.get_mut(line.0) {
                    link.connected = true;
                    disturb(link.broker);
                }
            }
            What::Wrote { line, command, .. } => {
                if let Some(link) = self.open.get_mut(line.0) {
                    link.unsent += 1;
                    link.unanswered += 1;
                    link.commands |= matches!(command, Word::Other("TIME"));
                    links.unsent.insert(*line);
                    if matches!(command, Word::ReadGroup | Word::Read) {
                        links.readers.insert(*line);
                    }
                }
            }
            What::Replied(line) => {
                if let Some(link) = self.open.get_mut(line.0) {
                    link.unanswered = link.unanswered.saturating_sub(1);
                    link.answered = at;
                }
            }
            What::Sent(line, commands) => {
                if let Some(link) = self.open.get_mut(line.0) {
                    link.unsent = link.unsent.saturating_sub(u32::try_from(*commands).unwrap_or(u32::MAX));
                    if link.unsent == 0 {
                        links.unsent.remove(line);
                    }
                }
            }
            What::Closed { line, .. } | What::HungUp(line) => {
                links.unsent.remove(line);
                links.readers.remove(line);
                links.open.remove(line);
                if let Some(link) = self.open.remove(line.0) {
                    disturb(link.broker);
                }
            }
            What::Fleet { address, .. } => {
                if let Some(broker) = world::broker_at(address, plan.brokers.len()) {
                    disturb(broker);
                }
            }
            _ => {}
        }
    }

    fn disturb(&mut self, fault: u32, at: u64, plan: &Plan) {
        let Some(what) = plan.faults.get(fault as usize).map(|fault| &fault.what) else { return };
        if is_everywhere(what) {
            self.everywhere = at;
        }
        for (since, broker) in self.brokers.iter_mut().zip(0u32..) {
            if of_broker(what) == Some(broker) {
                *since = at;
            }
        }
        for (since, service) in self.services.iter_mut().zip(0u32..) {
            if of_service(what) == Some(service) {
                *since = at;
            }
        }
        if let Trouble::Partition { services, brokers, .. } = what {
            for service in services {
                for broker in brokers {
                    let pairs = self.pairs.get_mut(*service as usize);
                    if let Some(since) = pairs.and_then(|pairs| pairs.get_mut(*broker as usize)) {
                        *since = at;
                    }
                }
            }
        }
    }
}

/// Whether an active fault affects the pair.
fn touches(what: &Trouble, service: u32, broker: u32) -> bool {
    match what {
        // These faults are instantaneous.
        Trouble::Reset { .. }
        | Trouble::ResetOne { .. }
        | Trouble::KillClients { .. }
        | Trouble::ScriptFlush { .. }
        | Trouble::FlushAll { .. }
        | Trouble::Trim { .. }
        | Trouble::BrokerStep { .. }
        | Trouble::ServiceStep { .. }
        | Trouble::ForgedDown { .. } => false,
        Trouble::Partition { services, brokers, .. } => services.contains(&service) && brokers.contains(&broker),
        what => is_everywhere(what) || of_broker(what) == Some(broker) || of_service(what) == Some(service),
    }
}

fn is_everywhere(what: &Trouble) -> bool {
    matches!(what, Trouble::Flood { .. } | Trouble::UdpLoss { .. })
}

fn of_broker(what: &Trouble) -> Option<u32> {
    match what {
        Trouble::BrokerCrash { broker, .. }
        | Trouble::BrokerStop { broker }
        | Trouble::BrokerPause { broker }
        | Trouble::BrokerSlow { broker, .. }
        | Trouble::BrokerLoading { broker }
        | Trouble::BrokerFull { broker }
        | Trouble::BrokerReplica { broker }
        | Trouble::BrokerMisconf { broker }
        | Trouble::BrokerCrowded { broker }
        | Trouble::BrokerDrain { broker }
        | Trouble::BrokerStep { broker, .. }
        | Trouble::ScriptFlush { broker }
        | Trouble::FlushAll { broker }
        | Trouble::Trim { broker, .. }
        | Trouble::KillClients { broker }
        | Trouble::Reset { broker, .. }
        | Trouble::ResetOne { broker, .. }
        | Trouble::AnnouncerSilent { broker }
        | Trouble::AnnouncerDown { broker }
        | Trouble::AnnouncerTwo { broker }
        | Trouble::AnnouncerInterval { broker, .. }
        | Trouble::ForgedDown { broker }
        | Trouble::Readdressed { broker } => Some(*broker),
        _ => None,
    }
}

fn of_service(what: &Trouble) -> Option<u32> {
    match what {
        Trouble::ServiceCrash { service, .. }
        | Trouble::ServiceStop { service, .. }
        | Trouble::ServicePause { service }
        | Trouble::ServiceStep { service, .. }
        | Trouble::Reset { service, .. }
        | Trouble::ResetOne { service, .. } => Some(*service),
        _ => None,
    }
}
