//! Tracks draining brokers, which receive no sends but otherwise work normally.
//!
//! The drain mark is stored on the broker, so no service has to be notified and the mark outlives the `flota drain`
//! process. A producer learns of it from the reply to a topic registration, which is renewed every 10 s. The `ensure`
//! script reads the mark without receiving its key in `KEYS`: the key is a constant that every caller would otherwise
//! have to pass.
//!
//! A producer stops registering topics with a draining broker, so this state machine polls for the removal of the mark.

use crate::command::Command;
use crate::effect::{Cx, Effect, Route, Timer};
use crate::id::{BrokerId, Table};
use crate::mutant::Mutant;
use crate::reply::Reply;
use crate::timers::TimerSlot;
use crate::topic::partitions::REGISTER_AGAIN;

/// The brokers that are known to be draining.
#[derive(Debug, Default)]
pub(crate) struct Draining {
    brokers: Table<BrokerId, TimerSlot>,
}

impl Draining {
    pub(crate) fn is_marked(&self, broker: BrokerId) -> bool {
        self.brokers.get(broker).is_some()
    }

    /// Records whether a broker has the drain mark. Returns whether that is a change.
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

    /// Handles the reply to a poll. An error reply is ignored.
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
