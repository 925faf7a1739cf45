//! The connection on which all channels are read from one broker.
//!
//! At most one `XREAD` is outstanding. It names each stream once, from the cursor of the listener that is furthest
//! behind, and blocks until a message arrives. Reads are batched, because reading one entry at a time is 37 times
//! slower.
//!
//! Two inspections use the same connection, so that they describe the server that is being read: the verification of
//! cursors after a reconnect, and the check for trimmed entries after a large read.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::Broadcasts;
use super::cursor::Found;
use super::listener::Stage;
use crate::command::{Arg, Command, Read};
use crate::effect::{BroadcastTag, Cx, Effect, Route, Timer};
use crate::id::{BrokerId, ListenerId, SubId};
use crate::key::Key;
use crate::output::{Event, Warning};
use crate::reply::{Entries, ErrorClass, ErrorReply, Reply, StreamId};
use crate::script::Script;
use crate::session::Identity;
use crate::time::Mono;
use crate::timers::TimerSlot;

/// The maximum number of streams in one inspection.
const MAX_INSPECTED: usize = 100;
/// The maximum number of entries in one read, per stream and in total.
const MAX_COUNT: u32 = 1_000;
const MAX_TOTAL: usize = 1 << 16;
/// The count of the first read, before message sizes are known.
const FIRST: u32 = 64;
/// The target size of one read, per stream.
const BYTES: u64 = 1 << 20;
/// The backoff after an error reply.
const BACKOFF: Duration = Duration::from_secs(1);
/// The delay before a key that was not a stream is inspected again.
const REFUSED: Duration = Duration::from_secs(30);
/// The interval of the periodic verification. It finds a stream that was recreated with lower ids after a clock was set
/// back, and updates the lag of full listeners.
const VERIFY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Reader {
    pub(super) server: Identity,
    /// The command connection is up.
    pub(super) ready: bool,
    /// The read connection is up.
    pub(super) connected: bool,
    read: Option<Outstanding>,
    /// The listeners of each outstanding inspection, by serial.
    pub(super) asked: BTreeMap<u32, Vec<ListenerId>>,
    inspections: u32,
    /// A listener needs to be added to the outstanding read.
    pub(super) needs_new_read: bool,
    /// The count of the next read.
    count: u32,
    verified: Mono,
    pub(super) found_nothing: bool,
    pub(super) backing_off: bool,
    /// An error reply was reported, and no read has succeeded since.
    refused: bool,
    pub(super) timer: TimerSlot,
    pub(super) dirty: bool,
}

/// An outstanding read: its streams in request order, each with its listeners.
#[derive(Debug)]
struct Outstanding {
    streams: Vec<(Key, Vec<ListenerId>)>,
    count: u32,
    /// `CLIENT UNBLOCK` has been requested.
    woken: bool,
}

impl Reader {
    pub(super) fn new(broker: BrokerId, server: Identity, cx: &mut Cx<'_>) -> Self {
        Self {
            server,
            ready: true,
            connected: false,
            read: None,
            asked: BTreeMap::new(),
            inspections: 0,
            needs_new_read: false,
            count: FIRST,
            verified: cx.now.mono,
            found_nothing: false,
            backing_off: false,
            refused: false,
            timer: cx.timers.register(Timer::Broadcast(broker)),
            dirty: false,
        }
    }

    /// Records that the read connection is closed.
    pub(super) fn close(&mut self) {
        self.connected = false;
        self.read = None;
    }

    /// Ends a read that got no reply. The reply may have been too large to receive, so the next read is smaller.
    pub(super) fn lose_read(&mut self) {
        if self.read.take().is_some() {
            self.count = (self.count / 4).max(1);
        }
    }

    /// Sets the count of the next read from the number and total size of one stream's entries in the last read.
    fn adapt(&mut self, entries: u32, bytes: u64) {
        let average = bytes / u64::from(entries.max(1)) + 1;
        let fit = u32::try_from(BYTES / average).unwrap_or(MAX_COUNT);
        self.count = fit.min(self.count.saturating_mul(4)).clamp(1, MAX_COUNT);
    }
}

impl Broadcasts {
    /// Sends the next commands for one broker.
    pub(super) fn drive(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(broker).filter(|reader| !reader.backing_off) else { return };
        let (ready, connected) = (reader.ready, reader.connected);
        if ready {
            let new = self.listeners_at(broker, Stage::New);
            self.inspect(broker, BroadcastTag::Begin, &new, cx);
        }
        if !connected {
            return;
        }
        let unsure = self.listeners_at(broker, Stage::Unverified);
        let Some(reader) = self.readers.get_mut(broker) else { return };
        if let Some(read) = &mut reader.read {
            let wanted = reader.needs_new_read || !unsure.is_empty();
            if wanted && ready && !core::mem::replace(&mut read.woken, true) {
                cx.effect(Effect::Unblock { sub: SubId::BROADCAST, broker });
            }
            return;
        }
        self.inspect(broker, BroadcastTag::Inspect, &unsure, cx);
        let checked = self.listeners.iter().filter(|(_, listener)| listener.has_check(broker));
        let checked: Vec<ListenerId> = checked.map(|(id, _)| id).collect();
        self.inspect(broker, BroadcastTag::Inspect, &checked, cx);
        if self.listeners_at(broker, Stage::ExpectInspection).is_empty() {
            self.read(broker, cx);
        }
    }

    fn listeners_at(&self, broker: BrokerId, stage: Stage) -> Vec<ListenerId> {
        let all = self.listeners.iter().filter(|(_, listener)| listener.stage(broker) == Some(stage));
        all.map(|(id, _)| id).collect()
    }

    fn inspect(&mut self, broker: BrokerId, tag: fn(u32) -> BroadcastTag, of: &[ListenerId], cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(broker) else { return };
        for some in of.chunks(MAX_INSPECTED) {
            reader.inspections = reader.inspections.wrapping_add(1);
            let number = reader.inspections;
            let (mut keys, mut args) = (Vec::new(), Vec::new());
            for id in some {
                let Some(listener) = self.listeners.get_mut(*id) else { continue };
                keys.push(listener.key.clone());
                match listener.ask(broker, number) {
                    Some(ids) => args.extend(ids.map(Arg::Id)),
                    None => {
                        let lookback_ms = listener.lookback_ms(broker, cx.now.mono).and_then(|ms| ms.try_into().ok());
                        args.extend([Arg::Word(""), lookback_ms.map_or(Arg::Word(""), Arg::Int)]);
                    }
                }
            }
            let command = Script::Start.call(keys, args);
            let tag = tag(number);
            let route = Route::Broadcast(tag);
            reader.asked.insert(number, some.to_vec());
            cx.effect(if let BroadcastTag::Begin(_) = tag {
                Effect::Command { broker, command, route }
            } else {
                Effect::ReaderCommand { sub: SubId::BROADCAST, broker, command, route }
            });
        }
    }

    pub(super) fn on_inspected(&mut self, broker: BrokerId, number: u32, begins: bool, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(broker) else { return };
        let Some(asked) = reader.asked.remove(&number) else { return };
        if let Reply::Error(error) = reply {
            self.inspect_again(broker, number, asked, cx);
            return self.back_off(broker, "finding the end of a channel (EVAL)", error, cx);
        }
        let run = reader.server.run_id().clone();
        let mut items = reply.view().items();
        let now_ms = items.as_mut().and_then(|items| u64::try_from(items.next()?.as_int()?).ok());
        let (mut refused, mut unanswered) = (None, Vec::new());
        for id in asked {
            let item = items.as_mut().and_then(Iterator::next);
            let (Some(item), Some(now_ms)) = (item, now_ms) else {
                unanswered.push(id);
                continue;
            };
            let Some(listener) = self.listeners.get_mut(id).filter(|listener| listener.awaits(broker, number)) else {
                continue;
            };
            match Found::read(item) {
                Some(found) => listener.on_found(broker, &found, now_ms, &run, cx),
                None => {
                    listener.on_refused(broker, cx);
                    refused = item.items().and_then(|mut words| words.nth(1)?.as_bytes());
                }
            }
        }
        if let Some(reader) = self.readers.get_mut(broker) {
            reader.needs_new_read |= begins;
        }
        if !unanswered.is_empty() {
            cx.stats.misshapen += 1;
            self.inspect_again(broker, number, unanswered, cx);
            self.pause(broker, cx);
        }
        if let Some(text) = refused {
            if let Some(reader) = self.readers.get(broker) {
                cx.timers.arm_no_later(reader.timer, cx.now.mono + REFUSED);
            }
            self.report_refusal(broker, "finding the end of a channel (XINFO)", &ErrorReply::new(text), cx);
        }
    }

    /// Repeats an inspection that got no usable reply.
    pub(super) fn inspect_again(&mut self, broker: BrokerId, number: u32, asked: Vec<ListenerId>, cx: &mut Cx<'_>) {
        for id in asked {
            if let Some(listener) = self.listeners.get_mut(id).filter(|listener| listener.awaits(broker, number)) {
                listener.ask_again(broker);
                listener.answered(broker, cx);
            }
        }
    }

    /// Sends a blocking read for all channels.
    fn read(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let mut streams: BTreeMap<&Key, (StreamId, Vec<ListenerId>)> = BTreeMap::new();
        let mut room = 0;
        for (id, listener) in self.listeners.iter().filter(|(_, of)| of.stage(broker) == Some(Stage::Live)) {
            if listener.is_full {
                // Without a read, only the timer triggers the periodic verification.
                if let Some(reader) = self.readers.get(broker) {
                    let due = (reader.verified + VERIFY_INTERVAL).max(cx.now.mono + BACKOFF);
                    cx.timers.arm_no_later(reader.timer, due);
                }
            } else if let Some(from) = listener.position(broker) {
                room = room.max(listener.room());
                let stream = streams.entry(&listener.key).or_insert((from, Vec::new()));
                stream.0 = stream.0.min(from);
                stream.1.push(id);
            }
        }
        let Some(reader) = self.readers.get_mut(broker).filter(|_| !streams.is_empty()) else { return };
        let share = u32::try_from(MAX_TOTAL / streams.len()).unwrap_or(MAX_COUNT);
        let count = reader.count.min(share).min(u32::try_from(room).unwrap_or(MAX_COUNT)).max(1);
        let block_ms = u32::try_from(cx.config.timing.block.as_millis()).unwrap_or(u32::MAX).max(1);
        let from = streams.iter().map(|(key, (from, _))| ((*key).clone(), *from)).collect();
        let streams = streams.into_iter().map(|(key, (_, listeners))| (key.clone(), listeners)).collect();
        reader.needs_new_read = false;
        reader.read = Some(Outstanding { streams, count, woken: false });
        let command = Command::Read(Box::new(Read { count, block_ms, from }));
        let route = Route::Broadcast(BroadcastTag::Read);
        cx.effect(Effect::ReaderCommand { sub: SubId::BROADCAST, broker, command, route });
    }

    pub(super) fn on_read(&mut self, broker: BrokerId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(broker) else { return };
        let Some(read) = reader.read.take() else { return };
        let entries = match reply {
            Reply::Error(error) if error.class() == ErrorClass::Unblocked => return,
            Reply::Error(error) => {
                // An inspection shows which key caused the error.
                self.listeners.iter_mut().for_each(|(_, listener)| listener.require_verification(broker));
                return self.back_off(broker, "reading channels (XREAD)", error, cx);
            }
            reply => reply.entries(),
        };
        let Ok(entries) = entries else {
            cx.stats.misshapen += 1;
            return;
        };
        reader.refused = false;
        reader.found_nothing = entries.is_empty() && !read.woken;
        if entries.is_empty() {
            cx.stats.empty_reads += 1;
            for id in read.streams.into_iter().flat_map(|(_, listeners)| listeners) {
                if let Some(listener) = self.listeners.get_mut(id) {
                    listener.found_nothing(broker);
                }
            }
        } else {
            cx.stats.reads += 1;
            self.dispatch(broker, &read, entries, cx);
        }
        self.verify_periodically(broker, cx);
    }

    /// Schedules the periodic verification of all cursors, if it is due.
    pub(super) fn verify_periodically(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(broker) else { return };
        if cx.now.mono.since(reader.verified) < VERIFY_INTERVAL {
            return;
        }
        reader.verified = cx.now.mono;
        for (_, listener) in self.listeners.iter_mut() {
            listener.verify_periodically(broker);
        }
    }

    fn dispatch(&mut self, broker: BrokerId, read: &Outstanding, entries: Entries, cx: &mut Cx<'_>) {
        let batch = Arc::new(entries);
        let (mut start, mut largest, mut asked) = (0, (0, 0), read.streams.iter());
        while start < batch.len() {
            let stream = batch.stream(start);
            let end = (start..batch.len()).find(|index| batch.stream(*index) != stream).unwrap_or(batch.len());
            // Replies keep the order of the request.
            let name = batch.stream_key(stream);
            let listeners = asked.find(|(key, _)| key.as_str().as_bytes() == name).map(|(_, listeners)| listeners);
            let more = end - start >= read.count as usize;
            for id in listeners.into_iter().flatten() {
                if let Some(listener) = self.listeners.get_mut(*id) {
                    listener.deliver(broker, &batch, start..end, more, cx);
                }
            }
            let bytes: u64 = (start..end).map(|index| u64::from(batch.size(index))).sum();
            largest = largest.max((bytes, u32::try_from(end - start).unwrap_or(u32::MAX)));
            start = end;
        }
        if let Some(reader) = self.readers.get_mut(broker) {
            reader.adapt(largest.1, largest.0);
        }
    }

    /// Backs off after an error reply, and reports the first error of a series.
    fn back_off(&mut self, broker: BrokerId, what: &'static str, error: &ErrorReply, cx: &mut Cx<'_>) {
        self.pause(broker, cx);
        if let Some(reader) = self.readers.get_mut(broker)
            && !core::mem::replace(&mut reader.refused, true)
        {
            self.report_refusal(broker, what, error, cx);
        }
    }

    fn pause(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(reader) = self.readers.get_mut(broker) {
            reader.backing_off = true;
            cx.timers.arm(reader.timer, cx.now.mono + BACKOFF);
        }
    }

    fn report_refusal(&self, broker: BrokerId, what: &'static str, error: &ErrorReply, cx: &mut Cx<'_>) {
        if let Some(reader) = self.readers.get(broker) {
            let warning =
                Warning::Refused { broker: reader.server.endpoint().clone(), what, error: error.text().to_string() };
            cx.event(Event::Warning(warning.into()));
        }
    }
}
