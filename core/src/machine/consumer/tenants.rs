//! Tenant queues: how a subscription with fairness or a limit per tenant gets its entries, instead of with `XREADGROUP`.
//!
//! A script reads ahead, leaves the entries pending under `@waiting`, and sorts their ids into one queue per tenant. A
//! [take](take) claims entries from the tenants in turn. The driver *puts back* a message whose tenant is over a limit, and
//! that tenant then *waits* on the broker for all consumers. Claimed entries are put back too, so every delivery comes from a
//! take, and each queue stays in stream order.
//!
//! The queues are only an index. A consumer without them claims from `@waiting`, and so does a drain.

#![cfg_attr(not(feature = "std"), allow(dead_code, reason = "only the driver's job controls use tenant queues"))]

mod take;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

pub(super) use self::take::Takes;
use super::streams::partition_of;
use super::{Consumer, Consumers, Deliveries};
use crate::effect::Cx;
use crate::id::{BrokerId, DeliveryId, SubId};
use crate::mutant::Mutant;
use crate::op::Order;
use crate::output::Delivery;

/// With ordering queues, a take gives one tenant at most this fraction of `in_flight`.
const BLOCKED_SHARE: u32 = 16;

/// How a subscription divides its messages among tenants.
#[derive(Clone, Debug)]
pub(crate) struct Tenancy {
    /// The entry fields whose values together name the tenant.
    fields: Vec<String>,
    /// Identifies the limits per tenant. A change ends the tenants' waits.
    limits: String,
    /// The most messages of one tenant that could start together.
    burst: u32,
}

impl Tenancy {
    #[cfg(feature = "std")]
    pub(crate) fn new(fields: Vec<String>, limits: String, burst: u32) -> Self {
        Self { fields, limits, burst }
    }

    /// If so, messages are often put back, so the driver counts a delivery only just before its start.
    pub(crate) fn has_limits(&self) -> bool {
        !self.limits.is_empty()
    }

    /// The same text as `tenant_of` in the script.
    pub(crate) fn tenant_of(&self, delivery: &Delivery) -> Vec<u8> {
        let value =
            |field: &String| field.strip_prefix("h:").map_or(delivery.key(), |name| delivery.tenant_header(name));
        let values = self.fields.iter().map(|field| value(field).unwrap_or_default());
        values.collect::<Vec<_>>().join(&b" / "[..])
    }

    /// The rule of `tenant_queues.lua`.
    fn rule(&self, order: Order) -> String {
        let may_split_keys = order == Order::Key && self.fields != ["key"];
        self.fields.iter().fold(String::from(if may_split_keys { "o" } else { "-" }), |rule, field| rule + "\0" + field)
    }
}

impl Consumers {
    /// Must precede the subscription's first read.
    pub(crate) fn set_tenancy(&mut self, sub: SubId, tenancy: Tenancy) {
        self.subs.get_mut(sub).into_iter().for_each(|consumer| consumer.tenancy = Some(tenancy.clone()));
    }

    /// Returns a message that has not started to the front of its queue, and makes its tenant `wait` there.
    pub(crate) fn put_back(&mut self, delivery: DeliveryId, wait: Duration, cx: &mut Cx<'_>) {
        let Some(sub) = self.subs.sub_of(delivery) else { return };
        if let Some((consumer, deliveries)) = self.subs.split_mut(sub) {
            consumer.put_back_in_order(delivery, wait, deliveries, cx);
            self.mark(sub);
        }
    }

    /// Ends a tenant's wait on `broker`, and on the next one that has waits, so that none keeps the tenant's permits.
    pub(crate) fn resume_tenant(&mut self, sub: SubId, broker: BrokerId, tenant: &[u8]) {
        let Some(consumer) = self.subs.get_mut(sub) else { return };
        let (own, count) = (consumer.readers.index_of(broker), consumer.readers.indices().end);
        let mut others = (1..count).map(|step| (own.unwrap_or(0) + step) % count);
        let other = others.find(|at| consumer.readers.get(*at).is_some_and(|of| of.is_live() && of.takes.has_waits()));
        for at in other.into_iter().chain(own) {
            consumer.readers.get_mut(at).into_iter().for_each(|reader| reader.takes.resume(tenant));
        }
        self.mark(sub);
    }

    /// Whether tenants wait for their limits on a broker.
    pub(crate) fn has_waiting_tenants(&self, sub: SubId) -> bool {
        self.subs
            .get(sub)
            .is_some_and(|of| of.readers.iter().any(|reader| reader.is_live() && reader.takes.has_waits()))
    }
}

impl Consumer {
    /// Puts a message back together with those that must not overtake it.
    fn put_back_in_order(&mut self, id: DeliveryId, wait: Duration, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let Some((at, stream, queue)) = deliveries.get(id).map(|held| (held.reader, held.stream, held.queue)) else {
            return;
        };
        self.put_back(id, wait, deliveries, cx);
        if let Some(queue) = queue.filter(|_| !cx.mutant(Mutant::PutBackOvertaken)) {
            let mut later = self.queues.take_followers(queue);
            later.extend(self.take_held_back(Some((at, partition_of(stream)))));
            later.into_iter().for_each(|id| self.put_back(id, Duration::ZERO, deliveries, cx));
        }
        self.advance_queue(queue, deliveries, cx);
    }

    fn put_back(&mut self, id: DeliveryId, wait: Duration, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let Some(held) = deliveries.remove(id) else { return };
        self.queues.forget(id);
        // After a drain has moved the message, its own lock would postpone it.
        self.dedupe.iter_mut().for_each(|dedupe| dedupe.unlock(id));
        self.credit.on_settled();
        self.prefetch.on_put_back(held.bytes, cx.now.mono);
        self.suspects = self.suspects.saturating_sub(held.suspect.into());
        let Some(reader) = self.readers.get_mut(held.reader) else { return };
        reader.held = reader.held.saturating_sub(1);
        reader.wake_lease();
        if !held.fenced {
            reader.outbox.put_backs.push((held.stream, held.entry), held.deliveries, wait);
            reader.takes.on_put_back(held.queue);
        }
    }

    fn most_per_tenant(&self) -> u32 {
        if self.has_queues() { (self.spec.in_flight / BLOCKED_SHARE).max(1) } else { u32::MAX }
    }

    /// The tenants with so many messages in the ordering queues that more could keep others out. More of one key are useless,
    /// but a tenant of several keys may have twice as many as there is room left.
    fn blocked_tenants(&self, tenancy: &Tenancy) -> Vec<Vec<u8>> {
        let room = self.spec.in_flight.saturating_sub(self.queues.blocked());
        let most =
            if tenancy.fields.iter().any(|of| of == "key") { self.most_per_tenant() } else { room.saturating_mul(2) };
        let mut counts: BTreeMap<Vec<u8>, u32> = BTreeMap::new();
        for delivery in self.queues.queued().filter(|_| !tenancy.fields.is_empty()) {
            *counts.entry(tenancy.tenant_of(delivery)).or_default() += 1;
        }
        counts.into_iter().filter(|(_, count)| *count >= most).map(|(tenant, _)| tenant).collect()
    }
}
