//! All limits of one worker. Subscriptions that use the same [`Bound`] share its [allowances](super::allowance).

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use core::time::Duration;

use smallvec::SmallVec;

use super::super::pair::RecordBrokers;
use super::super::script::Response;
use super::allowance::{Allowance, AllowanceId, CallTag, Context, Shared, Supply};
use super::permits::Permit;
use crate::diagnostic::Diagnostic;
use crate::driver::settings::{Bound, Per};
use crate::name::MessageId;
use crate::time::Mono;

pub(super) type BoundId = u32;

pub(super) struct Limits {
    worker: String,
    bounds: BTreeMap<BoundId, Used>,
    last_id: BoundId,
}

/// A bound that subscriptions use, or still have permits of.
struct Used {
    shared: Shared,
    subscriptions: usize,
    /// By the digest of the tenant. A tenant has one only while it has grants or asks for some.
    allowances: BTreeMap<Option<MessageId>, Allowance>,
}

/// The grants that a message needs.
#[derive(Debug, Default)]
pub(in crate::driver::controls) struct Needs {
    allowances: SmallVec<AllowanceId, 2>,
    /// A hash of its tenant queue, which gets a place in line if the tenant is over a rate.
    queue: u64,
}

/// The grants of a message. Dropping them frees its permits.
#[derive(Debug, Default)]
pub(in crate::driver::controls) struct Grants {
    permits: SmallVec<Permit, 2>,
    tokens_at: Option<Mono>,
}

impl Grants {
    /// When its last token was asked for.
    pub(in crate::driver::controls) fn tokens_at(&self) -> Option<Mono> {
        self.tokens_at
    }

    pub(in crate::driver::controls) fn has_permit_of(&self, allowance: AllowanceId) -> bool {
        self.permits.iter().any(|permit| permit.allowance() == allowance)
    }

    pub(in crate::driver::controls) fn has_tenant_permit(&self) -> bool {
        self.permits.iter().any(|permit| permit.allowance().tenant.is_some())
    }
}

pub(super) enum Check {
    Granted(Grants),
    /// A grant is being asked for, and the earlier ones are kept for the message.
    Asked,
    /// The tenant must wait for this time.
    Refused(Duration),
    /// All tenants must wait.
    Closed,
}

/// The state of some bounds, for messages of any tenant.
#[derive(Default)]
pub(super) struct Status {
    pub(super) is_closed: bool,
    pub(super) is_reached: bool,
    /// Since the last decision.
    pub(super) was_refused: bool,
    pub(super) is_slow: bool,
}

impl Limits {
    pub(super) fn new(worker: &str) -> Self {
        Self { worker: worker.into(), bounds: BTreeMap::new(), last_id: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bounds.is_empty()
    }

    pub(super) fn join(&mut self, bound: Bound) -> BoundId {
        if let Some((id, used)) = self.bounds.iter_mut().find(|(_, used)| *used.shared.bound() == bound) {
            used.subscriptions += 1;
            return *id;
        }
        self.last_id += 1;
        let shared = Shared::new(bound, format!("{}.{}", self.worker, self.last_id));
        self.bounds.insert(self.last_id, Used { shared, subscriptions: 1, allowances: BTreeMap::new() });
        self.last_id
    }

    pub(super) fn leave(&mut self, bound: BoundId) {
        self.bounds.get_mut(&bound).into_iter().for_each(|used| used.subscriptions -= 1);
    }

    pub(super) fn needs<'a>(&self, bounds: &[BoundId], queue: u64, value: impl Fn(&Per) -> &'a [u8]) -> Needs {
        let tenant = |bound| Some(MessageId::of(value(self.bounds.get(bound)?.shared.bound().per.as_ref()?)));
        Needs { allowances: bounds.iter().map(|id| AllowanceId { bound: *id, tenant: tenant(id) }).collect(), queue }
    }

    pub(super) fn fault(&self, bound: BoundId) -> Option<&Diagnostic> {
        self.bounds.get(&bound)?.shared.fault()
    }

    pub(super) fn on_response(&mut self, tag: CallTag, response: &Response, cx: &mut Context<'_>) {
        if let Some(used) = self.bounds.get_mut(&tag.allowance.bound)
            && let Some(allowance) = used.allowances.get_mut(&tag.allowance.tenant)
        {
            allowance.on_response(tag, response, &mut used.shared, cx);
        }
    }

    pub(super) fn expire(&mut self, cx: &mut Context<'_>) {
        for Used { shared, allowances, .. } in self.bounds.values_mut() {
            allowances.values_mut().for_each(|allowance| allowance.expire(shared, cx));
        }
    }

    /// Takes the grants of a message if the worker has them all, and otherwise plans to ask for the first that is missing.
    pub(super) fn check(&mut self, needs: &Needs, cx: &Context<'_>) -> Check {
        let (mut missing, mut is_closed) = (None, false);
        for (at, id) in needs.allowances.iter().enumerate() {
            match self.allowance(*id, cx).map_or(Supply::Closed, |of| of.supply(needs.queue, cx.now)) {
                Supply::Ready => {}
                Supply::Unknown => missing = missing.or(Some(at)),
                Supply::Refused(wait) => return Check::Refused(wait),
                Supply::Reached | Supply::Closed => is_closed = true,
            }
        }
        if is_closed {
            return Check::Closed;
        }
        let mut grants = Grants::default();
        for (at, id) in needs.allowances.iter().enumerate() {
            let Some(allowance) = self.allowance(*id, cx) else { continue };
            match missing {
                None => allowance.take(&mut grants.permits, &mut grants.tokens_at),
                Some(missing) if at < missing => allowance.reserve(),
                Some(_) => {
                    allowance.want(needs.queue);
                    return Check::Asked;
                }
            }
        }
        Check::Granted(grants)
    }

    /// `None` while the bound cannot be checked.
    fn allowance(&mut self, id: AllowanceId, cx: &Context<'_>) -> Option<&mut Allowance> {
        let used = self.bounds.get_mut(&id.bound).filter(|used| used.shared.is_open(cx.brokers, cx.now))?;
        Some(used.allowances.entry(id.tenant).or_insert_with(|| Allowance::new(id, &used.shared, cx)))
    }

    pub(super) fn status(&self, bounds: &[BoundId], brokers: &RecordBrokers, now: Mono) -> Status {
        let mut status = Status::default();
        for used in bounds.iter().filter_map(|id| self.bounds.get(id)) {
            let total = used.allowances.get(&None);
            let supply = total.map(|total| total.supply(0, now));
            status.is_reached |= supply == Some(Supply::Reached);
            status.was_refused |= total.is_some_and(Allowance::was_refused);
            status.is_slow |= used.allowances.values().any(|allowance| allowance.is_slow(now));
            status.is_closed |=
                matches!(supply, Some(Supply::Reached | Supply::Closed)) || !used.shared.is_open(brokers, now);
        }
        status
    }

    /// Ends a decision: returns and renews grants, and asks for the missing ones.
    pub(super) fn flush(&mut self, cx: &mut Context<'_>) {
        self.bounds.retain(|_, Used { shared, subscriptions, allowances }| {
            allowances.retain(|tenant, allowance| {
                allowance.flush(*subscriptions > 0, shared, cx);
                (tenant.is_none() && *subscriptions > 0) || !allowance.is_unused(cx.now)
            });
            shared.flush(cx);
            *subscriptions > 0 || !allowances.is_empty()
        });
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Mono> {
        let allowances = self.bounds.values().flat_map(|used| used.allowances.values());
        allowances.flat_map(Allowance::deadlines).chain(self.bounds.values().map(|used| used.shared.opens_at()))
    }
}

/// The pause after a record broker has become unavailable, or after all have replied with errors.
pub(in crate::driver::controls) fn retry_pause(is_refused: bool) -> Duration {
    if is_refused { Duration::from_secs(1) } else { Duration::from_millis(50) }
}
