//! The facts that the driver's job controls need from the engine.

use alloc::string::ToString;
use alloc::sync::Arc;

use super::{BrokerView, Engine};
use crate::id::{BrokerId, DeliveryId, SubId};
use crate::name::fnv1a;
use crate::output::Delivery;
use crate::time::Mono;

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

    /// Makes a subscription ask its brokers whether they are draining.
    pub(crate) fn watch_drains(&mut self, sub: SubId) {
        self.consumers.watch_drains(sub);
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
