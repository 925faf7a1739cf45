//! The listener state that the engine's audit checks.

use super::Broadcasts;
use crate::id::BrokerId;
use crate::timers::TimerSlot;

impl Broadcasts {
    /// Every broker that this machine refers to.
    pub(crate) fn contacts(&self) -> impl Iterator<Item = BrokerId> + '_ {
        let listened = self.listeners.iter().flat_map(|(_, listener)| listener.brokers());
        self.readers.iter().map(|(broker, _)| broker).chain(listened)
    }

    pub(crate) fn owns_timer(&self, broker: BrokerId, slot: TimerSlot) -> bool {
        self.readers.get(broker).is_some_and(|reader| reader.timer == slot)
    }
}
