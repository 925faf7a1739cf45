//! A subscription's timed tasks, which share one timer.

use super::reader::Reader;
use super::{Consumer, Deliveries};
use crate::effect::Cx;
use crate::id::DeliveryId;
use crate::time::Mono;

/// A timed task. Each `u32` is a reader's index. Tasks with the same time run in the order of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    /// Poll the reader's lease.
    Lease(u32),
    /// Deliver a message that waited in its ordering queue for a retry.
    Redeliver(DeliveryId),
    /// Move the due messages from a bucket to this stream.
    Move(u32, u16),
    /// Poll all buckets for due messages.
    Due(u32),
    /// End the backoff after a refused batch of retries.
    ResumeRetries(u32),
    /// Register again after an error reply.
    Resume(u32),
    /// End the backoff after a refused batch of dead letters.
    ResumeDeadLetters(u32),
    /// Recover entries that a lost read connection may have taken until now.
    Recover(u32),
    /// Check the keys of the wrong type again.
    Recheck(u32),
    /// Trim the reader's streams.
    Trim(u32),
    /// Read the crowd's turn record.
    CheckTurn(u32),
    /// Take from the tenant queues, because a tenant's wait has ended.
    Take(u32),
    /// Only the flush that follows every task.
    Flush,
}

impl Consumer {
    pub(super) fn plan(&mut self, at: Mono, task: Task, cx: &mut Cx<'_>) {
        self.agenda.insert((at, task));
        cx.timers.arm_no_later(self.timers.agenda, at);
    }

    /// Runs the tasks that are due.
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
                // The next flush polls the lease.
                Task::Lease(reader) => self.readers.get_mut(reader).into_iter().for_each(Reader::wake_lease),
                Task::Due(reader) => self.on_due_time(reader, cx),
                Task::ResumeRetries(reader) => {
                    if let Some(reader) = self.readers.get_mut(reader) {
                        reader.outbox.resume_retries();
                    }
                }
                Task::Recover(reader) => self.restart_recovery(reader),
                Task::Trim(at) => self.on_trim_time(at, cx),
                Task::CheckTurn(at) => self.on_check_time(at, cx),
                Task::Recheck(reader) => self.on_recheck_time(reader, cx),
                Task::ResumeDeadLetters(reader) => {
                    if let Some(reader) = self.readers.get_mut(reader) {
                        reader.outbox.resume_dead_letters();
                    }
                }
                Task::Resume(reader) => self.on_resume_time(reader, cx),
                Task::Take(at) => self.on_take_time(at),
                Task::Flush => {}
            }
        }
    }
}
