//! Decides which of a worker's fetched messages start: one state machine for all its subscriptions, without I/O.
//!
//! Each subscription makes an [`Offer`]: its free handlers, and its messages that are not known to be cancelled, in the
//! order in which their tenants have taken turns. A decision goes through the offers by [priority](super::pool), and checks
//! each message against the worker's [`limits`]. A message *reserves* its handler and slot while a grant is being asked for.
//! Grants belong to the worker, so they go to the message that has the highest priority when they arrive.

mod allowance;
mod limits;
mod permits;
mod tokens;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use smallvec::SmallVec;

pub(super) use self::allowance::{AllowanceId, CallTag, Context, Output};
use self::limits::{BoundId, Check, Limits};
pub(super) use self::limits::{Grants, Needs, retry_pause};
use super::pair::RecordBrokers;
use super::script::Response;
use super::slots::{Slots, Turn};
use crate::diagnostic::Diagnostic;
use crate::driver::settings::{Per, Settings};
use crate::id::SubId;
use crate::mutant::Mutant;
use crate::time::Mono;

/// The most messages of one subscription that start or reserve in one decision.
const BATCH: usize = 256;
/// Messages are fetched for this much time of a rate.
const LEAD: Duration = Duration::from_millis(100);

pub(super) struct Admission {
    members: BTreeMap<SubId, Member>,
    /// In the order of their next turns. A subscription outside any pool has slots of its own.
    pools: Vec<Slots>,
    limits: Limits,
}

/// One subscription.
struct Member {
    /// In the order in which a message needs their grants.
    bounds: SmallVec<BoundId, 4>,
    /// How many messages to fetch beyond the running ones. It grows with each start, and halves with each refusal.
    ahead: usize,
    most_ahead: usize,
    is_leaving: bool,
}

/// What a subscription could start.
pub(super) struct Offer<I> {
    pub(super) sub: SubId,
    pub(super) free_handlers: usize,
    /// The messages that have been started and have not ended.
    pub(super) running: usize,
    /// The [`Needs`] of its next messages.
    pub(super) messages: I,
    /// It will have more in a moment, so the slots and grants that are its due stay free.
    pub(super) expects_more: bool,
}

/// What becomes of an offered message.
#[derive(Debug)]
pub(super) enum Fate {
    Start(Grants),
    Reserve,
    /// Its tenant is over a limit for this time.
    PutBack(Duration),
}

/// The decision on one offer.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// For its first messages. The others keep waiting.
    pub(super) fates: Vec<Fate>,
    /// How many messages to fetch beyond those that run or have reserved.
    pub(super) ahead: usize,
    /// How many more to fetch once only those are left, so that one read and one change of counts serve many messages.
    pub(super) burst: usize,
    /// A further message would have to wait for a limit.
    pub(super) is_closed: bool,
    /// That limit is reached.
    pub(super) is_throttled: bool,
    /// Reserved messages have waited for longer than a usual round trip.
    pub(super) is_slow: bool,
}

impl Admission {
    /// `worker` is a name that no other process has.
    pub(super) fn new(worker: &str) -> Self {
        Self { members: BTreeMap::new(), pools: Vec::new(), limits: Limits::new(worker) }
    }

    pub(super) fn add(&mut self, sub: SubId, settings: &Settings) {
        let bounds = settings.bounds();
        let totals = bounds.iter().filter(|bound| bound.per.is_none());
        let most_ahead = totals.map(|bound| bound.within(LEAD)).min().unwrap_or(usize::MAX);
        let ahead = if most_ahead == usize::MAX { most_ahead } else { 1 };
        let bounds = bounds.into_iter().map(|bound| self.limits.join(bound)).collect();
        self.members.insert(sub, Member { bounds, ahead, most_ahead, is_leaving: false });
        let (pool, weight) = settings.pool.as_ref().map_or((None, 1), |(pool, weight)| (Some(pool), *weight));
        match self.pools.iter_mut().find(|slots| pool.is_some_and(|pool| slots.is_of(pool))) {
            Some(slots) => slots.add(sub, weight),
            None => self.pools.push(Slots::new(pool.cloned(), sub, weight)),
        }
    }

    /// The subscription starts no more messages, so permits are not kept for it.
    pub(super) fn leave(&mut self, sub: SubId) {
        if let Some(member) = self.members.get_mut(&sub).filter(|member| !member.is_leaving) {
            member.is_leaving = true;
            member.bounds.iter().for_each(|bound| self.limits.leave(*bound));
        }
    }

    pub(super) fn remove(&mut self, sub: SubId) {
        self.leave(sub);
        self.members.remove(&sub);
        self.pools.retain_mut(|slots| slots.remove(sub));
    }

    pub(super) fn has_limits(&self) -> bool {
        !self.limits.is_empty()
    }

    /// The needs of a message that waits in the tenant queue `queue`, and has the keys or headers that `value` returns.
    pub(super) fn needs<'a>(&self, sub: SubId, queue: u64, value: impl Fn(&Per) -> &'a [u8]) -> Needs {
        self.limits.needs(self.bounds_of(sub), queue, value)
    }

    /// Why a subscription's limits cannot be checked, if the brokers reply with errors.
    pub(super) fn fault(&self, sub: SubId) -> Option<&Diagnostic> {
        self.bounds_of(sub).iter().find_map(|bound| self.limits.fault(*bound))
    }

    /// Whether a message of a subscription could get the grants that all its tenants share.
    pub(super) fn is_open(&self, sub: SubId, brokers: &RecordBrokers, now: Mono) -> bool {
        !self.limits.status(self.bounds_of(sub), brokers, now).is_closed
    }

    fn bounds_of(&self, sub: SubId) -> &[BoundId] {
        self.members.get(&sub).map_or(&[], |member| &member.bounds)
    }

    pub(super) fn on_response(&mut self, tag: CallTag, response: &Response, cx: &mut Context<'_>) {
        self.limits.on_response(tag, response, cx);
    }

    /// Drops the grants that have expired. Must precede each decision.
    pub(super) fn expire(&mut self, cx: &mut Context<'_>) {
        self.limits.expire(cx);
    }

    /// Returns a plan for each offer. Every subscription must make one, in the order of their ids.
    pub(super) fn decide<'a>(
        &mut self,
        offers: &mut [Offer<impl Iterator<Item = &'a Needs>>],
        cx: &mut Context<'_>,
    ) -> SmallVec<Plan, 2> {
        let mut plans: SmallVec<Plan, 2> = offers.iter().map(|_| Plan::default()).collect();
        let index = |offers: &[Offer<_>], sub| offers.partition_point(|offer| offer.sub < sub);
        offers.iter_mut().for_each(|offer| offer.free_handlers = offer.free_handlers.min(BATCH));
        let by_weight = cx.mutant != Some(Mutant::PriorityIgnored);
        self.pools
            .iter_mut()
            .for_each(|slots| slots.begin(|sub| offers[index(offers, sub)].running, by_weight, cx.now));
        // Each iteration uses a message, or ends the part of a member or a pool.
        while let Some((pool, sub)) = self.pools.iter().enumerate().find_map(|(at, of)| Some((at, of.next()?))) {
            let at = index(offers, sub);
            let (turn, fate) = self.consider(pool, &mut offers[at], cx);
            self.pools[pool].end_turn(sub, turn, cx.now);
            offers[at].free_handlers -= usize::from(matches!(turn, Turn::Started | Turn::Reserved));
            plans[at].fates.extend(fate);
            if turn == Turn::Started {
                self.pools[pool..].rotate_left(1);
            }
        }
        offers.iter().zip(&mut plans).for_each(|(offer, plan)| self.complete(offer.sub, plan, cx));
        self.limits.flush(cx);
        plans
    }

    /// Decides on the next message of the member whose turn it is.
    fn consider<'a>(
        &mut self,
        pool: usize,
        offer: &mut Offer<impl Iterator<Item = &'a Needs>>,
        cx: &Context<'_>,
    ) -> (Turn, Option<Fate>) {
        if offer.free_handlers == 0 {
            return (Turn::Passed, None);
        }
        let Some(needs) = offer.messages.next() else {
            let is_awaited = offer.expects_more && self.is_open(offer.sub, cx.brokers, cx.now);
            return (if is_awaited { Turn::Awaited } else { Turn::Passed }, None);
        };
        if !self.pools[pool].open(cx.now) {
            return (Turn::Awaited, None);
        }
        match self.limits.check(needs, cx) {
            Check::Granted(grants) => (Turn::Started, Some(Fate::Start(grants))),
            Check::Asked => (Turn::Reserved, Some(Fate::Reserve)),
            Check::Refused(wait) => (Turn::Kept, Some(Fate::PutBack(wait))),
            Check::Closed => (Turn::Passed, None),
        }
    }

    /// Adds the state of the limits and the prefetch to a plan.
    fn complete(&mut self, sub: SubId, plan: &mut Plan, cx: &Context<'_>) {
        let Some(member) = self.members.get_mut(&sub) else { return };
        let status = self.limits.status(&member.bounds, cx.brokers, cx.now);
        let started = plan.fates.iter().filter(|fate| matches!(fate, Fate::Start(_))).count();
        let ahead = if status.was_refused { member.ahead.div_ceil(2) } else { member.ahead.saturating_add(started) };
        member.ahead = ahead.min(member.most_ahead);
        plan.ahead = self.pools.iter().filter_map(|slots| slots.ahead(sub)).fold(member.ahead, usize::min);
        plan.burst = self.pools.iter().map(|slots| slots.burst(sub)).sum::<usize>().min(member.ahead - plan.ahead);
        (plan.is_closed, plan.is_throttled, plan.is_slow) = (status.is_closed, status.is_reached, status.is_slow);
    }

    /// The times at which a decision is due, including some that have passed.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = Mono> {
        self.pools.iter().filter_map(Slots::opens_at).chain(self.limits.deadlines())
    }
}
