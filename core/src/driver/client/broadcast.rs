//! Broadcast: publishing to a channel and subscribing to it.

use alloc::vec::Vec;
use core::fmt;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;

use super::job::body_text;
use super::sends::Sends;
use super::topic::Topic;
use super::verdict::Reject;
use super::{Client, Error};
use crate::driver::message::{Completion, HeardBatch, ListenerQueue, ToDriver};
use crate::id::BrokerId;
use crate::name::MessageId;
use crate::op::{Listen, Stored};
use crate::output;
use crate::reply::{StreamId, Writer};
use crate::sync::Arc;
use crate::topic::{Message, TopicSpec, Trace};

/// The default number of messages that each broker keeps per channel; see [`Broadcast::keep`].
pub const KEPT: u32 = 100_000;

/// The default size of a listener's buffer, in messages.
const BUFFER: u32 = 1_024;

/// A broadcast channel: every subscriber receives every message. Created by [`Client::broadcast`], and cheap to clone.
///
/// Each message is stored in a Redis stream on one broker, and listeners read all brokers. Unlike with Redis Pub/Sub, a
/// listener catches up after a lost connection and is not disconnected for being slow. Listeners keep no state on the
/// brokers.
///
/// ```
/// # use flota_core::driver::{Client, Error};
/// # fn evict(_: &[u8]) {}
/// # async fn example(client: Client) -> Result<(), Error> {
/// let invalidated = client.broadcast("invalidated");
/// let mut listener = invalidated.subscribe().await?;
/// invalidated.publish("customer-42").await?;
/// while let Some(message) = listener.next().await {
///     evict(message.body());
/// }
/// # Ok(())
/// # }
/// ```
///
/// A channel has no consumer groups, retries or dead letters. Use a [`Topic`] for those.
///
/// ```compile_fail,E0599
/// # fn example(client: flota_core::driver::Client) {
/// client.broadcast("invalidated").group("billing");
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Broadcast {
    topic: Topic,
    buffer: u32,
    overflow: Overflow,
}

/// What happens when a listener's [buffer](Broadcast::buffer) is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overflow {
    /// Pause reading for this listener. Unread messages stay on the brokers, and other listeners are not delayed.
    /// Messages that the brokers trim meanwhile are missed; see [`Listener::gaps`].
    #[default]
    Block,
    /// Keep reading, and drop the oldest buffered messages. [`Listener::dropped`] counts them.
    DropOldest,
}

impl Client {
    /// Returns a handle to a broadcast channel. Names follow the rules for [topics](Self::topic); with an invalid name,
    /// operations fail with [`Error::Name`].
    #[must_use]
    pub fn broadcast(&self, channel: &str) -> Broadcast {
        let topic = Topic::from_spec(self.clone(), channel, TopicSpec::channel(channel, KEPT));
        Broadcast { topic, buffer: BUFFER, overflow: Overflow::default() }
    }

    /// Publishes a message to a channel. This is shorthand for [`Broadcast::publish`] with default settings.
    ///
    /// For a borrowed `&str`, pass [`Message::text`].
    ///
    /// # Errors
    ///
    /// As for [`Broadcast::publish`].
    pub async fn publish(&self, channel: &str, message: impl Into<Message>) -> Result<Stored, Error> {
        self.broadcast(channel).publish(message).await
    }

    /// Subscribes to a channel. This is shorthand for [`Broadcast::subscribe`] with default settings.
    ///
    /// # Errors
    ///
    /// As for [`Broadcast::subscribe`].
    pub async fn subscribe(&self, channel: &str) -> Result<Listener, Error> {
        self.broadcast(channel).subscribe().await
    }
}

impl Broadcast {
    /// Sets how many messages each broker keeps for slow or disconnected listeners. Default: [`KEPT`] (100,000).
    ///
    /// The minimum is 100, and a broker may keep up to 100 extra. The limit is applied when this handle publishes.
    ///
    /// A listener that falls further behind on a broker misses messages. Choose more than you publish during the
    /// longest outage that listeners should survive, but no more than fits in the broker's memory.
    #[must_use]
    pub fn keep(mut self, messages: u32) -> Self {
        let name = Arc::clone(self.topic.shared_name());
        self.topic = Topic::from_spec(self.topic.client().clone(), &name, TopicSpec::channel(&name, messages));
        self
    }

    /// Sets how many messages a listener buffers, at least 1. Default: 1,024.
    #[must_use]
    pub fn buffer(mut self, messages: u32) -> Self {
        self.buffer = messages.max(1);
        self
    }

    /// Sets what happens when a listener's buffer is full. Default: [`Overflow::Block`].
    #[must_use]
    pub fn overflow(mut self, overflow: Overflow) -> Self {
        self.overflow = overflow;
        self
    }

    /// Returns the channel's name.
    #[must_use]
    pub fn channel(&self) -> &str {
        self.topic.name()
    }

    /// Publishes a message to all subscribers, and waits until a broker has stored it.
    ///
    /// `message` is a [`Message`] or an owned body. For a borrowed `&str`, use [`publish_text`](Self::publish_text).
    /// Messages with the same key go to the same broker, and arrive in order while the fleet is stable.
    ///
    /// Like [`Topic::send`], this waits for a broker and for backlog capacity, and sends the message again if the reply
    /// is lost. Listeners discard the duplicate.
    ///
    /// # Errors
    ///
    /// As for [`Topic::send`]. A message with a delay or an expiry is refused.
    pub async fn publish(&self, message: impl Into<Message>) -> Result<Stored, Error> {
        self.topic.send(message).await
    }

    /// Publishes a copy of `body`. To add a key or headers, pass [`Message::text`] to [`publish`](Self::publish).
    ///
    /// # Errors
    ///
    /// As for [`publish`](Self::publish).
    pub async fn publish_text(&self, body: &str) -> Result<Stored, Error> {
        self.topic.send_text(body).await
    }

    /// Publishes the messages in order, and returns their results in the same order; see [`Topic::send_all`]. Up to 256
    /// messages per ready broker are unconfirmed at a time.
    pub async fn publish_all<I>(&self, messages: I) -> Vec<Result<Stored, Error>>
    where
        I: IntoIterator,
        I::Item: Into<Message>,
    {
        self.topic.send_all(messages).await
    }

    /// Publishes a stream of tagged messages in order, and returns each result as soon as it is known; see
    /// [`Topic::send_stream`].
    pub fn publish_stream<'a, T, M: Into<Message>>(
        &self,
        messages: impl Stream<Item = (T, M)> + Send + 'a,
    ) -> Sends<'a, T> {
        self.topic.send_stream(messages)
    }

    /// Subscribes to the channel.
    ///
    /// The listener receives each message published after this returns, once and in the order of its broker. This also
    /// holds across reconnects and for brokers that join or are discovered later. From such a broker, the listener may
    /// also receive messages published up to 1 s before it subscribed.
    ///
    /// The listener misses messages that a broker [trims](Self::keep) or loses before they are read. [`Listener::gaps`]
    /// and [`Client::events`] report each such gap.
    ///
    /// The listener's start is a time on each broker's clock, so a step of that clock has these effects:
    ///
    /// - Messages can be missed without a gap if the clock jumps forward between this call and the first connection to
    ///   the broker, or if the broker loses all its data and then runs with a clock that is behind.
    /// - After the clock is set back by up to 5 minutes, a new listener can receive up to 5 minutes of old messages.
    ///   After a larger step, it can report a gap instead.
    ///
    /// # Errors
    ///
    /// If the channel name is invalid, the client has too many subscriptions, or the client is closed.
    pub async fn subscribe(&self) -> Result<Listener, Error> {
        let (drop_oldest, most) = match self.overflow {
            Overflow::Block => (false, Some(self.buffer)),
            Overflow::DropOldest => (true, None),
        };
        let listen = Listen { channel: self.topic.spec()?, most };
        let queue = ListenerQueue::new(self.buffer, drop_oldest);
        let channel = Arc::clone(self.topic.shared_name());
        // The listener exists before the driver replies, so that a cancelled caller drops it and unsubscribes.
        let listener = Listener { client: self.topic.client().clone(), channel, queue, batch: None };
        let heard = Arc::clone(&listener.queue);
        let request = |ticket| ToDriver::Listen { listen, heard, ticket };
        match listener.client.inbox().push_with_ticket(request).await {
            Ok(Completion::Subscribed) => Ok(listener),
            Ok(Completion::Rejected(why)) => Err(Error::Rejected(why)),
            _ => Err(Error::Stopped),
        }
    }
}

/// A [`Stream`] of the messages published to a channel. Created by [`Broadcast::subscribe`].
///
/// The stream ends when the client is closed. Dropping it unsubscribes and leaves nothing on the brokers.
#[must_use = "dropping a listener unsubscribes"]
pub struct Listener {
    client: Client,
    channel: Arc<str>,
    queue: Arc<ListenerQueue>,
    /// The batch that is being delivered.
    batch: Option<HeardBatch>,
}

impl Listener {
    /// Waits for the next message. Returns `None` when the client is closed.
    pub async fn next(&mut self) -> Option<Published> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Returns how many messages the listener is behind: those in its buffer, plus those known to be unread on the
    /// brokers. Before Redis 7.0, brokers do not count unread messages, so any number of them counts as 1.
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.queue.lag().saturating_add(self.batch.as_ref().map_or(0, |batch| u64::from(batch.remaining())))
    }

    /// Returns how many messages [`Overflow::DropOldest`] has dropped.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.queue.dropped()
    }

    /// Returns how many times the listener missed, or may have missed, messages that a broker trimmed or lost.
    ///
    /// If you maintain a cache from this channel, rebuild it when this number increases. [`Client::events`] reports the
    /// broker, position and size of each gap.
    ///
    /// If a broker loses data before it is read, the gap is reported as possible rather than certain. Before Redis 7.0,
    /// a gap has no size.
    #[must_use]
    pub fn gaps(&self) -> u64 {
        self.queue.gaps()
    }
}

impl Stream for Listener {
    type Item = Published;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Published>> {
        loop {
            if let Some((read, index)) = self.batch.as_mut().and_then(HeardBatch::next) {
                let channel = Arc::clone(&self.channel);
                return Poll::Ready(Some(Published { read, index, channel }));
            }
            let used = self.batch.take().map_or(0, |batch| batch.len());
            let (next, taken) = self.queue.poll_batch(cx, used);
            if let Some((listener, messages)) = taken {
                // If the driver has stopped, it needs no more credit.
                let _ = self.client.inbox().push(ToDriver::Taken { listener, messages });
            }
            match ready!(next) {
                Some(batch) => self.batch = Some(batch),
                None => return Poll::Ready(None),
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // If the driver has stopped, the subscription has already ended.
        let _ = self.client.inbox().push(ToDriver::Unlisten(Arc::clone(&self.queue)));
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener").field("channel", &self.channel).field("lag", &self.lag()).finish_non_exhaustive()
    }
}

/// A message received from a broadcast channel.
///
/// It shares its buffer with the other messages of the same read; see [`into_owned`](Self::into_owned).
#[derive(Clone)]
pub struct Published {
    read: Arc<output::Heard>,
    index: usize,
    channel: Arc<str>,
}

impl Published {
    /// Returns the body.
    ///
    /// If another program stored the entry without a `payload` field, the body is a JSON object of all its fields, such
    /// as `{"order_id":"91204","total":"4900"}`; [`fields`](Self::fields) returns their exact bytes.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        self.read.batch.body(self.index, Writer::Sender)
    }

    /// Returns the body as a string.
    ///
    /// # Errors
    ///
    /// A [`Reject`] if the body is not UTF-8. Here it is an ordinary error: channels have no dead letters.
    pub fn text(&self) -> Result<&str, Reject> {
        body_text(self.body())
    }

    /// Returns the body as [`Bytes`] that can outlive the message. They keep the buffer of the whole read in memory.
    #[must_use]
    pub fn body_bytes(&self) -> Bytes {
        self.read.batch.body_bytes(self.index, Writer::Sender)
    }

    /// Returns the message id. Empty if the entry has no id.
    #[must_use]
    pub fn id(&self) -> &str {
        self.field(b"id").and_then(|id| core::str::from_utf8(id).ok()).unwrap_or_default()
    }

    /// Returns the message id as a UUID, or `None` if another program sent an id in a different format.
    #[must_use]
    pub fn message_id(&self) -> Option<MessageId> {
        MessageId::parse(self.id())
    }

    /// Returns the message key, if it has one.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        self.field(b"key")
    }

    /// Returns the message key as a string, or `None` if there is no key or it is not UTF-8.
    #[must_use]
    pub fn key_str(&self) -> Option<&str> {
        self.key().and_then(|key| core::str::from_utf8(key).ok())
    }

    /// Iterates over the headers' names and values in the order they were published. Skips names that are not UTF-8.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.read.batch.headers(self.index)
    }

    /// Returns the value of the first header with this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers().find(|(is, _)| *is == name).map(|(_, value)| value)
    }

    /// Returns the value of the first header with this name, or `None` if there is none or it is not UTF-8.
    #[must_use]
    pub fn header_str(&self, name: &str) -> Option<&str> {
        self.header(name).and_then(|value| core::str::from_utf8(value).ok())
    }

    /// Returns the W3C trace context, if the publisher set one.
    #[must_use]
    pub fn trace(&self) -> Option<Trace> {
        Trace::among(self.headers())
    }

    /// Returns the channel's name.
    #[must_use]
    pub fn channel(&self) -> &str {
        &self.channel
    }

    /// Returns the broker that stores the message. [`Client::fleet`] has its address.
    #[must_use]
    pub fn broker(&self) -> BrokerId {
        self.read.broker
    }

    /// Returns the Redis stream entry id. It is unique only within one broker.
    #[must_use]
    pub fn entry(&self) -> StreamId {
        self.read.batch.id(self.index)
    }

    /// Iterates over the stream entry's field names and values as the publisher wrote them.
    pub fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.read.batch.sent_fields(self.index, Writer::Sender).into_iter()
    }

    /// Returns the value of a stream entry field, including one that Flota does not use.
    #[must_use]
    pub fn field(&self, name: &[u8]) -> Option<&[u8]> {
        self.read.batch.field(self.index, name)
    }

    /// Copies the message into its own buffer, so that the buffer of the whole read can be freed.
    #[must_use]
    pub fn into_owned(self) -> Self {
        let batch = Arc::new(self.read.batch.single(self.index));
        let read = output::Heard { batch, first: 0, count: 1, ..(*self.read).clone() };
        Self { read: Arc::new(read), index: 0, channel: self.channel }
    }
}

impl fmt::Debug for Published {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Published")
            .field("id", &self.id())
            .field("entry", &self.entry())
            .field("channel", &self.channel())
            .field("body_bytes", &self.body().len())
            .finish_non_exhaustive()
    }
}
