//! Releases unprocessed entries: a script assigns them to the consumer `@free`, from which any consumer may claim at
//! once.

use alloc::format;
use alloc::vec::Vec;

use crate::command::Arg;
use crate::effect::{Cx, TopicTag};
use crate::key;
use crate::machine::consumer::Consumer;
use crate::machine::consumer::streams::partition_of;
use crate::reply::{Reply, StreamId};
use crate::script::Script;
use crate::time::Mono;

/// The most entries in one script, which looks up each id separately.
const BATCH_ENTRIES: usize = 100;

/// One reader's entries to release.
#[derive(Debug, Default)]
pub(super) struct Releases {
    /// Unsent entries, indexed by stream.
    queued: Vec<Vec<Release>>,
    queued_len: usize,
    /// The batch that awaits a reply, and its stream.
    sent: Option<(u16, Vec<Release>)>,
}

#[derive(Clone, Copy, Debug)]
struct Release {
    id: StreamId,
    /// The deliveries that count towards the limit. The broker's own count may or may not include the last one.
    deliveries: u32,
    /// When the entry's blocking retry is due.
    due: Option<Mono>,
}

impl Releases {
    pub(super) fn resize(&mut self, streams: usize) {
        self.queued.resize_with(streams, Vec::new);
    }

    pub(super) fn push(&mut self, stream: u16, id: StreamId, deliveries: u32, due: Option<Mono>) {
        if let Some(entries) = self.queued.get_mut(stream as usize) {
            entries.push(Release { id, deliveries, due });
            self.queued_len += 1;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queued_len == 0 && self.sent.is_none()
    }

    /// The ids of a stream that are queued or sent.
    pub(super) fn ids(&self, stream: u16) -> impl Iterator<Item = StreamId> {
        let sent = self.sent.iter().filter(move |(of, _)| *of == stream).map(|(_, entries)| entries);
        self.queued.get(stream as usize).into_iter().chain(sent).flatten().map(|entry| entry.id)
    }

    pub(super) fn requeue_sent(&mut self) {
        if let Some((stream, entries)) = self.sent.take() {
            entries.into_iter().for_each(|entry| self.push(stream, entry.id, entry.deliveries, entry.due));
        }
    }

    /// Moves the unsent entries of `other` to this queue.
    pub(super) fn append(&mut self, other: &mut Self) {
        for (entries, stream) in other.queued.iter_mut().zip(0u16..) {
            entries.drain(..).for_each(|entry| self.push(stream, entry.id, entry.deliveries, entry.due));
        }
        other.queued_len = 0;
    }

    /// Drops the entries of a lost partition.
    pub(super) fn void_partition(&mut self, partition: u32) {
        let is_lost = |stream: u16| partition_of(stream) == partition;
        for (entries, _) in self.queued.iter_mut().zip(0u16..).filter(|(_, stream)| is_lost(*stream)) {
            self.queued_len = self.queued_len.saturating_sub(entries.len());
            entries.clear();
        }
        if let Some((_, sent)) = self.sent.as_mut().filter(|(stream, _)| is_lost(*stream)) {
            sent.clear();
        }
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn audit(&self, sub: crate::id::SubId) -> Result<(), alloc::string::String> {
        let queued = self.queued.iter().map(Vec::len).sum();
        crate::audit::same("credit", format_args!("{sub:?} entries to release"), self.queued_len, queued)
    }

    /// Removes a batch from the first stream that has entries, unless a batch awaits its reply.
    fn take_batch(&mut self) -> Option<(u16, Vec<Release>)> {
        if self.queued_len == 0 || self.sent.is_some() {
            return None;
        }
        let (entries, stream) = self.queued.iter_mut().zip(0u16..).find(|(entries, _)| !entries.is_empty())?;
        let rest = entries.split_off(entries.len().min(BATCH_ENTRIES));
        self.queued_len = self.queued_len.saturating_sub(entries.len());
        Some((stream, core::mem::replace(entries, rest)))
    }
}

impl Consumer {
    pub(super) fn send_releases(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some((stream, entries)) = reader.outbox.releases.take_batch() else { return };
        let Some(source) = reader.streams.key(stream).cloned() else { return };
        let mut args = alloc::vec![
            Arg::Text(self.spec.group.clone()),
            Arg::Text(self.name.clone()),
            partition_of(stream).into(),
            reader.token(stream)
        ];
        for entry in &entries {
            args.push(entry.id.into());
            args.push(match entry.due.filter(|due| *due > cx.now.mono) {
                Some(due) => {
                    Arg::Text(format!("{} {}", entry.deliveries, due.since(cx.now.mono).as_millis() + 1).into())
                }
                None => entry.deliveries.into(),
            });
        }
        args.push(u32::from(stream).into());
        reader.outbox.releases.sent = Some((stream, entries));
        let (topic, group) = (self.spec.topic.name(), &self.spec.group);
        let keys = alloc::vec![source, key::owners(topic, group), key::turn(topic, group)];
        self.command(at, Script::Release.call(keys, args), TopicTag::Release, cx);
    }

    pub(in crate::machine::consumer) fn on_released(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some((stream, _)) = reader.outbox.releases.sent else { return };
        reader.wake_lease();
        if matches!(reply, Reply::Error(error) if error.class().is_transient_or_oom()) {
            return reader.outbox.releases.requeue_sent();
        }
        reader.outbox.releases.sent = None;
        let released = reply.view().as_int().and_then(|n| u64::try_from(n).ok()).unwrap_or(0);
        cx.stats.released = cx.stats.released.saturating_add(released);
        if reader.outbox.overdrawn {
            // These may be retries that are due: claim them without waiting for the next claim scan.
            self.scan_stream(at, stream, cx);
        } else {
            self.wake_for_released(at, stream, released, cx);
        }
    }

    pub(in crate::machine::consumer) fn on_release_orphan(&mut self, at: u32) {
        if let Some(reader) = self.readers.get_mut(at) {
            reader.outbox.releases.requeue_sent();
        }
    }
}
