//! Trims topics from the producer side, so that retention limits hold even if consumers are absent or behind.
//!
//! Consumers do the routine trimming of acknowledged messages, so the producer trims a partition only once per 1,000
//! messages that it sends there. If the topic has a retention limit, it also trims when it renews the registration,
//! because messages on a slow topic exceed their maximum age long before that.

use core::time::Duration;

use super::Producer;
use crate::effect::{Cx, Effect, Route};
use crate::id::{BrokerId, TopicId};
use crate::reply::Reply;
use crate::session::report_trim;
use crate::topic::retention::{Trimmed, YOUNG_MS};

/// The number of messages sent to a partition between two trims.
const TRIM_EVERY: u32 = 1_000;
/// Without a retention limit, a trim also waits for this pause after the previous one, or for [`TRIM_AT_LATEST`] messages.
/// One trim costs the broker as much as dozens of sends.
const TRIM_PAUSE: Duration = Duration::from_millis(100);
const TRIM_AT_LATEST: u32 = 10_000;

impl Producer {
    /// Counts a message sent to a partition, and trims the partition if that is due.
    pub(super) fn note_placed(&mut self, id: TopicId, broker: BrokerId, partition: u32, cx: &mut Cx<'_>) {
        let Some(registration) = self.brokers.get_mut(broker).and_then(|it| it.registered.get_mut(&id)) else { return };
        let at = partition as usize;
        if registration.placed.len() <= at {
            // A topic that is evicted between its sends would never reach the count, so its first send trims.
            registration.placed.resize(at + 1, if self.has_evicted_topics { TRIM_EVERY - 1 } else { 0 });
        }
        let Some(placed) = registration.placed.get_mut(at) else { return };
        *placed += 1;
        let has_limit = || self.topics.get(id).is_some_and(|topic| topic.retention.retention.has_cap());
        if *placed >= TRIM_EVERY && (registration.next_trim <= cx.now.mono || *placed >= TRIM_AT_LATEST || has_limit())
        {
            registration.next_trim = cx.now.mono + TRIM_PAUSE;
            self.trim(id, broker, partition, cx);
        }
    }

    /// Trims the partitions that were sent to since their last trim, if the topic has a retention limit. Called with
    /// each registration.
    pub(super) fn trim_aged(&mut self, id: TopicId, broker: BrokerId, cx: &mut Cx<'_>) {
        if !self.topics.get(id).is_some_and(|topic| topic.retention.retention.has_cap()) {
            return;
        }
        let placed = self.registration(id, broker).map(|registration| registration.placed.clone());
        for (partition, _) in (0u32..).zip(placed.unwrap_or_default()).filter(|(_, placed)| *placed > 0) {
            self.trim(id, broker, partition, cx);
        }
    }

    fn trim(&mut self, id: TopicId, broker: BrokerId, partition: u32, cx: &mut Cx<'_>) {
        let Some(placed) = self.registration(id, broker).and_then(|it| it.placed.get_mut(partition as usize)) else {
            return;
        };
        *placed = 0;
        let Some(topic) = self.topics.get(id) else { return };
        let Some(stream) = topic.keys.get(partition as usize).cloned() else { return };
        let eval = topic.retention.trim_partition(topic.spec.name(), stream, YOUNG_MS);
        let command = eval.into_command();
        cx.effect(Effect::Command { broker, command, route: Route::Trim(id, partition) });
    }

    /// Handles a trim reply. Consumers report refusals, and the next registration creates any missing group.
    pub(crate) fn on_trimmed(&mut self, id: TopicId, partition: u32, broker: BrokerId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(at) = self.at(broker) else { return };
        let Some(topic) = self.topics.get_mut(id) else { return };
        let had_limit = topic.retention.retention.has_cap();
        let trimmed = Trimmed::read(reply.view(), &mut topic.retention);
        report_trim(trimmed, topic.spec.name(), &at, cx);
        if trimmed.is_unfinished() {
            self.trim(id, broker, partition, cx);
        }
        if !had_limit {
            // The reply may have revealed an operator's limit, for which the postponed trims are needed.
            self.trim_aged(id, broker, cx);
        }
    }
}
