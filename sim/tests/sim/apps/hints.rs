//! Finds a seed that exposes a mutant.

use flota_core::mutant::Mutant;

/// The seeds to try first, for mutants that few seeds expose. A stale hint costs only time, and `--show-output` prints a new one.
const HINTS: &[(Mutant, u64)] = &[
    (Mutant::BrakeWithoutEvidence, 4),
    (Mutant::FailingWorkerKeepsSpeed, 2),
    (Mutant::SuspectsOverlap, 9),
    (Mutant::MissingReplicaIgnored, 3),
    (Mutant::DepartedStoreUnchecked, 4),
    (Mutant::ReorderingForgotten, 2),
    (Mutant::SwitchOnDiscovery, 3),
];

#[track_caller]
pub(super) fn assert_some_seed(mutant: Mutant, mut is_caught: impl FnMut(u64) -> bool) {
    let hints = HINTS.iter().filter(|(of, _)| *of == mutant).map(|(_, seed)| *seed);
    let Some(seed) = hints.chain(0..64).find(|seed| is_caught(*seed)) else { panic!("{mutant} was not caught") };
    println!("(Mutant::{mutant:?}, {seed}),");
}
