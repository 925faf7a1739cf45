//! Invariant 16: ready brokers get equal shares of one process's unkeyed sends, unless they fall behind.
//!
//! A broker that is behind may lose turns and make them up later. All other brokers are still compared exactly, and so
//! is that broker from the moment when it has caught up. Invariant 70 checks that a slow broker does lose its turns.

use std::collections::{BTreeMap, VecDeque};

use flota_core::router::apart;

/// A confirmation within this time is never late, in microseconds: 10 ms, less the error of a service's clock.
const PROMPT_US: u64 = 9_800;
/// A broker with at most this many more unconfirmed sends than the least loaded one is never overloaded.
const SLACK: usize = 4;
/// Replaces [`SLACK`] in a large fleet, where a turn is a run of messages.
const LARGE_SLACK: usize = 31;

/// The sends of one process, by the broker's index in the plan.
#[derive(Default)]
pub(super) struct Fairness {
    brokers: BTreeMap<u32, Share>,
    /// The broker of the previous unkeyed send.
    latest: Option<u32>,
    /// The fewest unconfirmed sends on any broker, at each turn of the last round.
    least_loads: VecDeque<usize>,
    /// The most unconfirmed sends with which a broker was not overloaded at the previous unkeyed send.
    limit: usize,
}

#[derive(Default)]
struct Share {
    /// When each unconfirmed send was accepted, keyed or not, in the order in which they were written.
    unconfirmed: VecDeque<u64>,
    /// The unconfirmed sends that were cancelled or have timed out. The producer no longer counts them as load.
    abandoned: Vec<u64>,
    /// The time of the last late confirmation, until a later send is confirmed promptly.
    late_at: Option<u64>,
    /// The most lost turns that the broker may still make up.
    owed: u64,
    /// When each unanswered registration was written.
    registrations: VecDeque<u64>,
    /// The sends that passed the broker while it had yet to answer a registration. They become `owed` if the reply is
    /// late or lost, or if the sends that waited for it show that the broker was behind.
    passed_while_asked: u64,
    /// The sends confirmed since then, before those that waited for the reply were written. They added to the load of those.
    ended_while_asked: usize,
    /// A registration was answered in this turn. The sends that waited for it are written when the turn ends.
    is_releasing: bool,
    /// The unkeyed sends since the count began, without those that may have made up for a lost turn.
    received: u64,
    /// All unkeyed sends since the count began, plus the turns that the broker may have lost.
    offered: u64,
}

/// A broker that is due a share.
#[derive(Clone, Copy)]
pub(super) struct Candidate {
    pub(super) broker: u32,
    /// Whether it has yet to answer a registration. Sends that wait for the reply cannot be observed.
    pub(super) is_asked: bool,
}

impl Fairness {
    /// Begins the count again. Lost turns are still owed.
    pub(super) fn restart_count(&mut self) {
        self.brokers.values_mut().for_each(|share| (share.received, share.offered) = (0, 0));
    }

    pub(super) fn on_written(&mut self, broker: u32, accepted_at: u64) {
        let share = self.brokers.entry(broker).or_default();
        share.unconfirmed.push_back(accepted_at);
        // The broker may make up its turns before it confirms the sends that waited for the registration.
        if share.registrations.is_empty() && share.unconfirmed.len() + share.ended_while_asked > self.limit {
            share.owed += std::mem::take(&mut share.passed_while_asked);
            share.ended_while_asked = 0;
        }
    }

    /// Records that a send has failed while its reply is outstanding.
    pub(super) fn on_abandoned(&mut self, broker: u32, accepted_at: u64) {
        self.brokers.entry(broker).or_default().abandoned.push(accepted_at);
    }

    /// Records the reply to a send, or the loss of its connection.
    pub(super) fn on_ended(&mut self, broker: u32, accepted_at: u64, now: u64) {
        let share = self.brokers.entry(broker).or_default();
        let is_late = now - accepted_at > PROMPT_US;
        if share.passed_while_asked > 0 && !is_late && (share.is_releasing || !share.registrations.is_empty()) {
            share.ended_while_asked += 1;
        } else {
            let passed = std::mem::take(&mut share.passed_while_asked);
            let load = share.unconfirmed.len() + std::mem::take(&mut share.ended_while_asked);
            share.owed += if is_late || load > self.limit { passed } else { 0 };
        }
        if let Some(at) = share.unconfirmed.iter().position(|other| *other == accepted_at) {
            share.unconfirmed.remove(at);
        }
        // Sends that were accepted together cannot be told apart, so the last of them counts as the abandoned one.
        if !share.abandoned.is_empty() && !share.unconfirmed.contains(&accepted_at) {
            share.abandoned.retain(|other| *other != accepted_at);
        }
        if is_late {
            share.late_at = Some(now);
        } else {
            share.late_at.take_if(|late_at| *late_at < accepted_at);
        }
    }

    pub(super) fn on_registration_written(&mut self, broker: u32, now: u64) {
        self.brokers.entry(broker).or_default().registrations.push_back(now);
    }

    /// Records the reply to a registration, or the loss of its connection. Sends that waited for a late or lost reply
    /// count as unconfirmed, although they may fail or go to another broker without ever being written to this one.
    pub(super) fn on_registration_ended(&mut self, broker: u32, is_lost: bool, now: u64) {
        let share = self.brokers.entry(broker).or_default();
        let is_late = share.registrations.pop_front().is_some_and(|written_at| now - written_at > PROMPT_US);
        share.is_releasing = !is_lost;
        if is_late || is_lost {
            share.owed += std::mem::take(&mut share.passed_while_asked);
            share.ended_while_asked = 0;
        }
    }

    /// Records the end of a turn in which a registration was answered.
    pub(super) fn on_released(&mut self) {
        self.brokers.values_mut().for_each(|share| share.is_releasing = false);
    }

    /// Records that an unkeyed send went to `to`. Call it before [`Self::on_written`].
    pub(super) fn on_routed(&mut self, to: u32, candidates: &[Candidate], now: u64) {
        let continues_turn = self.latest.replace(to) == Some(to);
        let behind = self.behind(candidates, continues_turn, now);
        if self.brokers.get(&to).is_some_and(|share| share.is_releasing) {
            // The send was routed before it waited for a registration, at loads that could not be observed.
            self.least_loads.iter_mut().take(1).for_each(|least| *least = 0);
        }
        let most = self.brokers.values().map(|share| share.offered).max().unwrap_or(0);
        let share = self.brokers.entry(to).or_default();
        let run = apart(candidates.len()) / 2;
        if behind.contains(&to) {
            share.offered = most;
        }
        share.offered += 1;
        let is_busy = !share.unconfirmed.is_empty() || candidates.iter().any(|of| of.broker == to && of.is_asked);
        if continues_turn && is_busy && share.owed > 0 {
            // If no other broker could have had a turn, this may be a regular one, and the lost turn is still owed.
            let keeps_up = |of: &Candidate| of.broker != to && !of.is_asked && !behind.contains(&of.broker);
            share.owed -= u64::from(candidates.iter().any(keeps_up));
        } else {
            share.received += 1;
        }
        let most = most.max(share.offered);
        for candidate in candidates.iter().filter(|candidate| candidate.broker != to || !continues_turn) {
            let is_behind = behind.contains(&candidate.broker);
            let share = self.brokers.entry(candidate.broker).or_default();
            if is_behind || candidate.is_asked {
                share.offered = most;
                if is_behind {
                    // In a large fleet, up to a run of rounds can pass between two sends.
                    share.owed = (share.owed + 1).max(run);
                } else {
                    share.passed_while_asked += 1;
                }
            }
        }
    }

    /// Records unkeyed sends that wait for a registration reply. They may never be written to the broker that they were routed
    /// to, but have cost the brokers that are behind now their turns.
    pub(super) fn on_unwritten(&mut self, sends: u64, candidates: &[Candidate], now: u64) {
        let behind = self.behind(candidates, true, now);
        for candidate in candidates {
            let share = self.brokers.entry(candidate.broker).or_default();
            if behind.contains(&candidate.broker) {
                share.owed += sends;
            } else if candidate.is_asked {
                share.passed_while_asked += sends;
            }
        }
    }

    /// The number of sends to `broker` that count against it.
    pub(super) fn received(&self, broker: u32) -> u64 {
        self.brokers.get(&broker).map_or(0, |share| share.received)
    }

    /// The number of sends that `broker` got, or would have got if it had kept up.
    pub(super) fn offered(&self, broker: u32) -> u64 {
        self.brokers.get(&broker).map_or(0, |share| share.offered)
    }

    /// The candidates that are late or overloaded.
    fn behind(&mut self, candidates: &[Candidate], continues_turn: bool, now: u64) -> Vec<u32> {
        let counted = |share: &Share| share.unconfirmed.len().saturating_sub(share.abandoned.len());
        let load = |broker| self.brokers.get(&broker).map_or(0, counted);
        let least = candidates.iter().map(|candidate| load(candidate.broker)).min().unwrap_or(0);
        // A producer may compare the loads only once per round.
        let least_in_round = self.least_loads.iter().copied().fold(least, usize::min);
        self.limit = least_in_round + if apart(candidates.len()) > 1 { LARGE_SLACK } else { SLACK };
        if !continues_turn {
            self.least_loads.push_front(least);
            self.least_loads.truncate(candidates.len());
        }
        let lags = |share: &Share| {
            share.late_at.is_some()
                || share.unconfirmed.len() > self.limit
                || share.unconfirmed.iter().any(|accepted_at| now - accepted_at > PROMPT_US)
        };
        candidates.iter().map(|of| of.broker).filter(|broker| self.brokers.get(broker).is_some_and(lags)).collect()
    }
}
