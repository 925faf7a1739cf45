//! Consumer groups: the builder, and the stream of jobs.

mod controls;

use core::fmt;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use futures_core::Stream;

use super::job::{Job, Origin};
use super::run::capacity::{Bounds, Handlers, Jobs};
use super::run::rate::{InvalidRate, Rate};
use super::topic::Topic;
use super::{Error, Stopped};
use crate::driver::settings::Settings;
use crate::driver::source::Source;
use crate::op::{Mode, Order, Retry, Start, Sub};
use crate::sync::Arc;

/// A builder for a consumer in a consumer group. Created by [`Topic::group`].
///
/// Each group receives every message that is sent while it exists, and delivers it to one of its consumers. A new group
/// also gets the older messages that the topic's [retention](Topic::retention) has kept. A message that fails, or whose
/// consumer dies, is delivered again. After [`max_deliveries`](Self::max_deliveries) attempts it is dead-lettered.
///
/// ```
/// # use flota_core::driver::{Client, Error, HandlerResult, Job};
/// async fn bill(job: Job) -> HandlerResult {
///     println!("attempt {}: {}", job.attempt(), job.text()?);
///     Ok(())
/// }
///
/// # async fn example(client: Client) -> Result<(), Error> {
/// client.topic("orders").group("billing").concurrency(16).max_deliveries(3).run(bill).await?;
/// # Ok(())
/// # }
/// ```
///
/// | To consume with | call |
/// | --- | --- |
/// | an async handler | [`run`](Self::run) |
/// | a handler for JSON values | `run_json` (feature `serde`) |
/// | a handler that computes or blocks | [`run_blocking`](Self::run_blocking), or `run_blocking_json` |
/// | an async handler in its own task | [`run_on`](Self::run_on) |
/// | a handler that must not be dropped | [`run_cooperative`](Self::run_cooperative) |
/// | a handler for batches | [`run_batch`](Self::run_batch) |
/// | your own loop | [`subscribe`](Self::subscribe) |
///
/// The `run` methods return a *runner*, a [`Run`](super::run::Run) future that calls the handler and settles each
/// message.
///
/// # Large groups
///
/// From five consumers on, the consumers of a group share the waiting and the housekeeping on each broker. A message
/// wakes one or two idle consumers, and one consumer at a time polls, scans and trims for the group. Trimming costs
/// more if few messages are spread over many partitions.
///
/// - If the consumers that wait or poll for the group crash or freeze, others take over within 3.5 s, and usually
///   within 1.5 s. A message, a due message or a claim can be that much later, once. A consumer that stops cleanly
///   hands over to an idle one at once.
/// - Consumers work alone, at a higher cost, in an [exclusive](Self::partitioned) group, and on a broker that is full,
///   draining or no longer announced. So do those of release 0.1.0, which can share the group.
/// - A killed consumer stays listed in its group as `disconnected` for an hour, and counts towards the five.
///
/// # Failing workers
///
/// A consumer counts as broken if it has failed 8 times in a row and another has succeeded within the last minute, unless
/// [`slow_when_failing`](crate::options::Options::slow_when_failing) is off. A retry with its own delay is no failure here.
/// List consumers and servers follow the same rule.
///
/// - A broken consumer pauses after each failure, and then tries one message. The pauses double from 100 ms to 30 s, or to
///   2 s for a server. A pause ends early when no other consumer has succeeded for about a second.
/// - It releases each message that is on one of its last three retries. A consumer that has not succeeded since its start
///   does so after 2 failures, if another succeeds meanwhile. A release uses no attempt, but each failure does.
/// - A restart makes a consumer forget its failures. So until it has succeeded, or failed twice, it asks a broker about
///   the other consumers before a last attempt, which takes a round trip. If one has succeeded in about the last
///   second, it leaves the last retries to them.
/// - In an [exclusive](Self::partitioned) group, it pauses only for such a message, and only if several keys fail while another
///   consumer succeeds. It then gives up its partitions for 5 to 30 s.
/// - Even if no other consumer has succeeded, one with 8 failures releases these retries for about 1 s in every 10 s, so that
///   an idle consumer gets the chance to. If jobs fail on all consumers, their last retries can therefore be a few
///   seconds late.
/// - If a consumer often has streaks of failures between successes, the streak that starts a pause grows: it is 8 plus
///   three times the longest recent streak, of which up to 1,000 failures count.
/// - A consumer that mostly succeeds says so with one `SET`, at most every 400 ms.
#[derive(Clone, Debug)]
#[must_use = "a group consumes nothing until you call `run` or `subscribe`"]
pub struct Group {
    topic: Topic,
    name: Arc<str>,
    /// The subscription without the settings of `handlers`, or the error of an invalid topic.
    sub: Result<Sub, Error>,
    handlers: Handlers,
    controls: Settings,
}

impl Group {
    pub(crate) fn new(topic: Topic, name: &str) -> Self {
        let sub = topic.spec().map(|spec| Sub::new(spec, name));
        Self { topic, name: name.into(), sub, handlers: Handlers::default(), controls: Settings::default() }
    }

    /// Sets where a new group starts reading. An existing group keeps its position. Default: [`Start::Oldest`].
    pub fn start(self, start: Start) -> Self {
        self.edit(|sub| sub.start = start)
    }

    /// Sets the maximum number of messages that are fetched or requested but not yet settled.
    ///
    /// By default the limit adapts to [`concurrency`](Self::concurrency): one message (or batch) per handler, plus as
    /// many as the handlers finish in 10 ms. Slow consumers thus leave the backlog to others, and fast ones do not wait
    /// for reads. The default never exceeds 256 (64 for [`subscribe`](Self::subscribe)) or twice what the handlers
    /// hold, whichever is more.
    ///
    /// | Settings | Handlers | Messages in flight |
    /// | --- | --- | --- |
    /// | `concurrency(n)` | n | n plus 10 ms of work; at most 256 or 2n, whichever is more |
    /// | `in_flight(m)` | m | m |
    /// | both | the smaller of n and m | m |
    /// | neither, with `run` or `serve` | 256 | 256 |
    /// | neither, with `run_batch` | 1 | one batch plus 10 ms of work |
    /// | neither, with `subscribe` | the jobs that the loop holds at once | those plus 10 ms of work; at most 64 |
    ///
    /// - Speed and size are estimated from recent messages. If handlers suddenly slow down or messages suddenly grow,
    ///   the messages already requested stay with this consumer.
    /// - A read reserves credit on every stream of the topic: brokers × partitions, doubled once there are retries. The
    ///   automatic limit can be exceeded by one message per additional stream, so that empty streams leave no handler
    ///   idle.
    /// - An explicit limit is never exceeded. If it is below the number of streams, or slow handlers leave less than
    ///   that, the consumer reads one message at a time from each stream that has a backlog.
    /// - Messages that wait for their key or for a blocking retry count only towards the upper limit.
    /// - With the automatic limit, a crashed consumer's messages are claimed only for free handlers. A message
    ///   therefore does not use up its deliveries while it waits behind a poison message.
    /// - Credit that is reserved for a read on a frozen broker is freed when the connection times out. That can pause
    ///   the subscription once, for a few seconds.
    ///
    /// Programs that drive the engine themselves get the same behaviour from
    /// [`Engine::set_prefetch`](crate::Engine::set_prefetch).
    pub fn in_flight(mut self, messages: u32) -> Self {
        self.handlers.in_flight = Some(messages);
        self
    }

    /// Stops prefetching when the messages in flight total this many bytes. Default: 32 MiB.
    ///
    /// Handlers that you requested explicitly, with `concurrency` or a runner's `in_flight`, get their messages
    /// regardless.
    pub fn prefetch_bytes(mut self, bytes: u64) -> Self {
        self.handlers.bytes = Some(bytes);
        self
    }

    /// Sets how many handlers run at once, at least 1. Default: `in_flight` if set, otherwise 256; 1 for batches, and the
    /// number of cores for [`run_blocking`](Self::run_blocking).
    ///
    /// For [`subscribe`](Self::subscribe), this is how many jobs your loop is expected to hold at once. The default is
    /// 1, and it grows when the loop asks for more. When the loop asks for a job, a [`limit`](Self::limit) grants up to this
    /// many together.
    pub fn concurrency(mut self, handlers: u32) -> Self {
        self.handlers.concurrency = Some(handlers);
        self
    }

    /// Limits this consumer to `per_second` messages a second, evenly spaced. Fractions work: 0.5 is one message every
    /// two seconds. Default: no limit.
    ///
    /// The limit applies to each runner or subscription separately; [`limit`](Self::limit) shares one among all workers.
    /// Retries count towards it. Idle time is not saved
    /// up for a burst. The consumer fetches a message about 100 ms before it may start, and leaves the rest of the backlog
    /// to other consumers, whatever its [`in_flight`](Self::in_flight) is.
    ///
    /// With [`run_batch`](Self::run_batch), a batch holds at most one second's messages, and counts as full.
    ///
    /// Batches shrink so that a second holds a whole number of them: `rate(15)` with a maximum of 10 gives two batches
    /// of up to 7.
    ///
    /// The rate is a ceiling: slow handlers need enough [`concurrency`](Self::concurrency) to reach it, and a busy
    /// machine stays below it. Up to 20 a second, starts are never closer than the rate allows. Higher rates make up
    /// for late timers, so a single second can exceed the rate by up to 5%. Waiting does not count towards
    /// `handler_timeout`, `claim_after` or `max_deliveries`, and does not delay a stop. With exclusive partitions, the
    /// backlog stays in this consumer's own partitions.
    ///
    /// ```
    /// # use flota_core::driver::{Client, HandlerResult, Job};
    /// # async fn call_api(_: Job) -> HandlerResult { Ok(()) }
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// client.topic("orders").group("billing").rate(10)?.run(call_api).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// If the rate is not finite or is below 0.000001, which includes zero and negative rates.
    pub fn rate(mut self, per_second: impl Into<f64>) -> Result<Self, InvalidRate> {
        self.handlers.rate = Some(Rate::new(per_second.into())?);
        Ok(self)
    }

    /// Sets how long a consumer may be unresponsive before others claim its messages and its exclusive partitions. Use
    /// the same value in all consumers of a group.
    ///
    /// Default: 30 s. With exclusive partitions the default is 15 s, and the range is 3 s to 10 min.
    ///
    /// A consumer renews its messages in flight every third of this time, so it need not exceed a handler's running
    /// time. A broker's downtime does not count: after the broker starts or returns, consumers claim nothing there for
    /// up to this time, so that owners can renew first. Exclusive leases do expire during an outage.
    ///
    /// A consumer that was suspended for longer has its messages handled twice. In a shared group, its acknowledgements
    /// of them still count, but its retries and rejections do not.
    pub fn claim_after(self, silence: Duration) -> Self {
        self.edit(|sub| (sub.claim_idle, sub.lease_ttl) = (silence, Some(silence)))
    }

    /// Sets how often this consumer looks for messages to [claim](Self::claim_after). Default: 5 s.
    ///
    /// An idle consumer also polls for scheduled messages every 1.5 s, or every 30% of this period if that is longer.
    ///
    /// A period above 5 s also slows the polls for released messages, which otherwise reach an idle consumer within a
    /// second, or within 1.5 s if the group had no other consumer at the last scan. Replayed dead letters, and entries that
    /// `XNACK` (Redis 8.8) left without an owner, are found with the next scan at the latest. The only consumer of an idle
    /// group scans the first partition in every period, and its other streams once per `claim_after`. Each period varies by
    /// up to 20%.
    pub fn claim_period(self, period: Duration) -> Self {
        self.edit(|sub| sub.claim_period = period)
    }

    /// Sets how many attempts a message gets, including the first, before it is dead-lettered. Default: 5.
    ///
    /// This is the highest [`Job::attempt`]. A process that was suspended for longer than its lease may see a message
    /// of an exclusive partition one extra time.
    ///
    /// An attempt counts as soon as a consumer fetches the message, even if the consumer dies before its handler
    /// starts. A message that was fetched twice without being settled may be what crashes its consumer. A client runs
    /// only one such message at a time, so that one poison message does not take others to the dead letters.
    ///
    /// With a limit of at least 3, the client also starts no other job during the last attempt after a crash, for up to
    /// the handler's timeout. That attempt counts only once the client has waited for its other jobs, so a crash that
    /// they cause meanwhile does not use it. A message over 1 MiB is the exception: its last attempt counts from the
    /// fetch, because the fetch itself may be what crashes the process.
    pub fn max_deliveries(self, deliveries: u32) -> Self {
        self.edit(|sub| sub.max_deliveries = deliveries)
    }

    /// Sets how long a handler may run before it is cancelled and its message is retried. Default: 25 s.
    ///
    /// Jobs from [`subscribe`](Self::subscribe) have no timeout, because your loop owns them.
    pub fn handler_timeout(mut self, timeout: Duration) -> Self {
        self.handlers.timeout = Some(timeout);
        self
    }

    /// Sets the retry backoff: `base` before the first retry, doubling with each attempt up to `cap`. Default: 1 s and
    /// 5 min.
    ///
    /// Each retry waits a random time between half and all of its delay, so that messages that failed together spread
    /// out. It returns some milliseconds after it is due, or up to 1.5 s late if its consumer has died.
    pub fn retry(self, base: Duration, cap: Duration) -> Self {
        self.edit(|sub| (sub.retry_base, sub.retry_cap) = (base, cap))
    }

    /// Skips a message if this group has handled its id within `window`. Default: off. Use the same value in all
    /// consumers of a group.
    ///
    /// Duplicates occur when a send is repeated after a lost reply, possibly to another broker, or when a producer
    /// sends an id twice (see [`Message::unique`](crate::topic::Message::unique)). A duplicate is acknowledged without
    /// a call to the handler.
    ///
    /// The consumer checks two brokers before it delivers a message, which costs a round trip, and updates them
    /// afterwards. Each keeps about 200 bytes per message for `window`. A duplicate gets through if both brokers were
    /// unavailable, out of memory or had lost their data at either time, if a broker joined in between, or if a
    /// newly started consumer had not discovered them yet.
    ///
    /// A new consumer's first messages wait for brokers that are still connecting, because those may have the records.
    /// The wait lasts at most `Timing::connect`, 2 s by default.
    ///
    /// Deduplication never loses a message. A copy in flight delays the others only while its consumer is alive, and a
    /// failed or dead-lettered message does not count as handled.
    pub fn dedupe(self, window: Duration) -> Self {
        self.edit(|sub| sub.dedupe = Some(window))
    }

    /// Makes partitions exclusive: each partition of each broker is leased to one consumer at a time. All consumers of
    /// a group must agree on this setting.
    ///
    /// Partitions are divided evenly, and consumers beyond the number of partitions stay idle. When a consumer joins,
    /// leaves or dies, partitions move within seconds, and the new owner first handles the old owner's unfinished
    /// messages. Use [`Job::fence`] to protect a database from a previous owner's late writes.
    ///
    /// - When a consumer joins, a partition moves once its running handlers have finished, or after
    ///   [`handler_timeout`](Self::handler_timeout) plus 5 s. Shares are balanced again a second or two after a
    ///   handover.
    /// - If a broker restarts without its data, partitions move after their consumer has settled the messages that it
    ///   had already fetched there. This takes at most one lease, and causes no stall warning.
    /// - Reads are not fenced on the broker. A read that is delayed for longer than a lease can take messages after a
    ///   handover. The new owner claims them with its next scan, and handles them late.
    pub fn partitioned(self) -> Self {
        self.edit(|sub| sub.mode = Mode::Partitioned)
    }

    /// Handles the messages of each key, or of each partition, one at a time in the order in which they were stored.
    /// Default: [`Order::None`]. Any other value makes partitions [exclusive](Self::partitioned).
    ///
    /// A key keeps its order when brokers join or are drained, and the group waits for its older messages then. If a broker is
    /// unavailable for longer than `Timing::rehome_after`, its keys move, and the client warns `order_at_risk`.
    /// By default, later messages overtake one that is retried; see [`on_retry`](Self::on_retry).
    pub fn order(self, order: Order) -> Self {
        let group = if order == Order::None { self } else { self.partitioned() };
        group.edit(|sub| sub.order = order)
    }

    /// Sets whether later messages overtake a retried message ([`Retry::Requeue`], the default), or its key or
    /// partition waits for it ([`Retry::Block`]).
    pub fn on_retry(self, what: Retry) -> Self {
        self.edit(|sub| sub.retry = what)
    }

    /// Limits how many messages of one key this consumer handles at once, at least 1. Default: no limit.
    pub fn per_key(self, messages: u32) -> Self {
        self.edit(|sub| sub.per_key = Some(messages))
    }

    /// Sets how long running handlers may continue after [`Stopper::stop`](super::run::Stopper::stop). Default: 10 s.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.handlers.grace = Some(grace);
        self
    }

    /// Joins the group and returns a stream of jobs, which you settle yourself.
    ///
    /// Move computation that takes more than a few milliseconds to a dedicated thread, even from a spawned task;
    /// [`run_on`](Self::run_on) explains why.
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
    /// If the topic or group name is invalid, the client has too many subscriptions, or the client is closed.
    pub async fn subscribe(&self) -> Result<Subscription, Error> {
        let bounds = self.pooled_handlers().for_stream();
        let sub = self.sub(bounds.in_flight)?;
        let origin = self.origin(Some(&sub));
        Ok(Subscription { jobs: Jobs::open(self.topic.client(), sub.into(), bounds, origin).await? })
    }

    /// Builds the engine's description of this subscription.
    pub(crate) fn sub(&self, in_flight: u32) -> Result<Sub, Error> {
        let sub = self.sub.clone()?;
        Ok(Sub { in_flight, handler_timeout: self.handlers.timeout.unwrap_or(sub.handler_timeout), ..sub })
    }

    fn edit(mut self, change: impl FnOnce(&mut Sub)) -> Self {
        if let Ok(sub) = &mut self.sub {
            change(sub);
        }
        self
    }

    pub(super) fn run_plan(&self) -> Plan {
        self.plan(self.pooled_handlers().for_run())
    }

    pub(super) fn blocking_plan(&self) -> Plan {
        self.plan(self.pooled_handlers().for_threads(self.topic.client()))
    }

    /// The size of a full batch, given the application's maximum.
    pub(super) fn batch_size(&self, max: usize) -> usize {
        let max = max.max(1);
        self.handlers.rate.map_or(max, |rate| rate.batch_size(u32::try_from(max).unwrap_or(u32::MAX)) as usize)
    }

    pub(super) fn batch_plan(&self, max: usize) -> Plan {
        self.plan(self.handlers.for_batches(u32::try_from(max).unwrap_or(u32::MAX)))
    }

    fn plan(&self, bounds: Bounds) -> Plan {
        let sub = self.sub(bounds.in_flight);
        let origin = self.origin(sub.as_ref().ok());
        self.handlers.plan(self.topic.client(), sub.map(Source::Topic), bounds, origin)
    }

    fn origin(&self, sub: Option<&Sub>) -> Arc<Origin> {
        let (inbox, topic) = (self.topic.client().inbox(), self.topic.shared_name());
        Origin::controlled(inbox, topic, Arc::clone(&self.name), self.controls.open(), sub.cloned())
    }
}

/// The settings that a runner starts with.
pub(in crate::driver) struct Plan {
    pub(crate) client: crate::driver::Client,
    pub(crate) source: Result<Source, Error>,
    pub(super) bounds: Bounds,
    pub(crate) grace: Duration,
    pub(crate) origin: Arc<Origin>,
}

/// A [`Stream`] of the jobs delivered to one consumer. Created by [`Group::subscribe`].
///
/// Dropping it leaves the group in the background: prefetched messages are released immediately, and you have 5 s to
/// settle the jobs that you hold. Use [`close`](Self::close) to wait for that.
#[must_use = "dropping a subscription leaves the group"]
pub struct Subscription {
    jobs: Jobs,
}

impl Subscription {
    /// Waits for the next job. Returns `None` when the client is closed.
    pub async fn next(&mut self) -> Option<Job> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Waits until the [rate limit](Group::rate) allows the next job and any pause after failures is over, or the client
    /// is closed. [`next`](Self::next) waits for this too; call it first if a timeout on `next` should measure only the time
    /// without messages.
    pub async fn ready(&mut self) {
        self.jobs.resumed().await;
        poll_fn(|cx| self.jobs.poll_ready(cx)).await;
    }

    /// Returns whether messages are waiting for a [limit](Group::limit) or a [pool](Group::pool). If so, a timeout on
    /// [`next`](Self::next) does not mean that the topic is empty.
    #[must_use]
    pub fn has_waiting(&self) -> bool {
        self.jobs.origin.controls.as_ref().is_some_and(|controls| controls.signals.is_holding())
    }

    /// Leaves the group. Prefetched messages are released immediately, and you have `grace` to settle the jobs that you
    /// hold. Resolves when no message is in flight and the settlements have been flushed to the brokers.
    ///
    /// # Errors
    ///
    /// [`Stopped`] if the client was closed meanwhile, which releases all messages.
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
