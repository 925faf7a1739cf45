//! Warns of options that have no effect. Released programs may set them, so they are not refused.

use alloc::format;

use super::Engine;
use crate::diagnostic::Diagnostic;
use crate::key::is_adopted;
use crate::name::fnv1a;
use crate::op::{Send, Sub};

/// The most topics whose warning is remembered. With more, warnings repeat.
const TOPICS: usize = 1_024;

impl Engine {
    /// Reports the first debounced send to each topic that has no key.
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

    /// Reports a consumer that asks for deduplication of an adopted stream.
    pub(super) fn check_dedupe(&mut self, sub: &Sub) {
        let (topic, group) = (sub.topic.name(), &sub.group);
        if sub.dedupe.is_some() && is_adopted(topic) {
            let message = format!("group {group} does not skip duplicates of {topic}, whose entries lack Flota's ids");
            let remedy = "remove the option dedupe, and make the handler idempotent";
            self.diagnostics.push(Diagnostic::warning("dedupe_ignored", message).with_remedy(remedy));
        }
    }
}
