//! A pool of handler slots that several subscriptions share by weight.

use alloc::collections::BTreeMap;
use alloc::sync::Weak;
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
/// Priority applies within one process, among the messages that it has fetched, and never interrupts a handler. A member
/// without messages leaves its slots to the others. Each message takes one slot, also in a batch.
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

    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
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

/// One subscription's part in an allocation.
pub(super) struct Member {
    pub(super) sub: SubId,
    pub(super) weight: u32,
    /// The slots that it has.
    pub(super) used: usize,
    /// The messages that it could start now.
    pub(super) startable: usize,
    /// It will have more in a moment, so the slots that are its due stay free.
    pub(super) expects_more: bool,
    /// The result: its new slots, and how many messages it should fetch beyond those that have one.
    pub(super) granted: usize,
    pub(super) ahead: usize,
}

/// The driver's state of a pool. Weights are applied by stride scheduling.
pub(super) struct Slots {
    pool: Pool,
    /// The virtual time of each member's next turn. A turn advances it by the inverse of the member's weight.
    turns: BTreeMap<SubId, u128>,
    /// The virtual time of the last turn. A member that had no messages saves up no turns before it.
    time: u128,
    opens_at: Option<Mono>,
}

impl Slots {
    pub(super) fn new(pool: Pool) -> Self {
        Self { pool, turns: BTreeMap::new(), time: 0, opens_at: None }
    }

    pub(super) fn pool(&self) -> &Pool {
        &self.pool
    }

    pub(super) fn opens_at(&self) -> Option<Mono> {
        self.opens_at
    }

    /// Divides the free slots among `members`.
    pub(super) fn allocate(&mut self, members: &mut [&mut Member], now: Mono) {
        members.iter_mut().for_each(|member| member.granted = 0);
        let (size, is_strict) = (self.pool.0.size as usize, self.pool.0.is_strict);
        let mut free = size.saturating_sub(members.iter().map(|member| member.used).sum());
        if members.iter().any(|member| member.startable > 0) {
            self.opens_at.get_or_insert(now + FIRST_READS);
        }
        self.turns.retain(|sub, _| members.iter().any(|member| member.sub == *sub));
        while free > 0 && self.opens_at.is_some_and(|at| at <= now) {
            let turn_of = |member: &Member| self.turns.get(&member.sub).map_or(self.time, |turn| self.time.max(*turn));
            let rank = |member: &&mut &mut Member| {
                (Reverse(if is_strict { member.weight } else { 0 }), turn_of(member), Reverse(member.weight))
            };
            let wanting = members.iter_mut().filter(|member| member.granted < member.startable || member.expects_more);
            let Some(next) = wanting.min_by_key(rank).filter(|member| member.granted < member.startable) else { break };
            self.time = turn_of(next);
            self.turns.insert(next.sub, self.time + (1 << 64) / u128::from(next.weight));
            next.granted += 1;
            free -= 1;
        }
        let weights = || members.iter().map(|member| u64::from(member.weight));
        let (total, lowest) = (weights().sum::<u64>(), weights().min());
        for member in members {
            let weight = u64::from(member.weight);
            let share = match is_strict {
                true if lowest == Some(weight) => 1,
                true => size,
                false => (size as u64 * weight).div_ceil(total) as usize,
            };
            member.ahead = free + share;
        }
    }
}
