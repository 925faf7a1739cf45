//! Entries on their way back to their [tenant queues](crate::machine::consumer::tenants). The next take carries them all.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::machine::consumer::streams::partition_of;
use crate::reply::StreamId;

#[derive(Debug, Default)]
pub(in crate::machine::consumer) struct PutBacks(Vec<PutBack>);

#[derive(Debug)]
struct PutBack {
    stream: u16,
    id: StreamId,
    /// The count before the delivery that is undone.
    deliveries: u32,
    wait: Duration,
    is_sent: bool,
}

impl PutBacks {
    /// Undoes the last of an entry's `deliveries`, and makes its tenant `wait`.
    pub(in crate::machine::consumer) fn push(
        &mut self,
        (stream, id): (u16, StreamId),
        deliveries: u32,
        wait: Duration,
    ) {
        self.0.push(PutBack { stream, id, deliveries: deliveries.saturating_sub(1), wait, is_sent: false });
    }

    pub(in crate::machine::consumer) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the argument for `take_turns.lua`.
    pub(in crate::machine::consumer) fn send(&mut self) -> String {
        let word = |entry: &mut PutBack| {
            entry.is_sent = true;
            format!("{} {} {} {};", entry.stream, entry.id, entry.deliveries, entry.wait.as_millis())
        };
        self.0.iter_mut().map(word).collect()
    }

    /// Returns the waits that have begun.
    pub(in crate::machine::consumer) fn confirm(&mut self) -> Vec<Duration> {
        self.0.extract_if(.., |entry| entry.is_sent).map(|entry| entry.wait).collect()
    }

    pub(in crate::machine::consumer) fn requeue_sent(&mut self) {
        self.0.iter_mut().for_each(|entry| entry.is_sent = false);
    }

    pub(in crate::machine::consumer) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn ids(&self, stream: u16) -> impl Iterator<Item = StreamId> {
        self.0.iter().filter(move |entry| entry.stream == stream).map(|entry| entry.id)
    }

    pub(super) fn append(&mut self, other: &mut Self) {
        self.0.append(&mut other.0);
    }

    pub(super) fn void_partition(&mut self, partition: u32) {
        self.0.retain(|entry| partition_of(entry.stream) != partition);
    }
}
