//! Waits that fail when progress stops. A slow machine only makes them longer.

use std::fmt::Debug;
use std::future::{poll_fn, ready};
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::checks_timing;

/// How long a wait lasts without progress. If [`checks_timing`], also how long it lasts in total.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// Ends a wait whose subject stays active and never finishes.
const LIVELOCK: Duration = Duration::from_secs(300);
const POLL_PERIOD: Duration = Duration::from_millis(10);

/// Awaits `future`, and fails if nothing wakes it for [`PATIENCE`].
pub async fn within<T>(future: impl Future<Output = T>) -> T {
    Deadline::new().run(future).await
}

/// Polls `look` until `wanted` accepts the state. Fails, showing the state, if it does not change for [`PATIENCE`].
pub async fn eventually<T: Debug>(look: impl Fn() -> T, wanted: impl Fn(&T) -> bool) -> T {
    eventually_async(|| ready(look()), wanted).await
}

/// Like [`eventually`], for a state that takes a request to read.
pub async fn eventually_async<T: Debug, F: Future<Output = T>>(look: impl Fn() -> F, wanted: impl Fn(&T) -> bool) -> T {
    let mut deadline = Deadline::new();
    loop {
        let state = within(look()).await;
        if wanted(&state) {
            return state;
        }
        deadline.observe(&state);
        tokio::time::sleep(POLL_PERIOD).await;
    }
}

/// Waits for tests without an async runtime.
pub mod blocking {
    use super::{Deadline, Debug, POLL_PERIOD};

    /// Like [`super::eventually`], but blocks the thread.
    #[track_caller]
    pub fn eventually<T: Debug>(look: impl Fn() -> T, wanted: impl Fn(&T) -> bool) -> T {
        let mut deadline = Deadline::new();
        loop {
            let state = look();
            if wanted(&state) {
                return state;
            }
            deadline.observe(&state);
            std::thread::sleep(POLL_PERIOD);
        }
    }
}

/// A deadline that progress postpones, for a wait loop of the test's own.
#[derive(Debug)]
pub struct Deadline {
    patience: Duration,
    limit: Duration,
    started: Instant,
    progressed: Instant,
    state: String,
}

impl Deadline {
    /// Expires after [`PATIENCE`] without progress.
    pub fn new() -> Self {
        Self::after(PATIENCE)
    }

    /// Expires after `patience` without progress. If [`checks_timing`], progress does not postpone it.
    pub fn after(patience: Duration) -> Self {
        let limit = if checks_timing() { patience } else { LIVELOCK.max(patience) };
        Self { patience, limit, started: Instant::now(), progressed: Instant::now(), state: String::new() }
    }

    /// Records progress.
    pub fn postpone(&mut self) {
        self.progressed = Instant::now();
    }

    /// The time until the deadline; zero once it has expired.
    pub fn remaining(&self) -> Duration {
        self.expires().saturating_duration_since(Instant::now())
    }

    /// Records progress if `state` differs from the last one, and fails the test if the deadline has expired.
    #[track_caller]
    pub fn observe(&mut self, state: impl Debug) {
        let state = format!("{state:?}");
        if state != self.state {
            self.state = state;
            self.postpone();
        }
        assert!(!self.remaining().is_zero(), "{}; the last state was {}", self.failure(), self.state);
    }

    /// Awaits `future`, counting each wake-up as progress, and fails the test if the deadline expires.
    pub async fn run<T>(mut self, future: impl Future<Output = T>) -> T {
        let (mut future, mut timer) = (pin!(future), pin!(tokio::time::sleep(self.remaining())));
        poll_fn(|context| {
            // Read before the poll, because the time that the future itself runs is no stall.
            let has_expired = self.remaining().is_zero();
            if let Poll::Ready(output) = future.as_mut().poll(context) {
                return Poll::Ready(output);
            }
            assert!(!has_expired, "{}", self.failure());
            self.postpone();
            timer.as_mut().reset(self.expires().into());
            if timer.as_mut().poll(context).is_ready() {
                context.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await
    }

    fn expires(&self) -> Instant {
        (self.progressed + self.patience).min(self.started + self.limit)
    }

    fn failure(&self) -> String {
        format!("waited {:.1?}, the last {:.1?} without progress", self.started.elapsed(), self.progressed.elapsed())
    }
}

impl Default for Deadline {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(20);

    #[tokio::test]
    #[should_panic(expected = "without progress")]
    async fn a_future_that_is_never_woken_fails() {
        Deadline::after(SHORT).run(std::future::pending::<()>()).await;
    }

    #[test]
    #[should_panic(expected = "the last state was 2")]
    fn a_state_may_change_slowly_but_must_change() {
        let mut deadline = Deadline { limit: LIVELOCK, ..Deadline::after(10 * SHORT) };
        for state in [0, 1, 2, 2] {
            deadline.observe(state);
            std::thread::sleep(11 * SHORT);
        }
    }
}
