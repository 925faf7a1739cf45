//! The command-line arguments and their help.

use std::ops::Range;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use flota_core::mutant::Mutant;
use flota_sim::plan::{Fidelity, Plan};
use flota_sim::scenario::AnyScenario;

/// Test Flota in a deterministic simulation of brokers, services, networks and clocks
///
/// A scenario and a seed generate a plan: the hosts, messages and faults of one run. The same plan always produces the
/// same run, and Flota's invariants are checked at every event.
#[derive(Debug, Parser)]
#[command(name = "flota-sim", version, propagate_version = true, max_term_width = 100, after_help = HELP)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run seeds of a scenario, or a saved plan, and check the invariants
    ///
    /// A failure shows the violated invariant, the last 40 lines of the trace, and the commands that reproduce, shrink
    /// and draw the run. The summary counts how often the runs reached rare situations. With 100 seeds or more, counts
    /// below the scenario's minimums also fail the command, unless --full, --minutes or --mutant is given.
    #[command(after_help = RUN_HELP)]
    Run(RunArgs),
    /// Print the plan of a seed as JSON, without running it
    ///
    /// The plan lists the hosts, settings, messages and faults of the run. You can edit it and pass it to `flota-sim run
    /// --plan`.
    #[command(after_help = PLAN_HELP)]
    Plan(PlanArgs),
    /// Reduce a failing plan to a small one that violates the same invariant
    ///
    /// Removes messages, faults and hosts for as long as the run still fails. Ctrl-C stops early and saves the smallest
    /// plan so far. The exit code is 1 if the plan fails, and 0 if there is nothing to shrink.
    #[command(after_help = SHRINK_HELP)]
    Shrink(ShrinkArgs),
    /// Check that the invariants catch each mutant, a deliberate bug in Flota
    ///
    /// Runs seeds with each mutant until the invariant that it targets is violated; a panic alone does not count. The
    /// exit code is 1 if a mutant is not caught. Each run lasts 0.5 simulated minutes, or 1.5 in the scenario
    /// `operator`. Mutants named driver-* run with --full.
    #[command(after_help = MUTANTS_HELP)]
    Mutants(MutantArgs),
    /// List the scenarios and their default durations
    #[command(after_help = SCENARIOS_HELP)]
    Scenarios,
}

const HELP: &str = "\
Examples:
  # List the scenarios, then run 200 seeds of one
  flota-sim scenarios
  flota-sim run swarm --seeds 0..200

  # See what a failure looks like, by enabling a deliberate bug
  flota-sim run calm --seed 0 --mutant ack-at-delivery

Exit codes: 0 passed, 1 failed, 2 invalid usage, 130 interrupted.";

const RUN_HELP: &str = "\
Examples:
  # Run seeds 0 to 199 and save the plan of the first failure
  flota-sim run swarm --seeds 0..200 --save failed.json

  # Replay a saved plan and write its whole trace
  flota-sim run --plan failed.json --trace trace.txt

  # Draw one run
  flota-sim run churn --seed 7 --html run.html";

const PLAN_HELP: &str = "\
Examples:
  # Print the plan of a 30-second run
  flota-sim plan churn --seed 7 --minutes 0.5";

const SHRINK_HELP: &str = "\
Examples:
  # Shrink a failing seed, then draw the result
  flota-sim shrink calm --seed 0 --mutant ack-at-delivery --out small.json
  flota-sim run --plan small.json --html small.html

  # Shrink a saved plan
  flota-sim shrink --plan failed.json --out small.json";

const MUTANTS_HELP: &str = "\
Examples:
  # Check every mutant
  flota-sim mutants

  # Check one mutant, then replay the scenario and seed that the table shows
  flota-sim mutants --only ack-at-delivery
  flota-sim run swarm --seed 0 --minutes 0.5 --mutant ack-at-delivery";

const SCENARIOS_HELP: &str = "\
Examples:
  flota-sim scenarios";

/// The arguments that select a plan, shared by `run` and `shrink`.
#[derive(Clone, Debug, Args)]
pub(crate) struct What {
    /// The scenario that generates the plan; see `flota-sim scenarios`
    #[arg(value_parser = scenario, required_unless_present = "plan")]
    pub(crate) scenario: Option<AnyScenario>,
    /// Use a saved plan instead of a scenario
    #[arg(long, value_name = "FILE", conflicts_with_all = ["scenario", "minutes"])]
    pub(crate) plan: Option<PathBuf>,
    /// Simulated minutes of workload and faults, such as 0.5 [default: set by the scenario]
    #[arg(long, value_name = "MINUTES", value_parser = minutes)]
    pub(crate) minutes: Option<u64>,
    /// Enable a mutant, a deliberate bug in Flota; see `flota-sim mutants`
    #[arg(long, value_name = "NAME", value_parser = mutant)]
    pub(crate) mutant: Option<Mutant>,
    /// Simulate the real driver and client as well as the engine
    #[arg(long)]
    pub(crate) full: bool,
}

impl What {
    /// Applies `--full` to `plan`. A saved plan that already has full fidelity keeps it.
    pub(crate) fn in_fidelity(&self, plan: Plan) -> Plan {
        if self.full { Plan { fidelity: Fidelity::Full, ..plan } } else { plan }
    }
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) what: What,
    /// Run one seed
    #[arg(long, value_name = "N", conflicts_with_all = ["seeds", "plan"], required_unless_present_any = ["seeds", "plan"])]
    pub(crate) seed: Option<u64>,
    /// Run the seeds from A up to, but not including, B
    #[arg(long, value_name = "A..B", value_parser = seeds, conflicts_with = "plan")]
    pub(crate) seeds: Option<Range<u64>>,
    /// Print one JSON line per seed, in seed order, then a summary line
    #[arg(long)]
    pub(crate) json: bool,
    /// Write an HTML page with a timeline of the run (not with --seeds)
    #[arg(long, value_name = "FILE", conflicts_with = "seeds")]
    pub(crate) html: Option<PathBuf>,
    /// Write the timeline of the run as an SVG image (not with --seeds)
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "html", "trace"])]
    pub(crate) svg: Option<PathBuf>,

    /// Write the whole trace of the run as text (not with --seeds)
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "html"])]
    pub(crate) trace: Option<PathBuf>,
    /// Save the plan as JSON; with --seeds, save the plan of the first failure
    #[arg(long, value_name = "FILE")]
    pub(crate) save: Option<PathBuf>,
    /// Number of runs in parallel [default: one per core]
    #[arg(long, value_name = "N")]
    pub(crate) jobs: Option<usize>,
}

#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    /// The scenario that generates the plan; see `flota-sim scenarios`
    #[arg(value_parser = scenario)]
    pub(crate) scenario: AnyScenario,
    /// The seed of the plan
    #[arg(long, value_name = "N")]
    pub(crate) seed: u64,
    /// Simulated minutes of workload and faults, such as 0.5 [default: set by the scenario]
    #[arg(long, value_name = "MINUTES", value_parser = minutes)]
    pub(crate) minutes: Option<u64>,
    /// Enable a mutant, a deliberate bug in Flota; see `flota-sim mutants`
    #[arg(long, value_name = "NAME", value_parser = mutant)]
    pub(crate) mutant: Option<Mutant>,
}

#[derive(Debug, Args)]
pub(crate) struct ShrinkArgs {
    #[command(flatten)]
    pub(crate) what: What,
    /// The seed that fails
    #[arg(long, value_name = "N", conflicts_with = "plan", required_unless_present = "plan")]
    pub(crate) seed: Option<u64>,
    /// Write the shrunk plan to FILE [default: standard output]
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// A description of the bug, saved in the plan [default: the violation message]
    #[arg(long, value_name = "TEXT")]
    pub(crate) comment: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct MutantArgs {
    /// Seeds to try per scenario; the scenario most likely to catch the mutant gets 16 times as many
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub(crate) seeds: u64,
    /// Check only this mutant; may be repeated
    #[arg(long, value_name = "NAME", value_parser = mutant)]
    pub(crate) only: Vec<Mutant>,
    /// Try first the runs that caught each mutant in FILE, the output of an earlier --json run
    #[arg(long, value_name = "FILE")]
    pub(crate) hints: Option<PathBuf>,
    /// Print one JSON line per mutant, including its description
    #[arg(long)]
    pub(crate) json: bool,
    /// Number of mutants checked in parallel [default: one per core]
    #[arg(long, value_name = "N")]
    pub(crate) jobs: Option<usize>,
}

fn scenario(name: &str) -> Result<AnyScenario, String> {
    AnyScenario::named(name).ok_or_else(|| {
        let names: Vec<&str> = AnyScenario::all().map(AnyScenario::name).collect();
        format!("unknown scenario; expected one of: {}", names.join(", "))
    })
}

fn mutant(name: &str) -> Result<Mutant, String> {
    if cfg!(not(feature = "mutants")) {
        return Err("this build has no mutants; rebuild with the `mutants` feature".to_string());
    }
    name.parse()
        .map_err(|error: flota_core::mutant::NoSuchMutant| format!("{error}; `flota-sim mutants` prints the names"))
}

/// Parses a half-open range such as `3..17`.
fn seeds(text: &str) -> Result<Range<u64>, String> {
    let wrong = || "expected a range such as 0..200 (the end is exclusive)".to_string();
    let (from, to) = text.split_once("..").ok_or_else(wrong)?;
    let range = from.parse().map_err(|_| wrong())?..to.parse().map_err(|_| wrong())?;
    if range.is_empty() { Err("the range is empty (the end is exclusive)".to_string()) } else { Ok(range) }
}

/// Parses minutes, which may have decimals, into milliseconds.
fn minutes(text: &str) -> Result<u64, String> {
    let minutes: f64 = text.parse().map_err(|_| "expected a number of minutes".to_string())?;
    if (0.05..=10_000.0).contains(&minutes) {
        return Ok((minutes * 60_000.0).round() as u64);
    }
    Err("expected 0.05 to 10000 minutes".to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_has_examples_that_parse() {
        let mut commands = vec![Cli::command()];
        while let Some(command) = commands.pop() {
            let name = command.get_name();
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let section = help.strip_prefix("Examples:\n").unwrap_or_else(|| panic!("{name} has no Examples section"));
            let examples = section.lines().filter_map(|line| line.strip_prefix("  "));
            let mut shows_command = false;
            for line in examples {
                assert!(line.len() <= 98, "help wraps at 100 columns: {line}");
                if !line.starts_with('#') {
                    assert!(line.starts_with("flota-sim "), "{line}");
                    // `--mutant` and `--only` are refused in a build without mutants.
                    let unavailable = cfg!(not(feature = "mutants")) && line.contains("mutant");
                    if let Err(error) = Cli::try_parse_from(line.split_whitespace()) {
                        assert!(unavailable, "{line}: {error}");
                    }
                    shows_command |= line.split_whitespace().take(2).any(|word| word == name);
                }
            }
            assert!(shows_command, "no example shows {name}");
            commands.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn seeds_are_half_open_and_not_empty() {
        assert_eq!(seeds("3..7"), Ok(3..7));
        assert!(seeds("7..7").is_err() && seeds("7").is_err() && seeds("a..b").is_err());
    }

    #[test]
    fn minutes_have_decimals() {
        assert_eq!(minutes("0.5"), Ok(30_000));
        assert!(minutes("0").is_err() && minutes("-1").is_err() && minutes("NaN").is_err());
    }
}
