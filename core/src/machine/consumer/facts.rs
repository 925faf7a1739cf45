//! Facts about subscriptions and deliveries, for the driver's job controls.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::outcomes::{CANCELLED, EXPIRED, Outcomes};
use super::reader::Reader;
use super::{Consumers, JobName, JobOutcome};
use crate::command::{By, Command};
use crate::effect::Cx;
use crate::id::{DeliveryId, SubId};
use crate::op::{Call, Sub};
use crate::output::Delivery;
use crate::session::Counted;
use crate::time::Mono;
use crate::topic::expires::has_expired;

impl Consumers {
    pub(crate) fn prefix(&self) -> &str {
        &self.name
    }

    pub(crate) fn name_of(&self, sub: SubId) -> Option<Arc<str>> {
        self.subs.get(sub).map(|consumer| consumer.name.clone())
    }

    pub(crate) fn had_waited(&self, delivery: DeliveryId) -> bool {
        self.subs.deliveries().get(delivery).is_some_and(|held| held.had_waited)
    }

    pub(crate) fn spec(&self, sub: SubId) -> Option<&Sub> {
        self.subs.get(sub).map(|consumer| &consumer.spec)
    }

    pub(crate) fn job(&self, delivery: DeliveryId) -> Option<(&JobName, u32)> {
        self.subs.deliveries().get(delivery).map(|held| (&held.name, held.attempt))
    }

    pub(crate) fn was_interrupted(&self, delivery: DeliveryId) -> bool {
        self.subs.deliveries().get(delivery).is_some_and(|held| held.was_interrupted)
    }

    pub(crate) fn count_call(&self, delivery: DeliveryId, is_counted: bool) -> Option<Call> {
        let held = self.subs.deliveries().get(delivery)?;
        let consumer = self.subs.get(held.sub)?;
        let eval = consumer.count_script(held, held.counted_deliveries(is_counted))?;
        Some(Call { broker: self.reader_of(delivery)?.broker?, command: Command::Eval(eval.into(), By::Text) })
    }

    pub(crate) fn count_last_attempt_later(&mut self, sub: SubId) {
        self.subs.get_mut(sub).into_iter().for_each(|consumer| consumer.counts_last_attempt_later = true);
    }

    pub(crate) fn is_paused(&self, sub: SubId) -> bool {
        self.subs.get(sub).is_some_and(|consumer| consumer.paused)
    }

    pub(crate) fn is_in_flight(&self, delivery: DeliveryId) -> bool {
        self.subs.deliveries().get(delivery).is_some()
    }

    pub(crate) fn blocked(&self, sub: SubId) -> u32 {
        self.subs.get(sub).map_or(0, |consumer| consumer.queues.blocked())
    }

    pub(crate) fn queued(&self, sub: SubId) -> impl Iterator<Item = &Delivery> {
        self.subs.get(sub).into_iter().flat_map(|consumer| consumer.queues.queued())
    }

    pub(crate) fn blocking_retries(&self, sub: SubId) -> impl Iterator<Item = &Delivery> {
        self.subs.get(sub).into_iter().flat_map(|consumer| consumer.queues.retrying())
    }

    pub(crate) fn retry_now(&mut self, sub: SubId, delivery: DeliveryId, cx: &mut Cx<'_>) {
        if let Some((consumer, _)) = self.subs.split_mut(sub) {
            consumer.plan(cx.now.mono, super::Task::Redeliver(delivery), cx);
        }
    }

    pub(crate) fn watch_drains(&mut self, sub: SubId) {
        self.subs.get_mut(sub).into_iter().for_each(|consumer| consumer.watches_drains = true);
    }

    pub(crate) fn track(&mut self, sub: SubId, keep: Option<Duration>) {
        self.subs.get_mut(sub).into_iter().for_each(|consumer| consumer.tracks_for = keep);
    }

    pub(crate) fn expect_named_tasks(&mut self, sub: SubId) {
        self.subs.get_mut(sub).into_iter().for_each(|consumer| consumer.has_named_tasks = true);
    }

    /// Keeps a delivery that will not run out of its dead letter's count of attempts.
    pub(crate) fn discount_attempt(&mut self, delivery: DeliveryId) {
        self.subs.deliveries_mut().get_mut(delivery).into_iter().for_each(|held| held.attempt -= 1);
    }

    /// Keeps the next acknowledgement of a delivery from counting as handled.
    pub(crate) fn note_skipped(&mut self, delivery: DeliveryId, is_cancelled: bool) {
        if let Some(consumer) = self.subs.sub_of(delivery).and_then(|sub| self.subs.get_mut(sub)) {
            consumer.dedupe.iter_mut().for_each(|dedupe| dedupe.unlock(delivery));
            consumer.tally.add(Counted::Cancelled, is_cancelled.into());
        }
        if let Some(held) = self.subs.deliveries_mut().get_mut(delivery) {
            held.outcome.skip(if is_cancelled { CANCELLED } else { EXPIRED });
        }
    }

    pub(crate) fn report_outcomes(&mut self, sub: SubId, has_tasks: bool) {
        if let Some(consumer) = self.subs.get_mut(sub) {
            consumer.outcomes = Outcomes::enabled(consumer.spec.topic.name(), &consumer.spec.group, has_tasks);
        }
    }

    pub(crate) fn set_duration(&mut self, delivery: DeliveryId, duration: Duration) {
        self.subs.deliveries_mut().get_mut(delivery).into_iter().for_each(|held| held.outcome.set_duration(duration));
    }

    pub(crate) fn outcomes(&mut self) -> &mut Vec<JobOutcome> {
        &mut self.outcomes
    }

    pub(crate) fn report_expired(&self, sub: SubId, count: u32, cx: &mut Cx<'_>) {
        self.subs.get(sub).into_iter().for_each(|consumer| consumer.report_expired(count, cx));
    }

    pub(crate) fn is_on_draining_broker(&self, delivery: DeliveryId) -> bool {
        self.reader_of(delivery).is_some_and(|reader| reader.buckets.is_draining())
    }

    pub(crate) fn has_expired(&self, delivery: &Delivery, now: Mono) -> bool {
        let server_ms = self.reader_of(delivery.delivery).map(|reader| reader.session.server_ms(now));
        server_ms.is_some_and(|server_ms| has_expired(&delivery.batch, delivery.index as usize, server_ms))
    }

    fn reader_of(&self, delivery: DeliveryId) -> Option<&Reader> {
        let held = self.subs.deliveries().get(delivery)?;
        self.subs.get(held.sub)?.readers.get(held.reader)
    }
}
