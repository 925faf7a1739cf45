//! Replicated sends, which resolve only after `WAIT` reports that enough replicas have the message.
//!
//! `WAIT` covers only the writes of its own connection, and blocks every command behind it. Replicated sends therefore
//! use a separate connection for each broker and replica count, a [`Session`]. This module assigns messages to sessions,
//! `write` emits their commands, and `confirm` handles the replies.
//!
//! A message without a key waits in a queue for its replica count until a session accepts it, so that it never holds up
//! plain sends. A message with a key waits in the session of its key's home.

mod confirm;
mod write;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::registration::PARKED;
use super::{Pending, Producer};
use crate::config::Limits;
use crate::effect::{Cx, Effect};
use crate::id::{BrokerId, OpId, SubId};
use crate::op::Stored;
use crate::send::NotSent;
use crate::time::Mono;
use crate::timers::TimerSlot;

/// The producer's state for replicated sends. It is empty until the first one.
#[derive(Debug, Default)]
pub(super) struct Replication {
    /// The name of the process's command connections.
    client_name: Arc<str>,
    /// Messages without a key that need a broker, by replica count, each with its position in submission order.
    unplaced: BTreeMap<u32, VecDeque<(u64, OpId)>>,
    sessions: BTreeMap<SessionId, Session>,
    /// The sessions that may have commands to emit.
    dirty: Vec<SessionId>,
    /// Ends the pause between two `WAIT`s. Registered on first use.
    timer: Option<TimerSlot>,
}

/// Identifies the connection to `broker` for the sends that want this many replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionId {
    pub(crate) broker: BrokerId,
    pub(crate) replicas: u32,
}

/// The messages of one connection, in the stages that they pass through. Finished operations are removed lazily.
#[derive(Debug, Default)]
struct Session {
    state: State,
    /// Messages that are not written yet, each with the broker's partition count for its topic.
    queue: VecDeque<(OpId, u32)>,
    /// The number of messages whose command has no reply yet.
    unanswered: usize,
    /// Messages that were already scheduled, and whose marker write has no reply yet.
    marking: VecDeque<Written>,
    /// Messages that the primary has stored. Replies arrive in order, so the next reply to `WAIT` covers all of them.
    written: Vec<Written>,
    /// Whether a `WAIT` has no reply yet. There is at most one, and the messages written meanwhile form the next batch.
    is_waiting: bool,
    /// The earliest time to repeat a `WAIT` that reported too few replicas.
    repeat_at: Mono,
    /// Whether the refusal of `WAIT` has been reported.
    refusal_reported: bool,
    is_dirty: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// The first connection attempt is under way.
    #[default]
    Dialling,
    /// The connection failed, and is being dialled again.
    Down,
    /// Connected. No message is written until a `WAIT` has shown that the replicas respond.
    Unchecked,
    /// The last `WAIT` reported enough replicas.
    Open,
    /// The last `WAIT` reported too few replicas. No message is written, and `WAIT` is repeated until it succeeds.
    Lacking,
}

/// A message that the primary has stored and the replicas have not confirmed.
#[derive(Debug)]
struct Written {
    op: OpId,
    stored: Stored,
    /// The message was requeued for another broker. This copy still resolves the send if it is confirmed first.
    is_requeued: bool,
}

impl Replication {
    pub(super) fn new(client_name: Arc<str>) -> Self {
        Self { client_name, ..Self::default() }
    }

    /// Returns a session, and marks it for the next flush.
    fn touch(&mut self, id: SessionId) -> Option<&mut Session> {
        let session = self.sessions.get_mut(&id)?;
        if !core::mem::replace(&mut session.is_dirty, true) {
            self.dirty.push(id);
        }
        Some(session)
    }

    fn sessions_of(&self, broker: BrokerId) -> impl Iterator<Item = (&SessionId, &Session)> {
        self.sessions.range(SessionId { broker, replicas: 0 }..=SessionId { broker, replicas: u32::MAX })
    }

    /// All messages that wait for a broker or for their turn to be written.
    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn waiting(&self) -> impl Iterator<Item = &OpId> {
        let queued = self.sessions.values().flat_map(|session| &session.queue).map(|(op, _)| op);
        self.unplaced.values().flatten().map(|(_, op)| op).chain(queued)
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn brokers(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.sessions.keys().map(|id| id.broker)
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn owns_timer(&self, slot: TimerSlot) -> bool {
        self.timer == Some(slot)
    }
}

impl SessionId {
    fn sub(self) -> SubId {
        SubId::replicated(self.replicas)
    }
}

impl Session {
    /// Whether messages could wait here for an unlimited time.
    fn is_blocked(&self) -> bool {
        matches!(self.state, State::Down | State::Lacking)
    }

    /// Whether the session can take another message without a key.
    fn accepts(&self, limits: &Limits) -> bool {
        match self.state {
            State::Open => self.queue.len() + self.unconfirmed() < limits.pipeline as usize,
            State::Dialling | State::Unchecked => self.queue.len() < PARKED,
            State::Down | State::Lacking => false,
        }
    }

    /// The number of messages that are written and not confirmed.
    fn unconfirmed(&self) -> usize {
        self.unanswered + self.marking.len() + self.written.len()
    }
}

impl Producer {
    /// Whether any replicated send needs a broker, or any session has commands to emit.
    #[inline]
    pub(crate) fn has_replicated_work(&self) -> bool {
        !self.replication.unplaced.is_empty() || self.has_dirty_sessions()
    }

    pub(crate) fn has_dirty_sessions(&self) -> bool {
        !self.replication.dirty.is_empty()
    }

    /// The replica counts for which messages without a key need a broker.
    pub(crate) fn unplaced_counts(&self) -> Vec<u32> {
        self.replication.unplaced.keys().copied().collect()
    }

    /// Returns the oldest message without a key that wants this many replicas and needs a broker.
    pub(crate) fn next_unplaced(&mut self, replicas: u32) -> Option<OpId> {
        let queue = self.replication.unplaced.get_mut(&replicas)?;
        while let Some((_, op)) = queue.front() {
            if self.ops.contains(*op) {
                return Some(*op);
            }
            queue.pop_front();
        }
        self.replication.unplaced.remove(&replicas);
        None
    }

    /// Chooses one of the `available` brokers whose session can take another message without a key.
    pub(crate) fn pick_replicated(&mut self, replicas: u32, available: &[BrokerId], cx: &Cx<'_>) -> Option<BrokerId> {
        let sessions = &self.replication.sessions;
        let refuses =
            |broker| sessions.get(&SessionId { broker, replicas }).is_some_and(|it| !it.accepts(&cx.config.limits));
        if available.iter().all(|broker| refuses(*broker)) {
            return None;
        }
        self.rotations.of(replicas).pick_avoiding(available, refuses, cx)
    }

    /// Dequeues the message returned by [`next_unplaced`](Self::next_unplaced) and assigns it to a session.
    pub(crate) fn place_replicated(&mut self, id: SessionId, cx: &mut Cx<'_>) {
        if let Some((_, op)) = self.replication.unplaced.get_mut(&id.replicas).and_then(VecDeque::pop_front) {
            // The session emits the command later, so none is returned.
            self.place_on(op, id.broker, cx);
        }
    }

    /// Tracks the deadlines of the messages for which no session has room or enough replicas.
    pub(crate) fn wait_for_session(&mut self, replicas: u32, cx: &mut Cx<'_>) {
        // Only new messages are untracked, and they are at the end.
        for (_, op) in self.replication.unplaced.get(&replicas).into_iter().flatten().rev() {
            if let Some(Pending::Send(sending)) = self.ops.get(*op)
                && !self.deadlines.insert((sending.deadline, *op))
            {
                break;
            }
        }
        // A deadline may have passed while its message waited for the check of a session.
        self.on_deadline(cx);
    }

    /// Whether messages on this broker wait for their confirmation.
    pub(crate) fn awaits_replicas(&self, broker: BrokerId) -> bool {
        self.replication.sessions_of(broker).any(|(_, session)| session.unconfirmed() > 0)
    }

    /// Moves the message returned by [`next_waiting`](Self::next_waiting) to the queue for its replica count.
    #[cold]
    pub(super) fn set_aside(&mut self, op: OpId) {
        self.pop_waiting();
        let Some(Pending::Send(sending)) = self.ops.get(op) else { return };
        let queue = self.replication.unplaced.entry(sending.replicas).or_default();
        if queue.len() > 2 * self.waiting + 64 {
            queue.retain(|(_, op)| self.ops.contains(*op));
        }
        let at = match queue.back() {
            Some((last, _)) if *last > sending.sequence => queue.partition_point(|(at, _)| *at < sending.sequence),
            _ => queue.len(),
        };
        queue.insert(at, (sending.sequence, op));
    }

    /// Adds a message to its session on `broker`, and opens the session's connection if it is the first.
    #[cold]
    pub(super) fn enqueue_replicated(&mut self, op: OpId, broker: BrokerId, partitions: u32, cx: &mut Cx<'_>) {
        let Some(Pending::Send(sending)) = self.ops.get(op) else { return };
        let id = SessionId { broker, replicas: sending.replicas };
        let Replication { sessions, client_name, .. } = &mut self.replication;
        let session = sessions.entry(id).or_insert_with(|| {
            let name = format!("{client_name}:replicas-{}", id.replicas).into();
            cx.effect(Effect::OpenReader { sub: id.sub(), broker, name });
            Session::default()
        });
        if session.is_blocked() {
            if !sending.has_key() || self.is_grace_over {
                self.unpin_name(op);
                return self.place_again(op, cx);
            }
            if sending.deadline <= cx.now.mono {
                return self.fail(op, NotSent::NoBroker, cx);
            }
            self.deadlines.insert((sending.deadline, op));
            cx.timers.arm_no_later(self.timer, sending.deadline);
            if session.queue.len() > 2 * self.waiting + 64 {
                session.queue.retain(|(op, _)| self.ops.contains(*op));
            }
        }
        session.queue.push_back((op, partitions));
        self.replication.touch(id);
    }

    /// Requeues the unwritten messages of a broker's sessions.
    pub(super) fn unpark_replicated(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let ids: Vec<SessionId> = self.replication.sessions_of(broker).map(|(id, _)| *id).collect();
        for id in ids {
            self.take_queue(id).into_iter().for_each(|(op, _)| self.place_again(op, cx));
        }
    }

    /// Drops the sessions of a broker that has left the fleet. Their connections are already closed.
    pub(super) fn forget_replicated(&mut self, broker: BrokerId) {
        self.replication.sessions.retain(|id, _| id.broker != broker);
    }

    /// Fails the replicated sends that cannot be written soon, for shutdown.
    pub(super) fn stop_replicated(&mut self, cx: &mut Cx<'_>) {
        let unplaced = core::mem::take(&mut self.replication.unplaced).into_values().flatten().map(|(_, op)| op);
        let blocked = self.replication.sessions.values_mut().filter(|session| session.is_blocked());
        let queued = blocked.flat_map(|session| core::mem::take(&mut session.queue)).map(|(op, _)| op);
        for op in unplaced.chain(queued).collect::<Vec<_>>() {
            if self.ops.contains(op) {
                self.fail(op, NotSent::Stopping, cx);
            }
        }
    }

    /// Fails the messages that are stored and not confirmed as ambiguous, at the end of the shutdown grace period.
    pub(super) fn abandon_replicated(&mut self, cx: &mut Cx<'_>) {
        for id in self.replication.sessions.keys().copied().collect::<Vec<_>>() {
            self.orphan_written(id, cx);
        }
    }

    fn take_queue(&mut self, id: SessionId) -> VecDeque<(OpId, u32)> {
        self.replication.sessions.get_mut(&id).map(|session| core::mem::take(&mut session.queue)).unwrap_or_default()
    }
}
