//! The clocks of a simulated host, derived from true time (the simulator's reference clock).

use flota_core::time::{Mono, Now, Wall};

/// The wall-clock time at which every run starts, in Unix milliseconds: 2023-11-14 22:13:20 UTC.
pub const EPOCH_MS: i64 = 1_700_000_000_000;

/// A host's two clocks: a monotonic clock that may drift, and a wall clock that may be offset and stepped.
#[derive(Clone, Debug)]
pub struct HostClock {
    /// How much faster than true time, in parts per million.
    rate_ppm: i64,
    /// True time at which the monotonic clock was `origin_us`.
    since_us: u64,
    origin_us: u64,
    /// The wall clock's distance from true time.
    offset_ms: i64,
}

impl HostClock {
    /// Creates clocks for one host. The monotonic clock reads `origin_us` at true time zero and runs fast by `rate_ppm`
    /// parts per million, clamped to ±10%. The wall clock is `offset_ms` ahead of true time.
    #[must_use]
    pub fn new(rate_ppm: i64, origin_us: u64, offset_ms: i64) -> Self {
        Self { rate_ppm: rate_ppm.clamp(-100_000, 100_000), since_us: 0, origin_us, offset_ms }
    }

    /// Reads both clocks at the true time `at_us`.
    #[must_use]
    pub fn now(&self, at_us: u64) -> Now {
        let passed = at_us.saturating_sub(self.since_us);
        let rate = u64::try_from(1_000_000 + self.rate_ppm).unwrap_or(1);
        // Within half a year 64 bits are enough, and dividing them is many times as fast.
        let own = match passed.checked_mul(rate) {
            Some(product) => product / 1_000_000,
            None => u64::try_from(u128::from(passed) * u128::from(rate) / 1_000_000).unwrap_or(0),
        };
        Now {
            mono: Mono(self.origin_us + own),
            wall: Wall(EPOCH_MS + self.offset_ms + i64::try_from(at_us / 1000).unwrap_or(i64::MAX)),
        }
    }

    /// The earliest true time, in microseconds, at which the monotonic clock has reached `mono`.
    #[must_use]
    pub fn when(&self, mono: Mono) -> u64 {
        self.since_us.saturating_add(self.true_us(mono.0.saturating_sub(self.origin_us)))
    }

    /// Steps the wall clock by `by_ms`; a negative value sets it back.
    pub fn step(&mut self, by_ms: i64) {
        self.offset_ms += by_ms;
    }

    /// The true time that passes while the monotonic clock advances by `own_us`, in microseconds, rounded up.
    #[must_use]
    pub fn true_us(&self, own_us: u64) -> u64 {
        let rate = u64::try_from(1_000_000 + self.rate_ppm).unwrap_or(1);
        match own_us.checked_mul(1_000_000) {
            Some(product) => product.div_ceil(rate),
            None => u64::try_from((u128::from(own_us) * 1_000_000).div_ceil(u128::from(rate))).unwrap_or(u64::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waking_at_the_true_time_of_a_deadline_is_never_early() {
        for rate in [-50_000, -37, 0, 1, 99, 50_000] {
            let clock = HostClock::new(rate, 5_000_000, 0);
            for deadline in [5_000_000u64, 5_000_001, 5_999_999, 6_000_000, 3_605_000_123] {
                let at = clock.when(Mono(deadline));
                assert!(clock.now(at).mono.0 >= deadline, "rate {rate}, deadline {deadline}");
                assert!(at == 0 || clock.now(at - 1).mono.0 < deadline, "rate {rate}, deadline {deadline}: late");
            }
        }
    }
}
