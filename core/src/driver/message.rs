//! What handles say to the driver, what they get for it, and the queues between them.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::mem;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use super::client::broadcast::ListenerQueue;
use super::client::{BrokerInfo, CloseReport, Inspection};
use super::inbox::{Inbox, Ticket, refresh, wake};
use crate::call::{Answer, Ask, CallError, Serve};
use crate::diagnostic::Diagnostic;
use crate::id::{DeliveryId, ListenerId, SubId};
use crate::list::ListSub;
use crate::op::{Listen, Op, OpError, Outcome, Prefetch, Reject, Settled, Sub, Verdict};
use crate::output::{BrokerEvent, Delivery, Gap, PartitionEvent, Warning};
use crate::sync::{Arc, Mutex};

#[cfg(all(test, loom))]
mod loom;
#[cfg(all(test, not(loom)))]
mod tests;

/// The inbox of a driver.
pub(crate) type Mailbox = Inbox<Message, Completion>;

/// What a handle says to the driver.
#[derive(Debug)]
pub(crate) enum Message {
    /// Answered with `Op` or `Rejected`.
    Submit { op: Op, ticket: Ticket },
    /// Answered with `Answered` or `Rejected`.
    Ask { ask: Box<Ask>, ticket: Ticket },
    /// A verdict; with a ticket it is answered with `Settled`. A delivery that is no longer this process's is answered
    /// as fenced.
    Settle { delivery: DeliveryId, verdict: Verdict, ticket: Option<Ticket> },
    /// A turn's verdicts, of which nobody wants to hear.
    SettleAll(Vec<(DeliveryId, Verdict)>),
    /// Handlers of these deliveries are running.
    Started(Vec<DeliveryId>),
    /// Answered with `Subscribed` or `Rejected`. Deliveries go to the queue.
    Subscribe { sub: Box<Source>, prefetch: Prefetch, queue: Arc<Queue>, ticket: Ticket },
    /// Changes a subscription's prefetch settings.
    Prefetch { sub: SubId, prefetch: Prefetch },
    /// Answered with `Unconfirmed`.
    Unconfirmed(Ticket),
    /// Answered with `Unsubscribed` when nothing of it is in hand any more. What still lies in the queue is given back.
    Unsubscribe { queue: Arc<Queue>, grace: Duration, ticket: Option<Ticket> },
    /// Answered with `Subscribed` when nothing is missed any more, or `Rejected`. Messages go to the queue.
    Listen { listen: Listen, heard: Arc<ListenerQueue>, ticket: Ticket },
    /// Nobody listens there any more.
    Unlisten(Arc<ListenerQueue>),
    /// So many messages were taken from a listener's queue.
    Taken { listener: ListenerId, messages: u32 },
    /// Answered with `Timer` when that much time has passed: handles have no clock of their own.
    WakeAt { after: Duration, ticket: Ticket },
    /// Tell these about every event from now on, as long as somebody else holds them.
    Watch(Watcher),
    /// Like `Watch`, for diagnostics.
    WatchDiagnostics(Watcher<Diagnostic>),
    /// Log a diagnostic and pass it to the watchers.
    Report(Box<Diagnostic>),
    /// Answered with `Stalls`.
    Stalls(Ticket),
    /// Answered with `Inspected`.
    Inspect(Ticket),
    /// Answered with `Closed` when the engine has stopped.
    Close { grace: Duration, ticket: Ticket },
}

/// What a subscription takes messages from.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    Topic(Sub),
    List(ListSub),
    Service(Serve),
}

impl Source {
    /// Names it in diagnostics.
    pub(super) fn describe(&self) -> alloc::string::String {
        match self {
            Self::Topic(sub) => alloc::format!("topic {:?}, group {:?}", sub.topic.name(), sub.group),
            Self::List(sub) => alloc::format!("list {:?}", sub.list.name()),
            Self::Service(serve) => alloc::format!("service {:?}", serve.service.name()),
        }
    }

    pub(super) fn handler_timeout(&self) -> Duration {
        match self {
            Self::Topic(sub) => sub.handler_timeout,
            Self::List(sub) => sub.handler_timeout,
            Self::Service(serve) => serve.handler_timeout,
        }
    }
}

impl From<Sub> for Source {
    fn from(sub: Sub) -> Self {
        Self::Topic(sub)
    }
}

impl From<ListSub> for Source {
    fn from(sub: ListSub) -> Self {
        Self::List(sub)
    }
}

/// The answer to a message.
#[derive(Debug)]
pub(crate) enum Completion {
    /// What came of an operation.
    Op(Result<Outcome, OpError>),
    /// An operation or subscription was not accepted; it is dropped.
    Rejected(Reject),
    /// What came of a call.
    Answered(Result<Answer, CallError>),
    /// What the broker made of a verdict.
    Settled(Settled),
    /// The queue will be filled.
    Subscribed,
    /// The queue has ended.
    Unsubscribed,
    /// Settlements that ended subscriptions left unconfirmed.
    Unconfirmed(u64),
    /// The time is over.
    Timer,
    /// The fleet and the counters as they are.
    Inspected(Box<Inspection>),
    /// The current stalls.
    Stalls(Vec<Diagnostic>),
    /// The engine has stopped.
    Closed(CloseReport),
    /// The driver is gone: it was closed, dropped, or it panicked.
    Stopped,
}

/// Deliveries of one subscription, from the driver to whoever handles them.
#[derive(Debug)]
pub(crate) struct Queue {
    state: Mutex<QueueState>,
}

#[derive(Debug, Default)]
struct QueueState {
    sub: Option<SubId>,
    deliveries: VecDeque<Delivery>,
    overdue: Vec<DeliveryId>,
    /// Nobody should begin to handle these any more, and they do not lie here.
    fenced: Vec<DeliveryId>,
    waker: Option<Waker>,
    ended: bool,
}

impl Queue {
    /// An empty queue of a subscription to be.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(QueueState::default()) })
    }

    // The handler's side.

    /// The next delivery; `None` when the subscription has ended and nothing is left.
    ///
    /// What a loop over single deliveries wants: what it has not asked for stays where an unsubscription gives it back.
    pub(crate) fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Option<Delivery>> {
        let mut state = self.state.lock();
        // What was asked for has begun.
        state.fenced.clear();
        if let Some(delivery) = state.deliveries.pop_front() {
            return Poll::Ready(Some(delivery));
        }
        if state.ended {
            return Poll::Ready(None);
        }
        let replaced = refresh(&mut state.waker, cx.waker());
        drop(state);
        drop(replaced);
        Poll::Pending
    }

    /// Moves up to `most` deliveries, every overdue one, and those not to begin any more, in one lock: what a runner wants.
    ///
    /// Ready with true when it moved anything, with false when the subscription has ended and nothing is left but what may
    /// become overdue: the waker hears of that.
    pub(crate) fn poll_batch(
        &self,
        cx: &mut Context<'_>,
        most: usize,
        into: &mut VecDeque<Delivery>,
        overdue: &mut Vec<DeliveryId>,
        fenced: &mut Vec<DeliveryId>,
    ) -> Poll<bool> {
        let mut state = self.state.lock();
        let take = most.min(state.deliveries.len());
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
        let replaced = refresh(&mut state.waker, cx.waker());
        drop(state);
        drop(replaced);
        if over { Poll::Ready(false) } else { Poll::Pending }
    }

    // The driver's side.

    /// The subscription it belongs to, once there is one.
    pub(crate) fn sub(&self) -> Option<SubId> {
        self.state.lock().sub
    }

    pub(super) fn opened(&self, sub: SubId) {
        self.state.lock().sub = Some(sub);
    }

    /// Hands over a batch and empties it.
    pub(super) fn push(&self, deliveries: &mut Vec<Delivery>, overdue: &mut Vec<DeliveryId>) {
        let mut state = self.state.lock();
        state.deliveries.extend(deliveries.drain(..));
        state.overdue.append(overdue);
        let waker = state.waker.take();
        drop(state);
        wake(waker);
    }

    /// Takes back what nobody has taken.
    pub(super) fn reclaim(&self) -> VecDeque<Delivery> {
        mem::take(&mut self.state.lock().deliveries)
    }

    /// Takes one back, if nobody has taken it. A runner that has taken it and not begun gives it back itself, at once:
    /// others wait for it.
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
        let waker = state.waker.take();
        drop(state);
        wake(waker);
        false
    }

    /// Nothing comes any more. What lies in it may still be taken.
    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        state.ended = true;
        let waker = state.waker.take();
        drop(state);
        wake(waker);
    }
}

/// Something that happened to the fleet, or that an operator should know.
#[derive(Clone, Debug)]
pub enum FleetEvent {
    /// A member joined, left, or changed its state.
    Broker(Arc<BrokerEvent>),
    /// Nothing is lost unless it says so.
    Warning(Arc<Warning>),
    /// A partition has come to a consumer of this client, or gone.
    Partition(Arc<PartitionEvent>),
    /// A listener of this client has missed messages of its channel, or may have.
    Gap(Arc<Gap>),
    /// The reader was too slow: this many events before the next one are gone.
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

/// Events for one watcher. The oldest give way when it does not keep up.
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
    /// More than a fleet of a thousand brokers says when all of them join at once.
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
        let replaced = refresh(&mut state.waker, cx.waker());
        drop(state);
        drop(replaced);
        Poll::Pending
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
        let waker = state.waker.take();
        drop(state);
        drop(dropped);
        wake(waker);
    }

    fn end(&self) {
        let mut state = self.state.lock();
        state.ended = true;
        let waker = state.waker.take();
        drop(state);
        wake(waker);
    }
}

/// The driver's hold of a watcher's events. They end when it is dropped, also by a driver that panics before it has
/// looked at what it was told.
#[derive(Debug)]
pub(crate) struct Watcher<T: Skipped = FleetEvent>(Arc<Events<T>>);

impl<T: Skipped> Watcher<T> {
    pub(super) fn new(events: &Arc<Events<T>>) -> Self {
        Self(Arc::clone(events))
    }

    /// Whether somebody else holds them.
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

/// The fleet as the driver last saw it change, for anybody to look at.
#[derive(Debug)]
pub(crate) struct FleetView {
    state: Mutex<FleetState>,
}

#[derive(Debug)]
struct FleetState {
    brokers: Arc<Vec<BrokerInfo>>,
    /// By a number of each who waits.
    waiting: BTreeMap<u64, Waker>,
    last: u64,
    ended: bool,
}

impl FleetView {
    pub(super) fn new() -> Self {
        let state = FleetState { brokers: Arc::new(Vec::new()), waiting: BTreeMap::new(), last: 0, ended: false };
        Self { state: Mutex::new(state) }
    }

    /// A snapshot: it is replaced whole, never changed.
    pub(crate) fn brokers(&self) -> Arc<Vec<BrokerInfo>> {
        Arc::clone(&self.state.lock().brokers)
    }

    /// For one who waits for a change.
    pub(crate) fn watch(&self) -> Watch<'_> {
        let mut state = self.state.lock();
        state.last += 1;
        Watch { view: self, number: state.last }
    }

    pub(super) fn replace(&self, brokers: Vec<BrokerInfo>) {
        let brokers = Arc::new(brokers);
        let mut state = self.state.lock();
        let old = mem::replace(&mut state.brokers, brokers);
        let waiting = mem::take(&mut state.waiting);
        drop(state);
        drop(old);
        waiting.into_values().for_each(Waker::wake);
    }

    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        state.ended = true;
        let waiting = mem::take(&mut state.waiting);
        drop(state);
        waiting.into_values().for_each(Waker::wake);
    }
}

/// One who waits for a change of the fleet. Dropped, it leaves no waker behind.
pub(crate) struct Watch<'a> {
    view: &'a FleetView,
    number: u64,
}

impl Watch<'_> {
    /// Ready with true once the fleet satisfies `wanted`, with false when the driver has stopped before that.
    pub(crate) fn poll_until(&mut self, cx: &mut Context<'_>, wanted: impl Fn(&[BrokerInfo]) -> bool) -> Poll<bool> {
        loop {
            let seen = self.view.brokers();
            // Without the lock: it may look at the fleet itself, and it may panic.
            if wanted(&seen) {
                return Poll::Ready(true);
            }
            let mut state = self.view.state.lock();
            if !Arc::ptr_eq(&state.brokers, &seen) {
                continue;
            }
            if state.ended {
                return Poll::Ready(false);
            }
            let replaced = state.waiting.insert(self.number, cx.waker().clone());
            drop(state);
            drop(replaced);
            return Poll::Pending;
        }
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        let removed = self.view.state.lock().waiting.remove(&self.number);
        drop(removed);
    }
}
