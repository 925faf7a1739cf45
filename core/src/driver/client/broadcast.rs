//! Broadcast, as an application holds it: publishing to a channel, and listening to it.

mod queue;

use alloc::vec::Vec;
use core::fmt;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;

use self::queue::Batch;
pub(crate) use self::queue::Heard;
use super::job::body_text;
use super::topic::Topic;
use super::verdict::Reject;
use super::{Client, Error};
use crate::driver::message::{Completion, Message as Order};
use crate::id::BrokerId;
use crate::name::MessageId;
use crate::op::{Listen, Stored};
use crate::output;
use crate::reply::{StreamId, Writer};
use crate::sync::Arc;
use crate::topic::{Message, TopicSpec};

/// How many messages of a channel each broker keeps, unless the publisher says otherwise.
pub const KEPT: u32 = 100_000;

/// How many messages may wait in a listener, unless it says otherwise.
const BUFFER: u32 = 1_024;

/// A channel over the whole fleet: what is published there reaches everybody who listens. Made by [`Client::broadcast`].
///
/// Each message lies in one stream on one broker, and listeners read it on every broker. There are no groups, no retries
/// and no dead letters, and nothing of a listener is on any broker, however it ends.
///
/// ```
/// # use flota_core::driver::{Client, Error};
/// # fn forget(_: &[u8]) {}
/// # async fn example(client: Client) -> Result<(), Error> {
/// let invalidated = client.broadcast("invalidated");
/// let mut news = invalidated.subscribe().await?;
/// invalidated.publish("customer-42").await?;
/// while let Some(message) = news.next().await {
///     forget(message.body());
/// }
/// # Ok(())
/// # }
/// ```
///
/// So there is nothing to ask for any of that:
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

/// What happens to a listener that does not keep up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overflow {
    /// What it has no room for stays on the brokers, and it gets that later. It misses what they have removed by then, and
    /// is told so ([`Listener::gaps`]).
    #[default]
    Block,
    /// It always gets the newest messages, and the oldest that it has not taken are dropped and counted
    /// ([`Listener::dropped`]).
    DropOldest,
}

impl Client {
    /// A channel of this name. A name that is not one is the error of the first use.
    #[must_use]
    pub fn broadcast(&self, channel: &str) -> Broadcast {
        let topic = Topic::from_spec(self.clone(), channel, TopicSpec::channel(channel, KEPT));
        Broadcast { topic, buffer: BUFFER, overflow: Overflow::default() }
    }

    /// Publishes a message to everybody who listens to the channel (see [`Broadcast::publish`]).
    ///
    /// # Errors
    ///
    /// Why it is not known to be stored.
    pub async fn publish(&self, channel: &str, message: impl Into<Message>) -> Result<Stored, Error> {
        self.broadcast(channel).publish(message).await
    }

    /// Listens to a channel (see [`Broadcast::subscribe`]).
    ///
    /// # Errors
    ///
    /// When the channel has no valid name, too many subscriptions exist, or the client was closed.
    pub async fn subscribe(&self, channel: &str) -> Result<Listener, Error> {
        self.broadcast(channel).subscribe().await
    }
}

impl Broadcast {
    /// How many of the messages published here each broker keeps for listeners that are slow or away for a moment; up to a
    /// hundred more, and at least 100. Default [`KEPT`]. It counts for what this handle publishes.
    ///
    /// A listener that is further behind than that on a broker misses messages. So it should be more than is published
    /// during the longest outage that nobody should notice, and their bodies must fit into the broker's memory.
    #[must_use]
    pub fn keep(mut self, messages: u32) -> Self {
        let name = Arc::clone(self.topic.shared_name());
        self.topic = Topic::from_spec(self.topic.client().clone(), &name, TopicSpec::channel(&name, messages));
        self
    }

    /// How many messages may wait in a listener until it is asked for them; at least 1. Default 1,024.
    #[must_use]
    pub fn buffer(mut self, messages: u32) -> Self {
        self.buffer = messages.max(1);
        self
    }

    /// What happens when more come than fit. Default: [`Overflow::Block`].
    #[must_use]
    pub fn overflow(mut self, overflow: Overflow) -> Self {
        self.overflow = overflow;
        self
    }

    /// The channel's name.
    #[must_use]
    pub fn channel(&self) -> &str {
        self.topic.name()
    }

    /// Stores a message on one broker, from where everybody who listens gets it, and says where. Messages with one key go to
    /// one broker, and are heard in their order while the fleet is steady.
    ///
    /// `message` is a [`Message`] or an owned body. For a borrowed `&str`, use [`publish_text`](Self::publish_text).
    ///
    /// It waits for a broker and for room as [`Topic::send`] does, and is placed again in the same way when an answer is
    /// lost; listeners get it once nevertheless.
    ///
    /// # Errors
    ///
    /// Why it is not known to be stored. A message with a delay or an expiry is refused.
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

    /// Publishes many messages, in order, and says of each, in order, what came of it (see [`Topic::send_all`]).
    pub async fn publish_all<I>(&self, messages: I) -> Vec<Result<Stored, Error>>
    where
        I: IntoIterator,
        I::Item: Into<Message>,
    {
        self.topic.send_all(messages).await
    }

    /// Listens. Once this has returned, every message that is published is heard, once, in the order of its broker: also
    /// after connections were lost, and on brokers that join or are discovered later. Of those, some messages may come that
    /// had been published up to a second before.
    ///
    /// What a broker removes ([`keep`](Self::keep)) or loses before it was read is missed. Each time that is said by
    /// [`Listener::gaps`] and as an event ([`Client::events`]).
    ///
    /// # Errors
    ///
    /// When the channel has no valid name, too many subscriptions exist, or the client was closed.
    pub async fn subscribe(&self) -> Result<Listener, Error> {
        let (drops, most) = match self.overflow {
            Overflow::Block => (false, Some(self.buffer)),
            Overflow::DropOldest => (true, None),
        };
        let listen = Listen { channel: self.topic.spec()?, most };
        let heard = Heard::new(self.buffer, drops);
        let channel = Arc::clone(self.topic.shared_name());
        // Made before the answer: whoever stops waiting for it listens no more.
        let listener = Listener { client: self.topic.client().clone(), channel, heard, batch: None };
        let heard = Arc::clone(&listener.heard);
        let order = |ticket| Order::Listen { listen, heard, ticket };
        match listener.client.inbox().push_with_ticket(order).await {
            Ok(Completion::Subscribed) => Ok(listener),
            Ok(Completion::Rejected(why)) => Err(Error::Rejected(why)),
            _ => Err(Error::Stopped),
        }
    }
}

/// The messages of a channel, from the moment of [`Broadcast::subscribe`] on: a [`Stream`], or a loop around
/// [`next`](Self::next). It ends when the client is closed; dropped, it leaves nothing behind.
#[must_use = "dropped, it does not listen"]
pub struct Listener {
    client: Client,
    channel: Arc<str>,
    heard: Arc<Heard>,
    /// What is being handed out.
    batch: Option<Batch>,
}

impl Listener {
    /// The next message; `None` when the client was closed.
    pub async fn next(&mut self) -> Option<Published> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// How many messages it is behind: those that wait here, and those on brokers that are known to be unread. Before
    /// Redis 7.0 brokers do not count them, and 1 stands for any number there.
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.heard.lag().saturating_add(self.batch.as_ref().map_or(0, |batch| u64::from(batch.left())))
    }

    /// How many messages were dropped because it did not keep up ([`Overflow::DropOldest`]).
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.heard.dropped()
    }

    /// How often messages were removed or lost by a broker before they had been read, or may have been. An event says each
    /// time on which broker, where and how many ([`Client::events`]). Who keeps a copy of something by what it hears should
    /// make it anew then.
    #[must_use]
    pub fn gaps(&self) -> u64 {
        self.heard.gaps()
    }
}

impl Stream for Listener {
    type Item = Published;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Published>> {
        loop {
            if let Some((of, index)) = self.batch.as_mut().and_then(Batch::next) {
                let channel = Arc::clone(&self.channel);
                return Poll::Ready(Some(Published { of, index, channel }));
            }
            let used = self.batch.take().map_or(0, |batch| batch.len());
            let (next, taken) = self.heard.poll_batch(cx, used);
            if let Some((listener, messages)) = taken {
                // A driver that is gone reads nothing more.
                let _ = self.client.inbox().push(Order::Taken { listener, messages });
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
        // A driver that is gone reads nothing more.
        let _ = self.client.inbox().push(Order::Unlisten(Arc::clone(&self.heard)));
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener").field("channel", &self.channel).field("lag", &self.lag()).finish_non_exhaustive()
    }
}

/// A message that was published to a channel.
///
/// It keeps the whole batch it came in in memory: see [`into_owned`](Self::into_owned).
#[derive(Clone)]
pub struct Published {
    of: Arc<output::Heard>,
    index: usize,
    channel: Arc<str>,
}

impl Published {
    /// The body. If another program stored the entry without a `payload` field, the body is a JSON object of all its fields,
    /// such as `{"order_id":"91204","total":"4900"}`; [`fields`](Self::fields) returns their exact bytes.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        self.of.batch.body(self.index, Writer::Sender)
    }

    /// Returns the body as a string.
    ///
    /// # Errors
    ///
    /// A [`Reject`] if the body is not UTF-8. Here it is an ordinary error: channels have no dead letters.
    pub fn text(&self) -> Result<&str, Reject> {
        body_text(self.body())
    }

    /// The body as a buffer that can be kept. It keeps the whole batch in memory.
    #[must_use]
    pub fn body_bytes(&self) -> Bytes {
        self.of.batch.body_bytes(self.index, Writer::Sender)
    }

    /// The message id as it was published. Empty when the entry has none.
    #[must_use]
    pub fn id(&self) -> &str {
        self.field(b"id").and_then(|id| core::str::from_utf8(id).ok()).unwrap_or_default()
    }

    /// The message id, when it is the UUID that Flota gives.
    #[must_use]
    pub fn message_id(&self) -> Option<MessageId> {
        MessageId::parse(self.id())
    }

    /// The message key, if it was published with one.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        self.field(b"key")
    }

    /// Returns the message key as a string, or `None` if there is no key or it is not UTF-8.
    #[must_use]
    pub fn key_str(&self) -> Option<&str> {
        self.key().and_then(|key| core::str::from_utf8(key).ok())
    }

    /// Names and values of the headers, in the order they were published. Those whose name is not UTF-8 are left out.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.of.batch.headers(self.index)
    }

    /// The value of the first header of that name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers().find(|(is, _)| *is == name).map(|(_, value)| value)
    }

    /// Returns the value of the first header with this name, or `None` if there is none or it is not UTF-8.
    #[must_use]
    pub fn header_str(&self, name: &str) -> Option<&str> {
        self.header(name).and_then(|value| core::str::from_utf8(value).ok())
    }

    /// The channel it was published to.
    #[must_use]
    pub fn channel(&self) -> &str {
        &self.channel
    }

    /// The broker it lies on; [`Client::fleet`] knows its address.
    #[must_use]
    pub fn broker(&self) -> BrokerId {
        self.of.broker
    }

    /// The stream entry, unique only together with the broker.
    #[must_use]
    pub fn entry(&self) -> StreamId {
        self.of.batch.id(self.index)
    }

    /// The names and values of the stream entry as its sender wrote them, in order.
    pub fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.of.batch.sent_fields(self.index, Writer::Sender).into_iter()
    }

    /// The value of a field of the entry by its name on the wire, also of one that Flota does not know.
    #[must_use]
    pub fn field(&self, name: &[u8]) -> Option<&[u8]> {
        self.of.batch.field(self.index, name)
    }

    /// The same message with a copy of its own of body, key and headers, so that the rest of its batch can be freed.
    #[must_use]
    pub fn into_owned(self) -> Self {
        let batch = Arc::new(self.of.batch.single(self.index));
        let of = output::Heard { batch, first: 0, count: 1, ..(*self.of).clone() };
        Self { of: Arc::new(of), index: 0, channel: self.channel }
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
