//! Seeded random number generators for the simulator, one per purpose.
//!
//! Only integer arithmetic is used: floating-point logarithms differ between platforms in the last bit, and a run must
//! be identical on all of them.

/// A SplitMix64 generator (Steele, Lea and Flood, 2014). It is fast and not cryptographically secure.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates the generator for `seed` and `purpose`. Each purpose has an independent sequence, so an extra random
    /// number for the network does not change the faults.
    #[must_use]
    pub fn new(seed: u64, purpose: &str) -> Self {
        let mut mixed = Self(seed ^ flota_core::topic::fnv1a(purpose.as_bytes()));
        mixed.next();
        mixed
    }

    /// Returns the next 64 random bits.
    #[allow(clippy::should_implement_trait, reason = "a generator of numbers, not an iterator: it never ends")]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `0..n`, or 0 if `n` is 0.
    pub fn below(&mut self, n: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(n)) >> 64) as u64
    }

    /// Returns a number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low).saturating_add(1))
    }

    /// Returns `true` with a probability of `parts` per million.
    pub fn chance(&mut self, parts: u32) -> bool {
        parts > 0 && self.below(1_000_000) < u64::from(parts)
    }

    /// Returns a random element of `from`.
    ///
    /// # Panics
    ///
    /// If `from` is empty.
    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        assert!(!from.is_empty(), "cannot pick from an empty slice");
        &from[self.below(from.len() as u64) as usize]
    }

    /// Returns an approximately exponentially distributed number with the given `mean`. The logarithm is interpolated
    /// linearly between powers of two.
    pub fn exponential(&mut self, mean: u64) -> u64 {
        let drawn = self.next() | 1;
        let whole = u64::from(drawn.leading_zeros());
        let rest = 65_536 - ((drawn << whole << 1) >> 48);
        // -ln u = ln 2 · -log₂ u; 45,426 / 65,536 is ln 2.
        let log2 = (whole << 16) + rest;
        u64::try_from((u128::from(mean) * u128::from(log2) * 45_426) >> 32).unwrap_or(u64::MAX)
    }

    /// Shuffles `items` in place.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for i in (1..items.len()).rev() {
            items.swap(i, self.below(i as u64 + 1) as usize);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exponential_has_its_mean_and_a_tail() {
        let mut rng = Rng::new(1, "test");
        let drawn: Vec<u64> = (0..100_000).map(|_| rng.exponential(1000)).collect();
        let mean = drawn.iter().sum::<u64>() / 100_000;
        assert!((950..1100).contains(&mean), "{mean}");
        let long = drawn.iter().filter(|d| **d > 3000).count();
        assert!((3000..7500).contains(&long), "{long} of 100,000 beyond three means; 4,979 expected");
    }

    #[test]
    fn random_streams_are_repeatable_and_differ_by_purpose() {
        let mut a = Rng::new(7, "faults");
        let mut b = Rng::new(7, "network");
        assert_ne!(a.next(), b.next());
        assert_eq!(Rng::new(7, "faults").next(), Rng::new(7, "faults").next());
    }

    #[test]
    fn numbers_stay_in_their_range_and_reach_its_ends() {
        let mut rng = Rng::new(3, "test");
        let drawn: Vec<u64> = (0..500).map(|_| rng.between(4, 6)).collect();
        assert!((4..=6).all(|n| drawn.contains(&n)) && drawn.iter().all(|n| (4..=6).contains(n)));
        assert_eq!(rng.below(0), 0);
    }
}
