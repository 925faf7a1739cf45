//! `flota-sim shrink`.

use std::sync::atomic::Ordering;

use flota_sim::Trial;
use flota_sim::invariants;
use flota_sim::plan::ExtendedPlan;
use flota_sim::shrink::shrink_extended;

use crate::args::ShrinkArgs;
use crate::error::{End, Failure, Outcome};
use crate::progress::{Progress, Watch};
use crate::{output, plans, pool};

pub(crate) fn run(args: &ShrinkArgs) -> Outcome {
    let mut plan = match (&args.what.plan, args.what.scenario) {
        (Some(path), _) => plans::read(path, args.what.mutant)?,
        (None, Some(scenario)) => {
            plans::draw(scenario, args.seed.unwrap_or_default(), args.what.minutes, args.what.mutant)
        }
        (None, None) => return Err(Failure::usage("no scenario or --plan given")),
    };
    // The fidelity is saved in the plan, because the shrunk plan may fail only in that fidelity.
    plan.plan = args.what.in_fidelity(plan.plan);
    let run = |plan: &ExtendedPlan| Trial::extended(plan, |_| {});
    let Some(target) = run(&plan).failed() else {
        eprintln!("the plan passes, so there is nothing to shrink");
        return Ok(End::Holds);
    };
    let stop = pool::interrupt();
    let (progress, since) = (Progress::endless(), Watch::start());
    let (mut runs, mut best, before) = (0u64, Sizes::of(&plan).all, Sizes::of(&plan));
    let small = shrink_extended(plan, |candidate| {
        // After an interrupt every candidate counts as passing, so the shrinker returns its best plan so far. The first
        // run must still fail, because it sets the target invariant.
        if runs > 0 && stop.load(Ordering::Relaxed) {
            return None;
        }
        runs += 1;
        let failed = run(candidate).failed();
        if failed == Some(target) {
            best = Sizes::of(candidate).all;
        }
        progress.say(format!("{}: {best} items after {runs} runs", invariants::title(target)));
        failed
    });
    progress.end();
    let trial = run(&small);
    let text = trial.failure().map_or("", |failure| failure.text.as_str());
    eprintln!("the shrunk plan still fails with {}: {text}", invariants::title(target));
    eprintln!("before  {before}");
    eprintln!("after   {}", Sizes::of(&small));
    eprintln!("{runs} runs in {}", output::span(since.elapsed()));
    let comment = args.comment.clone().unwrap_or_else(|| format!("{}: {text}", invariants::title(target)));
    let json = plans::to_json(&small, Some(&comment));
    match &args.out {
        None => output::write(&json)?,
        Some(path) => {
            output::file(path, &json)?;
            eprintln!("reproduce  flota-sim run --plan {}", path.display());
        }
    }
    Ok(if stop.load(Ordering::Relaxed) { End::Interrupted } else { End::Fails })
}

/// The size of a plan.
struct Sizes {
    all: usize,
    brokers: usize,
    services: usize,
    work: usize,
    faults: usize,
    ms: u64,
}

impl Sizes {
    fn of(ExtendedPlan { plan, extensions, .. }: &ExtendedPlan) -> Self {
        Self {
            all: plan.items() + extensions.permanent_faults.len(),
            brokers: plan.brokers.len(),
            services: plan.services.len(),
            work: plan.work.len(),
            faults: plan.faults.len() + extensions.permanent_faults.len(),
            ms: plan.heal_at_ms,
        }
    }
}

impl std::fmt::Display for Sizes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { all, brokers, services, work, faults, ms } = self;
        write!(f, "{all} items: {brokers} brokers, {services} services, {work} messages, {faults} faults; {ms} ms")
    }
}
