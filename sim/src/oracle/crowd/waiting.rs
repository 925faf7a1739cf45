//! Waiting in a crowd: while a worker is idle, messages are read and claimed promptly (77), and scheduled messages are
//! moved as promptly as the manual says (73).
//!
//! Each wait is judged when it ends. Invariants 19 and 53 cover a wait that never ends.

use std::collections::BTreeMap;

use bytes::Bytes;
use flota_core::script::Script;

use crate::broker::Change;
use crate::oracle::consumer::is_recovering;
use crate::oracle::progress::active;
use crate::oracle::quiet::Quiet;
use crate::oracle::{Oracle, Scene, Spot, Verdict, Who};
use crate::plan::{Plan, Trouble};
use crate::seen::{Host, Item, Operated, Seen, What, Word};
use crate::world;

/// The round trips that a message may wait: in any case, for each stream that a worker may poll first, and for each
/// worker that was busy and each other entry that was read meanwhile.
const TRIPS: u64 = 16;
const TRIPS_PER_STREAM: u64 = 2;
const TRIPS_PER_HANDOVER: u64 = 4;
/// The longest that a service defers a turn, in microseconds.
const TURN_US: u64 = 200;
/// The longest wait after a fault, in microseconds.
const RECOVERY_US: u64 = 4_000_000;
/// How long after a fault such a wait may begin, in microseconds. A dead worker's blocked command can still take a wake-up.
const UNSETTLED_US: u64 = 6_000_000;
/// The manual's intervals between polls for scheduled messages: on a quiet topic, and after a due message.
const IDLE_POLL_US: u64 = 1_500_000;
const BUSY_POLL_US: u64 = 1_000_000;
/// The longest wait of a released entry without faults, in microseconds.
const RELEASE_US: u64 = 1_000_000;
/// The longest time between one member's checks for released entries, in microseconds.
const CHECK_US: u64 = 2_000_000;
/// The allowance for the round trips and rounded timers of a move or a claim, in microseconds.
const SLACK_US: u64 = 50_000;

pub(super) struct Waiting {
    quiet: Quiet,
    /// For each broker, the time since which some worker has always had free credit and connections to it.
    idle_since: Vec<Option<u64>>,
    /// The last time at which each worker was without free credit.
    busy_at: BTreeMap<Who, u64>,
    /// The times at which entries were read, on any broker.
    reads: Vec<u64>,
    /// The time at which each worker was killed or frozen, or last got an entry after that.
    silent_since: BTreeMap<Who, u64>,
    /// The last time at which a scheduled message was moved on each broker, and the last one before that move.
    moved_at: BTreeMap<u32, (u64, u64)>,
    /// The time of the last fault, or of the last connection that a fault closed or that replaced one.
    disturbed_at: Option<u64>,
    /// Whether a fault has hit a broker, so that workers may still be reconnecting.
    has_broker_fault: bool,
    /// The time by which all workers know that the group is not paused.
    running_from: u64,
}

impl Waiting {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            quiet: Quiet::new(plan),
            idle_since: vec![None; plan.brokers.len()],
            busy_at: BTreeMap::new(),
            reads: Vec::new(),
            silent_since: BTreeMap::new(),
            moved_at: BTreeMap::new(),
            disturbed_at: None,
            has_broker_fault: false,
            running_from: 0,
        }
    }
}

impl Oracle for Waiting {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        self.quiet.see(seen, scene.plan);
        match (seen.host, &seen.what) {
            (Host::World, What::FaultBegins(fault) | What::FaultEnds(fault)) => self.on_fault(*fault, scene),
            (Host::Service(service), what) => self.see_service(service, what, scene),
            (Host::Broker(broker), What::Changed(change)) if !is_recovering(scene.ledger, broker) => {
                self.see_change(broker, change, scene, verdict);
            }
            _ => {}
        }
    }
}

impl Waiting {
    fn on_fault(&mut self, fault: u32, scene: &Scene<'_>) {
        let Some(mut what) = scene.plan.faults.get(fault as usize).map(|fault| fault.what.clone()) else { return };
        // A worker that stops gracefully can hand its duties over, and a draining broker is read as usual.
        if !matches!(what, Trouble::ServiceStop { .. } | Trouble::BrokerDrain { .. }) {
            self.disturbed_at = Some(scene.at);
            self.has_broker_fault |= what.broker_mut().is_some();
        }
    }

    fn see_service(&mut self, service: u32, what: &What, scene: &Scene<'_>) {
        let hands = &scene.ledger.hands;
        match what {
            What::Operated(Operated::Paused(..)) => self.running_from = u64::MAX,
            What::Operated(Operated::Resuming(..)) => self.running_from = scene.at + scan_us(scene.plan),
            What::Died(_) | What::Paused => {
                self.disturbed_at = Some(scene.at);
                self.silent_since.extend(hands.newest(service, 0).map(|who| (who, scene.at)));
            }
            What::Resumed => self.silent_since.retain(|who, _| Some(*who) != hands.newest(service, 0)),
            What::Connected(_) | What::Closed { .. } | What::HungUp(_) => {
                self.disturbed_at = self.disturbed_at.max(self.has_broker_fault.then_some(scene.at));
            }
            What::Settled { hand, .. } => {
                let was_full = |who: &Who| hands.consumer(*who).is_some_and(|of| of.held + 1 >= of.in_flight);
                let who = hands.hand(service, *hand).map(|hand| hand.who).filter(was_full);
                self.busy_at.extend(who.map(|who| (who, scene.at)));
            }
            What::Delivered(_) | What::Stopping { .. } | What::Unsubscribing(_) => {}
            _ => return,
        }
        let has_credit = |who: &Who| active(*who, scene).is_some_and(|of| of.held < of.in_flight);
        for (since, broker) in self.idle_since.iter_mut().zip(0u32..) {
            let mut idle = hands.open().map(|(who, _)| who).filter(has_credit);
            *since = idle.any(|who| self.quiet.is_linked(who.service, broker)).then(|| since.unwrap_or(scene.at));
        }
    }

    fn see_change(&mut self, broker: u32, change: &Change, scene: &Scene<'_>, verdict: &mut Verdict) {
        match change {
            Change::Pending { key, id, consumer, from, idle_ms, deliveries, .. } => {
                let Some(who) = Who::named(consumer) else { return };
                self.silent_since.entry(who).and_modify(|since| *since = scene.at);
                let spot = Spot { broker, key: key.clone(), id: *id };
                match from {
                    None => self.judge_read(&spot, scene, verdict),
                    // An entry that was delivered twice before is a suspect, and may have to wait for other suspects.
                    Some(from) if from != consumer && *deliveries <= 2 => {
                        self.judge_claim(&spot, from, idle_ms.unsigned_abs() * 1_000, scene, verdict);
                    }
                    Some(_) => {}
                }
            }
            Change::Added { key, fields, .. }
                if scene.ledger.hands.running(broker) == Some(Word::Script(Script::Move)) =>
            {
                let is_partition = std::str::from_utf8(key).ok().and_then(flota_core::key::parse_partition).is_some();
                if let Some(item) = world::item_in(fields).filter(|_| is_partition) {
                    self.judge_move(broker, item, scene, verdict);
                }
            }
            _ => {}
        }
    }

    fn judge_read(&mut self, spot: &Spot, scene: &Scene<'_>, verdict: &mut Verdict) {
        self.reads.push(scene.at);
        let stream = scene.ledger.streams.get(&(spot.broker, spot.key.clone()));
        let Some(entry) = stream.and_then(|stream| stream.entries.get(&spot.id)) else { return };
        let Some(since) = self.idle_from(spot.broker, entry.at) else { return };
        let was_busy = |(who, of): &(Who, &crate::oracle::ConsumerState)| {
            of.held >= of.in_flight || self.busy_at.get(who).is_some_and(|at| *at >= since)
        };
        let busy = scene.ledger.hands.open().filter(was_busy).count() as u64;
        let reads =
            (self.reads.len() - 1 - self.reads.partition_point(|at| *at < since).min(self.reads.len() - 1)) as u64;
        let trips = TRIPS + TRIPS_PER_STREAM * super::streams(scene.ledger) + TRIPS_PER_HANDOVER * (busy + reads);
        let network = &scene.plan.network;
        let limit = trips * (2 * (network.latency_us + network.jitter_us) + TURN_US);
        let waited = scene.at.saturating_sub(since);
        if waited <= limit {
            return verdict.mark("a message was read promptly beside an idle worker");
        }
        if self.recovered_by(since).is_some_and(|at| scene.at <= at) {
            return verdict.mark("a message waited for a crowd to recover");
        }
        verdict.fail(77, scene.at, Host::Broker(spot.broker), || {
            let limit = match self.recovered_by(since) {
                Some(at) => format!("{} ms after a fault", (at - since) / 1_000),
                None => format!("{trips} round trips, or {} ms", limit / 1_000),
            };
            format!(
                "{spot} waited {} ms beside an idle worker, while {busy} workers were busy and {reads} other entries were \
                 read; the limit is {limit}",
                waited / 1_000
            )
        });
    }

    /// Checks the claim of an entry that had been pending under the consumer `from`, untouched for `idle_us`.
    fn judge_claim(&self, spot: &Spot, from: &Bytes, idle_us: u64, scene: &Scene<'_>, verdict: &mut Verdict) {
        let touched_at = scene.at.saturating_sub(idle_us);
        let claimable_at = match Who::named(from) {
            // The entry was released.
            None => touched_at,
            Some(who) => {
                let ended = scene.ledger.hands.consumer(who).and_then(|of| of.ended);
                let Some(silent_at) = self.silent_since.get(&who).copied().max(ended) else { return };
                silent_at.max(touched_at) + scene.plan.knobs.claim_idle_ms * 1_000
            }
        };
        // A fault can cost the scan that was under way.
        let Some(since) = self.idle_from(spot.broker, claimable_at.max(self.disturbed_at.unwrap_or(0))) else { return };
        let is_released = Who::named(from).is_none() && self.recovered_by(since).is_none();
        let (waited, limit) =
            (scene.at.saturating_sub(since), if is_released { RELEASE_US } else { scan_us(scene.plan) });
        if waited <= limit && is_released {
            return verdict.mark("a released entry was claimed within a second");
        }
        if waited <= limit {
            return verdict.mark("a claim in a crowd was prompt");
        }
        // The members share these checks, and the few that still run do not know that the others have fallen silent.
        let is_checked_seldom = is_released && waited <= CHECK_US + SLACK_US && self.are_most_silent(scene);
        if verdict.exempts(is_checked_seldom, "exempt from 77: a release while most workers are silent") {
            return;
        }
        verdict.fail(77, scene.at, Host::Broker(spot.broker), || {
            let (from, waited, limit) = (String::from_utf8_lossy(from), waited / 1_000, limit / 1_000);
            format!(
                "{spot} could be claimed from {from} for {waited} ms beside an idle worker; the limit is {limit} ms"
            )
        });
    }

    fn judge_move(&mut self, broker: u32, item: Item, scene: &Scene<'_>, verdict: &mut Verdict) {
        let (last, before) = self.moved_at.entry(broker).or_default();
        if *last + SLACK_US < scene.at {
            *before = *last;
        }
        *last = scene.at;
        let previous = *before;
        let Some(delay_ms) = scene.plan.work.get(item.0 as usize).and_then(|work| work.delay_ms) else { return };
        let Some((_, _, stored)) = scene.ledger.items.get(item.0 as usize).and_then(|state| state.stores.last()) else {
            return;
        };
        let (delay, due) = (delay_ms * 1_000, stored + delay_ms * 1_000);
        let alone = if delay < BUSY_POLL_US { IDLE_POLL_US } else { IDLE_POLL_US.saturating_sub(delay) };
        let limit = SLACK_US + if previous + BUSY_POLL_US > due { alone.max(BUSY_POLL_US) } else { alone };
        if scene.at <= due + limit {
            return verdict.mark("a short delay in a crowd was prompt");
        }
        if self.recovered_by(*stored).is_none_or(|at| scene.at > at.max(due + RECOVERY_US)) {
            verdict.fail(73, scene.at, Host::Broker(broker), || {
                let (late, limit) = ((scene.at - due) / 1_000, limit / 1_000);
                format!("{item} had a delay of {delay_ms} ms and was {late} ms late; without faults, the limit is {limit} ms")
            });
        }
    }

    /// Whether at least half of the workers are killed or frozen.
    fn are_most_silent(&self, scene: &Scene<'_>) -> bool {
        let running = scene.ledger.hands.open().filter(|(who, _)| !self.silent_since.contains_key(who)).count();
        self.silent_since.len() >= running
    }

    /// The time from `at` on since which the group has been running, with an idle worker for `broker`.
    fn idle_from(&self, broker: u32, at: u64) -> Option<u64> {
        let idle_since = (*self.idle_since.get(broker as usize)?)?;
        (self.running_from < u64::MAX).then(|| at.max(idle_since).max(self.running_from))
    }

    /// The time by which a wait that began at `since` must end, if a fault may have caused it.
    fn recovered_by(&self, since: u64) -> Option<u64> {
        self.disturbed_at.filter(|at| since < at + UNSETTLED_US).map(|at| since.max(at) + RECOVERY_US)
    }
}

/// The longest time between two claim scans.
fn scan_us(plan: &Plan) -> u64 {
    plan.knobs.claim_period_ms * 1_200 + SLACK_US
}
