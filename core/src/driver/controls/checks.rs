//! The last step before a start: the message's broker counts the delivery again and records the job, and it and a second
//! broker look for a cancel mark. The checks of different brokers' messages run independently.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use super::GateSource;
use super::io::{GateTag, Io, Tag};
use super::script::Response;
use super::tracking::{self, FinalRecords, Update};
use super::waiting::{Waiting, set_counted};
use crate::diagnostic::Diagnostic;
use crate::driver::message::Fault;
use crate::driver::settings::Limit;
use crate::id::{BrokerId, DeliveryId};
use crate::sync::Arc;
use crate::time::Mono;
use crate::topic::record::TrackedState::Running;

/// The range of the time for which a token stays usable.
const MIN_TOKEN_LIFE: Duration = Duration::from_millis(100);
const MAX_TOKEN_LIFE: Duration = Duration::from_secs(2);

pub(super) struct Checks {
    source: Arc<GateSource>,
    open: BTreeMap<u64, Check>,
    started: u64,
    /// Older tokens are discarded, because those that were delayed by one stall would start together.
    token_life: Duration,
    /// A tenth of the shortest interval between tokens. Such a delay harms no rate, and a slow rate cannot spare a token.
    least_life: Duration,
    fault: Option<Diagnostic>,
}

struct Check {
    messages: Vec<Waiting>,
    /// The messages whose records were written, in that order.
    tracked: Vec<DeliveryId>,
    replies_due: usize,
    has_failed: bool,
}

/// The messages that have left a check.
#[derive(Default)]
pub(super) struct Checked {
    pub(super) passed: Vec<Waiting>,
    /// They start again from the limits.
    pub(super) failed: Vec<Waiting>,
}

impl Checks {
    pub(super) fn new(source: &Arc<GateSource>) -> Self {
        let intervals = source.settings.limits.iter().filter_map(Limit::per_second).map(|rate| rate.time_of(1));
        let (token_life, least_life) = (MIN_TOKEN_LIFE, intervals.min().unwrap_or_default() / 10);
        Self { source: Arc::clone(source), open: BTreeMap::new(), started: 0, token_life, least_life, fault: None }
    }

    pub(super) fn len(&self) -> usize {
        self.open.values().map(|check| check.messages.len()).sum()
    }

    /// Why the last check failed, if its broker replied with an error.
    pub(super) fn fault(&self) -> Option<&Diagnostic> {
        self.fault.as_ref()
    }

    /// The messages of each check. The caller may remove some.
    pub(super) fn messages_mut(&mut self) -> impl Iterator<Item = &mut Vec<Waiting>> {
        self.open.values_mut().map(|check| &mut check.messages)
    }

    /// Checks messages that have passed the limits. With `needs_round_trip`, even counted messages wait for a reply.
    pub(super) fn begin(&mut self, messages: Vec<Waiting>, needs_round_trip: bool, out: &mut Checked, io: &mut Io<'_>) {
        if !needs_round_trip && self.source.settings.track.is_none() && messages.iter().all(Waiting::is_counted) {
            return self.end(messages, false, out, io.now.mono);
        }
        let mut by_broker: BTreeMap<BrokerId, Vec<Waiting>> = BTreeMap::new();
        messages.into_iter().for_each(|message| by_broker.entry(message.delivery.broker).or_default().push(message));
        for mut messages in by_broker.into_values() {
            self.started += 1;
            let (source, number) = (&self.source, self.started);
            let uncounted = messages.iter_mut().filter(|message| needs_round_trip || !message.is_counted());
            let counts = set_counted(uncounted, true, source, || Tag::Gate(source.sub, GateTag::Counts(number)), io);
            let record =
                |Waiting { delivery, .. }: &Waiting| Some((delivery.delivery, Update::of(source, delivery, Running)?));
            let (tracked, records): (Vec<_>, Vec<_>) = messages.iter().filter_map(record).unzip();
            let has_second = tracking::ask_for_marks(&records, || Tag::Gate(source.sub, GateTag::Marks(number)), io);
            let is_sent = tracking::write(&records, Tag::Gate(source.sub, GateTag::Start(number)), io).is_some();
            let has_failed = !is_sent && !records.is_empty();
            let replies_due = counts + usize::from(has_second) + usize::from(is_sent);
            self.open.insert(number, Check { messages, tracked, replies_due: replies_due + 1, has_failed });
            self.on_reply(number, out, io.now.mono);
        }
    }

    /// Notes whether the records of a check were written. Call [`on_marks`](Self::on_marks) next.
    pub(super) fn on_records(&mut self, number: u64, response: &Response) {
        let is_refused = matches!(response.result, Err(Fault::Refused(_)));
        self.fault = is_refused.then(|| tracking::not_recorded(&self.source, response));
        self.open.get_mut(&number).into_iter().for_each(|check| check.has_failed |= response.result.is_err());
    }

    /// Acknowledges the jobs of a check that a broker reports as cancelled. Call [`on_reply`](Self::on_reply) next.
    pub(super) fn on_marks(&mut self, number: u64, response: &Response, records: &mut FinalRecords, io: &mut Io<'_>) {
        let Some(check) = self.open.get_mut(&number) else { return };
        // The unavailable broker may be the only one of the two that has kept a mark.
        check.has_failed |= matches!(response.result, Err(Fault::Unavailable));
        let positions = tracking::cancelled(response, &self.source, io);
        let cancelled: Vec<_> = positions.iter().filter_map(|at| check.tracked.get(*at)).collect();
        for Waiting { delivery, .. } in check.messages.extract_if(.., |of| cancelled.contains(&&of.delivery.delivery)) {
            records.skip(&self.source, &delivery, io);
        }
    }

    /// Counts a reply, and ends the check after its last.
    pub(super) fn on_reply(&mut self, number: u64, out: &mut Checked, now: Mono) {
        let Some(check) = self.open.get_mut(&number) else { return };
        check.replies_due -= 1;
        let Some(check) = (check.replies_due == 0).then(|| self.open.remove(&number)).flatten() else { return };
        self.end(check.messages, check.has_failed, out, now);
    }

    fn end(&mut self, messages: Vec<Waiting>, has_failed: bool, out: &mut Checked, now: Mono) {
        let tokens_at = messages.iter().filter_map(|message| message.grants.tokens_at()).min();
        let age = tokens_at.map_or(Duration::ZERO, |at| now.since(at));
        let is_valid = !has_failed && age <= self.token_life.max(self.least_life);
        // Distant brokers always take long.
        self.token_life = (age * 2).clamp(MIN_TOKEN_LIFE, MAX_TOKEN_LIFE);
        if is_valid { &mut out.passed } else { &mut out.failed }.extend(messages);
    }
}
