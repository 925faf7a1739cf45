//! The calls that take and return the tokens of a rate limit.

use core::slice::from_ref;
use core::time::Duration;

use bytes::Bytes;

use super::Limit;
use super::script::{Lua, ScriptCall, numbers, word};
use crate::key::Key;
use crate::reply::Reply;
use crate::time::Mono;

static TOKENS: Lua = Lua::new(include_str!("scripts/tokens.lua"));
static REFUND: Lua = Lua::new(include_str!("scripts/refund.lua"));

/// How early the first and the second record broker grant a token. The difference absorbs the delay between the calls.
const EARLY: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(100)];
/// A consumer returns for the tokens of this much time at once. Timers have a resolution of about a millisecond.
const STEP: Duration = Duration::from_millis(5);
/// The longest line of consumers. Their places vanish with them, unlike those of snoozed messages.
const LINE: Duration = Duration::from_secs(2);
/// How long a spare token stays usable. A start is thus at most as late as it can be early.
const SPARE_LIFE: Duration = EARLY[0];

/// A rate.
#[derive(Clone, Copy)]
pub(super) struct Tokens {
    per_second: f64,
    is_keyed: bool,
}

/// Spare tokens, which save the round trips of the next starts. Brokers grant them only while the rate is not reached.
#[derive(Default)]
pub(super) struct Stock {
    asked_at: Option<Mono>,
    granted: usize,
    left: usize,
}

/// A record broker's reply.
#[derive(Default)]
pub(super) struct Grant {
    pub(super) tokens: usize,
    pub(super) spare: usize,
    /// The time until the first refused start may get a token.
    pub(super) wait: Duration,
    /// Identifies the grant in a refund.
    pub(super) receipt: Bytes,
}

impl Tokens {
    pub(super) fn new(limit: &Limit) -> Option<Self> {
        Some(Self { per_second: limit.per_second()?, is_keyed: limit.is_keyed() })
    }

    pub(super) fn is_keyed(self) -> bool {
        self.is_keyed
    }

    /// The tokens in `time`, at least one.
    pub(super) fn within(self, time: Duration) -> usize {
        (self.per_second * time.as_secs_f64()).ceil().max(1.0) as usize
    }

    /// The time that `tokens` take.
    pub(super) fn time_of(self, tokens: usize) -> Duration {
        Duration::try_from_secs_f64(tokens as f64 / self.per_second).unwrap_or(Duration::MAX)
    }

    /// How many of `refused` starts get a place in the line.
    pub(super) fn places(self, refused: usize) -> usize {
        if self.is_keyed { refused } else { refused.min(self.within(STEP)) }
    }

    /// The call that asks the first or the second record broker for `wanted` and `spare` tokens.
    pub(super) fn ask(self, key: &Key, wanted: usize, spare: usize, is_second: bool) -> ScriptCall {
        let (early, line) = (EARLY[usize::from(is_second)], if self.is_keyed { Duration::ZERO } else { LINE });
        let places = word(self.places(wanted));
        TOKENS.call(
            from_ref(key),
            [self.interval(), word(wanted), word(early.as_micros()), places, word(line.as_micros()), word(spare)],
        )
    }

    pub(super) fn refund(self, key: &Key, receipt: Bytes, unused: usize) -> ScriptCall {
        REFUND.call(from_ref(key), [receipt, self.interval(), word(unused)])
    }

    fn interval(self) -> Bytes {
        word(1e6 / self.per_second)
    }
}

impl Stock {
    /// Takes `count` tokens if it has that many, and returns when they were asked for.
    pub(super) fn take(&mut self, count: usize, now: Mono) -> Option<Mono> {
        let asked_at = self.usable(now)?;
        self.left = self.left.checked_sub(count)?;
        Some(asked_at)
    }

    /// Empties the stock, and returns how many spare tokens to ask for: more if the last ones did not last, else fewer.
    pub(super) fn reorder(&mut self, now: Mono) -> usize {
        let wanted = if self.usable(now).is_some() { 2 * self.granted + 1 } else { self.granted - self.left };
        *self = Self { asked_at: Some(now), granted: 0, left: 0 };
        wanted
    }

    pub(super) fn fill(&mut self, granted: usize) {
        (self.granted, self.left) = (granted, granted);
    }

    fn usable(&self, now: Mono) -> Option<Mono> {
        self.asked_at.filter(|at| now < *at + SPARE_LIFE)
    }
}

impl Grant {
    pub(super) fn parse(reply: &Reply) -> Option<Self> {
        let &[tokens, wait_us, spare] = &numbers(reply)[..] else { return None };
        let receipt = reply.view().items()?.nth(3)?.slice()?;
        let (tokens, spare) = (usize::try_from(tokens).ok()?, usize::try_from(spare).ok()?);
        Some(Self { tokens, spare, wait: Duration::from_micros(wait_us), receipt })
    }
}
