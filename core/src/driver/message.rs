//! The messages from handles to the driver, their results, and the queues that carry deliveries and events back.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Weak;
use alloc::vec::Vec;
use core::fmt;
use core::mem;
use core::net::SocketAddr;
use core::panic::AssertUnwindSafe;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

pub(crate) use self::listener::{HeardBatch, ListenerQueue};
pub(crate) use self::poll::{Answers, Query, QueryKind};
use super::inbox::{Inbox, Ticket};
use super::reports::{CloseReport, Health, Inspection, SendReport};
use super::settings::Controlled;
use super::source::Source;
use super::telemetry::Meter;
use super::wakers::{park, wake_unlocked};
use crate::call::{Answer, Ask, CallError};
use crate::command::Command;
use crate::diagnostic::{Diagnostic, SignatureRefusals};
use crate::engine::Engine;
use crate::id::{BrokerId, DeliveryId, ListenerId, SubId};
use crate::machine::consumer::JobOutcome;
use crate::op::{Listen, Op, OpError, Outcome, Prefetch, RejectReason, Settled, Verdict};
use crate::output::{BrokerEvent, Delivery, Gap, PartitionEvent, Warning};
use crate::send::Refused;
use crate::sync::{Arc, Mutex};
use crate::time::{Mono, Now};
use crate::topic::Trace;

mod listener;
mod poll;
#[cfg(all(test, not(loom)))]
mod tests;

/// Releases a message without using an attempt.
pub(crate) const UNSTARTED: Verdict = Verdict::Release { started: false };

/// The inbox of a driver.
pub(crate) type Mailbox = Inbox<ToDriver, Completion>;
/// The future result of a request.
pub(crate) type Promise = super::inbox::Promise<ToDriver, Completion>;

impl Mailbox {
    /// Starts a timer on the driver's clock. It also resolves if the driver stops.
    pub(crate) fn timer(self: &Arc<Self>, after: Duration) -> Promise {
        self.push_with_ticket(|ticket| ToDriver::WakeAt { after, ticket })
    }
}

/// A request from a handle to the driver.
#[derive(Debug)]
pub(crate) enum ToDriver {
    /// Answered with `Op` or `Rejected`.
    Submit { op: Op, ticket: Ticket },
    /// Answered with `Answered` or `Rejected`.
    Ask { ask: Box<Ask>, trace: Option<Box<Trace>>, ticket: Ticket },
    /// Settles a delivery. With a ticket, it is answered with `Settled`, which reports a delivery that this process no
    /// longer owns as fenced. `in_runner` names the topic, list or service if a runner's handler has the job.
    Settle { delivery: DeliveryId, decision: Decision, in_runner: Option<Arc<str>>, ticket: Option<Ticket> },
    /// A runner settles deliveries that no handler has any more. There are no results.
    SettleAll(Vec<(DeliveryId, Verdict)>),
    /// Answered with `Resumed` when the subscription is not paused.
    AwaitResume { queue: Arc<Queue>, ticket: Ticket },
    /// Handlers of these deliveries are running.
    Started(Vec<DeliveryId>),
    /// The running handler of this delivery has a shorter timeout than its subscription.
    #[cfg_attr(not(feature = "serde"), allow(dead_code, reason = "only tasks have their own timeouts"))]
    TimeLimit(DeliveryId, Duration),
    /// A handler reports its progress, in percent.
    Progress(DeliveryId, u8),
    /// How long a handler has run, for the outcome of its job.
    Duration(DeliveryId, Duration),
    /// Answered with `Subscribed` or `Rejected`. Deliveries go to the queue.
    Subscribe { sub: Box<(Source, Option<Controlled>)>, prefetch: Prefetch, queue: Arc<Queue>, ticket: Ticket },
    /// Changes a subscription's prefetch settings.
    Prefetch { sub: SubId, prefetch: Prefetch },
    /// Whether the application is unable to start handlers for now, so that other workers should get the messages.
    Suspend(SubId, bool),
    /// Concerns the job controls.
    Control(Box<ControlRequest>),
    /// Answered with what the function reads from the engine and the clocks.
    Read(fn(&Engine, Now) -> Completion, Ticket),
    /// Answered with `Verified`. `begin` starts a check of the sends that are confirmed so far.
    VerifySends { begin: bool, ticket: Ticket },
    /// A call of `send_all` has more messages to submit, until it drops the promise. It gets no result.
    Batch(Ticket),
    /// Releases the queued deliveries. Answered with `Unsubscribed` once no delivery is in flight.
    Unsubscribe { queue: Arc<Queue>, grace: Duration, ticket: Option<Ticket> },
    /// Ends the grace period of an earlier `Unsubscribe`.
    CutGrace(SubId),
    /// Answered with `Subscribed` once new messages are certain to be received, or with `Rejected`. Messages go to the
    /// queue.
    Listen { listen: Listen, heard: Arc<ListenerQueue>, ticket: Ticket },
    /// Ends a broadcast subscription.
    Unlisten(Arc<ListenerQueue>),
    /// The application took this many messages from a listener's queue.
    Taken { listener: ListenerId, messages: u32 },
    /// Answered with `Timer` once `after` has elapsed. Handles have no clock of their own.
    WakeAt { after: Duration, ticket: Ticket },
    /// Begins this many runs of jobs. Answered with the first.
    BeginRuns(u64, Ticket),
    /// Answered with `Timer` when `after` has elapsed from `since`, or from `catch_up` ago if that is later.
    WakeAfter { since: Mono, catch_up: Duration, after: Duration, ticket: Ticket },
    /// Sends all future events to this watcher, until its stream is dropped.
    Watch(Watcher),
    /// Like `Watch`, for diagnostics.
    WatchDiagnostics(Watcher<Diagnostic>),
    /// Passes the outcomes of later subscriptions to this listener.
    WatchOutcomes(OutcomeListener),
    /// Log a diagnostic and pass it to the watchers.
    Report(Box<Diagnostic>),
    /// The client is degraded for as long as this reason has a strong reference.
    Degraded(Weak<Diagnostic>),
    /// Replaces the announcer's destinations.
    AnnounceTo(Vec<SocketAddr>),
    /// Answered with `Health`.
    Health(Ticket),
    /// Answered with `Inspected`.
    Inspect(Ticket),
    /// Answered with `Closed` when the engine has stopped.
    Close { grace: Duration, ticket: Ticket },
}

/// The function of [`Client::on_outcomes`](crate::driver::Client::on_outcomes).
pub(crate) struct OutcomeListener(AssertUnwindSafe<Box<OutcomesFn>>);

type OutcomesFn = dyn Fn(&[JobOutcome]) + Send + Sync;

impl OutcomeListener {
    pub(crate) fn new(listener: Box<OutcomesFn>) -> Self {
        Self(AssertUnwindSafe(listener))
    }

    pub(crate) fn call(&self, outcomes: &[JobOutcome]) {
        (self.0.0)(outcomes);
    }
}

impl fmt::Debug for OutcomeListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OutcomeListener(..)")
    }
}

/// A handle's request to the job controls.
#[derive(Debug)]
pub(crate) enum ControlRequest {
    /// The application wants more deliveries.
    Demand,
    Note(DeliveryId, Note),
    /// Answered with [`Completion::Pair`], for this name.
    Pair(Box<str>, Ticket),
    /// Answered with [`Completion::Script`].
    Script(BrokerId, Command, Ticket),
    /// Answered with [`Completion::Polled`], within this period.
    Poll(Duration, Vec<Query>, Ticket),
}

/// What a handler reports about its job.
#[derive(Debug)]
pub(crate) enum Note {
    Progress(u8),
    Result(Bytes),
}

/// The record brokers of a name, usually two, first choice first.
pub(crate) type Pair = SmallVec<BrokerId, 2>;

/// Why a script has no reply.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The broker is not ready, or the connection was lost. The script may have run.
    Unavailable,
    Refused(Box<Refused>),
}

/// How the application settles a delivery. [`Verdict`] is closed, and cannot gain variants.
#[derive(Debug)]
pub(crate) enum Decision {
    Verdict(Verdict),
    /// Retry the message without using an attempt. The reason may be empty.
    Snooze {
        after: Duration,
        reason: Arc<str>,
    },
    /// Release the message, and pause the subscription for this reason.
    Pause(Arc<str>),
    /// Acknowledge a cancelled job. Only the driver decides this.
    Skip,
}

/// The result of a [`ToDriver`].
#[derive(Debug)]
pub(crate) enum Completion {
    /// The result of an operation.
    Op(Result<Outcome, OpError>),
    /// The engine rejected an operation or a subscription.
    Rejected(RejectReason),
    /// The result of a call.
    Answered(Result<Answer, CallError>),
    /// The result of a settlement.
    Settled(Settled),
    /// The subscription has started.
    Subscribed,
    /// The subscription is not paused.
    Resumed,
    /// The subscription has ended.
    Unsubscribed,
    /// Settlements that ended subscriptions left unconfirmed.
    Unconfirmed(u64),
    /// `None` while the check is under way.
    Verified(Option<SendReport>),
    /// The timer with this deadline has fired.
    Timer(Mono),
    /// A snapshot of the fleet and the counters.
    Inspected(Box<Inspection>),
    Now(Now),
    Run(crate::topic::run::Run),
    /// The record pair of a name, and a random number.
    Pair(Box<(Pair, u64)>),
    Script(Box<Result<crate::reply::Reply, Fault>>),
    Polled(Box<Answers>),
    /// The client's health.
    Health(Health),
    /// The current stalls.
    Stalls(Vec<Diagnostic>),
    /// The time since an ordered group last waited for a join or a drain.
    SinceOrderWait(Option<Duration>),
    /// The announcements refused because of their signature.
    SignatureRefusals(Vec<SignatureRefusals>),
    /// The engine has stopped.
    Closed(CloseReport),
    /// The driver is gone: it was closed, dropped, or it panicked.
    Stopped,
}

/// The deliveries of one subscription, on their way from the driver to the application.
#[derive(Debug)]
pub(crate) struct Queue {
    state: Mutex<QueueState>,
    meter: Meter,
}

#[derive(Debug, Default)]
struct QueueState {
    sub: Option<SubId>,
    deliveries: VecDeque<Delivery>,
    overdue: Vec<DeliveryId>,
    /// Fenced deliveries that have already left the queue. Their handlers must not be started.
    fenced: Vec<DeliveryId>,
    waker: Option<Waker>,
    ended: bool,
    is_grace_over: bool,
    /// How often the application has polled the queue. It wraps around.
    polls: u32,
    has_runner: bool,
    /// How many more deliveries the application would have taken in its last poll.
    wanted: usize,
    /// The demand that the gate knows of.
    known_demand: usize,
}

/// A [`Queue`] that the application should poll, and is not waiting on.
pub(super) struct Unattended {
    pub(super) polls: u32,
    pub(super) has_runner: bool,
}

impl Queue {
    /// Creates an empty queue for a subscription that has not yet started.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(QueueState::default()), meter: Meter::default() })
    }

    /// Counts the deliveries that reach the application.
    pub(crate) fn meter(&self) -> &Meter {
        &self.meter
    }

    // The handler's side.

    /// The next delivery, or `None` once the subscription has ended and the queue is empty.
    ///
    /// Takes one at a time, so that the rest stay in the queue, where unsubscribing releases them.
    pub(crate) fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Option<Delivery>> {
        let mut state = self.state.lock();
        state.polls = state.polls.wrapping_add(1);
        // Deliveries taken this way have already started, so fence notices do not apply.
        state.fenced.clear();
        state.wanted = state.deliveries.is_empty().into();
        if let Some(delivery) = state.deliveries.pop_front() {
            return Poll::Ready(Some(delivery));
        }
        if state.ended {
            return Poll::Ready(None);
        }
        park(state, |state| &mut state.waker, cx.waker())
    }

    /// Takes up to `most` deliveries and all overdue and fence notices under one lock. Used by the handler runner.
    ///
    /// Returns `Ready(true)` if it took a delivery or an overdue notice. Returns `Ready(false)` once the subscription
    /// has ended and the queue is empty; the waker is still woken for later overdue notices.
    pub(crate) fn poll_batch(
        &self,
        cx: &mut Context<'_>,
        most: usize,
        into: &mut VecDeque<Delivery>,
        overdue: &mut Vec<DeliveryId>,
        fenced: &mut Vec<DeliveryId>,
    ) -> Poll<bool> {
        let mut state = self.state.lock();
        (state.polls, state.has_runner) = (state.polls.wrapping_add(1), true);
        let take = most.min(state.deliveries.len());
        state.wanted = most - take;
        if take == state.deliveries.len() && into.is_empty() {
            mem::swap(into, &mut state.deliveries);
        } else {
            into.extend(state.deliveries.drain(..take));
        }
        let moved = take > 0 || !state.overdue.is_empty();
        overdue.append(&mut state.overdue);
        fenced.append(&mut state.fenced);
        if moved {
            return Poll::Ready(true);
        }
        let over = state.ended && state.deliveries.is_empty();
        let pending = park(state, |state| &mut state.waker, cx.waker());
        if over { Poll::Ready(false) } else { pending }
    }

    /// Resolves once the subscription has ended and the queue is empty. Takes no delivery.
    pub(crate) fn poll_ended(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_until(cx, |state| state.ended && state.deliveries.is_empty())
    }

    /// Resolves once the driver has released the messages of the handlers that outlasted the grace period.
    pub(crate) fn poll_grace_over(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_until(cx, |state| state.is_grace_over)
    }

    fn poll_until(&self, cx: &mut Context<'_>, condition: fn(&QueueState) -> bool) -> Poll<()> {
        let state = self.state.lock();
        if condition(&state) {
            return Poll::Ready(());
        }
        park(state, |state| &mut state.waker, cx.waker())
    }

    /// Records that a loop that has found the queue empty would take this many deliveries.
    pub(crate) fn want(&self, count: usize) {
        self.state.lock().wanted = count;
    }

    /// Whether the application wants more than the subscription's gate has seen, so that the driver must be woken.
    pub(crate) fn has_new_demand(&self) -> bool {
        let mut state = self.state.lock();
        let demand = state.wanted.saturating_sub(state.deliveries.len());
        demand > mem::replace(&mut state.known_demand, demand)
    }

    // The driver's side.

    /// How many more deliveries the application would take at once. A loop over a pool's member takes all that have a slot.
    pub(super) fn demand(&self, has_pool: bool) -> usize {
        let mut state = self.state.lock();
        state.known_demand = state.wanted.saturating_sub(state.deliveries.len());
        if has_pool && !state.has_runner { usize::MAX } else { state.known_demand }
    }

    /// Removes a delivery if it is still queued, and returns whether it was. Otherwise tells a runner to cancel its handler.
    pub(super) fn interrupt(&self, delivery: DeliveryId) -> bool {
        let was_queued = self.retract(delivery);
        if !was_queued && self.state.lock().has_runner {
            self.push(&mut Vec::new(), &mut alloc::vec![delivery]);
        }
        was_queued
    }

    /// The subscription's id, once it has started.
    pub(crate) fn sub(&self) -> Option<SubId> {
        self.state.lock().sub
    }

    /// A runner always returns to its queue. The application's own loop needs to only if a message is waiting.
    pub(super) fn unattended(&self) -> Option<Unattended> {
        let state = self.state.lock();
        let is_needed = !state.ended && (state.has_runner || !state.deliveries.is_empty());
        (is_needed && state.waker.is_none()).then(|| Unattended { polls: state.polls, has_runner: state.has_runner })
    }

    pub(super) fn opened(&self, sub: SubId) {
        self.state.lock().sub = Some(sub);
    }

    /// Moves both batches into the queue, and wakes the reader.
    pub(super) fn push(&self, deliveries: &mut Vec<Delivery>, overdue: &mut Vec<DeliveryId>) {
        let mut state = self.state.lock();
        state.deliveries.extend(deliveries.drain(..));
        state.overdue.append(overdue);
        wake_unlocked(state.waker.take(), state);
    }

    /// Removes and returns the deliveries that the application has not taken.
    pub(super) fn reclaim(&self) -> VecDeque<Delivery> {
        mem::take(&mut self.state.lock().deliveries)
    }

    /// Removes a delivery if it is still queued, and returns whether it was. Otherwise wakes the runner, which must
    /// release the delivery promptly if it has not started, because other consumers are waiting for it.
    pub(super) fn retract(&self, delivery: DeliveryId) -> bool {
        let mut state = self.state.lock();
        let at = state.deliveries.iter().position(|of| of.delivery == delivery);
        if let Some(at) = at {
            let found = state.deliveries.remove(at);
            drop(state);
            drop(found);
            return true;
        }
        state.fenced.push(delivery);
        wake_unlocked(state.waker.take(), state);
        false
    }

    /// Tells a runner to drop its handlers.
    pub(super) fn end_grace(&self) {
        let mut state = self.state.lock();
        state.is_grace_over = true;
        wake_unlocked(state.waker.take(), state);
    }

    /// Ends the queue. Deliveries that are already queued can still be taken.
    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        state.ended = true;
        wake_unlocked(state.waker.take(), state);
    }
}

/// A change in the fleet, from [`Client::events`](crate::driver::Client::events). Prefer [`Diagnostic`].
///
/// This enum cannot gain variants, so it omits stalls, handler failures and many other conditions.
/// [`Client::diagnostics`](crate::driver::Client::diagnostics) reports all of them.
#[derive(Clone, Debug)]
pub enum FleetEvent {
    /// A broker joined, left or changed state.
    Broker(Arc<BrokerEvent>),
    /// A problem occurred. No message was lost unless the warning says so.
    Warning(Arc<Warning>),
    /// A consumer of this client acquired or lost a partition.
    Partition(Arc<PartitionEvent>),
    /// A broadcast subscriber of this client missed messages, or may have missed some.
    Gap(Arc<Gap>),
    /// The stream was read too slowly, and this many events before the next one were dropped.
    Skipped(u64),
}

/// An item that can stand in for those that a slow watcher missed.
pub(crate) trait Skipped {
    fn skipped(count: u64) -> Self;
}

impl Skipped for FleetEvent {
    fn skipped(count: u64) -> Self {
        Self::Skipped(count)
    }
}

/// The event queue of one watcher. When it is full, the oldest events are dropped.
#[derive(Debug)]
pub(crate) struct Events<T = FleetEvent> {
    state: Mutex<EventsState<T>>,
}

#[derive(Debug)]
struct EventsState<T> {
    queue: VecDeque<T>,
    skipped: u64,
    waker: Option<Waker>,
    ended: bool,
}

impl<T: Skipped> Events<T> {
    /// Enough for the events of 1,000 brokers that join at once.
    const KEPT: usize = 4_096;

    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(EventsState { queue: VecDeque::new(), skipped: 0, waker: None, ended: false }),
        })
    }

    /// The next event; `None` when the driver has stopped and nothing is left.
    pub(crate) fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        let mut state = self.state.lock();
        let skipped = mem::take(&mut state.skipped);
        if skipped > 0 {
            return Poll::Ready(Some(T::skipped(skipped)));
        }
        if let Some(event) = state.queue.pop_front() {
            return Poll::Ready(Some(event));
        }
        if state.ended {
            return Poll::Ready(None);
        }
        park(state, |state| &mut state.waker, cx.waker())
    }

    pub(super) fn push(&self, event: T) {
        let mut state = self.state.lock();
        let dropped = if state.queue.len() >= Self::KEPT {
            state.skipped += 1;
            state.queue.pop_front()
        } else {
            None
        };
        state.queue.push_back(event);
        wake_unlocked(state.waker.take(), state);
        drop(dropped);
    }

    fn end(&self) {
        let mut state = self.state.lock();
        state.ended = true;
        wake_unlocked(state.waker.take(), state);
    }
}

/// The driver's handle to an event queue. Dropping it ends the queue, even if the driver panics before it has processed
/// the `Watch` message.
#[derive(Debug)]
pub(crate) struct Watcher<T: Skipped = FleetEvent>(Arc<Events<T>>);

impl<T: Skipped> Watcher<T> {
    pub(super) fn new(events: &Arc<Events<T>>) -> Self {
        Self(Arc::clone(events))
    }

    /// Whether the application still holds the stream.
    pub(super) fn has_audience(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    pub(super) fn push(&self, event: T) {
        self.0.push(event);
    }
}

impl<T: Skipped> Drop for Watcher<T> {
    fn drop(&mut self) {
        self.0.end();
    }
}

impl Skipped for Diagnostic {
    fn skipped(count: u64) -> Self {
        Self::skipped(count)
    }
}

impl From<&FleetEvent> for Diagnostic {
    fn from(event: &FleetEvent) -> Self {
        match event {
            FleetEvent::Broker(event) => event.as_ref().into(),
            FleetEvent::Warning(warning) => warning.as_ref().into(),
            FleetEvent::Partition(event) => event.as_ref().into(),
            FleetEvent::Gap(gap) => gap.as_ref().into(),
            FleetEvent::Skipped(count) => Self::skipped(*count),
        }
    }
}

impl From<FleetEvent> for Diagnostic {
    fn from(event: FleetEvent) -> Self {
        Self::from(&event)
    }
}
