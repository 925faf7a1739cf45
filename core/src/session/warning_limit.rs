//! The pause between repeated warnings.

use core::time::Duration;

use crate::time::Mono;

/// Allows the first warning, and then at most one every `SECONDS`.
#[derive(Debug, Default)]
pub(crate) struct WarningLimit<const SECONDS: u64> {
    next: Mono,
}

impl<const SECONDS: u64> WarningLimit<SECONDS> {
    /// Returns whether to warn now. If so, the pause begins.
    pub(crate) fn admit(&mut self, now: Mono) -> bool {
        let is_due = self.is_due(now);
        if is_due {
            self.next = now + Duration::from_secs(SECONDS);
        }
        is_due
    }

    pub(crate) fn is_due(&self, now: Mono) -> bool {
        self.next <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suppressed_warning_does_not_extend_the_pause() {
        let mut limit = WarningLimit::<1>::default();
        assert_eq!([0, 999_999, 1_000_000, 1_000_001].map(|us| limit.admit(Mono(us))), [true, false, true, false]);
    }
}
