//! One message or call, as a request or an element of a batch describes it.

use std::time::Duration;

use bytes::Bytes;
use flota_tokio::{Message, Payload};
use hyper::HeaderMap;

use crate::http_headers::{self, decode};
use crate::server::refusal::Refusal;

/// The headers of `--post`, which an application may pass on unchanged.
const IGNORED: [&str; 10] =
    ["id", "entry", "topic", "group", "broker", "partition", "attempt", "fence", "service", "names"];

#[derive(Default)]
pub(super) struct Item {
    body: Bytes,
    headers: Vec<(String, Bytes)>,
    key: Option<Bytes>,
    unique: Option<Bytes>,
    delay: Option<Duration>,
    expires: Option<Duration>,
    timeout: Option<Duration>,
}

impl Item {
    pub(super) fn new(body: Bytes, headers: Vec<(String, Bytes)>) -> Self {
        Self { body, headers, ..Self::default() }
    }

    /// An unknown `Flota-` header is refused, because a misspelt delay would otherwise be lost in silence.
    pub(super) fn of_request(http: &HeaderMap, body: Bytes) -> Result<Self, Refusal> {
        let mut item = Self::new(body, http_headers::read(http).map_err(Refusal::bad_request)?);
        for (name, value) in http.iter().filter(|(name, _)| !name.as_str().starts_with(http_headers::PREFIX)) {
            if let Some(option) = name.as_str().strip_prefix("flota-").filter(|option| !IGNORED.contains(option)) {
                item.set(option, decode(value)).map_err(|why| Refusal::bad_request(format!("{name}: {why}")))?;
            }
        }
        Ok(item)
    }

    pub(super) fn set(&mut self, option: &str, value: Bytes) -> Result<(), String> {
        let duration = || flota_core::parse::duration(&String::from_utf8_lossy(&value)).map_err(|why| why.to_string());
        let is_repeated = match option {
            "key" => self.key.replace(value).is_some(),
            "unique" if value.is_empty() => return Err("must not be empty".into()),
            "unique" => self.unique.replace(value).is_some(),
            "delay" => self.delay.replace(duration()?).is_some(),
            "expires" => self.expires.replace(duration()?).is_some(),
            "timeout" => self.timeout.replace(duration()?).is_some(),
            _ => return Err("unknown; use Flota-Key, -Delay, -Expires, -Unique, -Timeout or -Header-NAME".into()),
        };
        if is_repeated { Err("must be given only once".into()) } else { Ok(()) }
    }

    /// The trace context of a batch request, for its messages. Fails if the request has anything else that belongs to one.
    pub(super) fn into_trace(mut self) -> Result<Vec<(String, Bytes)>, Refusal> {
        self.headers.retain(|(name, _)| name != "content-type");
        let is_trace = self.headers.iter().all(|(name, _)| ["traceparent", "tracestate"].contains(&name.as_str()));
        if self.has_send_option() || self.timeout.is_some() || !is_trace {
            return Err(Refusal::bad_request("a batch takes no Flota- headers; set the fields of each message"));
        }
        Ok(self.headers)
    }

    pub(super) fn into_message(self) -> Result<Message, Refusal> {
        if self.timeout.is_some() {
            return Err(Refusal::bad_request("only a call has a timeout; a message waits for --wait"));
        }
        let message = self.key.into_iter().fold(Message::new(self.body), Message::key);
        let message = self.unique.into_iter().fold(message, Message::unique);
        let message = self.delay.into_iter().fold(message, Message::delay);
        let message = self.expires.into_iter().fold(message, Message::expires);
        Ok(self.headers.into_iter().fold(message, |message, (name, value)| message.header(name, value)))
    }

    /// The request and its timeout, which is at most `longest`.
    pub(super) fn into_call(self, longest: Duration) -> Result<(Payload, Duration), Refusal> {
        if self.has_send_option() {
            return Err(Refusal::bad_request("a call has no key, delay, expiry or unique name"));
        }
        let timeout = self.timeout.unwrap_or(longest);
        if timeout.is_zero() || timeout > longest {
            return Err(Refusal::bad_request(format!(
                "the timeout must be above 0, and at most {longest:?} (--call-timeout)"
            )));
        }
        Ok((http_headers::payload(self.body, self.headers).map_err(Refusal::bad_request)?, timeout))
    }

    fn has_send_option(&self) -> bool {
        self.key.is_some() || self.unique.is_some() || self.delay.is_some() || self.expires.is_some()
    }
}
