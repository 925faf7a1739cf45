//! The facts that the driver's job controls need from the engine.

use alloc::string::ToString;
use alloc::sync::Arc;
use core::time::Duration;

use super::{BrokerView, Engine};
use crate::config::Endpoint;
use crate::id::{BrokerId, DeliveryId, OpId, SubId};
use crate::machine::consumer::Tenancy;
use crate::name::fnv1a;
use crate::op::{Call, Stale, Verdict};
use crate::output::Delivery;
use crate::time::{Mono, Now};
use crate::topic::run::Run;

impl Engine {
    /// A name that is unique to this start of the process.
    pub(crate) fn client_name(&self) -> &str {
        self.consumers.prefix()
    }

    /// The name of a topic subscription in its group.
    pub(crate) fn consumer_name(&self, sub: SubId) -> Option<Arc<str>> {
        self.consumers.name_of(sub)
    }

    pub(crate) fn is_ready(&self, broker: BrokerId) -> bool {
        self.brokers.links.is_ready(broker)
    }

    /// The hash of a ready broker's store id, or of its address if it has been too full to get one.
    pub(crate) fn store_hash(&self, broker: &BrokerView<'_>) -> u64 {
        let store = self.brokers.placement.store_id(broker.id).filter(|store| !store.is_empty());
        store.map_or_else(|| fnv1a(broker.address.to_string().as_bytes()), |store| fnv1a(store.as_bytes()))
    }

    /// The store id and the address of each ready broker.
    pub(crate) fn ready_stores(&self) -> impl Iterator<Item = (&str, Endpoint)> {
        let ready = self.fleet().filter(|broker| broker.ready);
        ready.filter_map(|broker| Some((self.brokers.placement.store_id(broker.id)?, broker.address.clone())))
    }

    pub(crate) fn last_input(&self) -> Mono {
        self.now.mono
    }

    /// Whether a message had been on its broker for a while when it was fetched, which suggests a backlog.
    pub(crate) fn had_waited(&self, delivery: DeliveryId) -> bool {
        self.consumers.had_waited(delivery)
    }

    /// Whether an operator has paused a subscription's group.
    pub(crate) fn is_paused(&self, sub: SubId) -> bool {
        self.consumers.is_paused(sub)
    }

    pub(crate) fn is_in_flight(&self, delivery: DeliveryId) -> bool {
        self.consumers.is_in_flight(delivery)
    }

    /// How many messages of a subscription wait in its ordering queues, for their turn or their retry.
    pub(crate) fn blocked(&self, sub: SubId) -> u32 {
        self.consumers.blocked(sub)
    }

    /// The messages of a subscription that wait for their turn in its ordering queues.
    pub(crate) fn queued(&self, sub: SubId) -> impl Iterator<Item = &Delivery> {
        self.consumers.queued(sub)
    }

    /// The messages of a subscription that wait for their retry at the head of an ordering queue.
    pub(crate) fn blocking_retries(&self, sub: SubId) -> impl Iterator<Item = &Delivery> {
        self.consumers.blocking_retries(sub)
    }

    /// Ends the wait of one of those.
    pub(crate) fn retry_now(&mut self, sub: SubId, delivery: DeliveryId) {
        let (consumers, mut cx) = self.lend_consumers();
        consumers.retry_now(sub, delivery, &mut cx);
    }

    /// Makes a subscription ask its brokers whether they are draining.
    pub(crate) fn watch_drains(&mut self, sub: SubId) {
        self.consumers.watch_drains(sub);
    }

    /// With `keep`, a subscription delivers expired messages too, and records the jobs that its claims dead-letter.
    pub(crate) fn track(&mut self, sub: SubId, keep: Option<Duration>) {
        self.consumers.track(sub, keep);
    }

    /// Leaves the attempts of a new subscription to the driver, and deduplicates only its unique names.
    pub(crate) fn expect_named_tasks(&mut self, sub: SubId) {
        self.consumers.expect_named_tasks(sub);
    }

    pub(crate) fn discount_attempt(&mut self, delivery: DeliveryId) {
        self.consumers.discount_attempt(delivery);
    }

    /// Makes a new subscription read through tenant queues.
    pub(crate) fn set_tenancy(&mut self, sub: SubId, tenancy: Tenancy) {
        self.consumers.set_tenancy(sub, tenancy);
    }

    /// Returns a message that has not started to its tenant queue, where the tenant then has to `wait`.
    pub(crate) fn put_back(&mut self, now: Now, delivery: DeliveryId, wait: Duration) {
        self.with(now, |engine, _| {
            let (consumers, mut cx) = engine.lend_consumers();
            consumers.put_back(delivery, wait, &mut cx);
        });
    }

    /// Ends the wait of a tenant, one of whose messages from `broker` has returned its permit.
    pub(crate) fn resume_tenant(&mut self, sub: SubId, broker: BrokerId, tenant: &[u8]) {
        self.consumers.resume_tenant(sub, broker, tenant);
    }

    pub(crate) fn last_order_wait(&self, now: Mono) -> Option<Mono> {
        self.consumers.last_order_wait(now)
    }

    pub(crate) fn has_waiting_tenants(&self, sub: SubId) -> bool {
        self.consumers.has_waiting_tenants(sub)
    }

    /// Sends a call if its broker is ready. Like a settlement, it is still sent and awaited while the engine stops.
    pub(crate) fn submit_with_settlements(&mut self, now: Now, call: Call) -> Option<OpId> {
        self.is_ready(call.broker).then(|| {
            self.with(now, |engine, _| {
                let (producer, mut cx) = engine.lend_producer();
                producer.send_call(call, &mut cx)
            })
        })
    }

    /// Tells a message's broker whether its present delivery uses an attempt if this process crashes.
    pub(crate) fn set_counted(&mut self, now: Now, delivery: DeliveryId, is_counted: bool) -> Option<OpId> {
        self.submit_with_settlements(now, self.consumers.count_call(delivery, is_counted)?)
    }

    /// Makes a subscription fetch the last attempt after a crash uncounted. The caller must [count](Self::set_counted) it.
    pub(crate) fn count_last_attempt_later(&mut self, sub: SubId) {
        self.consumers.count_last_attempt_later(sub);
    }

    /// Acknowledges a cancelled job. It does not count as handled, so a later send of its name is no duplicate.
    pub(crate) fn skip_cancelled(&mut self, now: Now, delivery: DeliveryId, confirm: bool) -> Result<(), Stale> {
        self.consumers.note_skipped(delivery, true);
        self.settle(now, delivery, Verdict::Done, confirm)
    }

    /// Acknowledges and reports expired messages, which do not count as handled either.
    pub(crate) fn skip_expired(&mut self, now: Now, sub: SubId, deliveries: impl Iterator<Item = DeliveryId>) {
        let mut count = 0;
        for delivery in deliveries {
            self.consumers.note_skipped(delivery, false);
            count += u32::from(self.settle(now, delivery, Verdict::Done, false).is_ok());
        }
        if count > 0 {
            let (consumers, mut cx) = self.lend_consumers();
            consumers.report_expired(sub, count, &mut cx);
        }
    }

    /// The time on the fastest clock of the brokers.
    pub(crate) fn fleet_time(&self, now: Mono) -> Run {
        self.producer.fleet_time(now)
    }

    /// Returns the first of `count` consecutive runs, which follow all that this process has begun.
    pub(crate) fn begin_runs(&mut self, count: u64, now: Mono) -> Run {
        self.producer.begin_runs(count, now)
    }

    /// Always `false` unless the subscription [watches drains](Self::watch_drains).
    pub(crate) fn is_on_draining_broker(&self, delivery: DeliveryId) -> bool {
        self.consumers.is_on_draining_broker(delivery)
    }

    /// Whether a message has expired since it was fetched.
    pub(crate) fn has_expired(&self, delivery: &Delivery, now: Mono) -> bool {
        self.consumers.has_expired(delivery, now)
    }
}
