//! Consumers: every message is delivered (19), an acknowledgement is final (20) and follows a verdict (21), no entry is
//! claimed from a live consumer (26), and the in-flight limit holds (29).

#[cfg(test)]
pub(super) mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flota_core::op::Settled;
use flota_core::reply::StreamId;
use flota_core::script::{FREE, Script};

use super::hands::{HandState, Spot, Who, group_number};
use super::track::command_name;
use super::{Ledger, Oracle, Scene, Verdict};
use crate::broker::{Change, msgpack};
use crate::plan::Fidelity;
use crate::seen::{Delivered, Given, Hand, Host, Item, Phase, Seen, What, Word};
use crate::world;

#[derive(Default)]
pub(crate) struct Consuming {
    /// The time at which a group acknowledged an entry. Removed when the group's position is moved back.
    acked: BTreeMap<(Spot, u8), u64>,
    /// Entries that were ever acknowledged for a group.
    settled: BTreeSet<(Spot, u8)>,
    /// Entries that were ever pending in a group.
    given: BTreeSet<(Spot, u8)>,
    /// The dead letters that the running script has added, by broker.
    copies: BTreeMap<u32, Vec<Option<Item>>>,
    /// The retries that the running script has scheduled, by broker.
    kept: BTreeMap<u32, Vec<Option<Item>>>,
    released: BTreeMap<Spot, Bytes>,
    /// When the final shutdown began.
    stops_at: Option<u64>,
    /// Brokers that replied `NOGROUP` to a read.
    lacking: BTreeSet<u32>,
}

impl Oracle for Consuming {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        match (seen.host, &seen.what) {
            (Host::Broker(broker), what) => self.see_broker(broker, what, scene, verdict),
            (Host::Service(service), what) => self.see_service(service, what, scene, verdict),
            (Host::World, What::Phase(Phase::Quiesce)) => self.stops_at = Some(scene.at),
            (Host::World, What::Phase(Phase::Liveness)) => {
                let holds = |broker: u32| {
                    let mut streams = scene.ledger.streams.iter().filter(|((of, _), _)| *of == broker);
                    streams.any(|(_, stream)| stream.groups.values().any(|group| !group.pending.is_empty()))
                };
                if (0..scene.plan.brokers.len() as u32).filter(|broker| holds(*broker)).count() >= 2 {
                    verdict.mark("liveness entered with pending entries on two brokers");
                }
            }
            _ => {}
        }
    }

    fn end(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        for ((broker, key), stream) in scene.ledger.streams.iter().filter(|(_, stream)| stream.partition.is_some()) {
            for name in stream.groups.keys().filter(|_| scene.ledger.stays_readable(*broker)) {
                let Some(group) = group_number(name) else { continue };
                let never = |id: &&StreamId| {
                    !self.given.contains(&(Spot { broker: *broker, key: key.clone(), id: **id }, group))
                };
                // Entries stored during the final shutdown have no consumer left to read them.
                let in_time = |id: &&StreamId| {
                    stream.entries.get(id).is_some_and(|entry| self.stops_at.is_none_or(|stops| entry.at < stops))
                };
                if let Some(id) = stream.entries.keys().filter(in_time).find(never) {
                    let spot = Spot { broker: *broker, key: key.clone(), id: *id };
                    verdict.fail(19, scene.at, Host::Broker(*broker), || {
                        format!("{spot} is stored but was never delivered to group g{group}")
                    });
                }
            }
        }
    }
}

impl Consuming {
    fn see_broker(&mut self, broker: u32, what: &What, scene: &Scene<'_>, verdict: &mut Verdict) {
        match what {
            What::Executed { command, refused, .. } => {
                self.copies.remove(&broker);
                self.kept.remove(&broker);
                match refused.as_deref() {
                    Some("NOSCRIPT") => verdict.mark("NOSCRIPT answered and the script sent again"),
                    Some("NOGROUP") if *command == Word::ReadGroup => {
                        self.lacking.insert(broker);
                    }
                    _ => {}
                }
            }
            What::Forgot(_) => {
                self.acked.retain(|(spot, _), _| spot.broker != broker);
                // A clone inherits the deliveries of its original.
                let inherited =
                    self.given.iter().filter(|(spot, _)| Some(spot.broker) == scene.ledger.original_of(broker));
                let inherited: Vec<_> =
                    inherited.map(|(spot, group)| (Spot { broker, ..spot.clone() }, *group)).collect();
                self.given.extend(inherited);
            }
            What::Changed(change) if !is_recovering(scene.ledger, broker) => {
                self.see_change(broker, change, scene, verdict);
            }
            What::Changed(change) => self.recover(broker, change),
            _ => {}
        }
    }

    /// Records a pending entry that survived a broker's loss of data.
    fn recover(&mut self, broker: u32, change: &Change) {
        if let Change::Pending { key, group, id, .. } = change
            && let Some(group) = group_number(group)
        {
            self.given.insert((Spot { broker, key: key.clone(), id: *id }, group));
        }
    }

    fn see_change(&mut self, broker: u32, change: &Change, scene: &Scene<'_>, verdict: &mut Verdict) {
        match change {
            Change::Added { key, fields, .. } if is_dead_letters(key) => {
                self.copies.entry(broker).or_default().push(world::item_in(fields));
            }
            Change::Field { value: Some(value), .. } => {
                let copy = msgpack::texts(value).map(|fields| world::item_in(&fields));
                self.kept.entry(broker).or_default().extend(copy);
            }
            Change::Pending { key, group, id, consumer, from, idle_ms, deliveries } => {
                let spot = Spot { broker, key: key.clone(), id: *id };
                let Some(group) = group_number(group) else { return };
                self.given.insert((spot.clone(), group));
                let moved =
                    Moved { spot, group, consumer, from: from.as_ref(), idle_ms: *idle_ms, deliveries: *deliveries };
                self.moved(&moved, scene, verdict);
            }
            Change::Acked { key, group, id, .. } => {
                let spot = Spot { broker, key: key.clone(), id: *id };
                if let Some(group) = group_number(group) {
                    self.check_ack(&spot, group, scene, verdict);
                    self.acked.insert((spot.clone(), group), scene.at);
                    self.settled.insert((spot, group));
                }
            }
            Change::Group { key, group, at: Some(last) } => {
                if self.lacking.remove(&broker) {
                    verdict.mark("NOGROUP answered and the group made again");
                }
                // Entries after the new position are legitimately delivered again.
                let again = |spot: &Spot| spot.broker == broker && spot.key == *key && spot.id > *last;
                let number = group_number(group);
                self.acked.retain(|(spot, of), _| !(again(spot) && Some(*of) == number));
            }
            Change::Removed { key, id, .. } => {
                let stream = scene.ledger.streams.get(&(broker, key.clone()));
                if stream.is_some_and(|stream| stream.groups.values().any(|group| group.pending.contains_key(id))) {
                    verdict.mark("body trimmed while it was pending");
                }
            }
            Change::StreamGone { key } => {
                self.acked.retain(|(spot, _), _| spot.broker != broker || spot.key != *key);
            }
            _ => {}
        }
    }

    /// Checks a pending entry that was assigned to another consumer, or again to the same one.
    fn moved(&mut self, moved: &Moved<'_>, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(from) = moved.from else { return };
        let hands = &scene.ledger.hands;
        if moved.consumer.as_ref() == FREE.as_bytes() {
            self.released.insert(moved.spot.clone(), from.clone());
        }
        let claims = hands.running(moved.spot.broker) == Some(Word::Script(Script::Claim));
        let Some(to) = Who::named(moved.consumer) else { return };
        if from.as_ref() == FREE.as_bytes() {
            if self.released.remove(&moved.spot).is_some_and(|by| by != *moved.consumer) {
                verdict.mark("released entry taken by another");
            }
        } else if from == moved.consumer {
            if claims {
                self.claimed_own(moved, to, scene, verdict);
            }
        } else if scene.ledger.owners.mode_of(&moved.spot.key, moved.group).is_none() {
            check_idle(moved, from, claims, scene, verdict);
        }
        if claims && moved.deliveries > 2 {
            verdict.mark("suspect claimed to run alone");
        }
    }

    /// Checks an entry that a consumer reclaimed from itself, which must not be in flight.
    fn claimed_own(&mut self, moved: &Moved<'_>, to: Who, scene: &Scene<'_>, verdict: &mut Verdict) {
        if scene.runs_for_nobody(moved.spot.broker) {
            // The claim came from a closed connection, so nothing is delivered and the owner is unchanged.
            return;
        }
        verdict.mark("entry recovered by its own name");
        let mut mine = scene.ledger.hands.at(&moved.spot).filter(|hand| hand.who == to);
        let Some(last) = mine.next_back() else { return };
        let what = if last.is_held() {
            "the entry is still in flight"
        } else if last.says(Given::Done) && last.answered.is_none() && scene.plan.fidelity == Fidelity::Fast {
            // Only in fast fidelity, because a runner does not request receipts.
            "its acknowledgement is pending"
        } else {
            return;
        };
        verdict.fail(20, scene.at, Host::Broker(moved.spot.broker), || {
            format!("{to} reclaimed {} from itself although {what}; it will be handled twice", moved.spot)
        });
    }

    /// Checks that an acknowledgement follows from a verdict or from dead-lettering.
    fn check_ack(&mut self, spot: &Spot, group: u8, scene: &Scene<'_>, verdict: &mut Verdict) {
        let hands = &scene.ledger.hands;
        let host = Host::Broker(spot.broker);
        let mut verdicts = hands.at(spot).filter(|hand| hand.group == group);
        let running = match hands.running(spot.broker) {
            // This script is the `XACK` of exclusive partitions.
            Some(Word::Script(Script::Ack)) => Some(Word::Ack(1)),
            running => running,
        };
        let stream = scene.ledger.streams.get(&(spot.broker, spot.key.clone()));
        let entry = stream.and_then(|stream| stream.entries.get(&spot.id));
        let wrong = match running {
            Some(Word::Ack(_)) if verdicts.any(|hand| hand.says(Given::Done)) => return,
            // Invariants 56 and 57 decide whether the entry may be skipped.
            Some(Word::Ack(_) | Word::Script(Script::Retry)) if scene.plan.knobs.dedupe => return,
            Some(Word::Ack(_)) => "no handler reported it as done",
            Some(Word::Script(Script::Claim | Script::Dead | Script::Retry)) if entry.is_none() => {
                return verdict.mark("pending entry without a body acknowledged");
            }
            Some(Word::Script(script @ (Script::Claim | Script::Dead))) => {
                let copies = self.copies.entry(spot.broker).or_default();
                let item = entry.and_then(|entry| entry.item);
                let copy = copies.iter().position(|copy| *copy == item);
                let refused = |hand: &HandState| {
                    let last = hand.attempt >= scene.plan.knobs.max_deliveries;
                    hand.says(Given::Reject) || (last && hand.says(Given::Retry))
                };
                match copy {
                    None => "the script did not copy it to the dead-letter stream",
                    Some(_) if script == Script::Dead && !verdicts.any(refused) => {
                        "no handler rejected it or exhausted its retries"
                    }
                    Some(at) => {
                        copies.remove(at);
                        if script == Script::Claim {
                            verdict.mark("poison sent to the dead letters by a claim");
                        }
                        return;
                    }
                }
            }
            Some(Word::Script(Script::Retry)) => {
                let item = entry.and_then(|entry| entry.item);
                let kept = self.kept.entry(spot.broker).or_default();
                let copy = kept.iter().position(|copy| *copy == item);
                match copy {
                    None => "the script did not schedule a retry",
                    Some(_) if !verdicts.any(|hand| hand.says(Given::Retry)) => "no handler requested a retry",
                    Some(at) => {
                        kept.remove(at);
                        return;
                    }
                }
            }
            _ => "this command must not acknowledge entries",
        };
        verdict.fail(21, scene.at, host, || {
            format!(
                "{spot} was acknowledged in group g{group} by {command}, but {wrong}",
                command = command_name(running)
            )
        });
    }

    // ---- services ----

    fn see_service(&mut self, service: u32, what: &What, scene: &Scene<'_>, verdict: &mut Verdict) {
        match what {
            What::Delivered(delivered) => self.delivered(service, delivered, scene, verdict),
            What::Answered { hand, result } => self.answered(service, *hand, result, scene, verdict),
            What::Unsubscribing(sub) => {
                let Some(who) = scene.ledger.hands.newest(service, *sub) else { return };
                if scene.ledger.hands.left(who).any(|hand| hand.is_held() && hand.started) {
                    verdict.mark("unsubscribed while handlers were running");
                }
            }
            _ => {}
        }
    }

    fn delivered(&mut self, service: u32, delivered: &Delivered, scene: &Scene<'_>, verdict: &mut Verdict) {
        let hands = &scene.ledger.hands;
        let Some(hand) = hands.hand(service, delivered.hand) else { return };
        let Some(consumer) = hands.consumer(hand.who) else { return };
        if consumer.held > consumer.in_flight {
            verdict.fail(29, scene.at, Host::Service(service), || {
                let (held, most) = (consumer.held, consumer.in_flight);
                format!("{} has {held} messages in flight; the limit is {most}", hand.who)
            });
        }
        let acked = self.acked.get(&(hand.spot.clone(), hand.group)).copied();
        let taken = hands.taken(&hand.spot, hand.who);
        if let (Some(acked), Some(taken)) = (acked, taken)
            && taken > acked
        {
            verdict.fail(20, scene.at, Host::Service(service), || {
                let (spot, group) = (&hand.spot, hand.group);
                format!(
                    "{spot} was acknowledged in group g{group} at {acked} us, but was read again at {taken} us and \
                     delivered"
                )
            });
        }
    }

    /// Checks that a receipt reports the truth.
    fn answered(&mut self, service: u32, hand: Hand, result: &Settled, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(hand) = scene.ledger.hands.hand(service, hand) else { return };
        if !hand.says(Given::Done) {
            return;
        }
        match result {
            Settled::Fenced => verdict.mark("acknowledgement of an entry that was elsewhere already"),
            Settled::Ok if !self.settled.contains(&(hand.spot.clone(), hand.group)) => {
                verdict.fail(20, scene.at, Host::Service(service), || {
                    format!(
                        "{} was told that {} is acknowledged, but the broker never acknowledged it",
                        hand.who, hand.spot
                    )
                });
            }
            _ => {}
        }
    }
}

/// A pending entry that was assigned to a consumer.
struct Moved<'a> {
    spot: Spot,
    group: u8,
    consumer: &'a Bytes,
    from: Option<&'a Bytes>,
    idle_ms: i64,
    deliveries: u64,
}

/// Checks that an entry taken from another consumer had been idle long enough.
fn check_idle(moved: &Moved<'_>, from: &Bytes, claims: bool, scene: &Scene<'_>, verdict: &mut Verdict) {
    let hands = &scene.ledger.hands;
    let least = i64::try_from(scene.plan.knobs.claim_idle_ms).unwrap_or(i64::MAX);
    let (spot, idle_ms) = (&moved.spot, moved.idle_ms);
    let (from, to) = (String::from_utf8_lossy(from), String::from_utf8_lossy(moved.consumer));
    if !claims || idle_ms < least {
        verdict.fail(26, scene.at, Host::Broker(spot.broker), || {
            format!(
                "{spot} moved from {from} to {to} after {idle_ms} ms idle; only a claim may move it, and only after \
                 {least} ms"
            )
        });
    }
    let Some(from) = Who::named(from.as_bytes()) else { return };
    if hands.consumer(from).is_some_and(|consumer| consumer.ended.is_some()) {
        verdict.mark("claimed from a dead consumer");
    }
    if hands.at(spot).any(|hand| hand.who == from && hand.is_held() && hand.started) {
        verdict.mark("delivery claimed while its handler still runs");
    }
}

pub(super) fn is_dead_letters(key: &Bytes) -> bool {
    key.ends_with(b":dlq")
}

pub(super) fn is_recovering(ledger: &Ledger, broker: u32) -> bool {
    ledger.recovering.get(broker as usize).copied().unwrap_or(false)
}
