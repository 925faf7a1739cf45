//! Simulates the partition lease protocol in isolation: one to eight group members and one model broker.
//!
//! Each member is a [`Lease`](flota_core::topic::lease::Lease), and the broker executes the real Lua script. A member
//! calls that script periodically; one call is a *tick*. A [`Schedule`], generated from a seed, determines the whole
//! run.

mod member;
mod oracle;
mod plan;
mod server;
mod world;

pub use oracle::Broken;
pub use plan::{Family, Fault, Moved, Schedule};
pub use world::{Ask, Outcome, run};

use std::collections::BTreeSet;

use flota_core::mutant::Mutant;

/// The result of [`hunt`].
#[derive(Clone, Debug, Default)]
pub struct Hunt {
    /// The number of runs until the mutant was detected, or in total if it was not.
    pub runs: u64,
    /// The family and seed of the run that detected the mutant.
    pub found: Option<(Family, u64)>,
    /// The other invariants that were violated.
    pub others: BTreeSet<u8>,
    /// The total simulated time of all runs, in microseconds.
    pub simulated_us: u64,
}

/// Runs up to `seeds` seeds of each [`Family`] with `mutant` enabled, until the invariant that the mutant targets is
/// violated.
#[must_use]
pub fn hunt(mutant: Mutant, seeds: u64) -> Hunt {
    let only = mutant.invariants().first().copied();
    let mut hunt = Hunt::default();
    for seed in 0..seeds {
        for family in [Family::Calm, Family::Storm] {
            let outcome = run(&Schedule::draw(family, seed), Ask { mutant: Some(mutant), only, tell: false });
            hunt.runs += 1;
            hunt.simulated_us += outcome.simulated_us;
            hunt.others.extend(outcome.others);
            if outcome.broken.is_some() {
                hunt.found = Some((family, seed));
                return hunt;
            }
        }
    }
    hunt
}
