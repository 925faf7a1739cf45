//! What the driver needs from a machine to slow a failing subscription.

/// A limit on fetching, beside the prefetch window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Throttle {
    /// The most messages in flight or requested. Zero pauses the subscription.
    pub(crate) most: u32,
    /// Exclusive partitions go to the other members.
    pub(crate) gives_up_partitions: bool,
    /// The [last retries](crate::op::Sub::last_retries) of a message are left for other consumers to claim.
    pub(crate) leaves_last_retries: bool,
}

impl Throttle {
    pub(crate) const NONE: Self = Self { most: u32::MAX, gives_up_partitions: false, leaves_last_retries: false };
}
