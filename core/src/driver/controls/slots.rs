//! Divides the handler slots of a [`Pool`] among its subscriptions by weight.
//!
//! A broker reads and acknowledges one topic per command. So a member with fast handlers starts a *burst* of messages in a row,
//! and fetches as many ahead. It pays for them with its later turns.

mod speed;

use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use self::speed::Speed;
use crate::driver::settings::Pool;
use crate::id::SubId;
use crate::time::Mono;

/// A new pool waits this long after its first message, so that the first read of every member has returned.
const FIRST_READS: Duration = Duration::from_millis(50);
/// The time for which a burst may take all slots, and that for which all members together fetch ahead.
const BURST: Duration = Duration::from_millis(20);
const ALL_BURSTS: Duration = Duration::from_secs(1);
/// The most messages in a burst.
const MAX_BURST: u64 = 128;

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
    /// The member that started the last message, and the time at which its burst ends.
    bursting: Option<(SubId, Mono)>,
    /// Weights are priorities in this decision.
    is_strict: bool,
}

struct Member {
    sub: SubId,
    weight: u32,
    /// The virtual time of its next turn. A start advances it by `stride`, the inverse of the weight.
    turn: u128,
    stride: u128,
    reserved: u128,
    has_passed: bool,
    speed: Speed,
    /// How many messages it may start in a row, if no other member has a higher weight. At least 1.
    burst: u64,
}

impl Member {
    fn next_turn(&self) -> u128 {
        self.turn + self.reserved * self.stride
    }
}

impl Slots {
    pub(super) fn new(pool: Option<Pool>, sub: SubId, weight: u32) -> Self {
        let opens_at = pool.is_none().then_some(Mono(0));
        let mut slots =
            Self { pool, members: Vec::new(), free: 0, time: 0, opens_at, bursting: None, is_strict: false };
        slots.add(sub, weight);
        slots
    }

    pub(super) fn is_of(&self, pool: &Pool) -> bool {
        self.pool.as_ref().is_some_and(|own| own.is_same(pool))
    }

    pub(super) fn add(&mut self, sub: SubId, weight: u32) {
        let stride = (1 << 64) / u128::from(weight);
        let speed = Speed::default();
        self.members.push(Member { sub, weight, turn: 0, stride, reserved: 0, has_passed: false, speed, burst: 1 });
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
    pub(super) fn begin(&mut self, used: impl Fn(SubId) -> usize, by_weight: bool, now: Mono) {
        self.free = self.pool.as_ref().map_or(usize::MAX, |pool| pool.size() as usize);
        self.is_strict = by_weight && self.pool.as_ref().is_some_and(Pool::is_strict);
        self.bursting.take_if(|(_, until)| *until <= now);
        let active = u32::try_from(self.active().count()).unwrap_or(u32::MAX).max(1);
        let slot_time = BURST.min(ALL_BURSTS / active) * self.pool.as_ref().map_or(0, Pool::size);
        for member in &mut self.members {
            let used = used(member.sub);
            self.free = self.free.saturating_sub(used);
            member.speed.update(used, now);
            member.burst = member.speed.jobs_in(slot_time).clamp(1, MAX_BURST);
            let turn = if member.reserved > 0 { member.turn } else { member.turn.max(self.time) };
            (member.turn, member.reserved, member.has_passed) = (turn, 0, false);
        }
    }

    /// The members that have run jobs recently.
    fn active(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.speed.is_known())
    }

    /// The member that may use the next free slot.
    pub(super) fn next(&self) -> Option<SubId> {
        let first = self.first().filter(|_| self.free > 0)?;
        let may_go_on = |member: &&Member| {
            let lead = u128::from(member.burst - 1) * member.stride.min(first.stride);
            !member.has_passed
                && (!self.is_strict || member.weight == first.weight)
                && member.next_turn() < first.next_turn() + lead
        };
        Some(self.bursting.and_then(|(sub, _)| self.member(sub)).filter(may_go_on).unwrap_or(first).sub)
    }

    /// The member whose turn it would be without bursts.
    fn first(&self) -> Option<&Member> {
        let rank =
            |of: &&Member| (Reverse(if self.is_strict { of.weight } else { 0 }), of.next_turn(), Reverse(of.weight));
        self.members.iter().filter(|member| !member.has_passed).min_by_key(rank)
    }

    fn member(&self, sub: SubId) -> Option<&Member> {
        self.members.iter().find(|member| member.sub == sub)
    }

    pub(super) fn end_turn(&mut self, sub: SubId, turn: Turn, now: Mono) {
        let is_bursting = self.bursting.is_some_and(|(bursting, _)| bursting == sub);
        let time = self.first().map_or(0, |first| first.turn);
        let Some(member) = self.members.iter_mut().find(|member| member.sub == sub) else { return };
        match turn {
            Turn::Started => {
                (self.time, member.turn) = (self.time.max(time), member.turn + member.stride);
                member.speed.on_started(now);
                if !is_bursting {
                    self.bursting = Some((sub, now + BURST));
                }
            }
            // No slot stays free for a burst.
            Turn::Awaited if is_bursting => self.bursting = None,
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
        let weight = u64::from(self.member(sub)?.weight);
        let weights = self.members.iter().map(|member| u64::from(member.weight));
        let share = match pool.is_strict() {
            true if weights.clone().min() == Some(weight) => 1,
            true => pool.size() as usize,
            false => (u64::from(pool.size()) * weight).div_ceil(weights.sum()) as usize,
        };
        Some(self.free + share)
    }

    /// How many messages follow the first in a burst of `sub`, while all active members have messages. Zero for slow handlers.
    pub(super) fn burst(&self, sub: SubId) -> usize {
        let Some(member) = self.member(sub) else { return 0 };
        let highest = self.active().map(|member| member.weight).fold(member.weight, u32::max);
        ((member.burst - 1) * u64::from(member.weight) / u64::from(highest)) as usize
    }
}
