//! Where a listener has come to in one broker's stream, and how it goes on after that was trimmed, lost, or taken back.
//!
//! An entry id alone says little: a server that lost its data hands the same ones out again. So a place remembers the
//! message that lay there, and after each reconnect it is looked whether that still does.

use core::time::Duration;

use super::seen::MessageName;
use crate::reply::{StreamId, View};

/// How much earlier than a listener's beginning reading starts on a broker that is met later, besides the drift of
/// the clocks: what was published at that moment may have an earlier time.
const SLACK_MS: u64 = 1_000;

/// A place in a stream: after this entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) id: StreamId,
    /// What lies there; nothing where only the id counts.
    pub(super) entry: Option<MessageName>,
}

/// What a server says of a stream (`scripts/start.lua`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Found {
    /// The last id that was handed out, and what lies there.
    pub(super) last: Mark,
    /// How many entries were ever added; unknown before Redis 7.0.
    pub(super) added: Option<u64>,
    pub(super) len: u64,
    /// The oldest entry.
    pub(super) first: Option<StreamId>,
    /// What lies where reading has come to.
    pub(super) at: Option<MessageName>,
    /// … and where it began.
    pub(super) start: Option<MessageName>,
}

impl Found {
    pub(super) fn read(view: View<'_>) -> Option<Self> {
        let mut items = view.items()?;
        let last = StreamId::parse(items.next()?.as_bytes()?)?;
        // A stream that does not exist has had nothing, also where servers do not count.
        let added = u64::try_from(items.next()?.as_int()?).ok().or((last == StreamId::MIN).then_some(0));
        let len = u64::try_from(items.next()?.as_int()?).ok()?;
        let first = StreamId::parse(items.next()?.as_bytes()?);
        let mut name = || MessageName::told(items.next()?.as_bytes()?);
        let (at, start, entry) = (name(), name(), name());
        Some(Self { last: Mark { id: last, entry }, added, len, first, at, start })
    }

    /// How many entries have been removed.
    fn removed(&self) -> Option<u64> {
        Some(self.added?.saturating_sub(self.len))
    }
}

/// A server's clock, and how long ago a listener began by its own.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    pub(super) now_ms: u64,
    pub(super) ago: Duration,
}

impl Clock {
    /// The last id before the listener began.
    fn beginning(self) -> StreamId {
        let ago_ms = u64::try_from(self.ago.as_millis()).unwrap_or(u64::MAX);
        let drift_ms = ago_ms / 5_000 + 1;
        let ms = self.now_ms.saturating_sub(ago_ms.saturating_add(drift_ms).saturating_add(SLACK_MS));
        ms.checked_sub(1).map_or(StreamId::MIN, |ms| StreamId { ms, seq: u64::MAX })
    }
}

/// Messages that a listener will not get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Missed {
    /// They lay after this entry,
    pub(super) after: StreamId,
    /// and before this one, if there is one.
    pub(super) before: Option<StreamId>,
    /// How many; unknown where the server does not count, or has forgotten.
    pub(super) count: Option<u64>,
    /// The broker has lost data, so it is not certain that there were any.
    pub(super) forgotten: bool,
}

/// A listener's place on one data set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    /// What was published before does not count.
    start: Mark,
    at: Mark,
    /// How many entries had been added up to `at`, as far as that is known.
    ordinal: Option<u64>,
    /// Up to here what was read and what was missed is all that there was.
    sure: StreamId,
    /// How many entries are known to be unread.
    behind: u64,
}

impl Place {
    /// At the end, for a broker that was in contact when the listener began: nothing that is published later is missed.
    pub(super) fn at_end(found: &Found) -> Self {
        Self { start: found.last, at: found.last, ordinal: found.added, sure: found.last.id, behind: 0 }
    }

    /// On a broker that is met later: where that was when the listener began, by its own clock. Earlier messages may be among
    /// those that follow, and none is left out unless that clock has leapt.
    pub(super) fn since(found: &Found, clock: Clock) -> (Self, Option<Missed>) {
        let at = Mark { id: clock.beginning(), entry: None };
        if found.last.id <= at.id {
            return (Self::at_end(found), None);
        }
        // With nothing older there, the place lies right behind what was removed.
        let ordinal = found.removed().filter(|_| found.first.is_some_and(|first| first > at.id));
        let missed = ordinal.is_some_and(|removed| removed > 0);
        let missed = missed.then_some(Missed { after: at.id, before: found.first, count: None, forgotten: false });
        (Self { start: at, at, ordinal, sure: at.id, behind: 0 }, missed)
    }

    pub(super) fn id(&self) -> StreamId {
        self.at.id
    }

    pub(super) fn start_id(&self) -> StreamId {
        self.start.id
    }

    /// How many entries after it are known.
    pub(super) fn behind(&self) -> u64 {
        self.behind
    }

    /// An entry was read, handed over or not.
    pub(super) fn pass(&mut self, id: StreamId, entry: MessageName) {
        self.at = Mark { id, entry: Some(entry) };
        self.ordinal = self.ordinal.map(|ordinal| ordinal + 1);
        self.behind = self.behind.saturating_sub(1);
    }

    /// The end was reached.
    pub(super) fn reach_end(&mut self) {
        self.behind = 0;
    }

    /// After a reconnect: goes on where it was, or where that is now.
    pub(super) fn resume(&mut self, found: &Found, clock: Clock, same_process: bool) -> Option<Missed> {
        let intact = self.at.entry.is_some() && found.at == self.at.entry;
        let is_new = found.first.is_none_or(|first| first > self.at.id);
        let missed = if intact {
            None
        } else if is_new {
            // Whatever is there came after what was read last; that was trimmed, or the stream is another one.
            let missed = self.missed_before(found, same_process);
            if found.last.id < self.at.id {
                self.at = found.last;
                self.ordinal = found.added;
            } else {
                self.ordinal = found.removed();
            }
            missed
        } else if self.at.entry.is_none() {
            // Nothing has been read since the place was found by its id alone.
            self.at.id = self.at.id.min(found.last.id);
            None
        } else {
            // The data went back: an older file, or a lost end and a clock that is behind.
            let after = self.at.id;
            self.at = self.beginning_in(found, clock);
            self.ordinal = None;
            Some(Missed { after, before: None, count: None, forgotten: true })
        };
        let uncounted = self.count(found);
        missed.or(uncounted)
    }

    /// Where to read again from after the data went back. What was handed out before is known by its message ids.
    fn beginning_in(&self, found: &Found, clock: Clock) -> Mark {
        let start = self.start;
        let is_there = found.last.id >= start.id && start.entry == found.start;
        let all_later = found.first.is_some_and(|first| first > start.id);
        if is_there || all_later {
            start
        } else if found.last.id < start.id && clock.now_ms >= start.id.ms {
            // It went back beyond the start, and what was added since would have later ids.
            Mark { entry: None, ..found.last }
        } else {
            Mark { id: clock.beginning().min(found.last.id), entry: None }
        }
    }

    /// What was removed before anybody read it, when all there is came after this place.
    fn missed_before(&self, found: &Found, same_process: bool) -> Option<Missed> {
        let missed = |count, forgotten| Missed { after: self.at.id, before: found.first, count, forgotten };
        let nothing_read = self.at.entry.is_none();
        // A stream that has had fewer entries than were read from it is another one.
        let is_other = found.added.zip(self.ordinal).is_some_and(|(added, ordinal)| added < ordinal);
        match (found.removed(), self.ordinal) {
            (Some(removed), Some(ordinal)) if !is_other && (same_process || nothing_read) => {
                (removed > ordinal).then(|| missed(Some(removed - ordinal), false))
            }
            // Whether there was anything cannot be told.
            _ if nothing_read => None,
            _ => Some(missed(None, is_other || !same_process)),
        }
    }

    /// After entries were read that began at the place `before`, `read` of them with ids below `found.first`: whether others
    /// had been trimmed that nobody will read.
    pub(super) fn check(&mut self, before: &Self, read: u64, found: &Found) -> Option<Missed> {
        let there = before.at.entry.is_some() && found.at == before.at.entry;
        let trimmed = !there && found.first.is_none_or(|first| first > before.at.id);
        let missed = |count| Missed { after: before.at.id, before: found.first, count, forgotten: false };
        let missed = match (found.removed(), before.ordinal) {
            _ if !trimmed => None,
            (Some(removed), Some(ordinal)) => {
                let count = removed.saturating_sub(ordinal).saturating_sub(read);
                self.ordinal = self.ordinal.map(|at| at + count);
                (count > 0).then(|| missed(Some(count)))
            }
            (Some(0), None) => None,
            // Whether there was anything cannot be told.
            (None, _) if before.at.entry.is_none() => None,
            _ => Some(missed(None)),
        };
        let uncounted = self.count(found);
        missed.or(uncounted)
    }

    /// Compares what was read with what the server has counted. Where the end has been reached, the difference was removed
    /// before anybody noticed: by an operator, who may leave fewer entries than a cap does.
    fn count(&mut self, found: &Found) -> Option<Missed> {
        let counted = found.added.zip(self.ordinal);
        let ahead = counted.map(|(added, ordinal)| added.saturating_sub(ordinal));
        if found.last.id != self.at.id {
            self.behind = ahead.unwrap_or(self.behind.max(1));
            return None;
        }
        let after = core::mem::replace(&mut self.sure, self.at.id);
        (self.ordinal, self.behind) = (found.added, 0);
        let missed = |count| Missed { after, before: Some(self.at.id), count: Some(count), forgotten: false };
        ahead.filter(|count| *count > 0).map(missed)
    }
}

#[cfg(test)]
mod tests;
