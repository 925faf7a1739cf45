//! Job controls: shared limits, fairness, pools, tracking and recurring jobs. They need no coordinator.
//!
//! A subscription that uses a control gets a [gate](gate) in the driver, between the engine's deliveries and the
//! application's queue, and one [`admission`] opens all gates. Others bypass this module. [`recur`] runs in the
//! application's task.

mod admission;
mod admitted;
mod checks;
mod final_records;
mod gate;
mod gates;
mod io;
mod limit;
mod missing_tenant;
mod pair;
mod pool;
mod presence;
mod recur;
mod schedule;
mod screen;
mod script;
mod signals;
mod tracking;
mod views;
mod waiting;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

pub(crate) use admitted::Note;
pub(in crate::driver) use gates::Gates;
pub(crate) use gates::Request;
use limit::Bound;
pub use limit::Limit;
pub(in crate::driver) use limit::Per;
pub(in crate::driver) use pair::DISCOVERY;
pub(crate) use pair::Pair;
pub use pool::Pool;
pub(in crate::driver) use presence::Registration;
pub use recur::{Recurring, RecurringRun};
pub use schedule::Schedule;
pub(crate) use script::Fault;
pub(in crate::driver) use script::word;
use signals::Signals;
pub(in crate::driver) use tracking::{MAX_TEXT, cancelled_positions, find_cancelled};

use super::message::Mailbox;
use crate::diagnostic::Diagnostic;
use crate::id::SubId;
use crate::machine::consumer::Tenancy;
use crate::name::MessageId;
use crate::op::Sub;
use crate::output::Delivery;
use crate::sync::Arc;
use crate::topic::run::{Run, is_reusable};

/// The range of the time for which records are kept.
const TRACKING: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(366 * 86_400)];
/// A consumer takes the messages for this much time of a tenant's rate at once.
const BURST: Duration = Duration::from_millis(50);

/// The error of an invalid [`Limit`], [`Pool`] or [`Schedule`]. Its text names the value and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidSetting(String);

impl InvalidSetting {
    pub(in crate::driver) fn new(text: &str) -> Self {
        Self(text.into())
    }
}

impl fmt::Display for InvalidSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl core::error::Error for InvalidSetting {}

/// The controls that a [`Group`](super::Group) asks for.
#[derive(Clone, Debug, Default)]
pub(in crate::driver) struct Settings {
    limits: Vec<Limit>,
    fair: Option<Per>,
    pool: Option<(Pool, u32)>,
    track: Option<Duration>,
}

impl Settings {
    pub(in crate::driver) fn add_limit(&mut self, limit: Limit) -> Result<(), InvalidSetting> {
        limit.check()?;
        if self.limits.iter().any(|other| other.name() == limit.name()) {
            return Err(InvalidSetting(format!("the group already has the limit {}; use another name", limit.name())));
        }
        self.limits.push(limit);
        // Consumers that take permits in different orders could block one another.
        self.limits.sort_by(|a, b| a.name().cmp(b.name()));
        Ok(())
    }

    pub(in crate::driver) fn set_fair(&mut self, per: Per) {
        self.fair = Some(per);
    }

    /// The numbers of all limits, in the order in which a message needs their grants.
    fn bounds(&self) -> Vec<Bound> {
        let mut bounds: Vec<Bound> = self.limits.iter().flat_map(Limit::bounds).collect();
        bounds.sort_by_key(Bound::rank);
        bounds
    }

    /// The tenant queues, if the controls need any. With `has_one_queue`, a partition's tenants all wait together.
    fn tenancy(&self, has_one_queue: bool) -> Option<Tenancy> {
        let limits = || self.limits.iter().filter(|limit| limit.per().is_some());
        let of_limits = limits().filter_map(Limit::per).filter(|_| self.fair.is_none());
        let parts: BTreeSet<&Per> = self.fair.iter().chain(of_limits).collect();
        let fields = parts.iter().filter(|_| !has_one_queue).map(|per| per.field()).collect();
        let numbers = limits().map(|limit| format!("{} {};", limit.name(), limit.describe())).collect();
        let bounds = self.bounds().into_iter().filter(|of| of.per.as_ref().is_some_and(|per| parts.contains(per)));
        let burst = bounds.filter_map(|bound| u32::try_from(bound.within(BURST)).ok()).min();
        (!parts.is_empty()).then(|| Tenancy::new(fields, numbers, burst.unwrap_or(u32::MAX)))
    }

    pub(in crate::driver) fn join(
        &mut self,
        pool: &Pool,
        weight: u32,
        inbox: &Arc<Mailbox>,
    ) -> Result<(), InvalidSetting> {
        if weight == 0 {
            return Err(InvalidSetting("invalid weight 0: use at least 1".into()));
        }
        pool.bind(inbox)?;
        self.pool = Some((pool.clone(), weight));
        Ok(())
    }

    pub(in crate::driver) fn track(&mut self, keep: Duration) {
        self.track = Some(keep.clamp(TRACKING[0], TRACKING[1]));
    }

    pub(in crate::driver) fn pool(&self) -> Option<&Pool> {
        self.pool.as_ref().map(|(pool, _)| pool)
    }

    /// Whether messages may have to wait for longer than a round trip.
    fn may_hold(&self) -> bool {
        !self.limits.is_empty() || self.pool.is_some()
    }

    /// The controls of a new subscription, if it has any.
    pub(in crate::driver) fn open(&self) -> Option<Controlled> {
        let is_used = self.may_hold() || self.track.is_some() || self.fair.is_some();
        is_used.then(|| Controlled { settings: Arc::new(self.clone()), signals: Arc::new(Signals::new()) })
    }
}

/// The controls of one subscription, which its handles share with its gate.
#[derive(Clone, Debug)]
pub(crate) struct Controlled {
    settings: Arc<Settings>,
    signals: Arc<Signals>,
}

impl Controlled {
    pub(in crate::driver) fn signals(&self) -> &Signals {
        &self.signals
    }

    pub(in crate::driver) fn is_tracked(&self) -> bool {
        self.settings.track.is_some()
    }
}

/// The fixed facts of a subscription that has a gate.
struct Source {
    sub: SubId,
    spec: Sub,
    consumer: Arc<str>,
    tenancy: Option<Tenancy>,
    settings: Arc<Settings>,
    signals: Arc<Signals>,
}

impl Source {
    fn topic(&self) -> &str {
        self.spec.topic.name()
    }

    fn group(&self) -> &str {
        &self.spec.group
    }

    /// The id and the run of a message's record. Another program's entry may have no id.
    fn tracked(&self, delivery: &Delivery) -> Option<(MessageId, Run)> {
        let id = self.settings.track.and_then(|_| MessageId::parse(delivery.id()))?;
        let is_first = !delivery.retry && (!is_reusable(id) || delivery.batch.is_foreign(delivery.index as usize));
        Some((
            id,
            if is_first { Run::FIRST } else { Run::of(|name| delivery.field(name.as_bytes()), delivery.entry()) },
        ))
    }

    fn cancelled(&self, id: MessageId, effect: &str) -> Diagnostic {
        let (topic, group) = (self.topic(), self.group());
        Diagnostic::warning("job_cancelled", format!("job {id} of {topic} was cancelled: in group {group}, {effect}"))
    }
}
