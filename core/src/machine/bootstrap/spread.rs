//! Takes an announcer's changes to the other servers, a few at a time.
//!
//! Every visit carries all known changes. When many announcers spread at once, each therefore soon meets servers that need
//! nothing, and stops. Otherwise an overloaded fleet would answer each timeout with a visit to every server, and never
//! recover. Polls and periodic visits repair a server that was left out.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::config::Endpoint;

/// The number of concurrent visits, and of the servers that must be up to date before the others are left out.
const WIDTH: usize = 8;

#[derive(Default)]
pub(super) struct Spread {
    waiting: BTreeSet<Endpoint>,
    visiting: BTreeSet<Endpoint>,
    width: usize,
}

impl Spread {
    /// The server at `address` may lack a change.
    pub(super) fn add(&mut self, address: &Endpoint) {
        self.waiting.insert(address.clone());
        self.width = WIDTH;
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The servers to visit now, among the sorted `candidates`. Each announcer begins after its `own` address, so that they
    /// cover different servers.
    pub(super) fn next(&mut self, candidates: &[Endpoint], own: Option<&Endpoint>) -> Vec<Endpoint> {
        self.waiting.retain(|at| self.width > 0 && candidates.binary_search(at).is_ok());
        self.visiting.retain(|at| candidates.binary_search(at).is_ok());
        let mut next: Vec<&Endpoint> = self.waiting.difference(&self.visiting).collect();
        next.sort_by_key(|at| Some(*at) <= own);
        let next: Vec<_> = next.into_iter().take(self.width.saturating_sub(self.visiting.len())).cloned().collect();
        self.visiting.extend(next.iter().filter_map(|at| self.waiting.take(at)));
        next
    }

    /// A visit has read the copy at `address`, and will store every change that is known by now.
    pub(super) fn on_read(&mut self, address: &Endpoint) {
        self.waiting.remove(address);
    }

    pub(super) fn on_visited(&mut self, address: &Endpoint, was_up_to_date: bool) {
        if self.visiting.remove(address) && was_up_to_date {
            self.width = self.width.saturating_sub(1);
        }
    }
}
