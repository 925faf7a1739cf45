//! Connects each subscription's [`Brake`] to its verdicts, its [`SuccessMark`] and the engine, and reports why it is slow.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use super::Front;
use super::brake::Brake;
use super::subscribers::Kind;
use super::success_mark::SuccessMark;
use crate::diagnostic::Diagnostic;
use crate::driver::inbox::Ticket;
use crate::driver::message::{Completion, Decision, Queue};
use crate::driver::reports::HealthStatus;
use crate::driver::source::Source;
use crate::engine::Engine;
use crate::id::{DeliveryId, OpId, SubId};
use crate::key::Key;
use crate::mutant::Mutant;
use crate::name::fnv1a;
use crate::op::{Mode, OpError, Outcome, Verdict};
use crate::output::Delivery;
use crate::session::Throttle;
use crate::time::{Mono, Now};

/// Trouble stops affecting health after this time without a new sign, because other workers may take every message.
const LAPSE: Duration = Duration::from_secs(90);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// Callers wait, and every server may be paused.
const LONGEST_PAUSE_OF_SERVICE: Duration = Duration::from_secs(2);

/// The subscriptions that take messages.
pub(super) struct Troubles {
    all: BTreeMap<SubId, Trouble>,
    slows_when_failing: bool,
    /// The outstanding requests for success marks.
    requests: BTreeMap<OpId, SubId>,
    /// No subscription has an earlier deadline.
    deadline: Mono,
}

struct Trouble {
    source: String,
    is_exclusive: bool,
    /// Whether failures slow the subscription.
    slows: bool,
    brake: Brake,
    retried: RetriedKeys,
    mark: SuccessMark,
    mark_key: Key,
    /// Last attempts that wait for the outstanding request for the mark.
    last_attempts: Vec<Delivery>,
    /// The throttle that the engine has.
    applied: Throttle,
    /// The last verdict was a pause. Any other shows that the handler runs, but only a success that it works.
    is_unable: bool,
    /// The message of the last trial was released, and so is probably that of the next one.
    has_released: bool,
    is_suspended: bool,
    report: Option<Report>,
    /// The handles that wait for the end of the pause.
    waiting: Vec<Ticket>,
}

/// The keys of the retries since the last success. The owner of a partition gets all failures of one bad key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RetriedKeys {
    None,
    One(u64),
    Several,
}

impl RetriedKeys {
    fn add(&mut self, key: Option<&[u8]>) {
        let one = key.map(|key| Self::One(fnv1a(key)));
        *self = one.filter(|one| [Self::None, *one].contains(self)).unwrap_or(Self::Several);
    }
}

struct Report {
    status: HealthStatus,
    warning: Diagnostic,
    last_sign: Mono,
}

impl Troubles {
    pub(super) fn new(slows_when_failing: bool) -> Self {
        Self { all: BTreeMap::new(), slows_when_failing, requests: BTreeMap::new(), deadline: Mono::NEVER }
    }

    pub(super) fn add(&mut self, engine: &Engine, sub: SubId, source: &Source, has_named_tasks: bool) {
        self.slows_when_failing &= !engine.is_mutant(Mutant::FailingWorkerKeepsSpeed);
        let trouble = Trouble {
            source: source.describe(),
            is_exclusive: matches!(source, Source::Topic(spec) if spec.mode == Mode::Partitioned),
            // One failing task must not delay the others. Django's tasks have too few attempts to outlast a broken worker.
            slows: self.slows_when_failing && !has_named_tasks,
            brake: Brake::new(if let Source::Service(_) = source { LONGEST_PAUSE_OF_SERVICE } else { LONGEST_PAUSE }),
            retried: RetriedKeys::None,
            mark: SuccessMark::default(),
            mark_key: source.success_key(),
            last_attempts: Vec::new(),
            applied: Throttle::NONE,
            is_unable: false,
            has_released: false,
            is_suspended: false,
            report: None,
            waiting: Vec::new(),
        };
        self.all.insert(sub, trouble);
    }

    pub(super) fn is_paused(&self, sub: SubId) -> bool {
        self.all.get(&sub).is_some_and(|trouble| trouble.applied.most == 0)
    }

    pub(super) fn deadline(&self) -> Option<Mono> {
        Some(self.deadline).filter(|at| *at < Mono::NEVER)
    }

    pub(super) fn reasons(&self, now: Mono) -> impl Iterator<Item = (HealthStatus, Diagnostic)> {
        let reports = self.all.values().filter_map(|trouble| trouble.report.as_ref());
        reports
            .filter(move |report| now.since(report.last_sign) < LAPSE)
            .map(|report| (report.status, report.warning.clone()))
    }
}

impl Trouble {
    /// Returns a warning if the worker's state has changed.
    fn on_decision(&mut self, decision: &Decision, now: Mono) -> Option<Diagnostic> {
        let has_run = !matches!(decision, Decision::Pause(_) | Decision::Verdict(Verdict::Release { .. }));
        if has_run && mem::take(&mut self.is_unable) {
            self.brake.lift();
        }
        match decision {
            Decision::Verdict(Verdict::Done | Verdict::Answer(_)) => {
                self.brake.on_success();
                self.retried = RetriedKeys::None;
                if self.slows {
                    self.mark.on_success();
                }
                self.report.take()?;
                Some(Diagnostic::warning("recovered", format!("the handler of {} works again", self.source)))
            }
            // A handler that chooses the delay has expected the failure.
            Decision::Verdict(Verdict::Retry { reason, after: None }) if self.slows => {
                self.brake.on_failure(!self.is_exclusive, now);
                self.mark.on_failure();
                if self.brake.is_failing() {
                    self.mark.watch(now);
                }
                let warning = failing(&self.source, self.brake.streak()?, reason);
                self.note(HealthStatus::Degraded, warning, now)
            }
            Decision::Pause(reason) => {
                self.is_unable = true;
                self.brake.pause(now);
                self.note(HealthStatus::NotReady, unable(&self.source, reason), now)
            }
            _ => None,
        }
    }

    /// Records the cause. Returns its warning unless it is already reported.
    fn note(&mut self, status: HealthStatus, warning: Diagnostic, now: Mono) -> Option<Diagnostic> {
        let before = self.report.replace(Report { status, warning: warning.clone(), last_sign: now });
        before.is_none_or(|before| before.status != status || now.since(before.last_sign) >= LAPSE).then_some(warning)
    }

    fn on_mark_reply(&mut self, number: Option<i64>, engine: &mut Engine, sub: SubId, now: Now) {
        self.mark.on_reply(number, now.mono);
        if !self.brake.is_failing() && !self.brake.is_untested() {
            return;
        }
        let has_peers = self.has_peers(engine, sub);
        let at = if engine.is_mutant(Mutant::BrakeWithoutEvidence) { Some(now.mono) } else { self.mark.peer_success() };
        // Older releases write no mark, and a broken deploy must not dead-letter the backlog beside them.
        let at = at.or_else(|| (has_peers && engine.poll_older_peers(now, sub)).then_some(Mono(0)));
        self.brake.on_peer_success(at, has_peers, now.mono);
        // A pause lasts only while its evidence is renewed.
        if self.applied.most == 0 {
            self.mark.watch(now.mono);
        }
    }

    /// Whether other workers could take a message that this one releases.
    fn has_peers(&self, engine: &Engine, sub: SubId) -> bool {
        !self.is_exclusive && engine.group_size(sub) > 1
    }

    fn throttle(&self) -> Throttle {
        let throttle = self.brake.throttle();
        if self.is_suspended {
            return Throttle { most: 0, gives_up_partitions: true, ..throttle };
        }
        if self.is_unable { Throttle { most: throttle.most.min(1), ..throttle } } else { throttle }
    }
}

impl Front {
    /// Passes a decision to its subscription's brake. Returns the decision to give to the engine.
    pub(super) fn review(
        &mut self,
        engine: &mut Engine,
        now: Now,
        delivery: DeliveryId,
        decision: Decision,
    ) -> Decision {
        let Some((sub, _)) = engine.origin(delivery) else { return decision };
        let Some(trouble) = self.troubles.all.get_mut(&sub) else { return decision };
        let is_failed_trial = matches!(decision, Decision::Pause(_)) && trouble.applied.most > 0;
        let is_repeat = is_failed_trial && trouble.is_unable && trouble.has_released;
        if is_failed_trial {
            trouble.has_released = !is_repeat;
        }
        if let Some(warning) = trouble.on_decision(&decision, now.mono) {
            self.reporter.report(&warning);
        }
        // Most successes change nothing.
        if trouble.applied != trouble.throttle() || trouble.mark.deadline() < self.troubles.deadline {
            self.advance_trouble(engine, now, sub);
        }
        // A released entry is claimed before any other is read, so it could keep the worker from trying another. But a
        // snooze hides that a message was in a crash, and only released entries show the doctor that the group is stalled.
        let is_snoozed = is_repeat
            && !engine.was_interrupted(delivery)
            && self.subscribers.get_mut(sub).is_some_and(|of| of.kind() == Kind::Topic);
        if is_snoozed { Decision::Snooze { after: Duration::ZERO, reason: "".into() } } else { decision }
    }

    /// Keeps a last attempt until an untested worker knows whether another has just succeeded. Returns any other delivery.
    #[cold]
    pub(super) fn await_mark(&mut self, engine: &mut Engine, now: Now, delivery: Delivery) -> Option<Delivery> {
        let sub = delivery.sub;
        let Some(trouble) = self.troubles.all.get_mut(&sub) else { return Some(delivery) };
        let is_last = engine.spec(sub).is_some_and(|spec| spec.is_last_attempt(delivery.attempt));
        // The size is 0 until the first claim scan.
        let may_have_peers = !trouble.is_exclusive && engine.group_size(sub) != 1;
        if !(is_last && may_have_peers && trouble.brake.is_untested() && trouble.slows) {
            return Some(delivery);
        }
        trouble.mark.watch(now.mono);
        self.advance_trouble(engine, now, sub);
        // No request is outstanding if the last reply is recent.
        let is_asking = self.troubles.requests.values().any(|of| *of == sub);
        let Some(trouble) = self.troubles.all.get_mut(&sub).filter(|_| is_asking) else { return Some(delivery) };
        trouble.last_attempts.push(delivery);
        None
    }

    /// Whether this worker may be broken, and must release a message because it has few attempts left.
    #[cold]
    pub(super) fn leaves_to_others(&mut self, engine: &mut Engine, now: Now, delivery: &Delivery) -> bool {
        let Some(trouble) = self.troubles.all.get_mut(&delivery.sub) else { return false };
        trouble.retried.add(delivery.key());
        let is_late = engine.spec(delivery.sub).is_some_and(|spec| spec.last_retries().contains(&delivery.attempt));
        if is_late && trouble.has_peers(engine, delivery.sub) {
            trouble.brake.offer(now.mono);
        }
        if !trouble.throttle().leaves_last_retries || !is_late {
            return false;
        }
        if trouble.is_exclusive && !trouble.applied.gives_up_partitions {
            let is_broken = trouble.brake.streak().is_some() && trouble.retried == RetriedKeys::Several;
            if !is_broken || engine.group_size(delivery.sub) < 2 {
                return false;
            }
            trouble.brake.hand_over(now.mono);
        }
        trouble.mark.watch(now.mono);
        self.advance_trouble(engine, now, delivery.sub);
        true
    }

    /// Handles the end of an operation, if it is a request for a success mark.
    #[cold]
    pub(super) fn on_mark_reply(&mut self, engine: &mut Engine, now: Now, op: OpId, result: &Result<Outcome, OpError>) {
        let Some(sub) = self.troubles.requests.remove(&op) else { return };
        if let Some(trouble) = self.troubles.all.get_mut(&sub) {
            let number = if let Ok(Outcome::Reply(reply)) = result { reply.view().as_int() } else { None };
            trouble.on_mark_reply(number, engine, sub, now);
            let mut last_attempts = mem::take(&mut trouble.last_attempts);
            last_attempts.retain(|of| engine.is_in_flight(of.delivery));
            self.advance_trouble(engine, now, sub);
            last_attempts.into_iter().for_each(|delivery| self.admit(engine, now, delivery));
        }
    }

    /// Brings the pauses and the marks of all subscriptions up to date.
    pub(super) fn advance_troubles(&mut self, engine: &mut Engine, now: Now) {
        self.troubles.deadline = Mono::NEVER;
        for sub in self.troubles.all.keys().copied().collect::<Vec<_>>() {
            self.advance_trouble(engine, now, sub);
        }
    }

    pub(super) fn advance_trouble(&mut self, engine: &mut Engine, now: Now, sub: SubId) {
        let Some(trouble) = self.troubles.all.get_mut(&sub) else { return };
        let Some(kind) = self.subscribers.get_mut(sub).map(|of| of.kind()) else { return };
        if let Some(request) = trouble.mark.poll(|| engine.group_size(sub), now.mono) {
            match request.call(&trouble.mark_key, engine).and_then(|call| engine.submit_with_settlements(now, call)) {
                Some(op) => drop(self.troubles.requests.insert(op, sub)),
                None => trouble.on_mark_reply(None, engine, sub, now),
            }
        }
        trouble.brake.on_time(now.mono);
        self.troubles.deadline = self.troubles.deadline.min(trouble.brake.deadline()).min(trouble.mark.deadline());
        let mut throttle = trouble.throttle();
        if self.isolation.is_some() && kind != Kind::Service {
            throttle.most = 0;
        }
        if mem::replace(&mut trouble.applied, throttle) == throttle {
            return;
        }
        engine.throttle(now, sub, throttle);
        if throttle.most > 0 {
            trouble.waiting.drain(..).for_each(|ticket| self.completions.push(ticket, Completion::Resumed));
        } else if kind != Kind::OrderedTopic || throttle.gives_up_partitions {
            self.release_untaken(engine, now, sub);
        }
    }

    pub(super) fn suspend(&mut self, engine: &mut Engine, now: Now, sub: SubId, is_suspended: bool) {
        if let Some(trouble) = self.troubles.all.get_mut(&sub) {
            trouble.is_suspended = is_suspended;
            self.advance_trouble(engine, now, sub);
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

    /// Forgets a subscription that is ending. Its request for a mark must not hold up the end of the client.
    pub(super) fn forget_trouble(&mut self, engine: &mut Engine, now: Now, sub: SubId) {
        if let Some(Trouble { waiting, last_attempts, .. }) = self.troubles.all.remove(&sub) {
            waiting.into_iter().for_each(|ticket| self.completions.push(ticket, Completion::Resumed));
            last_attempts.iter().for_each(|of| self.release(engine, now, of.delivery));
        }
        if let Some((op, _)) = self.troubles.requests.iter().find(|(_, of)| **of == sub) {
            // Stale means that it has just ended.
            let _ = engine.cancel(now, *op);
        }
    }
}

fn failing(source: &str, streak: u32, reason: &str) -> Diagnostic {
    let message = format!("the handler of {source} failed {streak} times in a row; last error: {reason}");
    Diagnostic::warning("handlers_failing", message)
        .with_remedy("check this worker and the services that it calls; it takes fewer messages while others succeed")
}

fn unable(source: &str, reason: &str) -> Diagnostic {
    Diagnostic::warning("worker_paused", format!("this worker cannot handle {source}: {reason}"))
        .with_remedy("it leaves the messages to other workers, and tries again after each pause")
}
