//! What the registry says of the group that is consumed: paused, resumed, begun anew, deleted.
//!
//! An operator says it to every broker that is ready. A consumer asks each one with every survey, so it hears of it within
//! a claim period, and tells those that have not heard of it.

use super::Consumer;
use crate::effect::Cx;
use crate::output::{Event, Warning};
use crate::topic::registry::Heard;

impl Consumer {
    /// A broker's entry of the group.
    pub(super) fn on_group_entry(&mut self, at: u32, entry: Option<&str>, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at).filter(|reader| reader.is_live()) else { return };
        let is_stale = reader.registration.is_stale(cx.now.mono);
        match self.registry.hear(self.spec.topic.name(), &self.spec.group, entry) {
            Heard::Same => {}
            Heard::News => {
                self.apply_group_state(cx);
                // Here, too: a group that has begun anew is asked for what it has to read.
                for at in self.readers.indices() {
                    self.reregister(at, cx);
                }
            }
            // One that does not learn is not told more often than the others are asked.
            Heard::Lags if is_stale => self.ensure(at, cx),
            Heard::Lags => {}
        }
    }

    /// Does as the registry says: a paused group reads and claims nothing, and settles what it has in hand.
    pub(super) fn apply_group_state(&mut self, cx: &mut Cx<'_>) {
        let (topic, group) = (self.spec.topic.name(), &self.spec.group);
        let paused = self.registry.is_paused(topic, group);
        if core::mem::replace(&mut self.paused, paused) == paused {
            return;
        }
        let (sub, topic, group) = (self.id, topic.into(), group.clone());
        let warning =
            if paused { Warning::Paused { sub, topic, group } } else { Warning::Resumed { sub, topic, group } };
        cx.event(Event::Warning(warning.into()));
        for at in self.readers.indices() {
            if let Some(reader) = self.readers.get_mut(at) {
                // What came meanwhile is there to be read.
                reader.fetch.restart();
            }
            if paused {
                // A read that waits on the server would bring what comes next.
                self.wake(at, cx);
            }
        }
    }
}
