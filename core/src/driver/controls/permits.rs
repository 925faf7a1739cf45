//! One consumer's permits of a concurrency limit.
//!
//! The record brokers store how many permits each consumer holds. Every call states that number, so a renewal also
//! returns permits and informs a new record broker.

use core::time::Duration;

use super::io::{Io, Tag};
use super::script::{Lua, Response, ScriptCall, numbers, word};
use super::{Limit, Source};
use crate::key::{self, Key};
use crate::sync::Arc;
use crate::time::Mono;

static PERMITS: Lua = Lua::new(include_str!("scripts/permits.lua"));

const LEASE: Duration = Duration::from_secs(15);
/// Handlers are cancelled this long after the last confirmed call was sent, which is before the brokers' lease ends.
const VALID: Duration = Duration::from_secs(14);
const RENEWAL: Duration = Duration::from_secs(1);
/// How long permits are reused while another consumer has none.
const TURN: Duration = Duration::from_secs(1);
/// How long an unused permit is kept for the next message, with and without such a consumer.
const LINGER: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(100)];
/// The range of pauses after a refusal.
const POLL: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(150)];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pressure {
    None,
    /// Another consumer has no permit and wants one.
    Contended,
    /// More permits may be held than the limit allows, after the brokers lost their records or this consumer its lease.
    Exceeded,
}

pub(super) struct Permits {
    key: Key,
    consumer: Arc<str>,
    limit: usize,
    held: usize,
    calls: u64,
    /// A request for more is under way. A renewal would erase its grant on the first broker.
    is_asking: bool,
    pressure: Pressure,
    ask_at: Mono,
    renew_at: Mono,
    granted_at: Mono,
    valid_until: Mono,
    unused_since: Option<Mono>,
}

impl Permits {
    pub(super) fn new(limit: &Limit, source: &Source) -> Option<Self> {
        Some(Self {
            key: key::permits(limit.name()),
            consumer: Arc::clone(&source.consumer),
            limit: limit.permits()? as usize,
            held: 0,
            calls: 0,
            is_asking: false,
            pressure: Pressure::None,
            ask_at: Mono(0),
            renew_at: Mono::NEVER,
            granted_at: Mono(0),
            valid_until: Mono(0),
            unused_since: None,
        })
    }

    pub(super) fn key(&self) -> &Key {
        &self.key
    }

    /// The permits that `used` messages leave for others.
    pub(super) fn spare(&self, used: usize) -> usize {
        if self.pressure == Pressure::Exceeded { 0 } else { self.held.saturating_sub(used) }
    }

    /// How many more messages may try to start: with spare permits, or else by asking for some.
    pub(super) fn room(&self, used: usize, now: Mono) -> usize {
        match self.spare(used) {
            0 if self.ask_at <= now => self.limit.saturating_sub(self.held),
            spare => spare,
        }
    }

    /// The call that asks a record broker for `wanted` more.
    pub(super) fn ask(&mut self, wanted: usize) -> ScriptCall {
        self.is_asking = true;
        self.call(wanted)
    }

    /// Ends a request of which both brokers have granted `granted`. With `is_even`, neither has granted more.
    pub(super) fn on_asked(&mut self, granted: usize, wanted: usize, is_even: bool, io: &mut Io<'_>) {
        let now = io.now.mono;
        self.is_asking = false;
        if granted > 0 {
            (self.held, self.granted_at) = (self.held + granted, now);
            self.renew_at = self.renew_at.min(now + RENEWAL);
        }
        if granted < wanted {
            self.ask_at = now + io.jitter(POLL);
        }
        if !is_even {
            self.renew_at = now;
        }
    }

    /// Applies the reply to any call, and returns the permits that it granted.
    pub(super) fn on_response(&mut self, response: &Response) -> Option<usize> {
        let &[granted, pressure] = &numbers(response.result.as_ref().ok()?)[..] else { return None };
        let pressure = match pressure {
            0 => Pressure::None,
            1 => Pressure::Contended,
            _ => Pressure::Exceeded,
        };
        // Both brokers get a renewal at the same time, and only the first knows of refusals.
        let is_newer = response.sent + VALID > self.valid_until;
        self.pressure = if is_newer { pressure } else { pressure.max(self.pressure) };
        self.valid_until = self.valid_until.max(response.sent + VALID);
        usize::try_from(granted).ok()
    }

    /// Drops the spare permits that must not be reused. Returns `false` if the `used` ones have expired.
    pub(super) fn check(&mut self, used: usize, io: &mut Io<'_>) -> bool {
        let now = io.now.mono;
        let is_valid = self.held == 0 || now < self.valid_until;
        let is_turn_over = match self.pressure {
            _ if !is_valid => true,
            Pressure::None => false,
            Pressure::Contended => self.granted_at + TURN <= now,
            Pressure::Exceeded => true,
        };
        if !is_valid {
            self.pressure = Pressure::Exceeded;
        }
        if is_turn_over && self.held > used && !self.is_asking {
            (self.held, self.renew_at, self.ask_at) = (used, now, now + io.jitter(POLL));
        }
        is_valid
    }

    /// Returns the permits that have been unused for a while, or all unused ones unless `lingers`. Renews the others.
    pub(super) fn flush(&mut self, used: usize, lingers: bool, tag: impl Fn() -> Tag, io: &mut Io<'_>) {
        let now = io.now.mono;
        if io.has_fleet_changed && (self.held > 0 || self.is_asking) {
            self.renew_at = now;
        }
        if self.is_asking {
            return;
        }
        self.unused_since = (self.held > used).then(|| self.unused_since.unwrap_or(now));
        if self.linger_end().is_some_and(|end| end <= now || !lingers) {
            (self.held, self.renew_at, self.unused_since) = (used, now, None);
        }
        if self.renew_at <= now {
            self.renew_at = if self.held > 0 { now + RENEWAL } else { Mono::NEVER };
            for broker in io.brokers.pair(self.key.as_str()) {
                io.send(broker, self.call(0), tag());
            }
        }
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Mono> {
        let expiry = (self.held > 0).then_some(self.valid_until);
        [Some(self.ask_at), Some(self.renew_at), self.linger_end(), expiry].into_iter().flatten()
    }

    fn linger_end(&self) -> Option<Mono> {
        Some(self.unused_since? + LINGER[usize::from(self.pressure == Pressure::None)])
    }

    fn call(&mut self, wanted: usize) -> ScriptCall {
        self.calls += 1;
        let numbers = [self.calls, self.held as u64, wanted as u64, self.limit as u64, LEASE.as_millis() as u64];
        PERMITS.call(core::slice::from_ref(&self.key), [word(&self.consumer)].into_iter().chain(numbers.map(word)))
    }
}
