//! Tracks the destinations that cannot be sent to, and limits how many get a warning of their own.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::net::SocketAddr;

/// The most destinations with a warning of their own. All further ones share one warning.
const NAMED_MAX: usize = 3;

/// The destinations whose latest send failed.
///
/// Methods identify a warning by its destination, and the shared warning by `None`.
#[derive(Debug, Default)]
pub(crate) struct SendFailures {
    named: BTreeSet<SocketAddr>,
    others: BTreeSet<SocketAddr>,
}

impl SendFailures {
    /// Records a failure and returns the warning that covers it.
    pub(crate) fn insert(&mut self, to: SocketAddr) -> Option<SocketAddr> {
        // While the shared warning stands it covers every new failure, or changing failures would fill the log.
        if self.named.contains(&to) || (self.named.len() < NAMED_MAX && self.others.is_empty()) {
            self.named.insert(to);
            return Some(to);
        }
        self.others.insert(to);
        None
    }

    /// The number of destinations that share one warning.
    pub(crate) fn others(&self) -> usize {
        self.others.len()
    }

    /// Forgets a destination's failure. Returns the warning that this ends, if any.
    pub(crate) fn remove(&mut self, to: SocketAddr) -> Option<Option<SocketAddr>> {
        if self.named.remove(&to) {
            return Some(Some(to));
        }
        (self.others.remove(&to) && self.others.is_empty()).then_some(None)
    }

    /// Forgets every destination that is not in the sorted list `kept`. Returns the warnings that this ends.
    pub(super) fn retain(&mut self, kept: &[SocketAddr]) -> Vec<Option<SocketAddr>> {
        let failing = self.named.iter().chain(&self.others).copied();
        let removed: Vec<_> = failing.filter(|to| kept.binary_search(to).is_err()).collect();
        removed.into_iter().filter_map(|to| self.remove(to)).collect()
    }
}
