//! The envelope of requests and replies: a flat JSON object with number and string values.
//!
//! Other systems write it too, so unknown fields are skipped, and a field of the wrong type is treated as missing.

use alloc::format;
use alloc::string::String;
use core::fmt::Write;
use core::time::Duration;

use bytes::Bytes;

use super::Content;
use crate::announce::Escaped;
use crate::json::Json;
use crate::time::Wall;
use crate::topic::{TRACEPARENT, TRACESTATE, Trace};

/// The parsed fields of a request or reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Envelope {
    /// The time of writing, by the writer's clock.
    pub(crate) date: Option<Wall>,
    pub(crate) reply_to: Option<String>,
    /// The caller's id for the call, which the reply repeats.
    pub(crate) id: Option<String>,
    pub(crate) content_type: Option<String>,
    pub(crate) body: Option<String>,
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
                "body" => envelope.body = json.text_or_none()?,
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
}

/// Encodes a request.
pub(crate) fn request(date: Wall, reply_to: &str, id: Option<&str>, content: &Content, trace: Option<&Trace>) -> Bytes {
    let mut writer = Writer::new(date, content.body.len());
    writer.text("content_type", content.content_type.as_deref());
    writer.text("reply_to", Some(reply_to));
    writer.text("id", id);
    if let Some(trace) = trace {
        writer.text(TRACEPARENT, Some(trace.traceparent()));
        writer.text(TRACESTATE, trace.tracestate().and_then(|state| core::str::from_utf8(state).ok()));
    }
    writer.text("body", Some(&content.body));
    writer.finish()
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
    let mut writer = Writer::new(date, result.map_or(0, |content| content.body.len()));
    writer.text("content_type", result.ok().and_then(|content| content.content_type.as_deref()));
    writer.text("server_id", Some(server));
    writer.number("think_time", i64::try_from(think_time.as_millis()).unwrap_or(i64::MAX));
    writer.text("id", id);
    writer.text("error", result.err());
    writer.text("body", Some(result.map_or("", |content| &content.body)));
    writer.finish()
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
            let _ = write!(self.0, r#","{name}":""#);
            let _ = Escaped(&mut self.0).write_str(value);
            self.0.push('"');
        }
    }

    fn finish(mut self) -> Bytes {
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
    use alloc::string::ToString;
    use alloc::vec::Vec;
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
        fn parsing_arbitrary_bytes_never_panics(bytes: Vec<u8>, text in "[\\[\\]{}:,\"\\\\u0-9a-e \u{e4}.-]*") {
            Envelope::open(&bytes);
            open(&text);
            open(&alloc::format!("{{\"date\":{text}}}").to_string());
        }
    }
}
