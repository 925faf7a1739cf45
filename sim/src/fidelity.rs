//! Invariant 44: without faults, each message has the same outcome in both fidelities.
//!
//! Fast fidelity runs the engine alone; full fidelity adds the real driver and client. The driver schedules its own
//! work, so timing, ordering and connections differ between the two. Under faults those differences change outcomes, so
//! only plans without faults are compared.

use crate::oracle::Outcome;
use crate::plan::{Fidelity, Knobs, Network, Plan};
use crate::report::Report;
use crate::seen::Item;
use crate::trial::Trial;
use crate::world::World;

/// The reports of one plan in both fidelities.
#[derive(Clone, Debug)]
pub struct Compared {
    /// The run with the engine alone.
    pub fast: Report,
    /// The run with the real driver and client.
    pub full: Report,
}

/// A message whose outcome differs between the fidelities.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The message.
    pub item: Item,
    /// Its outcome with the engine alone.
    pub fast: Outcome,
    /// Its outcome with the real driver and client.
    pub full: Outcome,
}

/// Removes a plan's faults, and resets two settings that act like faults: a small send buffer, which makes a link
/// slower than the workload, and a short wait for the first broker. A message that is due just as its service starts is
/// sent a millisecond later, because either event could come first.
#[must_use]
pub fn without_faults(mut plan: Plan) -> Plan {
    plan.faults.clear();
    plan.network.send_buffer = Network::default().send_buffer;
    plan.knobs.send_init_ms = Knobs::default().send_init_ms;
    for work in &mut plan.work {
        let start_ms = plan.services.get(work.service as usize).map(|service| service.from_ms);
        work.at_ms += u64::from(start_ms == Some(work.at_ms));
    }
    plan
}

/// Runs a plan in both fidelities. `prepare` configures the world before each run.
#[must_use]
pub fn compare(plan: &Plan, prepare: impl Fn(&mut World)) -> Compared {
    let run = |fidelity| Trial::with(Plan { fidelity, ..plan.clone() }, &prepare).report;
    Compared { fast: run(Fidelity::Fast), full: run(Fidelity::Full) }
}

impl Compared {
    /// Returns the messages whose outcomes differ.
    #[must_use]
    pub fn differences(&self) -> Vec<Difference> {
        let both = self.fast.outcomes.iter().zip(&self.full.outcomes).zip(0u32..);
        both.filter(|((fast, full), _)| fast != full)
            .map(|((fast, full), number)| Difference { item: Item(number), fast: fast.clone(), full: full.clone() })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;

    fn outcomes_of(scenario: Scenario, seed: u64) -> Report {
        let plan = without_faults(scenario.draw(seed, 5_000));
        Trial::run(plan).report
    }

    #[test]
    fn equal_outcomes_have_no_differences() {
        let one = outcomes_of(Scenario::Calm, 1);
        assert!(one.outcomes.iter().any(|outcome| !outcome.handled.is_empty()), "nothing was handled");
        let same = Compared { fast: one.clone(), full: one };
        assert_eq!(same.differences(), Vec::new());
    }

    #[test]
    fn a_message_that_is_due_as_its_service_starts_is_sent_in_both_fidelities() {
        let plan = Scenario::Calm.draw(17_995_314_320_059, 15_000);
        assert_eq!(plan.work[95].at_ms, plan.services[plan.work[95].service as usize].from_ms);
        assert_eq!(compare(&without_faults(plan), |_| {}).differences(), Vec::new());
    }

    #[test]
    fn a_message_delivered_in_only_one_fidelity_is_a_difference() {
        let fast = outcomes_of(Scenario::Calm, 1);
        let handled = |outcome: &Outcome| !outcome.handled.is_empty();
        let at = fast.outcomes.iter().position(handled).expect("something was handled");
        let mut full = fast.clone();
        full.outcomes[at].handled.clear();
        let differences = Compared { fast, full }.differences();
        assert_eq!(differences.iter().map(|one| one.item).collect::<Vec<_>>(), [Item(at as u32)]);
    }
}
