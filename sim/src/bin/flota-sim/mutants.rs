//! `flota-sim mutants`: shows that each oracle can fail.

mod hints;

use std::collections::BTreeSet;
use std::fmt::Write;
use std::io::{self, IsTerminal};
use std::sync::atomic::{AtomicBool, Ordering};

use flota_core::mutant::Mutant;
use flota_sim::invariants::PANIC;
use flota_sim::plan::{ExtendedPlan, Fidelity, Plan};
use flota_sim::scenario::{AnyScenario, Scenario};
use flota_sim::{Report, Trial, World, fidelity, lease};
use serde::Serialize;

use self::hints::Hints;
use crate::args::MutantArgs;
use crate::error::{End, Failure, Outcome};
use crate::output::{self, Style};
use crate::progress::Progress;
use crate::{plans, pool};

pub(crate) fn run(args: &MutantArgs) -> Outcome {
    if cfg!(not(feature = "mutants")) {
        return Err(Failure::usage("this build has no mutants").hint("rebuild with the `mutants` feature"));
    }
    let all: Vec<Mutant> = if args.only.is_empty() { Mutant::ALL.to_vec() } else { args.only.clone() };
    let hints = args.hints.as_deref().map(Hints::read).transpose()?.unwrap_or_default();
    let stop = pool::interrupt();
    let mut progress = Progress::over(all.len() as u64, "mutants");
    let style = Style::for_stream(io::stdout().is_terminal());
    let (mut caught, mut missed) = (0, 0);
    if !args.json {
        output::write(&format!("{}\n", style.dim(HEADING)))?;
    }
    let work = |n: u64| all.get(n as usize).map(|mutant| hunt(*mutant, hints.run_for(*mutant), args.seeds, &stop));
    pool::run(0..all.len() as u64, args.jobs, &stop, work, |row| {
        let Some(row) = row else { return Ok(()) };
        progress.one(row.simulated_us);
        if row.caught {
            caught += 1
        } else {
            missed += 1
        }
        progress.above(|| if args.json { output::json(&row) } else { output::write(&row.line(style)) })
    })?;
    progress.end();
    let interrupted = stop.load(Ordering::Relaxed);
    if !args.json {
        output::write(&format!("{caught} caught, {missed} not caught\n"))?;
    }
    Ok(match (interrupted, missed) {
        (true, _) => End::Interrupted,
        (false, 0) => End::Holds,
        (false, _) => End::Fails,
    })
}

const HEADING: &str = "invariant  mutant                        runs  scenario   seed  also violated";

/// A run continues after its first violation to find others. This limit ends it, because some mutants spin.
const MOST_EVENTS: u64 = 600_000;

/// The duration of the workload. Many short runs find more than a few long ones.
const FOR_MS: u64 = 30_000;

/// The seed multiplier for the scenario most likely to catch a mutant. Any change to a scenario generates different
/// runs, and a mutant that shows in one run of ten must not survive by chance.
const AT_HOME: u64 = 16;

/// The invariant that both fidelities give the same outcomes without faults.
const AGREE: u8 = 44;

/// The result for one mutant.
#[derive(Serialize)]
struct Row {
    invariant: u8,
    mutant: &'static str,
    what: &'static str,
    caught: bool,
    /// The number of runs until the mutant was caught, or in total if it was not.
    runs: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    scenario: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    seed: Option<u64>,
    /// The other invariants violated in the run that caught the mutant, or in any run if none did.
    others: BTreeSet<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    panic: Option<String>,
    #[serde(skip)]
    simulated_us: u64,
}

/// Runs seeds until the invariant that `mutant` targets is violated, starting with the run `hint`.
fn hunt(mutant: Mutant, hint: Option<(AnyScenario, u64)>, seeds: u64, stop: &AtomicBool) -> Row {
    let target = mutant.invariants().first().copied().unwrap_or_default();
    let mut row = Row {
        invariant: target,
        mutant: mutant.name(),
        what: mutant.what(),
        caught: false,
        runs: 0,
        scenario: None,
        seed: None,
        others: BTreeSet::new(),
        panic: None,
        simulated_us: 0,
    };
    if mutant.is_in_lease() {
        return hunt_lease(mutant, row);
    }
    let search = scenarios(mutant).into_iter().enumerate().flat_map(|(at, scenario)| {
        let seeds = if at == 0 { seeds.saturating_mul(AT_HOME) } else { seeds };
        (0..seeds).map(move |seed| (scenario, seed))
    });
    for (scenario, seed) in hint.into_iter().chain(search) {
        if stop.load(Ordering::Relaxed) {
            return row;
        }
        // A drain reports a broker as empty only after every producer must have learned of it, which needs a longer
        // run.
        let for_ms = match scenario {
            AnyScenario::Basic(Scenario::Operator) => 3 * FOR_MS,
            AnyScenario::Planned | AnyScenario::Crowd | AnyScenario::CrowdQueues | AnyScenario::Workers => {
                scenario.usual_ms()
            }
            _ => FOR_MS,
        };
        let mut plan = plans::draw(scenario, seed, Some(for_ms), Some(mutant));
        if mutant.is_in_driver() {
            plan.plan.fidelity = Fidelity::Full;
        }
        // With a hint, only the result matters, and not which other invariants the mutant violates later.
        let until = hint.map(|_| target);
        let (report, broken) = if target == AGREE { in_both(plan.plan) } else { in_one(&plan, until) };
        row.runs += 1;
        row.simulated_us += report.simulated_us;
        if let Some(panic) = report.violations.iter().find(|violation| violation.invariant == PANIC) {
            row.panic.get_or_insert_with(|| panic.text.clone());
        }
        if broken.contains(&target) {
            row.caught = true;
            row.scenario = Some(scenario.name());
            row.seed = Some(seed);
            row.others = broken.into_iter().filter(|other| *other != target && *other != PANIC).collect();
            return row;
        }
        row.others.extend(broken.into_iter().filter(|other| *other != PANIC));
    }
    row
}

/// Checks a lease mutant. The lease machine runs without an engine, in its own short schedules.
fn hunt_lease(mutant: Mutant, row: Row) -> Row {
    const SEEDS: u64 = 300;
    let hunt = lease::hunt(mutant, SEEDS);
    Row {
        caught: hunt.found.is_some(),
        runs: hunt.runs,
        scenario: hunt.found.map(|_| "leases"),
        seed: hunt.found.map(|(_, seed)| seed),
        others: hunt.others,
        simulated_us: hunt.simulated_us,
        ..row
    }
}

/// Runs a plan and returns every invariant that it violates.
fn in_one(plan: &ExtendedPlan, until: Option<u8>) -> (Report, BTreeSet<u8>) {
    let prepare = |world: &mut World| {
        to_the_end(world);
        until.into_iter().for_each(|invariant| world.exhaust_until(invariant));
    };
    let report = Trial::extended(plan, prepare).report;
    let broken = report.violations.iter().map(|violation| violation.invariant).collect();
    (report, broken)
}

/// Like [`in_one`], but runs the plan without faults in both fidelities and compares the outcomes.
fn in_both(plan: Plan) -> (Report, BTreeSet<u8>) {
    let compared = fidelity::compare(&fidelity::without_faults(plan), to_the_end);
    let differs = compared.fast.is_ok() && !compared.differences().is_empty();
    let report = compared.full;
    // A run that hit the event limit has no outcomes to compare.
    let differs = differs && report.events < MOST_EVENTS;
    let broken = report.violations.iter().map(|violation| violation.invariant);
    let broken = broken.chain(differs.then_some(AGREE)).collect();
    (report, broken)
}

fn to_the_end(world: &mut World) {
    world.exhaust();
    world.limit_events(MOST_EVENTS);
}

/// The scenarios in which a mutant's invariant is checked.
fn scenarios(mutant: Mutant) -> Vec<AnyScenario> {
    match mutant.invariants().first() {
        Some(&AGREE) => vec![Scenario::Calm.into()],
        Some(66..=68) => vec![AnyScenario::Permanent],
        Some(69) => vec![AnyScenario::Signed],
        Some(70 | 71) => vec![AnyScenario::Unequal],
        Some(72) => vec![AnyScenario::Replicated],
        Some(73) => vec![AnyScenario::ShortDelays],
        Some(74 | 75) => vec![AnyScenario::Planned],
        _ if mutant == Mutant::DrainReusesKeys => vec![AnyScenario::Planned],
        _ if matches!(mutant, Mutant::ListAwaitsTurn | Mutant::CensusSparesDead) => vec![AnyScenario::CrowdQueues],
        Some(76 | 77) => vec![AnyScenario::Crowd],
        Some(78) => vec![AnyScenario::Workers],
        _ => basic_scenarios(mutant).into_iter().map(AnyScenario::from).collect(),
    }
}

/// Lists the scenario most likely to catch `mutant`, then the other fast scenarios.
fn basic_scenarios(mutant: Mutant) -> Vec<Scenario> {
    let first: &[Scenario] = match mutant {
        Mutant::GlobalCounter | Mutant::FiresEarly => &[Scenario::Calm],
        Mutant::RunForGood => &[Scenario::Wide],
        Mutant::DeadlineEarly => &[Scenario::Churn],
        Mutant::GiveUpForgetsDoubt => &[Scenario::Partition],
        Mutant::RefusalHidesDoubt
        | Mutant::DeadlineUnarmed
        | Mutant::ErrorKeepsSlot
        | Mutant::OomStopsReads
        | Mutant::DrainKeepsRotation
        | Mutant::RefusingKept
        | Mutant::StopNever => &[Scenario::Conditions],
        Mutant::OrphansForgotten | Mutant::ReadLossForgotten | Mutant::RetryOrphanDropped => &[Scenario::Answers],
        Mutant::LimitOffByOne
        | Mutant::BackoffHalved
        | Mutant::RetryNotDue
        | Mutant::RetryNever
        | Mutant::RetryStreamUnread
        | Mutant::AttemptForgotten
        | Mutant::RetryForAll => &[Scenario::Poison],
        Mutant::ScheduledAtOnce | Mutant::ScheduledUnmoved => &[Scenario::Retries],
        Mutant::TakeoverSkipped => &[Scenario::Takeover],
        Mutant::OldVerdictSent | Mutant::FencedIsTold | Mutant::LapseUnnoticed => &[Scenario::Pause],
        Mutant::LeaseForGood
        | Mutant::NextAtOnce
        | Mutant::BlockPasses
        | Mutant::AckUnasked
        | Mutant::ReleasedInHand => &[Scenario::Rebalance],
        Mutant::ExpiredDelivered | Mutant::CopiesUnasked | Mutant::CopyInHandAcked => &[Scenario::Copies],
        Mutant::ListDoneAtDelivery
        | Mutant::ListNotProlonged
        | Mutant::ListSweepNever
        | Mutant::ListNameCut
        | Mutant::ListCopied
        | Mutant::ListDeaf
        | Mutant::ListDelayIgnored => &[Scenario::Lists],
        Mutant::AnswerToAnyCall
        | Mutant::OneMinuteServed
        | Mutant::HeldForGood
        | Mutant::SilentWhileStopping
        | Mutant::ChecksFindNothing
        | Mutant::ChecksSilent => &[Scenario::Calls],
        Mutant::ListenerJumps
        | Mutant::LaterFromItsEnd
        | Mutant::BackUnnoticed
        | Mutant::CopiesHeard
        | Mutant::ChannelUncapped
        | Mutant::GapUnsaid => &[Scenario::Broadcast],
        Mutant::TakenIsGone | Mutant::MarkIgnored | Mutant::PausedReads => &[Scenario::Operator],
        Mutant::MovedKeysOvertake | Mutant::KeysLeaveAtOnce | Mutant::StrictPipelined => &[Scenario::Keys],
        Mutant::FullTableGrows | Mutant::NetworkUnchecked | Mutant::HostNameDialled => &[Scenario::Flood],
        _ => &[Scenario::Swarm],
    };
    let rest = [
        Scenario::Swarm,
        Scenario::Churn,
        Scenario::Crash,
        Scenario::Partition,
        Scenario::Flood,
        Scenario::Poison,
        Scenario::Retries,
        Scenario::Conditions,
        Scenario::Answers,
        Scenario::Rebalance,
        Scenario::Pause,
        Scenario::Takeover,
        Scenario::Exclusive,
        Scenario::Keys,
        Scenario::Copies,
        Scenario::Lists,
        Scenario::Calls,
        Scenario::Broadcast,
        Scenario::Wide,
        Scenario::Rolling,
        Scenario::Clocks,
        Scenario::Calm,
    ];
    let mut all = first.to_vec();
    all.extend(rest.into_iter().filter(|scenario| !first.contains(scenario)));
    all
}

impl Row {
    fn line(&self, style: Style) -> String {
        let mut text = format!("{:>9}  {:<28}", self.invariant, self.mutant);
        let others: Vec<String> = self.others.iter().map(u8::to_string).collect();
        let seed = self.seed.map_or(String::new(), |seed| seed.to_string());
        let _ = if self.caught {
            let scenario = self.scenario.unwrap_or_default();
            write!(text, "  {:>4}  {scenario:<9}  {seed:>4}  {}", self.runs, others.join(" "))
        } else {
            let missed = style.bad(&format!("{:<15}", "not caught"));
            write!(text, "  {:>4}  {missed}  {}", self.runs, others.join(" "))
        };
        if let Some(panic) = &self.panic {
            let _ = write!(text, "  ({panic})");
        }
        format!("{}\n", text.trim_end())
    }
}
