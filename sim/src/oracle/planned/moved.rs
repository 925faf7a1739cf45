//! Invariant 75: a moved message keeps its attempt number, due time, expiry, deduplication record and place in its key's
//! order.
//!
//! Order is judged for all ordered groups, except one for which a drain has reported a risk, if that group ran during the drains
//! or the key went from one draining broker to another.
//! It is not judged if a drain or a producer restarted or a server was down or full during the drains, or for a key that
//! its producer moved away from a broker that was not draining. Attempts and deduplication are not judged for a delivery
//! that a failover or a fault may have left unrecorded.

use std::collections::{BTreeMap, BTreeSet};

use flota_core::diagnostic::Diagnostic;
use flota_core::op::Settled;

use super::super::copies::SLACK_US;
use super::super::hands::group_number;
use super::super::{HandState, Oracle, Scene, Verdict, Who};
use super::{RECOVERY_US, drains, first_drain, has_fault, work};
use crate::broker::Change;
use crate::plan::{Order, Plan, Planned, Trouble};
use crate::seen::{Given, Hand, Host, Item, Operated, Seen, What, Word};

#[derive(Default)]
pub(super) struct Moved {
    planned: Planned,
    /// The time limit of drains for shutdown.
    shutdown_drain_ms: Option<u64>,
    /// The messages and groups with a settlement that a failover may have undone.
    undone: BTreeSet<(Item, u8)>,
    /// When the drain of each broker succeeded.
    drained: BTreeMap<u32, u64>,
    /// How often the consumers of each group have read, claimed or received each message.
    taken: BTreeMap<(Item, u8), u32>,
    /// The last delivery of each message to each group.
    last: BTreeMap<(Item, u8), (u32, Hand)>,
    /// The processes that began a clean shutdown, which releases messages without counting the attempt.
    stopping: BTreeSet<(u32, u32)>,
    /// The groups that were resumed or received a message during the drains, by topic and group.
    ran: BTreeSet<(u8, u8)>,
    /// The texts of `order_at_risk`.
    risks: Vec<String>,
    /// The newest message that a group has received and its broker, by topic, group and key.
    newest: BTreeMap<(u8, u8, u8), (Item, u32)>,
    /// When a message with each idempotency key was first handled.
    handled: BTreeMap<u8, u64>,
}

impl Oracle for Moved {
    fn on_diagnostic(&mut self, _: u32, diagnostic: &Diagnostic, _: &Scene<'_>) {
        self.risks.extend((diagnostic.code() == "order_at_risk").then(|| diagnostic.message().to_string()));
    }

    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        if let (Host::Service(service), What::Settled { hand, .. }) = (seen.host, &seen.what)
            && self.is_near_failover(seen.at)
        {
            self.undone.extend(scene.ledger.hands.hand(service, *hand).and_then(|hand| Some((hand.item?, hand.group))));
        }
        let hands = &scene.ledger.hands;
        let broken = match (seen.host, &seen.what) {
            (_, What::Operated(Operated::Emptied(server))) => {
                self.drained.insert(self.planned.broker_of(*server), seen.at);
                None
            }
            (_, What::Operated(Operated::Resuming(topic, group))) if self.is_draining(scene) => {
                self.ran.insert((*topic, *group));
                None
            }
            (Host::Service(service), What::Stopping { .. }) => {
                self.stopping.extend(scene.ledger.services[service as usize].life.map(|life| (service, life)));
                None
            }
            (Host::Service(service), What::Delivered(delivered)) => {
                let (Some(hand), Some(item)) = (hands.hand(service, delivered.hand), delivered.item) else { return };
                let consume = &scene.plan.services[service as usize].consumes[delivered.sub as usize];
                let is_ordered = consume.exclusive.is_some_and(|exclusive| exclusive.order != Order::None);
                let before = self.last.insert((item, hand.group), (service, delivered.hand));
                let before = before.and_then(|(service, hand)| hands.hand(service, hand));
                if self.is_draining(scene) {
                    self.ran.insert((consume.topic, consume.group));
                }
                let broken = self
                    .attempt(item, hand, before, scene, verdict)
                    .or_else(|| timing(item, hand.attempt, scene))
                    .or_else(|| self.duplicate(item, scene, verdict))
                    .or_else(|| (is_ordered && before.is_none()).then(|| self.order(item, hand, scene, verdict))?);
                broken.map(|text| format!("g{} received {item} {text}", hand.group))
            }
            (_, What::Mail(mail)) => {
                mail.item.and_then(|item| Some(format!("{item} was delivered {}", timing(item, 1, scene)?)))
            }
            (Host::Service(service), What::Settled { hand, verdict: Given::Done, .. }) => {
                let work = hands.hand(service, *hand).and_then(|hand| work(hand.item?, scene));
                if let Some(key) = work.and_then(Planned::idempotency_key) {
                    self.handled.entry(key).or_insert(seen.at);
                }
                None
            }
            (Host::Broker(server), What::Changed(change)) => self.changed(server, change, scene, verdict),
            _ => None,
        };
        if let Some(text) = broken {
            verdict.fail(75, seen.at, seen.host, || text);
        }
    }
}

impl Moved {
    pub(super) fn new(planned: &Planned, shutdown_drain_ms: Option<u64>) -> Self {
        Self { planned: planned.clone(), shutdown_drain_ms, ..Self::default() }
    }

    /// Counts reads and claims, and checks the acknowledgement of a message that no handler has received.
    fn changed(&mut self, server: u32, change: &Change, scene: &Scene<'_>, verdict: &mut Verdict) -> Option<String> {
        let (Change::Pending { key, group, id, .. } | Change::Acked { key, group, id, .. }) = change else {
            return None;
        };
        let item = scene.ledger.streams.get(&(server, key.clone()))?.entries.get(id)?.item?;
        let (group, work) = (group_number(group)?, work(item, scene)?);
        if let Change::Pending { consumer, .. } = change {
            *self.taken.entry((item, group)).or_default() += u32::from(Who::named(consumer).is_some());
            return None;
        }
        let is_ack = matches!(scene.ledger.hands.running(server), Some(Word::Ack(_)));
        if !is_ack || scene.ledger.runs_for_operator(server) || self.last.contains_key(&(item, group)) {
            return None;
        }
        if Planned::idempotency_key(work).is_some() && !self.drained.is_empty() {
            verdict.mark("a duplicate was skipped after a drain");
        }
        let (sent, _) = scene.ledger.items[item.0 as usize].accepted?;
        let early_us = (sent + work.expires_ms? * 1_000).saturating_sub(scene.at);
        verdict.mark("a message expired");
        (early_us > SLACK_US).then(|| format!("g{group} skipped {item} {} ms before it expired", early_us / 1_000))
    }

    fn attempt(
        &mut self,
        item: Item,
        hand: &HandState,
        before: Option<&HandState>,
        scene: &Scene<'_>,
        verdict: &mut Verdict,
    ) -> Option<String> {
        let (taken, attempt) = (self.taken.entry((item, hand.group)).or_default(), hand.attempt);
        if attempt > *taken {
            return Some(format!("as attempt {attempt}, but its consumers had taken it only {taken} times"));
        }
        *taken += 1;
        let before = before.filter(|_| first_drain(scene) < scene.at)?;
        // During the drains, an interrupted move may leave two copies that count separately.
        let may_have_copies = first_drain(scene) < before.at;
        let is_stored_twice = scene.ledger.items[item.0 as usize].stores.len() > 1;
        // A verdict after the grace period is fenced.
        let is_unsettled = matches!(before.answered, None | Some(Settled::Fenced));
        let is_released = is_unsettled && self.stopping.contains(&(before.who.service, before.who.life));
        let is_undone = self.is_near_failover(before.at) || self.undone.contains(&(item, hand.group));
        if verdict.exempts(may_have_copies, "exempt from 75: attempt, last delivered after a drain began")
            || verdict.exempts(is_released, "exempt from 75: attempt, released by a shutdown")
            || verdict.exempts(is_undone, "exempt from 75: attempt, near a failover")
            || verdict.exempts(is_stored_twice, "exempt from 75: attempt, stored twice")
        {
            return None;
        }
        if self.planned.broker_of(before.spot.broker) != self.planned.broker_of(hand.spot.broker) {
            verdict.mark("a moved message kept its attempt number");
        }
        (attempt <= before.attempt).then(|| format!("as attempt {attempt}, after attempt {}", before.attempt))
    }

    fn duplicate(&self, item: Item, scene: &Scene<'_>, verdict: &mut Verdict) -> Option<String> {
        let handled = *self.handled.get(&Planned::idempotency_key(work(item, scene)?)?)?;
        let is_recorded = |at| !self.is_near_failover(at) && !has_fault(at, at, scene, |_| true);
        let is_near_fault = !is_recorded(handled) || !is_recorded(scene.at);
        (handled + SLACK_US < scene.at && !verdict.exempts(is_near_fault, "exempt from 75: duplicate, near a fault"))
            .then(|| format!("although it had handled a message with that id at {handled} us"))
    }

    fn order(&mut self, item: Item, hand: &HandState, scene: &Scene<'_>, verdict: &mut Verdict) -> Option<String> {
        let (work, group, broker) = (work(item, scene)?, hand.group, self.planned.broker_of(hand.spot.broker));
        let (first, last) = (first_drain(scene), *self.drained.values().max()?);
        let is_outage = |what: &Trouble| match *what {
            Trouble::ServiceCrash { service, .. } | Trouble::ServiceStop { service, .. } => {
                scene.plan.services[service as usize].consumes.is_empty()
            }
            Trouble::KillClients { .. } => false,
            _ => true,
        };
        let (has_run, name) = (
            self.ran.contains(&(work.topic, group)),
            format!("group {} of {} ", Plan::group(group), Plan::topic(work.topic)),
        );
        let is_reported = self.risks.iter().any(|risk| risk.contains(&name));
        if verdict.exempts(has_run && is_reported, "exempt from 75: order, group ran and the risk was reported")
            || verdict.exempts(has_fault(first, last, scene, is_outage), "exempt from 75: order, outage or restart")
            || verdict.exempts(self.has_strayed(item, scene), "exempt from 75: order, producer moved the key")
        {
            return None;
        }
        let newest = self.newest.entry((work.topic, group, work.key?)).or_insert((item, broker));
        let ((other, home), items) = (*newest, &scene.ledger.items);
        *newest = (item, broker).max(*newest);
        // A drain that is out of time does not wait for a key's new home to fail over. It uses the next broker.
        let has_failover = self.planned.failovers.iter().any(|failover| failover.broker == home);
        let is_displaced = home != broker && has_failover && self.has_hurried(scene);
        let is_split = is_reported && other > item && self.are_from_two_drains(item, other, scene);
        if verdict.exempts(is_displaced, "exempt from 75: order, drain out of time in a failover")
            || verdict.exempts(is_split, "exempt from 75: order, two brokers drained and the risk was reported")
            || verdict.exempts(has_expired_copy(item, scene), "exempt from 75: order, first copy expired")
        {
            return None;
        }
        verdict.mark("a key's order was checked after a drain");
        let (Some((confirmed, Ok(_))), Some((sent, _))) =
            (&items[item.0 as usize].done, items[other.0 as usize].accepted)
        else {
            return None;
        };
        (*confirmed < sent).then(|| format!("after {other}, a later message of its key"))
    }

    /// Whether a producer sent `newer` to a broker that was draining too, while `older` was leaving another.
    fn are_from_two_drains(&self, older: Item, newer: Item, scene: &Scene<'_>) -> bool {
        let first_store = |item: Item| scene.ledger.items[item.0 as usize].stores.first();
        let (Some(&(one, ..)), Some(&(other, _, at))) = (first_store(older), first_store(newer)) else { return false };
        let [one, other] = [one, other].map(|server| self.planned.broker_of(server));
        let was_draining = |broker| drains(scene).any(|(source, from)| source == broker && from <= at);
        one != other && was_draining(one) && was_draining(other)
    }

    /// Whether a drain for shutdown reached the stage in which it moves all messages: its last quarter, or its last 10 s.
    fn has_hurried(&self, scene: &Scene<'_>) -> bool {
        drains(scene).filter(|(broker, _)| !self.planned.by_hand.contains(broker)).any(|(broker, from)| {
            let end = self.drained.get(&broker).unwrap_or(&scene.at);
            self.shutdown_drain_ms.is_some_and(|ms| from + (ms - (ms / 4).min(10_000)) * 1_000 <= *end)
        })
    }

    /// Whether the producer moved the key of `item` away from a broker that was not draining.
    fn has_strayed(&self, item: Item, scene: &Scene<'_>) -> bool {
        let key = work(item, scene).map(|work| (work.topic, work.key));
        let all =
            scene.plan.work.iter().zip(&scene.ledger.items).filter(|(work, _)| key == Some((work.topic, work.key)));
        let stores = all.flat_map(|(_, state)| &state.stores);
        let mut stores: Vec<_> = stores.map(|(server, _, at)| (*at, self.planned.broker_of(*server))).collect();
        stores.sort_unstable();
        let drains = |broker, at| drains(scene).any(|(source, from)| source == broker && from <= at);
        stores.windows(2).any(|pair| pair[0].1 != pair[1].1 && !drains(pair[0].1, pair[1].0))
    }

    /// Whether a drain has begun and not all have succeeded.
    fn is_draining(&self, scene: &Scene<'_>) -> bool {
        first_drain(scene) <= scene.at && drains(scene).any(|(broker, _)| !self.drained.contains_key(&broker))
    }

    fn is_near_failover(&self, at: u64) -> bool {
        let mut risks = self.planned.failovers.iter().map(|failover| self.planned.at_risk(failover));
        risks.any(|risk| *risk.start() <= at + SLACK_US && at <= risk.end() + RECOVERY_US)
    }
}

/// Whether a message was sent again and its first copy, which kept its place in the order, has expired.
fn has_expired_copy(item: Item, scene: &Scene<'_>) -> bool {
    let expires_ms = work(item, scene).and_then(|work| work.expires_ms);
    match (&scene.ledger.items[item.0 as usize].stores[..], expires_ms) {
        ([(.., first), _, ..], Some(ms)) => first + ms * 1_000 <= scene.at + SLACK_US,
        _ => false,
    }
}

/// Checks a delivery against the message's due time and expiry.
fn timing(item: Item, attempt: u32, scene: &Scene<'_>) -> Option<String> {
    let (work, state) = (work(item, scene)?, &scene.ledger.items[item.0 as usize]);
    let ((sent, _), &(.., stored)) = (state.accepted?, state.stores.last()?);
    if work.delay_ms.is_some_and(|ms| scene.at + SLACK_US < sent + ms * 1_000) {
        return Some("before it was due".to_string());
    }
    let late_us = scene.at.saturating_sub(stored + work.expires_ms? * 1_000);
    (attempt == 1 && late_us > SLACK_US).then(|| format!("{} ms after it expired", late_us / 1_000))
}
