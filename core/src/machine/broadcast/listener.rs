//! One subscription to a channel: its cursor in each store, and the messages that it has received.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use super::cursor::{Clock, Cursor, Found, Missed};
use super::seen::{MessageName, Ring, Seen};
use crate::config::Endpoint;
use crate::effect::{Cx, is_same_process};
use crate::id::{BrokerId, ListenerId, Table};
use crate::key::Key;
use crate::mutant::Mutant;
use crate::op::Listen;
use crate::output::{Event, Gap, Heard};
use crate::reply::{Entries, StreamId};
use crate::rng::Seed;
use crate::session::{Identity, StoreMatch};
use crate::time::Mono;
use crate::topic::LEAST_KEPT;

/// How many stores are remembered after they have left the fleet.
const REMEMBERED: usize = 16;

#[derive(Debug)]
pub(super) struct Listener {
    id: ListenerId,
    pub(super) spec: Listen,
    /// The channel's stream.
    pub(super) key: Key,
    since: Mono,
    here: Table<BrokerId, StoreState>,
    /// The state of departed stores, oldest first. They may return at another address.
    gone: VecDeque<StoreState>,
    /// The brokers that were ready when the listener started and have not yet reported the end of their stream.
    awaited: Vec<BrokerId>,
    is_listening: bool,
    seen: Seen,
    /// Messages that were delivered and that the application has not taken yet.
    untaken: u64,
    /// The buffer is full, until half of it is taken. A full listener is left out of reads, so it delays no other
    /// listener, and its unread messages stay on the brokers and not in memory.
    pub(super) is_full: bool,
}

/// A listener's state on one store.
#[derive(Debug)]
struct StoreState {
    server: Identity,
    stage: Stage,
    cursor: Option<Cursor>,
    ring: Ring,
    check: Option<Check>,
    /// The serial of the latest inspection. Replies to earlier ones describe an older cursor and are ignored. They can
    /// arrive late, because a script is sent again after `NOSCRIPT`.
    asked: Option<u32>,
}

/// The next step for a listener on one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The end of the stream must be requested.
    New,
    ExpectBegin,
    /// The cursor must be verified, for example after a reconnect.
    Unverified,
    ExpectInspection,
    /// The listener reads new entries.
    Live,
    /// The key is not a stream. It is inspected again later.
    Refused,
}

/// A pending check after a large read, which may have skipped entries that were already trimmed.
#[derive(Debug)]
struct Check {
    before: Cursor,
    batch: Arc<Entries>,
    read: Range<usize>,
}

impl Listener {
    pub(super) fn new(id: ListenerId, spec: Listen, seed: Seed, since: Mono) -> Self {
        let key = spec.channel.partitions().first().cloned().unwrap_or_else(crate::key::nothing);
        Self {
            id,
            spec,
            key,
            since,
            here: Table::default(),
            gone: VecDeque::new(),
            awaited: Vec::new(),
            is_listening: false,
            seen: Seen::new(seed),
            untaken: 0,
            is_full: false,
        }
    }

    // ---- broker events ----

    /// Attaches the listener to a ready broker, whose store may be new, unchanged or moved. `is_left` tests whether
    /// another broker is unavailable.
    pub(super) fn attach(
        &mut self,
        broker: BrokerId,
        server: &Identity,
        is_left: impl Fn(BrokerId) -> bool,
        cx: &mut Cx<'_>,
    ) {
        if let Some(state) = self.here.get_mut(broker) {
            if state.server.compare(server) == StoreMatch::Same {
                state.server.update_store_id(server);
                return self.inspect_refused(broker);
            }
            let cursor = state.cursor.filter(|cursor| cursor.id() > StreamId::MIN);
            self.detach(broker);
            if let Some(cursor) = cursor {
                let missed = Missed { after: cursor.id(), before: None, count: None, forgotten: true };
                self.report_gap(server.endpoint().clone(), missed, cx);
            }
        }
        let moved = self.here.iter().find(|(other, state)| is_left(*other) && state.server.shares_store(server));
        if let Some(other) = moved.map(|(other, _)| other) {
            self.detach(other);
        }
        let known = self.gone.iter().position(|state| state.server.shares_store(server));
        let mut state = known.and_then(|at| self.gone.remove(at)).unwrap_or_else(|| StoreState {
            server: server.clone(),
            stage: Stage::New,
            cursor: None,
            ring: Ring::for_stream_of(u64::from(self.spec.channel.keeps().unwrap_or(LEAST_KEPT))),
            check: None,
            asked: None,
        });
        state.server.update_store_id(server);
        state.server.set_endpoint(server.endpoint().clone());
        self.here.insert(broker, state);
    }

    pub(super) fn mark_cloned(&mut self, broker: BrokerId) {
        if let Some(state) = self.here.get_mut(broker) {
            state.server.mark_cloned();
        }
    }

    /// Detaches the listener from a broker that has left or has another store.
    pub(super) fn detach(&mut self, broker: BrokerId) {
        let Some(mut state) = self.here.remove(broker) else { return };
        (state.check, state.asked) = (None, None);
        state.stage = if state.cursor.is_some() { Stage::Unverified } else { Stage::New };
        self.gone.push_back(state);
        if self.gone.len() > REMEMBERED
            && let Some(state) = self.gone.pop_front()
        {
            self.seen.forget(state.ring);
        }
    }

    /// Requires the cursor to be verified before the next read.
    pub(super) fn require_verification(&mut self, broker: BrokerId) {
        if let Some(state) = self.here.get_mut(broker)
            && state.cursor.is_some()
            && state.stage != Stage::Refused
        {
            state.stage = Stage::Unverified;
            (state.check, state.asked) = (None, None);
        }
    }

    /// Schedules the periodic verification of the cursor, unless a check is already pending.
    pub(super) fn verify_periodically(&mut self, broker: BrokerId) {
        if self.here.get(broker).is_some_and(|state| state.stage == Stage::Live && state.check.is_none()) {
            self.require_verification(broker);
        }
    }

    /// Repeats an inspection that got no usable reply.
    pub(super) fn ask_again(&mut self, broker: BrokerId) {
        let Some(state) = self.here.get_mut(broker) else { return };
        state.asked = None;
        match state.stage {
            Stage::ExpectBegin => state.stage = Stage::New,
            Stage::ExpectInspection => state.stage = Stage::Unverified,
            // The inspection was for a check, which is still pending.
            _ => {}
        }
    }

    // ---- start ----

    /// Delays [`Event::Listening`] until this broker has reported the end of its stream. From then on no message can be
    /// missed, whatever the clocks say. Reading from `$` would not do, because each read would start at a new end.
    pub(super) fn await_answer(&mut self, broker: BrokerId) {
        self.awaited.push(broker);
    }

    /// Stops waiting for a broker that has replied or is unavailable. An unavailable one is treated like a broker that
    /// joins later.
    pub(super) fn answered(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.awaited.retain(|awaited| *awaited != broker);
        self.report_if_listening(cx);
    }

    pub(super) fn report_if_listening(&mut self, cx: &mut Cx<'_>) {
        if self.awaited.is_empty() && !core::mem::replace(&mut self.is_listening, true) {
            cx.event(Event::Listening { listener: self.id });
        }
    }

    // ---- inspections ----

    pub(super) fn stage(&self, broker: BrokerId) -> Option<Stage> {
        self.here.get(broker).map(|state| state.stage)
    }

    /// Whether a check is pending and not sent yet.
    pub(super) fn has_check(&self, broker: BrokerId) -> bool {
        self.here.get(broker).is_some_and(|state| state.check.is_some() && state.asked.is_none())
    }

    /// Whether the listener waits for the inspection with this serial.
    pub(super) fn awaits(&self, broker: BrokerId, serial: u32) -> bool {
        self.here.get(broker).is_some_and(|state| state.asked == Some(serial))
    }

    /// The id of the last entry read.
    pub(super) fn position(&self, broker: BrokerId) -> Option<StreamId> {
        self.here.get(broker)?.cursor.map(|cursor| cursor.id())
    }

    /// How far back the listener reads a broker that was not ready when it started. `None` if the broker was.
    pub(super) fn lookback_ms(&self, broker: BrokerId, now: Mono) -> Option<u64> {
        (!self.awaited.contains(&broker)).then(|| super::cursor::lookback_ms(now.since(self.since)))
    }

    /// Records that an inspection is being sent. Returns the ids of the two entries that it must look up.
    pub(super) fn ask(&mut self, broker: BrokerId, serial: u32) -> Option<[StreamId; 2]> {
        let state = self.here.get_mut(broker)?;
        state.asked = Some(serial);
        match state.stage {
            Stage::New => state.stage = Stage::ExpectBegin,
            Stage::Unverified => state.stage = Stage::ExpectInspection,
            _ => {}
        }
        let at = if let Some(check) = &state.check { check.before } else { state.cursor? };
        Some([at.id(), at.start_id()])
    }

    /// Applies the result of an inspection. `now_ms` is the server's time.
    pub(super) fn on_found(&mut self, broker: BrokerId, found: &Found, now_ms: u64, run: &Arc<str>, cx: &mut Cx<'_>) {
        let was_there = self.awaited.contains(&broker);
        let Some(state) = self.here.get_mut(broker) else { return };
        state.asked = None;
        state.ring.fit(found.len);
        let clock = Clock { now_ms, ago: cx.now.mono.since(self.since) };
        let missed = match (&mut state.cursor, state.check.take()) {
            (Some(cursor), Some(check)) => {
                let is_earlier = |index: &usize| found.first.is_none_or(|first| check.batch.id(*index) < first);
                let read = check.read.clone().filter(is_earlier).count() as u64;
                cursor.check(&check.before, read, found)
            }
            (Some(cursor), None) => {
                state.stage = Stage::Live;
                if cx.mutant(Mutant::ListenerJumps) {
                    *cursor = Cursor::at_end(found);
                    None
                } else if cx.mutant(Mutant::BackUnnoticed) {
                    None
                } else {
                    cursor.resume(found, clock, is_same_process(state.server.run_id(), run))
                }
            }
            (None, _) => {
                state.stage = Stage::Live;
                let (cursor, missed) = if was_there || cx.mutant(Mutant::LaterFromItsEnd) {
                    (Cursor::at_end(found), None)
                } else {
                    Cursor::since(found, clock)
                };
                state.cursor = Some(cursor);
                missed
            }
        };
        state.server.set_run_id(run.clone());
        let at = state.server.endpoint().clone();
        if let Some(missed) = missed.filter(|_| !cx.mutant(Mutant::GapUnsaid)) {
            self.report_gap(at, missed, cx);
        }
        if self.is_full {
            cx.event(Event::Behind { listener: self.id, messages: self.behind() });
        }
        self.answered(broker, cx);
    }

    /// Inspects again a key that was not a stream.
    pub(super) fn inspect_refused(&mut self, broker: BrokerId) {
        if let Some(state) = self.here.get_mut(broker)
            && state.stage == Stage::Refused
        {
            state.stage = if state.cursor.is_some() { Stage::Unverified } else { Stage::New };
        }
    }

    /// Records that the channel's key is not a stream on this broker.
    pub(super) fn on_refused(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(state) = self.here.get_mut(broker) {
            state.stage = Stage::Refused;
            (state.check, state.asked) = (None, None);
        }
        self.answered(broker, cx);
    }

    fn report_gap(&self, broker: Endpoint, missed: Missed, cx: &mut Cx<'_>) {
        cx.stats.missed = cx.stats.missed.saturating_add(missed.count.unwrap_or(0));
        let gap = Gap {
            listener: self.id,
            channel: self.spec.channel.name().into(),
            broker,
            after: missed.after,
            before: missed.before,
            count: missed.count,
            forgotten: missed.forgotten,
        };
        cx.event(Event::Gap(Box::new(gap)));
    }

    // ---- reading ----

    /// Delivers the entries of a read that follow the cursor. `more` means that the read reached its count.
    pub(super) fn deliver(
        &mut self,
        broker: BrokerId,
        batch: &Arc<Entries>,
        brought: Range<usize>,
        more: bool,
        cx: &mut Cx<'_>,
    ) {
        let Some(state) = self.here.get_mut(broker).filter(|state| state.stage == Stage::Live) else { return };
        let Some(cursor) = &mut state.cursor else { return };
        let before = *cursor;
        // Another listener of this channel may be further behind.
        let from = brought.clone().find(|index| batch.id(*index) > before.id()).unwrap_or(brought.end);
        let room = room(&self.spec, self.untaken);
        let mut runs: Vec<Range<usize>> = Vec::new();
        let mut handed = 0;
        let mut next = from;
        while next < brought.end && handed < room {
            let name = MessageName::of(batch.field(next, b"id"));
            cursor.pass(batch.id(next), name);
            let is_new = match name {
                // The `id` of a foreign entry is data, which different messages may share.
                MessageName::Id(id) => {
                    self.seen.note(id, &mut state.ring) || batch.is_foreign(next) || cx.mutant(Mutant::CopiesHeard)
                }
                MessageName::Anonymous => true,
            };
            if is_new {
                handed += 1;
                match runs.last_mut() {
                    Some(run) if run.end == next => run.end += 1,
                    _ => runs.push(next..next + 1),
                }
            } else {
                cx.stats.duplicates += 1;
            }
            next += 1;
        }
        if !more && next == brought.end {
            cursor.reach_end();
        }
        // No stream is trimmed below `LEAST_KEPT` entries, so a shorter read cannot have skipped any.
        if more || brought.end - from >= LEAST_KEPT as usize {
            state.check = Some(Check { before, batch: batch.clone(), read: from..next });
            state.asked = None;
        }
        self.untaken += handed;
        // Only `taken` clears the flag, because it must also restart the reads that left this listener out.
        self.is_full |= self.spec.most.is_some_and(|most| self.untaken >= u64::from(most));
        cx.stats.heard += handed;
        let behind = self.behind();
        for run in runs {
            let (first, count) = (small(run.start), small(run.len()));
            let heard = Heard { listener: self.id, broker, batch: batch.clone(), first, count, behind };
            cx.event(Event::Heard(heard));
        }
    }

    /// How many more messages fit in the listener's buffer.
    pub(super) fn room(&self) -> u64 {
        room(&self.spec, self.untaken)
    }

    /// Records that a read of the stream returned no entries.
    pub(super) fn found_nothing(&mut self, broker: BrokerId) {
        if let Some(cursor) = self.here.get_mut(broker).and_then(|state| state.cursor.as_mut()) {
            cursor.reach_end();
        }
    }

    /// Records that the application has taken messages. Returns whether a full listener can now resume.
    pub(super) fn taken(&mut self, messages: u32) -> bool {
        self.untaken = self.untaken.saturating_sub(u64::from(messages));
        let has_room = self.spec.most.is_none_or(|most| self.untaken <= u64::from(most) / 2);
        self.is_full && has_room && core::mem::replace(&mut self.is_full, false)
    }

    /// The number of messages that are known to be unread on the brokers.
    fn behind(&self) -> u64 {
        let places = self.here.iter().filter_map(|(_, state)| state.cursor);
        places.fold(0, |all, cursor| all.saturating_add(cursor.behind()))
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn brokers(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.here.iter().map(|(broker, _)| broker).chain(self.awaited.iter().copied())
    }
}

fn room(spec: &Listen, untaken: u64) -> u64 {
    spec.most.map_or(u64::MAX, |most| u64::from(most).saturating_sub(untaken))
}

fn small(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}
