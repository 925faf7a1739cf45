//! Divides the handler slots of a [`Pool`] among its subscriptions by weight.

use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use crate::driver::settings::Pool;
use crate::id::SubId;
use crate::time::Mono;

/// A new pool waits this long after its first message, so that the first read of every member has returned.
const FIRST_READS: Duration = Duration::from_millis(50);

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
        self.pool.as_ref().is_some_and(|own| own.is_same(pool))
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
        self.free = self.pool.as_ref().map_or(usize::MAX, |pool| pool.size() as usize);
        for member in &mut self.members {
            self.free = self.free.saturating_sub(used(member.sub));
            let turn = if member.reserved > 0 { member.turn } else { member.turn.max(self.time) };
            (member.turn, member.reserved, member.has_passed) = (turn, 0, false);
        }
    }

    /// The member that may use the next free slot.
    pub(super) fn next(&self, by_weight: bool) -> Option<SubId> {
        let is_strict = by_weight && self.pool.as_ref().is_some_and(Pool::is_strict);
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
        let pool = self.pool.as_ref()?;
        let weight = u64::from(self.members.iter().find(|member| member.sub == sub)?.weight);
        let weights = self.members.iter().map(|member| u64::from(member.weight));
        let share = match pool.is_strict() {
            true if weights.clone().min() == Some(weight) => 1,
            true => pool.size() as usize,
            false => (u64::from(pool.size()) * weight).div_ceil(weights.sum()) as usize,
        };
        Some(self.free + share)
    }
}
