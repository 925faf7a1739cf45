//! The example that finds a planted mistake finds it.

#[allow(dead_code, reason = "its `main` is for people")]
#[path = "../../examples/planted_bug.rs"]
mod example;

use example::{careful, fleet, forgetful, hunt};
use flota_sim::invariants::CHECK;
use flota_sim::sim::search;

#[test]
fn a_handler_that_deduplicates_only_in_memory_is_caught() {
    let found = hunt(20).expect("a seed");
    let failure = found.run.failure().expect("a failure");
    assert_eq!(failure.invariant, CHECK, "{found}");
    assert!(failure.text.contains("was charged 2 times"), "{found}");
    assert!(found.run.report.plan.faults.len() <= 8 && found.faults > 8, "{found}");
    let story = found.run.story(&failure.text);
    assert_eq!(story.iter().filter(|line| line.contains("the handler is called")).count(), 2, "{found}");
    // The seed and its faults are all it takes, and what they show is the handler's mistake.
    let seed = found.run.report.seed;
    let faults = found.run.report.plan.faults.clone();
    let again = fleet(seed, forgetful()).only_faults(faults.clone()).run();
    assert_eq!(again.report.hash, found.run.report.hash);
    assert!(fleet(seed, careful()).only_faults(faults).run().is_ok());
    // It holds with all the faults of all the seeds until then.
    let found = search(0..=seed, |seed| fleet(seed, careful()));
    assert!(found.is_none(), "{}", found.expect("just found"));
}
