//! State that several oracles share: the unanswered commands of each connection, and each service's view of its
//! brokers.

use std::collections::{BTreeMap, BTreeSet};

use flota_core::id::{BrokerId, Id};
use flota_core::output::{BrokerChange, UnreadyReason};

use super::address::Address;
use crate::clock::HostClock;
use crate::dense::Dense;
use crate::fleeting::Fleeting;
use crate::plan::Plan;
use crate::seen::{Host, Line, Seen, What, Word};

/// How late a timer may fire, in microseconds on the service's clock. A turn collects inputs briefly before it checks
/// timers.
pub(super) const TURN_US: u64 = 1_000;
/// How long after resuming a process may not have checked its timers, because it first handles the inputs that arrived
/// meanwhile.
pub(super) const RESUMED_US: u64 = 2 * TURN_US;

/// Returns a service's monotonic clock at a simulated time, in microseconds. Only differences are meaningful.
pub(super) fn mono_us(plan: &Plan, service: u32, at: u64) -> u64 {
    let rate = plan.services.get(service as usize).map_or(0, |service| service.rate_ppm);
    HostClock::new(rate, 0, 0).now(at).mono.0
}

/// Formats microseconds as seconds.
pub(super) fn seconds(us: u64) -> String {
    format!("{}.{:03} s", us / 1_000_000, us / 1_000 % 1_000)
}

/// Names the command that a broker is executing, for a violation message.
pub(super) fn command_name(command: Option<Word>) -> String {
    command.map_or_else(|| "no command".to_string(), |command| command.to_string())
}

/// The connections of all services, and the effect of the last observation on them.
#[derive(Default)]
pub(crate) struct Lines {
    /// The open connections.
    open: Dense<Wire>,
    services: Vec<Wires>,
    fleets: Vec<Members>,
    news: News,
    /// The last observation changed the fleet of its service.
    fleet_changed: bool,
    /// Whether any broker could take sends before the last observation.
    was_able: bool,
    /// The connections that their services have closed. A broker may still execute commands that were written to them.
    given_up: Dense<()>,
    /// The service that opened each connection.
    dialled: Dense<u32>,
}

/// The open connections of one service.
#[derive(Default)]
struct Wires {
    /// By address.
    to: BTreeSet<(Address, Line)>,
    /// The commands answered in the current turn.
    fresh: Vec<(Line, Word)>,
    /// Half of the pipeline limit. `busy` has the connections with more unanswered commands than that.
    half: usize,
    busy: BTreeSet<Line>,
}

/// One connection, seen from the service.
#[derive(Debug)]
pub(crate) struct Wire {
    pub(super) to: Address,
    /// Whether the connection is established.
    pub(super) connected: bool,
    /// Commands without an answer, oldest first.
    pub(super) unanswered: Fleeting<Word>,
}

/// What an observation means for a connection.
#[derive(Debug, Default)]
pub(crate) enum News {
    #[default]
    Nothing,
    /// A command was written.
    Wrote(Line, Word),
    /// The oldest unanswered command was answered.
    Answered(Line, Word),
    /// The connection closed. Includes its unanswered commands.
    Gone(Wire),
}

impl Lines {
    pub(super) fn new(plan: &Plan) -> Self {
        let half = plan.knobs.pipeline as usize / 2;
        Self {
            services: plan.services.iter().map(|_| Wires { half, ..Wires::default() }).collect(),
            fleets: plan.services.iter().map(|_| Members::default()).collect(),
            ..Self::default()
        }
    }

    pub(super) fn see(&mut self, seen: &Seen) {
        self.fleet_changed = false;
        let Host::Service(service) = seen.host else {
            self.news = News::Nothing;
            return;
        };
        if let Some(members) = self.fleets.get_mut(service as usize) {
            self.was_able = members.is_any_able();
            self.fleet_changed = members.see(&seen.what);
        }
        if let What::Dialled { line, .. } = &seen.what {
            self.dialled.insert(line.0, service);
        }
        if let What::HungUp(line) | What::Closed { line, .. } = &seen.what {
            self.given_up.insert(line.0, ());
        }
        let wires = self.services.get_mut(service as usize);
        self.news = wires.map_or(News::Nothing, |wires| wires.see(&mut self.open, &seen.what));
    }

    /// Returns the effect of the last observation.
    pub(super) fn news(&self) -> &News {
        &self.news
    }

    /// Returns the fleet of a service's process, according to its events.
    pub(super) fn fleet(&self, service: u32) -> Option<&Members> {
        self.fleets.get(service as usize)
    }

    /// Returns the service that opened a connection.
    pub(super) fn service_of(&self, line: Line) -> Option<u32> {
        self.dialled.get(line.0).copied()
    }

    /// Whether the last observation changed the fleet of its service.
    pub(super) fn fleet_changed(&self) -> bool {
        self.fleet_changed
    }

    /// Whether any broker could take the service's sends just before or after the last observation.
    pub(super) fn is_or_was_able(&self, service: u32) -> bool {
        self.was_able || self.fleet(service).is_some_and(Members::is_any_able)
    }

    /// Whether the service has closed a connection, so that replies on it are lost.
    pub(super) fn is_given_up(&self, line: Line) -> bool {
        self.given_up.get(line.0).is_some()
    }

    /// A connection, while it is open.
    pub(super) fn get(&self, line: Line) -> Option<&Wire> {
        self.open.get(line.0)
    }

    /// The open connections of a service.
    pub(super) fn of(&self, service: u32) -> impl Iterator<Item = &Wire> {
        let lines = self.services.get(service as usize).into_iter().flat_map(|wires| &wires.to);
        lines.filter_map(|(_, line)| self.get(*line))
    }

    /// Whether every connection of a service is at or below half of its pipeline limit.
    pub(super) fn are_drained(&self, service: u32) -> bool {
        self.services.get(service as usize).is_none_or(|wires| wires.busy.is_empty())
    }

    /// The open connections of a service to an address.
    pub(super) fn to(&self, service: u32, to: Address) -> impl Iterator<Item = &Wire> {
        let there = (to, Line(0))..=(to, Line(u32::MAX));
        let lines =
            self.services.get(service as usize).into_iter().flat_map(move |wires| wires.to.range(there.clone()));
        lines.filter_map(|(_, line)| self.get(*line))
    }
}

impl Wires {
    fn see(&mut self, open: &mut Dense<Wire>, what: &What) -> News {
        match what {
            What::Born(_) | What::Died(_) => {
                for (_, line) in &self.to {
                    open.remove(line.0);
                }
                *self = Self { half: self.half, ..Self::default() };
                News::Nothing
            }
            What::Dialled { line, to, .. } => {
                let to = Address::from(to);
                open.insert(line.0, Wire { to, connected: false, unanswered: Fleeting::default() });
                self.to.insert((to, *line));
                News::Nothing
            }
            What::Connected(line) => {
                if let Some(wire) = open.get_mut(line.0) {
                    wire.connected = true;
                }
                News::Nothing
            }
            What::Wrote { line, command, .. } => {
                if let Some(wire) = open.get_mut(line.0) {
                    wire.unanswered.push_back(*command);
                    if wire.unanswered.len() > self.half {
                        self.busy.insert(*line);
                    }
                }
                News::Wrote(*line, *command)
            }
            What::Replied(line) => {
                let Some(wire) = open.get_mut(line.0) else { return News::Nothing };
                let Some(word) = wire.unanswered.pop_front() else { return News::Nothing };
                if wire.unanswered.len() <= self.half {
                    self.busy.remove(line);
                }
                self.fresh.push((*line, word));
                News::Answered(*line, word)
            }
            What::Turn { .. } => {
                self.fresh.clear();
                News::Nothing
            }
            What::Closed { line, .. } => self.remove(open, *line).map_or(News::Nothing, News::Gone),
            What::HungUp(line) => {
                let Some(mut wire) = self.remove(open, *line) else { return News::Nothing };
                // An engine that closed the connection earlier in this turn ignored the later replies on it.
                for (_, word) in self.fresh.iter().rev().filter(|(answered, _)| answered == line) {
                    wire.unanswered.push_front(*word);
                }
                News::Gone(wire)
            }
            _ => News::Nothing,
        }
    }

    fn remove(&mut self, open: &mut Dense<Wire>, line: Line) -> Option<Wire> {
        let wire = open.remove(line.0)?;
        self.busy.remove(&line);
        self.to.remove(&(wire.to, line));
        Some(wire)
    }
}

/// The fleet of one process, according to its events.
#[derive(Debug, Default)]
pub(crate) struct Members {
    all: BTreeMap<BrokerId, Standing>,
    at: BTreeSet<(Address, BrokerId)>,
    /// The number of members that can take sends.
    able: usize,
}

/// A broker's state, according to the service's events.
#[derive(Clone, Debug)]
pub(crate) struct Standing {
    pub(super) address: Address,
    pub(super) ready: bool,
    /// Whether it has withdrawn or expired.
    pub(super) leaving: bool,
    /// Whether its memory was last known to be full. A new connection does not clear this.
    pub(super) full: bool,
    /// Whether it was last known to be draining.
    pub(super) draining: bool,
}

impl Members {
    /// Whether the observation changed anything.
    pub(super) fn see(&mut self, what: &What) -> bool {
        match what {
            What::Born(_) | What::Died(_) | What::Stopped => {
                *self = Self::default();
                true
            }
            What::Fleet { id, address, change } => {
                self.change(*id, address.into(), change);
                true
            }
            _ => false,
        }
    }

    fn change(&mut self, id: BrokerId, address: Address, change: &BrokerChange) {
        let known = self.all.remove(&id);
        if let Some(known) = &known {
            self.able -= usize::from(known.is_able());
            self.at.remove(&(known.address, id));
        }
        if *change == BrokerChange::Forgotten {
            return;
        }
        let mut standing = known.unwrap_or_else(|| Standing::new(address));
        standing.address = address;
        match change {
            BrokerChange::Announced => standing.leaving = false,
            // If the broker is still full or draining, another event follows.
            BrokerChange::Ready => (standing.ready, standing.full, standing.draining) = (true, false, false),
            BrokerChange::Unready(why) if why.reason == UnreadyReason::Oom => standing.full = true,
            BrokerChange::Unready(why) if why.reason == UnreadyReason::Draining => standing.draining = true,
            BrokerChange::Unready(_) => standing.ready = false,
            BrokerChange::Withdrawn | BrokerChange::Expired { .. } => standing.leaving = true,
            BrokerChange::Restarted | BrokerChange::Forgotten => {}
        }
        self.able += usize::from(standing.is_able());
        self.at.insert((address, id));
        self.all.insert(id, standing);
    }

    /// Returns the members that can take sends.
    pub(super) fn able(&self) -> impl Iterator<Item = &Standing> {
        self.all.values().filter(|standing| standing.is_able())
    }

    /// Whether any member can take sends.
    pub(super) fn is_any_able(&self) -> bool {
        self.able > 0
    }

    /// Returns a member's address.
    pub(super) fn address(&self, id: BrokerId) -> Option<Address> {
        self.all.get(&id).map(|standing| standing.address)
    }

    /// Returns the members at an address. There is only one, except at the instant when one replaces another.
    pub(super) fn at(&self, address: Address) -> impl Iterator<Item = &Standing> {
        let ids = [BrokerId::from_parts(0, 0), BrokerId::from_parts(u32::MAX, u32::MAX)];
        let [first, last] = ids.map(|id| (address, id));
        self.at.range(first..=last).filter_map(|(_, id)| self.all.get(id))
    }
}

impl Standing {
    fn new(address: Address) -> Self {
        Self { address, ready: false, leaving: false, full: false, draining: false }
    }

    /// Whether the broker can take sends.
    pub(super) fn is_able(&self) -> bool {
        self.ready && !self.leaving && !self.full && !self.draining
    }
}
