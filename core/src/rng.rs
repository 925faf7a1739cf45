//! Seeded randomness, with one independent stream per purpose.
//!
//! Separate streams keep runs comparable: a change that draws one more number for backoff does not alter the message
//! ids of the same seed.

use core::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng};

/// The source of all randomness in an engine. In production, take the 32 bytes from the operating system. In tests, use
/// a fixed value to make runs repeatable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Seed(pub [u8; 32]);

impl Seed {
    /// Derives a seed from a number, for tests and simulations.
    #[must_use]
    pub fn from_u64(n: u64) -> Self {
        let mut bytes = [0; 32];
        ChaCha8Rng::seed_from_u64(n).fill_bytes(&mut bytes);
        Self(bytes)
    }
}

impl core::fmt::Debug for Seed {
    // The seed stays out of logs because it also keys the hash tables of GUIDs and addresses, which untrusted senders
    // choose. Those tables are never iterated, so their order cannot affect a run.
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("Seed(..)")
    }
}

/// The use of a generator. Each purpose has its own stream of the seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub(crate) enum Purpose {
    Backoff = 1,
    MessageIds = 2,
    Jitter = 3,
    TableKeys = 4,
    ListTags = 5,
    Channels = 7,
    #[cfg(feature = "lists")]
    ListIds = 6,
    SeenKeys = 8,
    ListPhases = 12,
    ServePhases = 13,
    Roster = 14,
    #[cfg(feature = "std")]
    Census = 20,
}

/// A generator for one purpose.
#[derive(Clone, Debug)]
pub(crate) struct Rng(ChaCha8Rng);

impl Rng {
    pub(crate) fn new(seed: Seed, purpose: Purpose) -> Self {
        let mut generator = ChaCha8Rng::from_seed(seed.0);
        generator.set_stream(purpose as u64);
        Self(generator)
    }

    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in `low..=high`. The bias is below 2⁻³² for ranges below 2³², which is enough for delays.
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        let span = high.saturating_sub(low).saturating_add(1);
        let scaled = (u128::from(self.next_u64()) * u128::from(span)) >> 64;
        low + u64::try_from(scaled).unwrap_or(0)
    }

    /// Returns a duration in `low..=high`, in whole milliseconds.
    pub(crate) fn duration(&mut self, low: Duration, high: Duration) -> Duration {
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        Duration::from_millis(self.between(ms(low), ms(high)))
    }

    /// Returns an independent generator, seeded from this one.
    pub(crate) fn fork(&mut self) -> Self {
        Self(ChaCha8Rng::from_rng(&mut self.0))
    }

    pub(crate) fn fill(&mut self, bytes: &mut [u8]) {
        self.0.fill_bytes(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_streams_are_repeatable_and_differ_by_purpose() {
        let seed = Seed::from_u64(7);
        let draw = |purpose| Rng::new(seed, purpose).next_u64();
        assert_eq!(draw(Purpose::Backoff), draw(Purpose::Backoff));
        assert_ne!(draw(Purpose::Backoff), draw(Purpose::MessageIds));
    }

    #[test]
    fn between_stays_within_and_reaches_both_ends() {
        let mut rng = Rng::new(Seed::from_u64(1), Purpose::Jitter);
        let drawn: alloc::vec::Vec<_> = (0..200).map(|_| rng.between(3, 5)).collect();
        assert!(drawn.iter().all(|n| (3..=5).contains(n)));
        assert!((3..=5).all(|n| drawn.contains(&n)));
        assert_eq!(rng.between(9, 9), 9);
    }
}
