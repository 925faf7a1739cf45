//! Warns when handlers time out.

use std::time::{Duration, Instant};

/// The shortest time between two warnings.
const WARNING_PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Timeouts {
    unreported: u32,
    warned_at: Option<Instant>,
}

impl Timeouts {
    /// `ended` says what became of the handlers, as in `command(s) were killed`.
    pub(crate) fn record(&mut self, ended: &str, timeout: Duration) {
        self.unreported += 1;
        if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_PAUSE) {
            self.warned_at = Some(Instant::now());
            tracing::warn!(
                code = "handler_timeouts",
                "{} {ended} after {timeout:?}; check the services that the handler calls, raise --handler-timeout, or \
                 lower --concurrency if handlers wait for one another",
                std::mem::take(&mut self.unreported)
            );
        }
    }
}
