//! Passes the reply to each command, or its loss, to the part that sent the command.

use super::{Consumer, Deliveries};
use crate::effect::{Cx, TopicTag};
use crate::reply::Reply;

impl Consumer {
    pub(super) fn on_reply(
        &mut self,
        at: u32,
        tag: TopicTag,
        reply: &Reply,
        deliveries: &mut Deliveries,
        cx: &mut Cx<'_>,
    ) {
        match tag {
            TopicTag::Ensure => self.on_ensured(at, reply, cx),
            // If the script did not recreate the group, the `ensure` script after it does.
            TopicTag::Rejoin => self.on_rejoined(at, reply, cx),
            TopicTag::StoreId => self.on_store_id_restored(at, reply, cx),
            TopicTag::PartitionCount => self.on_partition_count(at, reply, cx),
            TopicTag::Read => self.on_read(at, reply, deliveries, cx),
            TopicTag::Payloads => self.on_payloads(at, reply, deliveries, cx),
            TopicTag::Take { visits } => self.on_taken(at, visits, reply, deliveries, cx),
            TopicTag::FreeHandled(stream) => self.on_freed(at, stream, reply, cx),
            TopicTag::Positions => self.on_positions(at, reply, cx),
            TopicTag::Watch => self.on_watched(at, reply, deliveries, cx),
            TopicTag::Follow => self.on_woken(at, reply, cx),
            TopicTag::PassOn => {
                if let Reply::Error(error) = reply {
                    self.on_crowd_refused(at, error, cx);
                }
            }
            TopicTag::CheckTurn => self.on_turn_checked(at, reply, cx),
            TopicTag::Turn => self.on_turn(at, reply, cx),
            TopicTag::Ack => self.on_acked(at, reply, cx),
            TopicTag::LeasedAcks(batches) => self.on_leased_acks(at, batches, reply, cx),
            TopicTag::Renew => self.on_renewed(at, reply, cx),
            TopicTag::Scan(stream) => {
                self.on_scanned(at, stream, reply, deliveries, cx);
                self.find_mismatch(at, stream, reply, cx);
            }
            TopicTag::LeaseClock => self.on_lease_clock(at, reply, cx),
            TopicTag::Unowned(stream) => self.on_pending_counted(at, stream, reply, cx),
            TopicTag::Type(stream) => self.on_type(at, stream, reply, cx),
            TopicTag::Trim(stream) => self.on_trimmed(at, stream, reply, cx),
            TopicTag::Claim => self.on_claimed(at, reply, deliveries, cx),
            TopicTag::Retry => self.on_retried(at, reply, cx),
            TopicTag::Due => self.on_due(at, reply, cx),
            TopicTag::Probe => self.on_probed(at, reply, cx),
            TopicTag::Clock => self.on_clock(at, reply, cx),
            TopicTag::GroupEntry => self.on_entry_read(at, reply, cx),
            TopicTag::Move(stream) => self.on_moved(at, stream, reply, cx),
            TopicTag::DeadLetter => self.on_dead_lettered(at, reply, cx),
            TopicTag::Release => self.on_released(at, reply, cx),
            TopicTag::Tick => self.on_tick(at, reply, cx),
            TopicTag::Gate => self.on_gate(at, reply, cx.now.mono),
            TopicTag::Progress => self.on_progress(at, reply),
            TopicTag::Kill => self.on_killed(at, matches!(reply, Reply::Int(_)), cx),
            TopicTag::Leave => self.on_left(at, cx),
            TopicTag::Reap | TopicTag::Enlist | TopicTag::CountDelivery | TopicTag::Dedupe(_) => {}
        }
    }

    /// Handles a command whose reply will never arrive, because its connection was lost.
    pub(super) fn on_orphan(&mut self, at: u32, tag: TopicTag, cx: &mut Cx<'_>) {
        match tag {
            TopicTag::Read | TopicTag::Payloads | TopicTag::Positions | TopicTag::Watch | TopicTag::Follow => {
                self.lose_read(at, cx)
            }
            TopicTag::Ensure => {
                if let Some(reader) = self.readers.get_mut(at) {
                    reader.registration.on_ensure_orphan();
                }
            }
            TopicTag::Ack => self.on_ack_orphan(at, 1, cx),
            TopicTag::LeasedAcks(batches) => self.on_ack_orphan(at, batches, cx),
            TopicTag::Claim => self.on_claim_orphan(at, cx.now.mono),
            TopicTag::Scan(_) => {
                if let Some(reader) = self.readers.get_mut(at) {
                    reader.scan.on_command_ended();
                }
            }
            TopicTag::Retry => self.on_retry_orphan(at, cx),
            TopicTag::Due => self.on_due_orphan(at),
            TopicTag::Probe => self.readers.get_mut(at).into_iter().for_each(|reader| reader.probes.on_command_ended()),
            TopicTag::Tick => self.on_tick_orphan(at, cx.now.mono),
            TopicTag::Move(stream) => self.on_move_orphan(at, stream),
            TopicTag::DeadLetter => self.on_dead_letter_orphan(at),
            TopicTag::Release => self.on_release_orphan(at),
            TopicTag::Renew => {
                if let Some(reader) = self.readers.get_mut(at) {
                    reader.outbox.on_renewal_ended();
                }
            }
            TopicTag::Leave => self.on_left(at, cx),
            TopicTag::Take { .. } => self.on_take_orphan(at),
            TopicTag::Trim(_) | TopicTag::FreeHandled(_) => self.on_trim_orphan(at),
            TopicTag::Type(_) => {
                if let Some(reader) = self.readers.get_mut(at) {
                    reader.registration.on_type_orphan();
                }
            }
            TopicTag::CheckTurn => {
                self.readers.get_mut(at).into_iter().for_each(|reader| reader.crowd.on_check_ended())
            }
            TopicTag::Kill => self.on_killed(at, false, cx),
            TopicTag::Progress => self.gates.on_orphan(at),
            TopicTag::Reap
            | TopicTag::Gate
            | TopicTag::Unowned(_)
            | TopicTag::LeaseClock
            | TopicTag::Clock
            | TopicTag::GroupEntry
            | TopicTag::Enlist
            | TopicTag::PassOn
            | TopicTag::Turn
            | TopicTag::Rejoin
            | TopicTag::StoreId
            | TopicTag::CountDelivery
            | TopicTag::Dedupe(_)
            | TopicTag::PartitionCount => {}
        }
    }
}
