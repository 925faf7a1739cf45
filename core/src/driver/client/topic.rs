//! The topic handle, and sending.

use alloc::vec::Vec;
use core::time::Duration;

use futures_core::Stream;

use super::group::Group;
use super::sends::Sends;
use super::{Client, Error, stored};
use crate::key::is_adopted;
use crate::op::{Op, Retention, Send, Stored};
use crate::send::Policy;
use crate::sync::Arc;
use crate::topic::{BadName, Message, TopicSpec};

/// A work queue that spans the fleet. Created by [`Client::topic`], and cheap to clone.
///
/// Each message is stored in a Redis stream on one broker. Every consumer [group](Self::group) receives every message
/// at least once.
///
/// ```
/// # use flota_core::driver::{Client, Error};
/// # use flota_core::topic::Message;
/// # async fn example(client: Client) -> Result<(), Error> {
/// let orders = client.topic("orders").partitions(8);
/// let stored = orders.send(Message::new("4 apples").key("customer-42").header("source", "shop")).await?;
/// println!("{} is stored on broker {:?}", stored.id, stored.broker);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Topic {
    client: Client,
    name: Arc<str>,
    spec: Result<Arc<TopicSpec>, BadName>,
    policy: Policy,
    wait: Option<Duration>,
}

impl Client {
    /// Returns a handle to the topic `name`. The topic is created on first use.
    ///
    /// A name has 1 to 100 characters from `A-Z a-z 0-9 . _ -`. With an invalid name, operations fail with
    /// [`Error::Name`].
    #[must_use]
    pub fn topic(&self, name: &str) -> Topic {
        Topic::from_spec(self.clone(), name, TopicSpec::following(name))
    }

    /// Returns a handle for consuming the existing stream `key`, which another program writes, on every broker.
    ///
    /// A [group](Topic::group) that exists on the stream keeps its position, its pending entries and its other workers.
    /// The body of a job is a JSON object of the entry's fields, or [one field](Topic::body_field). The stream is not
    /// trimmed unless you set a [retention](Topic::retention), and a broker that lacks it gets an empty one.
    ///
    /// The key is exact, also in a namespace. Admin calls take the handle's [name](Topic::name), such as `@orders`.
    /// Sends fail with [`Error::Name`], and so does every operation if the key is [invalid](TopicSpec::adopted).
    ///
    /// ```
    /// # use flota_core::driver::{Client, Error, HandlerResult, Job};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// async fn bill(job: Job) -> HandlerResult {
    ///     println!("{}", job.text()?); // {"order_id":"91204"}
    ///     Ok(())
    /// }
    /// client.stream("orders").group("workers").run(bill).await
    /// # }
    /// ```
    #[must_use]
    pub fn stream(&self, key: &str) -> Topic {
        let spec = TopicSpec::adopted(key);
        Topic::from_spec(self.clone(), spec.as_ref().map_or(key, |spec| spec.name()), spec.clone())
    }
}

impl Topic {
    pub(super) fn from_spec(client: Client, name: &str, spec: Result<Arc<TopicSpec>, BadName>) -> Self {
        Self { client, name: name.into(), spec, policy: Policy::default(), wait: None }
    }

    /// Sets the number of partitions on each broker, from 1 to 1,000. Messages with the same key go to the same
    /// partition.
    ///
    /// The first service that specifies a count sets it. After that, only an administrator can increase it, and it
    /// never shrinks. Sends that specify a conflicting count fail with
    /// [`OpError::Partitions`](crate::op::OpError::Partitions). Default: the topic's existing count, or 1 if it has
    /// none.
    ///
    /// After an administrator has grown the topic, producers and consumers follow within 10 s plus the group's
    /// [`claim_period`](Group::claim_period), even if they still specify the old count. They also apply the change to
    /// brokers that were unavailable.
    #[must_use]
    pub fn partitions(mut self, partitions: u32) -> Self {
        self.spec = self.spec.and_then(|spec| spec.with_partitions(partitions));
        self
    }

    /// Sets which messages the brokers keep. The policy applies to every user of the topic.
    ///
    /// If services disagree, the policy that keeps more wins. `flota topic retain` overrides them. Default: the topic's
    /// existing policy, or [`Retention::acked`].
    #[must_use]
    pub fn retention(mut self, retention: Retention) -> Self {
        self.spec = self.spec.map(|spec| spec.retaining(retention));
        self
    }

    /// Names the field that is the body in the entries of an [existing stream](Client::stream). Handlers get its bytes
    /// unchanged, and [`Job::fields`](crate::driver::Job::fields) still has all fields. Default: a JSON object of all fields.
    ///
    /// An entry without the field becomes a dead letter, with the warning `body_unreadable`. Retries and dead letters keep
    /// all fields. In a topic, this applies to the entries that have no field `payload`.
    #[must_use]
    pub fn body_field(mut self, name: &str) -> Self {
        self.spec = self.spec.map(|spec| spec.with_body_field(name));
        self
    }

    /// Makes each send through this handle wait until `replicas` replicas of its broker have received the message.
    /// Default: 0, which waits only for the primary.
    ///
    /// The client confirms each batch of sends with one `WAIT`. It uses a separate connection for each broker and replica
    /// count, so plain sends, acknowledgements and leases never wait for a replica.
    ///
    /// A confirmed message is in the memory of the primary and of that many replicas. It survives the loss of the primary
    /// if one of those replicas is promoted. `WAIT` does not wait for a disk.
    ///
    /// # Missing replicas
    ///
    /// The client checks the replicas before the first write on a connection. If that check fails, or a `WAIT` times out
    /// after 1 s, the broker gets no more replicated sends until its replicas have caught up, and the client reports
    /// the diagnostic `replicas_missing`. Messages without a key go to other brokers, and messages with a key wait for
    /// theirs.
    ///
    /// | The message was | Result |
    /// | --- | --- |
    /// | not written | It waits for a broker with enough replicas. After the [wait time](Self::wait), it fails with [`OpError::NotSent`]. |
    /// | written, with [`Policy::AtMostOnce`] | It fails with [`OpError::Ambiguous`] when `WAIT` times out. |
    /// | written, with [`Policy::AtLeastOnce`] | The client repeats `WAIT`. If the message has no key, the client also sends it to another broker, with the same id. The first confirmation counts. After the wait time, the send fails with [`OpError::Ambiguous`]. |
    ///
    /// A pending `WAIT` is not interrupted, so a send can outlast its wait time by about a second. A lost connection
    /// follows the [policy](Self::policy), as for a plain send. If a broker forbids or lacks `WAIT`, the sends that go
    /// there fail with [`OpError::Refused`].
    ///
    /// # Limits
    ///
    /// - Consumers can receive a message before it is confirmed, and even if its send fails as ambiguous.
    /// - Only the send is confirmed, which for a delayed message is the write that schedules it. Later writes rely on
    ///   asynchronous replication: acknowledgements, retries, dead letters and replays. A failover can undo them, so a
    ///   message may be delivered again. A drain waits for the replicas of its targets.
    /// - Concurrent sends with one key keep their order only if they have the same replica count.
    ///
    /// ```
    /// # use flota_core::driver::{Client, Error};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let payments = client.topic("payments").replicas(1);
    /// payments.send("invoice 4711 paid").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// [`OpError::NotSent`]: crate::op::OpError::NotSent
    /// [`OpError::Ambiguous`]: crate::op::OpError::Ambiguous
    /// [`OpError::Refused`]: crate::op::OpError::Refused
    #[must_use]
    pub fn replicas(mut self, replicas: u32) -> Self {
        self.spec = self.spec.map(|spec| spec.replicated(replicas));
        self
    }

    /// Makes each message with a key wait for `quiet`, and replace the waiting message of that key. A burst of sends thus
    /// yields its last message, `quiet` after the burst ends.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use flota_core::driver::{Client, Error};
    /// # use flota_core::topic::Message;
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let reindex = client.topic("reindex").debounce(Duration::from_secs(5));
    /// reindex.send(Message::new("doc-7").key("doc-7")).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The waiting message is a scheduled one, which its id can cancel. The last send is always delivered. An earlier one is
    /// delivered too if the key has moved to another broker, a send was repeated after a lost reply, or the message has been
    /// due for a minute without a consumer. Sends that never pause postpone the delivery for ever.
    ///
    /// A message without a key, or with its own delay or time, is sent as usual. The client reports the first one without a
    /// key in each topic with the warning `debounce_without_key`. `send_text` and `send_json` set no key; for JSON, use
    /// `send_json_with_key`.
    #[must_use]
    pub fn debounce(mut self, quiet: Duration) -> Self {
        self.spec = self.spec.map(|spec| spec.debounced(quiet));
        self
    }

    /// Makes each send of a name a copy of this run, instead of a new one.
    pub(in crate::driver) fn in_run(mut self, run: crate::topic::run::Run) -> Self {
        self.spec = self.spec.map(|spec| spec.in_run(run));
        self
    }

    /// Sets what happens if the connection is lost before the broker confirms a send. Default: [`Policy::AtLeastOnce`],
    /// which sends the message again.
    #[must_use]
    pub fn policy(mut self, policy: Policy) -> Self {
        self.policy = policy;
        self
    }

    /// Sets how long a send waits for a ready broker before it fails as not sent. Default: `timing.send_init` in the
    /// configuration, normally 30 s.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Returns the topic's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Sends a message and waits until a broker has stored it.
    ///
    /// `message` is a [`Message`] or an owned body: a `String`, `Vec<u8>`, `Bytes` or string literal. For a borrowed
    /// `&str`, use [`send_text`](Self::send_text).
    ///
    /// # Backpressure and cancellation
    ///
    /// The send first waits while the client's backlog is full (`limits.backlog_ops`, `limits.backlog_bytes`). Dropping
    /// the future during that wait cancels the send. Dropping it later does not.
    ///
    /// # Errors
    ///
    /// - [`Error::Name`] or [`Error::Rejected`] if the topic name or the message is invalid.
    /// - [`Error::Op`] if no broker was ready in time, a broker refused the message, or the outcome is unknown.
    /// - [`Error::Stopped`] if the client is closed.
    pub async fn send(&self, message: impl Into<Message>) -> Result<Stored, Error> {
        let (submit, span) = self.client.submit_send(Op::Send(self.request(message.into())?));
        span.finish_send(stored(submit.await.ok()))
    }

    /// Sends a copy of `body`. To add a key or headers, pass [`Message::text`] to [`send`](Self::send).
    ///
    /// # Errors
    ///
    /// As for [`send`](Self::send).
    pub async fn send_text(&self, body: &str) -> Result<Stored, Error> {
        self.send(Message::text(body)).await
    }

    /// Sends the messages in order, and returns their results in the same order.
    ///
    /// The sends are pipelined, so one task can send as fast as many. Up to 1,024 messages per ready broker are
    /// unconfirmed at a time, within half of the client's backlog (`limits.backlog_ops`, `limits.backlog_bytes`). Later
    /// messages do not wait for one that a slow broker has yet to confirm. If you drop the future, the unconfirmed
    /// sends continue and the remaining messages are not sent.
    ///
    /// ```
    /// # use flota_core::driver::Client;
    /// # use flota_core::topic::Message;
    /// # async fn example(client: Client, lines: Vec<String>) {
    /// let results = client.topic("lines").send_all(lines.into_iter().map(Message::new)).await;
    /// let failed = results.iter().filter(|result| result.is_err()).count();
    /// # }
    /// ```
    pub async fn send_all<I>(&self, messages: I) -> Vec<Result<Stored, Error>>
    where
        I: IntoIterator,
        I::Item: Into<Message>,
    {
        let ops = messages.into_iter().map(|message| self.request(message.into()).map(Op::Send));
        self.client.store_all(ops, self.spec.as_ref().is_ok_and(|spec| spec.keeps().is_some())).await
    }

    /// Sends a stream of messages in order, and returns each result as soon as it is known.
    ///
    /// This is [`send_all`](Self::send_all) for input that is endless or arrives over time: memory use does not grow
    /// with the input. Results come in any order, so pair each message with a tag that identifies it, such as a row
    /// id, or with `()`. Up to 256 messages per ready broker are unconfirmed at a time.
    ///
    /// ```
    /// # use flota_core::driver::Client;
    /// # async fn example(client: Client, rows: impl futures_core::Stream<Item = (u64, String)> + Send) {
    /// let mut sends = client.topic("orders").send_stream(rows);
    /// while let Some((row, result)) = sends.next().await {
    ///     if let Err(error) = result {
    ///         eprintln!("row {row}: {error}");
    ///         sends.stop();
    ///     }
    /// }
    /// # }
    /// ```
    pub fn send_stream<'a, T, M: Into<Message>>(
        &self,
        messages: impl Stream<Item = (T, M)> + core::marker::Send + 'a,
    ) -> Sends<'a, T> {
        let topic = self.clone();
        Sends::new(&self.client, messages, move |message: M| topic.request(message.into()).map(Op::Send))
    }

    /// Returns a builder for a consumer in the group `name`. Each group receives every message of the topic, and its
    /// consumers share the work.
    pub fn group(&self, name: &str) -> Group {
        Group::new(self.clone(), name)
    }

    fn request(&self, message: Message) -> Result<Send, Error> {
        let topic = self.spec()?;
        if is_adopted(topic.name()) {
            return Err(Error::Name(BadName(topic.name().into())));
        }
        Ok(Send { topic, message, policy: self.policy, wait: self.wait })
    }

    pub(crate) fn spec(&self) -> Result<Arc<TopicSpec>, Error> {
        self.spec.clone().map_err(Error::Name)
    }

    pub(super) fn shared_name(&self) -> &Arc<str> {
        &self.name
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }
}
