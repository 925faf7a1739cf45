//! Exclusive partitions: messages are delivered in order (22), a former owner's verdicts have no effect (25), tokens
//! increase (46), and a partition is not released with messages in flight (51).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flota_core::op::Settled;
use flota_core::reply::StreamId;
use flota_core::script::{FREE, Script};

use super::consumer::is_recovering;
use super::copies::{SLACK_US, expires_at};
use super::hands::{HandState, Spot, Who, group_number};
use super::owners::{Owner, partition_of};
use super::track::command_name;
use super::{Oracle, Scene, Verdict};
use crate::broker::Change;
use crate::plan::{Exclusive, Fidelity, Order, Trouble};
use crate::seen::{Given, Hand, Host, Seen, What, Word};

#[derive(Default)]
pub(crate) struct Owning {
    /// The tokens under which a group acknowledged each entry.
    acked: BTreeMap<(Spot, u8), BTreeSet<u64>>,
    /// Entries that a former owner read, because the network delayed its read for longer than the lease.
    strayed: BTreeSet<(Spot, u8)>,
    /// Entries that were released, perhaps before the application had taken them.
    released: BTreeSet<(Spot, u8)>,
    /// The newest token that went to a handler, by broker, topic, group and partition.
    newest: BTreeMap<(u32, u8, u8, u32), u64>,
    lines: BTreeMap<Line, Past>,
    /// Each broker's newest token when it last lost data. Older tokens may belong to another store.
    before: BTreeMap<u32, u64>,
    /// Each broker's newest token when its clock last jumped. Such a lease may be valid for longer on the member than
    /// on the broker.
    leapt: BTreeMap<u32, u64>,
}

/// An ordering queue: messages that are handled serially, or at least delivered in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Line {
    broker: u32,
    topic: u8,
    group: u8,
    partition: u32,
    token: u64,
    who: Who,
    /// `None` for unkeyed messages, and if the whole partition is one queue.
    key: Option<u8>,
}

/// The delivery history of an ordering queue.
#[derive(Debug, Default)]
struct Past {
    /// The last entry that was delivered for the first time.
    first: StreamId,
    /// The last entry delivered, not counting retries from the retry stream.
    last: StreamId,
    /// The entry whose retry blocks the queue.
    blocks: Option<Spot>,
}

impl Oracle for Owning {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        match (seen.host, &seen.what) {
            (Host::World, What::FaultBegins(fault)) => {
                // Leases tolerate clock drift, but not clock jumps.
                match scene.plan.faults.get(*fault as usize).map(|fault| &fault.what) {
                    Some(Trouble::BrokerStep { broker, .. }) => {
                        self.leapt.insert(*broker, scene.ledger.owners.newest(*broker));
                    }
                    Some(Trouble::FlushAll { broker }) => self.forget(*broker, scene),
                    _ => {}
                }
            }
            (Host::Broker(broker), What::Forgot(_)) => self.forget(broker, scene),
            (Host::Broker(broker), What::Changed(change)) if !is_recovering(scene.ledger, broker) => {
                self.changed(broker, change, scene, verdict);
            }
            (Host::Service(service), What::Delivered(delivered)) => {
                if let Some(hand) = scene.ledger.hands.hand(service, delivered.hand) {
                    self.delivered(service, hand, scene, verdict);
                }
            }
            (Host::Service(service), What::Settled { hand, verdict: given, live: true }) => {
                if let Some(hand) = scene.ledger.hands.hand(service, *hand) {
                    self.settled(hand, *given, scene);
                }
            }
            (Host::Service(service), What::Answered { hand, result }) => {
                self.answered(service, *hand, result, scene, verdict);
            }
            (Host::Service(_), What::Fenced(_)) => verdict.mark("a message in hand was fenced"),
            _ => {}
        }
    }
}

impl Owning {
    fn forget(&mut self, broker: u32, scene: &Scene<'_>) {
        let before = self.before.entry(broker).or_default();
        *before = scene.ledger.owners.newest(broker).max(*before);
        self.newest.retain(|(of, ..), _| *of != broker);
        self.lines.retain(|line, _| line.broker != broker);
    }

    // ---- brokers ----

    fn changed(&mut self, broker: u32, change: &Change, scene: &Scene<'_>, verdict: &mut Verdict) {
        let spot = |key: &Bytes, id: StreamId| Spot { broker, key: key.clone(), id };
        if let Some((owner, partition)) = scene.ledger.owners.gone() {
            check_release(broker, &owner, partition, scene, verdict);
        }
        match change {
            Change::Acked { key, group, id, .. } => {
                let Some(group) = exclusive(key, group, scene) else { return };
                self.check_ack(spot(key, *id), group, scene, verdict);
            }
            Change::Pending { key, group, id, consumer, from, .. } => {
                let Some(group) = exclusive(key, group, scene) else { return };
                self.moved(spot(key, *id), group, consumer, from.as_ref(), scene, verdict);
            }
            Change::Added { key, .. } if scene.ledger.hands.running(broker) == Some(Word::Script(Script::Move)) => {
                check_move(broker, key, scene, verdict);
            }
            Change::StreamGone { key } => self.start_over(|line| line.broker == broker && is_of(line, key)),
            Change::Group { key, group, .. } => {
                let group = group_number(group);
                self.start_over(|line| line.broker == broker && Some(line.group) == group && is_of(line, key));
            }
            _ => {}
        }
    }

    /// Resets the order after the group's position was moved back or the stream was recreated.
    fn start_over(&mut self, gone: impl Fn(&Line) -> bool) {
        self.lines.retain(|line, _| !gone(line));
    }

    /// Checks that an acknowledgement, retry or dead letter follows from a verdict given under the current token.
    fn check_ack(&mut self, spot: Spot, group: u8, scene: &Scene<'_>, verdict: &mut Verdict) {
        let hands = &scene.ledger.hands;
        let running = hands.running(spot.broker);
        if scene.plan.knobs.dedupe {
            // Duplicates are acknowledged without a handler.
            self.acked
                .entry((spot.clone(), group))
                .or_default()
                .extend(scene.ledger.owners.at(&spot, group).map(|of| of.token));
            return;
        }
        let says: &[Given] = match running {
            Some(Word::Script(Script::Ack)) => &[Given::Done],
            Some(Word::Script(Script::Retry)) => &[Given::Retry],
            Some(Word::Script(Script::Dead)) => &[Given::Reject, Given::Retry],
            // The owner's claim removes poison messages and trimmed entries without a verdict.
            Some(Word::Script(Script::Claim)) => &[],
            _ => {
                return verdict.fail(25, scene.at, Host::Broker(spot.broker), || {
                    format!(
                        "{spot} was acknowledged by {command}, which does not check partition ownership",
                        command = command_name(running)
                    )
                });
            }
        };
        let host = Host::Broker(spot.broker);
        let Some(owner) = scene.ledger.owners.at(&spot, group).copied() else {
            return verdict.fail(25, scene.at, host, || {
                format!(
                    "{spot} was acknowledged in group g{group} by {command} while its partition had no owner",
                    command = command_name(running)
                )
            });
        };
        let own = |hand: &HandState| hand.who == owner.who && hand.token == Some(owner.token);
        let said = |hand: &HandState| says.iter().any(|given| hand.says(*given));
        if !says.is_empty() && !hands.at(&spot).any(|hand| own(hand) && said(hand)) {
            verdict.fail(25, scene.at, host, || {
                let Owner { who, token, .. } = owner;
                format!(
                    "{spot} was acknowledged in group g{group} by {command} while {who} owned its partition with \
                     token {token}; no verdict was given under that token, and older verdicts must have no effect",
                    command = command_name(running)
                )
            });
        }
        self.acked.entry((spot, group)).or_default().insert(owner.token);
    }

    /// Checks an entry that was read, claimed or released.
    fn moved(
        &mut self,
        spot: Spot,
        group: u8,
        to: &Bytes,
        from: Option<&Bytes>,
        scene: &Scene<'_>,
        verdict: &mut Verdict,
    ) {
        let owner = scene.ledger.owners.at(&spot, group);
        let host = Host::Broker(spot.broker);
        let is_free = to.as_ref() == FREE.as_bytes();
        let Some(from) = from else {
            if Who::named(to).is_none_or(|to| owner.is_none_or(|owner| owner.who != to)) {
                verdict.mark("read by who had lost the partition");
                self.strayed.insert((spot, group));
            }
            return;
        };
        self.released.extend(is_free.then(|| (spot.clone(), group)));
        let by = if is_free { from } else { to };
        let by_owner = Who::named(by).is_some_and(|by| owner.is_some_and(|owner| owner.who == by));
        if by_owner {
            if !is_free && from != to && from.as_ref() != FREE.as_bytes() {
                verdict.mark("taken over from a former owner");
            }
            return;
        }
        let by = String::from_utf8_lossy(by);
        let number = if is_free { 25 } else { 26 };
        verdict.fail(number, scene.at, host, || {
            let owner = owner.map_or_else(|| "no consumer".to_string(), |owner| owner.who.to_string());
            let to = String::from_utf8_lossy(to);
            format!("{by} moved {spot} to {to} in group g{group}, but {owner} owns the partition")
        });
    }

    // ---- services ----

    fn delivered(&mut self, service: u32, hand: &HandState, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some((mode, line)) = line_of(hand, scene) else { return };
        let before = self.before.get(&line.broker).copied().unwrap_or(0);
        if line.token <= before {
            return;
        }
        let host = Host::Service(service);
        let place = (line.broker, line.topic, line.group, line.partition);
        let newest = self.newest.entry(place).or_default();
        let leapt = self.leapt.get(&line.broker).copied().unwrap_or(0);
        if line.token < *newest && line.token > leapt {
            verdict.fail(46, scene.at, host, || {
                let (spot, token) = (&hand.spot, line.token);
                format!(
                    "{spot} was delivered with token {token} after a message of its partition was delivered with \
                     token {newest}"
                )
            });
        }
        *newest = line.token.max(*newest);
        let past = self.lines.entry(line).or_default();
        let retry = scene.ledger.is_retry(&hand.spot);
        let strayed = self.strayed.contains(&(hand.spot.clone(), hand.group));
        let id = hand.spot.id;
        // A release before the handler started resets the delivery count, so look for earlier deliveries too.
        let again = scene.ledger.hands.at(&hand.spot).filter(|other| other.group == hand.group).count() > 1;
        let may_be_overtaken = !is_ordered(mode, line) && self.released.contains(&(hand.spot.clone(), hand.group));
        if hand.deliveries == 1 && !again && !retry && !strayed {
            if id < past.first && !verdict.exempts(may_be_overtaken, "exempt from 22: released, without order") {
                verdict.fail(22, scene.at, host, || {
                    format!(
                        "{} was delivered for the first time after {}, which was stored later",
                        hand.spot, past.first
                    )
                });
            }
            past.first = past.first.max(id);
        }
        if !is_ordered(mode, line) {
            return;
        }
        let mut others = scene.ledger.hands.left(hand.who).filter(|other| {
            other.is_held() && other.token.is_some_and(|token| token > before) && !std::ptr::eq(*other, hand)
        });
        let with = others.find(|other| line_of(other, scene).is_some_and(|(_, of)| is_one(of, line)));
        if let Some(other) = with {
            verdict.fail(22, scene.at, host, || {
                let (spot, other) = (&hand.spot, &other.spot);
                format!("{spot} was delivered while {other}, from the same ordering queue, was in flight")
            });
        }
        if let Some(blocks) = past.blocks.take()
            && blocks != hand.spot
            // A message that expires before its retry is not delivered again.
            && expires_at(&blocks, scene).is_none_or(|until| until > scene.at + SLACK_US / 10)
        {
            verdict.fail(22, scene.at, host, || {
                format!("{} was delivered although {blocks} blocks its ordering queue until its retry", hand.spot)
            });
        }
        if !retry && !strayed {
            if id < past.last {
                verdict.fail(22, scene.at, host, || {
                    format!("{} was delivered after {}, which comes later in its ordering queue", hand.spot, past.last)
                });
            }
            past.last = past.last.max(id);
        }
    }

    fn settled(&mut self, hand: &HandState, given: Given, scene: &Scene<'_>) {
        let Some((mode, line)) = line_of(hand, scene) else { return };
        let again = given == Given::Retry && hand.attempt < scene.plan.knobs.max_deliveries;
        let ours = scene.ledger.owners.at(&hand.spot, hand.group).is_some_and(|owner| owner.token == line.token);
        if mode.block && again && ours && is_ordered(mode, line) {
            self.lines.entry(line).or_default().blocks = Some(hand.spot.clone());
        }
    }

    /// Checks that a successful receipt means that the verdict took effect under the delivery's token.
    fn answered(&self, service: u32, hand: Hand, result: &Settled, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(hand) = scene.ledger.hands.hand(service, hand) else { return };
        let Some((mode, line)) = line_of(hand, scene) else { return };
        if *result == Settled::Fenced {
            return verdict.mark("a verdict came too late");
        }
        let takes_effect =
            hand.says(Given::Done) || hand.says(Given::Reject) || (hand.says(Given::Retry) && !mode.block);
        let acked = self.acked.get(&(hand.spot.clone(), hand.group));
        if *result == Settled::Ok && takes_effect && !acked.is_some_and(|tokens| tokens.contains(&line.token)) {
            verdict.fail(25, scene.at, Host::Service(service), || {
                let (who, spot, token) = (hand.who, &hand.spot, line.token);
                format!("{who} was told that its verdict on {spot} took effect, but it never did under token {token}")
            });
        }
    }
}

/// Returns the number of the group if it uses exclusive partitions on this stream.
fn exclusive(stream: &Bytes, group: &Bytes, scene: &Scene<'_>) -> Option<u8> {
    let group = group_number(group)?;
    scene.ledger.owners.mode_of(stream, group).map(|_| group)
}

/// Checks that a member releases a partition with no messages in flight, except those past the handler timeout.
fn check_release(broker: u32, owner: &Owner, partition: u32, scene: &Scene<'_>, verdict: &mut Verdict) {
    let hands = &scene.ledger.hands;
    let by = hands.running_for(broker).and_then(|line| scene.lines.service_of(line));
    let by_itself = hands.running(broker) == Some(Word::Script(Script::Tick)) && by == Some(owner.who.service);
    // A driver hides whether the member had already noticed that it lost the partition.
    if !by_itself || scene.plan.fidelity == Fidelity::Full || hands.consumer(owner.who).is_none_or(|of| of.stopping) {
        return;
    }
    let most = scene.plan.knobs.handler_timeout_ms * 1000;
    let keeps = |hand: &&HandState| {
        let of_it =
            hand.token == Some(owner.token) && partition_of(&hand.spot.key).is_some_and(|(_, of)| of == partition);
        of_it && hand.spot.broker == broker && hand.is_held() && !hand.fenced && scene.at - hand.at < most
    };
    if let Some(hand) = hands.left(owner.who).find(keeps) {
        verdict.fail(51, scene.at, Host::Broker(broker), || {
            format!("{} released partition {partition} while {} was in flight", owner.who, hand.spot)
        });
    }
}

/// Checks that only the partition's owner moves a due retry.
fn check_move(broker: u32, stream: &Bytes, scene: &Scene<'_>, verdict: &mut Verdict) {
    let retries = std::str::from_utf8(stream).ok().and_then(flota_core::key::parse_retry_stream);
    let Some(group) = retries.and_then(|(.., group)| group_number(group.as_bytes())) else { return };
    if scene.ledger.owners.mode_of(stream, group).is_none() {
        return;
    }
    let spot = Spot { broker, key: stream.clone(), id: StreamId::MIN };
    let owner = scene.ledger.owners.at(&spot, group);
    let by = scene.ledger.hands.running_for(broker).and_then(|line| scene.lines.service_of(line));
    if owner.is_none_or(|owner| Some(owner.who.service) != by) {
        verdict.fail(28, scene.at, Host::Broker(broker), || {
            let key = String::from_utf8_lossy(stream);
            format!("a retry was moved to {key} by a service that does not own the partition")
        });
    }
}

/// Returns the ordering queue of a delivery that has a token.
fn line_of(hand: &HandState, scene: &Scene<'_>) -> Option<(Exclusive, Line)> {
    let token = hand.token?;
    let (topic, partition) = partition_of(&hand.spot.key)?;
    let mode = scene.ledger.owners.mode(topic, hand.group)?;
    let key = match mode.order {
        Order::Partition => None,
        _ => hand.item.and_then(|item| scene.plan.work.get(item.0 as usize)).and_then(|work| work.key),
    };
    let (broker, group, who) = (hand.spot.broker, hand.group, hand.who);
    Some((mode, Line { broker, topic, group, partition, token, who, key }))
}

/// Whether each message of the queue must wait for the previous one.
fn is_ordered(mode: Exclusive, line: Line) -> bool {
    match mode.order {
        Order::None => false,
        Order::Key => line.key.is_some(),
        Order::Partition => true,
    }
}

/// Whether two queues are the same apart from their tokens.
fn is_one(one: Line, other: Line) -> bool {
    Line { token: 0, ..one } == Line { token: 0, ..other }
}

fn is_of(line: &Line, stream: &[u8]) -> bool {
    partition_of(stream) == Some((line.topic, line.partition))
}
