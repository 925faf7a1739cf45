//! A subscription's timed tasks, which share one timer.

use super::reader::Reader;
use super::{Consumer, Deliveries};
use crate::effect::Cx;
use crate::id::DeliveryId;
use crate::time::Mono;

/// What a subscription does at a time of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    /// The leases there want something.
    Lease(u32),
    /// A retry that blocks is handed out again.
    Redeliver(DeliveryId),
    /// Something is due in the bucket of this stream.
    Move(u32, u16),
    /// What is due in any bucket is asked for.
    Due(u32),
    /// Retries that were refused are tried again.
    ResumeRetries(u32),
    /// A reader tries again after a refusal.
    Resume(u32),
    /// Dead letters that were refused are tried again.
    ResumeDeadLetters(u32),
    /// A lost reader connection may have taken entries until now.
    Recover(u32),
    /// Keys of another type are looked at again.
    Recheck(u32),
    /// What is done with is removed.
    Trim(u32),
}

impl Consumer {
    pub(super) fn plan(&mut self, at: Mono, task: Task, cx: &mut Cx<'_>) {
        self.agenda.insert((at, task));
        cx.timers.arm_no_later(self.timers.agenda, at);
    }

    pub(super) fn on_agenda(&mut self, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        while let Some((at, task)) = self.agenda.first().copied() {
            if at > cx.now.mono {
                cx.timers.arm(self.timers.agenda, at);
                return;
            }
            self.agenda.remove(&(at, task));
            match task {
                Task::Move(reader, stream) => self.on_move_time(reader, stream, cx),
                Task::Redeliver(delivery) => {
                    if let Some(at) = deliveries.get(delivery).map(|held| held.reader) {
                        self.expire_leases(at, deliveries, cx);
                    }
                    self.redeliver(delivery, deliveries, cx);
                }
                // Done with the next flush.
                Task::Lease(reader) => self.readers.get_mut(reader).into_iter().for_each(Reader::wake_lease),
                Task::Due(reader) => self.on_due_time(reader, cx),
                Task::ResumeRetries(reader) => {
                    if let Some(reader) = self.readers.get_mut(reader) {
                        reader.outbox.resume_retries();
                    }
                }
                Task::Recover(reader) => self.restart_recovery(reader),
                Task::Trim(at) => self.on_trim_time(at, cx),
                Task::Recheck(reader) => self.on_recheck_time(reader, cx),
                Task::ResumeDeadLetters(reader) => {
                    if let Some(reader) = self.readers.get_mut(reader) {
                        reader.outbox.resume_dead_letters();
                    }
                }
                Task::Resume(reader) => self.on_resume_time(reader, cx),
            }
        }
    }
}
