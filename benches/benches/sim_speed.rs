//! Measures the simulator's speed, in simulated seconds per second of CPU time, with all oracles on.
//!
//! ```sh
//! cargo bench -p flota-benches --bench sim_speed
//! ```
//!
//! Each case has a floor, about a tenth of its speed on a machine from 2025. The benchmark fails below the floor,
//! because on any machine that indicates a scaling bug.
//!
//! A word after `--` selects the cases whose names contain it. `FLOTA_LARGE=1` adds a case with 1,000 brokers and 2,000
//! services, which takes several minutes and gigabytes.

use std::cell::Cell;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use flota_sim::apps::Apps;
use flota_sim::plan::{BrokerPlan, Consume, Fidelity, Network, Plan, ServicePlan, Work};
use flota_sim::scenario::Scenario;
use flota_sim::seen::What;
use flota_sim::{Report, World};
use flota_tokio::{Client, Job};

struct Case {
    name: &'static str,
    plan: Plan,
    /// The minimum simulated seconds per CPU second.
    floor: f64,
}

fn main() -> ExitCode {
    let mut cases = vec![
        Case { name: "10 idle brokers join and leave", plan: Scenario::Idle.draw(0, 1_800_000), floor: 400.0 },
        Case { name: "200 commands/s, engine only", plan: steady(Fidelity::Fast), floor: 40.0 },
        Case { name: "200 commands/s, driver and client", plan: steady(Fidelity::Full), floor: 8.0 },
        Case { name: "100 brokers, 200 services", plan: part_of_large(100, 200), floor: 0.4 },
    ];
    if std::env::var_os("FLOTA_LARGE").is_some() {
        cases.push(Case { name: "1,000 brokers, 2,000 services", plan: part_of_large(1_000, 2_000), floor: 0.004 });
    }
    let wanted: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    let is_wanted = |name: &str| wanted.is_empty() || wanted.iter().any(|word| name.contains(word.as_str()));
    cases.retain(|case| is_wanted(case.name));
    println!("{:34} {:>10} {:>9} {:>12} {:>11} {:>9}", "", "simulated", "CPU time", "commands", "events/s", "ratio");
    let mut slow = false;
    for case in cases {
        slow |= !measure(case);
    }
    if is_wanted(APPS) {
        slow |= !measure_apps();
    }
    if slow { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Runs one case and prints its line. Returns whether it reached its floor without violating an invariant.
#[allow(clippy::cast_precision_loss, reason = "counts of a minute")]
fn measure(case: Case) -> bool {
    let (report, commands, took) = run(case.plan);
    let simulated = report.simulated_us as f64 / 1e6;
    let ratio = simulated / took;
    println!(
        "{:34} {simulated:8.0} s {took:7.2} s {:10.0} /s {:11.0} {ratio:7.1} ×{}",
        case.name,
        commands as f64 / simulated,
        report.events as f64 / took,
        if ratio < case.floor { format!("  too slow: the floor is {} ×", case.floor) } else { String::new() }
    );
    for violation in &report.violations {
        println!("    invariant {}: {}", violation.invariant, violation.text);
    }
    ratio >= case.floor && report.is_ok()
}

fn run(plan: Plan) -> (Report, u64, f64) {
    let commands = Rc::new(Cell::new(0));
    let count = Rc::clone(&commands);
    let mut world = World::new(plan);
    world.watch(move |seen| {
        if matches!(seen.what, What::Executed { .. }) {
            count.set(count.get() + 1);
        }
    });
    let began = processor_time();
    let report = world.run();
    (report, commands.get(), (processor_time() - began).as_secs_f64())
}

const APPS: &str = "async apps, 10 messages/s";

/// Runs three brokers and three async services for ten minutes. Returns whether the run reached its floor.
fn measure_apps() -> bool {
    const SECONDS: u32 = 600;
    const FLOOR: f64 = 50.0;
    let handle = async |_: Job| tokio::time::sleep(Duration::from_millis(20)).await;
    let billing = move |client: Client, _| client.topic("orders").group("billing").run(handle);
    let apps = Apps::new(1).brokers(3).service("billing", 3, billing).test(async |client, env| {
        let mut ticks = tokio::time::interval(Duration::from_millis(100));
        for order in 0..SECONDS * 10 {
            ticks.tick().await;
            client.topic("orders").send(format!("order {order}")).await?;
        }
        env.settle().await;
        Ok(())
    });
    let began = processor_time();
    let failure = apps.run().err();
    let took = (processor_time() - began).as_secs_f64();
    let ratio = f64::from(SECONDS) / took;
    let verdict = if ratio < FLOOR { format!("  too slow: the floor is {FLOOR} ×") } else { String::new() };
    println!("{APPS:34} {SECONDS:8} s {took:7.2} s {:25} {ratio:7.1} ×{verdict}", "");
    failure.inspect(|failure| println!("{failure}")).is_none() && ratio >= FLOOR
}

/// The CPU time that this process has used.
fn processor_time() -> Duration {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(u64::try_from(used.tv_sec).unwrap_or(0), u32::try_from(used.tv_nsec).unwrap_or(0))
}

/// Three brokers and four services that send and consume, at about 200 commands per simulated second for ten minutes.
fn steady(fidelity: Fidelity) -> Plan {
    const MS: u64 = 600_000;
    let consume = Consume { topic: 0, group: 0, in_flight: 64, handler_us: 5_000, exclusive: None };
    let broker = BrokerPlan { service_us: 20, ..BrokerPlan::default() };
    let service = ServicePlan { consumes: vec![consume], ..ServicePlan::default() };
    let work = |n: u64| Work { at_ms: 1_000 + n * 16, service: (n % 4) as u32, ..Work::default() };
    Plan {
        scenario: "steady".to_string(),
        seed: 1,
        network: Network { batch: 0, ..Network::default() },
        brokers: vec![broker; 3],
        services: vec![service; 4],
        work: (0..MS / 16).map(work).collect(),
        warm_up_ms: 1_000,
        heal_at_ms: 1_000 + MS,
        fidelity,
        ..Plan::default()
    }
}

/// The scenario `large` without faults, cut to the given numbers of hosts.
fn part_of_large(brokers: usize, services: usize) -> Plan {
    let mut plan = Scenario::Large.draw(0, Scenario::Large.usual_ms());
    plan.brokers.truncate(brokers);
    plan.services.truncate(services);
    plan.work.iter_mut().for_each(|work| work.service %= services as u32);
    plan.faults.clear();
    plan
}
