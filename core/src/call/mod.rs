//! Request and reply: who calls a service gets its answer from whichever process serves it, on whichever broker.
//!
//! A request lies in a list of its service and minute, in one broker; servers wait on every broker. The answer goes back
//! through the broker that the request came from, into a list that the caller named. All of it goes away by itself: each
//! list is made with a time to live. Other systems speak the same, see `docs/wire.md`.

pub(crate) mod envelope;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;
use core::time::Duration;

use crate::config::Endpoint;
use crate::key::Key;
use crate::list::is_written_plainly;
use crate::send::{NotSent, Refused};
use crate::time::Wall;

/// How long a request is kept for its servers, and what they hold of it.
pub(crate) const REQUEST_TTL: Duration = Duration::from_secs(90);
/// How long a reply is kept for its caller.
pub(crate) const REPLY_TTL: Duration = Duration::from_secs(30);
/// The lists of callers begin like that. A request names its own: nothing else is written to.
pub(crate) const CHANNEL: &str = "chan:";

/// A service as callers and servers name it: made once, shared by everything about it.
#[derive(Debug, PartialEq, Eq)]
pub struct Service {
    name: Arc<str>,
}

impl Service {
    /// The service of this name.
    ///
    /// # Errors
    ///
    /// When it cannot be part of a key.
    pub fn new(name: &str) -> Result<Arc<Self>, BadServiceName> {
        if is_written_plainly(name, 200) {
            Ok(Arc::new(Self { name: name.into() }))
        } else {
            Err(BadServiceName(name.into()))
        }
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its requests of one minute, counted from 1970.
    pub(crate) fn requests(&self, minute: i64) -> Key {
        format!("req:{}:{minute}", self.name).into()
    }

    /// What one of its servers has in hand.
    pub(crate) fn held(&self, holder: &str) -> Key {
        format!("req:{}:hold:{holder}", self.name).into()
    }

    /// Its servers, by when each counts as dead.
    pub(crate) fn holders(&self) -> Key {
        format!("req:{}:holders", self.name).into()
    }
}

/// The minute that a time lies in.
pub(crate) fn minute(at: Wall) -> i64 {
    at.0.div_euclid(60_000)
}

/// A name that a service cannot have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadServiceName(pub Arc<str>);

impl fmt::Display for BadServiceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = "use 1 to 200 characters from A-Z a-z 0-9 . _ - with single colons as separators";
        write!(f, "invalid service name {:?}: {why}", self.0)
    }
}

impl core::error::Error for BadServiceName {}

/// What a request or an answer carries: text, and what sort of text if that is said.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// The text.
    pub body: String,
    /// Its media type, as `application/json`.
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

/// Call a service. It is never repeated: the next broker is only asked if the last one certainly has nothing.
#[derive(Clone, Debug)]
pub struct Ask {
    /// Which.
    pub service: Arc<Service>,
    /// With what.
    pub content: Content,
    /// How long to wait for the answer, the wait for a broker included.
    pub timeout: Duration,
    /// Whether the answer comes to a list of its own, as servers expect it that do not repeat the name of a call. It costs
    /// the broker more: a few hundred such calls at once are many.
    pub own_channel: bool,
}

/// What a server answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The answer itself.
    pub content: Content,
    /// Which server it was, as it calls itself; empty if it does not say.
    pub server: String,
    /// How long it took there, if it says so.
    pub think_time: Option<Duration>,
}

/// Why a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError {
    /// Nobody has seen it.
    NotSent(NotSent),
    /// The connection to the broker that had it died: it may have been handled.
    Ambiguous(Endpoint),
    /// The broker refused it: nobody has seen it.
    Refused(Box<Refused>),
    /// No answer came in time: nobody may serve it, or somebody may still be at it.
    Timeout(Endpoint),
    /// The server has answered that it failed.
    Failed(Box<Failed>),
    /// What came as the answer is none: it is no JSON object.
    Unreadable(Endpoint),
}

/// A server's own word that it failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failed {
    /// Which server, as it calls itself.
    pub server: String,
    /// Why, in its words.
    pub error: String,
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotSent(NotSent::NoBroker) => f.write_str("not called: no broker was ready in time"),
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

/// Serve a service, on every broker. Its requests are deliveries, with the fields `payload`, `content_type` if there is
/// one, and `date`; [`Verdict::Answer`](crate::op::Verdict::Answer) answers them, and every other verdict but a release says
/// that the server has failed.
#[derive(Clone, Debug)]
pub struct Serve {
    /// Which.
    pub service: Arc<Service>,
    /// The most requests in hand at once.
    pub in_flight: u32,
    /// How long one handler may run before [`Event::Overdue`](crate::output::Event::Overdue).
    pub handler_timeout: Duration,
}

impl Serve {
    /// A server with every default: 64 requests in hand, handlers of 25 s.
    #[must_use]
    pub fn new(service: Arc<Service>) -> Self {
        Self { service, in_flight: 64, handler_timeout: Duration::from_secs(25) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_those_of_other_systems() {
        let service = Service::new("sum").unwrap();
        assert_eq!(service.requests(minute(Wall(1_700_000_000_000))).as_str(), "req:sum:28333333");
        assert_eq!(minute(Wall(-1)), -1);
        assert_eq!(service.held("me.1").as_str(), "req:sum:hold:me.1");
        for bad in ["", "a b", ":", "a:", "ü"] {
            assert!(Service::new(bad).is_err(), "{bad:?}");
        }
    }
}
