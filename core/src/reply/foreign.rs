//! Body and headers of a stream entry, including entries that other programs wrote (`docs/wire.md`, section 3.1).
//!
//! Foreign forms are decoded on first access and cached in the batch, so an ordinary entry costs nothing here.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write;

use base64::Engine as _;
use bytes::Bytes;
use once_cell::race::OnceBox;

use super::{Entries, StreamId};
use crate::json::{Escaped, Json, members};

#[cfg(test)]
mod tests;

const BODY: &[u8] = b"payload";
const HEADER: &[u8] = b"h:";
/// The Java layout keeps all headers in this field, as one JSON object.
const JSON_HEADERS: &[u8] = b"headers";
/// The member of [`JSON_HEADERS`] that names the key of a separate payload. See `scripts/lib/payload.lua`.
const PAYLOAD_KEY: &str = "x-payload-hash-ref";
/// See `scripts/lib/fold.lua`.
const FOLDED: &[u8] = b"folded-fields";
/// See `scripts/lib/foreign.lua`.
const ESCAPE: &[u8] = b"foreign:";

/// The author of an entry. The stream determines it, because a foreign entry may have any field names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writer {
    /// An entry of a partition or a channel.
    Sender,
    /// A copy: an entry of a retry stream, or a dead letter.
    Flota,
}

/// The decoded forms of a batch's entries, by index. Nothing is allocated until one is needed.
#[derive(Default)]
pub(super) struct Cache(OnceBox<Vec<Decoded>>);

#[derive(Default)]
struct Decoded {
    body: OnceBox<Bytes>,
    headers: OnceBox<Vec<(String, String)>>,
}

/// A clone decodes again.
impl Clone for Cache {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Entries {
    /// Whether an entry is adopted or has no `payload`, so that all its fields are data, whatever their names.
    pub(crate) fn is_foreign(&self, entry: usize) -> bool {
        self.payload(entry).is_none()
    }

    fn payload(&self, entry: usize) -> Option<&[u8]> {
        self.field(entry, BODY).filter(|_| !self.is_adopted(entry))
    }

    /// The field `payload`, or else the [named field](Self::set_body_field), or else all fields as a JSON object.
    pub(crate) fn body(&self, entry: usize, writer: Writer) -> &[u8] {
        let payload = self.payload(entry).filter(|payload| self.extra_encodings(entry, payload) == 0);
        payload.unwrap_or_else(|| self.foreign_body(entry, writer))
    }

    /// [`body`](Self::body) as a buffer that can be kept.
    #[cfg(any(test, feature = "std"))]
    pub(crate) fn body_bytes(&self, entry: usize, writer: Writer) -> Bytes {
        let payload = self.field_slice(entry, BODY).filter(|_| !self.is_adopted(entry));
        let payload = payload.filter(|payload| self.extra_encodings(entry, payload) == 0);
        payload.unwrap_or_else(|| self.foreign_body(entry, writer).clone())
    }

    /// Why [`body`](Self::body) is not what the sender meant, so that no handler may get it.
    pub(crate) fn body_fault(&self, entry: usize, writer: Writer) -> Option<String> {
        if let Some(name) = self.body_field().filter(|_| self.is_foreign(entry)) {
            return self.named_body(entry, writer).is_none().then(|| format!("it lacks the body field {name:?}"));
        }
        let key = self.has_empty_text(Some(entry)).then(|| self.payload_key(entry))??;
        Some(format!("its payload {key:?} is missing, invalid, forbidden by the ACL or outside the keys of the topic"))
    }

    /// Whether the payload of any entry is stored under a separate key.
    pub(crate) fn has_payload_keys(&self) -> bool {
        self.has_empty_text(None) && (0..self.len()).any(|entry| self.payload_key(entry).is_some())
    }

    #[cold]
    fn payload_key(&self, entry: usize) -> Option<&str> {
        self.payload(entry).filter(|payload| payload.is_empty())?;
        self.json_headers(entry).iter().find(|(name, _)| name == PAYLOAD_KEY).map(|(_, key)| key.as_str())
    }

    /// How often the Java library may have encoded a payload as a JSON string: it does so once more for each retry.
    fn extra_encodings(&self, entry: usize, payload: &[u8]) -> u8 {
        let retries = || {
            // The library adds this header at the first retry.
            self.json_headers(entry).iter().find(|(name, _)| name == "x-original-message-id")?;
            core::str::from_utf8(self.field(entry, b"retryCount")?).ok()?.parse().ok()
        };
        if payload.starts_with(b"\"") { retries().unwrap_or(0) } else { 0 }
    }

    /// The `h:NAME` fields, then the members of the JSON field `headers`. Names that are not UTF-8 are omitted.
    pub(crate) fn headers(&self, entry: usize) -> impl Iterator<Item = (&str, &[u8])> {
        let own = self.fields(entry).filter_map(|(name, value)| Some((header_name(name)?, value)));
        let json = core::iter::once(entry).flat_map(|entry| self.json_headers(entry));
        own.chain(json.map(|(name, value)| (name.as_str(), value.as_bytes())))
    }

    /// The fields that the sender wrote, without those that Flota added to a copy.
    pub(crate) fn sent_fields(&self, entry: usize, writer: Writer) -> Vec<(&[u8], &[u8])> {
        let mut fields = Vec::with_capacity(self.fields(entry).len());
        for (name, value) in self.fields(entry) {
            match (name == FOLDED).then(|| unfold(value)).flatten() {
                Some(folded) => fields.extend(folded),
                None => fields.push((name, value)),
            }
        }
        if writer == Writer::Flota {
            fields.retain(|(name, _)| !matches!(*name, b"attempt" | b"origin") && !name.starts_with(b"dead-"));
            if self.is_foreign(entry) {
                fields.iter_mut().for_each(|(name, _)| *name = name.strip_prefix(ESCAPE).unwrap_or(name));
            }
        } else if !self.is_foreign(entry) {
            // A drain adds the first entry id to a message that it appends to a partition.
            fields.retain(|(name, value)| *name != b"origin" || StreamId::parse(value).is_none());
        }
        if !self.is_foreign(entry) {
            fields.retain(|(name, _)| *name != b"flota-run");
        }
        fields
    }

    #[cold]
    fn foreign_body(&self, entry: usize, writer: Writer) -> &Bytes {
        self.decoded(entry).body.get_or_init(|| {
            if let Some(payload) = self.payload(entry) {
                return Box::new(unquote(payload, self.extra_encodings(entry, payload)));
            }
            if let Some(body) = self.named_body(entry, writer) {
                return Box::new(Bytes::copy_from_slice(body));
            }
            // An element of a list has the id that no stream entry can have.
            let has_fields = self.id(entry) != StreamId::MIN && !self.is_deleted(entry);
            Box::new(if has_fields { to_json(&self.sent_fields(entry, writer)).into() } else { Bytes::new() })
        })
    }

    fn named_body(&self, entry: usize, writer: Writer) -> Option<&[u8]> {
        let wanted = self.body_field()?.as_bytes();
        self.sent_fields(entry, writer).into_iter().find(|(name, _)| *name == wanted).map(|(_, value)| value)
    }

    fn json_headers(&self, entry: usize) -> &[(String, String)] {
        let Some(json) = self.field(entry, JSON_HEADERS) else { return &[] };
        self.decoded(entry).headers.get_or_init(|| Box::new(members(json).unwrap_or_default()))
    }

    fn decoded(&self, entry: usize) -> &Decoded {
        &self.cache().0.get_or_init(|| Box::new((0..self.len()).map(|_| Decoded::default()).collect()))[entry]
    }
}

/// Decodes a JSON string up to `times` times.
fn unquote(payload: &[u8], times: u8) -> Bytes {
    let decode = |body: &Bytes| {
        let mut json = Json::new(core::str::from_utf8(body).ok()?);
        json.text().filter(|_| json.end()).map(Bytes::from)
    };
    let forms = core::iter::successors(Some(Bytes::copy_from_slice(payload)), decode);
    forms.take(usize::from(times) + 1).last().unwrap_or_default()
}

fn header_name(field: &[u8]) -> Option<&str> {
    core::str::from_utf8(field.strip_prefix(HEADER)?).ok()
}

/// Every value becomes a string, or `{"base64":…}` if it is not UTF-8. Repeated names are repeated.
fn to_json(fields: &[(&[u8], &[u8])]) -> String {
    let mut json = String::from("{");
    for (nth, (name, value)) in fields.iter().enumerate() {
        if nth > 0 {
            json.push(',');
        }
        push_string(&mut json, &String::from_utf8_lossy(name));
        json.push(':');
        if let Ok(text) = core::str::from_utf8(value) {
            push_string(&mut json, text);
        } else {
            json.push_str(r#"{"base64":""#);
            base64::engine::general_purpose::STANDARD.encode_string(value, &mut json);
            json.push_str(r#""}"#);
        }
    }
    json.push('}');
    json
}

fn push_string(json: &mut String, text: &str) {
    json.push('"');
    // Writing to a `String` cannot fail.
    let _ = Escaped(json).write_str(text);
    json.push('"');
}

/// Decodes a MessagePack array of strings, names and values in turn.
pub(crate) fn unfold(mut packed: &[u8]) -> Option<Vec<(&[u8], &[u8])>> {
    let count = match *packed.split_off_first()? {
        tag @ 0x90..=0x9f => usize::from(tag & 0x0f),
        0xdc => take_length(&mut packed, 2)?,
        0xdd => take_length(&mut packed, 4)?,
        _ => return None,
    };
    let pairs = (0..count / 2).map(|_| Some((take_string(&mut packed)?, take_string(&mut packed)?)));
    pairs.collect::<Option<_>>().filter(|_| count > 0 && count % 2 == 0 && packed.is_empty())
}

fn take_string<'a>(packed: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = match *packed.split_off_first()? {
        tag @ 0xa0..=0xbf => usize::from(tag & 0x1f),
        0xd9 => take_length(packed, 1)?,
        0xda => take_length(packed, 2)?,
        0xdb => take_length(packed, 4)?,
        _ => return None,
    };
    packed.split_off(..length)
}

fn take_length(packed: &mut &[u8], bytes: usize) -> Option<usize> {
    Some(packed.split_off(..bytes)?.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)))
}
