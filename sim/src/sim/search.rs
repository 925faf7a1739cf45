//! Searches for a failing seed and minimises its faults.

use std::fmt;

use super::{Run, Sim};
use crate::plan::Fault;

/// A failing run found by [`search`].
#[derive(Debug)]
pub struct Found<S> {
    /// The number of seeds tried, including the failing one.
    pub seeds: u64,
    /// The number of faults in the failing run before minimisation.
    pub faults: usize,
    /// The minimised run. It violates the same invariant as the original run.
    pub run: Run<S>,
}

/// Runs `build(seed)` for each seed until a run fails. Returns `None` if all runs pass.
///
/// Faults that the failure does not depend on are removed from the returned run, which calls `build` several more
/// times. To reproduce that run, pass `found.run.report.plan.faults` to [`Sim::only_faults`].
pub fn search<S: 'static>(seeds: impl IntoIterator<Item = u64>, build: impl Fn(u64) -> Sim<S>) -> Option<Found<S>> {
    seeds.into_iter().zip(1u64..).find_map(|(seed, seeds)| {
        let run = build(seed).run();
        let failed = run.failure()?.invariant;
        let faults = run.report.plan.faults.len();
        let again = |faults: &[Fault]| {
            let run = build(seed).only_faults(faults.to_vec()).run();
            run.failure().is_some_and(|failure| failure.invariant == failed).then_some(run)
        };
        Some(Found { seeds, faults, run: fewest(run, again) })
    })
}

/// Removes faults until no single one can be removed. One pass is not enough, because each removal shifts the timing of
/// the run, and can make a fault unnecessary that was needed before.
fn fewest<S>(mut best: Run<S>, again: impl Fn(&[Fault]) -> Option<Run<S>>) -> Run<S> {
    loop {
        let before = best.report.plan.faults.len();
        best = thin(best, &again);
        if best.report.plan.faults.len() == before {
            return best;
        }
    }
}

/// Tries to remove ranges of faults (all, then halves, quarters, and finally single faults), and keeps each removal
/// after which the run still fails.
fn thin<S>(first: Run<S>, again: impl Fn(&[Fault]) -> Option<Run<S>>) -> Run<S> {
    let mut best = first;
    let mut size = best.report.plan.faults.len();
    while size > 0 {
        let mut end = best.report.plan.faults.len();
        while end > 0 {
            let from = end.saturating_sub(size);
            let mut fewer = best.report.plan.faults.clone();
            fewer.drain(from..end);
            if let Some(run) = again(&fewer) {
                best = run;
            }
            end = from;
        }
        size /= 2;
    }
    best
}

impl<S> fmt::Display for Found<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let left = self.run.report.plan.faults.len();
        writeln!(f, "failure found after {} seeds; it needs {left} of the {} faults", self.seeds, self.faults)?;
        self.run.fmt(f)
    }
}
