//! Brokers that are being emptied for good: a mark on the broker itself keeps sends away, and everything else goes on.
//!
//! Whoever sends learns of the mark with the registration of a topic, which is repeated every ten seconds. From then on it
//! has no reason to register anything there, so it asks whether the mark is still there.

use crate::command::Command;
use crate::effect::{Cx, Effect, Route, Timer};
use crate::id::{BrokerId, Table};
use crate::mutant::Mutant;
use crate::reply::Reply;
use crate::timers::TimerSlot;
use crate::topic::partitions::REGISTER_AGAIN;

/// The brokers that are known to be marked.
#[derive(Debug, Default)]
pub(crate) struct Draining {
    brokers: Table<BrokerId, TimerSlot>,
}

impl Draining {
    pub(crate) fn is_marked(&self, broker: BrokerId) -> bool {
        self.brokers.get(broker).is_some()
    }

    /// A broker has said whether it is marked. Whether that was news.
    pub(crate) fn note(&mut self, broker: BrokerId, marked: bool, cx: &mut Cx<'_>) -> bool {
        let marked = marked && !cx.mutant(Mutant::MarkIgnored);
        match (self.brokers.get(broker).copied(), marked) {
            (None, true) => {
                let slot = cx.timers.register(Timer::Draining(broker));
                cx.timers.arm(slot, cx.now.mono + REGISTER_AGAIN);
                self.brokers.insert(broker, slot);
                true
            }
            (Some(slot), false) => {
                cx.timers.remove(slot);
                self.brokers.remove(broker);
                true
            }
            _ => false,
        }
    }

    pub(crate) fn on_timer(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(slot) = self.brokers.get(broker) else { return };
        cx.timers.arm(*slot, cx.now.mono + REGISTER_AGAIN);
        cx.effect(Effect::Command { broker, command: Command::is_draining(), route: Route::Draining });
    }

    /// The answer; a refusal says nothing.
    pub(crate) fn on_answer(&self, broker: BrokerId, reply: &Reply, cx: &mut Cx<'_>) {
        if let Reply::Int(marked) = reply {
            cx.effect(Effect::Draining(broker, *marked != 0));
        }
    }

    pub(crate) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.note(broker, false, cx);
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn owns_timer(&self, broker: BrokerId, slot: TimerSlot) -> bool {
        self.brokers.get(broker) == Some(&slot)
    }
}
