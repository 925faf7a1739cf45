//! Whether a connection has a request in progress.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the starts and ends of a connection's requests, so the count is odd during one.
#[derive(Default)]
pub(crate) struct Activity(AtomicU64);

impl Activity {
    pub(super) fn is_busy(&self) -> bool {
        self.0.load(Ordering::Relaxed) % 2 == 1
    }
}

#[cfg(feature = "http")]
impl Activity {
    /// Marks the connection as busy until the result is dropped.
    pub(crate) fn begin(&self) -> impl Drop {
        struct Busy<'a>(&'a AtomicU64);
        impl Drop for Busy<'_> {
            fn drop(&mut self) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.0.fetch_add(1, Ordering::Relaxed);
        Busy(&self.0)
    }

    pub(crate) fn mark(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn is_idle_since(&self, mark: u64) -> bool {
        self.mark() == mark && !self.is_busy()
    }
}
