//! Applies a [`Brake`] to each subscription that has had a failure, and reports why it is slow.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::Front;
use super::brake::{Brake, Pauses};
use super::subscribers::Kind;
use crate::diagnostic::Diagnostic;
use crate::driver::health::HealthStatus;
use crate::driver::inbox::Ticket;
use crate::driver::message::{Completion, Decision, Queue};
use crate::engine::Engine;
use crate::id::{DeliveryId, SubId};
use crate::mutant::Mutant;
use crate::op::Verdict;
use crate::session::Throttle;
use crate::sync::Arc;
use crate::time::{Mono, Now};

/// Trouble stops affecting health after this time without a new sign, because other workers may take every message.
const LAPSE: Duration = Duration::from_secs(90);

/// The subscriptions that have had a failure. Successes cost nothing while there is none.
pub(super) struct Troubles {
    all: BTreeMap<SubId, Trouble>,
    slows_when_failing: bool,
}

struct Trouble {
    brake: Brake,
    /// The throttle that the engine has.
    applied: Throttle,
    /// The last verdict was a pause. Any other shows that the handler runs, but only a success that it works.
    is_unable: bool,
    report: Option<Report>,
    /// The handles that wait for the end of the pause.
    waiting: Vec<Ticket>,
}

struct Report {
    status: HealthStatus,
    warning: Diagnostic,
    last_sign: Mono,
}

impl Troubles {
    pub(super) fn new(slows_when_failing: bool) -> Self {
        Self { all: BTreeMap::new(), slows_when_failing }
    }

    pub(super) fn is_paused(&self, sub: SubId) -> bool {
        self.all.get(&sub).is_some_and(|trouble| trouble.applied.most == 0)
    }

    /// The end of the earliest pause.
    pub(super) fn deadline(&self) -> Option<Mono> {
        self.all.values().filter_map(|trouble| trouble.brake.paused_until()).min()
    }

    pub(super) fn reasons(&self, now: Mono) -> impl Iterator<Item = (HealthStatus, Diagnostic)> {
        let reports = self.all.values().filter_map(|trouble| trouble.report.as_ref());
        reports
            .filter(move |report| now.since(report.last_sign) < LAPSE)
            .map(|report| (report.status, report.warning.clone()))
    }
}

impl Trouble {
    fn new(kind: Kind) -> Self {
        let brake = Brake::new(if kind == Kind::Service { Pauses::REQUESTS } else { Pauses::MESSAGES });
        Self { brake, applied: Throttle::NONE, is_unable: false, report: None, waiting: Vec::new() }
    }

    /// Records the cause. Returns its warning unless it is already reported.
    fn note(&mut self, status: HealthStatus, warning: Diagnostic, now: Mono) -> Option<Diagnostic> {
        let before = self.report.replace(Report { status, warning: warning.clone(), last_sign: now });
        before.is_none_or(|before| before.status != status || now.since(before.last_sign) >= LAPSE).then_some(warning)
    }

    fn end_report(&mut self, source: &str) -> Option<Diagnostic> {
        self.report.take().map(|_| Diagnostic::warning("recovered", format!("the handler of {source} works again")))
    }
}

impl Front {
    /// Passes a decision to its subscription's brake. Returns the decision to give to the engine.
    #[inline]
    pub(super) fn review(
        &mut self,
        engine: &mut Engine,
        now: Now,
        delivery: DeliveryId,
        decision: Decision,
    ) -> Decision {
        let is_trouble = matches!(decision, Decision::Pause(_) | Decision::Verdict(Verdict::Retry { .. }));
        if is_trouble || !self.troubles.all.is_empty() {
            self.note_decision(engine, now, delivery, decision)
        } else {
            decision
        }
    }

    fn note_decision(&mut self, engine: &mut Engine, now: Now, delivery: DeliveryId, decision: Decision) -> Decision {
        let Some((sub, _)) = engine.origin(delivery) else { return decision };
        let Some(subscriber) = self.subscribers.get_mut(sub).filter(|of| !of.is_leaving()) else { return decision };
        let (kind, source) = (subscriber.kind(), subscriber.source());
        let slows = self.troubles.slows_when_failing && !engine.is_mutant(Mutant::FailingWorkerKeepsSpeed);
        let is_new = matches!(decision, Decision::Pause(_))
            || (slows && matches!(decision, Decision::Verdict(Verdict::Retry { .. })));
        if is_new {
            self.troubles.all.entry(sub).or_insert_with(|| Trouble::new(kind));
        }
        let Some(trouble) = self.troubles.all.get_mut(&sub) else { return decision };
        let (mut warning, mut is_snoozed, mut is_waived) = (None, false, false);
        let has_run = !matches!(decision, Decision::Pause(_) | Decision::Verdict(Verdict::Release { .. }));
        if has_run && core::mem::take(&mut trouble.is_unable) {
            trouble.brake.lift();
        }
        match &decision {
            Decision::Verdict(Verdict::Done | Verdict::Answer(_)) => {
                trouble.brake.on_success();
                warning = trouble.end_report(source);
            }
            Decision::Verdict(Verdict::Retry { reason, .. }) if slows => {
                // A first pause is often a coincidence, so only the failure after it is reported.
                let was_slow = !trouble.brake.is_running() && trouble.brake.paused_until().is_none();
                is_waived =
                    engine.circumstances(delivery).is_some_and(|failure| trouble.brake.on_failure(failure, now.mono));
                if was_slow {
                    warning =
                        trouble.note(HealthStatus::Degraded, failing(source, trouble.brake.streak(), reason), now.mono);
                }
            }
            Decision::Pause(reason) => {
                trouble.is_unable = true;
                let message = engine.circumstances(delivery).and_then(|of| of.message);
                // A released entry is claimed before any other is read, so it could keep the worker from trying another.
                is_snoozed = trouble.brake.on_unable(message, now.mono) && kind == Kind::Topic;
                warning = trouble.note(HealthStatus::NotReady, unable(source, reason), now.mono);
            }
            Decision::Verdict(Verdict::Reject { .. }) | Decision::Skip | Decision::Snooze(_) => {
                trouble.brake.on_other_verdict()
            }
            Decision::Verdict(Verdict::Retry { .. } | Verdict::Release { .. }) | Decision::Waive(_) => {}
        }
        warning.iter().for_each(|warning| self.reporter.report(warning));
        self.apply_brake(engine, now, sub);
        match decision {
            // The message has waited for this attempt already, and another worker should get it during this one's pause.
            Decision::Verdict(Verdict::Retry { reason, after }) if is_waived && kind != Kind::List => {
                Decision::Waive(Verdict::Retry { reason, after: after.or(Some(Duration::ZERO)) })
            }
            _ if is_snoozed => Decision::Snooze(Duration::ZERO),
            decision => decision,
        }
    }

    /// Ends the pauses that are over.
    pub(super) fn end_pauses(&mut self, engine: &mut Engine, now: Now) {
        for sub in self.troubles.all.keys().copied().collect::<Vec<_>>() {
            self.troubles.all.get_mut(&sub).into_iter().for_each(|trouble| trouble.brake.on_time(now.mono));
            self.apply_brake(engine, now, sub);
        }
    }

    fn apply_brake(&mut self, engine: &mut Engine, now: Now, sub: SubId) {
        let Some(trouble) = self.troubles.all.get_mut(&sub) else { return };
        let throttle = trouble.brake.throttle();
        if core::mem::replace(&mut trouble.applied, throttle) == throttle {
            return;
        }
        engine.throttle(now, sub, throttle);
        if throttle.most > 0 {
            trouble.waiting.drain(..).for_each(|ticket| self.completions.push(ticket, Completion::Resumed));
        } else if self.subscribers.get_mut(sub).is_some_and(|of| of.kind() != Kind::OrderedTopic) {
            self.release_untaken(engine, now, sub);
        }
    }

    /// Completes `ticket` when the subscription is not paused.
    pub(super) fn await_resume(&mut self, queue: &Queue, ticket: Ticket) {
        match queue.sub().and_then(|sub| self.troubles.all.get_mut(&sub)).filter(|trouble| trouble.applied.most == 0) {
            Some(trouble) => {
                trouble.waiting.retain(|ticket| !self.inbox.free_abandoned(*ticket));
                trouble.waiting.push(ticket);
            }
            None => self.completions.push(ticket, Completion::Resumed),
        }
    }

    /// Forgets a subscription that is ending.
    pub(super) fn forget_trouble(&mut self, sub: SubId) {
        let waiting = self.troubles.all.remove(&sub).into_iter().flat_map(|trouble| trouble.waiting);
        waiting.for_each(|ticket| self.completions.push(ticket, Completion::Resumed));
    }
}

fn failing(source: &Arc<str>, streak: u32, reason: &str) -> Diagnostic {
    let message =
        format!("the handler of {source} failed {streak} times in a row, so it gets fewer; last error: {reason}");
    Diagnostic::warning("handlers_failing", message).with_remedy("check this worker and the services that it calls")
}

fn unable(source: &Arc<str>, reason: &str) -> Diagnostic {
    Diagnostic::warning("worker_paused", format!("this worker cannot handle {source}: {reason}"))
        .with_remedy("it leaves the messages to other workers, and tries again after each pause")
}
