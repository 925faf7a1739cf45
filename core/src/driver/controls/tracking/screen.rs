//! Looks for the cancel marks of waiting messages just before their admission, so that a cancelled job takes no token of a rate.

use alloc::collections::{BTreeSet, VecDeque};
use core::time::Duration;

use super::{BATCH, mark_queries};
use crate::driver::controls::GateSource;
use crate::driver::controls::io::{GateTag, Io, Tag};
use crate::driver::controls::waiting::Waiting;
use crate::id::{BrokerId, DeliveryId};
use crate::time::Mono;

/// How long messages wait for the replies, and how long they then stay valid. The start check finds any later mark.
const PATIENCE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(in crate::driver::controls) struct Screen {
    asked: BTreeSet<DeliveryId>,
    /// The brokers that have not replied. They are not asked again, so a frozen one delays only one batch.
    unanswered: BTreeSet<BrokerId>,
    /// Those of them that the current batch waits for.
    awaited: BTreeSet<BrokerId>,
    until: Mono,
}

impl Screen {
    /// How many of the messages after the `reserved` ones may be offered. If none, their brokers are being asked.
    pub(crate) fn passed(
        &mut self,
        waiting: &VecDeque<Waiting>,
        reserved: usize,
        source: &GateSource,
        io: &mut Io<'_>,
    ) -> usize {
        let now = io.now.mono;
        if !self.awaited.is_empty() {
            if now < self.until {
                return 0;
            }
            self.awaited.clear();
            self.until = now + PATIENCE;
        }
        let passed = waiting.iter().skip(reserved).take_while(|of| self.asked.contains(&of.delivery.delivery)).count();
        if now < self.until && passed > 0 {
            return passed;
        }
        let first = || waiting.iter().skip(reserved).take(BATCH).map(|message| &message.delivery);
        self.asked = first().map(|delivery| delivery.delivery).collect();
        for (broker, deliveries, call) in mark_queries(source, first()) {
            if self.unanswered.insert(broker) {
                self.awaited.insert(broker);
                io.send(broker, call, Tag::Gate(source.sub, GateTag::Screen(deliveries)));
            }
        }
        self.until = now + PATIENCE;
        if self.awaited.is_empty() { self.asked.len() } else { 0 }
    }

    pub(crate) fn on_reply(&mut self, broker: BrokerId, now: Mono) {
        self.unanswered.remove(&broker);
        if self.awaited.remove(&broker) && self.awaited.is_empty() {
            self.until = now + PATIENCE;
        }
    }

    pub(crate) fn deadline(&self) -> Option<Mono> {
        (!self.awaited.is_empty()).then_some(self.until)
    }
}
