//! The JSON form of a batch and of its results.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flota_tokio::Payload;
use hyper::StatusCode;
use serde::Deserialize;
use serde::de::{self, Deserializer as _, SeqAccess};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::connection::BUFFER_BYTES;
use super::item::Item;
use crate::output;
use crate::server::refusal::Refusal;

const MAX_MESSAGES: usize = 1_000;

/// The values stay unparsed until their size is known to be safe, because a JSON tree can be much larger than its text.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a body")]
struct Element<'a> {
    #[serde(borrow)]
    body: &'a RawValue,
    content_type: Option<String>,
    headers: Option<&'a RawValue>,
    key: Option<&'a RawValue>,
    unique: Option<&'a RawValue>,
    delay: Option<&'a RawValue>,
    expires: Option<&'a RawValue>,
    timeout: Option<&'a RawValue>,
}

/// Parses an array of messages. Those without a trace context get `trace`.
pub(super) fn parse(json: &[u8], trace: &[(String, Bytes)]) -> Result<Vec<Result<Item, Refusal>>, Refusal> {
    let mut parser = serde_json::Deserializer::from_slice(json);
    let elements = parser.deserialize_seq(Elements).and_then(|elements| parser.end().map(|()| elements));
    let elements = elements.map_err(|why| Refusal::bad_request(format!("invalid batch: {why}")))?;
    Ok(elements.into_iter().map(|element| item(element, trace).map_err(Refusal::bad_request)).collect())
}

/// The status and body of the response. The status is that of every message, or 409 if they differ, so that a client that
/// checks only for success loses nothing.
pub(super) fn response(results: Vec<Result<Value, Refusal>>) -> (StatusCode, Vec<u8>) {
    let status_of = |result: &Result<_, Refusal>| result.as_ref().map_or_else(Refusal::status, |_| StatusCode::OK);
    let first = results.first().map_or(StatusCode::OK, status_of);
    let status = if results.iter().all(|result| status_of(result) == first) { first } else { StatusCode::CONFLICT };
    let with_status = |result| {
        let status = status_of(&result).as_u16();
        let mut object = result.unwrap_or_else(|refusal| refusal.to_json());
        object["status"] = status.into();
        object
    };
    let mut body = json!({});
    body["results"] = results.into_iter().map(with_status).collect();
    (status, output::to_json(&body).into_bytes())
}

pub(super) fn reply(reply: &Payload) -> Value {
    let headers = output::headers(reply.headers().map(|(name, value)| (name, value.as_bytes())));
    json!({ "body": output::Bytes(reply.body()), "content_type": reply.content_type(), "headers": headers })
}

fn item(element: &RawValue, trace: &[(String, Bytes)]) -> Result<Item, String> {
    let Element { body, content_type, headers, key, unique, delay, expires, timeout } =
        serde_json::from_str(element.get()).map_err(|why| why.to_string())?;
    let headers = headers.map_or("{}", RawValue::get);
    if headers.len() > BUFFER_BYTES {
        return Err(format!("headers: larger than {BUFFER_BYTES} bytes"));
    }
    let named: BTreeMap<String, &RawValue> = serde_json::from_str(headers).map_err(|why| format!("headers: {why}"))?;
    let mut headers = Vec::from_iter(content_type.map(|value| ("content-type".to_string(), value.into())));
    if !named.contains_key("traceparent") {
        headers.extend_from_slice(trace);
    }
    for (name, value) in named {
        headers.push((name, bytes(value).map_err(|why| format!("headers: {why}"))?));
    }
    let mut item = Item::new(bytes(body).map_err(|why| format!("body: {why}"))?, headers);
    for (name, value) in
        [("key", key), ("unique", unique), ("delay", delay), ("expires", expires), ("timeout", timeout)]
    {
        let Some(value) = value else { continue };
        let is_number = value.get().starts_with(|c: char| c.is_ascii_digit());
        let value = if is_number { Ok(value.get().to_string().into()) } else { bytes(value) };
        value.and_then(|value| item.set(name, value)).map_err(|why| format!("{name}: {why}"))?;
    }
    Ok(item)
}

/// The reverse of [`output::Bytes`].
fn bytes(value: &RawValue) -> Result<Bytes, String> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Binary {
        base64: String,
    }
    if value.get().starts_with('"') {
        return serde_json::from_str::<String>(value.get()).map(Bytes::from).map_err(|why| why.to_string());
    }
    let binary = serde_json::from_str(value.get()).ok().filter(|_| value.get().starts_with('{'));
    let Binary { base64 } = binary.ok_or(r#"expected a string or {"base64": "…"}; pass JSON as a string"#)?;
    STANDARD.decode(base64).map(Bytes::from).map_err(|why| format!("invalid Base64: {why}"))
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
