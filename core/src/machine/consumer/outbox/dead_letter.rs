//! Dead-letters messages: one script copies each entry to the topic's dead-letter stream, and acknowledges it.

use alloc::format;
use alloc::sync::Arc;

use super::copy_queue::BACKOFF;
use super::has_status;
use crate::command::Arg;
use crate::diagnostic::{Diagnostic, command};
use crate::effect::{Cx, TopicTag};
use crate::key;
use crate::machine::consumer::streams::partition_of;
use crate::machine::consumer::{Consumer, Held, JobName, Task};
use crate::op::Settled;
use crate::output::{Event, Warning};
use crate::reply::{ErrorClass, Reply};
use crate::script::Script;
use crate::session::Counted;

/// The fields that a dead letter has in addition to the message.
#[derive(Debug)]
pub(super) struct DeadLetter {
    name: JobName,
    reason: Arc<str>,
    attempts: u32,
    deliveries: u32,
}

impl DeadLetter {
    pub(super) fn new(held: &Held, reason: Arc<str>) -> Self {
        Self { name: held.name.clone(), reason, attempts: held.attempt, deliveries: held.deliveries }
    }
}

impl Consumer {
    pub(super) fn send_dead_letters(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(stream) = reader.outbox.dead_letters.next_batch() else { return };
        let Some(source) = reader.streams.key(stream).cloned() else { return };
        let topic = self.spec.topic.name();
        let keys = alloc::vec![source, key::dead_letters(topic), key::owners(topic, &self.spec.group)];
        let batch = reader.outbox.dead_letters.sent();
        let mut args = alloc::vec![
            Arg::Text(self.spec.group.clone()),
            Arg::Text(self.name.clone()),
            partition_of(stream).into(),
            reader.token(stream),
            u32::try_from(batch.len()).unwrap_or(0).into()
        ];
        for entry in batch {
            args.push(entry.id.into());
            args.push(Arg::Text(entry.detail.reason.clone()));
            args.push(entry.detail.attempts.into());
            args.push(entry.detail.deliveries.into());
            args.push(0u32.into());
        }
        self.command(at, Script::Dead.call(keys, args), TopicTag::DeadLetter, cx);
    }

    /// Handles the reply: for each entry its new id, `gone` or `lost`; or `{oom}` or `{fenced}` for the whole batch.
    pub(in crate::machine::consumer) fn on_dead_lettered(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let outbox = &mut reader.outbox;
        if let Reply::Error(error) = reply
            && !error.class().is_transient_or_oom()
        {
            let warning = Warning::Refused {
                broker: reader.session.endpoint().clone(),
                what: "dead-lettering messages (EVAL)",
                error: error.text().into(),
            };
            cx.event(Event::Warning(warning.into()));
            if error.class() == ErrorClass::NoGroup {
                // The group was deleted, and its pending entries with it.
                for delivery in outbox.dead_letters.take_sent().into_iter().filter_map(|entry| entry.confirm) {
                    cx.event(Event::Settled { delivery, result: Settled::Fenced });
                }
                return;
            }
        }
        if has_status(reply, "oom") || matches!(reply, Reply::Error(_)) {
            outbox.dead_letters.back_off(&mut outbox.fenced);
            return self.plan(cx.now.mono + BACKOFF, Task::ResumeDeadLetters(at), cx);
        }
        let sent = outbox.dead_letters.finish_batch();
        let fenced = self.check_fenced(at, sent.first().map(|entry| entry.stream), reply, cx);
        let mut results = reply.view().items().into_iter().flatten();
        let mut dead = 0u32;
        let mut source = 0;
        for entry in sent {
            source = entry.stream;
            let result = match results.next().and_then(|one| one.as_str()) {
                _ if fenced => Settled::Fenced,
                Some("gone") => Settled::Fenced,
                Some("lost") => {
                    cx.stats.bodies_lost += 1;
                    Settled::Lost("the message was already trimmed from the stream".into())
                }
                _ => {
                    dead += 1;
                    self.confirm_outcome(at, entry.stream, entry.id);
                    Settled::Ok
                }
            };
            // If the first reply was lost, the second finds the entry gone.
            if result == Settled::Ok || (entry.is_repeat() && result == Settled::Fenced && !fenced) {
                let DeadLetter { name, attempts, reason, .. } = &entry.detail;
                cx.report(self.dead_letter_warning(name, *attempts, reason, result == Settled::Ok));
            }
            cx.stats.fenced += u64::from(result == Settled::Fenced);
            self.conclude(at, entry.confirm, result, cx);
        }
        cx.stats.dead += u64::from(dead);
        self.tally.add(Counted::DeadLettered, u64::from(dead));
        self.note_acked(at, source, u64::from(dead), cx);
    }

    pub(in crate::machine::consumer) fn dead_letter_warning(
        &self,
        name: &JobName,
        attempts: u32,
        reason: &str,
        is_certain: bool,
    ) -> Diagnostic {
        let (source, topic) = (self.spec.describe(), self.spec.topic.name());
        let verb = if is_certain { "is" } else { "is probably" };
        let plural = if attempts == 1 { "" } else { "s" };
        let summary = format!("{name} of {source} {verb} a dead letter after {attempts} attempt{plural}");
        let see = match name.id() {
            Ok(id) => command("dlq show", &[topic, &id]),
            Err(_) => command("dlq list", &[topic]),
        };
        Diagnostic::per_message("dead_lettered", &source, &summary, reason).with_remedy(format!("see {see}"))
    }

    pub(in crate::machine::consumer) fn on_dead_letter_orphan(&mut self, at: u32) {
        if let Some(reader) = self.readers.get_mut(at) {
            reader.outbox.dead_letters.requeue_sent(&mut reader.outbox.fenced);
        }
    }
}
