//! The engine's diagnostics that have not been polled yet.

use alloc::collections::VecDeque;

use super::Diagnostic;

/// Polling is optional, so the queue is bounded.
const CAPACITY: usize = 1_024;

/// A queue that discards and counts its oldest entries when full.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    entries: VecDeque<Diagnostic>,
    skipped: u64,
}

impl Queue {
    pub(crate) fn push(&mut self, diagnostic: Diagnostic) {
        if self.entries.len() == CAPACITY {
            self.entries.pop_front();
            self.skipped += 1;
        }
        self.entries.push_back(diagnostic);
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<Diagnostic> {
        match core::mem::take(&mut self.skipped) {
            0 => self.entries.pop_front(),
            count => Some(Diagnostic::skipped(count)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn overflow_discards_the_oldest_and_reports_the_count() {
        let mut queue = Queue::default();
        (0..CAPACITY + 2).for_each(|n| queue.push(Diagnostic::info("test", n.to_string())));
        assert_eq!(queue.pop(), Some(Diagnostic::skipped(2)));
        assert_eq!(queue.pop().unwrap().message(), "2");
    }
}
