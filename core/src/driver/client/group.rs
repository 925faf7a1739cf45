//! Consumers of a topic: how a group is described, and the stream of its messages.

use core::fmt;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use futures_core::Stream;

use super::job::{Job, Origin};
use super::run::capacity::{Bounds, Capacity, Jobs};
use super::topic::Topic;
use super::{Error, Stopped};
use crate::driver::message::Source;
use crate::op::{Mode, Order, Retry, Start, Sub};
use crate::sync::Arc;

/// A member of a group to be: each message of the topic is handled by one member of every group.
///
/// Describe it, then consume by [`run`](Self::run), by [`run_on`](Self::run_on) for handlers that need several cores,
/// by [`run_batch`](Self::run_batch), or by a loop of your own over [`subscribe`](Self::subscribe).
///
/// Whichever it is: a message that is not settled comes again, to this member or another; after
/// [`max_deliveries`](Self::max_deliveries) it becomes a dead letter.
#[derive(Clone, Debug)]
#[must_use = "it consumes nothing by itself"]
pub struct Group {
    topic: Topic,
    name: Arc<str>,
    start: Start,
    capacity: Capacity,
    claim_after: Option<Duration>,
    claim_period: Option<Duration>,
    max_deliveries: Option<u32>,
    handler_timeout: Option<Duration>,
    retry: Option<(Duration, Duration)>,
    dedupe: Option<Duration>,
    mode: Mode,
    order: Order,
    on_retry: Retry,
    per_key: Option<u32>,
    grace: Duration,
}

impl Group {
    pub(crate) fn new(topic: Topic, name: &str) -> Self {
        Self {
            topic,
            name: name.into(),
            start: Start::default(),
            capacity: Capacity::default(),
            claim_after: None,
            claim_period: None,
            max_deliveries: None,
            handler_timeout: None,
            retry: None,
            dedupe: None,
            mode: Mode::default(),
            order: Order::default(),
            on_retry: Retry::default(),
            per_key: None,
            grace: Duration::from_secs(10),
        }
    }

    /// Where a new group starts. One that exists goes on where it is. Default: with the oldest message.
    pub fn start(mut self, start: Start) -> Self {
        self.start = start;
        self
    }

    /// The most messages fetched or requested and not yet settled.
    ///
    /// By default it follows [`concurrency`](Self::concurrency): one message (or batch) per handler, plus as many as the
    /// handlers finish in 10 ms. Slow workers thus leave the backlog to other members, and fast ones do not wait for reads.
    /// The total stays within 256 (64 for a stream) or twice what the handlers take, whichever is more.
    pub fn in_flight(mut self, messages: u32) -> Self {
        self.capacity.in_flight = Some(messages);
        self
    }

    /// Stops prefetching when the messages in flight have this size. Default 32 MiB. Handlers that were asked for, by
    /// `concurrency` or by a runner's `in_flight`, get their messages regardless.
    pub fn prefetch_bytes(mut self, bytes: u64) -> Self {
        self.capacity.bytes = Some(bytes);
        self
    }

    /// The most handlers at once; at least 1. Default: `in_flight` if that is set, else 256; 1 for batches.
    ///
    /// For a stream, the number of jobs that the loop is expected to hold at once. Default 1; it grows when the loop asks
    /// for more.
    pub fn concurrency(mut self, handlers: u32) -> Self {
        self.capacity.concurrency = Some(handlers);
        self
    }

    /// What a consumer holds that has been silent this long is taken over: its messages, and with exclusive partitions
    /// these. Default 30 s; with exclusive partitions 15 s, and from 3 s to 10 min. All members of a group should say the
    /// same.
    pub fn claim_after(mut self, silence: Duration) -> Self {
        self.claim_after = Some(silence);
        self
    }

    /// How often to look for such consumers. Default 5 s.
    pub fn claim_period(mut self, period: Duration) -> Self {
        self.claim_period = Some(period);
        self
    }

    /// How often a message is delivered, retries included, before it becomes a dead letter: the highest
    /// [`attempt`](Job::attempt). Default 5. A process that was stopped for longer than its lease may see a message of an
    /// exclusive partition once more.
    pub fn max_deliveries(mut self, deliveries: u32) -> Self {
        self.max_deliveries = Some(deliveries);
        self
    }

    /// How long a handler of a runner may take before it is dropped and its message retried. Default 25 s. A stream's
    /// messages have no limit: its loop owns them.
    pub fn handler_timeout(mut self, timeout: Duration) -> Self {
        self.handler_timeout = Some(timeout);
        self
    }

    /// The delay of the first retry, doubled with each delivery, and the longest. Each retry waits for something between
    /// half of its delay and all of it. Default 1 s and 5 min.
    pub fn retry(mut self, base: Duration, cap: Duration) -> Self {
        self.retry = Some((base, cap));
        self
    }

    /// Handles a message once that was sent or stored more than once, by its id: for so long after it was handled, a second
    /// copy is acknowledged without a handler. Default: off. All members of a group should say the same.
    ///
    /// There are copies when the answer to a send was lost and the message was stored again, maybe on another broker, and
    /// when a sender sends the same id twice (see [`Message::unique`](crate::topic::Message::unique)).
    ///
    /// Two brokers are asked before a message is handed out, which costs a round trip, and told afterwards; each remembers
    /// about 200 bytes a message for that time. A copy is handled although another one was if both were away, out of memory
    /// or had lost their data at either time, or if a member that has just started did not know of them yet. No message is
    /// lost for it: a copy that is in a consumer's hands keeps others waiting only as long as that consumer lives, and a dead
    /// letter or a message that failed does not count as handled.
    pub fn dedupe(mut self, window: Duration) -> Self {
        self.dedupe = Some(window);
        self
    }

    /// Each partition of each broker belongs to one member at a time. All members of a group must say the same.
    ///
    /// Members share the partitions in equal parts. When one joins, leaves or dies, partitions change hands within seconds:
    /// the new owner first handles what the old one had not finished. [`Job::fence`](crate::driver::Job::fence) tells a database who
    /// came later. Members that are more than the partitions have nothing to do.
    pub fn partitioned(mut self) -> Self {
        self.mode = Mode::Partitioned;
        self
    }

    /// Handles messages of one key, or of one partition, in the order in which they were stored, one after the other.
    /// Default: no order. Anything else makes partitions [exclusive](Self::partitioned).
    ///
    /// Order holds among the messages of one broker; with a steady fleet all messages of a key lie on one. What a retry does
    /// to it is chosen by [`on_retry`](Self::on_retry).
    pub fn order(mut self, order: Order) -> Self {
        self.order = order;
        if order != Order::None {
            self.mode = Mode::Partitioned;
        }
        self
    }

    /// Whether a message that is retried makes room for those behind it, which is the default, or blocks its key or
    /// partition until it is done.
    pub fn on_retry(mut self, what: Retry) -> Self {
        self.on_retry = what;
        self
    }

    /// The most messages of one key that this member handles at once; at least 1. Default: no limit.
    pub fn per_key(mut self, messages: u32) -> Self {
        self.per_key = Some(messages);
        self
    }

    /// How long running handlers may go on when a runner is stopped. Default 10 s.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Becomes a member of the group and hands out its messages, for a loop of your own.
    ///
    /// What computes for longer than a few milliseconds, in the loop or in a task that it spawns, needs a thread of its own:
    /// [`run_on`](Self::run_on) says why.
    ///
    /// ```
    /// # use flota_core::driver::{Client, Error};
    /// # fn ship(_: &[u8]) -> Result<(), String> { Ok(()) }
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let mut jobs = client.topic("orders").group("billing").subscribe().await?;
    /// while let Some(job) = jobs.next().await {
    ///     match ship(job.body()) {
    ///         Ok(()) => job.done(),
    ///         Err(why) => job.retry(why),
    ///     };
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// When the topic or group has no valid name, too many subscriptions exist, or the client was closed.
    pub async fn subscribe(&self) -> Result<Subscription, Error> {
        let bounds = self.capacity.of_stream();
        let source = self.sub(bounds.in_flight)?.into();
        Ok(Subscription { jobs: Jobs::open(self.topic.client(), source, bounds, self.origin()).await? })
    }

    /// The subscription for the engine.
    pub(crate) fn sub(&self, in_flight: u32) -> Result<Sub, Error> {
        let mut sub = Sub::new(self.topic.spec()?, &self.name);
        sub.start = self.start;
        sub.in_flight = in_flight;
        sub.claim_idle = self.claim_after.unwrap_or(sub.claim_idle);
        sub.lease_ttl = self.claim_after;
        sub.claim_period = self.claim_period.unwrap_or(sub.claim_period);
        sub.max_deliveries = self.max_deliveries.unwrap_or(sub.max_deliveries);
        sub.handler_timeout = self.handler_timeout.unwrap_or(sub.handler_timeout);
        sub.dedupe = self.dedupe;
        (sub.mode, sub.order, sub.retry, sub.per_key) = (self.mode, self.order, self.on_retry, self.per_key);
        (sub.retry_base, sub.retry_cap) = self.retry.unwrap_or((sub.retry_base, sub.retry_cap));
        Ok(sub)
    }

    pub(super) fn run_plan(&self) -> Plan {
        self.plan(self.capacity.of_run())
    }

    pub(super) fn batch_plan(&self, max: usize) -> Plan {
        self.plan(self.capacity.of_batches(u32::try_from(max).unwrap_or(u32::MAX)))
    }

    fn plan(&self, bounds: Bounds) -> Plan {
        Plan {
            client: self.topic.client().clone(),
            source: self.sub(bounds.in_flight).map(Source::Topic),
            bounds,
            grace: self.grace,
            origin: self.origin(),
        }
    }

    fn origin(&self) -> Arc<Origin> {
        Arc::new(Origin {
            inbox: Arc::clone(self.topic.client().inbox()),
            topic: Arc::clone(self.topic.shared_name()),
            group: Arc::clone(&self.name),
        })
    }
}

/// What a runner needs to know before it starts.
pub(super) struct Plan {
    pub(crate) client: crate::driver::Client,
    pub(crate) source: Result<Source, Error>,
    pub(super) bounds: Bounds,
    pub(crate) grace: Duration,
    pub(crate) origin: Arc<Origin>,
}

/// The messages of a group as they come to this member: a [`Stream`], or a loop around [`next`](Self::next).
///
/// Dropped, it leaves the group in the background: messages that were not taken from it are given back at once, for
/// those that were there are five seconds to settle them. [`close`](Self::close) waits for that.
#[must_use = "dropped, it leaves the group"]
pub struct Subscription {
    jobs: Jobs,
}

impl Subscription {
    /// The next message; `None` when the client was closed.
    pub async fn next(&mut self) -> Option<Job> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Leaves the group: what was not taken is given back at once, what was taken can be settled for as long as `grace`.
    /// Resolves when nothing is in hand any more and the brokers have heard it.
    ///
    /// # Errors
    ///
    /// When the client was closed meanwhile: it has given back everything.
    pub async fn close(self, grace: Duration) -> Result<(), Stopped> {
        self.jobs.feed.stop(grace).await
    }
}

impl Stream for Subscription {
    type Item = Job;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Job>> {
        self.jobs.poll_next(cx)
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("topic", &self.jobs.origin.topic)
            .field("group", &self.jobs.origin.group)
            .finish_non_exhaustive()
    }
}
