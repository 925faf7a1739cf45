//! The invariants hold on servers that deny commands or close idle connections.

use std::cell::RefCell;
use std::rc::Rc;

use flota_sim::Trial;
use flota_sim::plan::{BrokerPlan, Calls, Consume, ExtendedPlan, Fidelity, Listens, Plan, Serves, ServicePlan, Work};
use flota_sim::scenario::Scenario;
use flota_sim::seen::{CallEnd, Seen, What};

const DANGEROUS: &[&str] = &["INFO", "CONFIG", "CLIENT UNBLOCK", "CLIENT KILL", "CLIENT LIST"];
const SCENARIOS: [Scenario; 6] =
    [Scenario::Calm, Scenario::Rolling, Scenario::Rebalance, Scenario::Lists, Scenario::Calls, Scenario::Broadcast];

fn restricted(plan: Plan, denied: &[&str], idle_timeout_s: Option<u64>) -> ExtendedPlan {
    let mut plan = ExtendedPlan::from(plan);
    plan.extensions.denied_commands = denied.iter().map(ToString::to_string).collect();
    plan.extensions.idle_timeout_s = idle_timeout_s;
    plan
}

/// `FLOTA_SIM_SEEDS` sets the number of seeds per scenario.
fn scenarios_hold(denied: &[&str], idle_timeout_s: Option<u64>) {
    let seeds = std::env::var("FLOTA_SIM_SEEDS").map_or(1, |seeds| seeds.parse().expect("a number"));
    let mut failures = Vec::new();
    for (scenario, seed) in SCENARIOS.into_iter().flat_map(|scenario| (0..seeds).map(move |seed| (scenario, seed))) {
        let trial = Trial::extended(&restricted(scenario.draw(seed, 15_000), denied, idle_timeout_s), |_| {});
        failures.extend(trial.failure().map(|failure| format!("{} {seed}: {failure:?}", scenario.name())));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn scenarios_hold_without_client() {
    scenarios_hold(&["CLIENT"], None);
}

#[test]
fn scenarios_hold_without_dangerous_commands() {
    scenarios_hold(DANGEROUS, None);
}

#[test]
fn scenarios_hold_with_an_idle_timeout() {
    scenarios_hold(&[], Some(1));
}

/// Those of [`slow_fleet`]: one for commands per service, and one for each reader.
const CONNECTIONS: usize = 6;

/// Handlers and pauses often outlast the timeout, and nothing else goes wrong.
fn slow_fleet(fidelity: Fidelity) -> Plan {
    let caller = ServicePlan {
        calls: vec![Calls { service: 0, every_ms: 1_000, timeout_ms: Calls::PATIENCE_MS, own_channels: false }],
        ..ServicePlan::default()
    };
    let worker = ServicePlan {
        serves: vec![Serves { service: 0, in_flight: 64, handler_us: 800_000 }],
        consumes: vec![Consume { topic: 0, group: 0, in_flight: 1, handler_us: 3_000_000, exclusive: None }],
        listens: vec![Listens { channel: 0, most: 1, takes_us: 3_000_000 }],
        ..ServicePlan::default()
    };
    let work = |n: u64| Work { at_ms: 3_000 + 4_100 * n, broadcast: n % 2 == 1, ..Work::default() };
    Plan {
        fidelity,
        brokers: vec![BrokerPlan::default()],
        services: vec![caller, worker],
        work: (0..12).map(work).collect(),
        warm_up_ms: 3_000,
        heal_at_ms: 60_000,
        ..Plan::default()
    }
}

#[test]
fn an_idle_timeout_closes_each_connection_at_most_once_and_fails_no_call() {
    for (fidelity, denied) in [(Fidelity::Fast, &[][..]), (Fidelity::Fast, DANGEROUS), (Fidelity::Full, DANGEROUS)] {
        let (closed, ends) = (Rc::new(RefCell::new(Vec::new())), Rc::new(RefCell::new(Vec::new())));
        let (closed_at, call_ends) = (Rc::clone(&closed), Rc::clone(&ends));
        let watcher = move |seen: &Seen| match &seen.what {
            What::Closed { .. } => closed_at.borrow_mut().push(seen.at),
            What::CallEnded { end, .. } => call_ends.borrow_mut().push((seen.at, *end)),
            _ => {}
        };
        let trial = Trial::extended(&restricted(slow_fleet(fidelity), denied, Some(1)), |world| world.watch(watcher));
        assert!(trial.report.is_ok(), "{fidelity:?} {denied:?}: {:?}", trial.report.violations);
        let (closed, ends) = (closed.borrow(), ends.borrow());
        assert!((1..=CONNECTIONS).contains(&closed.len()), "{fidelity:?} {denied:?}: {closed:?}");
        let lost: Vec<_> =
            ends.iter().filter(|(_, end)| !matches!(end, CallEnd::Answered(_) | CallEnd::Failed)).collect();
        assert!(ends.len() > 3 && lost.is_empty(), "{fidelity:?} {denied:?}: {lost:?}, closed at {closed:?}");
    }
}
