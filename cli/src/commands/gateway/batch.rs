//! Parses a batch, and asks for the memory of each message before it builds that.
//!
//! Values stay unparsed until their size is known to be safe, because a JSON tree, and even one of serde's errors, can be
//! many times larger than its text. `fuzz/` includes this file.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flota_core::text::Decoder;
use serde::de::{self, Deserializer as _, MapAccess, SeqAccess};
use serde_json::value::RawValue;

use super::budget::{BUFFER_BYTES, Full, Share};
use super::item::Item;

const MAX_MESSAGES: usize = 1_000;
const FIELDS: [&str; 9] =
    ["body", "content_type", "headers", "key", "unique", "delay", "debounce", "expires", "timeout"];
/// Enough for the longest name of a field with every character escaped.
const NAME_BYTES: usize = 100;
/// The memory that a message needs beside its body and headers, here and in the client.
const MESSAGE_BYTES: usize = 1_024;
/// The memory that a header needs beside its name and value.
const HEADER_BYTES: usize = 200;

#[derive(Debug)]
pub(super) enum Problem {
    Invalid(String),
    Full(Full),
}

pub(super) struct Parser<'a> {
    /// The headers for messages without their own trace context.
    pub(super) trace: &'a [(String, Bytes)],
    pub(super) max_headers: usize,
    pub(super) share: &'a Share,
}

impl Parser<'_> {
    /// Returns each element's message, or why it is invalid. The share must count `json`, and then counts the result instead.
    pub(super) fn parse(&self, json: Bytes) -> Result<Vec<Result<Item, String>>, Problem> {
        let json = self.to_utf8(json)?;
        let text = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&json);
        if !text.trim_ascii_start().starts_with(b"[") {
            return Err(Problem::Invalid(r#"expected a JSON array of messages, such as [{"body": "a"}]"#.into()));
        }
        let elements = elements(text).map_err(|why| why.to_string())?;
        self.share.grow(elements.len() * MESSAGE_BYTES)?;
        let items = elements.into_iter().map(|element| match self.item(element) {
            Err(Problem::Invalid(why)) => Ok(Err(why)),
            item => item.map(Ok),
        });
        items.collect::<Result<_, _>>().inspect(|_| self.share.shrink(json.len()))
    }

    /// PowerShell saves text as UTF-16.
    fn to_utf8(&self, json: Bytes) -> Result<Bytes, Problem> {
        if !matches!(*json, [0 | 0xfe | 0xff, ..]) {
            return Ok(json);
        }
        let longest = json.len() + json.len() / 2;
        self.share.grow(longest)?;
        let mut text = Vec::with_capacity(longest);
        Decoder::new(&*json).read_to_end(&mut text).map_err(|why| why.to_string())?;
        self.share.shrink(json.len() + longest - text.len());
        Ok(text.into())
    }

    fn item(&self, element: &RawValue) -> Result<Item, Problem> {
        let [body, content_type, headers, options @ ..] = fields(element, FIELDS)?;
        let body = body.ok_or_else(|| "missing field `body`".to_string())?;
        let mut item = Item::new(self.bytes("body", body)?, self.headers(content_type, headers)?);
        for (name, value) in FIELDS[FIELDS.len() - options.len()..].iter().zip(options) {
            let Some(value) = value else { continue };
            let value = if value.get().starts_with(|c: char| c.is_ascii_digit()) {
                self.share.grow(value.get().len()).map(|()| value.get().to_string().into())?
            } else {
                self.bytes(name, value)?
            };
            item.set(name, value).map_err(|why| format!("{name}: {why}"))?;
        }
        Ok(item)
    }

    fn headers(
        &self,
        content_type: Option<&RawValue>,
        object: Option<&RawValue>,
    ) -> Result<Vec<(String, Bytes)>, Problem> {
        let object = object.map_or("{}", RawValue::get);
        if object.len() > BUFFER_BYTES || !object.starts_with('{') {
            return Err(format!("headers: expected an object of at most {BUFFER_BYTES} bytes").into());
        }
        let named: BTreeMap<String, &RawValue> =
            serde_json::from_str(object).map_err(|why| format!("headers: {why}"))?;
        let trace = if named.contains_key("traceparent") { &[] } else { self.trace };
        let count = named.len() + trace.len() + usize::from(content_type.is_some());
        if count > self.max_headers {
            return Err(format!("the message has more than {} headers", self.max_headers).into());
        }
        let copied = named.keys().map(String::len).chain(trace.iter().map(|(_, value)| value.len()));
        self.share.grow(count * HEADER_BYTES + copied.sum::<usize>())?;
        let mut headers = Vec::with_capacity(count);
        if let Some(value) = content_type {
            headers.push(("content-type".into(), self.text("content_type", value)?.into()));
        }
        headers.extend_from_slice(trace);
        for (name, value) in named {
            headers.push((name, self.bytes("headers", value)?));
        }
        Ok(headers)
    }

    /// Reads a string or `{"base64": …}`, as `--json` writes bytes.
    fn bytes(&self, field: &str, value: &RawValue) -> Result<Bytes, Problem> {
        if value.get().starts_with('"') {
            return self.text(field, value).map(Bytes::from);
        }
        let Ok([Some(base64)]) = fields(value, ["base64"]) else {
            return Err(format!(r#"{field}: expected a string or {{"base64": "…"}}; pass JSON as a string"#).into());
        };
        let text = self.text(field, base64)?;
        let decoded = self.share.lend(text.len(), || STANDARD.decode(&text))?;
        Ok(decoded.map_err(|why| format!("{field}: invalid Base64: {why}"))?.into())
    }

    fn text(&self, field: &str, value: &RawValue) -> Result<String, Problem> {
        let json = value.get();
        self.share.grow(json.len())?;
        // serde_json resolves escapes in a buffer of its own.
        let text = self.share.lend(if json.contains('\\') { json.len() } else { 0 }, || serde_json::from_str(json))?;
        Ok(text.map_err(|why| format!("{field}: {why}"))?)
    }
}

impl From<String> for Problem {
    fn from(why: String) -> Self {
        Self::Invalid(why)
    }
}

impl From<Full> for Problem {
    fn from(full: Full) -> Self {
        Self::Full(full)
    }
}

fn elements(array: &[u8]) -> serde_json::Result<Vec<&RawValue>> {
    let mut parser = serde_json::Deserializer::from_slice(array);
    parser.deserialize_seq(Elements).and_then(|elements| parser.end().map(|()| elements))
}

/// The values of an object that has only these fields. `null` counts as missing.
fn fields<'a, const N: usize>(
    object: &'a RawValue,
    names: [&'static str; N],
) -> Result<[Option<&'a RawValue>; N], String> {
    if !object.get().starts_with('{') {
        return Err("expected an object with a body".into());
    }
    serde_json::Deserializer::from_str(object.get()).deserialize_map(Fields(names)).map_err(|why| why.to_string())
}

struct Fields<const N: usize>([&'static str; N]);

impl<'a, const N: usize> de::Visitor<'a> for Fields<N> {
    type Value = [Option<&'a RawValue>; N];

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut values = [None; N];
        while let Some(key) = object.next_key::<&RawValue>()?.map(RawValue::get) {
            let name = (key.len() <= NAME_BYTES).then(|| serde_json::from_str::<String>(key).ok()).flatten();
            let Some(at) = self.0.iter().position(|known| name.as_deref() == Some(known)) else {
                return Err(de::Error::custom(format!(
                    "unknown field {key:.40}, expected one of {}",
                    self.0.join(", ")
                )));
            };
            if values[at].replace(object.next_value()?).is_some() {
                return Err(de::Error::duplicate_field(self.0[at]));
            }
        }
        Ok(values.map(Option::flatten))
    }
}

/// Collects the elements of an array, and stops as soon as there are too many.
struct Elements;

impl<'a> de::Visitor<'a> for Elements {
    type Value = Vec<&'a RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of messages")
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut array: A) -> Result<Self::Value, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = array.next_element()? {
            if elements.len() == MAX_MESSAGES {
                return Err(de::Error::custom(format!("more than {MAX_MESSAGES} messages")));
            }
            elements.push(element);
        }
        Ok(elements)
    }
}
