//! Runs a plan and catches panics, so that a failed assertion is reported like any other violation, with a trace hash
//! and a trace.

use std::any::Any;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::invariants::PANIC;
use crate::oracle::{Marks, Violation};
use crate::plan::{ExtendedPlan, Plan};
use crate::report::Report;
use crate::seen::{Host, Seen};
use crate::world::World;

/// A finished run, which may have ended in a panic.
#[derive(Clone, Debug)]
pub struct Trial {
    /// The result of the run. A panic is the last violation, with the number [`PANIC`].
    pub report: Report,
    /// Whether the run panicked.
    pub panicked: bool,
}

impl Trial {
    /// Runs a plan to its end, or to the first violation.
    #[must_use]
    pub fn run(plan: Plan) -> Self {
        Self::with(plan, |_| {})
    }

    /// Runs a plan after `prepare` has configured the world, for example with a watcher or an event limit.
    #[must_use]
    pub fn with(plan: Plan, prepare: impl FnOnce(&mut World)) -> Self {
        let mut world = match catch_unwind(|| World::new(plan.clone())) {
            Ok(world) => world,
            Err(panic) => return Self { report: never_began(plan, text_of(&*panic)), panicked: true },
        };
        prepare(&mut world);
        let outcome = catch_unwind(AssertUnwindSafe(|| world.drive()));
        let mut report = world.report();
        if let Err(panic) = &outcome {
            let at = report.simulated_us;
            let text = text_of(&**panic);
            report.violations.push(Violation { invariant: PANIC, at, host: Host::World, text });
        }
        Self { report, panicked: outcome.is_err() }
    }

    /// Like [`Trial::with`], for a plan with extensions.
    #[must_use]
    pub fn extended(plan: &ExtendedPlan, prepare: impl FnOnce(&mut World)) -> Self {
        Self::with(plan.plan.clone(), |world| {
            world.extend(&plan.extensions);
            prepare(world);
        })
    }

    /// Runs a plan and passes every observation to `watcher`.
    #[must_use]
    pub fn watched(plan: Plan, watcher: impl FnMut(&Seen) + 'static) -> Self {
        Self::with(plan, |world| world.watch(watcher))
    }

    /// Returns the first violation, if any.
    #[must_use]
    pub fn failure(&self) -> Option<&Violation> {
        self.report.violations.first()
    }

    /// Returns the number of the first violated invariant, or [`PANIC`] if the run only panicked.
    #[must_use]
    pub fn failed(&self) -> Option<u8> {
        self.failure().map(|violation| violation.invariant)
    }
}

/// Replaces the panic hook of the whole process with one that prints nothing. The panic of a run, with its source
/// location, then appears only in that run's report.
pub fn keep_panics_quiet() {
    std::panic::set_hook(Box::new(|info| {
        let place = info.location().map_or_else(String::new, |place| format!(" at {}:{}", place.file(), place.line()));
        PLACE.with_borrow_mut(|last| *last = place);
    }));
}

thread_local! {
    /// The source location of this thread's last panic.
    static PLACE: RefCell<String> = const { RefCell::new(String::new()) };
}

pub(crate) fn text_of(panic: &(dyn Any + Send)) -> String {
    format!("panicked{}: {}", PLACE.with_borrow_mut(std::mem::take), message_of(panic))
}

pub(crate) fn message_of(panic: &(dyn Any + Send)) -> &str {
    let words = panic.downcast_ref::<&str>().copied();
    words.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("(no message)")
}

fn never_began(plan: Plan, text: String) -> Report {
    Report {
        scenario: plan.scenario.clone(),
        seed: plan.seed,
        violations: vec![Violation { invariant: PANIC, at: 0, host: Host::World, text }],
        hash: 0,
        events: 0,
        simulated_us: 0,
        marks: Marks::default(),
        outcomes: Vec::new(),
        tail: Vec::new(),
        plan,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;

    #[test]
    fn a_panic_fails_its_run_and_keeps_the_trace() {
        let plan = Scenario::Calm.draw(1, 2_000);
        let mut left = 200;
        let trial = Trial::watched(plan, move |_| {
            left -= 1;
            assert!(left > 0, "enough of it");
        });
        assert_eq!(trial.failed(), Some(PANIC));
        let failure = trial.failure().expect("a failure");
        assert!(failure.text.contains("enough of it"), "{}", failure.text);
        assert!(!trial.report.tail.is_empty() && trial.report.events > 0);
    }
}
