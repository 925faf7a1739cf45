//! One message or call, as a request or an element of a batch describes it. `fuzz/` includes this file.

use std::time::Duration;

use bytes::Bytes;
use flota_core::call::Payload;
use flota_core::topic::Message;
use hyper::HeaderMap;

use crate::http_headers::{self, decode};

/// The headers of `--post` and of responses, which an application may pass on unchanged.
const IGNORED: [&str; 11] =
    ["id", "entry", "topic", "group", "broker", "partition", "attempt", "fence", "service", "names", "warning"];
/// The most bytes of each trace header that a batch passes on to its messages. W3C Trace Context asks for 512.
pub(super) const TRACE_BYTES: usize = 512;
/// The standard drops longer entries of a trace state first.
const TRACE_ENTRY_BYTES: usize = 128;
/// Longer text is no duration, and is not worth parsing.
const DURATION_BYTES: usize = 200;
/// 31 years. Every Unix time since 2001 is larger.
const UNIX_TIME: Duration = Duration::from_secs(1_000_000_000);

const MISSPELT: &str = "headers such as X-Flota-Delay or Flota_Delay are ignored; write Flota-Delay";
const JSON_AS_TEXT: &str = "JSON is labelled as text, as by fetch; send Content-Type: application/json";
const JSON_AS_FORM: &str = "JSON is labelled as a form, as by curl -d; send Content-Type: application/json";
const NOT_A_DURATION: &str = "a delay or expiry of over 31 years looks like a Unix time; give the seconds from now";
const TRACE_SHORTENED: &str = "the trace context of a batch was shortened to 512 bytes, because each message stores it";

#[derive(Debug, Default, PartialEq)]
pub(super) struct Item {
    body: Bytes,
    headers: Vec<(String, Bytes)>,
    key: Option<Bytes>,
    unique: Option<Bytes>,
    delay: Option<Duration>,
    debounce: Option<Duration>,
    expires: Option<Duration>,
    timeout: Option<Duration>,
    warnings: Vec<&'static str>,
}

impl Item {
    pub(super) fn new(body: Bytes, headers: Vec<(String, Bytes)>) -> Self {
        Self { body, headers, ..Self::default() }
    }

    /// An unknown `Flota-` header is refused, because a misspelt delay would otherwise be lost in silence.
    pub(super) fn of_request(http: &HeaderMap, body: Bytes) -> Result<Self, String> {
        let mut item = Self::new(body, http_headers::read(http)?);
        for (name, value) in http.iter().filter(|(name, _)| !name.as_str().starts_with(http_headers::PREFIX)) {
            if let Some(option) = name.as_str().strip_prefix("flota-").filter(|option| !IGNORED.contains(option)) {
                item.set(option, decode(value)).map_err(|why| format!("{name}: {why}"))?;
            } else if ["x-flota-", "x_flota_", "flota_"].iter().any(|start| name.as_str().starts_with(start)) {
                item.warnings.push(MISSPELT);
            }
        }
        match http.get("content-type").filter(|_| item.body.starts_with(b"{")).map(|it| it.as_bytes()) {
            Some(b"application/x-www-form-urlencoded") => item.warnings.push(JSON_AS_FORM),
            Some(b"text/plain;charset=UTF-8") => item.warnings.push(JSON_AS_TEXT),
            _ => {}
        }
        Ok(item)
    }

    pub(super) fn set(&mut self, option: &str, value: Bytes) -> Result<(), String> {
        let duration = || match value.len() {
            ..=DURATION_BYTES => {
                flota_core::parse::duration(&String::from_utf8_lossy(&value)).map_err(|why| why.to_string())
            }
            _ => Err("too long for a duration".into()),
        };
        let is_repeated = match option {
            "key" => self.key.replace(value).is_some(),
            "unique" if value.is_empty() => return Err("must not be empty".into()),
            "unique" => self.unique.replace(value).is_some(),
            "delay" => self.delay.replace(duration()?).is_some(),
            "debounce" if duration()?.is_zero() || duration()? >= UNIX_TIME => {
                return Err("must be a duration above 0, such as 5s".into());
            }
            "debounce" => self.debounce.replace(duration()?).is_some(),
            "expires" => self.expires.replace(duration()?).is_some(),
            "timeout" => self.timeout.replace(duration()?).is_some(),
            _ => {
                return Err(
                    "unknown; use Flota-Key, -Delay, -Debounce, -Expires, -Unique, -Timeout or -Header-NAME".into()
                );
            }
        };
        if is_repeated { Err("must be given only once".into()) } else { Ok(()) }
    }

    /// The likely mistakes in a message that is accepted.
    pub(super) fn warnings(&self) -> impl Iterator<Item = &'static str> {
        self.warnings.iter().copied().chain((self.delay.max(self.expires) >= Some(UNIX_TIME)).then_some(NOT_A_DURATION))
    }

    /// The trace context of a batch request, for its messages. Fails if the request has anything else that belongs to one.
    pub(super) fn take_trace(&mut self) -> Result<Vec<(String, Bytes)>, String> {
        let mut given = std::mem::take(&mut self.headers);
        given.retain(|(name, _)| name != "content-type");
        let is_trace = given.iter().all(|(name, _)| ["traceparent", "tracestate"].contains(&name.as_str()));
        if self.has_send_option() || self.timeout.is_some() || !is_trace {
            return Err("a batch takes no Flota- headers; set the fields of each message".into());
        }
        let mut trace = given.clone();
        trace.sort_by(|(one, _), (other, _)| one.cmp(other));
        trace.dedup_by(|(one, _), (other, _)| one == other);
        trace.retain(|(name, value)| name == "tracestate" || value.len() <= TRACE_BYTES);
        trace
            .iter_mut()
            .filter(|(_, value)| value.len() > TRACE_BYTES)
            .for_each(|(_, state)| *state = shortened(state));
        self.warnings.extend(given.iter().any(|header| !trace.contains(header)).then_some(TRACE_SHORTENED));
        Ok(trace)
    }

    pub(super) fn is_debounced(&self) -> bool {
        self.debounce.is_some()
    }

    /// The message and its debounce time.
    pub(super) fn into_message(self) -> Result<(Message, Option<Duration>), String> {
        if self.timeout.is_some() {
            return Err("only a call has a timeout; a message waits for --wait".into());
        }
        if self.is_debounced() && (self.key.as_ref().is_none_or(Bytes::is_empty) || self.delay.is_some()) {
            return Err("a debounced message needs a key, and has no delay".into());
        }
        let message = self.key.into_iter().fold(Message::new(self.body), Message::key);
        let message = self.unique.into_iter().fold(message, Message::unique);
        let message = self.delay.into_iter().fold(message, Message::delay);
        let message = self.expires.into_iter().fold(message, Message::expires);
        Ok((
            self.headers.into_iter().fold(message, |message, (name, value)| message.header(name, value)),
            self.debounce,
        ))
    }

    /// The request and its timeout, which is at most `longest`.
    pub(super) fn into_call(self, longest: Duration) -> Result<(Payload, Duration), String> {
        if self.has_send_option() {
            return Err("a call has no key, delay, debounce, expiry or unique name".into());
        }
        let timeout = self.timeout.unwrap_or(longest);
        if timeout.is_zero() || timeout > longest {
            return Err(format!("the timeout must be above 0, and at most {longest:?} (--call-timeout)"));
        }
        Ok((http_headers::payload(self.body, self.headers)?, timeout))
    }

    fn has_send_option(&self) -> bool {
        self.key.is_some()
            || self.unique.is_some()
            || self.delay.is_some()
            || self.expires.is_some()
            || self.is_debounced()
    }
}

/// The first whole entries of a trace state that fit into [`TRACE_BYTES`].
fn shortened(state: &[u8]) -> Bytes {
    let entries = state.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
    let mut length = 0;
    let kept = entries.filter(|entry| (1..=TRACE_ENTRY_BYTES).contains(&entry.len())).take_while(|entry| {
        length += entry.len() + 1;
        length <= TRACE_BYTES + 1
    });
    kept.collect::<Vec<_>>().join(&b',').into()
}
