//! One connection to one broker, on which all channels are read.
//!
//! At most one read is under way. It names every stream once, from the place of the listener that is furthest behind, and
//! waits on the server for the first message. Two things are asked on the same connection, so that the answers are about what
//! is read there: after a reconnect whether the places still are what they were, and after a large answer whether other
//! entries had been trimmed before it.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::Broadcasts;
use super::listener::Stage;
use super::place::Found;
use crate::command::{Arg, By, Command, Eval, Read};
use crate::effect::{BroadcastTag, Cx, Effect, Route, Timer};
use crate::id::{BrokerId, ListenerId, SubId};
use crate::key::Key;
use crate::output::{Event, Warning};
use crate::reply::{Entries, ErrorClass, ErrorReply, Reply, StreamId};
use crate::script::Script;
use crate::session::Identity;
use crate::time::Mono;
use crate::timers::TimerSlot;

/// Streams that one look is about.
const LOOK: usize = 100;
/// Entries of one stream that one read brings at most, and of all streams together.
const MOST: u32 = 1_000;
const MOST_OF_ALL: usize = 1 << 16;
/// Before anything is known of how large they are.
const FIRST: u32 = 64;
/// What a read should bring of one stream.
const BYTES: u64 = 1 << 20;
/// How often a read is told to end: it comes on another connection than the order to end it, and may come later.
const WAKES: u32 = 8;
/// After a refusal.
const REST: Duration = Duration::from_secs(1);
/// After a key turned out to be no stream.
const REFUSED: Duration = Duration::from_secs(30);
/// How often it is looked whether each stream still is the same: one that was made anew under a clock that was set back goes
/// on below what is waited for. And how far those are behind that take nothing.
const SURVEY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Reader {
    pub(super) server: Identity,
    /// The command lane is up.
    pub(super) ready: bool,
    /// The connection for reading is up.
    pub(super) connected: bool,
    read: Option<Outstanding>,
    /// Whom the looks under way are for, by their numbers, and how many there were.
    pub(super) asked: BTreeMap<u32, Vec<ListenerId>>,
    looks: u32,
    /// A listener wants to be part of the read and is not.
    pub(super) news: bool,
    /// How many entries of a stream to ask for.
    count: u32,
    surveyed: Mono,
    pub(super) found_nothing: bool,
    pub(super) resting: bool,
    /// A refusal was told, and nothing has gone well since.
    refused: bool,
    pub(super) timer: TimerSlot,
    pub(super) dirty: bool,
}

/// A read under way: the streams in the order of the request, with who listens.
#[derive(Debug)]
struct Outstanding {
    streams: Vec<(Key, Vec<ListenerId>)>,
    count: u32,
    /// It was told to end, so often; and the last time is not answered.
    wakes: u32,
    waking: bool,
}

impl Reader {
    pub(super) fn new(broker: BrokerId, server: Identity, cx: &mut Cx<'_>) -> Self {
        Self {
            server,
            ready: true,
            connected: false,
            read: None,
            asked: BTreeMap::new(),
            looks: 0,
            news: false,
            count: FIRST,
            surveyed: cx.now.mono,
            found_nothing: false,
            resting: false,
            refused: false,
            timer: cx.timers.register(Timer::Broadcast(broker)),
            dirty: false,
        }
    }

    /// The connection is gone.
    pub(super) fn close(&mut self) {
        self.connected = false;
        self.read = None;
    }

    /// A read will have no answer: that may have been too large to arrive.
    pub(super) fn lose_read(&mut self) {
        if self.read.take().is_some() {
            self.count = (self.count / 4).max(1);
        }
    }

    /// How many entries to ask for next, after so many of one stream, of so many bytes together.
    fn adapt(&mut self, entries: u32, bytes: u64) {
        let average = bytes / u64::from(entries.max(1)) + 1;
        let fit = u32::try_from(BYTES / average).unwrap_or(MOST);
        self.count = fit.min(self.count.saturating_mul(4)).clamp(1, MOST);
    }
}

impl Broadcasts {
    /// Asks a broker what there is to ask.
    pub(super) fn drive(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(broker).filter(|reader| !reader.resting) else { return };
        let (ready, connected) = (reader.ready, reader.connected);
        if ready {
            let new = self.listeners_at(broker, Stage::New);
            self.look(broker, BroadcastTag::Begin, &new, cx);
        }
        if !connected {
            return;
        }
        let unsure = self.listeners_at(broker, Stage::Unsure);
        let Some(reader) = self.readers.get_mut(broker) else { return };
        if let Some(read) = &mut reader.read {
            let wanted = reader.news || !unsure.is_empty();
            if wanted && ready && !read.waking && read.wakes < WAKES {
                (read.wakes, read.waking) = (read.wakes + 1, true);
                cx.effect(Effect::Unblock { sub: SubId::BROADCAST, broker });
            }
            return;
        }
        self.look(broker, BroadcastTag::Look, &unsure, cx);
        let checked = self.listeners.iter().filter(|(_, listener)| listener.has_check(broker));
        let checked: Vec<ListenerId> = checked.map(|(id, _)| id).collect();
        self.look(broker, BroadcastTag::Look, &checked, cx);
        if self.listeners_at(broker, Stage::ExpectLook).is_empty() {
            self.read(broker, cx);
        }
    }

    fn listeners_at(&self, broker: BrokerId, stage: Stage) -> Vec<ListenerId> {
        let all = self.listeners.iter().filter(|(_, listener)| listener.stage(broker) == Some(stage));
        all.map(|(id, _)| id).collect()
    }

    fn look(&mut self, broker: BrokerId, question: fn(u32) -> BroadcastTag, of: &[ListenerId], cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(broker) else { return };
        for some in of.chunks(LOOK) {
            reader.looks = reader.looks.wrapping_add(1);
            let number = reader.looks;
            let (mut keys, mut args) = (Vec::new(), Vec::new());
            for id in some {
                let Some(listener) = self.listeners.get_mut(*id) else { continue };
                keys.push(listener.key.clone());
                match listener.ask(broker, number) {
                    Some(ids) => args.extend(ids.map(Arg::Id)),
                    None => args.extend([Arg::Word(""), Arg::Word("")]),
                }
            }
            let command = Command::Eval(Eval { script: Script::Start, keys, args }.into(), By::Sha1);
            let question = question(number);
            let route = Route::Broadcast(question);
            reader.asked.insert(number, some.to_vec());
            cx.effect(if let BroadcastTag::Begin(_) = question {
                Effect::Command { broker, command, route }
            } else {
                Effect::ReaderCommand { sub: SubId::BROADCAST, broker, command, route }
            });
        }
    }

    pub(super) fn on_look(&mut self, broker: BrokerId, number: u32, begins: bool, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(broker) else { return };
        let Some(asked) = reader.asked.remove(&number) else { return };
        if let Reply::Error(error) = reply {
            self.look_anew(broker, number, asked, cx);
            return self.rest(broker, "finding the end of a channel (EVAL)", error, cx);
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
            reader.news |= begins;
        }
        if !unanswered.is_empty() {
            cx.stats.misshapen += 1;
            self.look_anew(broker, number, unanswered, cx);
            self.pause(broker, cx);
        }
        if let Some(text) = refused {
            if let Some(reader) = self.readers.get(broker) {
                cx.timers.arm_no_later(reader.timer, cx.now.mono + REFUSED);
            }
            self.tell_refused(broker, "finding the end of a channel (XINFO)", &ErrorReply::new(text), cx);
        }
    }

    /// These have no answer that says anything, and are asked about again.
    pub(super) fn look_anew(&mut self, broker: BrokerId, number: u32, asked: Vec<ListenerId>, cx: &mut Cx<'_>) {
        for id in asked {
            if let Some(listener) = self.listeners.get_mut(id).filter(|listener| listener.awaits(broker, number)) {
                listener.ask_again(broker);
                listener.answered(broker, cx);
            }
        }
    }

    /// Waits for news of every channel.
    fn read(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let mut streams: BTreeMap<&Key, (StreamId, Vec<ListenerId>)> = BTreeMap::new();
        let mut room = 0;
        for (id, listener) in self.listeners.iter().filter(|(_, of)| of.stage(broker) == Some(Stage::Live)) {
            if listener.is_full {
                // Without a read there is no other occasion.
                if let Some(reader) = self.readers.get(broker) {
                    let due = (reader.surveyed + SURVEY).max(cx.now.mono + REST);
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
        let share = u32::try_from(MOST_OF_ALL / streams.len()).unwrap_or(MOST);
        let count = reader.count.min(share).min(u32::try_from(room).unwrap_or(MOST)).max(1);
        let block_ms = u32::try_from(cx.config.timing.block.as_millis()).unwrap_or(u32::MAX).max(1);
        let from = streams.iter().map(|(key, (from, _))| ((*key).clone(), *from)).collect();
        let streams = streams.into_iter().map(|(key, (_, listeners))| (key.clone(), listeners)).collect();
        reader.news = false;
        reader.read = Some(Outstanding { streams, count, wakes: 0, waking: false });
        let command = Command::Read(Box::new(Read { count, block_ms, from }));
        let route = Route::Broadcast(BroadcastTag::Read);
        cx.effect(Effect::ReaderCommand { sub: SubId::BROADCAST, broker, command, route });
    }

    /// 0 means that nothing was waiting on that connection.
    pub(super) fn on_woken(&mut self, broker: BrokerId, reply: &Reply) {
        let read = self.readers.get_mut(broker).and_then(|reader| reader.read.as_mut());
        if let Some(read) = read
            && *reply == Reply::Int(0)
        {
            read.waking = false;
        }
    }

    pub(super) fn on_read(&mut self, broker: BrokerId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(broker) else { return };
        let Some(read) = reader.read.take() else { return };
        let entries = match reply {
            Reply::Error(error) if error.class() == ErrorClass::Unblocked => return,
            Reply::Error(error) => {
                // A look tells which of the keys is to blame.
                self.listeners.iter_mut().for_each(|(_, listener)| listener.doubt(broker));
                return self.rest(broker, "reading channels (XREAD)", error, cx);
            }
            reply => reply.entries(),
        };
        let Ok(entries) = entries else {
            cx.stats.misshapen += 1;
            return;
        };
        reader.refused = false;
        reader.found_nothing = entries.is_empty() && read.wakes == 0;
        if entries.is_empty() {
            cx.stats.empty_reads += 1;
            for id in read.streams.into_iter().flat_map(|(_, listeners)| listeners) {
                if let Some(listener) = self.listeners.get_mut(id) {
                    listener.found_nothing(broker);
                }
            }
        } else {
            cx.stats.reads += 1;
            self.hand_out(broker, &read, entries, cx);
        }
        self.survey(broker, cx);
    }

    /// Has every place looked at, if the last time was long ago.
    pub(super) fn survey(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(broker) else { return };
        if cx.now.mono.since(reader.surveyed) < SURVEY {
            return;
        }
        reader.surveyed = cx.now.mono;
        for (_, listener) in self.listeners.iter_mut() {
            listener.survey(broker);
        }
    }

    fn hand_out(&mut self, broker: BrokerId, read: &Outstanding, entries: Entries, cx: &mut Cx<'_>) {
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
                    listener.take_in(broker, &batch, start..end, more, cx);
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

    /// The server refuses: it is asked again after a moment.
    fn rest(&mut self, broker: BrokerId, what: &'static str, error: &ErrorReply, cx: &mut Cx<'_>) {
        self.pause(broker, cx);
        if let Some(reader) = self.readers.get_mut(broker)
            && !core::mem::replace(&mut reader.refused, true)
        {
            self.tell_refused(broker, what, error, cx);
        }
    }

    fn pause(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(reader) = self.readers.get_mut(broker) {
            reader.resting = true;
            cx.timers.arm(reader.timer, cx.now.mono + REST);
        }
    }

    fn tell_refused(&self, broker: BrokerId, what: &'static str, error: &ErrorReply, cx: &mut Cx<'_>) {
        if let Some(reader) = self.readers.get(broker) {
            let warning =
                Warning::Refused { broker: reader.server.endpoint().clone(), what, error: error.text().to_string() };
            cx.event(Event::Warning(warning.into()));
        }
    }
}
