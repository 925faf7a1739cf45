//! The client and its handles for topics, channels, services and list queues.

pub(super) mod activity;
mod announcer;
pub(super) mod broadcast;
pub(super) mod diagnostics;
#[cfg(feature = "serde")]
pub(super) mod dispatch;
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

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::any::Any;
use core::fmt;
use core::future::poll_fn;
use core::panic::{RefUnwindSafe, UnwindSafe};
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::sync::OnceLock;

use futures_core::Stream;

use super::certificates::Certificates;
#[cfg(feature = "lists")]
use super::client::list::Sender;
pub use super::error::{Error, InUse, Stopped};
pub use super::fleet::BrokerInfo;
use super::fleet::FleetView;
use super::inbox::{Credits, Handle, Inbox, Submit, Ticket};
use super::message::{Completion, ControlRequest, Events, FleetEvent, Mailbox, Promise, Queue, ToDriver, Watcher};
pub use super::reports::{CloseReport, Inspection, SocketInfo};
use super::settings::Controlled;
use super::source::Source;
use super::telemetry::{HandlerSpans, Handling, OperationSpan, Spans};
use crate::command::Command;
use crate::engine::Engine;
use crate::id::BrokerId;
use crate::mutant::Mutant;
use crate::op::{Call, Op, Outcome, Prefetch, Send, Stored};
use crate::options::Options;
use crate::output::Delivery;
use crate::reply::Reply;
use crate::rng::Seed;
use crate::sync::Arc;
use crate::time::Now;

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
    handle: Handle<ToDriver, Completion>,
    fleet: Arc<FleetView>,
    shared: Arc<Shared>,
    spans: Option<Arc<Spans>>,
    /// Set only in a simulation.
    activity: Option<Arc<activity::Activity>>,
    /// See [`Net::has_threads`](super::net::Net::has_threads).
    pub(super) has_threads: bool,
    #[cfg(feature = "lists")]
    sender: Arc<Sender>,
}

struct Shared {
    options: Options,
    certificates: Arc<Certificates>,
    extension: OnceLock<Box<dyn Any + core::marker::Send + Sync + UnwindSafe + RefUnwindSafe>>,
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
        let certificates = Arc::new(Certificates::new());
        Self {
            handle: Handle::new(&Inbox::new(credits)),
            shared: Arc::new(Shared { options: options.clone(), certificates, extension: OnceLock::new() }),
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

    /// The client's [namespace](crate::options::Options::namespace), without a final colon.
    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        self.options().settings().namespace.as_deref().map(|name| name.trim_end_matches(':'))
    }

    /// Returns a stream of future fleet changes. Prefer [`diagnostics`](Self::diagnostics), which also reports faults.
    #[must_use]
    pub fn events(&self) -> FleetEvents {
        let events = Events::new();
        // If the driver has stopped, the watcher is dropped, which ends the stream.
        let _ = self.handle.push(ToDriver::Watch(Watcher::new(&events)));
        FleetEvents(events)
    }

    /// Returns the current brokers and the client's [counters](crate::stats::Stats).
    ///
    /// # Errors
    ///
    /// [`Stopped`] if the client is closed.
    pub async fn inspect(&self) -> Result<Inspection, Stopped> {
        match self.handle.push_with_ticket(ToDriver::Inspect).await {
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
        match self.read(|engine, _| Completion::Unconfirmed(engine.unconfirmed())).await {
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
        match self.handle.push_with_ticket(|ticket| ToDriver::Close { grace, ticket }).await {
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

    pub(super) fn options(&self) -> &Options {
        &self.shared.options
    }

    pub(super) fn certificates(&self) -> &Arc<Certificates> {
        &self.shared.certificates
    }

    pub(super) fn is_mutant(&self, mutant: Mutant) -> bool {
        self.options().config().is_mutant(mutant)
    }

    /// The state that an upper layer keeps for all clones of this client. There is room for one type.
    pub(super) fn extension<T: Any + core::marker::Send + Sync + UnwindSafe + RefUnwindSafe>(
        &self,
        new: fn() -> T,
    ) -> &T {
        let state: &dyn Any = &**self.shared.extension.get_or_init(|| Box::new(new()));
        state.downcast_ref().expect("only the admin layer extends a client")
    }

    pub(super) fn read(&self, read: fn(&Engine, Now) -> Completion) -> Promise {
        self.handle.push_with_ticket(|ticket| ToDriver::Read(read, ticket))
    }

    /// Reads the driver's clocks.
    pub(super) async fn now(&self) -> Result<Now, Stopped> {
        match self.read(|_, now| Completion::Now(now)).await {
            Ok(Completion::Now(now)) => Ok(now),
            _ => Err(Stopped),
        }
    }

    pub(super) fn view(&self) -> &Arc<FleetView> {
        &self.fleet
    }

    /// Submits `op` on the first poll, or once the backlog has room. Dropping the future after that does not cancel
    /// `op`.
    pub(crate) fn submit(&self, op: Op) -> Submit<'_, ToDriver, Completion, impl FnOnce(Ticket) -> ToDriver + use<>> {
        self.handle.submit(op.weight(), move |ticket| ToDriver::Submit { op, ticket })
    }

    /// Like [`submit`](Self::submit), for a message. Starts its span if spans are on.
    #[inline]
    fn submit_send(
        &self,
        mut op: Op,
    ) -> (Submit<'_, ToDriver, Completion, impl FnOnce(Ticket) -> ToDriver + use<>>, OperationSpan) {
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
        let (feed, promise) = self.open_feed(sub, prefetch, controls);
        match promise.await {
            Ok(Completion::Subscribed) => Ok(feed),
            Ok(Completion::Rejected(why)) => Err(Error::Rejected(why)),
            _ => Err(Error::Stopped),
        }
    }

    /// Starts a subscription without waiting. The promise tells whether the driver accepted it.
    pub(crate) fn open_feed(
        &self,
        sub: impl Into<Source>,
        prefetch: Prefetch,
        controls: Option<Controlled>,
    ) -> (Feed, Promise) {
        let sub = Box::new((sub.into(), controls));
        let spans = self.spans.as_ref().map(|spans| HandlerSpans::new(spans, &sub.0));
        // The feed exists before the driver replies, so that a cancelled caller drops it and unsubscribes.
        let feed = Feed { queue: Queue::new(), client: self.clone(), spans, stopped: false };
        let queue = Arc::clone(&feed.queue);
        let promise = self.handle.push_with_ticket(|ticket| ToDriver::Subscribe { sub, prefetch, queue, ticket });
        (feed, promise)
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
            let _ = self.client.handle.push(ToDriver::Control(ControlRequest::Demand.into()));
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
    pub(crate) fn begin_stop(&mut self, grace: Duration) -> Promise {
        self.stopped = true;
        let queue = Arc::clone(&self.queue);
        self.client.handle.push_with_ticket(|ticket| ToDriver::Unsubscribe { queue, grace, ticket: Some(ticket) })
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        if !self.stopped {
            let queue = Arc::clone(&self.queue);
            // If the driver has stopped, it has already released everything.
            let _ = self.client.handle.push(ToDriver::Unsubscribe { queue, grace: BACKGROUND_GRACE, ticket: None });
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
