//! Sends to topics and channels, calls services, and gives each failure its HTTP status.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use flota_core::op::{NotSent, OpError, RejectReason};
use flota_core::topic::TopicSpec;
use flota_tokio::{Broadcast, CallError, Client, Error, Message, Payload, Stored, Topic};
use hyper::StatusCode;

use super::item::Item;
use crate::args::GatewayArgs;
use crate::server::refusal::Refusal;

/// The client keeps the state of a topic or channel for this long after its last use.
const IN_USE: Duration = Duration::from_secs(300);
/// The shortest time between two searches for unused names.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    Topic,
    Channel,
}

pub(super) struct Destinations {
    client: Client,
    replicas: u32,
    call_timeout: Duration,
    max_names: usize,
    names: Mutex<Names>,
}

/// The topics and channels in use, each with the time of its last use.
struct Names {
    used: HashMap<(Kind, String), (Arc<Destination>, Instant)>,
    swept: Instant,
}

pub(super) enum Destination {
    Topic(Topic),
    Channel(Broadcast),
}

impl Destinations {
    pub(super) fn new(client: &Client, args: &GatewayArgs) -> Self {
        let &GatewayArgs { replicas, call_timeout, max_names, .. } = args;
        let names = Mutex::new(Names { used: HashMap::new(), swept: Instant::now() });
        Self { client: client.clone(), replicas, call_timeout, max_names, names }
    }

    pub(super) fn named(&self, kind: Kind, name: &str) -> Result<Arc<Destination>, Refusal> {
        let (key, now) = ((kind, name.to_string()), Instant::now());
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((destination, used)) = names.used.get_mut(&key) {
            *used = now;
            return Ok(Arc::clone(destination));
        }
        TopicSpec::following(name).map_err(|why| refusal(Error::Name(why)))?;
        if now - names.swept >= SWEEP_PAUSE {
            names.swept = now;
            names.used.retain(|_, (_, used)| now - *used < IN_USE);
        }
        if names.used.len() >= self.max_names {
            let message = format!("not sent: {} other topics and channels are in use (--max-names)", self.max_names);
            return Err(Refusal::unavailable("too_many_names", message));
        }
        let destination = Arc::new(match kind {
            Kind::Topic => Destination::Topic(self.client.topic(name).replicas(self.replicas)),
            Kind::Channel => Destination::Channel(self.client.broadcast(name)),
        });
        names.used.insert(key, (Arc::clone(&destination), now));
        Ok(destination)
    }

    pub(super) async fn call(&self, service: &str, item: Item) -> Result<Payload, Refusal> {
        let (request, timeout) = item.into_call(self.call_timeout)?;
        self.client.service(service).timeout(timeout).call_bytes(request).await.map_err(refusal)
    }
}

impl Destination {
    pub(super) async fn send(&self, message: Message) -> Result<Stored, Refusal> {
        match self {
            Self::Topic(topic) => topic.send(message).await.map_err(refusal),
            Self::Channel(channel) => channel.publish(message).await.map_err(refusal),
        }
    }

    /// Sends the valid messages in order, and returns one result for each element.
    pub(super) async fn send_all(&self, items: Vec<Result<Item, Refusal>>) -> Vec<Result<Stored, Refusal>> {
        let mut messages = Vec::new();
        let checked: Vec<_> = items.into_iter().map(|item| item?.into_message().map(|it| messages.push(it))).collect();
        let mut results = match self {
            Self::Topic(topic) => topic.send_all(messages).await.into_iter(),
            Self::Channel(channel) => channel.publish_all(messages).await.into_iter(),
        };
        let mut next = || results.next().unwrap_or(Err(Error::Stopped)).map_err(refusal);
        checked.into_iter().map(|checked| checked.and_then(|()| next())).collect()
    }
}

/// 503 promises that nothing was stored, so every outcome that is not known to be so is 504.
fn refusal(error: Error) -> Refusal {
    let (status, code) = match &error {
        Error::Op(OpError::NotSent(NotSent::NoBroker)) | Error::Call(CallError::NotSent(NotSent::NoBroker)) => {
            return Refusal::unavailable(
                "not_sent",
                "not sent: no broker could take it in time; see the gateway's log",
            );
        }
        Error::Rejected(RejectReason::BodyTooLarge(_)) => (StatusCode::PAYLOAD_TOO_LARGE, "too_large"),
        Error::Rejected(RejectReason::BacklogFull) => (StatusCode::SERVICE_UNAVAILABLE, "overloaded"),
        Error::Rejected(RejectReason::Stopping)
        | Error::Op(OpError::NotSent(_) | OpError::Refused(_) | OpError::Partitions(_))
        | Error::Call(CallError::NotSent(_) | CallError::Refused(_)) => (StatusCode::SERVICE_UNAVAILABLE, "not_sent"),
        Error::Name(_) | Error::ServiceName(_) | Error::Rejected(_) => (StatusCode::BAD_REQUEST, "bad_request"),
        Error::Call(CallError::Failed(_) | CallError::Unreadable(_)) => (StatusCode::BAD_GATEWAY, "failed"),
        Error::Call(CallError::Timeout(_)) => (StatusCode::GATEWAY_TIMEOUT, "no_answer"),
        _ => (StatusCode::GATEWAY_TIMEOUT, "ambiguous"),
    };
    Refusal::new(status, code, error.to_string())
}
