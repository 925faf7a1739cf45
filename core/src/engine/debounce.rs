//! Warns of sends that cannot be debounced.

use alloc::format;

use super::Engine;
use crate::diagnostic::Diagnostic;
use crate::name::fnv1a;
use crate::op::Send;

/// The most topics whose warning is remembered. With more, warnings repeat.
const TOPICS: usize = 1_024;

impl Engine {
    /// Reports the first debounced send to each topic that has no key. Released programs rely on its delivery.
    #[cold]
    pub(super) fn check_debounced(&mut self, send: &Send) {
        let has_key = send.message.attributes.as_ref().is_some_and(|attributes| attributes.key.is_some());
        let topic = send.topic.name();
        if has_key || !self.keyless_topics.insert(fnv1a(topic.as_bytes())) {
            return;
        }
        if self.keyless_topics.len() > TOPICS {
            self.keyless_topics.clear();
        }
        let message = format!("messages to {topic} are not debounced, because they have no key; each is sent as usual");
        let remedy = "set a key with `Message::key` or `Topic::send_json_with_key`";
        self.diagnostics.push(Diagnostic::warning("debounce_without_key", message).with_remedy(remedy));
    }
}
