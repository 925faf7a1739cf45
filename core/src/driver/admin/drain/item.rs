//! A message in transit, and the fields that keep its age, expiry and attempt number on another broker.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::driver::admin::{PAGE_BYTES, SCRIPT_VALUES, word};
use crate::name::{MessageId, fnv1a};
use crate::reply::{StreamId, Writer};
use crate::topic::run::{self, Run};
use crate::topic::stored::{self, Times};

/// What a server needs for a message besides its contents, in bytes.
const OVERHEAD: usize = 100;

#[derive(Clone)]
pub(super) struct Item {
    /// Identifies the message on the source: an entry id, a bucket item or a list element.
    id: Bytes,
    /// The arguments that precede the fields: a bucket item and its due time, or a list element and its due time.
    head: Vec<Bytes>,
    /// Alternating names and values.
    fields: Vec<Bytes>,
    /// The hash of its ordering key, or else of the name of a scheduled message.
    key: Option<u64>,
    /// Whether all fields are another program's data, so that none may be interpreted or added.
    is_opaque: bool,
}

impl Item {
    /// A message whose fields Flota wrote: a retry, a scheduled message or a dead letter.
    pub(super) fn new(id: Bytes, head: Vec<Bytes>, fields: Vec<Bytes>) -> Self {
        let item = Self { id, head, fields, key: None, is_opaque: false };
        Self { key: item.field("key").map(|key| fnv1a(key)), ..item }
    }

    /// A retry or a scheduled message, whose item is its id. A scheduled name goes where producers will send it again.
    pub(super) fn of_bucket(id: Bytes, head: Vec<Bytes>, fields: Vec<Bytes>) -> Self {
        let name = core::str::from_utf8(&id).ok().and_then(MessageId::parse).and_then(run::name_hash);
        let item = Self::new(id, head, fields);
        Self { key: item.key.or(name), ..item }
    }

    /// An entry of a partition, as it is stored.
    pub(super) fn of_partition(id: StreamId, fields: Vec<Bytes>, now_ms: u64) -> Self {
        let item = Self::new(word(id), Vec::new(), fields);
        if item.is_foreign() { Self { is_opaque: true, ..item } } else { item.with_times_of(id, now_ms) }
    }

    /// A dead letter, with the time at which it was dead-lettered, because a copy gets another entry id.
    pub(super) fn of_dead_letter(id: StreamId, fields: Vec<Bytes>, now_ms: u64) -> Self {
        let mut item = Self::new(word(id), Vec::new(), fields);
        item.set("dead-ms", word(stored::dead_ms(id, item.field("dead-ms").map(|ms| &ms[..]), now_ms)));
        item
    }

    /// Makes the age and the expiry independent of the entry id `id`, because a copy gets another one.
    pub(super) fn with_times_of(mut self, id: StreamId, now_ms: u64) -> Self {
        let field = |name: &[u8]| self.field(core::str::from_utf8(name).ok()?).map(|value| &value[..]);
        let ms = Times::of(field, id, Writer::Flota).stored_ms(now_ms).unwrap_or(now_ms);
        let origin = StreamId { ms, ..self.origin().unwrap_or(id) };
        // Another program may use the name for its own data.
        if self.field("origin").is_none() || self.origin().is_some() {
            self.set("origin", word(origin));
        }
        if let Some(after_ms) = self.field("expires").and_then(|text| number(text.strip_prefix(b"+")?)) {
            self.set("expires", word(origin.ms.saturating_add(after_ms)));
        }
        self
    }

    /// Adds the deliveries of the source's entry to the attempt number.
    pub(super) fn delivered(mut self, deliveries: u64) -> Self {
        // Without deliveries the field stays absent, because `attempt 1` marks a replay.
        if deliveries > 0 {
            let attempt = self.field("attempt").and_then(|text| number(text)).unwrap_or(1);
            self.set("attempt", word(attempt.saturating_add(deliveries)));
        }
        self
    }

    /// The copy for a broker whose clock is `offset_ms` ahead of the source's.
    pub(super) fn shifted(&self, offset_ms: i64) -> Self {
        let mut copy = self.clone();
        if offset_ms == 0 || self.is_opaque {
            return copy;
        }
        // The run of an older release's message follows from its origin.
        let run = self.origin().map(|origin| Run::of(|name| self.field(name).map(|value| &value[..]), origin));
        if let Some(run) = run.filter(|run| *run > Run::FIRST && self.field(run::REPLAYED).is_none()) {
            copy.set(run::SENT, word(run));
        }
        for name in ["origin", "dead-origin"] {
            if let Some(id) = self.field(name).and_then(|id| StreamId::parse(id)) {
                copy.set(name, word(StreamId { ms: id.ms.saturating_add_signed(offset_ms), ..id }));
            }
        }
        for name in ["expires", "dead-ms"].into_iter().chain((!self.is_foreign()).then_some(stored::FIELD)) {
            if let Some(ms) = self.field(name).and_then(|text| number(text)) {
                copy.set(name, word(ms.saturating_add_signed(offset_ms)));
            }
        }
        copy
    }

    pub(super) fn id(&self) -> &Bytes {
        &self.id
    }

    pub(super) fn key(&self) -> Option<u64> {
        self.key
    }

    /// When the message was first stored, if the copy records it.
    pub(super) fn origin(&self) -> Option<StreamId> {
        self.field("origin").filter(|_| !self.is_opaque).and_then(|id| StreamId::parse(id))
    }

    /// An estimate of the bytes that a copy takes on a server.
    pub(super) fn memory(&self) -> usize {
        self.bytes() + OVERHEAD
    }

    pub(super) fn is_foreign(&self) -> bool {
        self.field("payload").is_none()
    }

    /// The arguments that store the message on a target.
    pub(super) fn values(&self) -> impl Iterator<Item = Bytes> {
        self.head.iter().chain(&self.fields).cloned()
    }

    pub(super) fn value_count(&self) -> usize {
        self.head.len() + self.fields.len()
    }

    /// Whether the message is written by a command of its own, so that a refusal affects no other message.
    pub(super) fn is_oversized(&self) -> bool {
        self.value_count() > SCRIPT_VALUES || self.bytes() > PAGE_BYTES
    }

    pub(super) fn bytes(&self) -> usize {
        self.head.iter().chain(&self.fields).map(Bytes::len).sum()
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        number(self.field(name)?)
    }

    pub(super) fn set(&mut self, name: &'static str, value: Bytes) {
        match self.fields.chunks_mut(2).find(|pair| pair.first().is_some_and(|first| first == name)) {
            Some([_, old]) => *old = value,
            _ => self.fields.extend([Bytes::from_static(name.as_bytes()), value]),
        }
    }

    fn field(&self, name: &str) -> Option<&Bytes> {
        self.fields.chunks(2).find_map(|pair| match pair {
            [first, value] if first == name => Some(value),
            _ => None,
        })
    }
}

/// Parses digits. A sign is refused, because `+` marks a relative expiry.
fn number(text: &[u8]) -> Option<u64> {
    core::str::from_utf8(text).ok().filter(|text| !text.starts_with('+'))?.parse().ok()
}
