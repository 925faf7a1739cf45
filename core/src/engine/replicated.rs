//! Routes the placement, replies and stalls of replicated sends.

use alloc::format;

use super::Engine;
use crate::diagnostic::Diagnostic;
use crate::effect::{Effect, ReplicatedTag};
use crate::machine::producer::SessionId;
use crate::machine::stalls::{Activity, Step};
use crate::reply::Reply;
use crate::time::Mono;

impl Engine {
    /// Assigns replicated sends to brokers and emits their commands.
    #[cold]
    pub(super) fn flush_replicated(&mut self) {
        // A round leaves work only if it failed or requeued a message.
        loop {
            for replicas in self.producer.unplaced_counts() {
                self.place_replicated(replicas);
            }
            let (producer, mut cx) = self.lend_producer();
            producer.flush_sessions(&mut cx);
            self.route();
            self.place_waiting();
            if !self.producer.has_dirty_sessions() && !self.producer.has_free_keys() {
                return;
            }
        }
    }

    fn place_replicated(&mut self, replicas: u32) {
        while self.producer.next_unplaced(replicas).is_some() {
            let (placement, producer, mut cx) = self.lend_placement_of_replicated();
            let Some(broker) = producer.pick_replicated(replicas, placement.available(), &cx) else {
                return producer.wait_for_session(replicas, &mut cx);
            };
            placement.spend_any_probe(broker, &mut cx);
            producer.place_replicated(SessionId { broker, replicas }, &mut cx);
            self.route();
        }
    }

    pub(super) fn on_session_reply(&mut self, id: SessionId, tag: ReplicatedTag, reply: Reply) {
        let (producer, mut cx) = self.lend_producer();
        match tag {
            ReplicatedTag::Message(op) => {
                if producer.on_written(id, op, reply, &mut cx) && self.brokers.placement.is_memory_full(id.broker) {
                    self.effects.push_back(Effect::Memory(id.broker, false));
                }
            }
            ReplicatedTag::Marker => producer.on_marked(id, &reply, &mut cx),
            ReplicatedTag::Wait => match producer.on_waited(id, &reply, &mut cx) {
                Some(confirmed) if confirmed < id.replicas => self.replicas_missing(id, confirmed),
                Some(_) => self.succeeded(Activity::Replicate(id.broker, id.replicas), Step::Work),
                None => {}
            },
        }
    }

    pub(super) fn on_session_ready(&mut self, id: SessionId) {
        self.succeeded(Activity::Replicate(id.broker, id.replicas), Step::Dial);
        let (producer, mut cx) = self.lend_producer();
        producer.on_session_ready(id, &mut cx);
    }

    /// Handles a session's connection that failed after making no progress since `since`.
    pub(super) fn on_session_failed(&mut self, id: SessionId, since: Mono, cause: &str, remedy: &str) {
        let (producer, mut cx) = self.lend_producer();
        producer.on_session_lost(id, &mut cx);
        let Some(address) = self.brokers.fleet.address(id.broker).cloned() else { return };
        let message = format!("the connection for replicated sends failed: {cause}");
        let warning = Diagnostic::warning("replication_stalled", message).with_broker(address).with_remedy(remedy);
        self.failed(Activity::Replicate(id.broker, id.replicas), Step::Dial, since, warning);
    }

    fn replicas_missing(&mut self, SessionId { broker, replicas }: SessionId, confirmed: u32) {
        let noun = if replicas == 1 { "replica" } else { "replicas" };
        let message = format!("replicas are missing: {confirmed} of {replicas} required {noun} confirmed in time");
        let warning = Diagnostic::warning("replicas_missing", message)
            .with_broker(self.brokers.fleet.address(broker).cloned())
            .with_remedy("start or repair the broker's replicas (see `INFO replication`), or require fewer replicas");
        self.failed(Activity::Replicate(broker, replicas), Step::Work, self.now.mono, warning);
    }
}
