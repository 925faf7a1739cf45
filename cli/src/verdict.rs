//! What a handler of `flota consume` has decided about a message.

use std::time::Duration;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Done,
    Snooze(Duration),
    /// Dead-letter the message, with this reason.
    Reject(String),
    /// The attempt has failed, for this reason.
    Retry(String),
    /// Like `Retry`, with this delay in place of the backoff. The message has attempts left.
    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only --post chooses a delay"))]
    RetryAfter(String, Duration),
    /// This worker cannot handle any message, for this reason.
    Pause(String),
    /// Return the message without using an attempt.
    Release,
    /// Like `Release`, but behind the other messages.
    Requeue,
    /// The handler was interrupted by a cancellation, or because the worker is stopping.
    Unfinished,
}

impl Verdict {
    /// Whether the handler could not run, so that the message does not count towards `--max`.
    pub(crate) fn is_unhandled(&self) -> bool {
        matches!(self, Self::Pause(_) | Self::Release | Self::Requeue)
    }
}
