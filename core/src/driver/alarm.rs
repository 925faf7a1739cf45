//! The driver's alarm, built on a runtime's timer.

use core::task::{Context, Poll, ready};
use core::time::Duration;

use super::net;
use crate::time::Mono;

#[cfg(all(test, not(loom)))]
mod tests;

/// A runtime's resettable one-shot timer. [`Alarm`] adapts it to [`net::Alarm`].
pub trait Timer: Unpin {
    /// Sets the timer to fire once `after` has elapsed, replacing any earlier deadline.
    fn set(&mut self, after: Duration);

    /// Returns `Ready` if the timer has fired or was never set.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()>;
}

/// A [`net::Alarm`] that resets its [`Timer`] only when the deadline moves earlier.
///
/// The driver's deadline moves later with nearly every message, and each reset takes the runtime's timer lock. It is
/// cheaper to let the timer fire early now and then, and to set it again at that point.
///
/// The driver runs its timeouts when the alarm fires, not when the clock passes the deadline. A runtime such as tokio
/// polls its sockets just before it fires timers, so replies that have already arrived are read first.
#[derive(Debug)]
pub struct Alarm<T> {
    timer: T,
    set_to: Mono,
}

/// A timer that is overdue by this much is reset. Its clock may have stopped during a system suspend, while the
/// driver's clock kept running.
const OVERDUE: Duration = Duration::from_millis(250);
/// The longest timer duration. The driver and the timer use different clocks, so only durations carry over, and the
/// clocks may drift apart.
const FAR: Duration = Duration::from_secs(24 * 3600);

impl<T: Timer> Alarm<T> {
    /// Creates an alarm with no deadline.
    pub fn new(timer: T) -> Self {
        Self { timer, set_to: Mono::NEVER }
    }

    fn set(&mut self, at: Mono, now: Mono) {
        self.timer.set(at.since(now).min(FAR));
        self.set_to = at.min(now + FAR);
    }
}

impl<T: Timer> net::Alarm for Alarm<T> {
    fn poll_at(&mut self, cx: &mut Context<'_>, at: Mono, now: Mono) -> Poll<()> {
        if at < self.set_to {
            // A timer set to zero is not ready immediately, so it would be reset on every poll and never fire.
            if at <= now {
                return Poll::Ready(());
            }
            self.set(at, now);
        // Keep an overdue timer if the deadline is unchanged, or repeated late polls would stop it from firing.
        } else if at > self.set_to && now.since(self.set_to) >= OVERDUE {
            self.set(at, now);
        }
        ready!(self.timer.poll(cx));
        if at <= now {
            return Poll::Ready(());
        }
        self.set(at, now);
        self.timer.poll(cx)
    }
}
