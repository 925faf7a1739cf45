//! Connection limits (37) and shutdown (42).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::address::Address;
use super::{Oracle, Scene, Verdict};
use crate::dense::Dense;
use crate::seen::{Host, Seen, What};

#[derive(Default)]
pub(crate) struct Housekeeping {
    processes: Dense<Process>,
    /// The services that were asked to stop and are still running.
    stopping: BTreeSet<u32>,
    /// The earliest shutdown deadline.
    next_end: u64,
}

#[derive(Default)]
struct Process {
    /// For each address, the connection attempts of the last second, each with the connection limit at that time.
    dials: BTreeMap<Address, VecDeque<(u64, usize)>>,
    /// The same attempts in time order.
    dialled: VecDeque<(u64, Address)>,
    /// The time at which a subscription last ended. Its connections close at that same instant.
    ended_at: Option<u64>,
    stopping: Option<Stopping>,
    stopped: bool,
    /// Whether the turn in which the process stopped is over.
    silent: bool,
}

struct Stopping {
    since: u64,
    grace_us: u64,
    /// The shutdown deadline, which a pause extends.
    until: u64,
    /// Whether the process was paused when it was asked to stop. Its grace period then begins when it resumes.
    unheard: bool,
}

/// Returns the deadline of a shutdown that begins at `now`.
fn end_of(now: u64, grace_us: u64) -> u64 {
    now + (grace_us + LAST_WORDS_US) * (100 + DRIFT) / 100 + LATE_US
}

/// The flush timeout: the time after the grace period for the last settlements and for leaving groups.
const LAST_WORDS_US: u64 = 3_000_000;
/// The allowance for a late event loop.
const LATE_US: u64 = 250_000;
/// How much slower than simulated time a process's clock may run, in percent.
const DRIFT: u64 = 2;
/// The connection attempts allowed per second for each connection to an address. A fresh backoff makes five, and new
/// signs of life from the broker may add two, each of which restarts the backoff.
const DIALS: usize = 10;

impl Oracle for Housekeeping {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        if let Host::Service(service) = seen.host {
            self.see_service(service, &seen.what, scene, verdict);
        }
        if self.stopping.is_empty() || seen.at <= self.next_end {
            return;
        }
        self.next_end = u64::MAX;
        for service in &self.stopping {
            let paused = scene.ledger.services.get(*service as usize).is_some_and(|state| state.paused);
            if let Some(process) = self.processes.get(*service) {
                process.check_end(*service, paused, scene, verdict);
                let until = process.stopping.as_ref().map_or(u64::MAX, |stopping| stopping.until);
                self.next_end = self.next_end.min(until);
            }
        }
    }
}

impl Housekeeping {
    fn see_service(&mut self, service: u32, what: &What, scene: &Scene<'_>, verdict: &mut Verdict) {
        match what {
            What::Born(_) => {
                self.processes.insert(service, Process::default());
                self.stopping.remove(&service);
            }
            What::Died(_) => {
                self.processes.remove(service);
                self.stopping.remove(&service);
            }
            what => {
                let Some(process) = self.processes.get_mut(service) else { return };
                process.see(service, what, scene, verdict);
                match what {
                    What::Stopping { .. } => {
                        self.stopping.insert(service);
                        self.next_end = 0;
                    }
                    What::Stopped => drop(self.stopping.remove(&service)),
                    _ => {}
                }
            }
        }
    }
}

impl Process {
    fn see(&mut self, service: u32, what: &What, scene: &Scene<'_>, verdict: &mut Verdict) {
        match what {
            What::Dialled { to, .. } => self.dial(service, to.into(), scene, verdict),
            What::Unsubscribed(_) => self.ended_at = Some(scene.at),
            What::Stopping { grace_us } => {
                let unheard = scene.ledger.services.get(service as usize).is_some_and(|state| state.paused);
                let until = end_of(scene.at, *grace_us);
                self.stopping = Some(Stopping { since: scene.at, grace_us: *grace_us, until, unheard });
            }
            What::Resumed => {
                if let Some(stopping) = &mut self.stopping {
                    let from_now =
                        if stopping.unheard { end_of(scene.at, stopping.grace_us) } else { scene.at + LATE_US };
                    stopping.until = stopping.until.max(from_now);
                    stopping.unheard = false;
                }
            }
            What::Stopped => self.stop(service, scene, verdict),
            What::Turn { outputs, wait, .. } if self.stopped => {
                if wait.is_some() || (self.silent && *outputs > 0) {
                    verdict.fail(42, scene.at, Host::Service(service), || {
                        format!("the engine has stopped, but it produced {outputs} outputs and the deadline {wait:?}")
                    });
                }
                self.silent = true;
            }
            _ => {}
        }
    }

    fn dial(&mut self, service: u32, to: Address, scene: &Scene<'_>, verdict: &mut Verdict) {
        let open = scene.lines.to(service, to).count();
        // The connection of a subscription that ended at this instant may not be closed yet.
        let ending = usize::from(self.ended_at == Some(scene.at));
        let most = 1
            + usize::from(scene.plan.listens(service))
            + scene.plan.takers(service)
            + scene.ledger.hands.subscriptions(service)
            + usize::from(scene.ledger.has_replicas())
            + ending;
        if open > most {
            verdict.fail(37, scene.at, Host::Service(service), || {
                format!(
                    "{open} connections to {to} are open; the limit is {most}: one for commands and one for each \
                     subscription"
                )
            });
        }
        while self.dialled.front().is_some_and(|(at, _)| scene.at - at > 1_000_000) {
            let Some((_, long_ago)) = self.dialled.pop_front() else { break };
            if let Some(dials) = self.dials.get_mut(&long_ago) {
                dials.pop_front();
                if dials.is_empty() {
                    self.dials.remove(&long_ago);
                }
            }
        }
        self.dialled.push_back((scene.at, to));
        let dials = self.dials.entry(to).or_default();
        dials.push_back((scene.at, most));
        // Use the highest limit in the window, because subscriptions may have ended since they connected.
        let most = DIALS * dials.iter().map(|(_, most)| *most).max().unwrap_or(most);
        let count = dials.len();
        if count > most {
            verdict.fail(37, scene.at, Host::Service(service), || {
                format!("{count} connection attempts to {to} in one second; the backoff allows at most {most}")
            });
        }
    }

    fn stop(&mut self, service: u32, scene: &Scene<'_>, verdict: &mut Verdict) {
        self.stopped = true;
        let Some(stopping) = self.stopping.take() else { return };
        let passed = (scene.at - stopping.since) * (100 + DRIFT) / 100;
        if passed >= stopping.grace_us {
            return;
        }
        // The ledger has already ended the process's subscriptions, at this instant.
        let consumers = scene.ledger.hands.consumers().filter(|(who, _)| who.service == service);
        let ended: Vec<_> = consumers
            .filter(|(_, state)| state.ended == Some(scene.at) && !state.unsubscribing)
            .map(|(who, _)| who)
            .collect();
        let hand = scene.ledger.hands.iter().find(|hand| ended.contains(&hand.who) && hand.verdict.is_none());
        if let Some(hand) = hand {
            verdict.fail(42, scene.at, Host::Service(service), || {
                let (grace, spot) = (stopping.grace_us, &hand.spot);
                format!("the service stopped {passed} us into a grace period of {grace} us while {spot} was in flight")
            });
        }
    }

    fn check_end(&self, service: u32, paused: bool, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(stopping) = &self.stopping else { return };
        if scene.at > stopping.until && !paused && !self.stopped {
            let (since, until) = (stopping.since, stopping.until);
            verdict.fail(42, scene.at, Host::Service(service), || {
                format!(
                    "the shutdown began at {since} us and had to end by {until} us, but the service is still running"
                )
            });
        }
    }
}
