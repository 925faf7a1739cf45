//! The gate of one subscription: holds its deliveries back until they may start.
//!
//! A message waits for the worker's [admission](super::admission), passes the [start check](super::checks), and is then
//! [admitted](super::admitted). It has its slot and its permits until its handler returns.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use super::GateSource;
use super::admission::{Admission, AllowanceId, Fate, Grants, Needs, Offer, Plan, retry_pause};
use super::admitted::Admitted;
use super::checks::{Checked, Checks};
use super::io::{GateTag, Io, Tag};
use super::missing_tenant::{self, MissingTenant};
use super::pair::RecordBrokers;
use super::presence::Presence;
use super::script::Response;
use super::tracking::{self, FinalRecords, Screen, Update};
use super::waiting::{Queued, Waiting, set_counted};
use crate::diagnostic::Diagnostic;
use crate::driver::message::{Queue, UNSTARTED};
use crate::engine::Engine;
use crate::id::DeliveryId;
use crate::name::fnv1a;
use crate::op::{Mode, Order, Prefetch};
use crate::output::Delivery;
use crate::sync::Arc;
use crate::time::Mono;
use crate::topic::record::TrackedState::Expired;

/// How long a pool keeps slots free for the next read of a member that has a backlog.
const NEXT_READ: Duration = Duration::from_millis(20);
/// The most time between the end of a snooze and the delivery.
const SNOOZE_LAG: Duration = Duration::from_secs(2);
/// After this wait, a message on a draining broker is snoozed.
const DRAIN_WAIT: Duration = Duration::from_secs(5);
/// The length of that snooze. A drain moves the retries that are not due within 5 s.
const DRAIN_SNOOZE: Duration = Duration::from_secs(15);

pub(super) struct Gate {
    source: Arc<GateSource>,
    queue: Arc<Queue>,
    queued: Queued,
    waiting: VecDeque<Waiting>,
    /// How many of them have reserved a handler. They are the first.
    reserved: usize,
    /// The free handlers and the number of messages for the next offer.
    free_handlers: usize,
    offered: usize,
    /// The expired messages, until the next pass.
    expired: Vec<Waiting>,
    /// The messages without an attempt left, until the next pass.
    exhausted: Vec<Delivery>,
    /// `None` unless the group has both tracking and a rate.
    screen: Option<Screen>,
    /// The messages between the admission and the start check.
    cleared: Vec<Waiting>,
    checks: Checks,
    admitted: Admitted,
    presence: Presence,
    missing_tenant: MissingTenant,
    /// No message is offered until then, after a start check has failed.
    closed_until: Mono,
    /// When the last message that the gate has snoozed should be back.
    snoozed_until: Mono,
    /// When to look for waiting messages that hold up an operator.
    review_at: Option<Mono>,
    /// Whether the last message had waited on its broker, and until when more are therefore expected.
    has_backlog: bool,
    expects_more_until: Mono,
    /// The application's prefetch settings, and those that the engine has.
    prefetch: Prefetch,
    applied_prefetch: Prefetch,
    /// Tenants wait for their limits on the brokers.
    has_waits: bool,
    is_leaving: bool,
}

impl Gate {
    pub(super) fn new(source: GateSource, queue: Arc<Queue>, prefetch: Prefetch) -> Self {
        let source = Arc::new(source);
        let has_rate = source.settings.limits.iter().any(|limit| limit.per_second().is_some());
        Self {
            queued: Queued::new(&source),
            waiting: VecDeque::new(),
            reserved: 0,
            free_handlers: 0,
            offered: 0,
            expired: Vec::new(),
            exhausted: Vec::new(),
            screen: (has_rate && source.settings.track.is_some()).then(Screen::default),
            cleared: Vec::new(),
            checks: Checks::new(&source),
            admitted: Admitted::new(&source, &queue),
            presence: Presence::new(&source),
            missing_tenant: MissingTenant::new(&source.settings),
            closed_until: Mono(0),
            snoozed_until: Mono(0),
            review_at: None,
            has_backlog: false,
            expects_more_until: Mono(0),
            prefetch,
            applied_prefetch: prefetch,
            has_waits: false,
            is_leaving: false,
            source,
            queue,
        }
    }

    pub(super) fn admitted(&mut self) -> &mut Admitted {
        &mut self.admitted
    }

    /// Why no message can start, if the brokers reply with errors.
    pub(super) fn fault<'a>(&'a self, admission: &'a Admission) -> Option<&'a Diagnostic> {
        admission.fault(self.source.sub).or(self.checks.fault()).filter(|_| self.source.signals.is_holding())
    }

    pub(super) fn set_prefetch(&mut self, prefetch: Prefetch) {
        self.prefetch = prefetch;
    }

    /// A hash of a message's tenant queue, which is the same in all workers.
    pub(super) fn queue_of(&self, delivery: &Delivery, brokers: &RecordBrokers) -> u64 {
        let GateSource { tenancy: Some(tenancy), .. } = &*self.source else { return 0 };
        let names = [self.source.topic().as_bytes(), self.source.group().as_bytes(), &tenancy.tenant_of(delivery)];
        let partition = if self.source.spec.mode == Mode::Partitioned { delivery.partition } else { 0 };
        let index = brokers.store_of(delivery.broker).unwrap_or(0) ^ u64::from(partition);
        names.iter().fold(index, |hash, name| hash.rotate_left(16) ^ fnv1a(name))
    }

    /// False for a task that the worker does not declare, which therefore takes nothing from a limit.
    pub(super) fn will_run(&self, delivery: &Delivery) -> bool {
        self.source.named_tasks().is_none_or(|table| table.rules_of(delivery).is_some())
    }

    pub(super) fn on_delivery(&mut self, delivery: Delivery, needs: Needs, engine: &Engine, now: Mono) {
        if self.source.has_no_attempt_for(&delivery) {
            return self.exhausted.push(delivery);
        }
        self.has_backlog = engine.had_waited(delivery.delivery);
        self.missing_tenant.on_delivery(delivery.entry(), |per| per.value(&delivery).is_empty(), now);
        let has_expired = self.source.settings.track.is_some() && engine.has_expired(&delivery, now);
        let message = self.queued.on_delivery(delivery, needs, now);
        if has_expired { self.expired.push(message) } else { self.waiting.push_back(message) }
    }

    /// Whether the engine has fetched messages without delivering them, or has news of waiting tenants.
    pub(super) fn has_news(&self, engine: &Engine) -> bool {
        let has_waits = || self.source.tenancy.is_some() && engine.has_waiting_tenants(self.source.sub);
        self.source.settings.may_hold()
            && (self.queued.has_grown(self.source.sub, engine) || has_waits() != self.has_waits)
    }

    /// The messages that have a slot and permits.
    fn running(&self) -> usize {
        self.checks.len() + self.admitted.len()
    }

    pub(super) fn on_response(
        &mut self,
        tag: GateTag,
        response: &Response,
        records: &mut FinalRecords,
        io: &mut Io<'_>,
    ) {
        let mut checked = Checked::default();
        match tag {
            GateTag::Counts(number) => self.checks.on_reply(number, &mut checked, io.now.mono),
            GateTag::Start(number) | GateTag::Marks(number) => {
                if matches!(tag, GateTag::Start(_)) {
                    self.checks.on_records(number, response);
                }
                self.checks.on_marks(number, response, records, io);
                self.checks.on_reply(number, &mut checked, io.now.mono);
            }
            GateTag::Screen(asked) => {
                self.screen.iter_mut().for_each(|screen| screen.on_reply(response.broker, io.now.mono));
                for job in tracking::cancelled(response, &self.source, io) {
                    let at = self.waiting.iter().position(|of| Some(&of.delivery.delivery) == asked.get(job));
                    if let Some(message) = at.and_then(|at| self.waiting.remove(at)) {
                        records.skip(&self.source, &message.delivery, io);
                    }
                }
            }
            // The start check then skips them, which frees their keys.
            GateTag::Blocking(retries) => {
                let positions = tracking::cancelled(response, &self.source, io);
                for retry in positions.into_iter().filter_map(|at| retries.get(at)) {
                    io.engine.retry_now(self.source.sub, *retry);
                }
            }
            GateTag::Refresh(jobs) => {
                let positions = tracking::cancelled(response, &self.source, io);
                for job in positions.into_iter().filter_map(|at| jobs.get(at)) {
                    self.admitted.on_cancelled(*job, records, io);
                }
            }
        }
        self.on_checked(checked, io.now.mono);
    }

    fn on_checked(&mut self, checked: Checked, now: Mono) {
        if !checked.failed.is_empty() {
            self.closed_until = now + retry_pause(self.checks.fault().is_some());
            self.requeue(checked.failed);
        }
        if !checked.passed.is_empty() {
            self.admitted.admit(checked.passed, now);
        }
    }

    /// Makes messages wait for the admission again.
    fn requeue(&mut self, messages: Vec<Waiting>) {
        for mut message in messages.into_iter().rev() {
            message.grants = Grants::default();
            self.waiting.push_front(message);
        }
    }

    /// Stops the messages whose permits of the limit `name` have expired.
    pub(super) fn on_permits_lost(&mut self, of: AllowanceId, name: &str, records: &mut FinalRecords, io: &mut Io<'_>) {
        self.admitted.on_permits_lost(of, name, records, io);
        let has_lost = |message: &mut Waiting| message.grants.has_permit_of(of);
        let starting = self.checks.messages_mut().flat_map(|messages| messages.extract_if(.., has_lost)).collect();
        self.requeue(starting);
    }

    /// Releases the messages that `is_wanted` selects among those that are held back.
    pub(super) fn release(&mut self, is_wanted: impl Fn(DeliveryId) -> bool, io: &mut Io<'_>) {
        let is_it = |message: &mut Waiting| is_wanted(message.delivery.delivery);
        let mut waiting = Vec::from(mem::take(&mut self.waiting));
        let mut released: Vec<Waiting> = waiting.extract_if(.., is_it).collect();
        self.waiting = waiting.into();
        for messages in self.checks.messages_mut() {
            released.extend(messages.extract_if(.., is_it));
        }
        for message in released {
            let _ = io.engine.settle(io.now, message.delivery.delivery, UNSTARTED, false);
        }
    }

    pub(super) fn leave(&mut self) {
        self.is_leaving = true;
    }

    /// Returns everything, because the subscription has ended.
    pub(super) fn close(mut self, records: &mut FinalRecords, io: &mut Io<'_>) {
        self.admitted.abandon(records);
        self.presence.remove(io);
        self.report_missing_tenant(false, Mono::NEVER, io);
    }

    fn report_missing_tenant(&mut self, has_backlog: bool, now: Mono, io: &mut Io<'_>) {
        for per in self.missing_tenant.poll(has_backlog, now) {
            io.report(missing_tenant::warning(&per, &self.source));
        }
    }

    /// The first part of a pass: handles deadlines, and finds out what the gate can offer. `is_open` is about its limits.
    pub(super) fn prepare(&mut self, is_open: impl Fn() -> bool, records: &mut FinalRecords, io: &mut Io<'_>) {
        let now = io.now.mono;
        self.admitted.refresh(io);
        self.give_way(records, io);
        let demand = self.queue.demand(self.source.settings.pool.is_some()).saturating_sub(self.checks.len());
        self.free_handlers = if self.is_closed(io) { 0 } else { demand };
        let mut count = 0;
        while let Some(message) = self.waiting.get(count).filter(|_| count < self.free_handlers) {
            if message.can_expire && message.since < now && io.engine.has_expired(&message.delivery, now) {
                self.expired.extend(self.waiting.remove(count));
            } else {
                count += 1;
            }
        }
        if let Some(screen) = self.screen.as_mut().filter(|_| count > self.reserved) {
            let passed = if is_open() { screen.passed(&self.waiting, self.reserved, &self.source, io) } else { 0 };
            count = count.min(self.reserved + passed);
        }
        self.offered = count;
    }

    pub(super) fn offer(&self, now: Mono) -> Offer<impl Iterator<Item = &Needs>> {
        let Self { free_handlers, offered, .. } = *self;
        let messages = self.waiting.iter().take(offered).map(|message| &message.needs);
        let expects_more = offered < self.waiting.len() || now < self.expects_more_until;
        Offer { sub: self.source.sub, free_handlers, running: self.running(), messages, expects_more }
    }

    /// Returns the waiting messages that would hold up a pause of the group or a drain. An ordered group would get them
    /// back at once.
    fn give_way(&mut self, records: &mut FinalRecords, io: &mut Io<'_>) {
        let now = io.now.mono;
        let is_due = self.review_at.take_if(|at| *at <= now).is_some();
        if self.waiting.is_empty() || self.source.spec.order != Order::None {
            return;
        }
        self.review_at.get_or_insert(now + DRAIN_WAIT);
        if io.engine.is_paused(self.source.sub) {
            self.release(|_| true, io);
        } else if is_due {
            let before = self.waiting.len();
            self.waiting.retain(|Waiting { delivery, since, .. }| {
                let holds_up = *since + DRAIN_WAIT <= now && io.engine.is_on_draining_broker(delivery.delivery);
                !holds_up || !records.snooze(&self.source, delivery, DRAIN_SNOOZE, io)
            });
            if self.waiting.len() < before {
                self.snoozed_until = self.snoozed_until.max(now + DRAIN_SNOOZE + SNOOZE_LAG);
            }
        }
    }

    fn is_closed(&self, io: &Io<'_>) -> bool {
        // The only ready broker may have lost a cancel mark in a failover.
        let needs_second = self.source.settings.track.is_some() && io.brokers.expects_second(io.now.mono);
        needs_second || io.now.mono < self.closed_until
    }

    /// The second part: follows the plan, and uncounts the messages that have to wait. Returns whether there were any.
    pub(super) fn follow(&mut self, plan: &mut Plan, records: &mut FinalRecords, io: &mut Io<'_>) -> bool {
        self.reserved = 0;
        for fate in plan.fates.drain(..) {
            let message = if matches!(fate, Fate::Reserve) { None } else { self.waiting.remove(self.reserved) };
            match (fate, message) {
                (Fate::Start(grants), Some(mut message)) => {
                    message.grants = grants;
                    self.cleared.push(message);
                }
                (Fate::PutBack(wait), Some(message)) => records.put_back(&self.source, &message.delivery, wait, io),
                _ => self.reserved += 1,
            }
        }
        let has_pool = self.source.settings.pool.is_some();
        if !self.cleared.is_empty() {
            self.expects_more_until = if self.has_backlog && has_pool { io.now.mono + NEXT_READ } else { Mono(0) };
        }
        self.exhausted.drain(..).for_each(|delivery| records.dead_letter(&self.source, &delivery, io));
        if !self.expired.is_empty() {
            let expired = self.expired.iter().filter_map(|of| Update::of(&self.source, &of.delivery, Expired));
            expired.for_each(|record| records.push(record));
            io.engine.skip_expired(io.now, self.source.sub, self.expired.drain(..).map(|of| of.delivery.delivery));
        }
        let is_closed = plan.is_slow || plan.is_closed || has_pool || self.is_closed(io);
        let mut queued = self.queued.review(self.source.sub, is_closed, io);
        let waiting = self.waiting.iter_mut().skip(if plan.is_slow { 0 } else { self.reserved });
        let counted = waiting.chain(&mut queued).filter(|message| message.is_counted());
        is_closed && set_counted(counted, false, &self.source, || Tag::None, io) > 0
    }

    /// The last part: checks the cleared messages, and updates the prefetch. Returns whether messages are left to offer.
    ///
    /// `has_uncounted` says that some gate has just uncounted messages. A handler that crashes the process must not start
    /// before those commands have been written.
    pub(super) fn finish(&mut self, plan: &Plan, has_uncounted: bool, io: &mut Io<'_>) -> bool {
        if !self.cleared.is_empty() {
            let mut checked = Checked::default();
            self.checks.begin(mem::take(&mut self.cleared), has_uncounted, &mut checked, io);
            self.on_checked(checked, io.now.mono);
        }
        self.admitted.resume_tenants(io);
        if self.is_leaving && self.running() == 0 {
            self.presence.remove(io);
        }
        self.presence.renew(io);
        self.presence.note_limit(plan.is_throttled, &self.source, io);
        let may_wait = self.source.tenancy.is_some() && self.source.settings.may_hold();
        self.has_waits = may_wait && io.engine.has_waiting_tenants(self.source.sub);
        let is_holding = self.waiting.len() + self.checks.len() > 0 || self.has_waits;
        self.source.signals.set_holding(is_holding || io.now.mono < self.snoozed_until);
        self.report_missing_tenant(self.has_waits || (self.has_backlog && self.running() > 0), io.now.mono, io);
        let burst = if self.waiting.len() - self.reserved <= plan.ahead { plan.burst } else { 0 };
        self.update_prefetch(self.running() + self.reserved, plan.ahead + burst, io);
        self.waiting.len() > self.reserved
    }

    /// Limits prefetch to `ahead` messages beyond the `running` ones, so that the backlog stays available to other workers.
    fn update_prefetch(&mut self, running: usize, ahead: usize, io: &mut Io<'_>) {
        let saturate = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let mut prefetch = self.prefetch;
        if let Some((pool, _)) = &self.source.settings.pool {
            prefetch.handlers = prefetch.handlers.max(pool.size().saturating_mul(2));
        }
        if saturate(ahead) < prefetch.ahead {
            prefetch = prefetch.paced(saturate(running), saturate(ahead));
        }
        if mem::replace(&mut self.applied_prefetch, prefetch) != prefetch {
            let _ = io.engine.set_prefetch(io.now, self.source.sub, prefetch);
        }
    }

    /// The times at which the gate needs a pass, including some that have passed.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = Mono> {
        let own = [
            Some(self.closed_until),
            Some(self.expects_more_until),
            Some(self.snoozed_until),
            self.review_at,
            self.screen.as_ref().and_then(Screen::deadline),
            self.admitted.deadline(),
            self.presence.deadline(),
            self.missing_tenant.deadline(),
        ];
        own.into_iter().flatten()
    }
}
