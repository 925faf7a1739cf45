//! Time limits: a live consumer recovers entries that are pending but not in flight (45), consumes from a broker with
//! full memory (48), and reads while it has credit (29).

mod suspects;
#[cfg(test)]
mod tests;
mod waits;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use self::suspects::Suspects;
use self::waits::Waits;
use super::hands::{ConsumerState, HandState, Spot, Who, group_number};
use super::ledger::PendingState;
use super::quiet::Quiet;
use super::{Oracle, Scene, Verdict};
use crate::broker::Change;
use crate::plan::{Exclusive, Fidelity, Plan, Trouble};
use crate::seen::{Given, Host, Seen, What};

pub(crate) struct Progress {
    quiet: Quiet,
    next_look: u64,
    busy: BTreeMap<Who, Busy>,
    suspects: Suspects,
    waits: Waits,
    /// Whether each broker has lost data. An engine finds entries that reappeared only after two claim scans.
    forgetful: Vec<bool>,
    /// The time at which each broker's memory became full, while it is full.
    full: Vec<Option<u64>>,
    /// The last read on a full broker, by broker, stream and group. The next entry of a backlog waits from then on.
    read_at: BTreeMap<(u32, Bytes, Bytes), u64>,
}

/// The last times at which a consumer had a reason not to fetch. A congested command connection counts as `held` and
/// `full`.
#[derive(Clone, Copy, Debug, Default)]
struct Busy {
    /// It had a message in flight.
    held: u64,
    /// It had no free credit.
    full: u64,
}

/// The interval between checks, in microseconds.
const LOOK_US: u64 = 200_000;
/// `Timing::block_margin`.
const MARGIN_US: u64 = 1_000_000;
/// The allowance for round trips, delayed turns and a claim that waits behind other claims.
const SLACK_US: u64 = 2_000_000;

/// How long a reader backs off after an error reply.
const REST_US: u64 = 5_000_000;
/// How long a suspect's last attempt waits for the jobs that run in its process.
const PATIENCE_US: u64 = 10_000_000;

impl Progress {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            quiet: Quiet::new(plan),
            next_look: 0,
            busy: BTreeMap::new(),
            suspects: Suspects::default(),
            waits: Waits::default(),
            forgetful: vec![false; plan.brokers.len()],
            full: vec![None; plan.brokers.len()],
            read_at: BTreeMap::new(),
        }
    }
}

impl Oracle for Progress {
    fn assumes_healthy_workers(&self) -> bool {
        true
    }

    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        self.quiet.see(seen, scene.plan);
        self.suspects.see(seen, scene, verdict);
        self.waits.see(seen);
        match (seen.host, &seen.what) {
            (Host::Broker(broker), What::Forgot(_)) => {
                if let Some(forgetful) = self.forgetful.get_mut(broker as usize) {
                    *forgetful = true;
                }
            }
            (Host::Broker(broker), What::Changed(change))
                if matches!(self.full.get(broker as usize), Some(Some(_))) =>
            {
                if let Change::Pending { key, group, from: None, .. } = &**change {
                    self.read_at.insert((broker, key.clone(), group.clone()), seen.at);
                }
            }
            // The message may have been in flight for less than the interval between checks.
            (Host::Service(service), What::Settled { hand, .. }) => {
                if let Some(hand) = scene.ledger.hands.hand(service, *hand) {
                    self.busy.entry(hand.who).or_default().held = seen.at;
                }
            }
            (Host::World, What::FaultBegins(fault)) => self.fault(*fault, Some(seen.at), scene.plan),
            (Host::World, What::FaultEnds(fault)) => self.fault(*fault, None, scene.plan),
            _ => {}
        }
        if seen.at >= self.next_look {
            self.next_look = seen.at + LOOK_US;
            self.look(scene, verdict);
        }
    }
}

impl Progress {
    fn fault(&mut self, fault: u32, since: Option<u64>, plan: &Plan) {
        if let Some(Trouble::BrokerFull { broker }) = plan.faults.get(fault as usize).map(|fault| &fault.what)
            && let Some(full) = self.full.get_mut(*broker as usize)
        {
            *full = since;
        }
    }

    fn look(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        let stalled = if self.full.iter().any(Option::is_some) { stalled(scene) } else { BTreeMap::new() };
        let hands = scene.ledger.hands.open().flat_map(|(who, _)| scene.ledger.hands.left(who));
        let suspects: Vec<&HandState> = hands.filter(|hand| hand.is_held() && hand.deliveries > 1).collect();
        self.suspects.look(&suspects, &self.quiet, scene);
        self.waits.look(&self.suspects, &self.quiet, scene, verdict);
        let isolating = isolating_services(scene);
        for (who, consumer) in scene.ledger.hands.open() {
            let busy = self.busy.entry(who).or_default();
            // A claim reserves the free credit until its reply arrives, so a congested connection to one broker can
            // hold up the others. With the real driver, a claim is not observable until the socket accepts it.
            let congested_at = self.quiet.congested_at(who.service);
            (busy.held, busy.full) = (busy.held.max(congested_at), busy.full.max(congested_at));
            if consumer.held > 0 || consumer.stopping {
                busy.held = scene.at;
            }
            if consumer.held + stalled.get(&who).copied().unwrap_or(0) >= consumer.in_flight {
                busy.full = scene.at;
            }
            if verdict.exempts(isolating.contains(&who.service), "exempt from 29, 45 and 48: a last attempt waits") {
                (busy.held, busy.full) = (scene.at, scene.at);
            }
            for suspect in suspects.iter().filter(|hand| hand.who.service == who.service) {
                if verdict.exempts(runs_alone(suspect, scene), "exempt from 29, 45 and 48: a last attempt runs alone") {
                    (busy.held, busy.full) = (scene.at, scene.at);
                }
            }
        }
        self.look_at_readers(scene, verdict);
        for ((broker, key), stream) in scene.ledger.streams.iter().filter(|(_, stream)| stream.partition.is_some()) {
            for (name, group) in &stream.groups {
                for (id, pending) in &group.pending {
                    let Some(who) = Who::named(&pending.consumer) else { continue };
                    let spot = Spot { broker: *broker, key: key.clone(), id: *id };
                    self.look_at_pending(&spot, who, pending, scene, verdict);
                }
                let next = stream.entries.range(group.last..).find(|(id, _)| **id > group.last);
                if let (Some((id, entry)), Some(number)) = (next, group_number(name)) {
                    let spot = Spot { broker: *broker, key: key.clone(), id: *id };
                    let read_at = self.read_at.get(&(*broker, key.clone(), name.clone())).copied().unwrap_or(0);
                    self.look_at_waiting(&spot, number, entry.at.max(read_at), scene, verdict);
                }
            }
        }
    }

    /// Checks that a consumer with nothing in flight is reading.
    fn look_at_readers(&self, scene: &Scene<'_>, verdict: &mut Verdict) {
        for (service, broker, idle_since) in self.quiet.idle_readers() {
            let life = scene.ledger.services.get(service as usize).and_then(|state| state.life);
            let ours = |who: &Who| who.service == service && Some(who.life) == life;
            let mut open = scene.ledger.hands.open().filter(|(who, _)| ours(who));
            if life.is_none() || !open.all(|(who, _)| active(who, scene).is_some()) {
                continue;
            }
            // The other connection to this broker may be down, and its backoff may be long.
            if !self.quiet.is_linked(service, broker) {
                continue;
            }
            // A consumer that owns no partition on this broker has nothing to read.
            let Some(owning) = self.readable_since(service, broker, scene) else { continue };
            let busy = self.busy.iter().filter(|(who, _)| ours(who)).map(|(_, busy)| busy.held).max();
            let quiet = self.quiet.since(service, broker, scene.at, scene.plan, |_| false);
            let since = idle_since.max(busy.unwrap_or(0)).max(quiet).max(owning);
            let rests = rests_us(service, scene);
            let most = self.limit_us(broker, scene.plan) + REST_US + rests;
            if scene.at.saturating_sub(since) > most {
                verdict.fail(29, scene.at, Host::Service(service), || {
                    let passed = (scene.at - since) / 1000;
                    format!(
                        "the service has free credit and no messages in flight, but has not read from broker {broker} \
                         for {passed} ms"
                    )
                });
            }
        }
    }

    /// Returns the time since which all of a service's consumers have been entitled to read a broker, or `None` if one
    /// owns no partition there.
    fn readable_since(&self, service: u32, broker: u32, scene: &Scene<'_>) -> Option<u64> {
        let mut since = 0;
        for (who, consumer) in scene.ledger.hands.open().filter(|(who, _)| who.service == service) {
            if scene.ledger.owners.mode(consumer.topic, consumer.group).is_some() {
                since = since.max(self.waits.readable_since(broker, consumer.topic, consumer.group, who, scene)?);
            }
        }
        Some(since)
    }

    /// Checks that an entry pending under a live consumer is in flight there, or is recovered in time.
    fn look_at_pending(&self, spot: &Spot, who: Who, pending: &PendingState, scene: &Scene<'_>, verdict: &mut Verdict) {
        if let Some(consumer) = scene.ledger.hands.consumer(who)
            && let Some(mode) = scene.ledger.owners.mode(consumer.topic, consumer.group)
        {
            return self.look_at_left(spot, (who, consumer.group, mode), pending, scene, verdict);
        }
        let hands = &scene.ledger.hands;
        let Some(consumer) = active(who, scene) else { return };
        if !self.quiet.is_linked(who.service, spot.broker) {
            return;
        }
        let mine = |hand: &&HandState| hand.who == who;
        if hands.at(spot).filter(mine).any(HandState::is_held) {
            return;
        }
        let last = hands.at(spot).filter(mine).filter_map(|hand| hand.verdict).next_back();
        let said_at = last.map_or(0, |(_, at)| at);
        if last.is_some_and(|(given, at)| given == Given::Done && at >= pending.since) {
            self.look_at_unacknowledged(spot, who, said_at, scene, verdict);
        }
        let busy = self.busy.get(&who).copied().unwrap_or_default();
        let suspect = if pending.deliveries > 1 { self.suspects.last_at(who.service, scene.at) } else { 0 };
        let quiet = self.quiet.since(who.service, spot.broker, scene.at, scene.plan, |_| false);
        let since = pending.since.max(said_at).max(busy.full).max(suspect).max(quiet);
        let most = self.limit_us(spot.broker, scene.plan);
        if scene.at.saturating_sub(since) > most && consumer.held < consumer.in_flight {
            verdict.fail(45, scene.at, Host::Broker(spot.broker), || {
                let (passed, known) = ((scene.at - since) / 1000, last.map(|(given, _)| given));
                format!(
                    "{spot} is pending under {who} but not in flight (last verdict: {known:?}) after {passed} ms \
                     without faults; the limit is {} ms",
                    most / 1000
                )
            });
        }
    }

    /// Checks that a pending entry of an exclusive partition is in flight at the owner, or is recovered in time.
    fn look_at_left(
        &self,
        spot: &Spot,
        (from, group, mode): (Who, u8, Exclusive),
        pending: &PendingState,
        scene: &Scene<'_>,
        verdict: &mut Verdict,
    ) {
        let Some(owner) = scene.ledger.owners.at(spot, group).copied() else { return };
        let who = owner.who;
        let Some(consumer) = active(who, scene) else { return };
        let mut mine = scene.ledger.hands.at(spot).filter(|hand| hand.who == who);
        if !self.quiet.is_linked(who.service, spot.broker) || mine.any(HandState::is_held) {
            return;
        }
        let mine = scene.ledger.hands.at(spot).filter(|hand| hand.who == who);
        let said_at = mine.filter_map(|hand| hand.verdict).map(|(_, at)| at).max().unwrap_or(0);
        // The entry may wait in an ordering queue, behind a message in flight or for its blocking retry. Neither is
        // observable.
        let busy = self.busy.get(&who).copied().unwrap_or_default();
        let rests = if mode.block { scene.plan.knobs.retry_cap_ms * 1000 } else { 0 };
        let quiet = self.quiet.since(who.service, spot.broker, scene.at, scene.plan, |_| false);
        let suspect = if pending.deliveries > 1 { self.suspects.last_at(who.service, scene.at) } else { 0 };
        let since = pending.since.max(said_at).max(busy.held).max(busy.full).max(suspect).max(owner.since).max(quiet);
        let since = since.max(self.waits.last_at(spot, group));
        // An entry that a former owner's late read fetched is found only by a claim scan.
        let found = if from == who { 0 } else { 3 * scene.plan.knobs.claim_period_ms * 1000 * 6 / 5 };
        let most = self.limit_us(spot.broker, scene.plan) + rests + found;
        if scene.at.saturating_sub(since) > most && consumer.held < consumer.in_flight {
            verdict.fail(45, scene.at, Host::Broker(spot.broker), || {
                let passed = (scene.at - since) / 1000;
                format!(
                    "{spot} is pending under {from}, and the partition's owner, {who}, has not delivered it after \
                     {passed} ms without faults; the limit is {} ms",
                    most / 1000
                )
            });
        }
    }

    /// Returns the time allowed to recover an orphaned entry. The old connection's read may block for the full time,
    /// and the new connection's read must finish first.
    fn limit_us(&self, broker: u32, plan: &Plan) -> u64 {
        let knobs = &plan.knobs;
        let network = 20 * (plan.network.latency_us + plan.network.jitter_us) + 4 * plan.network.spike_us;
        let block = 2 * knobs.block_ms * 1000 + MARGIN_US + SLACK_US + network;
        let forgetful = self.forgetful.get(broker as usize).copied().unwrap_or(false);
        // Two claim scans that agree, plus one that was just missed, each up to a fifth later than its period.
        block + if forgetful { 4 * knobs.claim_period_ms * 1000 * 6 / 5 } else { 0 }
    }

    fn look_at_unacknowledged(&self, spot: &Spot, who: Who, said_at: u64, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(full) = self.full.get(spot.broker as usize).copied().flatten() else { return };
        let quiet = self.quiet.since(who.service, spot.broker, scene.at, scene.plan, is_full);
        let since = full.max(said_at).max(quiet);
        let most = self.limit_us(spot.broker, scene.plan);
        if scene.at.saturating_sub(since) > most {
            verdict.fail(48, scene.at, Host::Broker(spot.broker), || {
                let passed = (scene.at - since) / 1000;
                format!(
                    "the broker's memory is full, and {spot} is still unacknowledged {passed} ms after {who} finished \
                     it"
                )
            });
        }
    }

    /// Checks that an undelivered entry on a broker with full memory is read in time.
    fn look_at_waiting(&self, spot: &Spot, group: u8, next_at: u64, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(full) = self.full.get(spot.broker as usize).copied().flatten() else { return };
        let most = self.limit_us(spot.broker, scene.plan);
        for (who, consumer) in scene.ledger.hands.open().filter(|(_, consumer)| consumer.group == group) {
            let stream = scene.ledger.streams.get(&(spot.broker, spot.key.clone()));
            let topic = stream.and_then(|stream| stream.partition.as_ref());
            let reads = topic.is_some_and(|(topic, _)| *topic == Plan::topic(consumer.topic));
            if !reads || active(who, scene).is_none() || !self.quiet.is_linked(who.service, spot.broker) {
                continue;
            }
            let quiet = self.quiet.since(who.service, spot.broker, scene.at, scene.plan, is_full);
            let busy = self.busy.get(&who).copied().unwrap_or_default();
            let mut since = full.max(next_at).max(busy.full).max(quiet);
            if scene.ledger.owners.mode(consumer.topic, consumer.group).is_some() {
                let Some(owner) = scene.ledger.owners.at(spot, group).filter(|owner| owner.who == who) else {
                    continue;
                };
                since = since.max(owner.since).max(busy.held).max(self.waits.last_at(spot, group));
            }
            if scene.at.saturating_sub(since) > most {
                verdict.fail(48, scene.at, Host::Broker(spot.broker), || {
                    let passed = (scene.at - since) / 1000;
                    format!("the broker's memory is full, and {who} has not read {spot} after {passed} ms")
                });
            }
        }
    }
}

/// Counts each consumer's entries whose retry is not yet stored. While memory is full they use credit like messages in
/// flight.
fn stalled(scene: &Scene<'_>) -> BTreeMap<Who, u32> {
    let mut stalled = BTreeMap::new();
    for ((broker, key), stream) in scene.ledger.streams.iter().filter(|(_, stream)| stream.partition.is_some()) {
        for (id, pending) in stream.groups.values().flat_map(|group| &group.pending) {
            let Some(who) = Who::named(&pending.consumer) else { continue };
            let spot = Spot { broker: *broker, key: key.clone(), id: *id };
            let last = scene.ledger.hands.at(&spot).rfind(|hand| hand.who == who);
            if last.is_some_and(|hand| hand.says(Given::Retry)) {
                *stalled.entry(who).or_default() += 1;
            }
        }
    }
    stalled
}

/// Returns how long a blocking retry may hold a service's credit without being in flight.
fn rests_us(service: u32, scene: &Scene<'_>) -> u64 {
    let mut open = scene.ledger.hands.open().filter(|(who, _)| who.service == service);
    let blocks = open.any(|(_, of)| scene.ledger.owners.mode(of.topic, of.group).is_some_and(|mode| mode.block));
    if blocks { scene.plan.knobs.retry_cap_ms * 1000 } else { 0 }
}

/// Returns the consumer if it is running, and neither paused nor stopping.
pub(super) fn active<'a>(who: Who, scene: &Scene<'a>) -> Option<&'a ConsumerState> {
    let service = scene.ledger.services.get(who.service as usize)?;
    if service.paused || service.stopping || service.life != Some(who.life) {
        return None;
    }
    scene.ledger.hands.consumer(who).filter(|consumer| consumer.ended.is_none() && !consumer.stopping)
}

fn is_full(what: &Trouble) -> bool {
    matches!(what, Trouble::BrokerFull { .. })
}

/// Returns the services in which a suspect's last attempt waits for running jobs. The driver holds that delivery back,
/// so only its claim is observable, which the broker has not counted.
fn isolating_services(scene: &Scene<'_>) -> BTreeSet<u32> {
    let mut services = BTreeSet::new();
    if scene.plan.fidelity != Fidelity::Full {
        return services;
    }
    let (hands, last_attempt) = (&scene.ledger.hands, u64::from(scene.plan.knobs.max_deliveries.max(3)));
    for ((broker, key), stream) in &scene.ledger.streams {
        for (id, pending) in stream.groups.values().flat_map(|group| &group.pending) {
            let (Some(who), Some(entry)) = (Who::named(&pending.consumer), stream.entries.get(id)) else { continue };
            if u64::from(entry.attempt) + pending.deliveries < last_attempt || active(who, scene).is_none() {
                continue;
            }
            let spot = Spot { broker: *broker, key: key.clone(), id: *id };
            let Some(taken) = hands.taken(&spot, who).filter(|at| scene.at <= at + PATIENCE_US) else { continue };
            let is_delivered = hands.at(&spot).any(|hand| hand.who == who && hand.at >= taken);
            if !is_delivered && hands.open().any(|(other, of)| other.service == who.service && of.held > 0) {
                services.insert(who.service);
            }
        }
    }
    services
}

/// The driver starts no other job during a suspect's last attempt, if that is at least the third, until it times out.
fn runs_alone(suspect: &HandState, scene: &Scene<'_>) -> bool {
    let knobs = &scene.plan.knobs;
    scene.plan.fidelity == Fidelity::Full
        && suspect.attempt >= knobs.max_deliveries.max(3)
        && scene.at <= suspect.at + knobs.handler_timeout_ms * 1000
}
