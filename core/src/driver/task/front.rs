//! The application-facing side of the driver: passes requests to the engine, and routes its events back to the handles.

mod brake;
mod closing;
mod failures;
mod gated;
mod handler_watch;
mod isolation;
mod lingering;
mod outcomes;
mod receipts;
mod subscribers;
mod success_mark;
#[cfg(all(test, not(loom)))]
mod tests;
mod trouble;
mod verdicts;

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::sync::Weak;
use alloc::vec::Vec;
use core::mem;
use core::task::Waker;

use self::closing::Closing;
use self::failures::Failures;
use self::handler_watch::HandlerWatch;
use self::isolation::Isolation;
use self::lingering::Lingering;
use self::receipts::Receipts;
use self::subscribers::Subscriber;
use self::trouble::Troubles;
use super::routes::Routes;
use crate::call::Ask;
use crate::diagnostic::Diagnostic;
use crate::driver::client::diagnostics::Reporter;
use crate::driver::client::{BrokerInfo, Client, Inspection};
use crate::driver::controls::Gates;
use crate::driver::fleet::FleetView;
use crate::driver::inbox::{Completions, Taken, Ticket};
use crate::driver::message::{Completion, FleetEvent, ListenerQueue, Mailbox, OutcomeListener, ToDriver, Watcher};
use crate::driver::reports::{Health, HealthStatus};
use crate::driver::sockets::Gauge;
use crate::driver::telemetry::{Metrics, Started};
use crate::engine::Engine;
use crate::id::{CallId, ListenerId, OpId, SubId};
use crate::op::{Listen, Op, OpError, Outcome, RejectReason};
use crate::options::Options;
use crate::output::Event;
use crate::sync::Arc;
use crate::time::{Mono, Now};
use crate::topic::Trace;

/// The fewest sends per broker that are worth a write of their own.
const MIN_HALF: usize = 16;

/// The outstanding tickets, delivery queues and event watchers. Dropping it resolves or ends all of them.
pub(super) struct Front {
    inbox: Arc<Mailbox>,
    fleet: Arc<FleetView>,
    taken: Vec<ToDriver>,
    /// The operations that the engine has accepted and not finished. The flag marks a Redis command, as opposed to a message.
    ops: Routes<OpId, (Ticket, Started, bool)>,
    calls: Routes<CallId, (Ticket, Started)>,
    receipts: Receipts,
    failures: Failures,
    handlers: HandlerWatch,
    lingering: Lingering,
    troubles: Troubles,
    isolation: Option<Box<Isolation>>,
    /// The failures of schedulers, which drop them when they recover or stop.
    degraded: Vec<Weak<Diagnostic>>,
    gates: Option<Box<Gates>>,
    subscribers: Routes<SubId, Subscriber>,
    /// The subscriptions that the engine has ended while handlers linger, with the end of their grace period.
    ending: Vec<(Mono, SubId)>,
    listeners: Routes<ListenerId, ListenerState>,
    /// The timers that handles requested, by deadline.
    timers: BTreeSet<(Mono, Ticket)>,
    /// Above this number of timers, abandoned ones are removed. A batch that fills early abandons its timer.
    timer_prune_threshold: usize,
    /// Subscribers with unpublished deliveries or overdue notices.
    touched: Vec<SubId>,
    watchers: Vec<Watcher>,
    reporter: Reporter,
    metrics: Metrics,
    outcome_listener: Option<OutcomeListener>,
    completions: Completions<Completion>,
    fleet_changed: bool,
    /// The calls of `send_all` that may have more messages to submit.
    batches: Vec<Ticket>,
    closing: Option<Closing>,
    stopped: bool,
    /// The number of times that the driver has been polled.
    turns: u64,
}

/// A broadcast subscriber's queue, and its ticket until the subscription is established.
struct ListenerState {
    queue: Arc<ListenerQueue>,
    ticket: Option<Ticket>,
}

impl Front {
    pub(crate) fn new(client: &Client, options: &Options) -> Self {
        Self {
            inbox: Arc::clone(client.inbox()),
            fleet: Arc::clone(client.view()),
            taken: Vec::new(),
            ops: Routes::new(),
            calls: Routes::new(),
            receipts: Receipts::new(),
            failures: Failures::default(),
            handlers: HandlerWatch::new(options),
            lingering: Lingering::default(),
            troubles: Troubles::new(options.settings().slow_when_failing),
            isolation: None,
            degraded: Vec::new(),
            gates: None,
            ending: Vec::new(),
            subscribers: Routes::new(),
            listeners: Routes::new(),
            timers: BTreeSet::new(),
            timer_prune_threshold: 0,
            touched: Vec::new(),
            watchers: Vec::new(),
            reporter: Reporter::new(options),
            metrics: Metrics::new(options.settings().metrics),
            outcome_listener: None,
            completions: Completions::new(),
            fleet_changed: true,
            batches: Vec::new(),
            closing: None,
            stopped: false,
            turns: 0,
        }
    }

    /// Counts one poll of the driver.
    pub(super) fn begin_turn(&mut self) {
        self.turns += 1;
    }

    /// Whether the engine has stopped.
    pub(super) fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// Takes all messages from the inbox. If there are none, registers `waker`.
    pub(crate) fn take(&mut self, waker: &Waker) -> Taken {
        self.inbox.take(&mut self.taken, waker)
    }

    /// Submits the first half of a burst of sends, if the brokers have no other operation to work on. Returns whether it did.
    ///
    /// The driver writes that half at once. Senders that await their results would otherwise move as one batch, and the
    /// client and the broker would take turns instead of working at the same time.
    pub(super) fn submit_first_half(&mut self, engine: &mut Engine, now: Now) -> bool {
        let half = self.taken.len() / 2;
        let is_send = |message: &ToDriver| matches!(message, ToDriver::Submit { op: Op::Send(_) | Op::Push(_), .. });
        if engine.idle_brokers().is_none_or(|brokers| half / brokers < MIN_HALF) || !self.taken.iter().all(is_send) {
            return false;
        }
        let mut taken = mem::take(&mut self.taken);
        taken.drain(..half).for_each(|message| self.message(engine, now, None, message));
        self.taken = taken;
        true
    }

    /// Passes the messages from [`take`](Self::take) to the engine.
    pub(super) fn process_messages(&mut self, engine: &mut Engine, now: Now, socket: Option<&Gauge>) {
        let mut taken = mem::take(&mut self.taken);
        for message in taken.drain(..) {
            self.message(engine, now, socket, message);
        }
        self.taken = taken;
        // Before the engine's flush, so that a job's record precedes its settlement.
        self.advance_gates(engine, now);
    }

    fn message(&mut self, engine: &mut Engine, now: Now, socket: Option<&Gauge>, message: ToDriver) {
        match message {
            ToDriver::Submit { op, ticket } => self.submit(engine, now, op, ticket),
            ToDriver::Ask { ask, trace, ticket } => self.ask(engine, now, *ask, trace, ticket),
            ToDriver::Settle { delivery, decision, in_runner, ticket } => {
                self.on_decision(engine, now, (delivery, decision), in_runner, ticket)
            }
            ToDriver::SettleAll(verdicts) => self.on_results(engine, now, verdicts),
            ToDriver::AwaitResume { queue, ticket } => self.await_resume(&queue, ticket),
            // An error means that the engine has since dropped the delivery. Its verdict will be stale too.
            ToDriver::Started(deliveries) => {
                for delivery in deliveries {
                    let _ = engine.started(now, delivery);
                }
            }
            ToDriver::TimeLimit(delivery, timeout) => {
                if let Some((sub, _)) = engine.origin(delivery) {
                    self.lingering.on_started(sub, delivery, timeout, now.mono);
                }
            }
            ToDriver::Progress(delivery, percent) => self.on_progress(engine, delivery, percent, now.mono),
            ToDriver::Duration(delivery, duration) => engine.set_duration(delivery, duration),
            ToDriver::Subscribe { sub, prefetch, queue, ticket } => {
                self.subscribe(engine, now, *sub, prefetch, queue, ticket)
            }
            ToDriver::Prefetch { sub, prefetch } => match self.gates.as_mut().filter(|gates| gates.has_gate(sub)) {
                Some(gates) => gates.set_prefetch(sub, prefetch),
                // Stale means that the subscription has ended.
                None => _ = engine.set_prefetch(now, sub, prefetch),
            },
            ToDriver::Suspend(sub, is_suspended) => self.suspend(engine, now, sub, is_suspended),
            ToDriver::Control(request) => self.on_control(engine, now, *request),
            ToDriver::Read(read, ticket) => self.completions.push(ticket, read(engine, now)),
            ToDriver::VerifySends { begin, ticket } => self.verify_sends(engine, now, begin, ticket),
            ToDriver::Unsubscribe { queue, grace, ticket } => self.unsubscribe(engine, now, &queue, grace, ticket),
            ToDriver::CutGrace(sub) => self.cut_grace(engine, now, sub),
            ToDriver::Listen { listen, heard, ticket } => self.listen(engine, now, listen, heard, ticket),
            ToDriver::Unlisten(heard) => self.unlisten(engine, now, &heard),
            ToDriver::Taken { listener, messages } => engine.taken(now, listener, messages),
            ToDriver::WakeAt { after, ticket } => self.wake_at(now.mono + after, ticket),
            ToDriver::BeginRuns(count, ticket) => {
                self.completions.push(ticket, Completion::Run(engine.begin_runs(count, now.mono)))
            }
            ToDriver::WakeAfter { since, catch_up, after, ticket } => {
                self.wake_at(since.max(now.mono - catch_up) + after, ticket)
            }
            ToDriver::Watch(watcher) => {
                self.prune_watchers();
                self.watchers.push(watcher);
            }
            ToDriver::WatchDiagnostics(watcher) => self.reporter.watch(watcher),
            ToDriver::WatchOutcomes(listener) => self.outcome_listener = Some(listener),
            ToDriver::Report(diagnostic) => self.report_limited(&diagnostic, now.mono),
            ToDriver::Degraded(reason) => self.degrade(reason),
            ToDriver::AnnounceTo(to) => engine.set_announce_destinations(now, to),
            ToDriver::Health(ticket) => {
                let health = self.health(engine, now.mono);
                self.completions.push(ticket, Completion::Health(health));
            }
            ToDriver::Inspect(ticket) => {
                let inspection = Inspection {
                    fleet: fleet_of(engine.fleet()),
                    stats: engine.stats().clone(),
                    socket: socket.map(Gauge::read),
                    turns: self.turns,
                    at: now.mono,
                };
                self.completions.push(ticket, Completion::Inspected(Box::new(inspection)));
            }
            ToDriver::Batch(ticket) => self.on_batch(ticket),
            ToDriver::Close { grace, ticket } => self.close(grace, Some(ticket)),
        }
    }

    fn submit(&mut self, engine: &mut Engine, now: Now, op: Op, ticket: Ticket) {
        let started = self.metrics.start_send(&op, now.mono);
        let is_command = matches!(op, Op::Call(_));
        match engine.submit(now, op) {
            Ok(id) => self.ops.insert(id, (ticket, started, is_command)),
            Err(rejected) => self.refuse(now, ticket, started, rejected.why),
        }
    }

    fn ask(&mut self, engine: &mut Engine, now: Now, ask: Ask, trace: Option<Box<Trace>>, ticket: Ticket) {
        let started = self.metrics.start_call(&ask, now.mono);
        match engine.ask(now, ask) {
            Ok(id) => {
                trace.into_iter().for_each(|trace| engine.set_call_trace(id, trace));
                self.calls.insert(id, (ticket, started));
            }
            Err(rejected) => self.refuse(now, ticket, started, rejected.why),
        }
    }

    fn refuse(&mut self, now: Now, ticket: Ticket, started: Started, why: RejectReason) {
        self.metrics.finish(started, false, now.mono);
        self.count_failed(1);
        self.completions.push(ticket, Completion::Rejected(why));
    }

    /// Handles expired deadlines. Call it after reading the replies that have arrived.
    pub(super) fn expire(&mut self, engine: &mut Engine, now: Now) {
        self.receipts.expire(now.mono, &mut self.completions);
        if self.failures.deadline().is_some_and(|at| at <= now.mono) {
            self.summarise_failures();
        }
        if self.troubles.deadline().is_some_and(|at| at <= now.mono) {
            self.advance_troubles(engine, now);
        }
        while let Some((sub, delivery)) = self.lingering.next_overdue(now.mono) {
            self.on_overdue(engine, sub, delivery, now.mono);
        }
        self.expire_grace_periods(now.mono);
    }

    fn degrade(&mut self, reason: Weak<Diagnostic>) {
        self.degraded.retain(|earlier| earlier.strong_count() > 0);
        self.degraded.push(reason);
    }

    fn health(&mut self, engine: &Engine, now: Mono) -> Health {
        let mut reasons = self.handlers.reasons(now, |sub| self.lingering.earliest_of(sub));
        reasons.extend(self.troubles.reasons(now));
        reasons
            .extend(self.degraded.iter().filter_map(Weak::upgrade).map(|why| (HealthStatus::Degraded, (*why).clone())));
        reasons.extend(
            self.gates.iter().flat_map(|gates| gates.faults()).map(|why| (HealthStatus::NotReady, why.clone())),
        );
        if self.closing.is_some() {
            reasons.insert(0, (HealthStatus::NotReady, Diagnostic::info("shutting_down", "the client is closing")));
        }
        Health::new(engine.obstacles(now), reasons)
    }

    fn wake_at(&mut self, at: Mono, ticket: Ticket) {
        if self.timers.len() > self.timer_prune_threshold {
            self.timers.retain(|(_, ticket)| !self.inbox.free_abandoned(*ticket));
            self.timer_prune_threshold = 2 * self.timers.len();
        }
        self.timers.insert((at, ticket));
    }

    /// Flushes the metrics if a flush is due. Returns the time of the next flush, if one is needed.
    #[inline]
    pub(super) fn poll_metrics(&mut self, engine: &Engine, now: Mono) -> Option<Mono> {
        self.metrics.poll(engine, now)
    }

    /// When the next timer or deadline is due.
    pub(super) fn next_timer(&self) -> Option<Mono> {
        let deadlines = [
            self.timers.first().map(|(at, _)| *at),
            self.closing.as_ref().and_then(Closing::deadline),
            self.ending.iter().map(|(grace_end, _)| *grace_end).min(),
            self.failures.deadline(),
            self.troubles.deadline(),
            self.isolation.as_ref().and_then(|isolation| isolation.deadline()),
            self.lingering.deadline(),
            self.receipts.deadline(),
            self.gates.as_ref().and_then(|gates| gates.deadline()),
        ];
        deadlines.iter().filter_map(|at| *at).min()
    }

    /// Completes the timers that are due. Their results are sent by the next [`publish`](Self::publish).
    pub(crate) fn fire_timers(&mut self, now: Mono) {
        while let Some(due) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            self.timers.remove(&due);
            self.completions.push(due.1, Completion::Timer(due.0));
        }
    }

    fn listen(&mut self, engine: &mut Engine, now: Now, listen: Listen, heard: Arc<ListenerQueue>, ticket: Ticket) {
        let channel = Arc::clone(&listen.channel);
        match engine.listen(now, listen) {
            Ok(listener) => {
                self.metrics.listening(listener, channel.name());
                heard.opened(listener);
                self.listeners.insert(listener, ListenerState { queue: heard, ticket: Some(ticket) });
            }
            Err(rejected) => {
                heard.end();
                self.completions.push(ticket, Completion::Rejected(rejected.why));
            }
        }
    }

    fn unlisten(&mut self, engine: &mut Engine, now: Now, heard: &ListenerQueue) {
        let Some(listener) = heard.listener() else { return };
        // The caller that was waiting for the subscription to start is gone too.
        if let Some(ticket) = self.listeners.remove(listener).and_then(|state| state.ticket) {
            self.completions.push(ticket, Completion::Unsubscribed);
        }
        // Stale here means that the engine has stopped.
        let _ = engine.unlisten(now, listener);
        self.metrics.unlistened(listener);
    }

    /// Records an engine event for the next [`publish`](Self::publish).
    pub(crate) fn event(&mut self, engine: &mut Engine, now: Now, event: Event) {
        match event {
            Event::Done { op, result } => self.on_done(engine, now, op, result),
            Event::Answered { call, result } => {
                if result.is_err() {
                    self.count_failed(1);
                }
                if let Some((ticket, started)) = self.calls.remove(call) {
                    self.metrics.finish(started, result.is_ok(), now.mono);
                    self.completions.push(ticket, Completion::Answered(result));
                }
            }
            Event::Delivery(delivery) => self.deliver(engine, now, delivery),
            Event::Settled { delivery, result } => self.on_settled(delivery, result, now.mono),
            // The handler has already exceeded the shorter timeout of its task.
            Event::Overdue { delivery, .. } if self.lingering.has(delivery) => {}
            Event::Overdue { sub, delivery } => self.on_overdue(engine, sub, delivery, now.mono),
            Event::Fenced { sub, delivery } => self.fenced(engine, now, sub, delivery),
            Event::Partition(change) => self.emit(engine, now, &FleetEvent::Partition((*change).into())),
            Event::Unsubscribed { sub } => self.unsubscribed(engine, now, sub),
            Event::Broker(change) => {
                self.on_fleet_changed(engine, now.mono);
                self.emit(engine, now, &FleetEvent::Broker((*change).into()));
            }
            Event::Listening { listener } => {
                if let Some(ticket) = self.listeners.get_mut(listener).and_then(|state| state.ticket.take()) {
                    self.completions.push(ticket, Completion::Subscribed);
                }
            }
            Event::Heard(heard) => {
                if let Some(state) = self.listeners.get_mut(heard.listener) {
                    self.metrics.heard(heard.listener, heard.count);
                    state.queue.push(heard);
                }
            }
            Event::Behind { listener, messages } => {
                if let Some(state) = self.listeners.get_mut(listener) {
                    state.queue.note_behind(messages);
                }
            }
            Event::Gap(gap) => {
                if let Some(state) = self.listeners.get_mut(gap.listener) {
                    state.queue.note_gap();
                }
                self.emit(engine, now, &FleetEvent::Gap((*gap).into()));
            }
            Event::Warning(warning) => self.emit(engine, now, &FleetEvent::Warning((*warning).into())),
            Event::Stopped => self.stopped = true,
        }
    }

    #[inline]
    fn on_done(&mut self, engine: &mut Engine, now: Now, op: OpId, result: Result<Outcome, OpError>) {
        if let Some((ticket, started, is_command)) = self.ops.remove(op) {
            // A command has finished even if its reply is an error, which lookups expect for a missing key.
            if result.is_err() && !(is_command && matches!(result, Err(OpError::Refused(_)))) {
                self.count_failed(1);
            }
            self.metrics.finish(started, result.is_ok(), now.mono);
            self.completions.push(ticket, Completion::Op(result));
        } else if let Some(gates) = self.gates.as_mut().filter(|gates| gates.awaits(op)) {
            gates.on_done(engine, op, result);
        } else {
            self.on_mark_reply(engine, now, op, &result);
            if let Some(isolation) = &mut self.isolation {
                isolation.on_done(op);
            }
        }
    }

    fn on_fleet_changed(&mut self, engine: &Engine, now: Mono) {
        self.fleet_changed = true;
        self.gates.iter_mut().for_each(|gates| gates.on_fleet_changed(engine, now));
    }

    /// Passes on the engine's diagnostics, and the changes of the fleet that have no event.
    pub(crate) fn report(&mut self, engine: &mut Engine) {
        if engine.take_silent_change() {
            self.on_fleet_changed(engine, engine.last_input());
        }
        while let Some(diagnostic) = engine.poll_diagnostic() {
            self.report_limited(&diagnostic, engine.last_input());
        }
    }

    fn emit(&mut self, engine: &Engine, now: Now, event: &FleetEvent) {
        self.metrics.fleet_changed();
        self.reporter.report_event(event, engine, now.mono);
        self.prune_watchers();
        self.watchers.iter().for_each(|watcher| watcher.push(event.clone()));
    }

    fn prune_watchers(&mut self) {
        self.watchers.retain(Watcher::has_audience);
    }

    /// Whether a single delivery waits for the next [`publish`](Self::publish).
    pub(super) fn has_single_delivery(&mut self) -> bool {
        let [sub] = *self.touched else { return false };
        // Gates act only at the end of a round.
        !self.gates.as_ref().is_some_and(|gates| gates.has_any_gate())
            && self.subscribers.get_mut(sub).is_some_and(|subscriber| subscriber.has_single_delivery())
    }

    /// Publishes the collected results and deliveries, with one lock for all results and one per queue. Returns the
    /// number of results.
    pub(crate) fn publish(&mut self, engine: &Engine) -> usize {
        if mem::take(&mut self.fleet_changed) {
            self.fleet.stores.lock().update(engine.ready_stores(), engine.last_input());
            self.fleet.replace(fleet_of(engine.fleet().filter(|broker| !engine.is_spare(broker))));
        }
        for sub in self.touched.drain(..) {
            if let Some(subscriber) = self.subscribers.get_mut(sub) {
                subscriber.publish();
            }
        }
        if self.stopped {
            self.metrics.close();
            self.finish_closing(engine);
        }
        let results = self.completions.len();
        self.inbox.complete(&mut self.completions);
        results
    }
}

/// When the driver stops, normally or by a panic, every ticket resolves and every queue ends.
impl Drop for Front {
    fn drop(&mut self) {
        self.metrics.close();
        for message in self.inbox.close(|| Completion::Stopped) {
            match message {
                ToDriver::Subscribe { queue, .. } => queue.end(),
                ToDriver::Listen { heard, .. } => heard.end(),
                _ => {}
            }
        }
        self.subscribers.iter_mut().for_each(|(_, subscriber)| subscriber.end_queue());
        self.listeners.iter_mut().for_each(|(_, state)| state.queue.end());
        self.fleet.end();
    }
}

fn fleet_of<'a>(brokers: impl Iterator<Item = crate::engine::BrokerView<'a>>) -> Vec<BrokerInfo> {
    let info = |broker: crate::engine::BrokerView<'_>| BrokerInfo {
        id: broker.id,
        guid: broker.guid,
        address: broker.address.clone(),
        ready: broker.ready,
        unready: broker.unready.cloned(),
        leaving: broker.leaving,
        announcements: broker.announcements,
        joined: broker.joined,
        is_static: broker.is_static,
    };
    brokers.map(info).collect()
}
