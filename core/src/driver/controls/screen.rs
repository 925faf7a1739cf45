//! Looks for the cancel marks of waiting messages just before a round, so that a cancelled job takes no token of a rate.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use super::Source;
use super::io::{GateTag, Io, Tag};
use super::tracking::{BATCH, find_cancelled};
use super::waiting::Waiting;
use crate::id::{BrokerId, DeliveryId};
use crate::time::Mono;

/// How long a round waits for the replies, and how long they then stay valid. The start check finds any later mark.
const PATIENCE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Screen {
    asked: BTreeSet<DeliveryId>,
    /// The brokers that have not replied. They are not asked again, so a frozen one delays only one round.
    unanswered: BTreeSet<BrokerId>,
    /// Those of them that the current round waits for.
    awaited: BTreeSet<BrokerId>,
    until: Mono,
}

impl Screen {
    /// How many of the first messages may enter a round. If none, their brokers are being asked.
    pub(super) fn passed(&mut self, waiting: &VecDeque<Waiting>, source: &Source, io: &mut Io<'_>) -> usize {
        let now = io.now.mono;
        if !self.awaited.is_empty() {
            if now < self.until {
                return 0;
            }
            self.awaited.clear();
            self.until = now + PATIENCE;
        }
        let passed = waiting.iter().take_while(|of| self.asked.contains(&of.delivery.delivery)).count();
        if now < self.until && passed > 0 {
            return passed;
        }
        let mut by_broker: BTreeMap<BrokerId, (Vec<_>, Vec<_>)> = BTreeMap::new();
        self.asked.clear();
        for Waiting { delivery, .. } in waiting.iter().take(BATCH) {
            self.asked.insert(delivery.delivery);
            by_broker
                .entry(delivery.broker)
                .or_default()
                .extend(source.tracked(delivery).map(|of| (delivery.delivery, of)));
        }
        for (broker, (deliveries, jobs)) in by_broker {
            if !jobs.is_empty() && self.unanswered.insert(broker) {
                self.awaited.insert(broker);
                let call = find_cancelled(source.topic(), source.group(), jobs.into_iter());
                io.send(broker, call, Tag::Gate(source.sub, GateTag::Screen(deliveries)));
            }
        }
        self.until = now + PATIENCE;
        if self.awaited.is_empty() { self.asked.len() } else { 0 }
    }

    pub(super) fn on_reply(&mut self, broker: BrokerId, now: Mono) {
        self.unanswered.remove(&broker);
        if self.awaited.remove(&broker) && self.awaited.is_empty() {
            self.until = now + PATIENCE;
        }
    }

    pub(super) fn deadline(&self) -> Option<Mono> {
        (!self.awaited.is_empty()).then_some(self.until)
    }
}
