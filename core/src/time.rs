//! Time as an input to the engine.
//!
//! The engine has no clock, so the caller passes [`Now`] with every input. The types are plain integers with saturating
//! arithmetic, which makes runs replayable.
//!
//! [`Mono`] decides all deadlines. Read it from a clock that keeps running while the machine is suspended
//! (`CLOCK_BOOTTIME` on Linux), so that a lease held across a suspend is seen as expired. [`Wall`] is used only for
//! timestamps, for the per-minute request lists and for the age of signed announcements.

use core::ops::{Add, Sub};
use core::time::Duration;

/// A reading of the process's monotonic clock, in microseconds since an arbitrary origin.
///
/// Arithmetic saturates, so a deadline that would overflow becomes [`Mono::NEVER`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mono(pub u64);

impl Mono {
    /// A deadline that is never reached.
    pub const NEVER: Self = Self(u64::MAX);

    /// The time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Mono {
    type Output = Self;

    fn add(self, by: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(by.as_micros()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for Mono {
    type Output = Self;

    fn sub(self, by: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(by.as_micros()).unwrap_or(u64::MAX)))
    }
}

/// A reading of the wall clock, in milliseconds since the Unix epoch. It may jump in either direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Wall(pub i64);

impl Wall {
    /// Microseconds since the Unix epoch, or 0 before it.
    pub(crate) fn as_micros(self) -> u64 {
        u64::try_from(self.0).unwrap_or(0).saturating_mul(1000)
    }
}

/// Times before the Unix epoch become 0, and times out of range saturate.
#[cfg(feature = "std")]
#[allow(clippy::disallowed_types, reason = "an argument: no clock is read")]
impl From<std::time::SystemTime> for Wall {
    fn from(time: std::time::SystemTime) -> Self {
        let since = time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Self(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
    }
}

/// The current time on both clocks. Every input to the engine carries one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// The monotonic time, which decides deadlines.
    pub mono: Mono,
    /// The wall-clock time, which is used for timestamps and request list names.
    pub wall: Wall,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates_at_both_ends() {
        assert_eq!(Mono(5) + Duration::MAX, Mono::NEVER);
        assert_eq!(Mono(5) - Duration::from_secs(1), Mono(0));
        assert_eq!(Mono(5).since(Mono(7)), Duration::ZERO);
        assert_eq!(Mono(3_000_007).since(Mono(7)), Duration::from_secs(3));
    }
}
