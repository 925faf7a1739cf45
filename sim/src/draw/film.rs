//! Records the states and message events of each host for the timeline.

use std::collections::{BTreeMap, BTreeSet};

use flota_core::id::BrokerId;
use flota_core::op::Settled;
use flota_core::output::BrokerChange;

use crate::broker::Change;
use crate::plan::Plan;
use crate::seen::{Given, Hand, Host, Phase, Seen, What};
use crate::world::broker_at;

/// The recording of a run.
pub(crate) struct Film {
    /// The start of each phase, in microseconds.
    pub(super) phases: Vec<(u64, Phase)>,
    pub(super) brokers: Vec<BrokerFilm>,
    pub(super) services: Vec<ServiceFilm>,
    /// The time of the latest observation.
    pub(super) end: u64,
    pub(super) labels: Labels,
    /// The start and the end of each period that the simulator skipped.
    pub(super) skips: Vec<(u64, u64)>,
}

/// Names that replace the plan's numbers. Each list is indexed like the plan's, and may be shorter.
#[derive(Default)]
pub(crate) struct Labels {
    pub(crate) brokers: Vec<String>,
    pub(crate) services: Vec<String>,
    pub(crate) faults: Vec<String>,
}

impl Labels {
    pub(super) fn broker(&self, index: usize) -> String {
        self.brokers.get(index).cloned().unwrap_or_else(|| format!("broker {index}"))
    }

    pub(super) fn service(&self, index: usize) -> String {
        self.services.get(index).cloned().unwrap_or_else(|| format!("service {index}"))
    }
}

#[derive(Default)]
pub(super) struct BrokerFilm {
    /// The time of each state change, and the new state.
    pub(super) states: Vec<(u64, State)>,
    pub(super) moments: Vec<(u64, Mark)>,
}

#[derive(Default)]
pub(super) struct ServiceFilm {
    pub(super) states: Vec<(u64, State)>,
    pub(super) moments: Vec<(u64, Mark)>,
    /// The changes in the service's view of each broker, by broker index.
    pub(super) views: BTreeMap<u32, Vec<(u64, View)>>,
    members: BTreeMap<BrokerId, u32>,
    /// Deliveries that the application settled as done and whose receipt has not arrived.
    handled: BTreeSet<Hand>,
    /// The number of brokers in the plan.
    brokers: usize,
}

/// The state of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Down,
    Up,
    Paused,
    Stopping,
}

/// A broker's state as one service sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum View {
    Unknown,
    Member,
    Ready,
}

/// An event in the life of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mark {
    /// A service sent a message, or a broker stored an entry.
    Sent,
    /// A message was delivered to the application, or a broker returned an entry to a consumer.
    Given,
    /// A message was handled and acknowledged.
    Acked,
    /// A handler requested a retry, or a pending entry was claimed on a broker.
    Retried,
    /// A handler rejected a message, or a broker stored a dead letter.
    Dead,
}

impl Film {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            phases: Vec::new(),
            brokers: plan.brokers.iter().map(|_| BrokerFilm::default()).collect(),
            services: plan.services.iter().map(|_| ServiceFilm::new(plan.brokers.len())).collect(),
            end: 0,
            labels: Labels::default(),
            skips: Vec::new(),
        }
    }

    /// Completes the recording of applications, whose message events the simulator sees only on the brokers. `marks` has
    /// the time and service of each event. Services without a label are not drawn.
    #[cfg(feature = "apps")]
    pub(crate) fn finish(
        &mut self,
        end: u64,
        labels: Labels,
        skips: Vec<(u64, u64)>,
        marks: impl Iterator<Item = (u64, u32, Mark)>,
    ) {
        self.services.truncate(labels.services.len());
        for (at, service, mark) in marks {
            self.services.get_mut(service as usize).into_iter().for_each(|film| film.moments.push((at, mark)));
        }
        (self.end, self.labels, self.skips) = (end, labels, skips);
    }

    /// Returns the time at which all faults healed.
    pub(super) fn healed_at(&self) -> Option<u64> {
        self.phases.iter().find(|(_, phase)| *phase == Phase::Liveness).map(|(at, _)| *at)
    }

    pub(crate) fn see(&mut self, seen: &Seen) {
        self.end = seen.at;
        match seen.host {
            Host::World => {
                if let What::Phase(phase) = seen.what {
                    self.phases.push((seen.at, phase));
                }
            }
            Host::Broker(broker) => {
                if let Some(film) = self.brokers.get_mut(broker as usize) {
                    film.see(seen);
                }
            }
            Host::Service(service) => {
                if let Some(film) = self.services.get_mut(service as usize) {
                    film.see(seen);
                }
            }
        }
    }
}

impl BrokerFilm {
    fn see(&mut self, seen: &Seen) {
        match &seen.what {
            What::Up(_) => self.states.push((seen.at, State::Up)),
            What::Down => self.states.push((seen.at, State::Down)),
            What::Changed(change) => {
                if let Some(mark) = mark_of(change) {
                    self.moments.push((seen.at, mark));
                }
            }
            _ => {}
        }
    }
}

fn mark_of(change: &Change) -> Option<Mark> {
    match change {
        Change::Added { key, .. } if key.ends_with(b":dlq") => Some(Mark::Dead),
        Change::Added { .. } => Some(Mark::Sent),
        Change::Pending { from: None, .. } => Some(Mark::Given),
        // Mostly the periodic renewal of a message in flight, which is not a claim.
        Change::Pending { from: Some(from), consumer, .. } if from == consumer => None,
        Change::Pending { from: Some(_), .. } => Some(Mark::Retried),
        Change::Acked { .. } => Some(Mark::Acked),
        _ => None,
    }
}

impl ServiceFilm {
    fn new(brokers: usize) -> Self {
        Self { brokers, ..Self::default() }
    }

    fn see(&mut self, seen: &Seen) {
        let at = seen.at;
        match &seen.what {
            What::Born(_) | What::Resumed => self.states.push((at, State::Up)),
            What::Died(_) | What::Stopped => {
                self.states.push((at, State::Down));
                self.forget(at);
            }
            What::Stopping { .. } => self.states.push((at, State::Stopping)),
            What::Paused => self.states.push((at, State::Paused)),
            What::Submitted { accepted: Ok(()), .. } => self.moments.push((at, Mark::Sent)),
            What::Delivered(_) => self.moments.push((at, Mark::Given)),
            What::Settled { hand, verdict: Given::Done, live: true } => {
                self.handled.insert(*hand);
            }
            What::Answered { hand, result } if self.handled.remove(hand) && *result == Settled::Ok => {
                self.moments.push((at, Mark::Acked));
            }
            What::Settled { verdict: Given::Retry, live: true, .. } => self.moments.push((at, Mark::Retried)),
            What::Settled { verdict: Given::Reject, live: true, .. } => self.moments.push((at, Mark::Dead)),
            What::Fleet { id, address, change } => {
                if let Some(broker) = broker_at(address, self.brokers) {
                    self.members.insert(*id, broker);
                }
                let Some(broker) = self.members.get(id).copied() else { return };
                let view = match change {
                    BrokerChange::Announced | BrokerChange::Unready(_) | BrokerChange::Restarted => View::Member,
                    BrokerChange::Ready => View::Ready,
                    BrokerChange::Withdrawn | BrokerChange::Expired { .. } | BrokerChange::Forgotten => View::Unknown,
                };
                self.views.entry(broker).or_default().push((at, view));
            }
            _ => {}
        }
    }

    /// Clears the view of the fleet when the process ends.
    fn forget(&mut self, at: u64) {
        self.members.clear();
        for views in self.views.values_mut() {
            if views.last().is_some_and(|(_, view)| *view != View::Unknown) {
                views.push((at, View::Unknown));
            }
        }
    }
}
