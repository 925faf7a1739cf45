//! Sending to topics and channels, within a limit on the memory of unfinished sends.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use flota_tokio::config::Limits;
use flota_tokio::topic::TopicSpec;
use flota_tokio::{Broadcast, Error, ErrorKind, Message, MessageId, Stored, Topic};
use serde::{Serialize, Serializer};

use crate::bridge::Command;
use crate::losses::Losses;
use crate::options::{Fields, sending};
use crate::shared::Shared;
use crate::{Bridge, Failure, Token};

/// The memory of an unfinished send apart from its message, here and in the host.
const OVERHEAD_BYTES: u64 = 1_024;
const PENDING_BYTES: u64 = 256 << 20;
/// A closing client polls its backlog, so that sends need not announce their end.
const POLL: Duration = Duration::from_millis(2);

/// A topic, an existing stream, a task or a broadcast channel.
pub struct Destination(Arc<Target>);

enum Target {
    Topic(Topic),
    Channel(Broadcast),
    /// The topic of a set, for one task. Its unique names get its name as a prefix if it `has_own_names`.
    Task {
        topic: Topic,
        name: Box<str>,
        has_own_names: bool,
    },
}

impl Target {
    async fn send(&self, message: Message) -> Result<Stored, Error> {
        match self {
            Self::Topic(topic) | Self::Task { topic, .. } => topic.send(message).await,
            Self::Channel(channel) => channel.publish(message).await,
        }
    }
}

impl Destination {
    pub(crate) fn of_topic(topic: Topic) -> Self {
        Self(Arc::new(Target::Topic(topic)))
    }

    pub(crate) fn of_task(topic: Topic, name: &str, has_own_names: bool) -> Self {
        Self(Arc::new(Target::Task { topic, name: name.into(), has_own_names }))
    }

    pub(crate) fn topic(&self) -> Result<&Topic, Failure> {
        if let Target::Topic(topic) = &*self.0 { Ok(topic) } else { Err(Failure::invalid("expected a topic")) }
    }

    pub(crate) fn channel(&self) -> Result<&Broadcast, Failure> {
        if let Target::Channel(channel) = &*self.0 { Ok(channel) } else { Err(Failure::invalid("expected a channel")) }
    }
}

impl Bridge {
    /// Describes a topic.
    pub fn topic(&self, name: &str, options: &str) -> Result<Destination, Failure> {
        let topic = self.shared.client.topic(sending::name(name)?);
        self.destination(options, |fields| sending::topic(fields, topic).map(Target::Topic))
    }

    /// Describes the existing stream of another program.
    pub fn stream(&self, key: &str, options: &str) -> Result<Destination, Failure> {
        TopicSpec::adopted(key).map_err(|error| Failure::new(ErrorKind::InvalidName, error))?;
        self.destination(options, |fields| sending::stream(fields, self.shared.client.stream(key)).map(Target::Topic))
    }

    /// Describes a broadcast channel.
    pub fn channel(&self, name: &str, options: &str) -> Result<Destination, Failure> {
        let channel = self.shared.client.broadcast(sending::name(name)?);
        self.destination(options, |fields| sending::channel(fields, channel).map(Target::Channel))
    }

    /// Sends a message. Resolves to its id.
    pub fn send(&self, to: &Destination, body: Bytes, options: &str) -> Result<Token, Failure> {
        let (message, target) = (self.message(to, body, options)?, Arc::clone(&to.0));
        let (token, room) = (self.shared.token(), self.reserve(std::iter::once(message.len()))?);
        self.stage(Command::Send(token, Outgoing { target, message, room }))?;
        Ok(token)
    }

    /// Like [`send`](Self::send), for a thread that polls the future itself, which is faster than an event.
    /// If the future is dropped, the message may be stored, and no exit waits for it.
    pub async fn send_directly(&self, to: &Destination, body: Bytes, options: &str) -> Result<MessageId, Failure> {
        let message = self.message(to, body, options)?;
        let _room = self.reserve(std::iter::once(message.len()))?;
        self.check_open()?;
        let mut send = pin!(to.0.send(message));
        let result = poll_fn(|cx| self.shared.then_write(|| send.as_mut().poll(cx))).await;
        result.map(|stored| stored.id).map_err(|error| self.shared.failure(&error))
    }

    /// Sends bodies with their options in order, or none if an option is invalid. Resolves to an id or a failure for each.
    /// An [abort](Self::abort) drops the messages that are not on their way yet.
    pub fn send_all<'a>(
        &self,
        to: &Destination,
        messages: impl Iterator<Item = (Bytes, &'a str)>,
    ) -> Result<Token, Failure> {
        let messages =
            messages.map(|(body, options)| self.message(to, body, options)).collect::<Result<Vec<_>, _>>()?;
        let (mut room, target) = (self.reserve(messages.iter().map(Message::len))?, Arc::clone(&to.0));
        self.query(async move |_| {
            room.unfinished = messages.len();
            let results = match &*target {
                Target::Topic(topic) | Target::Task { topic, .. } => topic.send_all(messages).await,
                Target::Channel(channel) => channel.publish_all(messages).await,
            };
            let results = results.into_iter().map(|result| room.finish(result).unwrap_or_else(Sent::Failed));
            Ok((results.collect::<Vec<_>>(), Bytes::new()))
        })
    }

    /// One request counts as at most half of the limit, so that a large batch fits and leaves room for other senders.
    fn reserve(&self, sizes: impl Iterator<Item = usize>) -> Result<Room, Failure> {
        let Backlog { bytes: used, requests, max_bytes, .. } = &self.shared.backlog;
        if used.load(Ordering::Relaxed) >= *max_bytes {
            let option = self.shared.dialect.spell("pending_bytes");
            let message =
                format!("not sent: unfinished sends fill {max_bytes} bytes (option {option}); await them first");
            return Err(Failure::new(ErrorKind::Overloaded, message));
        }
        let bytes = sizes.map(|size| size as u64 + OVERHEAD_BYTES).sum::<u64>().min(max_bytes.div_ceil(2));
        used.fetch_add(bytes, Ordering::Relaxed);
        requests.fetch_add(1, Ordering::Relaxed);
        Ok(Room { shared: Arc::clone(&self.shared), bytes, unfinished: 0 })
    }

    fn destination(
        &self,
        options: &str,
        read: impl FnOnce(&mut Fields) -> Result<Target, Failure>,
    ) -> Result<Destination, Failure> {
        Fields::read(self.shared.dialect, options, |fields| {
            sending::content_type(fields)?;
            Ok(Destination(Arc::new(read(fields)?)))
        })
    }

    fn message(&self, to: &Destination, body: Bytes, options: &str) -> Result<Message, Failure> {
        let message = Message::new(body);
        let message = match options {
            "" => message,
            _ => Fields::read(self.shared.dialect, options, |fields| match &*to.0 {
                Target::Channel(_) => sending::labels(fields, message),
                Target::Task { name, has_own_names: true, .. } => sending::message(fields, message, Some(name)),
                _ => sending::message(fields, message, None),
            })?,
        };
        Ok(if let Target::Task { name, .. } = &*to.0 { message.of_task(name) } else { message })
    }
}

/// A single send, with the bytes that it has reserved.
pub(crate) struct Outgoing {
    target: Arc<Target>,
    message: Message,
    room: Room,
}

impl Outgoing {
    pub(crate) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.room.shared)
    }

    pub(crate) async fn send(mut self) -> Result<(impl Serialize, Bytes), Failure> {
        self.room.unfinished = 1;
        let result = self.target.send(self.message).await;
        Ok((self.room.finish(result)?, Bytes::new()))
    }
}

enum Sent {
    Stored(Stored),
    Failed(Failure),
}

impl Serialize for Sent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Stored(stored) => serializer.collect_str(&stored.id),
            Self::Failed(failure) => failure.serialize(serializer),
        }
    }
}

/// The size of the unfinished sends. The client lets any number wait for room, because a Rust task that waits sends no more.
/// A host can ignore its promises.
pub(crate) struct Backlog {
    bytes: AtomicU64,
    requests: AtomicU64,
    max_bytes: u64,
    /// Up to this size, the client has room for every send.
    accepted_bytes: u64,
}

impl Backlog {
    pub(crate) fn new(limits: &Limits, max_bytes: Option<u64>) -> Self {
        Self {
            bytes: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            max_bytes: max_bytes.unwrap_or(PENDING_BYTES),
            accepted_bytes: limits.backlog_bytes.min(u64::from(limits.backlog_ops) * OVERHEAD_BYTES) / 2,
        }
    }

    /// The number of unfinished single and bulk sends.
    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// Waits until no send waits for room in the client.
    pub(crate) async fn accepted(&self) {
        self.shrunk_to(self.accepted_bytes).await;
    }

    pub(crate) async fn emptied(&self) {
        self.shrunk_to(0).await;
    }

    fn free(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.requests.fetch_sub(1, Ordering::Relaxed);
    }

    async fn shrunk_to(&self, bytes: u64) {
        while self.bytes.load(Ordering::Relaxed) > bytes {
            tokio::time::sleep(POLL).await;
        }
    }
}

/// A request's share of the [`Backlog`].
struct Room {
    shared: Arc<Shared>,
    bytes: u64,
    /// The sends that have begun and have no result.
    unfinished: usize,
}

impl Room {
    fn finish(&mut self, result: Result<Stored, Error>) -> Result<Sent, Failure> {
        self.unfinished -= 1;
        let result = result.map(Sent::Stored).map_err(|error| self.shared.failure(&error));
        result.inspect_err(|failure| self.shared.events.note(Losses::failed(1, failure.message())))
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        if self.unfinished > 0 {
            self.shared.events.note(Losses::failed(self.unfinished, "no broker has confirmed it in time"));
        }
        self.shared.backlog.free(self.bytes);
    }
}
