//! Operator actions: draining a broker (62, 63) and pausing a group (64).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flota_core::reply::StreamId;

use super::hands::group_number;
use super::owners::partition_of;
use super::planned::has_fault;
use super::{Oracle, Scene, Verdict};
use crate::broker::{Change, Why};
use crate::plan::{Chore, Plan, Trouble};
use crate::seen::{Delivered, Given, Host, Item, Operated, Seen, What, Word};

/// The number of messages that a drain moves at once. One interruption may leave that many on two brokers.
const PAGE: u32 = 100;

#[derive(Default)]
pub(crate) struct Operating {
    /// The number of messages that a drain has copied but not yet removed from the source.
    at_both: u32,
    /// The messages that an operator has copied.
    copied: BTreeSet<Item>,
    /// The number of times that an operator crashed or lost a connection.
    interruptions: u32,
    /// The messages that each group has handled.
    handled: BTreeSet<(Item, u8)>,
    emptied: BTreeSet<u32>,
    /// Whether each group was created only after a drain, which does not move the messages that the others have handled.
    is_late: BTreeMap<u8, bool>,
    /// When each group was first created on each broker, by broker, topic and group.
    arrived: BTreeMap<(u32, u8, u8), u64>,
    /// The start of each pause, by topic and group.
    paused: BTreeMap<(u8, u8), u64>,
    /// The number of active faults. `troubled_at` is the end of the last one.
    faults: u32,
    troubled_at: u64,
    /// The last time at which a socket of each service was full, which delays its reads of the registry.
    congested_at: BTreeMap<u32, u64>,
}

impl Oracle for Operating {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        match (seen.host, &seen.what) {
            (Host::World, What::FaultBegins(_)) => self.faults += 1,
            (Host::World, What::FaultEnds(_)) => {
                self.faults = self.faults.saturating_sub(1);
                self.troubled_at = seen.at;
            }
            (Host::Service(service), What::Died(_) | What::HungUp(_) | What::Closed { .. })
                if is_operator(scene.plan, service) =>
            {
                self.interruptions += 1;
            }
            (Host::Service(service), What::Stuck(_)) => drop(self.congested_at.insert(service, seen.at)),
            (Host::Service(_), What::Operated(operated)) => self.operated(*operated, seen, scene, verdict),
            (Host::Service(service), What::Delivered(delivered)) => {
                self.judge_pause(service, delivered, seen, scene, verdict);
            }
            (Host::Service(service), What::Settled { hand, verdict: Given::Done, .. }) => {
                let hand = scene.ledger.hands.hand(service, *hand);
                self.handled.extend(hand.and_then(|hand| Some((hand.item?, hand.group))));
            }
            (Host::Broker(broker), What::Forgot(_)) if scene.ledger.planned().is_none() => {
                self.emptied.remove(&broker);
            }
            (Host::Broker(broker), What::Changed(change)) if !super::consumer::is_recovering(scene.ledger, broker) => {
                self.judge_emptied(broker, change, seen, scene, verdict);
                self.count(broker, change, seen, scene, verdict);
            }
            _ => {}
        }
    }

    fn late(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        let errands = scene.plan.services.iter().flat_map(|service| &service.errands);
        let broker_of = |server| scene.ledger.planned().map_or(server, |planned| planned.broker_of(server));
        for errand in errands {
            if let Chore::Empty { broker } = errand.what
                && !self.emptied.iter().any(|server| broker_of(*server) == broker)
            {
                verdict.fail(63, scene.at, Host::Broker(broker), || {
                    "the drain has not finished long after all faults healed".to_string()
                });
            }
        }
    }

    fn end(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        if scene.ledger.planned().is_some() {
            // Invariant 74 is stricter, and knows which groups a message is for.
            return;
        }
        let dead = scene.ledger.dead_letters();
        for (state, item) in scene.ledger.items.iter().zip((0u32..).map(Item)) {
            let is_stored = matches!(state.done, Some((_, Ok(_)))) && !state.forgotten;
            if !is_stored || dead.contains(&item) {
                continue;
            }
            let topic = scene.plan.work.get(item.0 as usize).map(|work| work.topic);
            let mut owed = groups(scene.plan, topic).filter(|group| self.is_late.get(group) != Some(&true));
            let is_lost = |group: &u8| {
                !self.handled.contains(&(item, *group))
                    && !verdict.exempts(self.may_be_trimmed(item, *group, scene), "exempt from 62: broker full")
            };
            if let Some(group) = owed.find(is_lost) {
                verdict.fail(62, scene.at, Host::World, || {
                    format!("{item} is lost: group g{group} did not handle it and it is not a dead letter")
                });
            }
        }
    }
}

impl Operating {
    /// Whether a message's broker was full after storing it and before it knew a group. A full broker does not keep the
    /// messages that all its groups have acknowledged.
    fn may_be_trimmed(&self, item: Item, group: u8, scene: &Scene<'_>) -> bool {
        let (state, work) = (&scene.ledger.items[item.0 as usize], &scene.plan.work[item.0 as usize]);
        let Some(&(broker, _, stored)) = state.stores.first() else { return false };
        let arrived = self.arrived.get(&(broker, work.topic, group)).copied().unwrap_or(scene.at);
        let is_full = |what: &Trouble| *what == Trouble::BrokerFull { broker };
        !state.acks.is_empty() && arrived > stored && has_fault(stored, arrived, scene, is_full)
    }

    fn operated(&mut self, operated: Operated, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        match operated {
            Operated::Emptied(broker) => {
                verdict.mark("a broker was emptied");
                self.emptied.insert(broker);
                if let Some((_, text)) = scene.ledger.unfinished_at(|at| at == broker) {
                    verdict.fail(63, seen.at, Host::Broker(broker), || {
                        format!("the drain reported the broker as empty, but {text}")
                    });
                }
            }
            Operated::Paused(topic, group) => {
                verdict.mark("a group was paused");
                self.paused.insert((topic, group), seen.at);
            }
            Operated::Resuming(topic, group) => drop(self.paused.remove(&(topic, group))),
            Operated::Replayed(0) => {}
            Operated::Replayed(_) => verdict.mark("dead letters were replayed"),
        }
    }

    /// Checks a delivery to a paused group. Without faults, consumers learn of the pause within a claim period, and
    /// reads already in progress may still deliver.
    fn judge_pause(&self, service: u32, delivered: &Delivered, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let consumes = scene.plan.services.get(service as usize).map(|plan| &plan.consumes);
        let Some(consume) = consumes.and_then(|all| all.get(delivered.sub as usize)) else { return };
        let Some(since) = self.paused.get(&(consume.topic, consume.group)) else { return };
        let knobs = &scene.plan.knobs;
        let hears_us = (knobs.claim_period_ms + knobs.response_ms + knobs.block_ms) * 1_000;
        let troubled_at = self.troubled_at.max(self.congested_at.get(&service).copied().unwrap_or(0));
        if self.faults == 0 && seen.at > (*since).max(troubled_at) + hears_us {
            let (topic, group, ms) = (consume.topic, consume.group, (seen.at - since) / 1_000);
            verdict.fail(64, seen.at, seen.host, || {
                format!("group g{group} of t{topic} received a message {ms} ms after it was paused")
            });
        }
    }

    fn judge_emptied(&mut self, broker: u32, change: &Change, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        if let Change::Group { key, group, .. } = change
            && let Some(group) = group_number(group)
        {
            if let Some((topic, _)) = partition_of(key) {
                self.arrived.entry((broker, topic, group)).or_insert(seen.at);
            }
            self.is_late.entry(group).or_insert(!self.emptied.is_empty());
        }
        // A late group reads what retention has kept on an emptied broker, and may retry or dead-letter it.
        if self.is_late.values().any(|is_late| *is_late)
            && matches!(scene.ledger.hands.running(broker), Some(Word::Script(_)))
        {
            return;
        }
        let stores =
            matches!(change, Change::Added { .. } | Change::Field { value: Some(_), .. } if is_message(change));
        if stores && self.emptied.contains(&broker) {
            verdict.fail(63, seen.at, seen.host, || {
                "a message was stored after the drain reported the broker as empty".to_string()
            });
        }
    }

    fn count(&mut self, broker: u32, change: &Change, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        if !scene.ledger.runs_for_operator(broker) {
            return;
        }
        self.copied.extend(written(change));
        match change {
            Change::Acked { key, id, .. }
                if item_at(scene, broker, key, *id).is_some_and(|m| !self.copied.contains(&m)) =>
            {
                verdict.fail(62, seen.at, seen.host, || {
                    format!("entry {id} was acknowledged on the draining broker before it was copied")
                });
            }
            Change::Added { .. } | Change::Field { value: Some(_), .. } if is_message(change) => {
                verdict.mark("a message was moved to another broker");
                self.at_both += 1;
            }
            Change::Acked { .. } | Change::Removed { why: Why::Deleted, .. } => {
                self.at_both = self.at_both.saturating_sub(1);
            }
            Change::Field { value: None, .. } if is_message(change) => self.at_both = self.at_both.saturating_sub(1),
            _ => {}
        }
        if self.at_both > PAGE * (1 + self.interruptions) {
            let (messages, times) = (self.at_both, self.interruptions);
            verdict.fail(62, seen.at, seen.host, || {
                format!("{messages} messages are stored on two brokers after {times} interruptions")
            });
        }
    }
}

/// The message in an entry. A trimmed entry has none, but may still be pending.
fn item_at(scene: &Scene<'_>, broker: u32, stream: &Bytes, id: StreamId) -> Option<Item> {
    scene.ledger.streams.get(&(broker, stream.clone()))?.entries.get(&id)?.item
}

/// The message that a change adds to a stream.
fn written(change: &Change) -> Option<Item> {
    if let Change::Added { fields, .. } = change { crate::world::item_in(fields) } else { None }
}

/// Whether a change concerns messages rather than the metadata of topics and groups.
fn is_message(change: &Change) -> bool {
    match change {
        Change::Field { key, .. } => super::ledger::is_bucket(key),
        _ => true,
    }
}

fn is_operator(plan: &Plan, service: u32) -> bool {
    plan.services.get(service as usize).is_some_and(|plan| !plan.errands.is_empty())
}

/// The groups that consume a topic.
fn groups(plan: &Plan, topic: Option<u8>) -> impl Iterator<Item = u8> {
    let consumes = plan.services.iter().flat_map(|service| &service.consumes);
    consumes.filter(move |consume| Some(consume.topic) == topic).map(|consume| consume.group)
}
