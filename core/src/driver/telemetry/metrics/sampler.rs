//! Limits how many durations reach a histogram.
//!
//! The Prometheus exporter stores every sample until its next upkeep, and its `record_many` is a loop over `record`. So a
//! busy series measures only one operation in two, four, eight and so on, regardless of its duration. The share is the same
//! for the whole period between two flushes.

use alloc::vec::Vec;
use core::mem;
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use core::time::Duration;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A period starts with the share that would have kept at most this many samples of the period before.
const STEADY_SAMPLES: u64 = 128;
/// The most samples of a period in which the load rises. At this limit, the share is halved and applied to earlier samples.
const MAX_SAMPLES: usize = 1_024;

/// The samples of one series since the last flush.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    draws: AtomicU64,
    /// The value of `draws` when the period began.
    earlier_draws: AtomicU64,
    /// Samples of a lower rank are dropped. It changes only under the lock.
    min_rank: AtomicU32,
    samples: Mutex<Vec<(Rank, Duration)>>,
}

/// One in 2^n draws has a rank of at least n.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rank(u32);

impl Sampler {
    /// Decides whether to measure the next operation.
    #[inline]
    pub(super) fn draw(&self) -> Option<Rank> {
        // Multiples of the golden ratio are evenly spread and have no period. A fixed stride could follow the rotation of
        // sends and see only one broker.
        const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
        let rank = self.draws.fetch_add(1, Ordering::Relaxed).wrapping_mul(GOLDEN_RATIO).leading_zeros();
        (rank >= self.min_rank.load(Ordering::Relaxed)).then_some(Rank(rank))
    }

    pub(super) fn record(&self, rank: Rank, duration: Duration) {
        let mut samples = self.lock();
        let min_rank = self.min_rank.load(Ordering::Relaxed);
        if rank.0 >= min_rank {
            samples.push((rank, duration));
        }
        if samples.len() > MAX_SAMPLES {
            samples.retain(|(rank, _)| rank.0 > min_rank);
            self.min_rank.store(min_rank + 1, Ordering::Relaxed);
        }
    }

    /// Returns the samples in seconds, and starts a new period.
    pub(super) fn take(&self) -> impl Iterator<Item = f64> + use<> {
        let mut samples = self.lock();
        let total = self.draws.load(Ordering::Relaxed);
        let draws = total - self.earlier_draws.swap(total, Ordering::Relaxed);
        self.min_rank.store(draws.div_ceil(STEADY_SAMPLES).next_power_of_two().ilog2(), Ordering::Relaxed);
        mem::take(&mut *samples).into_iter().map(|(_, duration)| duration.as_secs_f64())
    }

    /// Whether some operations are not measured.
    pub(super) fn is_sampling(&self) -> bool {
        self.min_rank.load(Ordering::Relaxed) > 0
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(Rank, Duration)>> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers the durations 0 s, 1 s and so on, and returns those that were kept.
    fn sample(sampler: &Sampler, count: u64) -> Vec<u64> {
        for seconds in 0..count {
            sampler.draw().into_iter().for_each(|rank| sampler.record(rank, Duration::from_secs(seconds)));
        }
        sampler.take().map(|seconds| seconds as u64).collect()
    }

    #[test]
    fn a_busy_period_is_sampled_evenly_and_a_quiet_one_is_complete() {
        let sampler = Sampler::default();
        let kept = sample(&sampler, 40_000);
        assert!((MAX_SAMPLES / 2..=MAX_SAMPLES).contains(&kept.len()), "{}", kept.len());
        let percent = |wanted: &dyn Fn(u64) -> bool| kept.iter().filter(|n| wanted(**n)).count() * 100 / kept.len();
        for quarter in 0..4 {
            assert!((23..=26).contains(&percent(&|n| n / 10_000 == quarter)), "quarter {quarter} of the period");
            assert!((23..=26).contains(&percent(&|n| n % 4 == quarter)), "broker {quarter} of a rotation");
        }
        let steady = sample(&sampler, 40_000).len() as u64;
        assert!((STEADY_SAMPLES / 2..=STEADY_SAMPLES).contains(&steady), "{steady}");
        assert!(sampler.is_sampling());
        sample(&sampler, STEADY_SAMPLES);
        assert_eq!(sample(&sampler, MAX_SAMPLES as u64).len(), MAX_SAMPLES);
    }
}
