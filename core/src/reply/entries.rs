//! Stream entries extracted from a reply, stored as ranges into its buffer with parsed ids.

use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use super::foreign::Cache;
use super::{Items, Kind, Node, Reply, Short, StreamId, Tree, UnexpectedShape, View};

/// Stream entries in reply order. They share one buffer, which is freed when the last slice of it is dropped.
#[derive(Clone, Default)]
pub struct Entries {
    bytes: Bytes,
    streams: Vec<Range>,
    entries: Vec<Entry>,
    /// Alternating field names and values.
    texts: Vec<Range>,
    /// The index of the adopted stream, whose entries are all foreign.
    adopted: Option<u32>,
    /// The field that is the body of a foreign entry.
    body_field: Option<Arc<str>>,
    cache: Cache,
}

#[derive(Clone, Copy, Default)]
struct Range {
    start: u32,
    end: u32,
}

#[derive(Clone, Copy)]
struct Entry {
    id: StreamId,
    /// The entry's start and length in `Entries::texts`. The length is [`Entry::DELETED`] for a deleted entry.
    first: u32,
    texts: u32,
    stream: u32,
    deliveries: u32,
}

impl Entry {
    /// A real length is always even, so this value is free.
    const DELETED: u32 = u32::MAX;

    fn texts(&self) -> core::ops::Range<usize> {
        let n = if self.texts == Self::DELETED { 0 } else { self.texts };
        self.first as usize..(self.first + n) as usize
    }
}

/// Methods that take an index panic if it is not below [`len`](Self::len) or [`streams`](Self::streams).
impl Entries {
    /// Converts list values to entries, skipping the first `skip`. Each entry has the id `0-0` and one field with an
    /// empty name. A bulk string gives one entry, and a null gives none.
    #[must_use]
    pub fn of_values(reply: &Reply, skip: usize) -> Self {
        let whole =
            |text: &Short| (text.to_bytes(), alloc::vec![Range { start: 0, end: text.as_bytes().len() as u32 }]);
        let (bytes, values) = match reply {
            Reply::Bulk(text) if skip == 0 => whole(text),
            Reply::Tree(tree) => {
                let items = array(tree.view()).into_iter().flatten().skip(skip);
                let values = items.filter_map(|item| item.nodes().first().and_then(|node| text(*node)));
                (tree.bytes().clone(), values.collect())
            }
            _ => return Self::default(),
        };
        let entry = |first| Entry { id: StreamId { ms: 0, seq: 0 }, first, texts: 2, stream: 0, deliveries: 0 };
        Self {
            bytes,
            streams: alloc::vec![Range::default()],
            entries: (0..values.len() as u32).map(|n| entry(2 * n)).collect(),
            texts: values.into_iter().flat_map(|value| [Range { end: value.start, ..value }, value]).collect(),
            ..Self::default()
        }
    }

    /// Creates a single entry with these fields and the id `0-0`.
    pub(crate) fn of_fields<'a, V: AsRef<[u8]> + ?Sized + 'a>(
        fields: impl IntoIterator<Item = (&'a str, &'a V)>,
    ) -> Self {
        let (mut bytes, mut texts) = (Vec::new(), Vec::new());
        for text in fields.into_iter().flat_map(|(name, value)| [name.as_bytes(), value.as_ref()]) {
            let start = bytes.len() as u32;
            bytes.extend_from_slice(text);
            texts.push(Range { start, end: bytes.len() as u32 });
        }
        let id = StreamId { ms: 0, seq: 0 };
        let entry = Entry { id, first: 0, texts: texts.len() as u32, stream: 0, deliveries: 0 };
        Self {
            bytes: bytes.into(),
            streams: alloc::vec![Range::default()],
            entries: alloc::vec![entry],
            texts,
            ..Self::default()
        }
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The number of streams in the reply, including those without entries.
    #[must_use]
    pub fn streams(&self) -> usize {
        self.streams.len()
    }

    /// The key of a stream. It is empty if the reply does not include keys.
    #[must_use]
    pub fn stream_key(&self, stream: usize) -> &[u8] {
        self.text(self.streams[stream])
    }

    /// The id of an entry.
    #[must_use]
    pub fn id(&self, entry: usize) -> StreamId {
        self.entries[entry].id
    }

    /// The index of the stream that contains an entry.
    #[must_use]
    pub fn stream(&self, entry: usize) -> usize {
        self.entries[entry].stream as usize
    }

    /// The delivery count of an entry, or 0 if the reply does not include it.
    #[must_use]
    pub fn deliveries(&self, entry: usize) -> u32 {
        self.entries[entry].deliveries
    }

    /// Whether the entry is pending but was deleted from its stream. The server then returns a null in place of its
    /// fields.
    #[must_use]
    pub fn is_deleted(&self, entry: usize) -> bool {
        self.entries[entry].texts == Entry::DELETED
    }

    /// The number of bytes that an entry's fields occupy in the buffer.
    #[must_use]
    pub fn size(&self, entry: usize) -> u32 {
        let texts = &self.texts[self.entries[entry].texts()];
        let ends = texts.first().zip(texts.last());
        ends.map_or(0, |(first, last)| last.end.saturating_sub(first.start))
    }

    /// The field names and values of an entry, in order.
    #[must_use]
    pub fn fields(&self, entry: usize) -> Fields<'_> {
        Fields { of: self, texts: self.entries[entry].texts() }
    }

    /// The value of an entry's first field with this name.
    #[must_use]
    #[inline(always)]
    pub fn field(&self, entry: usize, name: &[u8]) -> Option<&[u8]> {
        self.find(entry, name).map(|at| self.text(at))
    }

    /// Like [`field`](Self::field), but returns an owned slice, which keeps the whole buffer alive.
    #[must_use]
    pub fn field_slice(&self, entry: usize, name: &[u8]) -> Option<Bytes> {
        self.find(entry, name).map(|at| self.slice(at))
    }

    /// The value of the `nth` field as an owned slice, which keeps the whole buffer alive.
    #[must_use]
    pub fn value_slice(&self, entry: usize, nth: usize) -> Option<Bytes> {
        let texts = self.texts.get(self.entries[entry].texts())?;
        texts.get(nth.checked_mul(2)?.checked_add(1)?).map(|at| self.slice(*at))
    }

    /// Copies one entry into its own buffer, so that keeping it does not keep the whole batch alive.
    #[must_use]
    pub fn single(&self, entry: usize) -> Self {
        let Entry { id, texts, stream, deliveries, .. } = self.entries[entry];
        let mut copy = Texts::default();
        let key = copy.take(&self.bytes, self.streams[stream as usize]);
        let ranges = self.texts[self.entries[entry].texts()].iter().map(|at| copy.take(&self.bytes, *at)).collect();
        let entry = Entry { id, first: 0, texts, stream: 0, deliveries };
        Self {
            bytes: copy.bytes.into(),
            streams: alloc::vec![key],
            entries: alloc::vec![entry],
            texts: ranges,
            adopted: (self.adopted == Some(stream)).then_some(0),
            body_field: self.body_field.clone(),
            cache: Cache::default(),
        }
    }

    /// Frees the RESP framing and the ids' text, if that is much of the buffer, as it is for many small entries.
    pub(crate) fn compact(&mut self) {
        const MIN_SAVING: usize = 16 * 1024;
        if self.bytes.len() < MIN_SAVING {
            return;
        }
        let needed = self.streams.iter().chain(&self.texts).map(|at| (at.end - at.start) as usize).sum();
        if self.bytes.len().saturating_sub(needed) >= MIN_SAVING.max(needed / 4) {
            let mut copy = Texts { bytes: Vec::with_capacity(needed) };
            self.streams.iter_mut().chain(&mut self.texts).for_each(|at| *at = copy.take(&self.bytes, *at));
            self.bytes = copy.bytes.into();
        }
    }

    /// Records that the stream with this index belongs to another program.
    pub(crate) fn set_adopted(&mut self, stream: usize) {
        self.adopted = stream.try_into().ok();
    }

    pub(crate) fn set_body_field(&mut self, name: Option<&Arc<str>>) {
        self.body_field = name.cloned();
    }

    pub(super) fn body_field(&self) -> Option<&str> {
        self.body_field.as_deref()
    }

    pub(super) fn is_adopted(&self, entry: usize) -> bool {
        self.adopted.is_some_and(|stream| stream == self.entries[entry].stream)
    }

    /// Whether a name or a value of one entry, or of any, is empty. This is much quicker than finding a field.
    pub(super) fn has_empty_text(&self, entry: Option<usize>) -> bool {
        let texts = entry.map_or(&self.texts[..], |entry| &self.texts[self.entries[entry].texts()]);
        texts.iter().any(|text| text.start == text.end)
    }

    pub(super) fn cache(&self) -> &Cache {
        &self.cache
    }

    /// Inlined, so that a constant name is compared without a call.
    #[inline(always)]
    fn find(&self, entry: usize, name: &[u8]) -> Option<Range> {
        let texts = &self.texts[self.entries[entry].texts()];
        // Most names differ in length, which needs no bounds check.
        let is_name = |at: Range| at.start as usize + name.len() == at.end as usize && self.text(at) == name;
        texts.as_chunks::<2>().0.iter().find(|pair| is_name(pair[0])).map(|pair| pair[1])
    }

    fn text(&self, at: Range) -> &[u8] {
        &self.bytes[at.start as usize..at.end as usize]
    }

    fn slice(&self, at: Range) -> Bytes {
        self.bytes.slice(at.start as usize..at.end as usize)
    }
}

/// A new buffer for copied strings. It is never larger than the source, so its offsets fit in 32 bits.
#[derive(Default)]
struct Texts {
    bytes: Vec<u8>,
}

impl Texts {
    fn take(&mut self, from: &[u8], at: Range) -> Range {
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_slice(&from[at.start as usize..at.end as usize]);
        Range { start, end: self.bytes.len() as u32 }
    }
}

impl core::fmt::Debug for Entries {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_list().entries((0..self.len()).map(|i| (self.stream(i), self.id(i)))).finish()
    }
}

/// An iterator over the field names and values of one entry.
#[derive(Clone)]
pub struct Fields<'a> {
    of: &'a Entries,
    texts: core::ops::Range<usize>,
}

impl<'a> Iterator for Fields<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let (name, value) = (self.texts.next()?, self.texts.next()?);
        Some((self.of.text(self.of.texts[name]), self.of.text(self.of.texts[value])))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.texts.len() / 2, Some(self.texts.len() / 2))
    }
}

impl ExactSizeIterator for Fields<'_> {}

/// Collects stream entries from any parts of a single reply.
#[derive(Default)]
pub struct EntriesBuilder<'a> {
    tree: Option<&'a Tree>,
    built: Entries,
}

impl<'a> EntriesBuilder<'a> {
    /// Creates an empty builder.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the reply of a stream read: a map from keys to lists (RESP3), an array of `[key, list]` (RESP2), or a null.
    ///
    /// # Errors
    ///
    /// The reply has another structure.
    pub fn read(&mut self, reply: View<'a>) -> Result<(), UnexpectedShape> {
        const STREAMS: UnexpectedShape = UnexpectedShape { expected: "streams, each a key and a list of entries" };
        if reply.is_nil() {
            return Ok(());
        }
        if reply.kind() == Kind::Map {
            for (key, list) in reply.pairs().ok_or(STREAMS)? {
                self.stream(key)?;
                self.range(list)?;
            }
            return Ok(());
        }
        for stream in array(reply).ok_or(STREAMS)? {
            let [key, list] = exactly(stream).ok_or(STREAMS)?;
            self.stream(key)?;
            self.range(list)?;
        }
        Ok(())
    }

    /// Starts a new stream. Entries added from now on belong to it.
    ///
    /// # Errors
    ///
    /// `key` is not a string.
    pub fn stream(&mut self, key: View<'a>) -> Result<(), UnexpectedShape> {
        const KEY: UnexpectedShape = UnexpectedShape { expected: "the key of a stream as bytes" };
        self.belongs(key)?;
        let key = key.nodes().first().and_then(|node| text(*node)).ok_or(KEY)?;
        self.built.streams.push(key);
        Ok(())
    }

    /// Adds a list in the format of `XRANGE`: `[[id, fields], …]`. Null fields mark a deleted entry.
    ///
    /// # Errors
    ///
    /// The list has another structure.
    pub fn range(&mut self, list: View<'a>) -> Result<(), UnexpectedShape> {
        const LIST: UnexpectedShape = UnexpectedShape { expected: "a list of entries, each an id and its fields" };
        self.belongs(list)?;
        self.reserve(list);
        for entry in array(list).ok_or(LIST)? {
            let [id, fields] = exactly(entry).ok_or(LIST)?;
            self.add(id, 0, fields)?;
        }
        Ok(())
    }

    /// Adds a list in the format of the claim script: `[[id, deliveries, fields], …]`.
    ///
    /// # Errors
    ///
    /// The list has another structure.
    pub fn claimed(&mut self, list: View<'a>) -> Result<(), UnexpectedShape> {
        const LIST: UnexpectedShape =
            UnexpectedShape { expected: "claimed entries, each an id, a count and its fields" };
        self.belongs(list)?;
        self.reserve(list);
        for entry in array(list).ok_or(LIST)? {
            let [id, deliveries, fields] = exactly(entry).ok_or(LIST)?;
            let deliveries = deliveries.as_int().and_then(|n| u32::try_from(n).ok()).ok_or(LIST)?;
            self.add(id, deliveries, fields)?;
        }
        Ok(())
    }

    /// Adds one entry. Null `fields` mark a deleted entry, and `deliveries` is 0 if the count is unknown.
    ///
    /// # Errors
    ///
    /// The id is invalid, the fields are not pairs of strings, or the values come from a different reply than earlier
    /// ones.
    pub fn entry(&mut self, id: View<'a>, deliveries: u32, fields: View<'a>) -> Result<(), UnexpectedShape> {
        self.belongs(id)?;
        self.belongs(fields)?;
        self.add(id, deliveries, fields)
    }

    /// Adds one entry whose values are known to belong to this reply.
    fn add(&mut self, id: View<'a>, deliveries: u32, fields: View<'a>) -> Result<(), UnexpectedShape> {
        const ID: UnexpectedShape = UnexpectedShape { expected: "an entry id such as 1700000000000-0" };
        const FIELDS: UnexpectedShape = UnexpectedShape { expected: "the fields of an entry as name-value pairs" };
        let id = id.as_bytes().and_then(StreamId::parse).ok_or(ID)?;
        let first = self.built.texts.len() as u32;
        let mut texts = Entry::DELETED;
        if !fields.is_nil() {
            for node in fields.flat_pairs().ok_or(FIELDS)? {
                self.built.texts.push(text(*node).ok_or(FIELDS)?);
            }
            texts = self.built.texts.len() as u32 - first;
        }
        if self.built.streams.is_empty() {
            self.built.streams.push(Range::default());
        }
        let stream = self.built.streams.len() as u32 - 1;
        self.built.entries.push(Entry { id, first, texts, stream, deliveries });
        Ok(())
    }

    /// Returns the collected entries.
    #[must_use]
    pub fn finish(self) -> Entries {
        self.built
    }

    /// Checks that all values come from one reply, because ranges are valid only in its buffer.
    fn belongs(&mut self, view: View<'a>) -> Result<(), UnexpectedShape> {
        const TREE: UnexpectedShape = UnexpectedShape { expected: "entries, found a scalar" };
        let tree = view.tree().ok_or(TREE)?;
        match self.tree {
            Some(known) if known.same(tree) => Ok(()),
            Some(_) => Err(UnexpectedShape { expected: "values from a single reply" }),
            None => {
                self.tree = Some(tree);
                self.built.bytes = tree.bytes().clone();
                Ok(())
            }
        }
    }

    /// Reserves space for a list. Each entry has three nodes (the pair, the id and the field list) plus one per string.
    fn reserve(&mut self, list: View<'a>) {
        let entries = array(list).map_or(0, |items| items.len());
        self.built.entries.reserve(entries);
        self.built.texts.reserve(list.nodes().len().saturating_sub(3 * entries));
    }
}

fn text(node: Node) -> Option<Range> {
    (node.kind.is_text() && node.kind != Kind::Error).then_some(Range { start: node.a, end: node.b })
}

fn array(view: View<'_>) -> Option<Items<'_>> {
    if view.kind() == Kind::Array { view.items() } else { None }
}

/// Returns the elements of an array that has exactly `N`.
#[inline(always)]
fn exactly<const N: usize>(view: View<'_>) -> Option<[View<'_>; N]> {
    let mut items = array(view)?;
    if items.len() != N {
        return None;
    }
    let first = items.next()?;
    let mut all = [first; N];
    for (place, item) in all.iter_mut().skip(1).zip(items) {
        *place = item;
    }
    Some(all)
}
