//! Generating, reading and writing plans.

use std::fmt::Write;
use std::path::Path;

use flota_core::mutant::Mutant;
use flota_sim::plan::ExtendedPlan;
use flota_sim::scenario::AnyScenario;
use serde::Serialize;

use crate::args::{PlanArgs, What};
use crate::error::{End, Failure, Outcome};
use crate::output;

/// `flota-sim plan`.
pub(crate) fn print(args: &PlanArgs) -> Outcome {
    output::write(&to_json(&draw(args.scenario, args.seed, args.minutes, args.mutant), None))?;
    Ok(End::Holds)
}

/// `flota-sim scenarios`.
pub(crate) fn scenarios() -> Outcome {
    let mut text = String::new();
    for scenario in AnyScenario::all() {
        let minutes = scenario.usual_ms() as f64 / 60_000.0;
        let _ = writeln!(text, "{:<10} {} ({minutes:.1} min)", scenario.name(), scenario.description());
    }
    output::write(&text)?;
    Ok(End::Holds)
}

/// Generates the plan of a seed.
pub(crate) fn draw(scenario: AnyScenario, seed: u64, for_ms: Option<u64>, mutant: Option<Mutant>) -> ExtendedPlan {
    let mut plan = scenario.draw(seed, for_ms.unwrap_or(scenario.usual_ms()));
    plan.plan.knobs.mutant = mutant.map(|mutant| mutant.name().to_string());
    plan
}

/// Reads a saved plan. `mutant`, if given, replaces the plan's mutant.
pub(crate) fn read(path: &Path, mutant: Option<Mutant>) -> Result<ExtendedPlan, Failure> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| Failure::io(format!("cannot read {}", path.display()), &error))?;
    let mut plan: ExtendedPlan = serde_json::from_str(&text).map_err(|error| {
        Failure::usage(format!("{} is not a valid plan: {error}", path.display()))
            .hint("create a plan with `flota-sim plan SCENARIO --seed N`")
    })?;
    if let Some(mutant) = mutant {
        plan.plan.knobs.mutant = Some(mutant.name().to_string());
    }
    if let Some(name) = &plan.plan.knobs.mutant
        && (cfg!(not(feature = "mutants")) || name.parse::<Mutant>().is_err())
    {
        let text = format!("{} enables the mutant \"{name}\", which this build does not have", path.display());
        return Err(Failure::usage(text));
    }
    Ok(plan)
}

/// Serializes a plan, with an optional comment that describes its failure.
pub(crate) fn to_json(plan: &ExtendedPlan, comment: Option<&str>) -> String {
    #[derive(Serialize)]
    struct Saved<'a> {
        #[serde(skip_serializing_if = "Option::is_none")]
        comment: Option<&'a str>,
        #[serde(flatten)]
        plan: &'a ExtendedPlan,
    }
    // A plan has numbers, text and lists, and always serializes.
    let mut text = serde_json::to_string_pretty(&Saved { comment, plan }).unwrap_or_default();
    text.push('\n');
    text
}

/// Returns the command-line arguments that select the same plan again.
pub(crate) fn named(what: &What, seed: u64) -> String {
    let mut words = match (&what.plan, what.scenario) {
        (Some(path), _) => format!("--plan {}", path.display()),
        (None, scenario) => format!("{} --seed {seed}", scenario.map_or("", AnyScenario::name)),
    };
    if let Some(ms) = what.minutes {
        let _ = write!(words, " --minutes {}", ms as f64 / 60_000.0);
    }
    if let Some(mutant) = what.mutant {
        let _ = write!(words, " --mutant {mutant}");
    }
    if what.full {
        words.push_str(" --full");
    }
    words
}
