//! A delivered message, and the methods that settle it.

mod tracked;

use alloc::format;
use core::fmt;
use core::future::Future;
use core::mem;
use core::pin::Pin;
use core::sync::atomic::{AtomicU32, Ordering};
use core::task::{Context, Poll, ready};
use core::time::Duration;

use bytes::Bytes;
use tracing::Span;

use super::Stopped;
use super::verdict::{Reject, retry};
use crate::driver::message::{Completion, Decision, Mailbox, Promise, ToDriver, UNSTARTED};
use crate::driver::settings::Controlled;
use crate::driver::settings::tasks::{Rules, Table, hash_of};
use crate::driver::telemetry::Handling;
use crate::id::{BrokerId, DeliveryId};
use crate::name::MessageId;
use crate::op::{Settled, Sub, Verdict};
use crate::output::Delivery;
use crate::reply::StreamId;
use crate::sync::Arc;
use crate::topic::Trace;
use crate::topic::lease::Fence;

/// State shared by all jobs of one subscription.
pub(crate) struct Origin {
    pub(crate) inbox: Arc<Mailbox>,
    pub(crate) topic: Arc<str>,
    pub(crate) group: Arc<str>,
    pub(in crate::driver) controls: Option<Controlled>,
    /// `None` for a list queue or a service.
    spec: Option<Sub>,
    /// Counts the decisions that can pause the subscription. It wraps around.
    failures: AtomicU32,
}

impl Origin {
    pub(super) fn new(inbox: &Arc<Mailbox>, topic: &Arc<str>, group: Arc<str>) -> Arc<Self> {
        Self::controlled(inbox, topic, group, None, None)
    }

    pub(super) fn controlled(
        inbox: &Arc<Mailbox>,
        topic: &Arc<str>,
        group: Arc<str>,
        controls: Option<Controlled>,
        spec: Option<Sub>,
    ) -> Arc<Self> {
        Arc::new(Self {
            inbox: Arc::clone(inbox),
            topic: Arc::clone(topic),
            group,
            controls,
            spec,
            failures: AtomicU32::new(0),
        })
    }

    /// Whether the subscription's gate has asked the handler of `delivery` to stop.
    pub(super) fn is_interrupted(&self, delivery: DeliveryId) -> bool {
        self.controls.as_ref().is_some_and(|controls| controls.signals.is_interrupted(delivery))
    }

    pub(super) fn tasks(&self) -> Option<&Table> {
        self.controls.as_ref()?.settings.tasks.as_deref()
    }

    #[cfg(feature = "serde")]
    pub(super) fn report(&self, diagnostic: crate::diagnostic::Diagnostic) {
        // A driver that has stopped has no log.
        let _ = self.inbox.push(ToDriver::Report(diagnostic.into()));
    }

    pub(in crate::driver) fn failures(&self) -> u32 {
        self.failures.load(Ordering::Acquire)
    }
}

/// A message delivered to a consumer.
///
/// In a handler of [`Group::run`](crate::driver::Group::run), the handler's result settles the job, and dropping the
/// job has no effect.
///
/// In a loop over a [`Subscription`](crate::driver::Subscription), settle each job with [`done`](Self::done),
/// [`retry`](Self::retry) or [`reject`](Self::reject). A job that is dropped unsettled is retried with the reason
/// `dropped without a verdict`.
///
/// Handlers may call these methods too, and the first verdict wins. The handler then keeps its slot and its grace period, and
/// its timeout starts again.
///
/// ```
/// # use flota_core::driver::Job;
/// # fn ship(_: &str) -> std::io::Result<()> { Ok(()) }
/// fn handle(job: Job) {
///     match job.text().map(ship) {
///         Ok(Ok(())) => job.done(),
///         Ok(Err(error)) => job.retry(error.to_string()),
///         Err(not_utf8) => job.reject(not_utf8.to_string()),
///     };
/// }
/// ```
///
/// A job shares its buffer with the other messages of the same read; see [`into_owned`](Self::into_owned).
#[must_use = "a job that is dropped without a verdict is delivered again"]
pub struct Job {
    delivery: Delivery,
    origin: Arc<Origin>,
    on_drop: OnDrop,
    /// Empty in a runner, which times and traces the handler instead.
    handling: Handling,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnDrop {
    /// The application's own loop dropped the job without settling it.
    Retry,
    /// A runner settles the job.
    Supervised,
    /// The job is already settled.
    Nothing,
}

impl Job {
    /// Creates a job that the application settles itself.
    pub(in crate::driver) fn new(delivery: Delivery, origin: &Arc<Origin>, handling: Handling) -> Self {
        Self { delivery, origin: Arc::clone(origin), on_drop: OnDrop::Retry, handling }
    }

    /// Creates a job that a runner settles from the handler's result.
    pub(super) fn supervised(delivery: Delivery, origin: &Arc<Origin>) -> Self {
        Self { delivery, origin: Arc::clone(origin), on_drop: OnDrop::Supervised, handling: Handling::default() }
    }

    /// Returns the body.
    ///
    /// If another program stored the entry without a `payload` field, the body is a JSON object of all its fields, such
    /// as `{"order_id":"91204","total":"4900"}`; [`fields`](Self::fields) returns their exact bytes.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        self.delivery.body()
    }

    /// Returns the body as a string.
    ///
    /// # Errors
    ///
    /// A [`Reject`] if the body is not UTF-8. A handler that returns it with `?` dead-letters the message.
    pub fn text(&self) -> Result<&str, Reject> {
        body_text(self.body())
    }

    /// Returns the body as [`Bytes`] that can outlive the job. They keep the buffer of the whole read in memory.
    #[must_use]
    pub fn body_bytes(&self) -> Bytes {
        self.delivery.batch.body_bytes(self.index(), self.delivery.writer())
    }

    /// Returns the value of a list queue message, which is stored as one unnamed field.
    #[cfg(feature = "lists")]
    pub(crate) fn value(&self) -> Bytes {
        self.delivery.batch.field_slice(self.index(), b"").unwrap_or_default()
    }

    /// Returns the message id, which stays the same across retries and brokers. Empty if the entry has no id.
    #[must_use]
    pub fn id(&self) -> &str {
        self.delivery.id()
    }

    /// Returns the message id as a UUID, or `None` if another program sent an id in a different format.
    #[must_use]
    pub fn message_id(&self) -> Option<MessageId> {
        MessageId::parse(self.id())
    }

    /// Returns the Redis stream entry id. It is unique only within one partition of one broker.
    #[must_use]
    pub fn entry(&self) -> StreamId {
        self.delivery.entry()
    }

    /// Returns the message key, if it has one.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        self.delivery.key()
    }

    /// Returns the message key as a string, or `None` if there is no key or it is not UTF-8.
    #[must_use]
    pub fn key_str(&self) -> Option<&str> {
        self.key().and_then(|key| core::str::from_utf8(key).ok())
    }

    /// Iterates over the headers' names and values in the order they were sent. Skips names that are not UTF-8.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.delivery.headers()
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

    /// Returns the W3C trace context, if the producer set one.
    ///
    /// With a [propagator](crate::options::Options::propagator), the client continues the trace itself. Otherwise, attach
    /// the context to outgoing messages:
    ///
    /// ```
    /// # use flota_core::driver::{Client, Error, Job};
    /// # use flota_core::topic::Message;
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let parcels = client.topic("parcels");
    /// let shipping = client.topic("orders").group("shipping");
    /// shipping.run(|job: Job| {
    ///     let parcel = Message::new(job.body_bytes()).trace(job.trace().as_ref());
    ///     let parcels = parcels.clone();
    ///     async move { parcels.send(parcel).await.map(drop) }
    /// }).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn trace(&self) -> Option<Trace> {
        Trace::among(self.headers())
    }

    /// Returns the `handle` span of a job from a [`Subscription`](crate::driver::Subscription). Run the job's work in it,
    /// with `tracing::Instrument`, so that its logs and sends join the producer's trace.
    ///
    /// The span is disabled if [spans](crate::options::Options::spans) are off. It is also disabled in a runner, whose
    /// handlers already run in their span.
    #[must_use]
    pub fn span(&self) -> Span {
        self.handling.span().cloned().unwrap_or_else(Span::none)
    }

    /// Returns the topic's name.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.origin.topic
    }

    /// Returns the consumer group's name.
    #[must_use]
    pub fn group(&self) -> &str {
        &self.origin.group
    }

    /// Returns the broker that stores the message. [`Client::fleet`](crate::driver::Client::fleet) has its address.
    #[must_use]
    pub fn broker(&self) -> BrokerId {
        self.delivery.broker
    }

    /// Returns the partition number.
    #[must_use]
    pub fn partition(&self) -> u32 {
        self.delivery.partition
    }

    /// Returns the fencing token if the group has [exclusive partitions](crate::driver::Group::partitioned). The token
    /// increases with each new owner of the partition.
    ///
    /// A lease stops a previous owner from settling messages, but its handler may still be running, for example after
    /// the process was suspended. Store the token with the handler's writes, and refuse to overwrite data that has a
    /// larger token. Tokens are comparable only within one scope and partition.
    #[must_use]
    pub fn fence(&self) -> Option<&Fence> {
        self.delivery.fence.as_ref()
    }

    /// Returns whether the entry comes from the group's retry stream, whose entry ids may equal those of the partition.
    #[must_use]
    pub fn is_retry(&self) -> bool {
        self.delivery.retry
    }

    /// Returns the attempt number, starting at 1. It increases after a retry and after a consumer dies with the
    /// message.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.delivery.attempt
    }

    /// Returns whether a failure of this [attempt](Self::attempt) makes the message a dead letter.
    #[must_use]
    pub fn is_last_attempt(&self) -> bool {
        match self.task_rules() {
            Some(rules) => self.attempt() >= rules.max_deliveries(),
            None => self.origin.spec.as_ref().is_some_and(|spec| spec.is_last_attempt(self.attempt())),
        }
    }

    /// Returns how many times this stream entry has been delivered to the group, including this time. A retry creates a
    /// new entry, so use [`attempt`](Self::attempt) for the total.
    #[must_use]
    pub fn deliveries(&self) -> u32 {
        self.delivery.deliveries
    }

    /// Iterates over the stream entry's field names and values as the producer wrote them. They are the same on every
    /// attempt: the fields that Flota adds to a retry are omitted.
    pub fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.delivery.fields()
    }

    /// Returns the value of a stream entry field, including one that Flota does not use.
    #[must_use]
    pub fn field(&self, name: &[u8]) -> Option<&[u8]> {
        self.delivery.field(name)
    }

    /// Copies the message into its own buffer.
    ///
    /// All messages of one read share a buffer, which is freed when the last of them is dropped. Call this before you
    /// keep a job for a long time, so that the rest can be freed. It is not automatic, because for a quickly settled
    /// job sharing is cheaper than copying.
    pub fn into_owned(mut self) -> Self {
        let single = self.delivery.batch.single(self.index());
        self.delivery.batch = Arc::new(single);
        self.delivery.index = 0;
        self
    }

    /// Acknowledges the message, so that it is not delivered again.
    ///
    /// The acknowledgement is queued immediately. Await the receipt for the broker's confirmation, or drop it.
    pub fn done(self) -> Receipt {
        self.settle(Verdict::Done)
    }

    /// Retries the message after the group's [backoff](crate::driver::Group::retry). If it has reached the [delivery
    /// limit](crate::driver::Group::max_deliveries), it is dead-lettered with `reason`.
    pub fn retry(self, reason: impl AsRef<str>) -> Receipt {
        self.settle(Verdict::Retry { reason: reason.as_ref().into(), after: None })
    }

    /// Like [`retry`](Self::retry), but waits for `after` instead of the backoff.
    pub fn retry_after(self, reason: impl AsRef<str>, after: Duration) -> Receipt {
        self.settle(Verdict::Retry { reason: reason.as_ref().into(), after: Some(after) })
    }

    /// Postpones the message for `after` without using an attempt, for example when an API asks you to come back later.
    ///
    /// The message waits on its broker like a retry, so [`on_retry`](crate::driver::Group::on_retry) decides whether later
    /// messages overtake it. There is no limit on snoozes, except the message's expiry.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use flota_core::driver::Job;
    /// # async fn post(_: &[u8]) -> u16 { 429 }
    /// async fn handle(job: Job) {
    ///     if post(job.body()).await == 429 {
    ///         job.snooze(Duration::from_secs(30));
    ///     }
    /// }
    /// ```
    pub fn snooze(self, after: Duration) -> Receipt {
        self.decide(Decision::Snooze { after, reason: "".into() })
    }

    /// Dead-letters the message immediately, with the reason `why`.
    pub fn reject(self, why: impl AsRef<str>) -> Receipt {
        self.settle(Verdict::Reject { reason: why.as_ref().into() })
    }

    /// Returns the message unprocessed, without counting an attempt. Another consumer can receive it immediately. In an
    /// ordered group, it keeps its position and is delivered again shortly.
    pub fn release(self) -> Receipt {
        self.settle(UNSTARTED)
    }

    /// [Releases](Self::release) the message because this worker cannot handle any now, for example without its database.
    ///
    /// The subscription reports `worker_paused` with `reason`, and the client is [not ready](crate::driver::Client::health). It
    /// takes one message after each pause, which doubles from 100 ms to 30 s. Any other verdict ends this.
    pub fn release_and_pause(self, reason: impl AsRef<str>) -> Receipt {
        self.decide(Decision::Pause(reason.as_ref().into()))
    }

    /// Returns a function that does what [`release_and_pause`](Self::release_and_pause) does, after the job is gone.
    pub(super) fn pauser(&self) -> impl FnOnce(&str) + Send + use<> {
        let (inbox, delivery) = (Arc::clone(&self.origin.inbox), self.delivery.delivery);
        // If the driver has stopped, other consumers get the message anyway.
        move |reason| {
            drop(inbox.push(ToDriver::Settle {
                delivery,
                decision: Decision::Pause(reason.into()),
                in_runner: None,
                ticket: None,
            }))
        }
    }

    fn settle(self, verdict: Verdict) -> Receipt {
        let verdict = match self.task_rules() {
            Some(rules) => rules.review(verdict, self.attempt(), || hash_of(&self.delivery)),
            None => verdict,
        };
        self.decide(Decision::Verdict(verdict))
    }

    pub(super) fn task_rules(&self) -> Option<&Rules> {
        self.origin.tasks()?.rules_of(&self.delivery)
    }

    #[cfg(feature = "serde")]
    pub(super) fn delivery(&self) -> &Delivery {
        &self.delivery
    }

    #[cfg(feature = "serde")]
    pub(super) fn origin(&self) -> &Arc<Origin> {
        &self.origin
    }

    pub(super) fn decide(mut self, decision: Decision) -> Receipt {
        let in_runner = (mem::replace(&mut self.on_drop, OnDrop::Nothing) == OnDrop::Supervised)
            .then(|| Arc::clone(&self.origin.topic));
        let may_pause = matches!(decision, Decision::Pause(_) | Decision::Verdict(Verdict::Retry { .. }));
        self.handling.finish(if let Decision::Verdict(verdict) = &decision { verdict } else { &UNSTARTED });
        let delivery = self.delivery.delivery;
        let settle = |ticket| ToDriver::Settle { delivery, decision, in_runner, ticket: Some(ticket) };
        let receipt = Receipt { ticket: self.origin.inbox.push_with_ticket(settle) };
        if may_pause {
            self.origin.failures.fetch_add(1, Ordering::Release);
        }
        receipt
    }

    fn index(&self) -> usize {
        self.delivery.index as usize
    }
}

pub(super) fn body_text(body: &[u8]) -> Result<&str, Reject> {
    core::str::from_utf8(body).map_err(|error| Reject(format!("the body is not UTF-8: {error}")))
}

impl Drop for Job {
    fn drop(&mut self) {
        if mem::replace(&mut self.on_drop, OnDrop::Nothing) == OnDrop::Retry {
            let verdict = retry("dropped without a verdict");
            self.handling.finish(&verdict);
            let (delivery, decision) = (self.delivery.delivery, Decision::Verdict(verdict));
            let settle = ToDriver::Settle { delivery, decision, in_runner: None, ticket: None };
            // If the driver has stopped, other consumers get the message anyway.
            let _ = self.origin.inbox.push(settle);
            self.origin.failures.fetch_add(1, Ordering::Release);
        }
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job")
            .field("id", &self.id())
            .field("entry", &self.entry())
            .field("topic", &self.topic())
            .field("group", &self.group())
            .field("partition", &self.partition())
            .field("deliveries", &self.deliveries())
            .field("body_bytes", &self.body().len())
            .finish_non_exhaustive()
    }
}

/// A future for the broker's confirmation of an acknowledgement, retry, rejection or release.
///
/// Awaiting it is optional: the verdict is already queued, and dropping the receipt cancels nothing.
///
/// A verdict frees its handler and its credit immediately. It stays queued until the broker replies or the subscription
/// ends.
///
/// It resolves within `Timing::response` (default 5 s), if necessary as [unconfirmed](Settled::is_unconfirmed). After
/// such a timeout, further receipts for that broker resolve as unconfirmed immediately, until the broker replies.
pub struct Receipt {
    ticket: Promise,
}

impl Receipt {
    /// Returns `false`, because a retry always uses an attempt.
    #[cfg_attr(not(semver_checks), doc(hidden))]
    #[must_use]
    pub fn is_attempt_waived(&self) -> bool {
        false
    }
}

impl Future for Receipt {
    type Output = Result<Settled, Stopped>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match ready!(Pin::new(&mut self.ticket).poll(cx)) {
            Ok(Completion::Settled(settled)) => Poll::Ready(Ok(settled)),
            _ => Poll::Ready(Err(Stopped)),
        }
    }
}

impl fmt::Debug for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Receipt(..)")
    }
}
