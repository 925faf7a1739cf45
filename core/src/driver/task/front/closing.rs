//! Closing a client in stages that share one grace period, so that running handlers keep everything they depend on.

use alloc::vec::Vec;
use core::time::Duration;

use super::Front;
use super::subscribers::Kind;
use crate::diagnostic::Diagnostic;
use crate::driver::client::CloseReport;
use crate::driver::inbox::Ticket;
use crate::driver::message::Completion;
use crate::driver::reports::SendReport;
use crate::engine::Engine;
use crate::time::{Mono, Now};

/// How often the batches are looked at, because they end without a message.
const RECHECK: Duration = Duration::from_millis(100);

pub(super) struct Closing {
    grace: Duration,
    stage: Stage,
    tickets: Vec<Ticket>,
    failed: u64,
    /// The engine's count of unconfirmed settlements and possibly lost sends when closing began.
    unconfirmed_before: u64,
}

/// Named for what it waits for, with the end of the grace period.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Start,
    /// Handlers of topics and lists. They may call this client's own services.
    Consumers(Mono),
    /// Handlers of services.
    Services(Mono),
    /// Calls of `send_all` that have more messages to submit. They are looked at again at `next`.
    Batches {
        until: Mono,
        next: Mono,
    },
    /// Accepted operations, and the check that no failover has overtaken the sends. New operations are refused.
    Engine,
}

impl Closing {
    pub(super) fn has_begun(&self) -> bool {
        self.stage != Stage::Start
    }

    /// When the stage must be looked at again without any input.
    pub(super) fn deadline(&self) -> Option<Mono> {
        match self.stage {
            Stage::Consumers(until) | Stage::Services(until) => Some(until),
            Stage::Batches { next, .. } => Some(next),
            Stage::Start | Stage::Engine => None,
        }
    }
}

impl Front {
    pub(super) fn verify_sends(&mut self, engine: &mut Engine, now: Now, begin: bool, ticket: Ticket) {
        if begin {
            engine.verify_sends(now);
        }
        let report = (!engine.is_verifying_sends(now.mono)).then(|| SendReport::new(engine.doubtful_sends()));
        self.completions.push(ticket, Completion::Verified(report));
    }

    /// Makes closing wait until the receipt of `ticket` is dropped. A batch that begins during that wait does not extend it.
    pub(super) fn on_batch(&mut self, ticket: Ticket) {
        if !self.closing.as_ref().is_some_and(|closing| matches!(closing.stage, Stage::Batches { .. } | Stage::Engine))
        {
            self.batches.retain(|ticket| !self.inbox.free_abandoned(*ticket));
            self.batches.push(ticket);
        }
    }

    /// Requests closing. The first request sets the grace period.
    pub(in crate::driver) fn close(&mut self, grace: Duration, ticket: Option<Ticket>) {
        let new = Closing { grace, stage: Stage::Start, tickets: Vec::new(), failed: 0, unconfirmed_before: 0 };
        self.closing.get_or_insert(new).tickets.extend(ticket);
    }

    /// Advances closing, if it was requested. Returns whether the engine got input.
    ///
    /// Called after submitted operations have been placed, so that they count as under way.
    pub(in crate::driver) fn shut_down(&mut self, engine: &mut Engine, now: Now) -> bool {
        let Some(closing) = &mut self.closing else { return false };
        let before = closing.stage;
        let mut stage = before;
        if stage == Stage::Start {
            closing.unconfirmed_before = unconfirmed(engine);
            let until = now.mono + closing.grace;
            self.end_subscriptions(engine, now, until, false);
            stage = Stage::Consumers(until);
        }
        if let Stage::Consumers(until) = stage
            && (engine.messages_in_flight() + self.lingering.settled() == 0 || until <= now.mono)
        {
            self.end_subscriptions(engine, now, until, true);
            stage = Stage::Services(until);
        }
        if let Stage::Services(until) = stage
            && (engine.requests_in_flight() == 0 || until <= now.mono)
        {
            self.note_interrupted(engine.messages_in_flight() + engine.requests_in_flight() + self.lingering.settled());
            if until <= now.mono {
                // A runner that was stopped earlier may have a longer grace period.
                for sub in self.subscribers.iter_mut().map(|(sub, _)| sub).collect::<Vec<_>>() {
                    self.cut_grace(engine, now, sub);
                }
            }
            self.listeners.iter_mut().for_each(|(_, state)| state.queue.end());
            stage = Stage::Batches { until, next: now.mono };
        }
        if let Stage::Batches { until, next } = stage {
            self.batches.retain(|ticket| !self.inbox.free_abandoned(*ticket));
            if until <= now.mono || self.batches.is_empty() {
                self.gates.iter_mut().for_each(|gates| gates.abandon_jobs());
                self.advance_gates(engine, now);
                engine.shutdown_by(now, until);
                stage = Stage::Engine;
            } else if next <= now.mono {
                stage = Stage::Batches { until, next: until.min(now.mono + RECHECK) };
            }
        }
        self.closing.iter_mut().for_each(|closing| closing.stage = stage);
        stage != before
    }

    fn end_subscriptions(&mut self, engine: &mut Engine, now: Now, until: Mono, services: bool) {
        let ending = self.subscribers.iter_mut().filter(|(_, of)| (of.kind() == Kind::Service) == services);
        for sub in ending.map(|(sub, _)| sub).collect::<Vec<_>>() {
            self.leave(engine, now, sub, until);
            self.subscribers.get_mut(sub).into_iter().for_each(|subscriber| subscriber.end_queue());
            // With no time left, the shutdown ends it, after its handlers have been counted.
            if until > now.mono {
                // Stale means that the subscription has just ended.
                let _ = engine.unsubscribe(now, sub, until.since(now.mono));
            }
        }
    }

    fn note_interrupted(&mut self, messages: usize) {
        if messages > 0 {
            self.count_failed(messages as u64);
            self.reporter.report(&Diagnostic::handlers_interrupted(messages));
        }
    }

    /// Adds to [`CloseReport::failed`] if the client is closing.
    pub(super) fn count_failed(&mut self, count: u64) {
        self.closing.iter_mut().for_each(|closing| closing.failed += count);
    }

    /// Answers the callers of `close` after the engine has stopped.
    pub(super) fn finish_closing(&mut self, engine: &Engine) {
        let Some(closing) = self.closing.take() else { return };
        self.summarise_failures();
        let report = CloseReport { failed: closing.failed + unconfirmed(engine) - closing.unconfirmed_before };
        closing.tickets.into_iter().for_each(|ticket| self.completions.push(ticket, Completion::Closed(report)));
    }
}

fn unconfirmed(engine: &Engine) -> u64 {
    let (_, possibly_lost) = engine.doubtful_sends();
    engine.unconfirmed() + possibly_lost
}
