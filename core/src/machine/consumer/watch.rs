//! Reading with scarce credit: finding the streams that have unread entries, without reserving credit for the others.
//!
//! A reader keeps a *position* for each stream: an id up to which the group has been given every entry. `XREAD` waits
//! for entries after the positions and takes none. Each stream that it names is a *hit*, and is then read with a
//! non-blocking `XREADGROUP`. A stream that had an entry is read again until it is empty. While that finds entries, a
//! non-blocking `XREAD` checks the other streams once per round, so that a backlog cannot starve them. The members of a crowd
//! take turns at that, once a check has found nothing.
//!
//! A position that is too low only costs an empty read. One that is too high would hide entries, which happens if the group
//! is reset, or if a stream is recreated after the server's clock was set back. So the positions are queried regularly.
//!
//! In a [crowd](super::crowd), only the members that hold a [wake-up](super::wake) wait with `XREAD`.

use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::time::Duration;

use super::crowd::next_slot;
use super::reader::Reader;
use super::{Consumer, Deliveries};
use crate::command::{Command, Read};
use crate::effect::{Cx, TopicTag};
use crate::key::Key;
use crate::mutant::Mutant;
use crate::reply::{Entries, ErrorClass, Reply, StreamId};
use crate::script::Lua;
use crate::time::Mono;

/// The `COUNT` of `XREAD`. A second entry shows that the stream has a backlog.
const PEEK: u32 = 2;
/// How long positions are trusted.
const TRUSTED_FOR: Duration = Duration::from_secs(15);
/// About how often the members of a crowd, taken together, check the streams that had no entries during a backlog.
const CROWD_PEEK_PERIOD: Duration = Duration::from_millis(50);
const START: StreamId = StreamId { ms: 0, seq: 0 };

/// What one reader knows about the unread entries on its broker.
#[derive(Debug)]
pub(super) struct Watch {
    /// By stream number. `None` if the position must be queried.
    positions: Vec<Option<StreamId>>,
    /// When all positions were last queried.
    queried_at: Option<Mono>,
    /// The streams of the outstanding query.
    querying: Vec<u16>,
    /// The streams to read in this round, the one with the oldest entry first.
    hits: VecDeque<Hit>,
    /// The hits of the outstanding `XREADGROUP`.
    reading: Vec<Hit>,
    /// The streams that had an entry in this round.
    found: Vec<u16>,
    round: Round,
    /// The reader waits with `XREAD` once, even as a member of a crowd without a wake-up.
    must_look: bool,
    /// The last `XREAD` showed several entries, the newest of them in this stream.
    surplus: Option<u16>,
    /// All known work is the one entry that the last `XREAD` showed.
    is_single: bool,
    /// The last check of the other streams found nothing, so the rounds until this time go without one.
    next_peek: Mono,
}

#[derive(Clone, Copy, Debug)]
struct Hit {
    stream: u16,
    /// The stream's position if the read finds it empty.
    if_empty: Option<StreamId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Round {
    /// The streams have not been checked since the last restart.
    Unknown,
    /// The hits, if any, came from a wait.
    First,
    /// The hits include streams that had an entry in the round before.
    Repeat,
}

/// The next command on the read connection.
enum Step {
    Read(Vec<u16>),
    Query(Vec<u16>),
    /// A non-blocking `XREAD` on these streams.
    Peek(Vec<u16>),
    /// A blocking `XREAD`.
    Watch,
    /// Wait for a wake-up.
    Follow,
    AwaitCredit,
}

impl Default for Watch {
    fn default() -> Self {
        Self {
            positions: Vec::new(),
            queried_at: None,
            querying: Vec::new(),
            hits: VecDeque::new(),
            reading: Vec::new(),
            found: Vec::new(),
            round: Round::Unknown,
            must_look: true,
            surplus: None,
            is_single: false,
            next_peek: Mono(0),
        }
    }
}

impl Watch {
    /// Assumes that any stream may have unread entries.
    pub(super) fn restart(&mut self) {
        self.hits.clear();
        self.found.clear();
        (self.queried_at, self.round, self.must_look, self.surplus) = (None, Round::Unknown, true, None);
        self.next_peek = Mono(0);
    }

    /// Forgets the outstanding command, which failed or will get no reply.
    pub(super) fn on_failure(&mut self) {
        self.reading.clear();
        self.restart();
    }

    /// Whether the streams were checked, and all entries that they had were read.
    pub(super) fn is_caught_up(&self) -> bool {
        self.round != Round::Unknown && !self.has_work() && self.reading.is_empty()
    }

    /// Whether a stream is likely to have unread entries.
    pub(super) fn has_work(&self) -> bool {
        !self.hits.is_empty() || !self.found.is_empty()
    }

    // ---- handing over to another member ----

    pub(super) fn positions(&self) -> &[Option<StreamId>] {
        &self.positions
    }

    /// Continues from another member's positions. Without any, the reader queries them.
    pub(super) fn adopt(&mut self, positions: Vec<Option<StreamId>>, now: Mono) {
        self.queried_at = (!positions.is_empty()).then_some(now);
        self.must_look |= positions.is_empty();
        self.positions = positions;
    }

    /// Adds a stream in which another member saw unread entries.
    pub(super) fn add_hit(&mut self, stream: u16) {
        self.is_single = false;
        self.hits.push_back(Hit { stream, if_empty: self.position(stream) });
    }

    /// Checks the other streams in the next round, because this consumer has added entries to one of them.
    pub(super) fn peek_next(&mut self) {
        self.next_peek = Mono(0);
    }

    /// Leaves the hits to other members, and returns a stream that is known to have more work than this reader can take.
    /// One stream stays, because no other member may be idle. After a single entry it would almost always be found empty, so
    /// none stays if a watcher follows: that wake-up waits for the first member with credit.
    pub(super) fn hand_over(&mut self, to_watcher: bool) -> Option<u16> {
        if self.is_single && to_watcher {
            self.hits.clear();
            self.found.clear();
        }
        self.hits.truncate(usize::from(self.found.is_empty()));
        self.must_look = false;
        self.surplus.take()
    }

    /// The stream that this reader would read next.
    pub(super) fn next_stream(&self) -> Option<u16> {
        self.hits.front().map(|hit| hit.stream).or(self.found.first().copied())
    }

    // ---- with tenant queues, whose takes find the entries and the positions ----

    /// Returns whether a stream may have new entries since the last call.
    pub(super) fn take_news(&mut self) -> bool {
        let has_news = self.round == Round::Unknown || self.has_work();
        self.hits.clear();
        self.round = Round::First;
        has_news
    }

    pub(super) fn set_positions(&mut self, positions: &[(u16, StreamId)]) {
        self.positions.clear();
        positions.iter().for_each(|(stream, id)| self.set_position(*stream, Some(*id)));
    }

    // ---- steps ----

    /// Chooses the next command for the `readable` streams, which are in ascending order. Reads at most `free` streams.
    /// If a check of the other streams finds nothing, the next is due at `next_peek`.
    fn next(&mut self, readable: &[u16], free: u32, watches: bool, now: Mono, next_peek: Mono) -> Step {
        self.hits.retain(|hit| readable.binary_search(&hit.stream).is_ok());
        self.found.retain(|stream| readable.binary_search(stream).is_ok());
        if self.has_work() && free == 0 {
            return Step::AwaitCredit;
        }
        if self.hits.is_empty() && !self.found.is_empty() {
            self.found.sort_unstable();
            let others: Vec<u16> =
                readable.iter().copied().filter(|of| self.found.binary_search(of).is_err()).collect();
            if self.round == Round::Repeat && !others.is_empty() && self.next_peek <= now {
                self.next_peek = next_peek;
                return self.query(&others, now).unwrap_or(Step::Peek(others));
            }
            self.begin_round();
        }
        if !self.hits.is_empty() {
            self.reading = self.hits.drain(..self.hits.len().min(free as usize)).collect();
            return Step::Read(self.reading.iter().map(|hit| hit.stream).collect());
        }
        self.surplus = None;
        (self.round, self.next_peek) = (self.round.min(Round::First), Mono(0));
        if !watches && !self.must_look {
            return Step::Follow;
        }
        self.query(readable, now).unwrap_or_else(|| {
            self.must_look = false;
            Step::Watch
        })
    }

    /// A query for those of `streams` whose position is unknown, or for all if the positions are too old.
    fn query(&mut self, streams: &[u16], now: Mono) -> Option<Step> {
        if self.queried_at.is_none_or(|at| now.since(at) >= TRUSTED_FOR) {
            self.queried_at = Some(now);
            self.positions.clear();
        }
        self.querying = streams.iter().copied().filter(|stream| self.position(*stream).is_none()).collect();
        (!self.querying.is_empty()).then(|| Step::Query(self.querying.clone()))
    }

    /// Appends the streams that had an entry in the last round to the hits.
    fn begin_round(&mut self) {
        self.round = if self.found.is_empty() { Round::First } else { Round::Repeat };
        for stream in core::mem::take(&mut self.found) {
            self.add_hit(stream);
        }
    }

    pub(super) fn position(&self, stream: u16) -> Option<StreamId> {
        self.positions.get(stream as usize).copied().flatten()
    }

    fn set_position(&mut self, stream: u16, position: Option<StreamId>) {
        self.positions.resize(self.positions.len().max(stream as usize + 1), None);
        self.positions.get_mut(stream as usize).into_iter().for_each(|known| *known = position);
    }

    // ---- replies ----

    /// Whether the outstanding `XREADGROUP` reads hits.
    pub(super) fn is_reading(&self) -> bool {
        !self.reading.is_empty()
    }

    /// Records the `entries` that a read of hits returned, as stream and id.
    pub(super) fn on_read(&mut self, entries: impl Iterator<Item = (u16, StreamId)>) {
        for hit in core::mem::take(&mut self.reading) {
            self.set_position(hit.stream, hit.if_empty);
        }
        for (stream, id) in entries {
            self.set_position(stream, Some(id));
            self.found.push(stream);
        }
    }

    /// Records a read that was not made for hits, and so may have left the positions behind.
    pub(super) fn on_other_read(&mut self, found: bool) {
        self.restart();
        self.must_look = found;
    }

    /// Records the position of each queried stream, and whether it has unread entries.
    fn on_positions(&mut self, replies: impl Iterator<Item = (StreamId, bool)>) {
        for (stream, (position, has_unread)) in core::mem::take(&mut self.querying).into_iter().zip(replies) {
            self.set_position(stream, Some(position));
            if has_unread {
                self.add_hit(stream);
                self.peek_next();
            }
        }
        self.hits.make_contiguous().sort_by_key(|hit| hit.if_empty);
        self.begin_round();
    }

    /// Records the `entries` that `XREAD` returned, as stream and id.
    fn on_peeked(&mut self, mut entries: Vec<(u16, StreamId)>) {
        entries.sort_by_key(|(_, id)| *id);
        if !entries.is_empty() {
            self.peek_next();
        }
        self.is_single = entries.len() == 1 && !self.has_work();
        self.surplus = entries.last().filter(|_| entries.len() > 1).map(|(stream, _)| *stream);
        for (stream, id) in entries {
            match self.hits.iter_mut().find(|hit| hit.stream == stream) {
                // More entries may follow these two.
                Some(hit) => hit.if_empty = None,
                None => self.hits.push_back(Hit { stream, if_empty: Some(id) }),
            }
        }
        self.begin_round();
    }
}

impl Consumer {
    /// Takes the next step with scarce credit. A member of a crowd waits for a wake-up only if it `had_credit` before other
    /// readers reserved it.
    pub(super) fn read_scarce(&mut self, at: u32, had_credit: bool, cx: &mut Cx<'_>) {
        let free = self.free();
        // A member that has taken an entry passes its role on even with credit left, so that the work is spread.
        // Credit that is only reserved may return unused, and the member would then pop its own wake-up.
        // During a round of claims, no member may ever be idle, but reads get their turn.
        let is_busy = free == 0 && self.credit.reserved() == 0 && self.round.is_none();
        let is_served = |watch: &Watch| !watch.found.is_empty() || (is_busy && watch.has_work());
        if self.readers.get(at).is_some_and(|reader| is_served(&reader.fetch.watch)) {
            self.pass_on(at, cx);
        }
        let Some(reader) = self.readers.get_mut(at) else { return };
        if free == 0 && reader.fetch.watch.has_work() {
            return;
        }
        let term = reader.role.term_left(reader.session.server_ms(cx.now.mono));
        let is_alone = !reader.crowd.is_member() || cx.mutant(Mutant::EveryoneWatches);
        let readable: Vec<u16> = reader.readable().map(|(_, stream)| stream).collect();
        let members = if is_alone { 0 } else { u32::try_from(reader.crowd.size()).unwrap_or(u32::MAX) };
        let next_peek = next_slot(&self.name, CROWD_PEEK_PERIOD.saturating_mul(members), cx.now.mono);
        match reader.fetch.watch.next(&readable, free, is_alone || term.is_some(), cx.now.mono, next_peek) {
            Step::Read(streams) => {
                let keys: Vec<Key> = reader.keys(&streams).cloned().collect();
                let many = u32::try_from(keys.len()).unwrap_or(free);
                self.credit.rotate_past(at as usize);
                self.reserve(at, TopicTag::Read, if cx.mutant(Mutant::CreditNotReserved) { 0 } else { many }, false);
                self.read_group(at, keys, 1, false, cx);
            }
            Step::Query(streams) => {
                let keys: Vec<Key> = reader.keys(&streams).cloned().collect();
                let query = Command::script(Lua::Positions, &keys, &[&self.spec.group]);
                self.send_unreserved(at, query, TopicTag::Positions, cx);
            }
            Step::Peek(streams) => {
                let (count, from) = (PEEK.to_string(), reader.positioned(&streams));
                let ids: Vec<_> = from.iter().map(|(_, id)| id.to_string()).collect();
                let keys = from.iter().map(|(key, _)| key.as_str());
                let words = ["XREAD", "COUNT", &count, "STREAMS"].into_iter().chain(keys);
                let peek = Command::words(words.chain(ids.iter().map(|id| &**id)));
                self.send_unreserved(at, peek, TopicTag::Watch, cx);
            }
            Step::Watch => self.send_watch(at, term.filter(|_| !is_alone), cx),
            Step::Follow => self.follow(at, had_credit, cx),
            Step::AwaitCredit => {}
        }
    }

    /// Waits for entries after the positions, for no longer than a watcher's `term_ms`.
    pub(super) fn send_watch(&mut self, at: u32, term_ms: Option<u32>, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at) else { return };
        // A retry stream that is not known to exist is watched too, so that its first entry is not left waiting.
        let absent = reader.streams.absent().filter(|_| !reader.exclusive);
        let from = reader.positioned(&reader.readable().chain(absent).map(|(_, stream)| stream).collect::<Vec<_>>());
        let block_ms = reader.block_ms(cx).min(term_ms.unwrap_or(u32::MAX));
        self.send_unreserved(at, Command::Read(Read { count: PEEK, block_ms, from }.into()), TopicTag::Watch, cx);
    }

    pub(super) fn on_positions(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        self.take_read(at);
        let Some(reader) = self.readers.get_mut(at) else { return };
        if let Reply::Error(error) = reply {
            reader.fetch.watch.on_failure();
            return self.back_off(at, "reading the group's positions (EVAL)", error, cx);
        }
        reader.fetch.watch.on_positions(reply.view().items().into_iter().flatten().map_while(|stream| {
            let mut parts = stream.items()?;
            Some((StreamId::parse(parts.next()?.as_bytes()?)?, parts.next()?.as_int()? > 0))
        }));
    }

    /// Handles the reply to `XREAD`: streams have entries after their positions, or the wait has ended.
    pub(super) fn on_watched(&mut self, at: u32, reply: &Reply, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        self.take_read(at);
        let Some(reader) = self.readers.get_mut(at) else { return };
        if let Reply::Error(error) = reply {
            reader.fetch.watch.on_failure();
            return match error.class() {
                ErrorClass::WrongType => self.on_read_refused(at, error, deliveries, cx),
                _ => self.back_off(at, "waiting for entries (XREAD)", error, cx),
            };
        }
        let entries = reply.entries().map(|batch| reader.entries_in(&batch).collect::<Vec<_>>()).unwrap_or_default();
        let absent: Vec<u16> =
            entries.iter().map(|(stream, _)| *stream).filter(|of| !reader.streams.exists(*of)).collect();
        reader.fetch.watch.on_peeked(entries);
        reader.takes.on_waited(self.tenancy.is_some());
        for stream in absent {
            self.open_retry_stream(at, stream, cx);
        }
    }
}

impl Reader {
    /// The stream number and id of each entry of a reply.
    pub(super) fn entries_in<'a>(&self, batch: &'a Entries) -> impl Iterator<Item = (u16, StreamId)> + use<'a> {
        let streams = self.streams.numbers_in(batch);
        (0..batch.len()).filter_map(move |index| Some(((*streams.get(batch.stream(index))?)?, batch.id(index))))
    }

    fn keys<'a>(&'a self, streams: &'a [u16]) -> impl Iterator<Item = &'a Key> {
        streams.iter().filter_map(|stream| self.streams.key(*stream))
    }

    /// The keys of `streams`, each with its position.
    fn positioned(&self, streams: &[u16]) -> Vec<(Key, StreamId)> {
        let positions = streams.iter().map(|stream| self.fetch.watch.position(*stream).unwrap_or(START));
        self.keys(streams).cloned().zip(positions).collect()
    }
}
