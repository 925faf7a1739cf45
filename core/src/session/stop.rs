//! The phases of a subscription's shutdown.

use core::time::Duration;

/// How long queued settlements may take to reach their brokers after the grace period.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The phase of a subscription that is stopping. In both, it reads no new messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Running handlers may finish until the grace period ends.
    Draining,
    /// The grace period is over. Unsettled messages were released, and settlements are flushed for up to [`FLUSH_TIMEOUT`].
    Closing,
}
