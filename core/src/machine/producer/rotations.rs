//! The rotations of sends: one for plain sends, and one for each replica count.
//!
//! A replicated send takes longer than a plain one. In a shared rotation, a broker with a slow replica would lose its
//! share of plain sends too.

use alloc::collections::BTreeMap;

use crate::session::Balancer;

#[derive(Debug)]
pub(super) struct Rotations {
    plain: Balancer,
    replicated: BTreeMap<u32, Balancer>,
    first: usize,
}

impl Rotations {
    /// Each rotation starts at the broker at position `first`, modulo their number.
    pub(super) fn new(first: usize) -> Self {
        Self { plain: Balancer::new("sends").starting_at(first), replicated: BTreeMap::new(), first }
    }

    /// The rotation of the sends that want this many replicas.
    #[inline]
    pub(super) fn of(&mut self, replicas: u32) -> &mut Balancer {
        if replicas == 0 { &mut self.plain } else { self.replicated(replicas) }
    }

    /// The number of unconfirmed messages in all rotations.
    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn unconfirmed(&self) -> usize {
        self.replicated.values().chain([&self.plain]).map(Balancer::unconfirmed).sum()
    }

    #[inline(never)]
    fn replicated(&mut self, replicas: u32) -> &mut Balancer {
        self.replicated.entry(replicas).or_insert_with(|| Balancer::new("replicated sends").starting_at(self.first))
    }
}

#[cfg(feature = "std")]
impl super::Producer {
    /// Call it before the first send.
    pub(crate) fn start_rotations_at(&mut self, first: usize) {
        self.rotations = Rotations::new(first);
    }
}
