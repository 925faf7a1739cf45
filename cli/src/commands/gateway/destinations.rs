//! Sends to topics and channels, calls services, and gives each failure its HTTP status.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use flota_core::topic::TopicSpec;
use flota_tokio::{Broadcast, Client, Error, ErrorKind, Payload, Stored, Topic};
use futures_util::future::{Either, join_all};
use hyper::StatusCode;

use super::budget::Share;
use super::health::Health;
use super::item::Item;
use crate::args::GatewayArgs;
use crate::server::refusal::Refusal;

/// The client keeps the state of a topic or channel for this long after its last use.
const IN_USE: Duration = Duration::from_secs(300);
/// The shortest time between two searches for unused names.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);
/// The further memory of a message that is sent by itself instead of in one of the client's batches.
const TASK_BYTES: usize = 1_536;
/// The most that is counted for the copies of one call, so that an idle gateway takes the largest.
const MAX_COPIES_BYTES: usize = 44 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    Topic,
    Channel,
}

pub(super) struct Destinations {
    client: Client,
    health: Arc<Health>,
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

enum Destination {
    Topic(Topic),
    Channel(Broadcast),
}

impl Destinations {
    pub(super) fn new(client: &Client, args: &GatewayArgs, health: Arc<Health>) -> Self {
        let &GatewayArgs { replicas, call_timeout, max_names, .. } = args;
        let names = Mutex::new(Names { used: HashMap::new(), swept: Instant::now() });
        Self { client: client.clone(), health, replicas, call_timeout, max_names, names }
    }

    pub(super) async fn call(&self, service: &str, item: Item, share: &Share) -> Result<Payload, Refusal> {
        let (request, timeout) = item.into_call(self.call_timeout).map_err(Refusal::bad_request)?;
        // The client copies the request into its envelope, and that into a connection's buffer.
        let _copies = share.extra((2 * envelope_bytes(&request)).min(MAX_COPIES_BYTES))?;
        let reply = self.client.service(service).timeout(timeout).call_bytes(request).await;
        reply.inspect(|_| self.health.on_success()).map_err(refusal)
    }

    pub(super) async fn send(&self, kind: Kind, name: &str, item: Item) -> Result<Stored, Refusal> {
        let (message, debounce) = item.into_message().map_err(Refusal::bad_request)?;
        self.outcome(match (&*self.named(kind, name)?, debounce) {
            (Destination::Topic(topic), None) => topic.send(message).await,
            (Destination::Topic(topic), Some(quiet)) => topic.clone().debounce(quiet).send(message).await,
            (Destination::Channel(channel), None) => channel.publish(message).await,
            (Destination::Channel(_), Some(_)) => return Err(Refusal::bad_request("a channel has no debounce")),
        })
    }

    /// Sends the valid messages in order, and returns one result for each element.
    pub(super) async fn send_all(
        &self,
        kind: Kind,
        name: &str,
        items: Vec<Result<Item, String>>,
        share: &Share,
    ) -> Result<Vec<Result<Stored, Refusal>>, Refusal> {
        let destination = self.named(kind, name)?;
        // The client's batches have one debounce time for all messages.
        if items.iter().flatten().any(Item::is_debounced) {
            return each(items, share, |item| self.send(kind, name, item)).await;
        }
        let mut messages = Vec::new();
        let checked: Vec<_> =
            items.into_iter().map(|item| item?.into_message().map(|it| messages.push(it.0))).collect();
        let mut results = match &*destination {
            Destination::Topic(topic) => topic.send_all(messages).await.into_iter(),
            Destination::Channel(channel) => channel.publish_all(messages).await.into_iter(),
        };
        let mut next = || self.outcome(results.next().unwrap_or(Err(Error::Stopped)));
        Ok(checked.into_iter().map(|checked| checked.map_err(Refusal::bad_request).and_then(|()| next())).collect())
    }

    fn named(&self, kind: Kind, name: &str) -> Result<Arc<Destination>, Refusal> {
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

    fn outcome(&self, result: Result<Stored, Error>) -> Result<Stored, Refusal> {
        self.health.on_send(&result);
        result.map_err(refusal)
    }
}

/// Starts `run` for the valid items in order, and waits for all of them.
pub(super) async fn each<T, F: Future<Output = Result<T, Refusal>>>(
    items: Vec<Result<Item, String>>,
    share: &Share,
    run: impl Fn(Item) -> F,
) -> Result<Vec<Result<T, Refusal>>, Refusal> {
    share.grow(items.len() * (size_of::<F>() + TASK_BYTES))?;
    let start = |item: Result<Item, String>| match item {
        Ok(item) => Either::Left(run(item)),
        Err(why) => Either::Right(std::future::ready(Err(Refusal::bad_request(why)))),
    };
    Ok(join_all(items.into_iter().map(start)).await)
}

/// An estimate of a request's size as JSON.
fn envelope_bytes(request: &Payload) -> usize {
    let escaped = |text: &str| {
        let width = |byte| match byte {
            b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 2,
            ..b' ' => 6,
            _ => 1,
        };
        text.bytes().map(width).sum::<usize>()
    };
    let texts = request.headers().flat_map(<[&str; 2]>::from).chain(request.content_type());
    std::str::from_utf8(request.body()).map_or(request.body().len() * 4 / 3, escaped)
        + texts.map(escaped).sum::<usize>()
}

/// 503 promises that nothing was stored, so every outcome that is not known to be so is 504.
fn refusal(error: Error) -> Refusal {
    let (status, code) = match error.kind() {
        ErrorKind::NoBroker => {
            return Refusal::unavailable(
                "not_sent",
                "not sent: no broker could take it in time; see the gateway's log",
            );
        }
        ErrorKind::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "too_large"),
        ErrorKind::Overloaded => (StatusCode::SERVICE_UNAVAILABLE, "overloaded"),
        ErrorKind::InvalidName | ErrorKind::InvalidInput => (StatusCode::BAD_REQUEST, "bad_request"),
        ErrorKind::Failed | ErrorKind::InvalidReply if matches!(error, Error::Call(_)) => {
            (StatusCode::BAD_GATEWAY, "failed")
        }
        ErrorKind::NoAnswer => (StatusCode::GATEWAY_TIMEOUT, "no_answer"),
        _ if error.may_have_taken_effect() => (StatusCode::GATEWAY_TIMEOUT, "ambiguous"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "not_sent"),
    };
    Refusal::new(status, code, error.to_string())
}
