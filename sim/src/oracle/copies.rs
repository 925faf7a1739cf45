//! Entries that are acknowledged or postponed without a handler: expired messages (56) and duplicates (57).
//!
//! These runs have faults only on producers, so consumers get a reply to each deduplication check.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use flota_core::op::Settled;
use flota_core::script::Script;

use super::hands::{Spot, group_number};
use super::{Oracle, Scene, Verdict};
use crate::broker::Change;
use crate::seen::{Given, Hand, Host, Item, Seen, What, Word};

#[derive(Default)]
pub(crate) struct Copies {
    /// The service and delivery that finished each message, by group and message.
    done: BTreeMap<(u8, Item), (u32, Hand)>,
    /// Deliveries that finished a message a second time. That is a violation unless the verdict is fenced, which means
    /// that the message had been released.
    again: BTreeSet<(u32, Hand)>,
}

/// The allowance for a consumer's error about its broker's clock and for delivery delay, in microseconds.
pub(super) const SLACK_US: u64 = 1_000_000;

impl Oracle for Copies {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let hands = &scene.ledger.hands;
        match (seen.host, &seen.what) {
            (Host::Service(service), What::Delivered(delivered)) => {
                let Some(hand) = hands.hand(service, delivered.hand) else { return };
                if hand.attempt == 1
                    && let Some(until) = expires_at(&hand.spot, scene)
                    && until + SLACK_US < seen.at
                {
                    verdict.fail(56, seen.at, seen.host, || format!("{} was delivered after it expired", hand.spot));
                }
            }
            (Host::Service(service), What::Settled { hand: id, verdict: Given::Done, live: true }) => {
                let Some(hand) = hands.hand(service, *id) else { return };
                let Some(item) = hand.item else { return };
                if *self.done.entry((hand.group, item)).or_insert((service, *id)) != (service, *id) {
                    self.again.insert((service, *id));
                }
            }
            (Host::Service(service), What::Answered { hand: id, result }) => {
                let Some(hand) = hands.hand(service, *id) else { return };
                let Some(item) = hand.item else { return };
                let again = self.again.remove(&(service, *id));
                if *result == Settled::Fenced {
                    if self.done.get(&(hand.group, item)) == Some(&(service, *id)) {
                        self.done.remove(&(hand.group, item));
                    }
                } else if again {
                    verdict.fail(57, seen.at, seen.host, || {
                        format!(
                            "{} is a duplicate of {item}, which group g{} had already handled",
                            hand.spot, hand.group
                        )
                    });
                }
            }
            (Host::Broker(broker), What::Changed(change)) => {
                if let Change::Acked { key, group, id, .. } = &**change
                    && let Some(group) = group_number(group)
                {
                    self.acked(&Spot { broker, key: key.clone(), id: *id }, group, seen, scene, verdict);
                }
            }
            _ => {}
        }
    }
}

impl Copies {
    /// Checks an acknowledgement that no handler asked for.
    fn acked(&self, spot: &Spot, group: u8, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let hands = &scene.ledger.hands;
        // An exclusive group acknowledges with a script. Any other script moves the entry elsewhere.
        let is_retry = matches!(hands.running(spot.broker), Some(Word::Script(script)) if script != Script::Ack);
        if is_retry || hands.at(spot).any(|hand| hand.group == group && hand.says(Given::Done)) {
            return;
        }
        let stream = scene.ledger.streams.get(&(spot.broker, spot.key.clone()));
        let item = stream.and_then(|stream| stream.entries.get(&spot.id)).and_then(|entry| entry.item);
        if item.is_some_and(|item| self.done.contains_key(&(group, item))) {
            return verdict.mark("a copy was not handled");
        }
        match expires_at(spot, scene) {
            Some(until) if until <= seen.at + SLACK_US / 10 => verdict.mark("a message expired"),
            Some(_) => verdict.fail(56, seen.at, seen.host, || format!("{spot} was skipped before it expired")),
            None => verdict.fail(57, seen.at, seen.host, || {
                format!("{spot} was acknowledged in group g{group}, which handled neither it nor a duplicate")
            }),
        }
    }
}

/// Returns the simulated time at which an entry expires, counted from when its original entry was stored.
pub(super) fn expires_at(spot: &Spot, scene: &Scene<'_>) -> Option<u64> {
    let stream = scene.ledger.streams.get(&(spot.broker, spot.key.clone()))?;
    let item = stream.entries.get(&spot.id)?.item?.0 as usize;
    let after_ms = scene.plan.work.get(item)?.expires_ms?;
    let first = scene.ledger.origin(spot).id;
    let mut stores = scene.ledger.items.get(item)?.stores.iter();
    let (.., at) = stores.find(|(broker, id, _)| *broker == spot.broker && *id == first)?;
    Some(at + after_ms * 1_000)
}
