//! Retries that a full broker cannot copy.
//!
//! The retry script writes past `maxmemory` up to a limit (`scripts/lib/memory.lua`). Beyond it, a failed message stays
//! pending and reduces the credit for that broker. When its delay is over it is released and claimed again, which needs no
//! copy. Waiting for memory instead would deadlock, because a pending entry blocks the trim that frees it.

use super::reader::Reader;
use crate::effect::Cx;
use crate::op::Settled;
use crate::output::Event;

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
    /// Releases the queued retries whose delay is over, so that the original entries are delivered again.
    pub(super) fn release_due_retries(&mut self, cx: &mut Cx<'_>) {
        let now = cx.now.mono;
        for retry in self.retries.extract_if(.., |retry| retry.due <= now) {
            self.releases.push(retry.stream, retry.id, retry.delivered);
            if let Some(delivery) = retry.tell {
                cx.event(Event::Settled { delivery, result: Settled::Ok });
            }
        }
    }

    /// How much more of this broker may be asked for, when so much may be in hand.
    pub(super) fn note_stalled(&mut self, in_flight: u32) {
        self.room = in_flight.saturating_sub(u32::try_from(self.stalled()).unwrap_or(u32::MAX));
    }

    /// What could not be put away yet. It counts until a batch has been stored, or the broker is away: nobody can say then
    /// whether it has memory.
    fn stalled(&self) -> usize {
        let counts = |memory| self.session.is_ready() && memory != Memory::Enough;
        let retries = if counts(self.retry_memory) { self.retries.len() + self.retrying.len() } else { 0 };
        retries + if counts(self.death_memory) { self.deaths.len() + self.dying.len() } else { 0 }
    }
}
