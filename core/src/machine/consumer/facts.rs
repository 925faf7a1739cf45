//! Read-only facts about subscriptions and deliveries, for the driver's job controls.

use alloc::sync::Arc;

use super::Consumers;
use crate::id::{DeliveryId, SubId};
use crate::output::Delivery;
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

    pub(crate) fn has_expired(&self, delivery: &Delivery, now: Mono) -> bool {
        let held = self.subs.deliveries().get(delivery.delivery);
        let reader = held.and_then(|held| self.subs.get(held.sub)?.readers.get(held.reader));
        reader
            .is_some_and(|reader| has_expired(&delivery.batch, delivery.index as usize, reader.session.server_ms(now)))
    }
}
