//! What full memory does to messages that failed: their copies cannot be made, so they stay in the broker's hands. A consumer
//! all of whose messages fail stops there instead of collecting them. Other brokers go on: what fails there can be put away.

use super::reader::Reader;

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
