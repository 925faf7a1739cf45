//! Decides whether a connection that closed without a response is the fault of its message.
//!
//! The application may have closed an idle connection, or have been killed, or another message may have crashed it. The first
//! two losses therefore prove nothing. After them, the message is posted alone, to an application that has just been seen
//! to be up. From the third such loss on, each uses an attempt.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The most messages that are remembered.
const REMEMBERED: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    Clear,
    /// The message is posted again on a new connection.
    Interrupted,
    Suspect,
    Blamed,
}

/// The hashes of messages with their numbers of losses, oldest first.
#[derive(Default)]
pub(super) struct Losses(Mutex<VecDeque<(u64, u32)>>);

impl Losses {
    /// `message` hashes the body, so it is called only if there are losses.
    pub(super) fn standing(&self, message: impl Fn() -> u64) -> Standing {
        if self.all().is_empty() {
            return Standing::Clear;
        }
        let message = message();
        Standing::after(self.all().iter().find(|(of, _)| *of == message).map_or(0, |(_, losses)| *losses))
    }

    pub(super) fn record(&self, message: u64) -> Standing {
        let losses = self.forget(message).saturating_add(1);
        let mut all = self.all();
        if all.len() >= REMEMBERED {
            all.pop_front();
        }
        all.push_back((message, losses));
        Standing::after(losses)
    }

    /// Returns the losses that the message had.
    pub(super) fn forget(&self, message: u64) -> u32 {
        let mut all = self.all();
        all.iter().position(|(of, _)| *of == message).and_then(|at| all.remove(at)).map_or(0, |(_, losses)| losses)
    }

    fn all(&self) -> MutexGuard<'_, VecDeque<(u64, u32)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Standing {
    fn after(losses: u32) -> Self {
        match losses {
            0 => Self::Clear,
            1 => Self::Interrupted,
            2..=4 => Self::Suspect,
            _ => Self::Blamed,
        }
    }
}
