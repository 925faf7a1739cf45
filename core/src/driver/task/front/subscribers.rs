//! The subscriptions of topics, lists and services: their queues, from the start to the last handler's return.

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use super::closing::Closing;
use super::{Front, isolation};
use crate::driver::inbox::Ticket;
use crate::driver::message::{Completion, Decision, Note, Queue, UNSTARTED};
use crate::driver::settings::Controlled;
use crate::driver::settings::tasks::Table;
use crate::driver::source::Source;
use crate::engine::Engine;
use crate::id::{DeliveryId, SubId};
use crate::mutant::Mutant;
use crate::op::{Order, Prefetch, RejectReason};
use crate::output::Delivery;
use crate::sync::Arc;
use crate::time::{Mono, Now};

pub(super) struct Subscriber {
    /// The description of the topic, list or service, for diagnostics.
    source: Arc<str>,
    kind: Kind,
    handler_timeout: Duration,
    tasks: Option<Arc<Table>>,
    queue: Arc<Queue>,
    deliveries: Vec<Delivery>,
    overdue: Vec<DeliveryId>,
    /// Set once the subscription is ending, and the application no longer reads the queue.
    grace_end: Option<Mono>,
    tickets: Vec<Ticket>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Topic,
    /// A released message stays with this consumer.
    OrderedTopic,
    List,
    Service,
}

impl Subscriber {
    pub(super) fn source(&self) -> &Arc<str> {
        &self.source
    }

    pub(super) fn kind(&self) -> Kind {
        self.kind
    }

    pub(super) fn handler_timeout(&self) -> Duration {
        self.handler_timeout
    }

    pub(super) fn tasks(&self) -> Option<&Table> {
        self.tasks.as_deref()
    }

    /// The timeout of a delivery's handler.
    pub(super) fn timeout_of(&self, delivery: &Delivery) -> Duration {
        self.tasks()
            .and_then(|table| table.rules_of(delivery))
            .map_or(self.handler_timeout, |rules| rules.handler_timeout)
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.grace_end.is_some()
    }

    pub(super) fn has_single_delivery(&self) -> bool {
        self.deliveries.len() == 1
    }

    pub(super) fn publish(&mut self) {
        self.queue.push(&mut self.deliveries, &mut self.overdue);
    }

    pub(super) fn end_queue(&self) {
        self.queue.end();
    }
}

impl Front {
    pub(super) fn subscribe(
        &mut self,
        engine: &mut Engine,
        now: Now,
        (source, controls): (Source, Option<Controlled>),
        prefetch: Prefetch,
        queue: Arc<Queue>,
        ticket: Ticket,
    ) {
        let result = match source.clone() {
            _ if self.closing.as_ref().is_some_and(Closing::has_begun) => Err(RejectReason::Stopping),
            Source::Topic(sub) => engine.subscribe(now, sub).map_err(|rejected| rejected.why),
            Source::List(sub) => engine.subscribe_list(now, sub).map_err(|rejected| rejected.why),
            Source::Service(serve) => engine.serve(now, serve).map_err(|rejected| rejected.why),
        };
        let id = match result {
            Ok(id) => id,
            Err(why) => {
                queue.end();
                return self.completions.push(ticket, Completion::Rejected(why));
            }
        };
        // Not stale: it has just been created.
        let _ = engine.set_prefetch(now, id, prefetch);
        self.metrics.subscribed(engine, id, &source, queue.meter());
        queue.opened(id);
        let (name, handler_timeout) = (source.describe(), source.handler_timeout());
        self.handlers.add(id, &name, &queue, handler_timeout);
        let tasks = controls.as_ref().and_then(|controls| controls.settings.tasks.clone());
        if let Source::Topic(sub) = &source {
            self.ask_for_outcomes(engine, id, sub.topic.name(), tasks.as_deref());
        }
        if let (Some(controls), Source::Topic(sub)) = (controls, &source) {
            self.gates(engine, now.mono).add(engine, (id, sub.clone()), controls, (Arc::clone(&queue), prefetch));
        }
        let kind = match &source {
            Source::Topic(sub) if sub.order == Order::None => Kind::Topic,
            Source::Topic(_) => Kind::OrderedTopic,
            Source::List(_) => Kind::List,
            Source::Service(_) => Kind::Service,
        };
        if isolation::applies_to(engine, id) {
            engine.count_last_attempt_later(id);
        }
        self.troubles.add(engine, id, &source, tasks.as_deref().is_some_and(Table::is_named));
        let subscriber = Subscriber {
            source: name.into(),
            kind,
            handler_timeout,
            tasks,
            queue,
            deliveries: Vec::new(),
            overdue: Vec::new(),
            grace_end: None,
            tickets: Vec::new(),
        };
        self.subscribers.insert(id, subscriber);
        self.advance_trouble(engine, now, id);
        self.completions.push(ticket, Completion::Subscribed);
    }

    pub(super) fn unsubscribe(
        &mut self,
        engine: &mut Engine,
        now: Now,
        queue: &Arc<Queue>,
        grace: Duration,
        ticket: Option<Ticket>,
    ) {
        let id = queue.sub();
        if let Some((id, subscriber)) = id.and_then(|id| Some((id, self.subscribers.get_mut(id)?))) {
            subscriber.tickets.extend(ticket);
            self.handlers.remove(id);
            self.leave(engine, now, id, now.mono + grace);
            // An error means that the subscription is already ending.
            let _ = engine.unsubscribe(now, id, grace);
            return;
        }
        // The subscription was never accepted, or has already ended.
        queue.end();
        if let Some(ticket) = ticket {
            self.completions.push(ticket, Completion::Unsubscribed);
        }
    }

    pub(super) fn cut_grace(&mut self, engine: &mut Engine, now: Now, sub: SubId) {
        let Some(grace_end) = self.subscribers.get_mut(sub).and_then(|of| of.grace_end.as_mut()) else { return };
        if now.mono < *grace_end {
            *grace_end = now.mono;
            self.ending.iter_mut().filter(|(_, of)| *of == sub).for_each(|(grace_end, _)| *grace_end = now.mono);
            engine.cut_grace(now, sub);
        }
    }

    /// Runs after the engine's timeouts and before the next write, so that a runner learns of a release before any broker does.
    pub(super) fn expire_grace_periods(&mut self, now: Mono) {
        for (_, subscriber) in self.subscribers.iter_mut() {
            if subscriber.grace_end.is_some_and(|at| at <= now) {
                subscriber.queue.end_grace();
            }
        }
        for (_, sub) in self.ending.clone() {
            self.end_if_finished(sub, now);
        }
    }

    /// Stops passing deliveries to the application. The first call sets the end of the grace period.
    pub(super) fn leave(&mut self, engine: &mut Engine, now: Now, sub: SubId, grace_end: Mono) {
        self.forget_trouble(engine, now, sub);
        if let Some(subscriber) = self.subscribers.get_mut(sub) {
            subscriber.grace_end.get_or_insert(grace_end);
            self.gates.iter_mut().for_each(|gates| gates.leave(sub));
            self.release_untaken(engine, now, sub);
            // A closing client may stop the engine next.
            self.advance_gates(engine, now);
        }
    }

    pub(super) fn deliver(&mut self, engine: &mut Engine, now: Now, delivery: Delivery) {
        if delivery.attempt == 1 {
            self.admit(engine, now, delivery);
        } else if let Some(delivery) = self.await_mark(engine, now, delivery) {
            self.admit(engine, now, delivery);
        }
    }

    /// Releases a delivery that this worker must not run, and passes on any other.
    #[inline]
    pub(super) fn admit(&mut self, engine: &mut Engine, now: Now, delivery: Delivery) {
        let takes = self.subscribers.get_mut(delivery.sub).is_some_and(|of| {
            !of.is_leaving() && (of.kind == Kind::OrderedTopic || !self.troubles.is_paused(delivery.sub))
        });
        // The subscription may have ended or paused while this delivery was in transit.
        if !takes || (delivery.attempt > 1 && self.leaves_to_others(engine, now, &delivery)) {
            let _ = engine.settle(now, delivery.delivery, UNSTARTED, false);
        } else if delivery.attempt == 1 && self.isolation.is_none() {
            self.pass_on(engine, now, delivery);
        } else if let Some(delivery) = self.isolate(engine, now, delivery) {
            self.pass_on(engine, now, delivery);
        }
    }

    /// Passes a delivery to its gate, or else to its queue.
    #[inline]
    pub(super) fn pass_on(&mut self, engine: &Engine, now: Now, delivery: Delivery) {
        let Some(subscriber) = self.subscribers.get_mut(delivery.sub) else { return };
        if let Some(gates) = self.gates.as_mut().filter(|gates| gates.has_gate(delivery.sub)) {
            return gates.on_delivery(engine, now.mono, delivery);
        }
        if subscriber.deliveries.is_empty() {
            self.touched.push(delivery.sub);
        }
        if engine.is_mutant(Mutant::DriverDropsDelivery) {
            subscriber.deliveries.clear();
        }
        subscriber.deliveries.push(delivery);
    }

    /// Tells the runner to cancel a handler.
    pub(super) fn on_overdue(&mut self, engine: &Engine, sub: SubId, delivery: DeliveryId, now: Mono) {
        let Some(subscriber) = self.subscribers.get_mut(sub) else { return };
        let timeout = self.lingering.on_overdue(sub, delivery, subscriber.handler_timeout, now);
        let job = engine.job(delivery).map(|(name, _)| name);
        self.handlers.on_timeout(sub, job, timeout, now).iter().for_each(|warning| self.reporter.report(warning));
        subscriber.overdue.push(delivery);
        self.touched.push(sub);
    }

    pub(super) fn on_progress(&mut self, engine: &Engine, delivery: DeliveryId, percent: u8, now: Mono) {
        let Some((sub, _)) = engine.origin(delivery) else { return };
        self.handlers.on_progress(sub);
        self.lingering.on_progress(delivery, now);
        if let Some(gates) = &mut self.gates {
            gates.note(delivery, Note::Progress(percent));
        }
    }

    /// Releases a fenced delivery, unless its handler may have started.
    pub(super) fn fenced(&mut self, engine: &mut Engine, now: Now, sub: SubId, delivery: DeliveryId) {
        let Some(subscriber) = self.subscribers.get_mut(sub) else { return };
        let unpublished = subscriber.deliveries.iter().position(|of| of.delivery == delivery);
        if let Some(at) = unpublished {
            subscriber.deliveries.remove(at);
        }
        let is_held = self.isolation.as_ref().is_some_and(|isolation| isolation.holds(delivery));
        if unpublished.is_some() || is_held || subscriber.queue.retract(delivery) {
            self.release(engine, now, delivery);
        }
        self.gates.iter_mut().for_each(|gates| gates.release(engine, now, sub, Some(delivery)));
    }

    pub(super) fn unsubscribed(&mut self, engine: &mut Engine, now: Now, sub: SubId) {
        self.metrics.unsubscribed(sub);
        self.handlers.remove(sub);
        self.forget_trouble(engine, now, sub);
        if let Some(subscriber) = self.subscribers.get_mut(sub) {
            self.ending.push((subscriber.grace_end.unwrap_or(now.mono), sub));
            self.end_if_finished(sub, now.mono);
        }
    }

    /// Removes a subscriber that the engine has ended, once its handlers have returned or used up their grace period.
    pub(super) fn end_if_finished(&mut self, sub: SubId, now: Mono) {
        let Some(at) = self.ending.iter().position(|(_, of)| *of == sub) else { return };
        if self.ending.get(at).is_some_and(|(grace_end, _)| now < *grace_end) && self.lingering.has_any_of(sub) {
            return;
        }
        self.ending.swap_remove(at);
        self.lingering.remove_all_of(sub);
        self.gates.iter_mut().for_each(|gates| gates.remove(sub));
        if let Some(subscriber) = self.subscribers.remove(sub) {
            subscriber.queue.end();
            for ticket in subscriber.tickets {
                self.completions.push(ticket, Completion::Unsubscribed);
            }
        }
    }

    /// Releases the deliveries that the application has not yet taken.
    pub(super) fn release_untaken(&mut self, engine: &mut Engine, now: Now, sub: SubId) {
        let Some(subscriber) = self.subscribers.get_mut(sub) else { return };
        let mut unpublished = mem::take(&mut subscriber.deliveries);
        unpublished.extend(self.isolation.iter_mut().flat_map(|isolation| isolation.take_deferred(sub)));
        for delivery in subscriber.queue.reclaim().into_iter().chain(unpublished) {
            self.release(engine, now, delivery.delivery);
        }
        self.gates.iter_mut().for_each(|gates| gates.release(engine, now, sub, None));
    }

    pub(super) fn release(&mut self, engine: &mut Engine, now: Now, delivery: DeliveryId) {
        let _ = self.settle(engine, now, (delivery, Decision::Verdict(UNSTARTED)), true, false);
    }
}
