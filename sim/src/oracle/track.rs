//! What several oracles follow: what is unanswered on each connection, and what a service's events say of its brokers.

use std::collections::{BTreeMap, BTreeSet};

use flota_core::id::{BrokerId, Id};
use flota_core::output::{BrokerChange, UnreadyReason};

use super::address::Address;
use crate::clock::HostClock;
use crate::dense::Dense;
use crate::fleeting::Fleeting;
use crate::plan::Plan;
use crate::seen::{Host, Line, Seen, What, Word};

/// How much later than its time something may happen, in microseconds of the service's own clock: a turn takes in what
/// arrives within a moment before it looks at what is due.
pub(super) const TURN_US: u64 = 1_000;
/// For so long after it goes on a process may not have looked at what is due: what has arrived meanwhile comes first.
pub(super) const RESUMED_US: u64 = 2 * TURN_US;

/// A service's monotonic clock at a true time, in microseconds; differences are what counts.
pub(super) fn mono_us(plan: &Plan, service: u32, at: u64) -> u64 {
    let rate = plan.services.get(service as usize).map_or(0, |service| service.rate_ppm);
    HostClock::new(rate, 0, 0).now(at).mono.0
}

/// Microseconds as seconds, for people.
pub(super) fn seconds(us: u64) -> String {
    format!("{}.{:03} s", us / 1_000_000, us / 1_000 % 1_000)
}

/// Names the command that a broker is executing, for a violation message.
pub(super) fn command_name(command: Option<Word>) -> String {
    command.map_or_else(|| "no command".to_string(), |command| command.to_string())
}

/// The connections of all services, and what the last observation meant for them.
#[derive(Default)]
pub(crate) struct Lines {
    /// Those that are open.
    open: Dense<Wire>,
    services: Vec<Wires>,
    fleets: Vec<Members>,
    news: News,
    /// The last observation changed the fleet of its service.
    fleet_changed: bool,
    /// Before it, some broker could be sent to.
    was_able: bool,
    /// Those that their services have given up: what was written there may still be executed.
    given_up: Dense<()>,
    /// Whose each connection is, or was.
    dialled: Dense<u32>,
}

/// The open connections of one service.
#[derive(Default)]
struct Wires {
    /// By address.
    to: BTreeSet<(Address, Line)>,
    /// What was answered within the turn that is not over yet.
    fresh: Vec<(Line, Word)>,
    /// Half of what a connection may have without an answer, and those that have more.
    half: usize,
    busy: BTreeSet<Line>,
}

/// One connection, seen from the service.
#[derive(Debug)]
pub(crate) struct Wire {
    pub(super) to: Address,
    /// The dial has succeeded.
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
    /// It is gone, with what was unanswered.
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

    /// What the last observation meant.
    pub(super) fn news(&self) -> &News {
        &self.news
    }

    /// The fleet of a service's process, by what it told its application.
    pub(super) fn fleet(&self, service: u32) -> Option<&Members> {
        self.fleets.get(service as usize)
    }

    /// Whose connection it is, or was.
    pub(super) fn service_of(&self, line: Line) -> Option<u32> {
        self.dialled.get(line.0).copied()
    }

    /// Whether the last observation changed the fleet of its service.
    pub(super) fn fleet_changed(&self) -> bool {
        self.fleet_changed
    }

    /// Whether some broker could be sent to before the last observation of a service, or can be since.
    pub(super) fn is_or_was_able(&self, service: u32) -> bool {
        self.was_able || self.fleet(service).is_some_and(Members::is_any_able)
    }

    /// Whether a connection was given up by its service: whatever is executed for it, nobody hears of it.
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

    /// Whether no connection of a service has more without an answer than half of what it may have.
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
                // An engine that gave the connection up earlier in this turn ignored what was still answered on it.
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

/// The fleet of one process, by what it told its application.
#[derive(Debug, Default)]
pub(crate) struct Members {
    all: BTreeMap<BrokerId, Standing>,
    at: BTreeSet<(Address, BrokerId)>,
    /// How many may be sent to.
    able: usize,
}

/// A broker, by what the service told about it.
#[derive(Clone, Debug)]
pub(crate) struct Standing {
    pub(super) address: Address,
    pub(super) ready: bool,
    /// It said goodbye, or was silent for too long.
    pub(super) leaving: bool,
    /// Its memory was full when that was last known: a new connection says nothing about it.
    pub(super) full: bool,
    /// It was being emptied when that was last known.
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
            // If nothing may be sent there for another reason, that is said next.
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

    /// Those that may be sent to.
    pub(super) fn able(&self) -> impl Iterator<Item = &Standing> {
        self.all.values().filter(|standing| standing.is_able())
    }

    /// Whether any may be sent to.
    pub(super) fn is_any_able(&self) -> bool {
        self.able > 0
    }

    /// Where a member is.
    pub(super) fn address(&self, id: BrokerId) -> Option<Address> {
        self.all.get(&id).map(|standing| standing.address)
    }

    /// Those at an address: one, except in the moment in which one gives way to another.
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

    /// Whether sends go there.
    pub(super) fn is_able(&self) -> bool {
        self.ready && !self.leaving && !self.full && !self.draining
    }
}
