//! Invariant 74: although the disks of drained brokers are deleted, every group gets every confirmed message.
//!
//! A drained broker confirms no further send, and a replaced primary none after 3 s.
//!
//! A group is owed all messages, unless it was created after the first drain began and its topic has other groups: a drain
//! does not move what those have handled. Such a group is owed the messages that were sent after its creation. Nor is a
//! group owed a message that retention deleted on a full server before that server knew the group.
//!
//! A failover may lose a send that `WAIT` did not confirm on every replica, but only if its producer reports that, or ends
//! before it can send the message again.

use std::collections::{BTreeMap, BTreeSet};

use flota_core::diagnostic::Diagnostic;

use super::super::copies::SLACK_US;
use super::super::hands::group_number;
use super::super::{ItemState, Oracle, Scene, Verdict};
use super::{drains, first_drain, has_fault, work};
use crate::broker::Change;
use crate::plan::{Plan, Planned, Trouble, Work};
use crate::seen::{Given, Host, Item, Operated, Seen, What};

/// How long after a demotion a producer may still be sending messages again, in microseconds.
const RESEND_US: u64 = 3_000_000;
/// How long a key waits at each draining broker before it moves to the next one, in microseconds.
const REHOME_US: u64 = 6_000_000;
/// The time in which a promoted replica is announced and services leave the old primary, in microseconds.
const LEAVE_US: u64 = 3_000_000;
/// A topic keeps acknowledged messages for longer than this, in microseconds.
const RETAINED_US: u64 = 50_000_000;
/// Stands in for the group of a list queue's consumers.
const LIST: u8 = u8::MAX;

#[derive(Default)]
pub(super) struct Retired {
    planned: Planned,
    /// When the drain of each broker succeeded.
    drained: BTreeMap<u32, u64>,
    /// The last promoted server of each broker, and the time of its promotion.
    promoted: BTreeMap<u32, (u32, u64)>,
    /// When each group first existed on a server, by topic name and group, except where a failover may have undone that.
    created: BTreeMap<(String, u8), u64>,
    /// The same for each broker.
    arrived: BTreeMap<(u32, String, u8), u64>,
    handled: BTreeSet<(Item, u8)>,
    /// The times at which services ended.
    ends: BTreeSet<(u32, u64)>,
    /// When each service last reported `sends_possibly_lost`. Reports are rate-limited, so one can come much later.
    reported: BTreeMap<u32, u64>,
}

impl Oracle for Retired {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        match (seen.host, &seen.what) {
            (_, What::Operated(Operated::Emptied(server))) => {
                self.drained.entry(self.planned.broker_of(*server)).or_insert(seen.at);
            }
            (_, What::Done { item, result: Ok(place) }) => {
                let mut stores = scene.ledger.items[item.0 as usize].stores.iter();
                if let Some(&(server, _, at)) = stores.rfind(|(server, ..)| place.broker == Some(*server))
                    && let Some(cause) = self.retirement(server, at, scene, verdict)
                {
                    verdict.fail(74, seen.at, seen.host, || format!("broker {server} confirmed {item} {cause}"));
                }
            }
            (Host::Service(service), What::Settled { hand, verdict: Given::Done, .. }) => {
                let hand = scene.ledger.hands.hand(service, *hand);
                self.handled.extend(hand.and_then(|hand| Some((hand.item?, hand.group))));
            }
            (_, What::Parted { verdict: Given::Done, .. }) => {
                self.handled.extend(scene.ledger.queues.parted().map(|mail| (mail.item, LIST)));
            }
            (Host::Service(service), What::Died(_) | What::Stopping { .. } | What::Stopped) => {
                self.ends.insert((service, seen.at));
            }
            (Host::Broker(server), What::Forgot(0)) => {
                verdict.mark("a replica was promoted");
                self.promoted.insert(self.planned.broker_of(server), (server, seen.at));
            }
            (Host::Broker(broker), What::Changed(change)) => {
                if let Change::Group { key, group, at: Some(_) } = &**change
                    && let Some((topic, _)) = scene.ledger.streams[&(broker, key.clone())].partition.clone()
                    && let Some(group) = group_number(group)
                    && !self.may_be_discarded(broker, seen.at)
                {
                    self.arrived.entry((self.planned.broker_of(broker), topic.clone(), group)).or_insert(seen.at);
                    self.created.entry((topic, group)).or_insert(seen.at);
                }
            }
            _ => {}
        }
    }

    fn on_diagnostic(&mut self, service: u32, diagnostic: &Diagnostic, scene: &Scene<'_>) {
        if diagnostic.code() == "sends_possibly_lost" {
            self.reported.insert(service, scene.at);
        }
    }

    fn end(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        let dead = scene.ledger.dead_letters();
        for (state, item) in scene.ledger.items.iter().zip((0u32..).map(Item)) {
            let (Some((sent, _)), Some((_, Ok(_))), Some(work)) = (state.accepted, &state.done, work(item, scene))
            else {
                continue;
            };
            // Invariant 75 checks that no message is skipped before it expires.
            let has_expired = work.expires_ms.is_some_and(|ms| sent + ms * 1_000 < scene.at + SLACK_US);
            let missed =
                readers(work, scene).into_iter().filter(|group| !self.has(item, *group, scene)).find(|group| {
                    !(verdict.exempts(has_expired, "exempt from 74: expired")
                        || verdict.exempts(dead.contains(&item), "exempt from 74: dead-lettered")
                        || verdict
                            .exempts(self.is_too_new(*group, work, sent, scene), "exempt from 74: group is too new")
                        || verdict
                            .exempts(self.may_be_trimmed(state, work, *group, scene), "exempt from 74: broker full"))
                });
            match missed {
                Some(_) if self.is_excused(item, state, scene) => verdict.mark("a failover lost a plain send"),
                Some(group) => verdict.fail(74, scene.at, Host::World, || {
                    let reader =
                        if group == LIST { "its queue".into() } else { format!("g{group} of t{}", work.topic) };
                    format!("{item} was confirmed, but never handled by {reader}; stored: {:?}", state.stores)
                }),
                None if has_expired || dead.contains(&item) => {}
                None if state.stores.iter().any(|(server, ..)| self.is_deleted(*server)) => {
                    verdict.mark("a message outlived its broker's disk");
                }
                None => {}
            }
        }
    }
}

impl Retired {
    pub(super) fn new(planned: &Planned) -> Self {
        Self { planned: planned.clone(), ..Self::default() }
    }

    /// Why a server should no longer have got a send at the true time `at`.
    fn retirement(&self, server: u32, at: u64, scene: &Scene<'_>, verdict: &mut Verdict) -> Option<&'static str> {
        let broker = self.planned.broker_of(server);
        if self.drained.get(&broker).is_some_and(|drained| at > *drained) {
            return Some("after its drain had succeeded");
        }
        let &(primary, since) = self.promoted.get(&broker)?;
        let is_of_primary = |what: &Trouble| what.clone().broker_mut().is_some_and(|server| *server == primary);
        (primary != server
            && at > since + LEAVE_US
            && !verdict.exempts(has_fault(since, at, scene, is_of_primary), "exempt from 74: successor has a fault"))
        .then_some("long after its replica had replaced it")
    }

    /// Whether a failover may discard a write to `server` at the true time `at`.
    fn may_be_discarded(&self, server: u32, at: u64) -> bool {
        let mut failovers = self.planned.failovers.iter();
        failovers.any(|failover| failover.broker == server && self.planned.at_risk(failover).contains(&at))
    }

    fn is_deleted(&self, server: u32) -> bool {
        self.drained.contains_key(&self.planned.broker_of(server))
    }

    /// Whether a group was created too late to be owed a message that was sent at the true time `sent`.
    fn is_too_new(&self, group: u8, work: &Work, sent: u64, scene: &Scene<'_>) -> bool {
        let latest = first_drain(scene).clamp(sent, sent + RETAINED_US);
        readers(work, scene).len() > 1
            && self.created.get(&(Plan::topic(work.topic), group)).is_none_or(|at| *at >= latest)
    }

    /// Whether a message's broker was full after storing it and before it knew a group. A full server does not keep
    /// the messages that all its groups have acknowledged.
    fn may_be_trimmed(&self, state: &ItemState, work: &Work, group: u8, scene: &Scene<'_>) -> bool {
        let (Some(&(server, _, stored)), topic) = (state.stores.first(), Plan::topic(work.topic)) else { return false };
        let broker = self.planned.broker_of(server);
        let arrived = self.arrived.get(&(broker, topic.clone(), group)).copied().unwrap_or(scene.at);
        let is_full = |what: &Trouble| matches!(what, Trouble::BrokerFull { broker: full } if self.planned.broker_of(*full) == broker);
        let has_other =
            self.arrived.range((broker, topic.clone(), 0)..=(broker, topic.clone(), LIST)).any(|(_, at)| *at < arrived);
        has_other && arrived > stored && has_fault(stored, arrived, scene, is_full)
    }

    /// Whether a group has handled a message, or another one with its idempotency key.
    fn has(&self, item: Item, group: u8, scene: &Scene<'_>) -> bool {
        let key = |item| work(item, scene).and_then(Planned::idempotency_key);
        self.handled.contains(&(item, group))
            || key(item).is_some() && self.handled.iter().any(|(other, by)| *by == group && key(*other) == key(item))
    }

    fn is_excused(&self, item: Item, state: &ItemState, scene: &Scene<'_>) -> bool {
        let Some(&(server, _, stored)) = state.stores.last() else { return false };
        let Some(pair) = self.planned.pair_of(server) else { return false };
        // The promise is that of the broker that confirmed the send. A resend may have gone to another one.
        let confirmed_by = state.done.as_ref().and_then(|(_, result)| result.as_ref().ok()?.broker);
        let confirming = confirmed_by.and_then(|server| self.planned.pair_of(server)).unwrap_or(pair);
        if scene.ledger.is_replicated(item, scene.plan) && !confirming.has_second {
            return false;
        }
        let is_keyed = work(item, scene).is_some_and(|work| work.key.is_some());
        let resend_us = RESEND_US + if is_keyed { REHOME_US * drains(scene).count() as u64 } else { 0 };
        let failovers = self.planned.failovers.iter().filter(|failover| failover.broker == pair.broker);
        failovers.map(|failover| self.planned.at_risk(failover)).filter(|risk| risk.contains(&stored)).any(|risk| {
            self.reported.get(&state.service).is_some_and(|at| *at > stored)
                || self.ends.range((state.service, stored)..=(state.service, risk.end() + resend_us)).next().is_some()
        })
    }
}

/// The groups that read a message's topic or queue.
fn readers(work: &Work, scene: &Scene<'_>) -> BTreeSet<u8> {
    let services = scene.plan.services.iter();
    if work.list {
        return services.flat_map(|service| &service.takes).map(|_| LIST).collect();
    }
    services.flat_map(|service| &service.consumes).filter(|of| of.topic == work.topic).map(|of| of.group).collect()
}
