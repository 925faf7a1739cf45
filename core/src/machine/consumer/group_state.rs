//! Applies the group's entry in the topic registry, which records that an operator paused, resumed, reset or deleted
//! the group.
//!
//! The operator writes the entry to every ready broker. A consumer reads it from the reply to its poll for due
//! messages, so a change takes effect within one `claim_period` and costs no extra command. The consumer then passes
//! the change on to brokers that missed it.

use super::Consumer;
use crate::effect::Cx;
use crate::output::{Event, Warning};
use crate::topic::registry::Heard;

impl Consumer {
    /// Handles the group's registry entry as one broker reported it.
    pub(super) fn on_group_entry(&mut self, at: u32, entry: Option<&str>, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at).filter(|reader| reader.is_live()) else { return };
        let is_stale = reader.registration.is_stale(cx.now.mono);
        match self.registry.hear(self.spec.topic.name(), &self.spec.group, entry) {
            Heard::Same => {}
            Heard::News => {
                self.apply_group_state(cx);
                // Include this broker: after a reset, the reader must find out again what there is to read.
                for at in self.readers.indices() {
                    self.reregister(at, cx);
                }
            }
            // Limit the rate, in case the broker never stores the update.
            Heard::Lags if is_stale => self.ensure(at, cx),
            Heard::Lags => {}
        }
    }

    /// Pauses or resumes the consumer as the registry says. A paused consumer neither reads nor claims, but still
    /// settles its messages in flight.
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
                // Messages may have arrived during the pause.
                reader.fetch.restart();
            }
            if paused {
                // A blocked read would take the next message.
                self.wake(at, cx);
            } else {
                self.catch_up_after_pause(at, cx);
            }
        }
    }
}
