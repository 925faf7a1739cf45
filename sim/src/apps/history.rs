//! The history of a run: each message's events, derived from the changes on the brokers, and those of processes and faults.

mod touched;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flota_core::key;
use flota_core::reply::StreamId;

use super::Sent;
use crate::broker::{Change, msgpack};
use crate::draw::Mark;
pub(super) use touched::Target;
use touched::Touched;

const CLAIMS: &str = "claims";
const WAITING: &str = "@waiting";

/// The three kinds of place that a test can inspect.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Store {
    Topic,
    Channel,
    DeadLetters,
}

/// One event of the history.
#[derive(Clone, PartialEq)]
pub(super) struct Line {
    /// Simulated time, in microseconds.
    pub(super) at: u64,
    pub(super) text: String,
    /// The index of the message, unless the event is one of a process or a fault.
    message: Option<usize>,
    /// The process that acted, and the event's mark in the timeline.
    mark: Option<(u32, Mark)>,
}

/// Where and when a broker's data changed.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) at: u64,
    pub(super) server: u32,
    pub(super) broker: u32,
    /// The process whose command ran last. `None` while a server lists the data that it has loaded.
    pub(super) process: Option<u32>,
}

struct Message {
    sent: Sent,
    /// For each group that has the message in flight: the process, and the broker that it came from.
    holders: BTreeMap<Bytes, (u32, u32)>,
    /// The broker on which the message waits for its next delivery.
    waits_on: Option<u32>,
    /// How often the message was stored in a partition or a channel.
    copies: u32,
    /// Whether the message was stored again or claimed after the first fault began.
    is_repeated: bool,
    /// Whether the message was retried or dead-lettered.
    has_failed: bool,
}

#[derive(Default)]
pub(super) struct History {
    /// The name of each process.
    names: Vec<String>,
    messages: Vec<Message>,
    /// Messages by kind of store, name and id. A unique name has one for each body that was sent with it.
    ids: BTreeMap<(Store, String, String), Vec<usize>>,
    /// The messages that a group has dead-lettered, each with the fields that state its run.
    deaths: BTreeSet<(usize, [Option<String>; 3])>,
    /// Messages by server, stream and entry id.
    entries: BTreeMap<(u32, Bytes, StreamId), usize>,
    /// The contents of each store in order of arrival, without duplicates.
    stores: BTreeMap<(Store, String), Vec<Sent>>,
    lines: Vec<Line>,
    touched: Vec<Touched>,
    /// The indices of the lines that [`on_interrupt`](Self::on_interrupt) keeps.
    last_steps: BTreeSet<usize>,
    /// The service's process that has panicked.
    panicked: Option<u32>,
}

impl History {
    pub(super) fn new(names: Vec<String>) -> Self {
        Self { names, ..Self::default() }
    }

    pub(super) fn name(&self, process: u32) -> &str {
        self.names.get(process as usize).map_or("a client", String::as_str)
    }

    pub(super) fn stored(&self, store: Store, name: &str) -> Vec<Sent> {
        self.stores.get(&(store, name.to_string())).cloned().unwrap_or_default()
    }

    pub(super) fn lines(&self) -> &[Line] {
        &self.lines
    }

    /// The time of the last event.
    pub(super) fn last_at(&self) -> u64 {
        self.lines.last().map_or(0, |line| line.at)
    }

    pub(super) fn marks(&self) -> impl Iterator<Item = (u64, u32, Mark)> {
        self.lines.iter().filter_map(|line| line.mark.map(|(process, mark)| (line.at, process, mark)))
    }

    /// Records an event of a process or a fault.
    pub(super) fn note(&mut self, at: u64, text: String) {
        self.lines.push(Line { at, text, message: None, mark: None });
    }

    pub(super) fn has_broadcasts(&self) -> bool {
        self.stores.keys().any(|(store, _)| *store == Store::Channel)
    }

    pub(super) fn see(&mut self, origin: Origin, change: &Change) {
        let entry = |key: &Bytes, id: &StreamId| self.entries.get(&(origin.server, key.clone(), *id)).copied();
        match change {
            Change::Added { key, id, fields } => {
                let message = self.added(origin, &String::from_utf8_lossy(key), Sent::new(fields));
                self.entries.extend(message.map(|message| ((origin.server, key.clone(), *id), message)));
            }
            Change::Field { key, value: Some(packed), .. } if key.ends_with(b":body") => {
                self.postponed(origin, &String::from_utf8_lossy(key), packed);
            }
            // A consumer renews its messages by claiming them from itself.
            Change::Pending { key, group, id, consumer, from, .. } if from.as_ref() != Some(consumer) => {
                let Some(message) = entry(key, id) else { return };
                let holders = &mut self.messages[message].holders;
                match process_of(consumer) {
                    Some(process) => holders.insert(group.clone(), (process, origin.broker)),
                    None => holders.remove(group),
                };
                let group = String::from_utf8_lossy(group);
                let (origin, mark, verb) = match (process_of(consumer), from.as_ref().filter(|of| *of != WAITING)) {
                    // A wait in a tenant queue is no step of a message's history.
                    _ if consumer == WAITING => return,
                    (None, _) => (origin, Mark::Retried, "releases"),
                    (process, None) => {
                        (Origin { process: origin.process.and(process), ..origin }, Mark::Given, "receives")
                    }
                    (_, Some(_)) => (origin, Mark::Retried, CLAIMS),
                };
                self.record(origin, message, mark, verb, &format!("in group {group}"));
            }
            Change::Acked { key, group, id, .. } => {
                let Some(message) = entry(key, id) else { return };
                self.messages[message].holders.remove(group);
                // The script of a retry, a dead letter or a move also acknowledges the old entry.
                if self.lines.last().is_none_or(|line| (line.at, line.message) != (origin.at, Some(message))) {
                    self.record(origin, message, Mark::Acked, "acknowledges", "");
                }
            }
            _ => {}
        }
    }

    /// Records a new stream entry, and returns its message.
    fn added(&mut self, origin: Origin, key: &str, sent: Sent) -> Option<usize> {
        let broker = origin.broker;
        if let Some(topic) = key::parse_dead_letters(key) {
            let message = self.message(Store::Topic, topic, &sent);
            let letters = self.stores.entry((Store::DeadLetters, topic.to_string())).or_default();
            let same = |other: &Sent| (other.id(), other.group()) == (sent.id(), sent.group());
            let reason = format!("because of {:?}", sent.reason().unwrap_or_default());
            let death = ["dead-group", "flota-run", "dead-replay"].map(|name| sent.field_str(name).map(String::from));
            if !letters.iter().any(same) {
                letters.push(sent);
            }
            if self.deaths.insert((message, death)) {
                self.record(origin, message, Mark::Dead, "dead-letters", &reason);
            }
            return Some(message);
        }
        if let Some((topic, ..)) = key::parse_retry_stream(key) {
            return Some(self.message(Store::Topic, topic, &sent));
        }
        let topic = key::parse_partition(key).map(|(topic, _)| (Store::Topic, topic));
        let (store, name) = topic.or(key::parse_broadcast(key).map(|channel| (Store::Channel, channel)))?;
        let message = self.message(store, name, &sent);
        self.messages[message].copies += u32::from(origin.process.is_some());
        self.record(origin, message, Mark::Sent, "stores", &format!("in {name} on broker {broker}"));
        if store == Store::Channel {
            // Listeners leave no trace of their reads.
            self.messages[message].waits_on = None;
        }
        Some(message)
    }

    /// Records a scheduled message or a retry that was put into a bucket.
    fn postponed(&mut self, origin: Origin, key: &str, packed: &Bytes) -> Option<()> {
        let mut parts = key.strip_prefix("streaming:mq:")?.split(':');
        let (kind, topic, sent) = (parts.next()?, parts.next()?, Sent::new(&msgpack::texts(packed)?));
        let message = self.message(Store::Topic, topic, &sent);
        if kind == "delay" {
            self.record(origin, message, Mark::Sent, "schedules", &format!("for {topic} on broker {}", origin.broker));
        } else {
            let error = sent.field_str("dead-last-error").and_then(|text| text.splitn(3, ' ').nth(2));
            let reason = error.map(|error| format!("because of {error:?}")).unwrap_or_default();
            self.record(origin, message, Mark::Retried, "schedules a retry of", &reason);
        }
        Some(())
    }

    /// The index of a message, which is added if it is new.
    fn message(&mut self, store: Store, name: &str, sent: &Sent) -> usize {
        let next = self.messages.len();
        let id = sent.field_str("id").map_or_else(|| next.to_string(), str::to_string);
        let known = self.ids.entry((store, name.to_string(), id)).or_default();
        if let Some(message) = known.iter().rfind(|message| self.messages[**message].sent.body() == sent.body()) {
            return *message;
        }
        if known.is_empty() {
            self.stores.entry((store, name.to_string())).or_default().push(sent.clone());
        }
        known.push(next);
        self.messages.push(Message {
            sent: sent.clone(),
            holders: BTreeMap::new(),
            waits_on: None,
            copies: 0,
            is_repeated: false,
            has_failed: false,
        });
        next
    }

    fn record(&mut self, origin: Origin, message: usize, mark: Mark, verb: &str, rest: &str) {
        let Some(process) = origin.process else { return };
        let Message { waits_on, copies, is_repeated, has_failed, .. } = &mut self.messages[message];
        *waits_on = (matches!(mark, Mark::Sent | Mark::Retried) && verb != CLAIMS).then_some(origin.broker);
        *is_repeated |= !self.touched.is_empty() && (verb == CLAIMS || (mark == Mark::Sent && *copies > 1));
        *has_failed |= matches!(mark, Mark::Retried | Mark::Dead);
        self.touched.iter_mut().for_each(|touched| touched.on_event(message, process, origin.broker));
        let text = format!("{} {verb} {} {rest}", self.name(process), self.messages[message].sent.quoted());
        let (text, mark) = (text.trim_end().to_string(), Some((process, mark)));
        self.lines.push(Line { at: origin.at, text, message: Some(message), mark });
    }
}

/// The process of a consumer named `SERVICE.INCARNATION.SUBSCRIPTION`. The simulator's incarnations start with its index.
fn process_of(consumer: &[u8]) -> Option<u32> {
    let incarnation = std::str::from_utf8(consumer).ok()?.rsplit('.').nth(1)?;
    u32::from_str_radix(incarnation.get(..8)?, 16).ok()
}
