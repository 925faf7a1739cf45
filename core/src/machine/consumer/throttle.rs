//! Pauses and slows a subscription for the driver, and tells it whether other consumers do the group's work.

use super::streams::partition_of;
use super::{Consumer, Consumers};
use crate::effect::Cx;
use crate::id::{DeliveryId, SubId};
use crate::name::fnv1a;
use crate::session::{Circumstances, Throttle};

/// An idle consumer would have read an entry within this time, in milliseconds.
pub(super) const WAITED_MS: u64 = 500;

impl Consumers {
    pub(crate) fn throttle(&mut self, sub: SubId, throttle: Throttle, cx: &mut Cx<'_>) {
        if let Some(consumer) = self.subs.get_mut(sub).filter(|consumer| consumer.stop.is_none()) {
            consumer.throttle(throttle, cx);
            self.mark(sub);
        }
    }

    pub(crate) fn circumstances(&self, delivery: DeliveryId) -> Option<Circumstances> {
        let held = self.subs.deliveries().get(delivery)?;
        let consumer = self.subs.get(held.sub)?;
        let place = u64::from(held.reader) << 32 | u64::from(partition_of(held.stream));
        let message = Some(held.origin ^ fnv1a(&place.to_le_bytes()).rotate_left(32));
        Some(Circumstances {
            message,
            attempt: held.attempt,
            is_unwanted: consumer.is_unwanted(held.had_waited),
            has_busy_peer: consumer.readers.iter().any(|reader| reader.is_live() && reader.scan.found_busy_consumer()),
        })
    }
}

impl Consumer {
    fn throttle(&mut self, throttle: Throttle, cx: &mut Cx<'_>) {
        let resumes = self.prefetch.throttle(throttle);
        if throttle.gives_up_partitions {
            self.leave_sharing(cx.now.mono);
        } else if resumes {
            self.rejoin_sharing(cx.now.mono);
        }
        for at in self.readers.indices() {
            let Some(reader) = self.readers.get(at) else { continue };
            // A crowd's scans are costly, and all its members may be failing.
            let may_scan = !reader.crowd.is_member() || reader.scan.age(cx.now.mono) >= self.spec.claim_period;
            if throttle.most == 0 && reader.fetch.is_taking_entries() {
                self.wake(at, cx);
            } else if resumes && may_scan {
                self.scan(at, cx);
            }
        }
    }

    /// Whether no other consumer would have taken a message. An idle one leaves none waiting, and a busy one has
    /// pending entries. A member with exclusive partitions can take none before this one gives them up.
    fn is_unwanted(&self, had_waited: bool) -> bool {
        let mut readers = self.readers.iter().filter(|reader| reader.is_live());
        if self.is_exclusive() {
            return readers.all(|reader| !reader.shares_partitions());
        }
        readers.all(|reader| reader.crowd.is_lone() || (had_waited && !reader.scan.found_busy_consumer()))
    }
}
