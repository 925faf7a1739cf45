//! The embedded broker's clock: wall-clock time that never goes backwards.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "a real server's clock; simulations have their own"
)]

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use crate::broker::ServerTime;

/// The last time returned, and the instant at which it was read.
#[derive(Debug)]
pub(super) struct Clock {
    last: ServerTime,
    read: Instant,
}

impl Clock {
    pub(super) fn new() -> Self {
        Self { last: wall(), read: Instant::now() }
    }

    /// Returns the current time. If the wall clock is set back, time keeps advancing from the last value, so blocked
    /// commands still time out.
    pub(super) fn now(&mut self) -> ServerTime {
        let now = Instant::now();
        let passed = u64::try_from(now.saturating_duration_since(self.read).as_micros()).unwrap_or(u64::MAX);
        let steady = ServerTime(self.last.0.saturating_add(passed));
        // Keep the old instant until a whole microsecond has passed, so frequent calls do not lose the fractions.
        if passed > 0 {
            self.last = steady.max(wall());
            self.read = now;
        }
        self.last
    }
}

fn wall() -> ServerTime {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    ServerTime(u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
}
