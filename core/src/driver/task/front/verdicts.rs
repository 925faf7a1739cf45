//! Passes the application's decisions on its deliveries to the engine, and reports failures and decisions without effect.

use alloc::format;
use alloc::vec::Vec;

use super::Front;
use super::receipts::{Awaited, Target};
use crate::diagnostic::Diagnostic;
use crate::driver::inbox::Ticket;
use crate::driver::message::{Completion, Decision, UNSTARTED};
use crate::engine::Engine;
use crate::id::{DeliveryId, SubId};
use crate::machine::consumer::JobName;
use crate::op::{Settled, Stale, Verdict};
use crate::sync::Arc;
use crate::time::{Mono, Now};

impl Front {
    /// Applies a decision that the application made on its job. `in_runner` says that a runner's handler has the job.
    pub(super) fn on_decision(
        &mut self,
        engine: &mut Engine,
        now: Now,
        (delivery, decision): (DeliveryId, Decision),
        in_runner: Option<Arc<str>>,
        ticket: Option<Ticket>,
    ) {
        // Most receipts are dropped immediately. Without a receipt, the settlement can be batched with others.
        let ticket = ticket.filter(|ticket| !self.inbox.free_abandoned(*ticket));
        let has_returned = in_runner.is_none();
        if let Some(source) = in_runner {
            self.on_handler_decided(engine, now.mono, delivery, &source);
        }
        let decision = self.review(engine, now, delivery, decision);
        let Some(ticket) = ticket else {
            let _ = self.settle(engine, now, (delivery, decision), has_returned, false);
            return;
        };
        let (sub, broker) = engine.origin(delivery).unzip();
        let job = engine.job(delivery).map(|(name, _)| name.clone());
        let target = Target::new(broker.flatten(), &decision);
        let waits = !self.receipts.is_stalled(target);
        match self.settle(engine, now, (delivery, decision), has_returned, waits) {
            Ok(()) if waits => {
                let awaited = Awaited { target, ticket: Some(ticket), sub, job };
                self.receipts.insert(delivery, awaited, now.mono + engine.response_timeout());
            }
            Ok(()) => self.completions.push(ticket, Completion::Settled(Settled::unconfirmed())),
            Err(Stale) => self.completions.push(ticket, Completion::Settled(Settled::Fenced)),
        }
    }

    /// Handles the result of a settlement that has a receipt.
    pub(super) fn on_settled(&mut self, delivery: DeliveryId, result: Settled, now: Mono) {
        let Some(Awaited { ticket, sub, job, .. }) = self.receipts.resolve(delivery) else { return };
        if let Some(sub) = sub.filter(|_| result == Settled::Fenced) {
            let cause = "the message was taken over by another consumer or a drain, or a failover undid its delivery";
            self.warn_about(sub, |source| ignored(source, job.as_ref(), cause), now);
        }
        if let Some(ticket) = ticket {
            self.completions.push(ticket, Completion::Settled(result));
        }
    }

    /// Gives a handler that settles its message a new timeout, because the engine forgets the delivery.
    fn on_handler_decided(&mut self, engine: &Engine, now: Mono, delivery: DeliveryId, source: &str) {
        match engine.origin(delivery).and_then(|(sub, _)| Some((sub, self.subscribers.get_mut(sub)?))) {
            Some((sub, subscriber)) => self.lingering.on_settled(sub, delivery, subscriber.handler_timeout(), now),
            None => {
                let cause = "the job was settled after its handler had returned or been cancelled; settle it in the handler, \
                             or use `subscribe`";
                self.report_limited(&ignored(&format!("{source:?}"), None, cause), now);
            }
        }
    }

    /// Applies a runner's verdicts, each of which also shows that no handler has the delivery any more.
    pub(super) fn on_results(&mut self, engine: &mut Engine, now: Now, verdicts: Vec<(DeliveryId, Verdict)>) {
        for (delivery, verdict) in verdicts {
            let lingered = self.lingering.on_returned(delivery);
            match (&verdict, lingered) {
                (Verdict::Retry { reason, .. } | Verdict::Reject { reason }, Some((sub, true))) => {
                    let cause = format!("the handler failed after it had settled its message: {reason}");
                    self.warn_about(sub, |source| ignored(source, None, &cause), now.mono);
                }
                (Verdict::Retry { reason, after: None } | Verdict::Reject { reason }, _) => {
                    // The dispatcher reports the failure of a task, with its name.
                    let sub = engine.origin(delivery).map(|(sub, _)| sub);
                    if let Some(sub) =
                        sub.filter(|sub| self.subscribers.get_mut(*sub).is_some_and(|of| of.tasks().is_none()))
                    {
                        self.warn_about(sub, |source| failed(source, engine.job(delivery), reason), now.mono);
                    }
                }
                _ => {}
            }
            let decision = self.review(engine, now, delivery, Decision::Verdict(verdict));
            // Stale means that the handler has settled the message, or that the grace period has ended.
            let _ = self.settle(engine, now, (delivery, decision), true, false);
            if let Some((sub, _)) = lingered {
                self.end_if_finished(sub, now.mono);
            }
        }
    }

    /// Passes a decision to the engine. `has_returned` says that no handler has the delivery any more.
    #[inline]
    pub(super) fn settle(
        &mut self,
        engine: &mut Engine,
        now: Now,
        (delivery, mut decision): (DeliveryId, Decision),
        has_returned: bool,
        confirm: bool,
    ) -> Result<(), Stale> {
        if let Some(gates) = &mut self.gates {
            decision = gates.settle(delivery, decision, has_returned);
        }
        match decision {
            Decision::Verdict(verdict) => {
                self.handlers.on_verdict(engine, delivery, &verdict);
                engine.settle(now, delivery, verdict, confirm)
            }
            Decision::Skip => {
                self.handlers.on_verdict(engine, delivery, &Verdict::Done);
                engine.skip_cancelled(now, delivery, confirm)
            }
            Decision::Snooze { after, reason } => engine.snooze_for(now, delivery, (after, reason), confirm),
            Decision::Pause(_) => engine.settle(now, delivery, UNSTARTED, confirm),
        }
    }

    /// Reports a warning that is built from the description of a subscription.
    fn warn_about(&mut self, sub: SubId, warning: impl FnOnce(&str) -> Diagnostic, now: Mono) {
        if let Some(warning) = self.subscribers.get_mut(sub).map(|of| warning(of.source())) {
            self.report_limited(&warning, now);
        }
    }

    pub(super) fn report_limited(&mut self, diagnostic: &Diagnostic, now: Mono) {
        if self.failures.admits(diagnostic, now) {
            self.reporter.report(diagnostic);
        }
    }

    pub(super) fn summarise_failures(&mut self) {
        self.failures.summarise().for_each(|summary| self.reporter.report(&summary));
    }
}

fn failed(source: &str, job: Option<(&JobName, u32)>, reason: &str) -> Diagnostic {
    let job = job.map(|(name, attempt)| format!(" ({name}, attempt {attempt})")).unwrap_or_default();
    Diagnostic::per_message("handler_failed", source, &format!("handler of {source}{job} failed"), reason)
}

fn ignored(source: &str, job: Option<&JobName>, cause: &str) -> Diagnostic {
    let job = job.map(|name| format!("{name} of ")).unwrap_or_default();
    Diagnostic::per_message("verdict_ignored", source, &format!("a verdict on {job}{source} had no effect"), cause)
}
