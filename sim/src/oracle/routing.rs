//! Routing: invariants 16 to 18.
//!
//! A service's knowledge of its brokers is taken from the events that it reports. A broker with full memory counts as
//! full until a reply on the same connection shows otherwise, and gets an occasional message as a probe. Keyed messages
//! are exempt from 16 and 18, because they may wait for their key's broker. Messages also wait for a broker's
//! registration reply, which gives the number of partitions, and are then written together.

mod fairness;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use flota_core::config::Endpoint;
use flota_core::router::apart;
use flota_core::script::Script;

use self::fairness::{Candidate, Fairness};
use super::address::Address;
use super::track::{Members, News, Standing, Wire, mono_us, seconds};
use super::{Oracle, Scene, Verdict};
use crate::plan::{Plan, Trouble};
use crate::seen::{Host, Item, Line, Seen, What, Word};
use crate::world::{broker_address, broker_at};

pub(super) struct Routing {
    services: Vec<Sender>,
    /// Messages whose send was refused with `NOSCRIPT`.
    unloaded: BTreeSet<Item>,
    /// The time at which each draining broker was marked.
    marked: BTreeMap<u32, u64>,
}

#[derive(Default)]
struct Sender {
    /// Accepted unkeyed messages that are not on any connection.
    unplaced: BTreeSet<Item>,
    /// The messages that became unplaced in this turn.
    wanted_in_turn: Vec<Item>,
    /// Counts the unkeyed messages to each broker since the set of ready brokers last changed.
    fairness: Fairness,
    /// Whether a connection reached its pipeline limit and has not yet drained to half of it.
    crowded: bool,
    /// Whether a registration reply arrived in this turn. The messages that it releases were routed earlier.
    dealt_before: bool,
    /// The replies read in this turn. They may still have counted against the limit when the turn's commands were queued.
    read_in_turn: BTreeMap<Line, usize>,
    /// The last probe of each full broker, on the service's clock.
    probed_us: BTreeMap<Address, u64>,
    /// Brokers that have a clone and have been sent to.
    originals_used: BTreeSet<u32>,
}

impl Routing {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            services: plan.services.iter().map(|_| Sender::default()).collect(),
            unloaded: BTreeSet::new(),
            marked: BTreeMap::new(),
        }
    }
}

impl Oracle for Routing {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        if let (Host::Broker(_), What::Executed { command: Word::Add(Some(item)), refused: Some(refused), .. }) =
            (seen.host, &seen.what)
            && refused == "NOSCRIPT"
        {
            self.unloaded.insert(*item);
        }
        self.note_marks(seen, scene.plan);
        let Host::Service(service) = seen.host else { return };
        self.heeds_marks(service, seen, scene, verdict);
        let Some(sender) = self.services.get_mut(service as usize) else { return };
        match scene.lines.news() {
            News::Wrote(line, word) => {
                // A resend after `NOSCRIPT` goes to the same broker and is not a routing decision.
                if let Word::Add(Some(item)) = word
                    && self.unloaded.remove(item)
                {
                    sender.unplaced.remove(item);
                } else if let Word::Add(Some(item)) = word {
                    sender.placed(service, *item, *line, seen, scene, verdict);
                }
                if let Some((broker, accepted_at)) = scene.lines.get(*line).and_then(|wire| send(wire, word, scene)) {
                    sender.fairness.on_written(broker, accepted_at);
                }
                if let Some(broker) = scene.lines.get(*line).and_then(|wire| registration(wire, word, scene)) {
                    sender.fairness.on_registration_written(broker, seen.at);
                }
                let read = sender.read_in_turn.get(line).copied().unwrap_or(0);
                sender.note_room(service, *line, read, scene, verdict);
            }
            News::Answered(line, word) => {
                *sender.read_in_turn.entry(*line).or_default() += 1;
                if let Some((broker, accepted_at)) = scene.lines.get(*line).and_then(|wire| send(wire, word, scene)) {
                    sender.fairness.on_ended(broker, accepted_at, seen.at);
                }
                if let Some(broker) = scene.lines.get(*line).and_then(|wire| registration(wire, word, scene)) {
                    sender.fairness.on_registration_ended(broker, false, seen.at);
                }
                match word {
                    Word::Add(Some(item)) => sender.wants(*item, scene),
                    word if is_registration(word) => sender.dealt_before = true,
                    _ => {}
                }
                sender.note_room(service, *line, 0, scene, verdict);
            }
            News::Gone(wire) => {
                for word in wire.unanswered.iter() {
                    if let Some((broker, accepted_at)) = send(wire, word, scene) {
                        sender.fairness.on_ended(broker, accepted_at, seen.at);
                    }
                    if let Some(broker) = registration(wire, word, scene) {
                        sender.fairness.on_registration_ended(broker, true, seen.at);
                    }
                    if let Word::Add(Some(item)) = word {
                        self.unloaded.remove(item);
                        sender.wants(*item, scene);
                    }
                }
                sender.fairness.restart_count();
                sender.note_drained(service, scene);
            }
            News::Nothing => sender.see(service, seen, scene, verdict),
        }
    }
}

impl Routing {
    /// Tracks which brokers are marked as draining. A broker is marked again after a restart.
    fn note_marks(&mut self, seen: &Seen, plan: &Plan) {
        match (seen.host, &seen.what) {
            (Host::World, What::FaultBegins(index)) => {
                if let Some(Trouble::FlushAll { broker }) = plan.faults.get(*index as usize).map(|fault| &fault.what) {
                    self.marked.remove(broker);
                }
            }
            (Host::Broker(broker), What::Up(_)) => drop(self.marked.remove(&broker)),
            // The drain marker is the only key that an operator sets or deletes here.
            (
                Host::Broker(broker),
                What::Executed { line: Line::OPERATOR, command: Word::Other(word), refused: None },
            ) => match *word {
                "SET" => drop(self.marked.entry(broker).or_insert(seen.at)),
                "DEL" => drop(self.marked.remove(&broker)),
                _ => {}
            },
            _ => {}
        }
    }

    /// Checks that producers stop sending to a draining broker in time (17). One that awaits a registration reply is
    /// about to learn of the drain.
    fn heeds_marks(&self, service: u32, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let News::Wrote(line, Word::Add(Some(item))) = scene.lines.news() else { return };
        let Some(to) = scene.lines.get(*line).map(|wire| wire.to).filter(|to| !is_asked(service, *to, scene)) else {
            return;
        };
        let Some(broker) = broker_of(to, scene.plan) else { return };
        let Some(since) = self.marked.get(&broker) else { return };
        let known_for = mono_us(scene.plan, service, seen.at).saturating_sub(mono_us(scene.plan, service, *since));
        if known_for > HEARD_US {
            verdict.fail(17, seen.at, seen.host, || {
                format!("{item} was sent to broker {broker}, which has been draining for {}", seconds(known_for))
            });
        }
    }
}

impl Sender {
    fn see(&mut self, service: u32, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        if scene.lines.fleet_changed() {
            self.fairness.restart_count();
        }
        match &seen.what {
            What::Born(_) | What::Died(_) | What::Stopped => *self = Self::default(),
            What::Fleet { address, .. } if at(service, address.into(), scene).any(|standing| standing.full) => {}
            What::Fleet { address, .. } => {
                self.probed_us.remove(&address.into());
            }
            // After a pause the service acts on information from before the pause.
            What::Resumed => self.probed_us.clear(),
            What::Submitted { item, accepted: Ok(()) } => self.wants(*item, scene),
            What::Done { item, result } => {
                self.unplaced.remove(item);
                let word = Word::Add(Some(*item));
                let wires = scene
                    .lines
                    .of(service)
                    .filter(|wire| result.is_err() && wire.unanswered.iter().any(|of| *of == word));
                for (broker, accepted_at) in wires.filter_map(|wire| send(wire, &word, scene)) {
                    self.fairness.on_abandoned(broker, accepted_at);
                }
            }
            What::Turn { .. } => {
                self.conserves(service, seen.at, scene, verdict);
                self.count_unwritten(service, scene);
                self.read_in_turn.clear();
                if std::mem::take(&mut self.dealt_before) {
                    self.fairness.on_released();
                    self.fairness.restart_count();
                }
            }
            _ => {}
        }
    }

    /// Records that a message needs a broker, unless it is resolved. A cancelled send still gets its reply.
    fn wants(&mut self, item: Item, scene: &Scene<'_>) {
        let open = scene.ledger.items.get(item.0 as usize).is_some_and(|state| state.done.is_none());
        if open && is_unkeyed(item, scene.plan) {
            self.unplaced.insert(item);
            self.wanted_in_turn.push(item);
        }
    }

    /// Checks a written message (17) and counts it for fairness (16).
    fn placed(&mut self, service: u32, item: Item, line: Line, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(wire) = scene.lines.get(line) else { return };
        self.unplaced.remove(&item);
        self.avoids_clones(item, wire.to, seen, scene, verdict);
        let there: Vec<&Standing> = at(service, wire.to, scene).collect();
        if !there.iter().any(|standing| standing.ready && !standing.leaving) {
            verdict.fail(17, seen.at, seen.host, || {
                let state = match there.first() {
                    None => "is not in the fleet",
                    Some(standing) if standing.leaving => "has left the fleet",
                    Some(_) => "is not ready",
                };
                format!("{item} was sent to {}, which {state} according to the service's own events", wire.to)
            });
            return;
        }
        if there.iter().all(|standing| standing.draining) {
            verdict.fail(17, seen.at, seen.host, || {
                format!("{item} was sent to {}, which is draining according to the service's own events", wire.to)
            });
            return;
        }
        if !there.iter().any(|standing| standing.is_able()) {
            self.probed(service, item, wire.to, seen, scene, verdict);
            self.fairness.restart_count();
            return;
        }
        if is_unkeyed(item, scene.plan)
            && let Some(to) = broker_of(wire.to, scene.plan)
        {
            self.count(service, to, seen, scene, verdict);
        }
    }

    /// 17: a process that uses a store does not send to its clone.
    fn avoids_clones(&mut self, item: Item, to: Address, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        for (original, clone) in scene.ledger.clones() {
            if to == address_of(original) {
                self.originals_used.insert(original);
            } else if to == address_of(clone) && self.originals_used.contains(&original) {
                verdict.fail(17, seen.at, seen.host, || {
                    format!("{item} was sent to {to}, a clone of broker {original}, which is in use")
                });
            }
        }
    }

    /// Checks the rate of probes, the messages that test whether a broker's memory is still full.
    fn probed(&mut self, service: u32, item: Item, to: Address, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        verdict.mark("a full broker was probed");
        if self.dealt_before {
            // The message waited for a registration reply, so it was routed earlier.
            return;
        }
        let now = mono_us(scene.plan, service, seen.at);
        if let Some(last) = self.probed_us.insert(to, now)
            && now + TURN_US < last + PROBE_US
        {
            verdict.fail(17, seen.at, seen.host, || {
                format!(
                    "{item} was sent to {to}, whose memory is full, {} after the previous probe; probes must be {} \
                     apart",
                    seconds(now - last),
                    seconds(PROBE_US)
                )
            });
        }
    }

    /// Counts an unkeyed send, and checks that its broker is not too far ahead of any other ready broker (16).
    fn count(&mut self, service: u32, to: u32, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let candidates = candidates(service, scene);
        self.fairness.on_routed(to, &candidates, seen.at);
        if self.crowded || self.dealt_before {
            return self.fairness.restart_count();
        }
        // Other messages are routed but not yet written, and their brokers are unknown.
        if !self.unplaced.is_empty() {
            return;
        }
        let (most, apart) = (self.fairness.received(to), apart(candidates.len()));
        if apart > 1 && most > 1 {
            verdict.mark("one of many brokers got several messages");
        }
        if let Some(least) = candidates.iter().find(|other| most > self.fairness.offered(other.broker) + apart) {
            verdict.fail(16, seen.at, seen.host, || {
                format!(
                    "broker {to} has received {most} unkeyed messages since the set of ready brokers changed, and broker \
                     {} has received {}, counting the turns that it lost by falling behind; the counts may differ by at \
                     most {apart}",
                    least.broker,
                    self.fairness.offered(least.broker)
                )
            });
        }
    }

    /// Counts the unkeyed sends that this turn has left waiting for a registration reply.
    fn count_unwritten(&mut self, service: u32, scene: &Scene<'_>) {
        let sends = self.wanted_in_turn.drain(..).filter(|item| self.unplaced.contains(item)).count() as u64;
        if sends > 0 && able(service, scene).any(|standing| is_asked(service, standing.address, scene)) {
            self.fairness.on_unwritten(sends, &candidates(service, scene), scene.at);
        }
    }

    /// Tracks connections that reach their pipeline limit, counting `read` answered commands too, and the moment when
    /// all have drained.
    fn note_room(&mut self, service: u32, line: Line, read: usize, scene: &Scene<'_>, verdict: &mut Verdict) {
        let most = scene.plan.knobs.pipeline as usize;
        if scene.lines.get(line).is_some_and(|wire| wire.unanswered.len() + read >= most) {
            if !self.crowded {
                verdict.mark("a lane was at its limit");
            }
            self.crowded = true;
        } else {
            self.note_drained(service, scene);
        }
    }

    fn note_drained(&mut self, service: u32, scene: &Scene<'_>) {
        if self.crowded && scene.lines.are_drained(service) {
            self.crowded = false;
            self.fairness.restart_count();
        }
    }

    /// Checks that no message waits while a ready broker has capacity (18).
    fn conserves(&self, service: u32, at: u64, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(item) = self.unplaced.first().copied() else { return };
        // This includes a full broker's registration, because probes go there.
        if scene.lines.of(service).any(|wire| wire.unanswered.iter().any(is_registration)) {
            return;
        }
        let half = scene.plan.knobs.pipeline as usize / 2;
        // A broker that has moved is used at only one address, which can be the old one until its connection times out.
        let has_room = |standing: &&Standing| {
            let broker = broker_of(standing.address, scene.plan);
            let is_same = |to| to == standing.address || (broker.is_some() && broker_of(to, scene.plan) == broker);
            let mut addresses = able(service, scene).map(|other| other.address).filter(|to| is_same(*to));
            addresses.all(|to| scene.lines.to(service, to).all(|wire| wire.unanswered.len() <= half))
        };
        if let Some(standing) = able(service, scene).find(has_room) {
            verdict.fail(18, at, Host::Service(service), || {
                format!(
                    "the turn ended with {} messages waiting (including {item}) although {} is ready and has capacity",
                    self.unplaced.len(),
                    standing.address
                )
            });
        }
    }
}

/// The brokers that are due a share of a service's sends. No event says which of two clones is, so neither counts.
fn able<'a>(service: u32, scene: &Scene<'a>) -> impl Iterator<Item = &'a Standing> {
    let ledger = scene.ledger;
    let is_cloned =
        move |at| ledger.clones().any(|(original, clone)| address_of(original) == at || address_of(clone) == at);
    scene.lines.fleet(service).into_iter().flat_map(Members::able).filter(move |standing| !is_cloned(standing.address))
}

fn candidates(service: u32, scene: &Scene<'_>) -> Vec<Candidate> {
    let candidate = |standing: &Standing| {
        let broker = broker_of(standing.address, scene.plan)?;
        Some(Candidate { broker, is_asked: is_asked(service, standing.address, scene) })
    };
    able(service, scene).filter_map(candidate).collect()
}

/// If `word` is a send, returns its broker and the time at which it was accepted.
fn send(wire: &Wire, word: &Word, scene: &Scene<'_>) -> Option<(u32, u64)> {
    let Word::Add(Some(item)) = word else { return None };
    let (accepted_at, _) = scene.ledger.items.get(item.0 as usize)?.accepted?;
    Some((broker_of(wire.to, scene.plan)?, accepted_at))
}

/// If `word` is a registration, returns its broker.
fn registration(wire: &Wire, word: &Word, scene: &Scene<'_>) -> Option<u32> {
    is_registration(word).then(|| broker_of(wire.to, scene.plan))?
}

pub(super) fn broker_of(address: Address, plan: &Plan) -> Option<u32> {
    broker_at(&Endpoint::Ip(address.v4()?.into()), plan.brokers.len())
}

fn address_of(broker: u32) -> Address {
    Address::from(&Endpoint::Ip(broker_address(broker, false)))
}

/// Returns the members at an address.
fn at<'a>(service: u32, address: Address, scene: &Scene<'a>) -> impl Iterator<Item = &'a Standing> {
    scene.lines.fleet(service).map(|members| members.at(address)).into_iter().flatten()
}

/// Whether a topic registration on the broker awaits its reply.
fn is_asked(service: u32, address: Address, scene: &Scene<'_>) -> bool {
    scene.lines.to(service, address).any(|wire| wire.unanswered.iter().any(is_registration))
}

pub(super) fn is_registration(word: &Word) -> bool {
    // For a channel, the only registration is the `EXISTS` that checks for a drain.
    matches!(word, Word::Script(Script::Ensure) | Word::Other("EXISTS"))
}

fn is_unkeyed(item: Item, plan: &Plan) -> bool {
    plan.work.get(item.0 as usize).is_some_and(|work| work.key.is_none())
}

/// How long a turn may collect inputs before it produces the outputs of the first.
const TURN_US: u64 = 1_000;
/// How long a producer may keep using a registration from before the drain began, plus network delay.
const HEARD_US: u64 = 12_500_000;
/// How often a full broker may get a message: the core's default.
const PROBE_US: u64 = 250_000;
