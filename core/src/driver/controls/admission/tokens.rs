//! A worker's tokens of a rate limit.

use alloc::vec::Vec;
use core::slice::from_ref;
use core::time::Duration;

use bytes::Bytes;

use super::super::script::{numbers, word};
use super::allowance::{Context, Grant, Output};
use crate::command::Command;
use crate::driver::settings::Rate;
use crate::id::BrokerId;
use crate::key::Key;
use crate::reply::Reply;
use crate::script::Lua;
use crate::time::Mono;

/// How early the first and the second record broker grant a token. The difference absorbs the delay between the calls.
const FIRST_EARLY: Duration = Duration::from_millis(50);
const SECOND_EARLY: Duration = Duration::from_millis(100);
/// A worker returns for the tokens of this much time at once. Timers have a resolution of about a millisecond.
const STEP: Duration = Duration::from_millis(5);
/// The longest line of workers, whose places vanish with them.
const LINE: Duration = Duration::from_secs(2);
/// How long a token stays usable unless a message awaits it. A start is thus at most as late as it can be early.
const SPARE_LIFE: Duration = FIRST_EARLY;

pub(super) struct Tokens {
    rate: Rate,
    is_of_tenant: bool,
    left: usize,
    /// The last grant's spare tokens, which save the round trips of the next starts. Brokers grant them only while the
    /// rate is not reached.
    spare: usize,
    asked_at: Option<Mono>,
    ask_at: Mono,
    /// The grants that can still be refunded.
    grants: Vec<(BrokerId, Grant)>,
}

impl Tokens {
    pub(super) fn new(rate: Rate, is_of_tenant: bool) -> Self {
        Self { rate, is_of_tenant, left: 0, spare: 0, asked_at: None, ask_at: Mono(0), grants: Vec::new() }
    }

    pub(super) fn left(&self) -> usize {
        self.left
    }

    pub(super) fn ask_at(&self) -> Mono {
        self.ask_at
    }

    /// Takes a token, and returns when it was asked for.
    pub(super) fn take(&mut self) -> Option<Mono> {
        self.left -= 1;
        self.asked_at
    }

    fn is_fresh(&self, now: Mono) -> bool {
        self.asked_at.is_some_and(|at| now < at + SPARE_LIFE)
    }

    pub(super) fn is_unused(&self, now: Mono) -> bool {
        self.left == 0 && !self.is_fresh(now)
    }

    pub(super) fn refund_at(&self) -> Option<Mono> {
        self.asked_at.filter(|_| self.left > self.spare).map(|at| at + SPARE_LIFE)
    }

    /// Drops the old tokens beyond the `awaited` ones, and refunds those that were not spare.
    pub(super) fn expire(&mut self, awaited: usize, key: &Key, cx: &mut Context<'_>) {
        if self.left <= awaited || self.is_fresh(cx.now) {
            return;
        }
        let unused = self.left - awaited;
        for (broker, grant) in core::mem::take(&mut self.grants).into_iter().filter(|_| unused > self.spare) {
            self.refund(key, (broker, grant.receipt), grant.count.min(unused - self.spare), cx);
        }
        (self.left, self.spare) = (awaited, self.spare.saturating_sub(unused));
    }

    /// More if the last ones did not last, and else as many as were used.
    pub(super) fn spare_to_ask(&self, now: Mono) -> usize {
        if self.is_fresh(now) { 2 * self.spare + 1 } else { self.spare }
    }

    /// Asks the first or a later record broker for `spare` tokens, and for one for a message of each of `queues`.
    pub(super) fn call(&self, key: &Key, queues: &[u64], spare: usize, is_later: bool) -> Command {
        let places = if self.is_of_tenant { 0 } else { self.places(queues.len()) };
        let [early, line] =
            [if is_later { SECOND_EARLY } else { FIRST_EARLY }, LINE].map(|time| word(time.as_micros()));
        let args = [self.interval(), word(queues.len()), early, word(places), line, word(spare)];
        Lua::Tokens.call(from_ref(key), args.into_iter().chain(queues.iter().filter(|_| self.is_of_tenant).map(word)))
    }

    pub(super) fn parse(reply: &Reply) -> Option<Grant> {
        let numbers = numbers(reply);
        let [count, spare, waits_us @ ..] = &numbers[..] else { return None };
        let receipt = reply.view().items()?.nth(numbers.len())?.slice()?;
        let waits = waits_us.iter().copied().map(Duration::from_micros).collect();
        Some(Grant { count: usize::try_from(*count).ok()?, spare: usize::try_from(*spare).ok()?, waits, receipt })
    }

    /// Adds the `least` that all brokers have granted, and refunds the rest.
    pub(super) fn on_granted(
        &mut self,
        least: &Grant,
        mut grants: Vec<(BrokerId, Grant)>,
        asked_at: Mono,
        key: &Key,
        cx: &mut Context<'_>,
    ) {
        for (broker, grant) in grants.extract_if(.., |(_, grant)| grant.count > least.count) {
            self.refund(key, (broker, grant.receipt), grant.count - least.count, cx);
        }
        self.spare = least.spare;
        if least.count > 0 {
            (self.left, self.asked_at, self.grants) = (self.left + least.count + least.spare, Some(asked_at), grants);
        }
    }

    /// Waits for the places of the `refused` messages, which begin at `first`.
    pub(super) fn wait_for(&mut self, refused: usize, first: Mono) {
        self.ask_at = first + self.rate.time_of(self.places(refused) - 1);
    }

    fn places(&self, refused: usize) -> usize {
        refused.min(self.rate.within(STEP))
    }

    fn refund(&self, key: &Key, (broker, receipt): (BrokerId, Bytes), unused: usize, cx: &mut Context<'_>) {
        cx.outputs.push(Output::Call(
            broker,
            Lua::Refund.call(from_ref(key), [receipt, self.interval(), word(unused)]),
            Vec::new(),
        ));
    }

    fn interval(&self) -> Bytes {
        word(1e6 / self.rate.0)
    }
}
