//! The job controls that a group asks for, and the state that its handles share with its gate.

mod limit;
mod signals;
pub(super) mod tasks;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::sync::Weak;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

pub use self::limit::Limit;
pub(super) use self::limit::{Bound, Measure, Per, Rate};
pub(super) use self::signals::Signals;
use self::tasks::Table;
use crate::machine::consumer::Tenancy;
use crate::sync::{Arc, Mutex};

/// The range of the time for which records are kept.
const MIN_TRACKING: Duration = Duration::from_secs(1);
const MAX_TRACKING: Duration = Duration::from_secs(366 * 86_400);
/// A consumer takes the messages for this much time of a tenant's rate at once.
const BURST: Duration = Duration::from_millis(50);

/// A client's inbox, of which a pool needs only the identity.
type Owner = Weak<dyn Send + Sync>;

/// The error of an invalid [`Limit`], [`Pool`] or [`Schedule`](super::Schedule). Its text names the value and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidSetting(pub(super) String);

impl fmt::Display for InvalidSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl core::error::Error for InvalidSetting {}

/// The controls that a [`Group`](super::Group) asks for.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    pub(super) limits: Vec<Limit>,
    pub(super) fair: Option<Per>,
    pub(super) pool: Option<(Pool, u32)>,
    pub(super) track: Option<Duration>,
    pub(super) tasks: Option<Arc<Table>>,
}

impl Settings {
    pub(super) fn add_limit(&mut self, limit: Limit) -> Result<(), InvalidSetting> {
        limit.check()?;
        if self.limits.iter().any(|other| other.name() == limit.name()) {
            return Err(InvalidSetting(format!("the group already has the limit {}; use another name", limit.name())));
        }
        self.limits.push(limit);
        // Consumers that take permits in different orders could block one another.
        self.limits.sort_by(|a, b| a.name().cmp(b.name()));
        Ok(())
    }

    /// The numbers of all limits, in the order in which a message needs their grants.
    pub(super) fn bounds(&self) -> Vec<Bound> {
        let mut bounds: Vec<Bound> = self.limits.iter().flat_map(Limit::bounds).collect();
        bounds.sort_by_key(Bound::rank);
        bounds
    }

    /// The tenant queues, if the controls need any. With `has_one_queue`, a partition's tenants all wait together.
    pub(super) fn tenancy(&self, has_one_queue: bool) -> Option<Tenancy> {
        let limits = || self.limits.iter().filter(|limit| limit.per().is_some());
        let of_limits = limits().filter_map(Limit::per).filter(|_| self.fair.is_none());
        let parts: BTreeSet<&Per> = self.fair.iter().chain(of_limits).collect();
        let fields = parts.iter().filter(|_| !has_one_queue).map(|per| per.field()).collect();
        let numbers = limits().map(|limit| format!("{} {};", limit.name(), limit.describe())).collect();
        let bounds = self.bounds().into_iter().filter(|of| of.per.as_ref().is_some_and(|per| parts.contains(per)));
        let burst = bounds.filter_map(|bound| u32::try_from(bound.within(BURST)).ok()).min();
        (!parts.is_empty()).then(|| Tenancy::new(fields, numbers, burst.unwrap_or(u32::MAX)))
    }

    pub(super) fn join(&mut self, pool: &Pool, weight: u32, owner: Owner) -> Result<(), InvalidSetting> {
        if weight == 0 {
            return Err(InvalidSetting("invalid weight 0: use at least 1".into()));
        }
        pool.bind(owner)?;
        self.pool = Some((pool.clone(), weight));
        Ok(())
    }

    pub(super) fn track(&mut self, keep: Duration) {
        self.track = Some(keep.clamp(MIN_TRACKING, MAX_TRACKING));
    }

    pub(super) fn pool(&self) -> Option<&Pool> {
        self.pool.as_ref().map(|(pool, _)| pool)
    }

    /// Whether messages may have to wait for longer than a round trip.
    pub(super) fn may_hold(&self) -> bool {
        !self.limits.is_empty() || self.pool.is_some()
    }

    /// The controls of a new subscription, if it has any.
    pub(super) fn open(&self) -> Option<Controlled> {
        let is_used = self.may_hold() || self.track.is_some() || self.fair.is_some() || self.tasks.is_some();
        is_used.then(|| Controlled { settings: Arc::new(self.clone()), signals: Arc::new(Signals::new()) })
    }
}

/// The controls of one subscription, which its handles share with its gate.
#[derive(Clone, Debug)]
pub(crate) struct Controlled {
    pub(super) settings: Arc<Settings>,
    pub(super) signals: Arc<Signals>,
}

impl Controlled {
    pub(super) fn is_tracked(&self) -> bool {
        self.settings.track.is_some()
    }
}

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
/// decides who gets the grants of a shared [`Limit`]. A member without messages leaves its slots to the others.
/// Each message takes one slot, also in a batch.
///
/// To have its next message at hand, a member fetches its share of the slots ahead. In a strict pool that is all slots,
/// except for the lowest weight. Those messages can wait in a busy worker while another is idle.
///
/// A member with fast handlers starts its messages in *bursts*, because a broker reads and acknowledges one topic per command.
/// A burst has at most 128 messages, and at most as many as all slots finish in 20 ms. It shrinks in proportion if a higher
/// weight waits, and ends at once in a strict pool. Whenever only its share is left, the member fetches a further burst.
///
/// A loop over [`Subscription`](crate::driver::Subscription)s must take jobs from every member whenever it holds fewer than
/// the pool has slots.
#[derive(Clone)]
pub struct Pool(Arc<PoolState>);

struct PoolState {
    size: u32,
    is_strict: bool,
    client: Mutex<Owner>,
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
        Self(Arc::new(PoolState { size: slots.max(1), is_strict, client: Mutex::new(Weak::<()>::new()) }))
    }

    pub(super) fn size(&self) -> u32 {
        self.0.size
    }

    pub(super) fn is_strict(&self) -> bool {
        self.0.is_strict
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Fails if the pool belongs to another client, whose driver would count its own slots.
    fn bind(&self, owner: Owner) -> Result<(), InvalidSetting> {
        let mut client = self.0.client.lock();
        if client.strong_count() > 0 && !client.ptr_eq(&owner) {
            return Err(InvalidSetting("the pool belongs to another client; create one pool for each client".into()));
        }
        *client = owner;
        Ok(())
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("slots", &self.0.size).field("strict", &self.0.is_strict).finish()
    }
}
