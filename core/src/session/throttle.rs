//! What the driver needs from a machine to slow a failing subscription.

/// A limit on fetching, beside the prefetch window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Throttle {
    /// The most messages in flight or requested. Zero pauses the subscription.
    pub(crate) most: u32,
    /// Exclusive partitions go to the other members.
    pub(crate) gives_up_partitions: bool,
}

impl Throttle {
    pub(crate) const NONE: Self = Self { most: u32::MAX, gives_up_partitions: false };
}

/// The facts about a delivery that help to tell a bad message from a broken worker.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "std"), allow(dead_code, reason = "only the driver reads these"))]
pub(crate) struct Circumstances {
    /// A hash that is the same on every attempt. A request has none, because it is not retried.
    pub(crate) message: Option<u64>,
    /// Always 1 for a list message or a request.
    pub(crate) attempt: u32,
    /// No other worker seems to take the messages, so pausing would only delay them.
    pub(crate) is_unwanted: bool,
    /// Another worker has messages in flight, so it may be healthy although it does not take this one.
    pub(crate) has_busy_peer: bool,
}
