//! One worker's permits of a concurrency limit.
//!
//! The record brokers store how many permits each worker holds. Every call states that number, so a renewal also
//! returns permits and informs a new record broker.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::super::script::{Response, word};
use super::allowance::{AllowanceId, Context, Grant};
use crate::time::Mono;

const LEASE: Duration = Duration::from_secs(15);
/// Handlers are cancelled this long after the last confirmed call was sent, which is before the brokers' lease ends.
const VALID: Duration = Duration::from_secs(14);
const RENEWAL: Duration = Duration::from_secs(1);
/// How long permits are reused while another worker has none.
const TURN: Duration = Duration::from_secs(1);
/// How long an unused permit is kept for the next message, with and without such a worker.
const CONTENDED_LINGER: Duration = Duration::from_millis(5);
const LINGER: Duration = Duration::from_millis(100);
/// The range of pauses after a refusal.
const MIN_POLL: Duration = Duration::from_millis(50);
const MAX_POLL: Duration = Duration::from_millis(150);

/// A permit that is in use until it is dropped.
#[derive(Debug)]
pub(super) struct Permit(Arc<AllowanceId>);

impl Permit {
    pub(super) fn allowance(&self) -> AllowanceId {
        *self.0
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pressure {
    None,
    /// Another worker has no permit and wants one.
    Contended,
    /// More permits may be held than the limit allows, after the brokers lost their records or this worker its lease.
    Exceeded,
}

pub(super) struct Permits {
    /// Each [`Permit`] is another reference.
    id: Arc<AllowanceId>,
    limit: usize,
    held: usize,
    pressure: Pressure,
    ask_at: Mono,
    renew_at: Mono,
    granted_at: Mono,
    valid_until: Mono,
    unused_since: Option<Mono>,
}

impl Permits {
    pub(super) fn new(id: AllowanceId, limit: usize) -> Self {
        Self {
            id: Arc::new(id),
            limit,
            held: 0,
            pressure: Pressure::None,
            ask_at: Mono(0),
            renew_at: Mono::NEVER,
            granted_at: Mono(0),
            valid_until: Mono(0),
            unused_since: None,
        }
    }

    fn used(&self) -> usize {
        Arc::strong_count(&self.id) - 1
    }

    pub(super) fn spare(&self) -> usize {
        if self.pressure == Pressure::Exceeded { 0 } else { self.held.saturating_sub(self.used()) }
    }

    /// The most permits that the brokers could add.
    pub(super) fn obtainable(&self) -> usize {
        self.limit.saturating_sub(self.held)
    }

    pub(super) fn ask_at(&self) -> Mono {
        self.ask_at
    }

    pub(super) fn has_any(&self) -> bool {
        self.held > 0
    }

    pub(super) fn is_unused(&self, now: Mono) -> bool {
        self.held == 0 && self.renew_at == Mono::NEVER && self.ask_at <= now
    }

    pub(super) fn take(&self) -> Permit {
        Permit(Arc::clone(&self.id))
    }

    pub(super) fn renew_now(&mut self, now: Mono) {
        self.renew_at = now;
    }

    /// Adds the permits that all record brokers have granted. With `pauses`, the worker asks for no more for a while.
    pub(super) fn on_granted(&mut self, granted: usize, pauses: bool, cx: &mut Context<'_>) {
        if granted > 0 {
            (self.held, self.granted_at) = (self.held + granted, cx.now);
            self.renew_at = self.renew_at.min(cx.now + RENEWAL);
        }
        if pauses {
            self.ask_at = cx.now + cx.rng.duration(MIN_POLL, MAX_POLL);
        }
    }

    /// Applies the reply to any call, which has this `position` in its script.
    pub(super) fn on_response(&mut self, response: &Response, position: usize) -> Option<Grant> {
        let mut numbers = response.result.as_ref().ok()?.view().items()?.skip(3 * position);
        let mut next = || u64::try_from(numbers.next()?.as_int()?).ok();
        let (granted, pressure, wait_ms) = (next()?, next()?, next()?);
        let pressure = match pressure {
            0 => Pressure::None,
            1 => Pressure::Contended,
            _ => Pressure::Exceeded,
        };
        // All brokers get a renewal at the same time, and only the first knows of refusals.
        let is_newer = response.sent + VALID > self.valid_until;
        self.pressure = if is_newer { pressure } else { pressure.max(self.pressure) };
        self.valid_until = self.valid_until.max(response.sent + VALID);
        let waits = [Duration::from_millis(wait_ms)].into();
        Some(Grant { count: usize::try_from(granted).ok()?, waits, ..Grant::default() })
    }

    /// Drops the spare permits that must not be reused, unless they are `reserved`. Returns `false` if all have expired.
    pub(super) fn check(&mut self, reserved: usize, is_asking: bool, cx: &mut Context<'_>) -> bool {
        let is_valid = self.held == 0 || cx.now < self.valid_until;
        if !is_valid {
            self.pressure = Pressure::Exceeded;
        }
        let kept = match self.pressure {
            Pressure::Contended if self.granted_at + TURN <= cx.now => self.used() + reserved,
            Pressure::None | Pressure::Contended => self.held,
            Pressure::Exceeded => self.used(),
        };
        if self.held > kept && !is_asking {
            (self.held, self.renew_at, self.ask_at) = (kept, cx.now, cx.now + cx.rng.duration(MIN_POLL, MAX_POLL));
        }
        is_valid
    }

    /// Gives up the permits that are neither used nor `reserved`, after a while if the worker `is_active`. A tenant's next
    /// message may go to any worker, so its permits never stay. Returns whether a renewal is due.
    pub(super) fn flush(&mut self, reserved: usize, is_active: bool, now: Mono) -> bool {
        let (needed, lingers) = (self.used() + reserved, is_active && self.id.tenant.is_none());
        self.unused_since = (self.held > needed).then(|| self.unused_since.unwrap_or(now));
        if self.linger_end().is_some_and(|end| end <= now || !lingers) {
            (self.held, self.renew_at, self.unused_since) = (needed, now, None);
        }
        let is_due = self.renew_at <= now;
        if is_due {
            self.renew_at = if self.held > 0 { now + RENEWAL } else { Mono::NEVER };
        }
        is_due
    }

    pub(super) fn deadlines(&self) -> [Option<Mono>; 4] {
        [Some(self.ask_at), Some(self.renew_at), self.linger_end(), (self.held > 0).then_some(self.valid_until)]
    }

    fn linger_end(&self) -> Option<Mono> {
        Some(self.unused_since? + if self.pressure == Pressure::None { LINGER } else { CONTENDED_LINGER })
    }

    /// The arguments of the call with this `number`, which states the held permits and asks for one more for each of `queues`.
    pub(super) fn arguments(&self, holder: &str, number: u64, queues: &[u64]) -> Vec<Bytes> {
        let numbers = [number, self.held as u64, queues.len() as u64, self.limit as u64, LEASE.as_millis() as u64];
        let queue = self.id.tenant.and(queues.first()).map(word).unwrap_or_default();
        [word(holder)].into_iter().chain(numbers.map(word)).chain([queue]).collect()
    }
}
