//! The envelope of requests and replies: a JSON object with number and string values, and an object of headers.
//!
//! Other systems write it too, so unknown fields are skipped, and a field of the wrong type is treated as missing.
//!
//! [`Content`] is a closed type without room for headers or bytes. So a [`Payload`](super::Payload) crosses the engine
//! *packed*: its `content_type` is [`PACKED`] and an envelope without a body, and its `body` may be Base64.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write;
use core::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::Content;
use crate::json::{Escaped, Json};
use crate::time::Wall;
use crate::topic::{TRACEPARENT, TRACESTATE, Trace};

/// Starts the media type of packed content. No real media type has a zero byte.
const PACKED: &str = "\0flota";
/// The field that replaces `body` if the body is binary.
const BASE64: &str = "body_base64";
/// The error in a binary reply. Callers that know [`BASE64`] ignore it, and others would see an empty body.
const BINARY_REPLY: &str = "the reply is binary, and this caller reads only text";
/// Shorter text is sent as text, however many control characters it has.
const SHORT_TEXT: usize = 1_024;

/// A body as the envelope holds it.
pub(crate) struct Body {
    pub(crate) text: String,
    pub(crate) is_base64: bool,
}

impl Body {
    pub(super) fn of(bytes: &[u8]) -> Self {
        // JSON spells each control character in six bytes.
        let controls = || bytes.iter().filter(|byte| **byte < b' ' && !byte.is_ascii_whitespace()).count();
        match core::str::from_utf8(bytes) {
            Ok(text) if text.len() < SHORT_TEXT || controls() < text.len() / 5 => {
                Self { text: text.into(), is_base64: false }
            }
            _ => Self { text: STANDARD.encode(bytes), is_base64: true },
        }
    }

    /// Returns `None` for invalid Base64.
    pub(crate) fn decode(self) -> Option<Vec<u8>> {
        if self.is_base64 { STANDARD.decode(self.text).ok() } else { Some(self.text.into()) }
    }
}

/// The parsed fields of a request or reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Envelope {
    /// The time of writing, by the writer's clock.
    pub(crate) date: Option<Wall>,
    pub(crate) reply_to: Option<String>,
    /// The caller's id for the call, which the reply repeats.
    pub(crate) id: Option<String>,
    pub(crate) content_type: Option<String>,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Option<String>,
    /// Whether `body` is from the field [`BASE64`].
    pub(crate) is_base64: bool,
    pub(crate) server_id: Option<String>,
    /// The server's processing time, in milliseconds.
    pub(crate) think_time: Option<i64>,
    /// The error message of a failed call.
    pub(crate) error: Option<String>,
    /// The W3C trace context of the caller.
    pub(crate) traceparent: Option<String>,
    pub(crate) tracestate: Option<String>,
}

impl Envelope {
    /// Parses an envelope. Returns `None` if it is not a JSON object.
    pub(crate) fn open(bytes: &[u8]) -> Option<Self> {
        let mut json = Json::new(core::str::from_utf8(bytes).ok()?);
        let mut envelope = Self::default();
        json.take('{')?;
        if json.take('}').is_some() {
            return json.end().then_some(envelope);
        }
        loop {
            let name = json.text()?;
            json.take(':')?;
            match &*name {
                "date" => envelope.date = json.number_or_none()?.map(Wall),
                "reply_to" => envelope.reply_to = json.text_or_none()?,
                "id" => envelope.id = json.text_or_none()?,
                "content_type" => envelope.content_type = json.text_or_none()?,
                "headers" => envelope.headers = crate::json::members(json.raw()?.as_bytes()).unwrap_or_default(),
                "body" if !envelope.is_base64 => envelope.body = json.text_or_none()?,
                BASE64 => {
                    if let Some(text) = json.text_or_none()? {
                        (envelope.body, envelope.is_base64) = (Some(text), true);
                    }
                }
                "server_id" => envelope.server_id = json.text_or_none()?,
                "think_time" => envelope.think_time = json.number_or_none()?,
                "error" => envelope.error = json.text_or_none()?,
                TRACEPARENT => envelope.traceparent = json.text_or_none()?,
                TRACESTATE => envelope.tracestate = json.text_or_none()?,
                _ => json.step_over()?,
            }
            if json.take(',').is_none() {
                json.take('}')?;
                return json.end().then_some(envelope);
            }
        }
    }

    /// The content of a reply, or its error. Only a packed request gets a packed reply, with its headers and any bytes.
    pub(crate) fn into_result(self, request: &Content) -> Result<Content, String> {
        let Self { content_type, headers, body, is_base64, error, .. } = self;
        if let Some(error) = error.filter(|_| !is_base64) {
            return Err(error);
        }
        let body = Body { text: body.unwrap_or_default(), is_base64 };
        let invalid = || format!("the field {BASE64} of the reply is not valid Base64");
        if Self::packed(request).is_none() {
            let text = if is_base64 { String::from_utf8(body.decode().ok_or_else(invalid)?) } else { Ok(body.text) };
            return Ok(Content { body: text.map_err(|_| BINARY_REPLY)?, content_type });
        }
        if is_base64 && STANDARD.decode(&body.text).is_err() {
            return Err(invalid());
        }
        Ok(Self::pack(body, content_type.as_deref(), &headers))
    }

    pub(super) fn pack(body: Body, content_type: Option<&str>, headers: &[(String, String)]) -> Content {
        let mut writer = Writer(format!(r#"{PACKED}{{"date":0"#));
        writer.text("content_type", content_type);
        writer.headers(headers);
        writer.text(BASE64, body.is_base64.then_some(""));
        Content { body: body.text, content_type: Some(writer.0 + "}") }
    }

    /// The media type, headers and encoding of any content.
    pub(super) fn unpack(content: &Content) -> Self {
        Self::packed(content).unwrap_or_else(|| Self { content_type: content.content_type.clone(), ..Self::default() })
    }

    fn packed(content: &Content) -> Option<Self> {
        Self::open(content.content_type.as_ref()?.strip_prefix(PACKED)?.as_bytes())
    }
}

/// The size of the body and headers, as `limits.body_bytes` counts it.
pub(crate) fn size(content: &Content) -> usize {
    let Some(packed) = Envelope::packed(content) else { return content.body.len() };
    let body = if packed.is_base64 { content.body.trim_end_matches('=').len() * 3 / 4 } else { content.body.len() };
    body + packed.headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>()
}

/// Turns the reply to a packed request into text, for a caller that expects no payload.
#[cfg(feature = "std")]
pub(crate) fn to_text(content: Content) -> Result<Content, String> {
    match Envelope::packed(&content) {
        Some(packed) => Envelope { body: Some(content.body), ..packed }.into_result(&Content::default()),
        None => Ok(content),
    }
}

/// Encodes a request.
pub(crate) fn request(date: Wall, reply_to: &str, id: Option<&str>, content: &Content, trace: Option<&Trace>) -> Bytes {
    let mut writer = Writer::new(date, content.body.len());
    let packed = Envelope::packed(content);
    writer.content_type(content, packed.as_ref());
    writer.text("reply_to", Some(reply_to));
    writer.text("id", id);
    if let Some(trace) = trace {
        writer.text(TRACEPARENT, Some(trace.traceparent()));
        writer.text(TRACESTATE, trace.tracestate().and_then(|state| core::str::from_utf8(state).ok()));
    }
    writer.finish(&content.body, packed.as_ref())
}

/// Encodes a reply or an error. An error has an empty body, so that a caller that ignores the field `error` does not
/// mistake the message for a result.
pub(crate) fn reply(
    date: Wall,
    server: &str,
    think_time: Duration,
    id: Option<&str>,
    result: Result<&Content, &str>,
) -> Bytes {
    let empty = Content::default();
    let content = result.unwrap_or(&empty);
    let packed = Envelope::packed(content);
    let mut writer = Writer::new(date, content.body.len());
    writer.content_type(content, packed.as_ref());
    writer.text("server_id", Some(server));
    writer.number("think_time", i64::try_from(think_time.as_millis()).unwrap_or(i64::MAX));
    writer.text("id", id);
    writer.text("error", result.err());
    if packed.as_ref().is_some_and(|packed| packed.is_base64) {
        writer.text("error", Some(BINARY_REPLY));
        writer.text("body", Some(""));
    }
    writer.finish(&content.body, packed.as_ref())
}

/// A JSON object under construction.
struct Writer(String);

/// The bytes reserved for the fields other than the body.
const USUAL: usize = 256;

impl Writer {
    fn new(date: Wall, body: usize) -> Self {
        let mut json = String::with_capacity(body + body / 8 + USUAL);
        // Writing to a `String` cannot fail, here and below.
        let _ = write!(json, r#"{{"date":{}"#, date.0);
        Self(json)
    }

    fn number(&mut self, name: &str, value: i64) {
        let _ = write!(self.0, r#","{name}":{value}"#);
    }

    fn text(&mut self, name: &str, value: Option<&str>) {
        if let Some(value) = value {
            self.0.extend([r#",""#, name, r#"":"#]);
            self.string(value);
        }
    }

    fn string(&mut self, text: &str) {
        self.0.push('"');
        let _ = Escaped(&mut self.0).write_str(text);
        self.0.push('"');
    }

    fn content_type(&mut self, content: &Content, packed: Option<&Envelope>) {
        self.text("content_type", packed.map_or(&content.content_type, |packed| &packed.content_type).as_deref());
    }

    fn headers(&mut self, headers: &[(String, String)]) {
        for (nth, (name, value)) in headers.iter().enumerate() {
            self.0.push_str(if nth == 0 { r#","headers":{"# } else { "," });
            self.string(name);
            self.0.push(':');
            self.string(value);
        }
        if !headers.is_empty() {
            self.0.push('}');
        }
    }

    fn finish(mut self, body: &str, packed: Option<&Envelope>) -> Bytes {
        self.headers(packed.map_or(&[], |packed| &packed.headers));
        self.text(if packed.is_some_and(|packed| packed.is_base64) { BASE64 } else { "body" }, Some(body));
        self.0.push('}');
        self.0.into()
    }
}

/// Formats a call id for the envelope.
pub(crate) fn id_text(index: u32, generation: u32) -> String {
    format!("{index}.{generation}")
}

/// Parses the output of [`id_text`] into index and generation.
pub(crate) fn parse_id(text: &str) -> Option<(u32, u32)> {
    let (index, generation) = text.split_once('.')?;
    Some((index.parse().ok()?, generation.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::{Answer, Payload};
    use alloc::string::ToString;
    use proptest::prelude::*;

    fn open(json: &str) -> Option<Envelope> {
        Envelope::open(json.as_bytes())
    }

    #[test]
    fn a_request_is_encoded_in_the_shared_wire_format() {
        let content = Content { body: "say \"hi\"\n".into(), content_type: Some("text/plain".into()) };
        let json = request(Wall(5), "chan:x", None, &content, None);
        let expected = r#"{"date":5,"content_type":"text/plain","reply_to":"chan:x","body":"say \"hi\"\n"}"#;
        assert_eq!(json, expected);
        let read = Envelope::open(&json).unwrap();
        assert_eq!((read.date, read.reply_to.as_deref()), (Some(Wall(5)), Some("chan:x")));
        assert_eq!(read.body.as_deref(), Some("say \"hi\"\n"));
    }

    #[test]
    fn a_reply_has_a_body_or_an_error() {
        let took = Duration::from_micros(2_900);
        let answer = reply(Wall(5), "me", took, Some("1.0"), Ok(&"42".into()));
        assert_eq!(answer, r#"{"date":5,"server_id":"me","think_time":2,"id":"1.0","body":"42"}"#);
        let error = reply(Wall(5), "me", took, None, Err("no"));
        assert_eq!(error, r#"{"date":5,"server_id":"me","think_time":2,"error":"no","body":""}"#);
    }

    fn request_of(payload: Payload) -> Bytes {
        request(Wall(5), "chan:x", None, &payload.into(), None)
    }

    #[test]
    fn a_text_payload_has_the_wire_form_of_text_content() {
        let content = Content { body: "größe\0".into(), content_type: Some("text/plain".into()) };
        let payload = Payload::new("größe\0").with_content_type("text/plain");
        assert_eq!(request_of(payload.clone()), request(Wall(5), "chan:x", None, &content, None));
        let reply_of = |content| reply(Wall(5), "me", Duration::ZERO, None, Ok(content));
        assert_eq!(reply_of(&payload.into()), reply_of(&content));
    }

    #[test]
    fn bytes_are_sent_as_base64_beside_the_headers() {
        let json = request_of(Payload::new(&b"\xff\0"[..]).with_header("a", "1").with_header("b\"", ""));
        assert_eq!(json, r#"{"date":5,"reply_to":"chan:x","headers":{"a":"1","b\"":""},"body_base64":"/wA="}"#);
        for byte in [0, 0xff] {
            assert!(request_of(Payload::new(alloc::vec![byte; 30_000])).len() < 40_100);
        }
    }

    #[test]
    fn a_binary_reply_is_an_error_for_a_caller_that_reads_text() {
        let json = reply(Wall(5), "me", Duration::ZERO, None, Ok(&Payload::new(&b"\xff"[..]).into()));
        let fields = alloc::format!(r#""error":"{BINARY_REPLY}","body":"","body_base64":"/w=="}}"#);
        assert!(json.ends_with(fields.as_bytes()), "{json:?}");
        assert_eq!(Envelope::open(&json).unwrap().into_result(&"text".into()), Err(BINARY_REPLY.into()));
        let with_headers = open(r#"{"headers":{"a":"1"},"body":"x"}"#).unwrap();
        assert_eq!(with_headers.into_result(&"text".into()), Ok("x".into()));
        let invalid = open(r#"{"body_base64":"?"}"#).unwrap().into_result(&Payload::default().into());
        assert!(invalid.unwrap_err().contains("not valid Base64"));
    }

    #[test]
    fn parsing_tolerates_unknown_fields_and_wrong_types() {
        let json = r#" { "body" : "a\u0041\ud83d\ude00\ud83d", "more": {"x": [1, "]}", null]}, "date": 17.9,
            "think_time":-3, "id": 7, "reply_to": null, "error": {"code": 5}, "server_id": "" } "#;
        let read = open(json).unwrap();
        assert_eq!(read.body.as_deref(), Some("aA\u{1f600}\u{fffd}"));
        assert_eq!((read.date, read.think_time), (Some(Wall(17)), Some(-3)));
        assert_eq!((read.id, read.reply_to, read.error, read.server_id), (None, None, None, Some("".into())));
        assert_eq!(open("{}"), Some(Envelope::default()));
        assert_eq!(open(r#"{"date":1.7e12}"#), Some(Envelope::default()));
    }

    #[test]
    fn an_envelope_that_is_not_a_json_object_is_rejected() {
        for bad in ["", "null", "[]", "\"a\"", "{", "{\"a\"}", "{\"a\":}", "{\"a\":1", "{\"a\":1,}", "{\"a\":\"\\x\"}"]
        {
            assert_eq!(open(bad), None, "{bad}");
        }
        for bad in [r#"{"a":1}x"#, r#"{"a":]}"#, r#"{"a":"\u12"}"#, r#"{"a":[}"#, r#"{"body":"}"#] {
            assert_eq!(open(bad), None, "{bad}");
        }
        assert_eq!(Envelope::open(b"{\"body\":\"\xff\"}"), None);
    }

    #[test]
    fn a_character_is_escaped_at_any_position() {
        for (at, (plain, escaped)) in
            (0..50).flat_map(|at| [("\"", "\\\""), ("\\", "\\\\"), ("\x1f", "\\u001f")].map(|of| (at, of)))
        {
            let around = |middle| alloc::format!("{}{middle}{}", "x".repeat(at), "é".repeat(20));
            let json = request(Wall(5), "", None, &around(plain).into(), None);
            assert!(json.ends_with((around(escaped) + "\"}").as_bytes()), "{json:?}");
            assert_eq!(Envelope::open(&json).unwrap().body, Some(around(plain)));
        }
    }

    #[test]
    fn call_ids_round_trip() {
        assert_eq!(parse_id(&id_text(7, u32::MAX)), Some((7, u32::MAX)));
        for bad in ["", "7", "7.", ".7", "a.b", "1.2.3", "-1.0"] {
            assert_eq!(parse_id(bad), None, "{bad}");
        }
    }

    proptest! {
        #[test]
        fn any_request_body_round_trips(body: String, kind: Option<String>, date: i64) {
            let content = Content { body: body.clone(), content_type: kind.clone() };
            let read = Envelope::open(&request(Wall(date), "chan:1", Some("1.0"), &content, None)).unwrap();
            prop_assert_eq!((read.body, read.content_type, read.date), (Some(body), kind, Some(Wall(date))));
        }

        #[test]
        fn any_payload_round_trips_as_a_reply(body: Vec<u8>, kind: String, headers: Vec<(String, String)>) {
            let bytes = body.len() + headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
            let payload = Payload::new(body).with_content_type(kind);
            let payload = headers.into_iter().fold(payload, |payload, (name, value)| payload.with_header(name, value));
            let sent = payload.clone().into();
            prop_assert_eq!(size(&sent), bytes);
            let json = reply(Wall(5), "", Duration::ZERO, None, Ok(&sent));
            let content = Envelope::open(&json).unwrap().into_result(&sent).unwrap();
            prop_assert_eq!(Payload::from(Answer { content, server: String::new(), think_time: None }), payload);
        }

        #[test]
        fn parsing_arbitrary_bytes_never_panics(bytes: Vec<u8>, text in "[\\[\\]{}:,\"\\\\u0-9a-e \u{e4}.-]*") {
            Envelope::open(&bytes);
            open(&text);
            open(&alloc::format!("{{\"date\":{text}}}").to_string());
        }
    }
}
