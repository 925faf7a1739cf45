//! Request and reply: a caller sends a request to a named service, and one of the processes that serve it replies.
//!
//! A request is pushed to a list on one broker; there is one list per service and minute. Servers wait on every broker.
//! The reply goes through the same broker, to a list that the caller named in the request. Every list has a TTL, so
//! nothing needs cleaning up. Other systems use the same format; see `docs/wire.md`.
//!
//! A list of requests expires 90 s after its last write, and a list of replies after 30 s.
//!
//! The caller's clock selects the minute. A clock difference below a minute can delay a request by 250 ms, or by up to
//! 1.2 s when nearly all of more than 12 servers are busy or have just left. With a larger difference, Flota warns and
//! servers do not find the requests.

pub(crate) mod envelope;
mod payload;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;
use core::time::Duration;

pub use self::payload::Payload;
use crate::config::Endpoint;
use crate::key::Key;
use crate::list::is_written_plainly;
use crate::send::{NotSent, Refused};
use crate::time::Wall;

/// The TTL of the lists that hold waiting and in-flight requests.
pub(crate) const REQUEST_TTL: Duration = Duration::from_secs(90);
/// The TTL of a reply list.
pub(crate) const REPLY_TTL: Duration = Duration::from_secs(30);
/// The prefix of reply lists. A request names its reply list, and servers write to no key without this prefix.
pub(crate) const CHANNEL: &str = "chan:";

/// A validated service name. Create it once and share it between calls and servers.
#[derive(Debug, PartialEq, Eq)]
pub struct Service {
    name: Arc<str>,
}

impl Service {
    /// Validates a service name.
    ///
    /// # Errors
    ///
    /// The name is longer than 200 characters, or is not made of `[A-Za-z0-9._-]+` parts separated by colons.
    pub fn new(name: &str) -> Result<Arc<Self>, BadServiceName> {
        if is_written_plainly(name, 200) {
            Ok(Arc::new(Self { name: name.into() }))
        } else {
            Err(BadServiceName(name.into()))
        }
    }

    /// The service name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The list of requests sent in one minute, counted from the Unix epoch.
    pub(crate) fn requests(&self, minute: i64) -> Key {
        format!("req:{}:{minute}", self.name).into()
    }

    /// The list of one server's requests in flight.
    pub(crate) fn held(&self, holder: &str) -> Key {
        format!("req:{}:hold:{holder}", self.name).into()
    }

    /// The sorted set of the service's servers, scored by the time at which each counts as dead.
    pub(crate) fn holders(&self) -> Key {
        format!("req:{}:holders", self.name).into()
    }
}

/// The number of whole minutes since the Unix epoch.
pub(crate) fn minute(at: Wall) -> i64 {
    at.0.div_euclid(60_000)
}

/// The error for an invalid service name. It holds the name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadServiceName(pub Arc<str>);

impl fmt::Display for BadServiceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = "use 1 to 200 characters from A-Z a-z 0-9 . _ - with single colons as separators";
        write!(f, "invalid service name {:?}: {why}", self.0)
    }
}

impl core::error::Error for BadServiceName {}

/// The text of a request or reply, with an optional media type. A [`Payload`] has bytes and headers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// The body text.
    pub body: String,
    /// The media type, such as `application/json`.
    pub content_type: Option<String>,
}

impl From<String> for Content {
    fn from(body: String) -> Self {
        Self { body, content_type: None }
    }
}

impl From<&str> for Content {
    fn from(body: &str) -> Self {
        String::from(body).into()
    }
}

/// A call to a service.
///
/// The engine never repeats a request that a broker may have stored. It tries another broker only if the previous one
/// certainly did not store it.
#[derive(Clone, Debug)]
pub struct Ask {
    /// The service to call.
    pub service: Arc<Service>,
    /// The request body.
    pub content: Content,
    /// How long to wait for the reply, including the wait for a ready broker.
    pub timeout: Duration,
    /// Whether the call gets its own reply list. Set this for servers that do not copy the call's id into the reply. It
    /// costs the broker more, so keep such calls to a few hundred at a time.
    pub own_channel: bool,
}

/// A server's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The reply body.
    pub content: Content,
    /// The id that the server reported, or an empty string.
    pub server: String,
    /// The processing time that the server reported, if any.
    pub think_time: Option<Duration>,
}

/// The reason why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError {
    /// The request was not sent, so no server received it.
    NotSent(NotSent),
    /// The connection to this broker was lost after the request was sent. The request may have been handled.
    Ambiguous(Endpoint),
    /// The broker returned an error, so no server received the request.
    Refused(Box<Refused>),
    /// No reply arrived through this broker in time. Either no server is running, or one is still handling the request.
    Timeout(Endpoint),
    /// The server replied with an error.
    Failed(Box<Failed>),
    /// The reply that arrived through this broker is not a JSON object.
    Unreadable(Endpoint),
}

/// An error that a server returned in place of a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failed {
    /// The id that the server reported.
    pub server: String,
    /// The server's error message.
    pub error: String,
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotSent(NotSent::NoBroker) => {
                f.write_str("not called: no broker was ready in time; `Client::ready_within` gives the cause")
            }
            Self::NotSent(_) => f.write_str("not called: the client is closing"),
            Self::Ambiguous(broker) => {
                write!(
                    f,
                    "ambiguous: the connection to {broker} was lost before the reply; the request may have been handled"
                )
            }
            Self::Refused(refused) => write!(f, "refused by {}: {}", refused.broker, refused.error.text()),
            Self::Timeout(broker) => {
                write!(f, "timed out waiting for a reply through {broker}: no server is running, or it is too slow")
            }
            Self::Failed(failed) => write!(f, "the server {} failed: {}", failed.server, failed.error),
            Self::Unreadable(broker) => write!(f, "invalid reply through {broker}: not a JSON object"),
        }
    }
}

impl core::error::Error for CallError {}

/// The settings of a server, which takes a service's requests from every broker.
///
/// Each request is a delivery with the fields `payload`, `date`, and optionally `content_type` and headers. Reply with
/// [`Verdict::Answer`](crate::op::Verdict::Answer). `Done` sends an empty reply, `Retry` and `Reject` send their reason
/// as an error, and `Release` requeues the request.
#[derive(Clone, Debug)]
pub struct Serve {
    /// The service to serve.
    pub service: Arc<Service>,
    /// The maximum number of requests in flight. At least 1. Default 64.
    pub in_flight: u32,
    /// How long a handler may run before the engine emits [`Event::Overdue`](crate::output::Event::Overdue). Default 25
    /// s.
    pub handler_timeout: Duration,
}

impl Serve {
    /// Creates a server with default settings.
    #[must_use]
    pub fn new(service: Arc<Service>) -> Self {
        Self { service, in_flight: 64, handler_timeout: Duration::from_secs(25) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_keys_match_the_shared_wire_format() {
        let service = Service::new("sum").unwrap();
        assert_eq!(service.requests(minute(Wall(1_700_000_000_000))).as_str(), "req:sum:28333333");
        assert_eq!(minute(Wall(-1)), -1);
        assert_eq!(service.held("me.1").as_str(), "req:sum:hold:me.1");
        for bad in ["", "a b", ":", "a:", "ü"] {
            assert!(Service::new(bad).is_err(), "{bad:?}");
        }
    }
}
