//! When a store was created, and when it therefore gets its keys.
//!
//! `check_scripts.lua` writes the server's time into a new store id. Every client derives the same *switch* from it: the moment at
//! which producers move the store's share of the keys there. An ordered group then knows that a key's messages on older stores were
//! all stored before that moment.
//!
//! The switch is 10 s after the birth, so that every producer has found the store by then. In a fleet that is younger than that, the
//! delay is only the fleet's age, and brokers that start together have their keys at once.

use core::time::Duration;

use crate::config::Config;
use crate::time::Mono;

/// The part of a store id that follows its birth time. Older releases write random digits there.
const MARKER: &str = "-8f10-8a7a-";
/// How long every producer may take to find a new store.
const NOTICE_MS: i64 = 10_000;
/// How long a send may take to be stored.
const TRANSIT_MS: i64 = 2_000;

// Clients compare births by their own estimates of the servers' clocks. The next four limits differ by more than the error of an
// estimate, so that no client counts on a difference that another does not see.

/// An ordered group waits for the stores that are older by more than this.
const OLDER_MS: i64 = 300;
/// A drain assumes that stores switch together if their switches are this close.
#[cfg(feature = "std")]
pub(crate) const TOGETHER_MS: i64 = 500;
/// A store has its keys at once if the oldest store is at most this much older.
const FOUNDER_MS: i64 = 700;
/// Producers hold the messages of moving keys for this long before the switch. All of them have then stopped using the old store
/// before any uses the new one, and no key visits the first of two stores that join together.
const PAUSE_MS: i64 = 1_000;

/// The time at which a store got its id, in milliseconds on the caller's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Birth(i64);

impl Birth {
    /// The birth of a store whose id has no time. It is older than all others.
    pub(crate) const UNKNOWN: Self = Self(i64::MIN);

    /// The birth of `store`, whose server's clock is `offset_ms` ahead of the caller's. It is unknown if that clock was set back
    /// past it.
    pub(crate) fn of(store: &str, offset_ms: i64, now_ms: i64) -> Self {
        let ms = stored_ms(store).map(|ms| ms.saturating_sub(offset_ms));
        ms.filter(|ms| *ms <= now_ms.saturating_add(PAUSE_MS)).map_or(Self::UNKNOWN, Self)
    }

    /// Whether keys may have moved from the store of `other` to this one.
    pub(crate) fn is_after(self, other: Self) -> bool {
        self.0.saturating_sub(other.0) > OLDER_MS
    }

    /// When producers begin to use the store for its keys, given the fleet's `oldest` store. `i64::MIN` means from the start.
    pub(crate) fn switch_ms(self, oldest: Self) -> i64 {
        let delay_ms = self.delay_ms(oldest);
        if delay_ms > FOUNDER_MS { self.0.saturating_add(delay_ms) } else { i64::MIN }
    }

    /// When producers stop using other stores for those keys.
    pub(crate) fn pause_ms(self, oldest: Self) -> i64 {
        self.switch_ms(oldest).saturating_sub(PAUSE_MS)
    }

    /// The time by which all messages that were sent before the switch have been stored.
    pub(crate) fn cutoff_ms(self, oldest: Self) -> i64 {
        let delay_ms = self.delay_ms(oldest);
        self.0.saturating_add(delay_ms + delay_ms.min(TRANSIT_MS))
    }

    /// Until when a producer that finds the store is not late, even in a new fleet.
    pub(crate) fn deadline_ms(self, oldest: Self) -> i64 {
        self.0.saturating_add(self.delay_ms(oldest).max(TRANSIT_MS))
    }

    fn delay_ms(self, oldest: Self) -> i64 {
        self.0.saturating_sub(oldest.0).clamp(0, NOTICE_MS)
    }
}

/// How long a new client needs to hear every broker, at the default announcement interval of one second.
pub(crate) const DISCOVERY: Duration = Duration::from_millis(1_200);

/// When a client that started at `start` has heard of every broker.
pub(crate) fn discovered_at(config: &Config, start: Mono) -> Mono {
    if config.discovery.is_some() { start + DISCOVERY } else { start }
}

/// A time of the monotonic clock in milliseconds.
pub(crate) fn millis(at: Mono) -> i64 {
    i64::try_from(at.0 / 1_000).unwrap_or(i64::MAX)
}

/// The inverse of [`millis`]. Times before the clock's origin become the origin.
pub(crate) fn instant(ms: i64) -> Mono {
    Mono(u64::try_from(ms).unwrap_or(0).saturating_mul(1_000))
}

fn stored_ms(store: &str) -> Option<i64> {
    let (high, low) = store.split_once(MARKER)?.0.split_once('-')?;
    Some(i64::from(u32::from_str_radix(high, 16).ok()?) << 16 | i64::from(u16::from_str_radix(low, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: &str = "00000001-0002-8f10-8a7a-0123456789ab";

    #[test]
    fn the_birth_is_read_from_the_id_and_converted_to_the_local_clock() {
        assert_eq!(Birth::of(STORE, 60_000, 10_000), Birth(5_538));
        assert_eq!(Birth::of(STORE, 0, 60_000), Birth::UNKNOWN, "the server's clock was set back");
        for other in ["", "00000001-0002-4f10-8a7a-0123456789ab", "x-y-8f10-8a7a-", "-8f10-8a7a-"] {
            assert_eq!(Birth::of(other, 0, i64::MAX), Birth::UNKNOWN, "{other}");
        }
    }

    #[test]
    fn the_delay_of_the_switch_is_the_age_of_the_fleet_up_to_ten_seconds() {
        let times = |oldest| (Birth(100_000).switch_ms(oldest), Birth(100_000).cutoff_ms(oldest));
        assert_eq!(times(Birth::UNKNOWN), (110_000, 112_000));
        assert_eq!(times(Birth(96_000)), (104_000, 106_000));
        assert_eq!(times(Birth(99_900)), (i64::MIN, 100_200));
        assert_eq!(Birth::UNKNOWN.switch_ms(Birth::UNKNOWN), i64::MIN);
    }
}
