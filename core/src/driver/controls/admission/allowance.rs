//! A worker's grants of one [`Bound`], for all messages or for one tenant, and its request for more.
//!
//! A request goes to the [record brokers](super::super::pair) of the key in order, and gets the least that any grants.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use bytes::Bytes;

use super::super::pair::RecordBrokers;
use super::super::script::Response;
use super::limits::{BoundId, retry_pause};
use super::permits::{Permit, Permits};
use super::tokens::Tokens;
use crate::command::Command;
use crate::diagnostic::Diagnostic;
use crate::driver::message::{Fault, Pair};
use crate::driver::settings::{Bound, Measure};
use crate::id::BrokerId;
use crate::key::{self, Key};
use crate::mutant::Mutant;
use crate::name::MessageId;
use crate::rng::Rng;
use crate::script::Lua;
use crate::time::Mono;

/// A request that takes longer counts as a wait.
const SLOW: Duration = Duration::from_millis(100);
/// The shortest wait of a tenant, so that a high rate is served in batches.
const LEAST_WAIT: Duration = Duration::from_millis(20);
/// The most tenants in one script for permits.
const BATCH: usize = 64;

/// The inputs and the outputs of one step of the admission.
pub(in crate::driver::controls) struct Context<'a> {
    pub(in crate::driver::controls) now: Mono,
    pub(in crate::driver::controls) brokers: &'a RecordBrokers,
    /// Whether a key's record brokers may have changed since the last decision.
    pub(in crate::driver::controls) have_brokers_changed: bool,
    pub(in crate::driver::controls) rng: &'a mut Rng,
    pub(in crate::driver::controls) mutant: Option<Mutant>,
    pub(in crate::driver::controls) outputs: &'a mut Vec<Output>,
}

pub(in crate::driver::controls) enum Output {
    /// A script, with a tag for each call in it whose reply is needed.
    Call(BrokerId, Command, Vec<CallTag>),
    Warning(Diagnostic),
    /// The messages that have permits of this allowance and limit must stop.
    PermitsLost(AllowanceId, String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::driver::controls) struct AllowanceId {
    pub(super) bound: BoundId,
    pub(super) tenant: Option<MessageId>,
}

#[derive(Clone, Copy)]
pub(in crate::driver::controls) struct CallTag {
    pub(super) allowance: AllowanceId,
    number: u64,
    /// The call's position in its script.
    position: usize,
}

/// What the allowances of one bound have in common.
pub(super) struct Shared {
    bound: Bound,
    /// The worker's name in the records of permits.
    holder: String,
    calls: u64,
    /// The calls for permits since the last decision.
    unsent: BTreeMap<BrokerId, Vec<(CallTag, Key, Vec<Bytes>)>>,
    opens_at: Mono,
    fault: Option<Diagnostic>,
}

impl Shared {
    pub(super) fn new(bound: Bound, holder: String) -> Self {
        Self { bound, holder, calls: 0, unsent: BTreeMap::new(), opens_at: Mono(0), fault: None }
    }

    pub(super) fn bound(&self) -> &Bound {
        &self.bound
    }

    pub(super) fn fault(&self) -> Option<&Diagnostic> {
        self.fault.as_ref()
    }

    pub(super) fn opens_at(&self) -> Mono {
        self.opens_at
    }

    pub(super) fn is_open(&self, brokers: &RecordBrokers, now: Mono) -> bool {
        self.opens_at <= now && brokers.may_grant(now)
    }

    /// Ends a decision. The calls of all tenants to one broker share a script.
    pub(super) fn flush(&mut self, cx: &mut Context<'_>) {
        for (broker, all) in mem::take(&mut self.unsent) {
            for calls in all.chunks(BATCH) {
                let keys: Vec<Key> = calls.iter().map(|(_, key, _)| key.clone()).collect();
                let arguments = calls.iter().flat_map(|(.., arguments)| arguments.iter().cloned());
                let tags = calls.iter().enumerate().map(|(position, (tag, ..))| CallTag { position, ..*tag });
                cx.outputs.push(Output::Call(broker, Lua::Permits.call(&keys, arguments), tags.collect()));
            }
        }
    }

    fn next_tag(&mut self, allowance: AllowanceId) -> CallTag {
        self.calls += 1;
        CallTag { allowance, number: self.calls, position: 0 }
    }

    fn queue_call(&mut self, broker: BrokerId, tag: CallTag, key: &Key, permits: &Permits, queues: &[u64]) {
        let arguments = permits.arguments(&self.holder, tag.number, queues);
        self.unsent.entry(broker).or_default().push((tag, key.clone(), arguments));
    }
}

/// Whether one more message can get a grant.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Supply {
    Ready,
    /// The brokers must be asked.
    Unknown,
    /// The tenant is over its limit for this time.
    Refused(Duration),
    /// The limit for all messages is reached.
    Reached,
    /// The brokers cannot be asked for more now.
    Closed,
}

/// A record broker's reply.
#[derive(Clone, Default)]
pub(super) struct Grant {
    pub(super) count: usize,
    /// Tokens beyond those that were wanted.
    pub(super) spare: usize,
    /// When each refused message should ask again. The last time also applies to further ones.
    pub(super) waits: Vec<Duration>,
    /// Identifies tokens in a refund.
    pub(super) receipt: Bytes,
}

pub(super) struct Allowance {
    id: AllowanceId,
    key: Key,
    stock: Stock,
    request: Option<Request>,
    /// The grants that this decision keeps for messages that lack another.
    reserved: usize,
    /// The queues of the messages that lack this one.
    wanted: Vec<u64>,
    /// The queues of the messages that were refused since the last decision, and their waits.
    refused: Vec<(u64, Duration)>,
}

enum Stock {
    Permits(Permits),
    Tokens(Tokens),
}

struct Request {
    began: Mono,
    queues: Vec<u64>,
    brokers: Pair,
    asked: usize,
    /// The number of the call that awaits its reply.
    call: u64,
    /// The least that a broker has granted so far.
    least: Grant,
    grants: Vec<(BrokerId, Grant)>,
    is_interrupted: bool,
}

impl Allowance {
    pub(super) fn new(id: AllowanceId, Shared { bound, holder, .. }: &Shared, cx: &Context<'_>) -> Self {
        let is_local = id.tenant.is_some() && cx.mutant == Some(Mutant::TenantPermitsLocal);
        let (key, stock) = match bound.measure {
            Measure::Running(most) => {
                let name = if is_local { holder } else { &bound.name };
                (key::permits(name, id.tenant), Stock::Permits(Permits::new(id, most as usize)))
            }
            Measure::Rate(rate) => {
                (key::tokens(&bound.name, id.tenant), Stock::Tokens(Tokens::new(rate, id.tenant.is_some())))
            }
        };
        Self { id, key, stock, request: None, reserved: 0, wanted: Vec::new(), refused: Vec::new() }
    }

    /// Begins a decision, by dropping the grants that must not be used any more.
    pub(super) fn expire(&mut self, shared: &Shared, cx: &mut Context<'_>) {
        match &mut self.stock {
            Stock::Permits(permits) => {
                if !permits.check(self.reserved, self.request.is_some(), cx) {
                    cx.outputs.push(Output::PermitsLost(self.id, shared.bound.name.clone()));
                }
            }
            Stock::Tokens(tokens) => tokens.expire(self.reserved + self.wanted.len(), &self.key, cx),
        }
        self.reserved = 0;
        self.wanted.clear();
    }

    pub(super) fn supply(&self, queue: u64, now: Mono) -> Supply {
        let (left, ask_at, most) = match &self.stock {
            Stock::Permits(permits) => (permits.spare(), permits.ask_at(), permits.obtainable()),
            Stock::Tokens(tokens) => (tokens.left(), tokens.ask_at(), usize::MAX),
        };
        if left > self.reserved {
            return Supply::Ready;
        }
        if self.id.tenant.is_some() {
            let wait = self.refused.iter().find(|(of, _)| *of == queue).map(|(_, wait)| *wait);
            let wait = wait.or_else(|| (now < ask_at).then(|| ask_at.since(now)));
            return wait.map_or(Supply::Unknown, |wait| Supply::Refused(wait.max(LEAST_WAIT)));
        }
        // More messages would keep a pool's slots from the members that do not need a frozen broker.
        let most = self.request.as_ref().filter(|_| self.is_slow(now)).map_or(most, |request| request.queues.len());
        match most {
            _ if now < ask_at => Supply::Reached,
            0 => Supply::Reached,
            _ if self.wanted.len() >= most => Supply::Closed,
            _ => Supply::Unknown,
        }
    }

    pub(super) fn take(&mut self, held: &mut impl Extend<Permit>, tokens_at: &mut Option<Mono>) {
        match &mut self.stock {
            Stock::Permits(permits) => held.extend([permits.take()]),
            Stock::Tokens(tokens) => *tokens_at = tokens.take().max(*tokens_at),
        }
    }

    pub(super) fn reserve(&mut self) {
        self.reserved += 1;
    }

    pub(super) fn want(&mut self, queue: u64) {
        self.wanted.push(queue);
    }

    pub(super) fn was_refused(&self) -> bool {
        !self.refused.is_empty()
    }

    pub(super) fn is_slow(&self, now: Mono) -> bool {
        self.request.as_ref().is_some_and(|request| request.began + SLOW <= now)
    }

    pub(super) fn is_unused(&self, now: Mono) -> bool {
        let is_empty = match &self.stock {
            Stock::Permits(permits) => permits.is_unused(now),
            Stock::Tokens(tokens) => tokens.is_unused(now),
        };
        is_empty && self.request.is_none()
    }

    /// Ends a decision. Unless a subscription `is_active`, no grants are kept or awaited.
    pub(super) fn flush(&mut self, is_active: bool, shared: &mut Shared, cx: &mut Context<'_>) {
        self.refused.clear();
        let is_abandoned = self.request.take_if(|_| !is_active).is_some();
        match &mut self.stock {
            Stock::Tokens(tokens) => tokens.expire(self.reserved, &self.key, cx),
            Stock::Permits(permits) => {
                if is_abandoned || (cx.have_brokers_changed && (self.request.is_some() || permits.has_any())) {
                    permits.renew_now(cx.now);
                }
                // A renewal would erase the grant of a request's first broker.
                if self.request.is_none() && permits.flush(self.reserved, is_active, cx.now) {
                    for broker in cx.brokers.of_limit(self.key.as_str()) {
                        let tag = shared.next_tag(self.id);
                        shared.queue_call(broker, tag, &self.key, permits, &[]);
                    }
                }
            }
        }
        if self.request.is_none() && !self.wanted.is_empty() {
            let (name, queues) = (self.key.as_str(), self.wanted.clone());
            let brokers = if cx.brokers.has_record(name, cx.now) { cx.brokers.of_limit(name) } else { Pair::new() };
            let spare = if let Stock::Tokens(tokens) = &self.stock { tokens.spare_to_ask(cx.now) } else { 0 };
            let (least, grants) = (Grant { count: queues.len(), spare, ..Grant::default() }, Vec::new());
            let request =
                Request { began: cx.now, queues, brokers, asked: 0, call: 0, least, grants, is_interrupted: false };
            self.proceed(request, cx.now, shared, cx);
        }
    }

    /// Asks the next broker, or ends the request, whose last call was made at `sent`.
    fn proceed(&mut self, mut request: Request, sent: Mono, shared: &mut Shared, cx: &mut Context<'_>) {
        let Grant { count, spare, .. } = request.least;
        let Some(broker) = request.brokers.get(request.asked).filter(|_| count > 0 && !request.is_interrupted) else {
            return self.end(request, sent, shared, cx);
        };
        let tag = shared.next_tag(self.id);
        match &self.stock {
            Stock::Permits(permits) => shared.queue_call(*broker, tag, &self.key, permits, &request.queues[..count]),
            Stock::Tokens(tokens) => {
                let call = tokens.call(&self.key, &request.queues[..count], spare, request.asked > 0);
                cx.outputs.push(Output::Call(*broker, call, [tag].into()));
            }
        }
        (request.asked, request.call) = (request.asked + 1, tag.number);
        self.request = Some(request);
    }

    pub(super) fn on_response(&mut self, tag: CallTag, response: &Response, shared: &mut Shared, cx: &mut Context<'_>) {
        let grant = match &mut self.stock {
            Stock::Permits(permits) => permits.on_response(response, tag.position),
            Stock::Tokens(_) => response.result.as_ref().ok().and_then(Tokens::parse),
        };
        let Some(mut request) = self.request.take_if(|request| request.call == tag.number) else { return };
        match (grant, &response.result) {
            (Some(grant), _) => {
                request.least.spare = grant.spare;
                if grant.count < request.least.count {
                    request.least = grant.clone();
                }
                request.grants.push((response.broker, grant));
                shared.fault = None;
            }
            // The other brokers decide alone.
            (None, Err(Fault::Refused(refused))) => {
                let message = format!("cannot check the limit {}: {}", shared.bound.name, refused.error.text());
                let warning = Diagnostic::warning("limit_failed", message)
                    .with_broker(refused.broker.clone())
                    .with_remedy("messages wait while both brokers of the limit fail; run `flota doctor`");
                shared.fault = request.grants.is_empty().then(|| warning.clone());
                request.least.spare = 0;
                cx.outputs.push(Output::Warning(warning));
            }
            // The record brokers are about to change.
            (None, _) => request.is_interrupted = true,
        }
        self.proceed(request, response.sent, shared, cx);
    }

    fn end(&mut self, request: Request, sent: Mono, shared: &mut Shared, cx: &mut Context<'_>) {
        let Request { queues, mut least, grants, is_interrupted, .. } = request;
        let is_decided = !is_interrupted && !grants.is_empty();
        if is_decided {
            let waits = mem::take(&mut least.waits);
            let wait = |at: usize| waits.get(at).or(waits.last()).copied().unwrap_or_default();
            self.refused = queues[least.count..].iter().enumerate().map(|(at, queue)| (*queue, wait(at))).collect();
        } else {
            least = Grant::default();
            shared.opens_at = cx.now + retry_pause(shared.fault.is_some());
        }
        let wait = self.refused.first().filter(|_| self.id.tenant.is_none()).map(|(_, wait)| *wait);
        match &mut self.stock {
            Stock::Permits(permits) => {
                permits.on_granted(least.count, wait.is_some(), cx);
                if !is_decided || grants.iter().any(|(_, grant)| grant.count > least.count) {
                    permits.renew_now(cx.now);
                }
            }
            Stock::Tokens(tokens) => {
                tokens.on_granted(&least, grants, sent, &self.key, cx);
                wait.into_iter().for_each(|wait| tokens.wait_for(self.refused.len(), cx.now + wait));
            }
        }
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Mono> {
        let of_stock = match &self.stock {
            Stock::Permits(permits) => permits.deadlines(),
            Stock::Tokens(tokens) => [Some(tokens.ask_at()), tokens.refund_at(), None, None],
        };
        of_stock.into_iter().flatten().chain(self.request.as_ref().map(|request| request.began + SLOW))
    }
}
