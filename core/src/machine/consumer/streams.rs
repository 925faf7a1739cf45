//! The streams that a reader knows on its broker, and how they are numbered.
//!
//! Stream `2p` is partition `p`, and stream `2p + 1` is the group's retry stream for that partition.

use alloc::vec::Vec;

use crate::key::{self, Key};
use crate::reply::{Entries, StreamId};
use crate::topic::MAX_PARTITIONS;

const NOTHING_SEEN: StreamId = StreamId { ms: 0, seq: 0 };

pub(super) fn partition_of(stream: u16) -> u32 {
    u32::from(stream / 2)
}

pub(super) fn is_retry_stream(stream: u16) -> bool {
    stream % 2 == 1
}

/// The number of a partition's retry stream, or `None` if the partition number is out of range.
pub(super) fn retry_stream_of(partition: u32) -> Option<u16> {
    u16::try_from(partition.checked_mul(2)?.checked_add(1)?).ok()
}

/// One reader's streams, indexed by stream number.
#[derive(Debug, Default)]
pub(super) struct Streams(Vec<Stream>);

#[derive(Debug)]
struct Stream {
    key: Key,
    /// The highest entry id that was read or claimed.
    last_seen: StreamId,
    /// The key holds another Redis type, and is skipped until the next type check.
    wrong_type: bool,
    /// A retry stream that is not known to exist. It is not read, because one missing stream fails the whole
    /// `XREADGROUP`, and most groups never have a retry.
    absent: bool,
}

impl Stream {
    fn exists(&self) -> bool {
        !self.wrong_type && !self.absent
    }

    fn was_read(&self) -> bool {
        self.last_seen > NOTHING_SEEN
    }
}

impl Streams {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn partitions(&self) -> usize {
        self.0.len() / 2
    }

    /// Adds streams until there are `partitions` partitions. Returns whether any were added.
    pub(super) fn grow(&mut self, topic: &str, group: &str, partitions: usize) -> bool {
        let added = self.partitions()..partitions.min(MAX_PARTITIONS as usize);
        let stream = |key, absent| Stream { key, last_seen: NOTHING_SEEN, wrong_type: false, absent };
        for partition in added.clone() {
            let partition = u32::try_from(partition).unwrap_or(0);
            self.0.push(stream(key::partition(topic, partition), false));
            self.0.push(stream(key::retry_stream(topic, partition, group), true));
        }
        !added.is_empty()
    }

    pub(super) fn key(&self, stream: u16) -> Option<&Key> {
        self.get(stream).map(|stream| &stream.key)
    }

    /// Whether the key is known to exist and to be a stream.
    pub(super) fn exists(&self, stream: u16) -> bool {
        self.get(stream).is_some_and(Stream::exists)
    }

    /// The streams that [exist](Self::exists), with their numbers.
    pub(super) fn existing(&self) -> impl Iterator<Item = (&Key, u16)> {
        self.select(Stream::exists)
    }

    /// The number of each stream in a reply. Replies keep the order of the request, so each search starts after the
    /// previous match.
    pub(super) fn numbers_in(&self, batch: &Entries) -> Vec<Option<u16>> {
        let count = self.0.len();
        let mut next = 0;
        let mut find = |name: &[u8]| {
            let matches = |at: &usize| self.0.get(*at).is_some_and(|stream| stream.key.as_str().as_bytes() == name);
            // A reply names an adopted stream by its own key.
            let found =
                (0..count).map(|n| (next + n) % count).find(matches).or_else(|| self.is_adopted().then_some(0))?;
            next = found + 1;
            u16::try_from(found).ok()
        };
        (0..batch.streams()).map(|stream| find(batch.stream_key(stream))).collect()
    }

    // ---- read positions ----

    pub(super) fn note_seen(&mut self, stream: u16, entry: StreamId) {
        if let Some(stream) = self.0.get_mut(stream as usize) {
            stream.last_seen = entry.max(stream.last_seen);
        }
    }

    pub(super) fn was_read(&self, stream: u16) -> bool {
        self.get(stream).is_some_and(Stream::was_read)
    }

    /// The streams that entries were read from, each with the highest entry id.
    pub(super) fn positions(&self) -> impl Iterator<Item = (&Key, u16, StreamId)> {
        let read = self.0.iter().zip(0u16..).filter(|(stream, _)| stream.was_read());
        read.map(|(stream, number)| (&stream.key, number, stream.last_seen))
    }

    /// The streams where the group may list this consumer. They include absent retry streams that were read earlier,
    /// which may still exist, and that of an adopted stream, which tells the script the topic's name.
    pub(super) fn joined(&self) -> impl Iterator<Item = &Key> {
        let is_adopted = self.is_adopted();
        self.select(move |stream| !stream.absent || stream.was_read() || is_adopted).map(|(key, _)| key)
    }

    // ---- keys of the wrong type ----

    /// The keys to check after a `WRONGTYPE` error.
    pub(super) fn to_type_check(&self) -> impl Iterator<Item = (&Key, u16)> {
        self.select(|stream| !stream.absent)
    }

    /// Records the result of a type check. Returns whether the key is newly found to have the wrong type.
    pub(super) fn on_type_checked(&mut self, stream: u16, wrong: bool) -> bool {
        let stream = self.0.get_mut(stream as usize);
        stream.is_some_and(|stream| !core::mem::replace(&mut stream.wrong_type, wrong) && wrong)
    }

    /// Whether entries can be added: the key is a stream or does not exist yet.
    pub(super) fn is_writable(&self, stream: u16) -> bool {
        self.get(stream).is_some_and(|stream| !stream.wrong_type)
    }

    pub(super) fn has_wrong_type(&self) -> bool {
        self.0.iter().any(|stream| stream.wrong_type)
    }

    /// Forgets the results of type checks, because the keys may have been replaced during the outage.
    pub(super) fn on_broker_ready(&mut self) {
        self.0.iter_mut().for_each(|stream| stream.wrong_type = false);
    }

    // ---- retry streams ----

    /// The retry streams that are not known to exist.
    pub(super) fn absent(&self) -> impl Iterator<Item = (&Key, u16)> {
        self.select(|stream| stream.absent && !stream.wrong_type)
    }

    /// The keys of all retry streams, whether or not they exist.
    pub(super) fn retry_keys(&self) -> impl Iterator<Item = &Key> {
        self.0.iter().skip(1).step_by(2).map(|stream| &stream.key)
    }

    /// Records that a retry stream exists. Returns whether it was absent until now.
    pub(super) fn open(&mut self, stream: u16) -> bool {
        self.0.get_mut(stream as usize).is_some_and(|stream| core::mem::take(&mut stream.absent))
    }

    /// Marks every retry stream as absent.
    pub(super) fn close_retry_streams(&mut self) {
        for (stream, number) in self.0.iter_mut().zip(0u16..) {
            stream.absent = is_retry_stream(number);
        }
    }

    fn is_adopted(&self) -> bool {
        self.key(0).is_some_and(Key::is_adopted)
    }

    fn get(&self, stream: u16) -> Option<&Stream> {
        self.0.get(stream as usize)
    }

    fn select(&self, wanted: impl Fn(&Stream) -> bool) -> impl Iterator<Item = (&Key, u16)> {
        let selected = self.0.iter().zip(0u16..).filter(move |(stream, _)| wanted(stream));
        selected.map(|(stream, number)| (&stream.key, number))
    }
}
