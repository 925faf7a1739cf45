//! Decides the outcome of an operation: stored, refused, requeued or failed.

use alloc::boxed::Box;

use super::{Pending, Producer, Sending, To};
use crate::config::Endpoint;
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, Effect};
use crate::id::{BrokerId, OpId};
use crate::mutant::Mutant;
use crate::name::MessageId;
use crate::op::{OpError, Outcome, Stored};
use crate::output::Event;
use crate::reply::{ErrorClass, ErrorReply, Reply, StreamId};
use crate::send::{NotSent, Policy, Refused};
use crate::time::Wall;

impl Producer {
    /// Handles the reply to a send or a call. Returns whether a message was stored.
    pub(crate) fn on_reply(&mut self, op: OpId, broker: BrokerId, reply: Reply, cx: &mut Cx<'_>) -> bool {
        let result = match (self.ops.get(op), reply) {
            (None, _) => return false,
            (Some(Pending::Send(_)), Reply::Error(error)) => {
                self.on_refused(op, broker, error, cx);
                return false;
            }
            (Some(Pending::Call(_)), Reply::Error(error)) => Err(OpError::Refused(self.refused(broker, error))),
            (Some(Pending::Call(_)), reply) => Ok(Outcome::Reply(reply)),
            (Some(Pending::Send(Sending { due: Some(_), .. })), reply) if is_oom(&reply) => {
                self.on_refused(op, broker, ErrorReply::new(b"OOM memory is full"), cx);
                return false;
            }
            (Some(Pending::Send(sending)), reply) => match placed(&reply) {
                Some((entry, due)) => {
                    cx.stats.stored += 1;
                    // After a lost reply, the broker may know the id from this very send.
                    if due.is_some() && sending.ambiguous.is_none() && status(&reply) == Some("known") {
                        cx.report(already_scheduled(sending.id).with_broker(self.at(broker)));
                    }
                    let (id, partition) = (sending.id, sending.partition);
                    if let (To::Topic(topic), None) = (&sending.to, due) {
                        self.note_confirmed(broker, *topic, entry);
                    }
                    Ok(Outcome::Stored(Stored { id, broker, partition, entry, due }))
                }
                None => Err(match &sending.ambiguous {
                    Some(at) => OpError::Ambiguous((**at).clone()),
                    None => OpError::Unanswered(self.at(broker).unwrap_or_else(unknown_endpoint)),
                }),
            },
        };
        let stored = matches!(result, Ok(Outcome::Stored(_)));
        self.finish(op, result, cx);
        stored
    }

    /// Handles an operation whose reply will never arrive. `sent` is whether its command was handed to the kernel.
    ///
    /// A message that was not sent is safe to place again silently. One that was sent may have been stored, so its
    /// policy decides between resending it and reporting it as ambiguous.
    ///
    /// The producer resends without checking whether the message was stored. A script for that would have to read all
    /// later entries, including their bodies, and would block the broker meanwhile. Applications that cannot tolerate
    /// duplicates deduplicate in the consumer, which also catches duplicates on other brokers.
    pub(crate) fn on_orphan(&mut self, op: OpId, broker: BrokerId, sent: bool, cx: &mut Cx<'_>) {
        let at = self.at(broker).unwrap_or_else(unknown_endpoint);
        if cx.mutant(Mutant::OrphanUnresolved) {
            self.ops.remove(op);
        }
        match self.ops.get_mut(op) {
            None => {}
            Some(Pending::Call(_)) => {
                let error = if sent { OpError::Ambiguous(at) } else { OpError::NotSent(NotSent::NotReady) };
                self.finish(op, Err(error), cx);
            }
            Some(Pending::Send(sending)) if sent && cx.mutant(Mutant::LostIsStored) => {
                let entry = StreamId { ms: 0, seq: 0 };
                let stored = Stored { id: sending.id, broker, partition: sending.partition, entry, due: None };
                self.finish(op, Ok(Outcome::Stored(stored)), cx);
            }
            Some(Pending::Send(_)) if sent && cx.mutant(Mutant::LostIsRefused) => {
                let refused = self.refused(broker, ErrorReply::new(b"ERR the connection was lost"));
                self.finish(op, Err(OpError::Refused(refused)), cx);
            }
            Some(Pending::Send(sending)) if sent => {
                if sending.policy == Policy::AtMostOnce && !cx.mutant(Mutant::OnceAgain) {
                    return self.finish(op, Err(OpError::Ambiguous(at)), cx);
                }
                sending.ambiguous = Some(at.into());
                cx.stats.ambiguous_again += 1;
                self.requeue(op, cx);
            }
            Some(Pending::Send(_)) => {
                cx.stats.placed_again += 1;
                self.requeue(op, cx);
            }
        }
    }

    /// Notes that later sends can overtake this one, which the link repeats.
    pub(crate) fn on_repeated(&mut self, op: OpId) {
        if let Some(Pending::Send(sending)) = self.ops.get(op) {
            self.overtaken.on_refused(sending);
        }
    }

    pub(super) fn on_refused(&mut self, op: OpId, broker: BrokerId, error: ErrorReply, cx: &mut Cx<'_>) {
        let class = error.class();
        let refused = self.refused(broker, error);
        let Some(Pending::Send(sending)) = self.ops.get_mut(op) else { return };
        if class == ErrorClass::Oom {
            cx.effect(Effect::Memory(broker, true));
        }
        if class == ErrorClass::Oom || class.is_transient() {
            sending.refused = Some(refused);
            self.overtaken.on_refused(sending);
            self.requeue(op, cx);
        } else {
            // This broker refused the message, but an earlier attempt may have stored it.
            let error = sending.ambiguous.take().map_or(OpError::Refused(refused), |at| OpError::Ambiguous(*at));
            self.finish(op, Err(error), cx);
        }
    }

    pub(super) fn refused(&self, broker: BrokerId, error: ErrorReply) -> Box<Refused> {
        Box::new(Refused { broker: self.at(broker).unwrap_or_else(unknown_endpoint), error })
    }

    pub(super) fn at(&self, broker: BrokerId) -> Option<Endpoint> {
        self.brokers.get(broker).map(|contact| contact.at.clone())
    }

    pub(super) fn requeue(&mut self, op: OpId, cx: &mut Cx<'_>) {
        let Some(Pending::Send(sending)) = self.ops.get_mut(op) else { return };
        if self.is_grace_over || sending.deadline <= cx.now.mono {
            let why = if self.is_grace_over { NotSent::Stopping } else { NotSent::NoBroker };
            return self.fail(op, why, cx);
        }
        sending.queued = true;
        self.waiting += 1;
        self.waiting_bytes += sending.bytes;
        if !self.unassign(op) {
            self.push_requeued(op);
        }
    }

    /// Requeues a message that was assigned to a broker but not sent.
    pub(super) fn place_again(&mut self, op: OpId, cx: &mut Cx<'_>) {
        if self.fail_if_expired(op, cx) {
            return;
        }
        if !self.is_grace_over {
            if !self.unassign(op) {
                self.push_requeued(op);
            }
        } else if self.ops.contains(op) {
            self.fail(op, NotSent::Stopping, cx);
        }
    }

    /// Fails a message that expired while it was parked. Returns whether it had expired.
    pub(super) fn fail_if_expired(&mut self, op: OpId, cx: &mut Cx<'_>) -> bool {
        let is_over = matches!(self.ops.get(op), Some(Pending::Send(sending)) if sending.expires <= cx.now.mono);
        if is_over {
            self.fail(op, NotSent::NoBroker, cx);
        }
        is_over
    }

    pub(super) fn push_requeued(&mut self, op: OpId) {
        if let Some(Pending::Send(sending)) = self.ops.get(op) {
            self.requeued.insert(sending.sequence, op);
            self.deadlines.insert((sending.deadline, op));
        }
    }

    /// Fails an operation: as ambiguous if an attempt may have stored it, otherwise with its last refusal, and
    /// otherwise as not sent.
    pub(super) fn fail(&mut self, op: OpId, why: NotSent, cx: &mut Cx<'_>) {
        let error = match self.ops.get_mut(op) {
            Some(Pending::Send(sending)) => match (sending.ambiguous.take(), sending.refused.take()) {
                (Some(_), _) if cx.mutant(Mutant::GiveUpForgetsDoubt) => OpError::NotSent(why),
                (Some(_), Some(refused)) if cx.mutant(Mutant::RefusalHidesDoubt) => OpError::Refused(refused),
                (Some(at), _) => OpError::Ambiguous(*at),
                (None, Some(refused)) => OpError::Refused(refused),
                (None, None) => OpError::NotSent(why),
            },
            Some(Pending::Call(_)) | None => OpError::NotSent(why),
        };
        self.finish(op, Err(error), cx);
    }

    pub(super) fn finish(&mut self, op: OpId, result: Result<Outcome, OpError>, cx: &mut Cx<'_>) {
        // The send is changed and dropped in place, because each move of it is a call of `memcpy`.
        let mut was_repeated = false;
        if let Some(Pending::Send(sending)) = self.ops.get_mut(op) {
            self.key_queues.leave(sending);
            self.overtaken.on_finished(sending, result.is_ok(), cx);
            if sending.queued {
                self.waiting -= 1;
                let freed = if cx.mutant(Mutant::BacklogBytesLeaked) { 0 } else { sending.bytes };
                self.waiting_bytes = self.waiting_bytes.saturating_sub(freed);
                self.deadlines.remove(&(sending.deadline, op));
            }
            was_repeated = sending.ambiguous.is_some() || sending.resent_from.is_some();
            match sending.broker {
                Some(broker) if result.is_ok() => {
                    if let Some(change) = self.rotations.of(sending.replicas).on_confirmed(broker, 1, cx.now.mono) {
                        self.report_speed(*change, broker, cx);
                    }
                }
                Some(broker) => self.rotations.of(sending.replicas).on_failed(broker, 1),
                None => {}
            }
        }
        let keeper = match &result {
            Ok(Outcome::Stored(stored)) => self.count_stored(stored.broker, cx).then_some(stored.broker),
            _ => None,
        };
        if !was_repeated && keeper.is_none() {
            self.ops.discard(op);
        } else if !self.finish_in_doubt(op, result.is_ok(), keeper, cx) {
            return;
        }
        cx.event(Event::Done { op, result });
    }

    #[cold]
    fn report_speed(&self, change: Diagnostic, broker: BrokerId, cx: &mut Cx<'_>) {
        cx.report(change.with_broker(self.at(broker)));
    }
}

/// Parses a successful reply into the entry id and the due time. List and delayed messages have the id `0-0`.
pub(super) fn placed(reply: &Reply) -> Option<(StreamId, Option<Wall>)> {
    if let Reply::Int(_) = reply {
        // A push to a list returns the list's length.
        return Some((StreamId { ms: 0, seq: 0 }, None));
    }
    if let Some(entry) = reply.view().as_bytes().and_then(StreamId::parse) {
        return Some((entry, None));
    }
    // The score is an integer or a decimal string, depending on the protocol.
    let due = reply.view().items()?.nth(1)?;
    let due = due.as_int().or_else(|| due.as_str()?.split('.').next()?.parse().ok())?;
    Some((StreamId { ms: 0, seq: 0 }, Some(Wall(due))))
}

pub(super) fn is_oom(reply: &Reply) -> bool {
    status(reply) == Some("oom")
}

/// The first word of a script's reply.
pub(super) fn status(reply: &Reply) -> Option<&str> {
    reply.view().items()?.next()?.as_str()
}

#[cold]
pub(super) fn already_scheduled(id: MessageId) -> Diagnostic {
    let message = alloc::format!(
        "message {id} is already scheduled: it keeps its first body and due time, and this send is ignored"
    );
    Diagnostic::warning("already_scheduled", message)
        .with_remedy("use another id or unique name, or cancel the message first (`Admin::cancel`)")
}

/// A placeholder address for a reply from an unknown broker. That should be impossible, but must not panic.
pub(super) fn unknown_endpoint() -> Endpoint {
    Endpoint::Name("unknown".into(), 0)
}
