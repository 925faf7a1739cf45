//! Counts of one subscription's outcomes, for the driver's metrics. Without the feature `metrics` they compile to nothing.

#[cfg(feature = "metrics")]
use alloc::sync::Arc;
#[cfg(feature = "metrics")]
use core::sync::atomic::{AtomicU64, Ordering};

/// An outcome that a [`Tally`] counts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Counted {
    Acknowledged,
    Retried,
    DeadLettered,
    Claimed,
    #[cfg(feature = "std")]
    Cancelled,
}

/// The outcomes that the driver has not collected yet. Machines only add to them, so they affect no decision.
///
/// The driver shares the counts, because it collects the last ones after the engine has removed the subscription. The
/// default counts nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    #[cfg(feature = "metrics")]
    counts: Option<Arc<[AtomicU64; 5]>>,
}

/// The messages in flight and the partition leases of one subscription.
#[cfg(feature = "metrics")]
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Holdings {
    pub(crate) in_flight: u32,
    pub(crate) leases: usize,
}

#[cfg(feature = "metrics")]
impl Tally {
    pub(crate) fn enabled() -> Self {
        Self { counts: Some(Arc::default()) }
    }

    #[inline]
    pub(crate) fn add(&self, outcome: Counted, messages: u64) {
        if let Some(count) = self.count(outcome) {
            count.fetch_add(messages, Ordering::Relaxed);
        }
    }

    /// Returns a count and resets it.
    pub(crate) fn take(&self, outcome: Counted) -> u64 {
        self.count(outcome).map_or(0, |count| count.swap(0, Ordering::Relaxed))
    }

    #[inline]
    fn count(&self, outcome: Counted) -> Option<&AtomicU64> {
        self.counts.as_ref()?.get(outcome as usize)
    }
}

#[cfg(not(feature = "metrics"))]
impl Tally {
    #[inline(always)]
    pub(crate) fn add(&self, _: Counted, _: u64) {}
}
