//! The client and its handles for topics, channels, services and list queues.

pub(super) mod activity;
mod announcer;
pub(super) mod broadcast;
pub(super) mod error_kind;
pub(super) mod group;
pub(super) mod job;
#[cfg(feature = "serde")]
pub(super) mod json;
#[cfg(feature = "lists")]
pub(crate) mod list;
pub(super) mod readiness;
pub(super) mod resends;
pub(super) mod run;
pub(super) mod sends;
pub(super) mod service;
pub(super) mod topic;
pub(super) mod verdict;
pub(super) mod worker;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use futures_core::Stream;

use super::admin;
#[cfg(feature = "lists")]
use super::client::list::Sender;
use super::controls::{self, Controlled};
use super::inbox::{Credits, Handle, Inbox, Receipt, Submit, Ticket};
use super::message::{Completion, Events, FleetEvent, FleetView, Mailbox, Message, Queue, Source, Watcher};
use super::telemetry::{HandlerSpans, Handling, OperationSpan, Spans};
use crate::announce::Guid;
use crate::call::{BadServiceName, CallError};
use crate::command::Command;
use crate::config::Endpoint;
use crate::id::BrokerId;
use crate::list::BadListName;
use crate::op::{Call, Op, OpError, Outcome, PartitionsDiffer, Prefetch, RejectReason, Send, Stored};
use crate::options::Options;
use crate::output::{Delivery, Unready};
use crate::reply::Reply;
use crate::rng::Seed;
use crate::stats::Stats;
use crate::sync::Arc;
use crate::time::Mono;
use crate::topic::BadName;

/// The grace period when the application drops a client or subscription without closing it.
pub(super) const BACKGROUND_GRACE: Duration = Duration::from_secs(5);

/// A connection to a fleet of brokers. Create one per process with a runtime crate's `connect_with`, and clone it
/// freely: clones share the same connections.
///
/// The client is the entry point to [topics](Self::topic), [broadcast channels](Self::broadcast),
/// [services](Self::service) and [administration](Self::admin). A background task, the *driver*, does all I/O and
/// reconnects automatically.
///
/// ```
/// # use std::time::Duration;
/// # use flota_core::driver::{Client, Error};
/// # async fn example(client: Client) -> Result<(), Error> {
/// client.topic("orders").send("4 apples").await?;
///
/// let report = client.close(Duration::from_secs(10)).await?;
/// assert_eq!(report.failed, 0);
/// # Ok(())
/// # }
/// ```
///
/// Call [`close`](Self::close) before the process exits. If you drop the last clone instead, including those in topics
/// and subscriptions, the driver shuts down in the background. It gives unfinished work up to 5 s, and then the brokers
/// up to 3 s to confirm the results.
#[derive(Clone)]
pub struct Client {
    handle: Handle<Message, Completion>,
    fleet: Arc<FleetView>,
    admin: Arc<admin::Shared>,
    spans: Option<Arc<Spans>>,
    /// Set only in a simulation.
    activity: Option<Arc<activity::Activity>>,
    /// See [`Net::has_threads`](super::net::Net::has_threads).
    pub(super) has_threads: bool,
    #[cfg(feature = "lists")]
    sender: Arc<Sender>,
}

impl Client {
    #[cfg_attr(not(feature = "lists"), allow(unused_variables, reason = "only list queues draw ids here"))]
    pub(super) fn new(options: &Options, seed: Seed) -> Self {
        let config = options.config();
        let credits = Credits {
            ops: config.limits.backlog_ops as usize,
            bytes: usize::try_from(config.limits.backlog_bytes).unwrap_or(usize::MAX),
        };
        let fleet = Arc::new(FleetView::new());
        Self {
            handle: Handle::new(&Inbox::new(credits)),
            admin: Arc::new(admin::Shared::new(options)),
            spans: Spans::of(options, &fleet).map(Arc::new),
            activity: None,
            has_threads: true,
            fleet,
            #[cfg(feature = "lists")]
            sender: Arc::new(Sender::new(config, seed)),
        }
    }

    /// Waits until at least one broker is ready. There is no timeout; [`ready_within`](Self::ready_within) has one, and
    /// explains a failure.
    ///
    /// This is optional, because sends and consumers wait for a broker themselves.
    ///
    /// # Errors
    ///
    /// [`Stopped`] if the client is closed first.
    pub async fn ready(&self) -> Result<(), Stopped> {
        self.until(|fleet| fleet.iter().any(|broker| broker.ready)).await
    }

    /// Waits until `wanted` returns `true` for the fleet. It is called immediately and after every change.
    ///
    /// ```
    /// # use flota_core::driver::{Client, Stopped};
    /// # async fn example(client: Client) -> Result<(), Stopped> {
    /// client.until(|fleet| fleet.iter().filter(|broker| broker.ready).count() >= 3).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Stopped`] if the client is closed first.
    pub async fn until(&self, wanted: impl Fn(&[BrokerInfo]) -> bool) -> Result<(), Stopped> {
        let mut watch = self.fleet.watch();
        if poll_fn(|cx| watch.poll_until(cx, &wanted)).await { Ok(()) } else { Err(Stopped) }
    }

    /// Returns a snapshot of the brokers, taken when the fleet last changed.
    ///
    /// A replica or a replaced primary is left out while its primary is ready, because the two are one broker. [`inspect`](Self::inspect)
    /// lists both.
    #[must_use]
    pub fn fleet(&self) -> Arc<Vec<BrokerInfo>> {
        self.fleet.brokers()
    }

    /// Returns a stream of future fleet changes. Prefer [`diagnostics`](Self::diagnostics), which also reports faults.
    #[must_use]
    pub fn events(&self) -> FleetEvents {
        let events = Events::new();
        // If the driver has stopped, the watcher is dropped, which ends the stream.
        let _ = self.handle.push(Message::Watch(Watcher::new(&events)));
        FleetEvents(events)
    }

    /// Returns the current brokers and the client's [counters](Stats).
    ///
    /// # Errors
    ///
    /// [`Stopped`] if the client is closed.
    pub async fn inspect(&self) -> Result<Inspection, Stopped> {
        match self.handle.push_with_ticket(Message::Inspect).await {
            Ok(Completion::Inspected(inspection)) => Ok(*inspection),
            _ => Err(Stopped),
        }
    }

    /// Sends a prepared [`Send`] request. Applications normally use [`Topic::send`](super::Topic::send), which behaves
    /// the same.
    ///
    /// # Errors
    ///
    /// As for [`Topic::send`](super::Topic::send).
    pub async fn send(&self, send: Send) -> Result<Stored, Error> {
        let (submit, span) = self.submit_send(Op::Send(send));
        span.finish_send(stored(submit.await.ok()))
    }

    /// Runs a Redis command on one broker, for administration. The command is never retried.
    ///
    /// The command shares a connection with the client's other traffic, so it must not block, must have exactly one
    /// reply, and must not change the connection's state. `SUBSCRIBE`, `MONITOR`, `CLIENT REPLY`, `MULTI`, `SELECT`,
    /// similar commands and the empty command are refused with [`RejectReason::NotOneAnswer`](crate::op::RejectReason).
    ///
    /// In a namespace, pass keys without the prefix: see [`Call`].
    ///
    /// # Errors
    ///
    /// If the broker is unavailable, the connection is lost, or the broker replies with an error.
    pub async fn command(&self, broker: BrokerId, command: Command) -> Result<Reply, Error> {
        let completion = self.submit(Call { broker, command }.into()).await;
        match completion.map_or(Err(Error::Stopped), Completion::into_outcome)? {
            Outcome::Reply(reply) => Ok(reply),
            Outcome::Stored(_) => unreachable!("a command cannot complete as stored"),
        }
    }

    /// Returns how many acknowledgements, retries and rejections were still unconfirmed when their subscription ended,
    /// since the client started. Those messages may be delivered again. Releases are not counted.
    ///
    /// # Errors
    ///
    /// [`Stopped`] if the client is closed.
    pub async fn unconfirmed(&self) -> Result<u64, Stopped> {
        match self.handle.push_with_ticket(Message::Unconfirmed).await {
            Ok(Completion::Unconfirmed(count)) => Ok(count),
            _ => Err(Stopped),
        }
    }

    /// Closes the client and all its clones, and reports unfinished work.
    ///
    /// 1. Consumers stop fetching and release prefetched messages. Running handlers have `grace` to finish, and can
    ///    still send, push, publish and call.
    /// 2. Services stop after the handlers of topics and lists, which may call them.
    /// 3. Calls of [`send_all`](super::Topic::send_all) that have begun submit their remaining messages.
    /// 4. New operations are refused, and so are sends that still wait for room in a full backlog. Accepted operations
    ///    have the rest of `grace`, also to find a broker. Sends that a failover may have lost are
    ///    [sent again](Self::verify_sends).
    /// 5. Operations that a broker has yet to confirm get 3 s more.
    ///
    /// Keep polling each [`Run`](super::Run) meanwhile, because its handlers run inside it. It then resolves with
    /// [`Error::Stopped`]; use its [`Stopper`](super::Stopper) first to get `Ok`.
    ///
    /// # Errors
    ///
    /// [`Stopped`] if the client was already closed.
    pub async fn close(self, grace: Duration) -> Result<CloseReport, Stopped> {
        match self.handle.push_with_ticket(|ticket| Message::Close { grace, ticket }).await {
            Ok(Completion::Closed(report)) => Ok(report),
            _ => Err(Stopped),
        }
    }

    // Used by the other handles.

    pub(crate) fn inbox(&self) -> &Arc<Mailbox> {
        &self.handle
    }

    #[cfg(feature = "lists")]
    pub(super) fn sender(&self) -> &Sender {
        &self.sender
    }

    pub(super) fn admin_shared(&self) -> &admin::Shared {
        &self.admin
    }

    /// Reads the driver's clocks.
    pub(super) async fn now(&self) -> Result<crate::time::Now, Stopped> {
        match self.handle.push_with_ticket(Message::Now).await {
            Ok(Completion::Now(now)) => Ok(now),
            _ => Err(Stopped),
        }
    }

    pub(super) fn view(&self) -> &Arc<FleetView> {
        &self.fleet
    }

    /// Submits `op` on the first poll, or once the backlog has room. Dropping the future after that does not cancel
    /// `op`.
    pub(crate) fn submit(&self, op: Op) -> Submit<'_, Message, Completion, impl FnOnce(Ticket) -> Message + use<>> {
        self.handle.submit(op.weight(), move |ticket| Message::Submit { op, ticket })
    }

    /// Like [`submit`](Self::submit), for a message. Starts its span if spans are on.
    #[inline]
    fn submit_send(
        &self,
        mut op: Op,
    ) -> (Submit<'_, Message, Completion, impl FnOnce(Ticket) -> Message + use<>>, OperationSpan) {
        let span = self.spans.as_ref().map(|spans| spans.send(&mut op)).unwrap_or_default();
        (self.submit(op), span)
    }

    /// Subscribes and returns the feed that receives the deliveries.
    pub(crate) async fn feed(
        &self,
        sub: impl Into<Source>,
        prefetch: Prefetch,
        controls: Option<Controlled>,
    ) -> Result<Feed, Error> {
        let (feed, receipt) = self.open_feed(sub, prefetch, controls);
        match receipt.await {
            Ok(Completion::Subscribed) => Ok(feed),
            Ok(Completion::Rejected(why)) => Err(Error::Rejected(why)),
            _ => Err(Error::Stopped),
        }
    }

    /// Starts a subscription without waiting. The receipt tells whether the driver accepted it.
    pub(crate) fn open_feed(
        &self,
        sub: impl Into<Source>,
        prefetch: Prefetch,
        controls: Option<Controlled>,
    ) -> (Feed, Receipt<Message, Completion>) {
        let sub = Box::new((sub.into(), controls));
        let spans = self.spans.as_ref().map(|spans| HandlerSpans::new(spans, &sub.0));
        // The feed exists before the driver replies, so that a cancelled caller drops it and unsubscribes.
        let feed = Feed { queue: Queue::new(), client: self.clone(), spans, stopped: false };
        let queue = Arc::clone(&feed.queue);
        let receipt = self.handle.push_with_ticket(|ticket| Message::Subscribe { sub, prefetch, queue, ticket });
        (feed, receipt)
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("brokers", &self.fleet().len()).finish_non_exhaustive()
    }
}

/// The receiving end of a subscription's queue. Dropping it unsubscribes and releases the queued messages.
#[derive(Debug)]
pub(crate) struct Feed {
    queue: Arc<Queue>,
    client: Client,
    spans: Option<Box<HandlerSpans>>,
    stopped: bool,
}

impl Feed {
    pub(crate) fn queue(&self) -> &Arc<Queue> {
        &self.queue
    }

    /// Wakes the subscription's gate if the last poll of the queue asked for more than the gate knows.
    pub(in crate::driver) fn announce_demand(&self) {
        if self.queue.has_new_demand() {
            // If the driver has stopped, the queue ends.
            let _ = self.client.handle.push(Message::Control(controls::Request::Demand.into()));
        }
    }

    /// Records that the application starts to handle `deliveries`, for metrics and spans.
    #[inline]
    pub(in crate::driver) fn start_handling(&self, deliveries: &[Delivery]) -> Handling {
        Handling::start(self.queue.meter(), self.spans.as_deref(), deliveries)
    }

    /// Releases the queued messages, and waits up to `grace` for verdicts on the others. Resolves when none is in
    /// flight.
    pub(crate) async fn stop(mut self, grace: Duration) -> Result<(), Stopped> {
        match self.begin_stop(grace).await {
            Ok(Completion::Unsubscribed) => Ok(()),
            _ => Err(Stopped),
        }
    }

    /// Starts [`stop`](Self::stop) without waiting for it.
    pub(crate) fn begin_stop(&mut self, grace: Duration) -> Receipt<Message, Completion> {
        self.stopped = true;
        let queue = Arc::clone(&self.queue);
        self.client.handle.push_with_ticket(|ticket| Message::Unsubscribe { queue, grace, ticket: Some(ticket) })
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        if !self.stopped {
            let queue = Arc::clone(&self.queue);
            // If the driver has stopped, it has already released everything.
            let _ = self.client.handle.push(Message::Unsubscribe { queue, grace: BACKGROUND_GRACE, ticket: None });
        }
    }
}

/// Converts the completion of a send or push. `None` means that the driver has stopped.
pub(super) fn stored(completion: Option<Completion>) -> Result<Stored, Error> {
    match completion.map_or(Err(Error::Stopped), Completion::into_outcome)? {
        Outcome::Stored(stored) => Ok(stored),
        Outcome::Reply(_) => unreachable!("a send cannot complete with a command reply"),
    }
}

impl Completion {
    fn into_outcome(self) -> Result<Outcome, Error> {
        match self {
            Self::Op(result) => result.map_err(Error::Op),
            Self::Rejected(why) => Err(Error::Rejected(why)),
            _ => Err(Error::Stopped),
        }
    }
}

/// A stream of fleet changes, created by [`Client::events`]. Prefer [`Diagnostics`](super::Diagnostics).
///
/// The stream ends when the client is closed.
#[derive(Debug)]
pub struct FleetEvents(Arc<Events>);

impl FleetEvents {
    /// Waits for the next event. Returns `None` when the client is closed.
    pub async fn next(&mut self) -> Option<FleetEvent> {
        poll_fn(|cx| self.0.poll_next(cx)).await
    }
}

impl Stream for FleetEvents {
    type Item = FleetEvent;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<FleetEvent>> {
        self.0.poll_next(cx)
    }
}

/// The state of one broker, as returned by [`Client::fleet`].
#[derive(Clone, Debug)]
pub struct BrokerInfo {
    /// The id that messages and [`Client::command`] use for this broker.
    pub id: BrokerId,
    /// The GUID in the broker's latest announcement, or `None` for a configured broker.
    pub guid: Option<Guid>,
    /// The broker's address.
    pub address: Endpoint,
    /// Whether the broker can receive messages.
    pub ready: bool,
    /// Why the broker is not ready, if known.
    pub unready: Option<Unready>,
    /// Whether the broker is leaving the fleet. Consumers read it until it is empty.
    pub leaving: bool,
    /// The number of announcements accepted from this broker.
    pub announcements: u64,
    /// When the broker joined the fleet, on the driver's monotonic clock.
    pub joined: Mono,
    /// Whether the broker was configured rather than discovered.
    pub is_static: bool,
}

/// A snapshot of a client, returned by [`Client::inspect`].
#[derive(Clone, Debug)]
pub struct Inspection {
    /// The brokers in the fleet.
    pub fleet: Vec<BrokerInfo>,
    /// Counters since the client started.
    pub stats: Stats,
    /// The UDP socket that receives announcements, if there is one.
    pub socket: Option<SocketInfo>,
    /// How many times the driver task has been woken.
    pub turns: u64,
    /// When the snapshot was taken, on the driver's monotonic clock.
    pub at: Mono,
}

/// Operating system statistics for the UDP socket that receives announcements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SocketInfo {
    /// The size of the receive buffer in bytes, as the operating system reports it.
    pub receive_buffer_bytes: usize,
    /// Datagrams dropped because the buffer was full, or `None` if the operating system does not report them.
    pub dropped: Option<u64>,
}

/// The result of [`Client::close`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CloseReport {
    /// Work that did not finish after closing began: operations that failed or were refused, messages still being handled
    /// when the grace period ended, settlements that their broker did not confirm, and sends that a failover may have lost.
    pub failed: u64,
}

/// The error of a client operation. [`kind`](Self::kind) classifies it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The topic or channel name is invalid. Nothing was sent.
    Name(BadName),
    /// The list queue name is invalid. Nothing was sent.
    ListName(BadListName),
    /// The service name is invalid. Nothing was sent.
    ServiceName(BadServiceName),
    /// The client refused the operation, for example because a body is too large. Nothing was sent.
    Rejected(RejectReason),
    /// The client accepted the operation, but it failed. The [`OpError`] tells whether it may have taken effect.
    Op(OpError),
    /// A call to a service failed.
    Call(CallError),
    /// A value could not be serialized as JSON; holds the encoder's message. Nothing was sent.
    Encode(String),
    /// The change would reduce a topic's partition count. Nothing was changed.
    Shrinks(Box<PartitionsDiffer>),
    /// The topic or group has active consumers. Nothing was changed.
    InUse(Box<InUse>),
    /// No ready broker has the consumer group. Nothing was changed.
    NoGroup {
        /// The topic's name.
        topic: String,
        /// The group's name.
        group: String,
    },
    /// A required broker is unavailable or not in the fleet. A fleet-wide change was still applied to the other
    /// brokers.
    NoSuchBroker(Endpoint),
    /// The broker cannot be drained, because every other broker is unavailable or draining.
    LastBroker(Endpoint),
    /// The broker is no longer draining: the drain was cancelled or the broker lost its data.
    NotDraining(Endpoint),
    /// A drain cannot move the messages of this topic, because no other broker has free memory.
    NoRoom(Arc<str>),
    /// The client was closed, or its driver task has stopped. An operation in progress may have taken effect.
    Stopped,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(why) => why.fmt(f),
            Self::ListName(why) => why.fmt(f),
            Self::ServiceName(why) => why.fmt(f),
            Self::Call(why) => why.fmt(f),
            Self::Rejected(why) => why.fmt(f),
            Self::Op(why) => why.fmt(f),
            Self::Encode(why) => write!(f, "cannot encode the value as JSON: {why}"),
            Self::Shrinks(why) => {
                let PartitionsDiffer { topic, broker, ours, theirs } = &**why;
                write!(f, "topic {topic} has {theirs} partitions on {broker} and cannot shrink to {ours}")
            }
            Self::InUse(why) => why.fmt(f),
            Self::NoGroup { topic, group } => {
                write!(f, "group {group} of topic {topic} was not found on any available broker")
            }
            Self::NoSuchBroker(broker) => write!(f, "broker {broker} is unavailable or not a member of the fleet"),
            Self::LastBroker(broker) => {
                write!(
                    f,
                    "cannot drain {broker}: it is the last broker that accepts messages; add another broker first"
                )
            }
            Self::NotDraining(broker) => {
                write!(f, "{broker} is no longer draining: the drain was cancelled or the broker lost its data")
            }
            Self::NoRoom(topic) => write!(
                f,
                "no other broker has memory left for the messages of topic {topic}; free memory or add a broker"
            ),
            Self::Stopped => Stopped.fmt(f),
        }
    }
}

/// The active consumers that prevented a change; see [`Error::InUse`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InUse {
    /// The topic's name.
    pub topic: String,
    /// The group and name of each consumer.
    pub consumers: Vec<(String, String)>,
}

impl fmt::Display for InUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Keeps the message to about one line.
        const MAX_LISTED: usize = 5;
        write!(f, "{} is being consumed by ", self.topic)?;
        for (n, (group, name)) in self.consumers.iter().take(MAX_LISTED).enumerate() {
            write!(f, "{}{name} (group {group})", if n > 0 { ", " } else { "" })?;
        }
        match self.consumers.len().saturating_sub(MAX_LISTED) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

impl core::error::Error for Error {}

/// The error returned when the client was closed, or its driver task has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stopped;

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the client was closed, or its driver task has stopped")
    }
}

impl core::error::Error for Stopped {}

impl From<Stopped> for Error {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}
