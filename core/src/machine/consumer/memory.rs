//! Retries that a full broker cannot copy.
//!
//! The retry script writes past `maxmemory` up to a limit (`scripts/lib/memory.lua`). Beyond it, a failed message stays
//! pending. When its delay is over it is released and claimed again, which needs no copy.
//! Waiting for memory instead would deadlock, because a pending entry blocks the trim that frees it.

use super::reader::Reader;
use crate::effect::Cx;
use crate::op::Settled;
use crate::output::Event;

/// This many retries may wait in place on one broker before they reduce its credit. The client keeps only their ids.
const IN_PLACE: usize = 1_000;

/// Whether a broker has memory for the copies of retries, or of dead letters, as the last batch has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Memory {
    Enough,
    /// The next batch waits for a moment.
    Full,
    /// It finds out whether there is some again.
    Probe,
}

impl Memory {
    /// The moment is over.
    pub(super) fn probe(&mut self) {
        if *self == Self::Full {
            *self = Self::Probe;
        }
    }
}

impl Reader {
    /// Confirms the queued retries, which now happen with or without a copy, and releases those whose delay is over.
    pub(super) fn retry_in_place(&mut self, cx: &mut Cx<'_>) {
        for delivery in self.retries.iter_mut().filter_map(|retry| retry.tell.take()) {
            cx.event(Event::Settled { delivery, result: Settled::Ok });
        }
        let now = cx.now.mono;
        for retry in self.retries.extract_if(.., |retry| retry.due <= now) {
            self.releases.push(retry.stream, retry.id, retry.delivered);
        }
    }

    /// How much more of this broker may be asked for, when so much may be in hand.
    pub(super) fn note_stalled(&mut self, in_flight: u32) {
        self.fetch.throttle(in_flight, self.stalled());
    }

    /// What could not be put away yet. It counts until a batch has been stored, or the broker is away: nobody can say then
    /// whether it has memory.
    fn stalled(&self) -> usize {
        let counts = |memory| self.session.is_ready() && memory != Memory::Enough;
        let retries = if counts(self.retry_memory) { self.retries.len() + self.retrying.len() } else { 0 };
        let retries = retries.saturating_sub(if self.overdrawn { IN_PLACE } else { 0 });
        retries + if counts(self.death_memory) { self.deaths.len() + self.dying.len() } else { 0 }
    }
}
