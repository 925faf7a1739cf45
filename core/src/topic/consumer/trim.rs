//! Retention: entries that every registered group has done with are removed, or a stream grows for ever; so is what is
//! beyond the topic's caps.
//!
//! Whoever acknowledges sees to it, some seconds later, so that a busy stream is trimmed and an idle one costs nothing.
//! The script decides by the registry of groups: one whose consumers are away keeps what it has not read. What is done
//! with stays for a minute, so that a group that is made a moment later still finds it, unless memory is nearly full.
//! A retry stream is one group's: nobody else waits for what is in it, and it is trimmed whatever is kept of the messages.

use core::time::Duration;

use super::reader::{Reader, is_retry_stream};
use super::{Answer, Consumer, Task};
use crate::command::{By, Command, Eval};
use crate::effect::Cx;
use crate::key;
use crate::mutant::Mutant;
use crate::output::{Event, Warning};
use crate::reply::Reply;
use crate::script::Script;
use crate::topic::fnv1a;
use crate::topic::retention::{LIMIT, Ruling, Trimmed, YOUNG_MS};

/// Between an acknowledgement and the trim it brings about, on average.
const PERIOD: Duration = Duration::from_secs(10);
/// So many acknowledgements do not wait for the period.
const SOON: u64 = 10_000;

impl Consumer {
    /// Entries of this reader are done with: the stream may be trimmed.
    pub(super) fn note_done(&mut self, at: u32, stream: u16, entries: u64, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        if entries == 0 || reader.key(stream).is_none() {
            return;
        }
        reader.done += entries;
        if reader.done >= SOON && reader.trimming == 0 {
            self.trim(at, cx);
        } else if !core::mem::replace(&mut reader.trim_planned, true) {
            // Half to one and a half periods, by the consumer's name: the consumers of a group take turns.
            let share = u32::try_from(fnv1a(self.name.as_bytes()) % 100).unwrap_or(0);
            self.plan(cx.now.mono + PERIOD / 2 + PERIOD * share / 100, Task::Trim(at), cx);
        }
    }

    pub(super) fn on_trim_time(&mut self, at: u32, cx: &mut Cx<'_>) {
        if let Some(reader) = self.readers.get_mut(at as usize) {
            reader.trim_planned = false;
            self.trim(at, cx);
        }
    }

    pub(super) fn trim(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        if !reader.is_live() || reader.trimming > 0 {
            return;
        }
        reader.done = 0;
        // Who leaves has no partitions any more, and trims what it had.
        let is_its = |stream: &u16| self.stop.is_some() || reader.may_read(*stream);
        let streams: alloc::vec::Vec<u16> = reader.existing().map(|(_, stream)| stream).filter(is_its).collect();
        for stream in streams {
            self.trim_stream(at, stream, cx);
        }
    }

    fn trim_stream(&mut self, at: u32, stream: u16, cx: &mut Cx<'_>) {
        let topic = self.spec.topic.name();
        // A retry stream is its group's alone, and no rule is for it.
        let (keys, args) = if is_retry_stream(stream) {
            ([key::nothing(), key::nothing()], Ruling::default().args(LIMIT, 0))
        } else {
            ([key::groups(topic), key::meta(topic)], self.ruling(cx).args(LIMIT, YOUNG_MS))
        };
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let Some(source) = reader.key(stream).cloned() else { return };
        reader.trimming += 1;
        let keys = core::iter::once(source).chain(keys).collect();
        let eval = Eval { script: Script::Trim, keys, args };
        self.command(at, Command::Eval(eval.into(), By::Sha1), Answer::Trim(stream), cx);
    }

    /// What is known of the topic's retention, unless a fault is planted.
    fn ruling(&self, cx: &Cx<'_>) -> Ruling {
        let Ruling { version, retention } = self.retention;
        let retention = match retention.cap() {
            None if cx.mutant(Mutant::CapOnAll) => retention.and_max_len(10),
            Some(cap) if cx.mutant(Mutant::CapHalved) => retention.and_max_len(cap / 2),
            _ => retention,
        };
        Ruling { version, retention }
    }

    pub(super) fn on_trimmed(&mut self, at: u32, stream: u16, reply: &Reply, cx: &mut Cx<'_>) {
        self.on_trim_orphan(at);
        if let Reply::Error(error) = reply {
            let Some(reader) = self.readers.get_mut(at as usize) else { return };
            if !core::mem::replace(&mut reader.trim_refused, true) {
                let warning = Warning::Refused {
                    broker: reader.session.endpoint().clone(),
                    what: "trimming (EVAL)",
                    error: error.text().into(),
                };
                cx.event(Event::Warning(warning.into()));
            }
            return;
        }
        let mut own = Ruling::default();
        let trimmed = Trimmed::read(reply.view(), if is_retry_stream(stream) { &mut own } else { &mut self.retention });
        match trimmed {
            Trimmed::Removed { entries, dropped, group } => {
                cx.stats.trimmed = cx.stats.trimmed.saturating_add(entries);
                if dropped > 0
                    && let Some(reader) = self.readers.get(at as usize)
                {
                    cx.stats.dropped = cx.stats.dropped.saturating_add(dropped);
                    let (topic, broker) = (self.spec.topic.name().into(), reader.session.endpoint().clone());
                    let warning = Warning::Dropped { topic, broker, group: group.into(), count: dropped };
                    cx.event(Event::Warning(warning.into()));
                }
                if trimmed.is_unfinished() {
                    self.trim_stream(at, stream, cx);
                }
            }
            // It must be created first.
            Trimmed::Missing if self.readers.get(at as usize).is_some_and(Reader::is_live) => self.ensure(at, cx),
            // No stream, or not now: the next acknowledgement tries again.
            Trimmed::Missing | Trimmed::Nothing => {}
        }
    }

    pub(super) fn on_trim_orphan(&mut self, at: u32) {
        if let Some(reader) = self.readers.get_mut(at as usize) {
            reader.trimming = reader.trimming.saturating_sub(1);
        }
    }
}
