//! Passes released entries on without waiting for a claim scan.
//!
//! A released entry is pending under `@free`, which ends no blocked read. So the release script also marks the stream in the
//! group's [turn record](super::crowd). Every consumer reads that record with one `GET`, and claims from the streams that have a
//! new mark. A member of a crowd reads it less often, so the releasing member also pushes [wake-ups](super::wake).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Consumer;
use super::claim::Job;
use crate::effect::Cx;
use crate::mutant::Mutant;
use crate::script::FREE;

/// The most idle members that one release wakes.
const WAKE_UPS: usize = 8;

/// The release marks that one reader has acted on.
#[derive(Debug, Default)]
pub(super) struct Marks(String);

impl Marks {
    /// Remembers `marks`, which are `STREAM:UNIQUE` separated by `|`, and returns the streams of the new ones.
    fn update(&mut self, marks: &str) -> Vec<u16> {
        if self.0 == marks {
            return Vec::new();
        }
        let known = core::mem::replace(&mut self.0, marks.into());
        let new = marks.split('|').filter(|mark| known.split('|').all(|known| known != *mark));
        new.filter_map(|mark| mark.split_once(':')?.0.parse().ok()).collect()
    }
}

impl Consumer {
    /// Handles the release marks of the turn record.
    pub(super) fn on_marks(&mut self, at: u32, marks: &str, cx: &mut Cx<'_>) {
        for stream in self.readers.get_mut(at).map(|reader| reader.marks.update(marks)).unwrap_or_default() {
            self.claim_released(at, stream, cx);
        }
    }

    pub(super) fn claim_released(&mut self, at: u32, stream: u16, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at).filter(|_| self.stop.is_none()) else { return };
        if cx.mutant(Mutant::ReleaseUnnoticed) {
            return;
        }
        if reader.exclusive && !reader.may_read(stream) {
            // The releasing member may be giving up the partition.
            reader.tick_now(cx.now.mono);
        } else if reader.streams.exists(stream) {
            reader.claims.enqueue(Job::new(stream, FREE.into(), 0));
        } else {
            self.open_retry_stream(at, stream, cx);
        }
    }

    /// Wakes idle members of a crowd for the `count` entries that this consumer has released.
    pub(super) fn wake_for_released(&mut self, at: u32, stream: u16, count: u64, cx: &mut Cx<'_>) {
        if self.readers.get(at).is_some_and(|reader| reader.crowd.is_member()) {
            let members = usize::try_from(count).unwrap_or(usize::MAX).min(WAKE_UPS);
            self.push_wake_ups(at, &alloc::vec![format!("claim {stream}"); members], cx);
        }
    }
}
