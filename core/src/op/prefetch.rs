//! Prefetch settings of a subscription.

/// Limits how far a subscription fetches ahead of its handlers, within its `in_flight`. See
/// [`Engine::set_prefetch`](crate::Engine::set_prefetch).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct Prefetch {
    pub(crate) handlers: u32,
    pub(crate) adaptive: bool,
    pub(crate) bytes: u64,
    /// With a rate limit, the messages whose handlers are running.
    pub(crate) running: u32,
    /// The most messages in flight or requested beyond `running`. `u32::MAX` without a rate limit.
    pub(crate) ahead: u32,
}

impl Prefetch {
    /// Fetches one message per handler, plus as many as the handlers finish in 10 ms.
    pub fn adaptive(handlers: u32) -> Self {
        Self { adaptive: true, ..Self::eager(handlers) }
    }

    /// Fetches one message per handler, plus as many as the byte budget allows.
    pub fn eager(handlers: u32) -> Self {
        Self { handlers: handlers.max(1), adaptive: false, bytes: 32 << 20, running: 0, ahead: u32::MAX }
    }

    /// Stops prefetching when the messages in flight have this size. Default 32 MiB.
    ///
    /// Reads are sized by the messages seen so far, so one read can exceed the budget when messages suddenly grow.
    pub fn bytes(self, bytes: u64) -> Self {
        Self { bytes, ..self }
    }

    /// Fetches at most `ahead` messages beyond the `running` ones, even if handlers are free.
    #[cfg(any(test, feature = "std"))]
    pub(crate) fn paced(self, running: u32, ahead: u32) -> Self {
        Self { running, ahead, ..self }
    }
}
