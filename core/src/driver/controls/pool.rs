//! A pool of handler slots that several subscriptions share by weight.

use alloc::sync::Weak;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::fmt;
use core::time::Duration;

use super::InvalidSetting;
use crate::driver::message::Mailbox;
use crate::id::SubId;
use crate::sync::{Arc, Mutex};
use crate::time::Mono;

/// A new pool waits this long after its first message, so that the first read of every member has returned.
const FIRST_READS: Duration = Duration::from_millis(50);

/// Handler slots that the consumers of several topics share. Join it with [`Group::pool`](crate::driver::Group::pool).
///
/// ```
/// # use flota_core::driver::{Client, HandlerResult, Job, Pool, Worker};
/// # async fn send(_: Job) -> HandlerResult { Ok(()) }
/// # async fn shutdown_signal() {}
/// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let pool = Pool::weighted(32);
/// Worker::new()
///     .with(client.topic("urgent").group("mail").pool(&pool, 9)?.run(send))
///     .with(client.topic("bulk").group("mail").pool(&pool, 1)?.run(send))
///     .run_until(shutdown_signal())
///     .await?;
/// # Ok(())
/// # }
/// ```
///
/// Priority applies within one process, among the messages that it has fetched, and never interrupts a handler. It also
/// decides who gets the grants of a shared [`Limit`](super::Limit). A member without messages leaves its slots to the others.
/// Each message takes one slot, also in a batch.
///
/// To have its next message at hand, a member fetches its share of the slots ahead. In a strict pool that is all slots,
/// except for the lowest weight. Those messages can wait in a busy worker while another is idle.
///
/// A loop over [`Subscription`](crate::driver::Subscription)s must take jobs from every member whenever it holds fewer than
/// the pool has slots.
#[derive(Clone)]
pub struct Pool(Arc<Settings>);

struct Settings {
    size: u32,
    is_strict: bool,
    client: Mutex<Weak<Mailbox>>,
}

impl Pool {
    /// Creates a pool of `slots` handlers, at least 1. Members with a backlog start messages in proportion to their weights.
    #[must_use]
    pub fn weighted(slots: u32) -> Self {
        Self::new(slots, false)
    }

    /// Like [`weighted`](Self::weighted), but a free slot goes to the highest weight that has a message, so lower ones can
    /// starve. Members of equal weight take turns.
    #[must_use]
    pub fn strict(slots: u32) -> Self {
        Self::new(slots, true)
    }

    fn new(slots: u32, is_strict: bool) -> Self {
        Self(Arc::new(Settings { size: slots.max(1), is_strict, client: Mutex::new(Weak::new()) }))
    }

    pub(in crate::driver) fn size(&self) -> u32 {
        self.0.size
    }

    /// Fails if the pool belongs to another client, whose driver would count its own slots.
    pub(super) fn bind(&self, inbox: &Arc<Mailbox>) -> Result<(), InvalidSetting> {
        let mut client = self.0.client.lock();
        if client.upgrade().is_some_and(|other| !Arc::ptr_eq(&other, inbox)) {
            return Err(InvalidSetting("the pool belongs to another client; create one pool for each client".into()));
        }
        *client = Arc::downgrade(inbox);
        Ok(())
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("slots", &self.0.size).field("strict", &self.0.is_strict).finish()
    }
}

/// How a member has used its turn in a decision.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    Started,
    /// A message has taken a slot for this decision only.
    Reserved,
    /// It has the turn again.
    Kept,
    /// It can start nothing more.
    Passed,
    /// The pool waits for its next message.
    Awaited,
}

/// The slots of a pool, or the unlimited ones of a subscription without one. Weights are applied by stride scheduling.
pub(super) struct Slots {
    pool: Option<Pool>,
    members: Vec<Member>,
    free: usize,
    /// The virtual time of the last start. A member that had no messages saves up no turns before it.
    time: u128,
    opens_at: Option<Mono>,
}

struct Member {
    sub: SubId,
    weight: u32,
    /// The virtual time of its next turn. A start advances it by `stride`, the inverse of the weight.
    turn: u128,
    stride: u128,
    reserved: u128,
    has_passed: bool,
}

impl Slots {
    pub(super) fn new(pool: Option<Pool>, sub: SubId, weight: u32) -> Self {
        let opens_at = pool.is_none().then_some(Mono(0));
        let mut slots = Self { pool, members: Vec::new(), free: 0, time: 0, opens_at };
        slots.add(sub, weight);
        slots
    }

    pub(super) fn is_of(&self, pool: &Pool) -> bool {
        self.pool.as_ref().is_some_and(|own| Arc::ptr_eq(&own.0, &pool.0))
    }

    pub(super) fn add(&mut self, sub: SubId, weight: u32) {
        let stride = (1 << 64) / u128::from(weight);
        self.members.push(Member { sub, weight, turn: 0, stride, reserved: 0, has_passed: false });
    }

    /// Returns whether members remain.
    pub(super) fn remove(&mut self, sub: SubId) -> bool {
        self.members.retain(|member| member.sub != sub);
        !self.members.is_empty()
    }

    pub(super) fn opens_at(&self) -> Option<Mono> {
        self.opens_at
    }

    /// Notes that a member has a message, and returns whether messages may start.
    pub(super) fn open(&mut self, now: Mono) -> bool {
        *self.opens_at.get_or_insert(now + FIRST_READS) <= now
    }

    /// Begins a decision, in which each member has the slots that `used` returns.
    pub(super) fn begin(&mut self, used: impl Fn(SubId) -> usize) {
        self.free = self.pool.as_ref().map_or(usize::MAX, |pool| pool.0.size as usize);
        for member in &mut self.members {
            self.free = self.free.saturating_sub(used(member.sub));
            let turn = if member.reserved > 0 { member.turn } else { member.turn.max(self.time) };
            (member.turn, member.reserved, member.has_passed) = (turn, 0, false);
        }
    }

    /// The member that may use the next free slot.
    pub(super) fn next(&self, by_weight: bool) -> Option<SubId> {
        let is_strict = by_weight && self.pool.as_ref().is_some_and(|pool| pool.0.is_strict);
        let rank = |of: &&Member| {
            (Reverse(if is_strict { of.weight } else { 0 }), of.turn + of.reserved * of.stride, Reverse(of.weight))
        };
        Some(self.members.iter().filter(|member| self.free > 0 && !member.has_passed).min_by_key(rank)?.sub)
    }

    pub(super) fn end_turn(&mut self, sub: SubId, turn: Turn) {
        let Some(member) = self.members.iter_mut().find(|member| member.sub == sub) else { return };
        match turn {
            Turn::Started => (self.time, member.turn) = (self.time.max(member.turn), member.turn + member.stride),
            Turn::Reserved => member.reserved += 1,
            Turn::Kept => {}
            Turn::Passed => member.has_passed = true,
            Turn::Awaited => self.members.iter_mut().for_each(|member| member.has_passed = true),
        }
        self.free -= usize::from(matches!(turn, Turn::Started | Turn::Reserved));
    }

    /// How many messages a member of a pool should fetch beyond those that have a slot.
    pub(super) fn ahead(&self, sub: SubId) -> Option<usize> {
        let Settings { size, is_strict, .. } = *self.pool.as_ref()?.0;
        let weight = u64::from(self.members.iter().find(|member| member.sub == sub)?.weight);
        let weights = self.members.iter().map(|member| u64::from(member.weight));
        let share = match is_strict {
            true if weights.clone().min() == Some(weight) => 1,
            true => size as usize,
            false => (u64::from(size) * weight).div_ceil(weights.sum()) as usize,
        };
        Some(self.free + share)
    }
}
