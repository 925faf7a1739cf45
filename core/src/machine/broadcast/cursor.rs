//! A listener's cursor in one stream, and its recovery after the stream was trimmed, lost or rolled back.
//!
//! An entry id alone is not enough: a server that lost its data, or whose clock was set back, issues the same ids
//! again. So a cursor also remembers the message at its entry, and that message is verified after each reconnect. If it
//! is gone, the stream is read again from the listener's start, and message ids filter out the duplicates.

use core::time::Duration;

use super::seen::MessageName;
use crate::reply::{StreamId, View};

/// How much earlier than the listener's start a broker that joins later is read, in addition to clock drift. Publishers
/// may have found the broker first, and an extra message is better than a missing one.
const SLACK_MS: u64 = 1_000;
/// Entries whose ids are ahead of the broker's clock by at most this are delivered, unless that clock shows that they are
/// older than the listener. A publisher's clock may be behind by any amount.
const DOUBTFUL_MS: u64 = 300_000;

/// The position just after an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) id: StreamId,
    /// The message in that entry, or `None` if only the id is known.
    pub(super) entry: Option<MessageName>,
}

/// The result of inspecting a stream with `scripts/start.lua`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Found {
    /// The last generated id, and the message in that entry.
    pub(super) last: Mark,
    /// The number of entries ever added. Unknown before Redis 7.0.
    pub(super) added: Option<u64>,
    pub(super) len: u64,
    /// The oldest entry.
    pub(super) first: Option<StreamId>,
    /// The message at the cursor.
    pub(super) at: Option<MessageName>,
    /// The message at the listener's start.
    pub(super) start: Option<MessageName>,
    /// The last entry added before the listener started, if its id is later because the clock was ahead.
    pub(super) earlier: Option<StreamId>,
    /// Whether that entry has its time by the broker's clock, and not only by its publisher's.
    pub(super) is_stamped: bool,
}

impl Found {
    pub(super) fn read(view: View<'_>) -> Option<Self> {
        let mut items = view.items()?;
        let last = StreamId::parse(items.next()?.as_bytes()?)?;
        // A missing stream has had no entries, even on a server that does not count.
        let added = u64::try_from(items.next()?.as_int()?).ok().or((last == StreamId::MIN).then_some(0));
        let len = u64::try_from(items.next()?.as_int()?).ok()?;
        let first = StreamId::parse(items.next()?.as_bytes()?);
        let mut name = || MessageName::from_script(items.next()?.as_bytes()?);
        let (at, start, entry) = (name(), name(), name());
        let earlier = items.next().and_then(View::as_bytes).and_then(StreamId::parse);
        let is_stamped = items.next().and_then(View::as_int).is_some();
        Some(Self { last: Mark { id: last, entry }, added, len, first, at, start, earlier, is_stamped })
    }

    /// The number of entries that have been removed.
    fn removed(&self) -> Option<u64> {
        Some(self.added?.saturating_sub(self.len))
    }

    /// Whether the stream has removed fewer entries than are known to be `gone`, so that its counts have begun again.
    fn is_recreated(&self, gone: u64) -> bool {
        self.removed().is_some_and(|removed| removed < gone)
    }
}

/// A server's current time, and the listener's age by the local clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    pub(super) now_ms: u64,
    pub(super) ago: Duration,
}

impl Clock {
    /// The last possible entry id before the listener started.
    fn beginning(self) -> StreamId {
        let ms = self.now_ms.saturating_sub(lookback_ms(self.ago));
        ms.checked_sub(1).map_or(StreamId::MIN, |ms| StreamId { ms, seq: u64::MAX })
    }
}

/// How far back a listener of this age reads a broker that joins later.
pub(super) fn lookback_ms(age: Duration) -> u64 {
    let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    let drift_ms = age_ms / 5_000 + 1;
    age_ms.saturating_add(drift_ms).saturating_add(SLACK_MS)
}

/// Messages that a listener will not receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Missed {
    /// The entry before the gap.
    pub(super) after: StreamId,
    /// The entry after the gap, if there is one.
    pub(super) before: Option<StreamId>,
    /// The number of messages. Unknown if the server does not count or has lost data.
    pub(super) count: Option<u64>,
    /// The broker has lost data, so it is not certain that any message was missed.
    pub(super) forgotten: bool,
}

/// A listener's cursor in one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    /// Messages up to here were published before the listener started.
    start: Mark,
    at: Mark,
    /// The number of entries added up to `at`, if known.
    ordinal: Option<u64>,
    /// Up to this id, every entry was either read or reported as missed.
    sure: StreamId,
    /// The number of entries that are known to be unread.
    behind: u64,
}

impl Cursor {
    /// A cursor at the end of the stream, for a broker that was ready when the listener started.
    pub(super) fn at_end(found: &Found) -> Self {
        Self { start: found.last, at: found.last, ordinal: found.added, sure: found.last.id, behind: 0 }
    }

    /// A cursor at the listener's start by the broker's clock, for a broker that joined later. Some earlier messages
    /// may be delivered, and none is missed without a report unless that clock has jumped forward.
    pub(super) fn since(found: &Found, clock: Clock) -> (Self, Option<Missed>) {
        let earlier = found.earlier.filter(|id| found.is_stamped || id.ms.saturating_sub(clock.now_ms) > DOUBTFUL_MS);
        let at = Mark { id: earlier.unwrap_or_else(|| clock.beginning()), entry: None };
        // Too much history to deliver, so the application learns that some of it may have been new.
        let skipped = Missed { after: clock.beginning(), before: None, count: None, forgotten: false };
        let skipped = (earlier.is_some() && !found.is_stamped).then_some(skipped);
        if found.last.id <= at.id {
            return (Self::at_end(found), skipped);
        }
        // If no older entry is left, the cursor is directly after the removed entries.
        let ordinal = found.removed().filter(|_| found.first.is_some_and(|first| first > at.id));
        let missed = ordinal.is_some_and(|removed| removed > 0);
        let missed = missed.then_some(Missed { after: at.id, before: found.first, count: None, forgotten: false });
        (Self { start: at, at, ordinal, sure: at.id, behind: 0 }, missed.or(skipped))
    }

    pub(super) fn id(&self) -> StreamId {
        self.at.id
    }

    pub(super) fn start_id(&self) -> StreamId {
        self.start.id
    }

    /// The number of entries that are known to follow the cursor.
    pub(super) fn behind(&self) -> u64 {
        self.behind
    }

    /// Advances past an entry, whether it was delivered or was a duplicate.
    pub(super) fn pass(&mut self, id: StreamId, entry: MessageName) {
        self.at = Mark { id, entry: Some(entry) };
        self.ordinal = self.ordinal.map(|ordinal| ordinal + 1);
        self.behind = self.behind.saturating_sub(1);
    }

    /// Records that the end of the stream was reached.
    pub(super) fn reach_end(&mut self) {
        self.behind = 0;
    }

    /// Verifies the cursor against an inspection, and moves it if the stream has changed.
    pub(super) fn resume(&mut self, found: &Found, clock: Clock, same_process: bool) -> Option<Missed> {
        let intact = self.at.entry.is_some() && found.at == self.at.entry;
        let is_new = found.first.is_none_or(|first| first > self.at.id);
        let missed = if intact {
            None
        } else if is_new {
            // All entries are newer than the cursor: its entry was trimmed, or the stream was recreated.
            let missed = self.missed_before(found, same_process);
            if found.last.id < self.at.id {
                self.at = found.last;
                self.ordinal = found.added;
            } else {
                self.ordinal = found.removed();
            }
            missed
        } else if self.at.entry.is_none() && self.at.id <= found.last.id {
            // The cursor was set by id, and nothing has been read since.
            None
        } else {
            // The stream was rolled back: the server loaded an older file, or lost its latest entries and its clock is
            // behind.
            let after = self.at.id;
            self.at = self.beginning_in(found, clock);
            self.ordinal = None;
            Some(Missed { after, before: None, count: None, forgotten: true })
        };
        let uncounted = self.count(found);
        missed.or(uncounted)
    }

    /// Where to read again after a rollback. Message ids filter out the messages that were already delivered.
    fn beginning_in(&self, found: &Found, clock: Clock) -> Mark {
        let start = self.start;
        let is_there = start.entry.is_some() && start.entry == found.start;
        let all_later = found.first.is_some_and(|first| first > start.id);
        if is_there || all_later {
            start
        } else {
            // The clock may have been set back or forward since the start.
            Mark { id: clock.beginning().min(start.id).min(found.last.id), entry: None }
        }
    }

    /// The messages that were removed unread, given that all remaining entries are newer than the cursor.
    fn missed_before(&self, found: &Found, same_process: bool) -> Option<Missed> {
        let missed = |count, forgotten| Missed { after: self.at.id, before: found.first, count, forgotten };
        let nothing_read = self.at.entry.is_none();
        let is_other = self.ordinal.is_some_and(|ordinal| found.is_recreated(ordinal));
        match (found.removed(), self.ordinal) {
            (Some(removed), Some(ordinal)) if !is_other && (same_process || nothing_read) => {
                (removed > ordinal).then(|| missed(Some(removed - ordinal), false))
            }
            // The cursor was set among older entries, and a trim has passed it before the first read.
            (Some(1..), None) if nothing_read => Some(missed(None, false)),
            // There is no way to know whether messages were missed.
            _ if nothing_read => None,
            _ => Some(missed(None, is_other || !same_process)),
        }
    }

    /// Checks whether a read that started at `before` skipped trimmed entries. `read` is the number of its entries with
    /// ids below `found.first`.
    pub(super) fn check(&mut self, before: &Self, read: u64, found: &Found) -> Option<Missed> {
        let there = before.at.entry.is_some() && found.at == before.at.entry;
        let trimmed = !there && found.first.is_none_or(|first| first > before.at.id);
        let missed = |count| Missed { after: before.at.id, before: found.first, count, forgotten: false };
        let ordinal = before.ordinal.filter(|ordinal| !(trimmed && found.is_recreated(ordinal.saturating_add(read))));
        self.ordinal = ordinal.and(self.ordinal);
        let missed = match (found.removed(), ordinal) {
            _ if !trimmed => None,
            (Some(removed), Some(ordinal)) => {
                let count = removed.saturating_sub(ordinal).saturating_sub(read);
                self.ordinal = self.ordinal.map(|at| at + count);
                (count > 0).then(|| missed(Some(count)))
            }
            (Some(0), None) => None,
            // There is no way to know whether messages were missed.
            (None, _) if before.at.entry.is_none() => None,
            _ => Some(missed(None)),
        };
        let uncounted = self.count(found);
        missed.or(uncounted)
    }

    /// Compares the entries read with the server's count. At the end of the stream, any difference was removed
    /// unnoticed: an operator can trim to fewer entries than a channel's limit allows.
    fn count(&mut self, found: &Found) -> Option<Missed> {
        // A read passes into a recreated stream unnoticed if the connection stays open. It has skipped the first entries
        // if the clock was set back.
        let recreated = self.ordinal.take_if(|ordinal| found.added.is_some_and(|added| added < *ordinal));
        let lost = recreated.map(|_| Missed { after: self.sure, before: None, count: None, forgotten: true });
        let counted = found.added.zip(self.ordinal);
        let ahead = counted.map(|(added, ordinal)| added.saturating_sub(ordinal));
        if found.last.id != self.at.id {
            self.behind = ahead.unwrap_or(self.behind.max(1));
            return lost;
        }
        let after = core::mem::replace(&mut self.sure, self.at.id);
        (self.ordinal, self.behind) = (found.added, 0);
        let missed = |count| Missed { after, before: Some(self.at.id), count: Some(count), forgotten: false };
        lost.or(ahead.filter(|count| *count > 0).map(missed))
    }
}

#[cfg(test)]
mod tests;
