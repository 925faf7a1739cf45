//! Runs the last attempt of a job that was in a crash alone, so that only its own crash makes it a dead letter.
//!
//! The engine keeps suspects apart, but a job that is no suspect yet can crash the process too. So all topics and list
//! queues pause for this attempt. Services go on, because the handler may call them. Earlier attempts pause nothing,
//! because a crash can make hundreds of sound jobs suspects.

use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::Front;
use super::subscribers::Kind;
use crate::diagnostic::Diagnostic;
use crate::engine::Engine;
use crate::id::{DeliveryId, OpId, SubId};
use crate::mutant::Mutant;
use crate::output::Delivery;
use crate::time::{Mono, Now};

/// With fewer attempts, one killed worker would make another run all its jobs one by one.
const FROM_ATTEMPT: u32 = 3;
/// The longest wait for the running jobs. One that takes longer must not keep the whole process idle.
const PATIENCE: Duration = Duration::from_secs(10);

pub(super) struct Isolation {
    job: Delivery,
    phase: Phase,
    /// Messages from ordering queues, which a release would not take off this worker.
    deferred: Vec<Delivery>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Other jobs may finish until this time. The broker does not count the delivery, because they may crash.
    Waiting(Mono),
    /// The broker is told to count the delivery again.
    Counting(OpId),
    Counted,
    /// The handler is alone until this time, which is its timeout.
    Running(Mono),
}

impl Isolation {
    pub(super) fn deadline(&self) -> Option<Mono> {
        if let Phase::Waiting(until) | Phase::Running(until) = self.phase { Some(until) } else { None }
    }

    /// Whether a delivery waits here.
    pub(super) fn holds(&self, delivery: DeliveryId) -> bool {
        let is_waiting = self.job.delivery == delivery && !matches!(self.phase, Phase::Running(_));
        is_waiting || self.deferred.iter().any(|of| of.delivery == delivery)
    }

    pub(super) fn take_deferred(&mut self, sub: SubId) -> impl Iterator<Item = Delivery> {
        self.deferred.extract_if(.., move |of| of.sub == sub)
    }

    pub(super) fn on_done(&mut self, op: OpId) {
        if self.phase == Phase::Counting(op) {
            self.phase = Phase::Counted;
        }
    }
}

/// Whether a subscription isolates its last attempts.
pub(super) fn applies_to(engine: &Engine, sub: SubId) -> bool {
    engine.spec(sub).is_some_and(|spec| spec.max_deliveries >= FROM_ATTEMPT)
        && !engine.is_mutant(Mutant::SuspectsOverlap)
        && !engine.is_mutant(Mutant::LastAttemptShared)
}

impl Front {
    /// Keeps a delivery that must run alone, or must wait for one that does. Returns any other.
    #[cold]
    pub(super) fn isolate(&mut self, engine: &mut Engine, now: Now, delivery: Delivery) -> Option<Delivery> {
        let Some(subscriber) = self.subscribers.get_mut(delivery.sub) else { return Some(delivery) };
        if let Some(isolation) = self.isolation.as_mut().filter(|_| subscriber.kind() != Kind::Service) {
            isolation.deferred.push(delivery);
            return None;
        }
        let is_last = match subscriber.tasks().filter(|table| table.is_named()) {
            Some(table) => {
                delivery.attempt >= FROM_ATTEMPT
                    && table.rules_of(&delivery).is_some_and(|rules| rules.max_deliveries() == delivery.attempt)
            }
            None => engine.spec(delivery.sub).is_some_and(|spec| spec.is_last_attempt(delivery.attempt)),
        };
        let is_at_risk = applies_to(engine, delivery.sub) && is_last && engine.was_interrupted(delivery.delivery);
        let Some((name, _)) = engine.job(delivery.delivery).filter(|_| is_at_risk) else { return Some(delivery) };
        let message = format!("{name} of {} may have crashed a worker, and has one attempt left", subscriber.source());
        let remedy = "this worker starts no other job until that attempt ends";
        self.reporter.report(&Diagnostic::warning("job_isolated", message).with_remedy(remedy));
        // A large message arrives counted, and so does one that has returned to its ordering queue.
        engine.set_counted(now, delivery.delivery, false);
        let phase = Phase::Waiting(now.mono + PATIENCE);
        self.isolation = Some(Isolation { job: delivery, phase, deferred: Vec::new() }.into());
        self.advance_troubles(engine, now);
        None
    }

    /// Moves an isolation to its next phase if that is due. Returns whether it did.
    #[inline]
    pub(in crate::driver) fn advance_isolation(&mut self, engine: &mut Engine, now: Now) -> bool {
        self.isolation.is_some() && self.next_phase(engine, now)
    }

    #[cold]
    fn next_phase(&mut self, engine: &mut Engine, now: Now) -> bool {
        let Some(isolation) = &mut self.isolation else { return false };
        let id = isolation.job.delivery;
        let blocked: usize = self.subscribers.iter_mut().map(|(sub, _)| engine.blocked(sub) as usize).sum();
        let is_alone = engine.messages_in_flight() <= 1 + blocked + isolation.deferred.len();
        let is_due = isolation.deadline().is_some_and(|at| at <= now.mono);
        let subscriber = self.subscribers.get_mut(isolation.job.sub).filter(|of| !of.is_leaving());
        match (isolation.phase, subscriber.map(|of| of.timeout_of(&isolation.job))) {
            _ if !engine.is_in_flight(id) => self.end_isolation(engine, now),
            (Phase::Waiting(_), Some(_)) if is_alone || is_due => {
                isolation.phase = engine.set_counted(now, id, true).map_or(Phase::Counted, Phase::Counting);
            }
            (Phase::Waiting(_) | Phase::Counted, None) => self.release(engine, now, id),
            (Phase::Counted, Some(timeout)) => {
                isolation.phase = Phase::Running(now.mono + timeout);
                let job = isolation.job.clone();
                self.pass_on(engine, now, job);
            }
            (Phase::Running(_), _) if is_due => self.end_isolation(engine, now),
            _ => return false,
        }
        true
    }

    fn end_isolation(&mut self, engine: &mut Engine, now: Now) {
        let Some(isolation) = self.isolation.take() else { return };
        self.advance_troubles(engine, now);
        for delivery in isolation.deferred {
            if engine.is_in_flight(delivery.delivery) {
                self.deliver(engine, now, delivery);
            }
        }
    }
}
