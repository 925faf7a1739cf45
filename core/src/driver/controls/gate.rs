//! The gate of one subscription: holds its deliveries back until they may start.
//!
//! A message waits for the application's demand and a [pool](super::pool) slot, passes the [limits](super::limiter) and the
//! [start check](super::checks), and is then [admitted](super::admitted). It has its slot and its permits from its round
//! until its handler returns.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use super::Source;
use super::admitted::{Admitted, UNSTARTED};
use super::checks::{Checked, Checks};
use super::final_records::FinalRecords;
use super::io::{GateTag, Io, Tag};
use super::limiter::{Decided, Limiter, RETRY};
use super::pool::Member;
use super::presence::Presence;
use super::screen::Screen;
use super::script::Response;
use super::tracking::{self, Record};
use super::waiting::{Queued, Waiting, set_counted};
use crate::diagnostic::Diagnostic;
use crate::driver::message::Queue;
use crate::engine::Engine;
use crate::id::DeliveryId;
use crate::op::{Order, Prefetch};
use crate::output::Delivery;
use crate::sync::Arc;
use crate::time::Mono;

/// A round that takes longer counts as a wait.
const SLOW_ROUND: Duration = Duration::from_millis(100);
/// How long a pool keeps slots free for the next read of a member that has a backlog.
const NEXT_READ: Duration = Duration::from_millis(20);
/// The most time between the end of a snooze and the delivery.
const SNOOZE_LAG: Duration = Duration::from_secs(2);
/// After this wait, a message on a draining broker is snoozed, and for how long. A drain moves the retries that are not due
/// within 5 s.
const DRAIN: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(15)];

pub(super) struct Gate {
    source: Arc<Source>,
    queue: Arc<Queue>,
    queued: Queued,
    waiting: VecDeque<Waiting>,
    /// The messages of an ordered group that are over the rate of their key, each with the end of its wait.
    postponed: Vec<(Mono, Waiting)>,
    /// The expired messages, until the next pass.
    expired: Vec<Waiting>,
    /// `None` unless the group has both tracking and a rate.
    screen: Option<Screen>,
    limiter: Limiter,
    /// The messages between the limits and the start check, with the time of their tokens.
    cleared: Vec<(Vec<Waiting>, Option<Mono>)>,
    checks: Checks,
    admitted: Admitted,
    presence: Presence,
    /// No round begins until then, after a start check has failed.
    closed_until: Mono,
    /// When the last message that the gate has snoozed should be back.
    snoozed_until: Mono,
    /// When to look for waiting messages that hold up an operator.
    review_at: Option<Mono>,
    /// Whether the last message had waited on its broker, and until when more are therefore expected.
    backlog: (bool, Mono),
    /// The application's prefetch settings, and those that the engine has.
    prefetch: (Prefetch, Prefetch),
    is_leaving: bool,
}

impl Gate {
    pub(super) fn new(source: Source, queue: Arc<Queue>, prefetch: Prefetch) -> Self {
        let source = Arc::new(source);
        let has_rate = source.settings.limits.iter().any(|limit| limit.per_second().is_some());
        Self {
            queued: Queued::default(),
            waiting: VecDeque::new(),
            postponed: Vec::new(),
            expired: Vec::new(),
            screen: (has_rate && source.settings.track.is_some()).then(Screen::default),
            limiter: Limiter::new(&source.settings.limits, &source),
            cleared: Vec::new(),
            checks: Checks::new(&source),
            admitted: Admitted::new(&source, &queue),
            presence: Presence::new(&source),
            closed_until: Mono(0),
            snoozed_until: Mono(0),
            review_at: None,
            backlog: (false, Mono(0)),
            prefetch: (prefetch, prefetch),
            is_leaving: false,
            source,
            queue,
        }
    }

    pub(super) fn source(&self) -> &Source {
        &self.source
    }

    pub(super) fn admitted(&mut self) -> &mut Admitted {
        &mut self.admitted
    }

    /// Why no message can start, if the brokers reply with errors.
    pub(super) fn fault(&self) -> Option<&Diagnostic> {
        self.limiter.fault().or(self.checks.fault()).filter(|_| self.source.signals.is_holding())
    }

    pub(super) fn set_prefetch(&mut self, prefetch: Prefetch) {
        self.prefetch.0 = prefetch;
    }

    pub(super) fn on_delivery(&mut self, delivery: Delivery, engine: &Engine, now: Mono) {
        self.backlog.0 = engine.had_waited(delivery.delivery);
        let has_expired = self.source.settings.track.is_some() && engine.has_expired(&delivery, now);
        let message = self.queued.on_delivery(delivery, now);
        if has_expired { self.expired.push(message) } else { self.waiting.push_back(message) }
    }

    /// Whether the engine has fetched messages without delivering them.
    pub(super) fn has_news(&self, engine: &Engine) -> bool {
        self.source.settings.may_hold() && self.queued.has_grown(self.source.sub, engine)
    }

    /// The messages that have passed the limits and have not been admitted.
    fn starting(&self) -> usize {
        self.cleared.iter().map(|(messages, _)| messages.len()).sum::<usize>() + self.checks.len()
    }

    /// The messages that have a slot and permits, without those of the current round.
    fn used(&self) -> usize {
        self.starting() + self.admitted.len()
    }

    pub(super) fn on_response(
        &mut self,
        tag: GateTag,
        response: &Response,
        records: &mut FinalRecords,
        io: &mut Io<'_>,
    ) {
        let (mut decided, mut checked) = (Decided::default(), Checked::default());
        match tag {
            GateTag::Round(number, index) => {
                self.limiter.on_response((number, index), response, self.used(), &mut decided, io);
            }
            GateTag::Renewal(step) => self.limiter.on_renewed(step, response),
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
                for job in tracking::cancelled(response, &self.source, io).into_iter().flatten() {
                    let at = self.waiting.iter().position(|of| Some(&of.delivery.delivery) == asked.get(job));
                    if let Some(message) = at.and_then(|at| self.waiting.remove(at)) {
                        records.skip(&self.source, &message.delivery, io);
                    }
                }
            }
            // The start check then skips them, which frees their keys.
            GateTag::Blocking(retries) => {
                let positions = tracking::cancelled(response, &self.source, io).unwrap_or_default();
                for retry in positions.into_iter().filter_map(|at| retries.get(at)) {
                    io.engine.retry_now(self.source.sub, *retry);
                }
            }
            GateTag::Refresh(jobs) => {
                let positions = tracking::cancelled(response, &self.source, io).unwrap_or_default();
                for job in positions.into_iter().filter_map(|at| jobs.get(at)) {
                    self.admitted.on_cancelled(*job, records, io);
                }
            }
        }
        self.on_decided(decided, records, io);
        self.on_checked(checked, io.now.mono);
    }

    fn on_decided(&mut self, decided: Decided, records: &mut FinalRecords, io: &mut Io<'_>) {
        self.cleared.extend(decided.passed);
        self.put_back(decided.refused);
        for (message, wait) in decided.postponed {
            if self.source.spec.order == Order::None {
                // A snooze is rounded down to milliseconds.
                let after = wait.saturating_add(Duration::from_millis(1));
                records.snooze(&self.source, &message.delivery, after, io);
                self.snoozed_until = self.snoozed_until.max(io.now.mono + after + SNOOZE_LAG);
            } else {
                self.postponed.push((io.now.mono + wait, message));
            }
        }
    }

    fn on_checked(&mut self, checked: Checked, now: Mono) {
        if !checked.failed.is_empty() {
            self.closed_until = now + RETRY[usize::from(self.checks.fault().is_some())];
            self.put_back(checked.failed);
        }
        if !checked.passed.is_empty() {
            self.admitted.admit(checked.passed.into_iter().map(|message| message.delivery).collect(), now);
        }
    }

    fn put_back(&mut self, messages: Vec<Waiting>) {
        messages.into_iter().rev().for_each(|message| self.waiting.push_front(message));
    }

    /// Releases the messages that `is_wanted` selects among those that are held back.
    pub(super) fn release(&mut self, is_wanted: impl Fn(DeliveryId) -> bool, io: &mut Io<'_>) {
        let is_it = |message: &mut Waiting| is_wanted(message.delivery.delivery);
        let mut waiting = Vec::from(mem::take(&mut self.waiting));
        let mut released: Vec<Waiting> = waiting.extract_if(.., is_it).collect();
        self.waiting = waiting.into();
        released.extend(self.postponed.extract_if(.., |(_, message)| is_it(message)).map(|(_, message)| message));
        let cleared = self.cleared.iter_mut().map(|(messages, _)| messages);
        for messages in self.limiter.messages_mut().into_iter().chain(cleared).chain(self.checks.messages_mut()) {
            released.extend(messages.extract_if(.., is_it));
        }
        self.settle_released(released, io);
    }

    fn settle_released(&self, mut messages: Vec<Waiting>, io: &mut Io<'_>) {
        // The release lowers the count itself.
        set_counted(messages.iter_mut().filter(|message| !message.is_counted()), true, &self.source, || Tag::None, io);
        for message in messages {
            let _ = io.engine.settle(io.now, message.delivery.delivery, UNSTARTED, false);
        }
    }

    pub(super) fn leave(&mut self) {
        self.is_leaving = true;
    }

    /// Returns everything, because the subscription has ended.
    pub(super) fn close(mut self, records: &mut FinalRecords, io: &mut Io<'_>) {
        self.admitted.abandon(records);
        self.limiter.abandon_round(io);
        self.limiter.flush_permits(0, false, io);
        self.presence.remove(io);
    }

    /// The first part of a pass: handles deadlines, and returns what the gate could start.
    pub(super) fn prepare(&mut self, records: &mut FinalRecords, io: &mut Io<'_>) -> Member {
        let now = io.now.mono;
        let due = self.postponed.extract_if(.., |(until, _)| *until <= now).map(|(_, message)| message).collect();
        self.put_back(due);
        let used = self.used() + self.limiter.in_round();
        if let Some(name) = self.limiter.check_permits(used, io) {
            self.admitted.on_permits_lost(name, records, io);
            let cleared = self.cleared.iter_mut().map(|(messages, _)| messages);
            let starting = self.limiter.messages_mut().into_iter().chain(cleared).chain(self.checks.messages_mut());
            let starting = starting.flat_map(mem::take).collect();
            self.put_back(starting);
        }
        self.admitted.refresh(io);
        self.give_way(records, io);
        let pool = self.source.settings.pool.as_ref();
        let demand = self.queue.demand(pool.is_some()).saturating_sub(self.starting() + self.limiter.in_round());
        let room = self.room(io).min(demand);
        let (mut startable, mut expects_more) = match self.limiter.round_began() {
            Some(began) => (0, now < began + SLOW_ROUND && !self.waiting.is_empty()),
            None => (room.min(self.waiting.len()), room > self.waiting.len() && now < self.backlog.1),
        };
        if let Some(screen) = self.screen.as_mut().filter(|_| startable > 0) {
            let passed = screen.passed(&self.waiting, &self.source, io);
            (startable, expects_more) = (startable.min(passed), expects_more || passed < startable);
        }
        let (sub, weight, used) = (self.source.sub, pool.map_or(1, |(_, weight)| *weight), self.used());
        let used = used + self.limiter.in_round();
        Member { sub, weight, used, startable, expects_more, granted: 0, ahead: usize::MAX }
    }

    /// Returns the waiting messages that would hold up a pause of the group or a drain. An ordered group would get them
    /// back at once.
    fn give_way(&mut self, records: &mut FinalRecords, io: &mut Io<'_>) {
        let now = io.now.mono;
        let is_due = self.review_at.take_if(|at| *at <= now).is_some();
        if self.waiting.is_empty() || self.source.spec.order != Order::None {
            return;
        }
        self.review_at.get_or_insert(now + DRAIN[0]);
        if io.engine.is_paused(self.source.sub) {
            self.release(|_| true, io);
        } else if is_due {
            let before = self.waiting.len();
            self.waiting.retain(|Waiting { delivery, since, .. }| {
                let holds_up = *since + DRAIN[0] <= now && io.engine.is_on_draining_broker(delivery.delivery);
                !holds_up || !records.snooze(&self.source, delivery, DRAIN[1], io)
            });
            if self.waiting.len() < before {
                self.snoozed_until = self.snoozed_until.max(now + DRAIN[1] + SNOOZE_LAG);
            }
        }
    }

    fn room(&self, io: &Io<'_>) -> usize {
        // The only ready broker may have lost a cancel mark in a failover.
        let needs_second = self.source.settings.track.is_some() && io.brokers.expects_second(io.now.mono);
        if needs_second || io.now.mono < self.closed_until { 0 } else { self.limiter.room(self.used(), io) }
    }

    /// The second part: begins a round, and uncounts the messages that have to wait. Returns whether there were any.
    pub(super) fn begin(&mut self, member: &Member, records: &mut FinalRecords, io: &mut Io<'_>) -> bool {
        let now = io.now.mono;
        if member.granted > 0 {
            let mut messages: Vec<Waiting> = self.waiting.drain(..member.granted).collect();
            let expired = messages.extract_if(.., |of| of.since < now && io.engine.has_expired(&of.delivery, now));
            self.expired.extend(expired);
            let mut decided = Decided::default();
            self.limiter.begin(messages, self.used(), &mut decided, io);
            self.on_decided(decided, records, io);
            self.backlog.1 =
                if self.backlog.0 && self.source.settings.pool.is_some() { now + NEXT_READ } else { Mono(0) };
        }
        let expired = self.expired.iter().filter_map(|of| Record::of(&self.source, &of.delivery, "expired"));
        expired.for_each(|record| records.push(record));
        io.engine.skip_expired(io.now, self.source.sub, self.expired.drain(..).map(|of| of.delivery.delivery));
        let is_slow = self.limiter.round_began().is_some_and(|began| began + SLOW_ROUND <= now);
        let is_closed = is_slow || self.source.settings.pool.is_some() || self.room(io) == 0;
        let mut queued = self.queued.review(self.source.sub, is_closed || !self.postponed.is_empty(), io);
        let in_round = self.limiter.messages_mut().filter(|_| is_slow).into_iter().flatten();
        let waiting = is_closed.then_some(&mut self.waiting).into_iter().flatten();
        let postponed = self.postponed.iter_mut().map(|(_, message)| message);
        let counted =
            in_round.chain(waiting).chain(postponed).chain(&mut queued).filter(|message| message.is_counted());
        set_counted(counted, false, &self.source, || Tag::None, io) > 0
    }

    /// The last part: checks the cleared messages, and updates permits and prefetch.
    ///
    /// `has_uncounted` says that some gate has just uncounted messages. A handler that crashes the process must not start
    /// before those commands have been written.
    pub(super) fn finish(&mut self, member: &Member, has_uncounted: bool, io: &mut Io<'_>) {
        let mut checked = Checked::default();
        for cleared in mem::take(&mut self.cleared) {
            self.checks.begin(cleared, has_uncounted, &mut checked, io);
        }
        self.on_checked(checked, io.now.mono);
        let used = self.used() + self.limiter.in_round();
        self.limiter.flush_permits(used, !self.is_leaving, io);
        if self.is_leaving && used == 0 {
            self.presence.remove(io);
        }
        self.presence.renew(io);
        let is_holding = self.waiting.len() + self.postponed.len() + used > self.admitted.len();
        self.source.signals.set_holding(is_holding || io.now.mono < self.snoozed_until);
        self.update_prefetch(used + self.postponed.len(), member.ahead.min(self.limiter.ahead()), io);
    }

    /// Limits prefetch to `ahead` messages beyond the `running` ones, so that the backlog stays available to other workers.
    fn update_prefetch(&mut self, running: usize, ahead: usize, io: &mut Io<'_>) {
        let saturate = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let mut prefetch = self.prefetch.0;
        if let Some((pool, _)) = &self.source.settings.pool {
            prefetch.handlers = prefetch.handlers.max(pool.size().saturating_mul(2));
        }
        // Messages that wait for their key's rate must not take the place of others.
        prefetch.handlers = prefetch.handlers.saturating_add(saturate(self.postponed.len()));
        if saturate(ahead) < prefetch.ahead {
            prefetch = prefetch.paced(saturate(running), saturate(ahead));
        }
        if mem::replace(&mut self.prefetch.1, prefetch) != prefetch {
            let _ = io.engine.set_prefetch(io.now, self.source.sub, prefetch);
        }
    }

    /// The times at which the gate needs a pass, including some that have passed.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = Mono> {
        let slow = self.limiter.round_began().map(|began| began + SLOW_ROUND);
        let own = [
            Some(self.closed_until),
            Some(self.backlog.1),
            slow,
            self.review_at,
            self.screen.as_ref().and_then(Screen::deadline),
            self.admitted.deadline(),
            self.presence.deadline(),
        ];
        own.into_iter()
            .flatten()
            .chain(self.postponed.iter().map(|(until, _)| *until))
            .chain([self.snoozed_until])
            .chain(self.limiter.deadlines())
    }
}
