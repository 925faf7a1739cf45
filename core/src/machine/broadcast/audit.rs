//! What an engine's audit asks about listeners.

use super::Broadcasts;
use crate::id::BrokerId;
use crate::timers::TimerSlot;

impl Broadcasts {
    /// The brokers that any of it is about.
    pub(crate) fn contacts(&self) -> impl Iterator<Item = BrokerId> + '_ {
        let listened = self.listeners.iter().flat_map(|(_, listener)| listener.brokers());
        self.readers.iter().map(|(broker, _)| broker).chain(listened)
    }

    pub(crate) fn owns_timer(&self, broker: BrokerId, slot: TimerSlot) -> bool {
        self.readers.get(broker).is_some_and(|reader| reader.timer == slot)
    }
}
