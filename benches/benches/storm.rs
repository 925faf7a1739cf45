//! Measures how 200 services reconnect after a broker restarts. It is simulated, so every machine gives the same
//! result.
//!
//! ```sh
//! cargo bench -p flota-benches --bench storm
//! ```
//!
//! Each service sends and consumes. The benchmark fails if a service is not connected 30 s after the restart, or if an
//! oracle reports a violation, such as a lost or unhandled message.
//!
//! Times start at the announcement, or for a configured broker when it accepts connections again. Without
//! announcements, services detect the restart only by reconnecting, with a backoff.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::rc::Rc;

use flota_core::output::BrokerChange;
use flota_sim::World;
use flota_sim::plan::{BrokerPlan, Consume, Fault, Network, Plan, ServicePlan, Trouble, Work};
use flota_sim::seen::{Host, What};

const SERVICES: u32 = 200;
const AWAY_FROM_MS: u64 = 10_000;
/// The maximum reconnect backoff.
const PATIENCE_MS: u64 = 30_000;

fn main() -> ExitCode {
    println!(
        "{:24} {:>9} {:>14} {:>14} {:>19}",
        "", "downtime", "half connected", "all connected", "peak connects/10 ms"
    );
    let mut all_good = true;
    for (name, interval_ms) in [("announced every second", 1_000), ("configured", 0)] {
        for away_ms in [2_000, 60_000] {
            all_good &= restart(name, interval_ms, away_ms);
        }
    }
    if all_good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Observations after the broker has restarted.
#[derive(Default)]
struct Storm {
    /// For each service, the microseconds until the broker was ready again.
    back: BTreeMap<u32, u64>,
    /// The number of connections that the broker accepted in each 10 ms window.
    accepted: BTreeMap<u64, u32>,
}

fn restart(name: &str, interval_ms: u64, away_ms: u64) -> bool {
    let back_us = (AWAY_FROM_MS + away_ms) * 1_000;
    let storm = Rc::new(RefCell::new(Storm::default()));
    let seeing = Rc::clone(&storm);
    let mut world = World::new(plan(interval_ms, away_ms));
    world.watch(move |seen| {
        if seen.at < back_us {
            return;
        }
        let mut storm = seeing.borrow_mut();
        match (seen.host, &seen.what) {
            (Host::Service(service), What::Fleet { change: BrokerChange::Ready, .. }) => {
                storm.back.entry(service).or_insert(seen.at - back_us);
            }
            (Host::Broker(_), What::Accepted(_)) => *storm.accepted.entry(seen.at / 10_000).or_default() += 1,
            _ => {}
        }
    });
    let report = world.run();
    let storm = storm.borrow();
    let mut back: Vec<u64> = storm.back.values().map(|us| us / 1_000).collect();
    back.sort_unstable();
    let at = |part: usize| back.get(part).copied().unwrap_or(u64::MAX);
    let (half, all) = (at(SERVICES as usize / 2 - 1), at(SERVICES as usize - 1));
    let most = storm.accepted.values().max().copied().unwrap_or(0);
    println!("{name:24} {:>7} s {half:>11} ms {all:>11} ms {most:>19}", away_ms / 1_000);
    for violation in &report.violations {
        println!("    invariant {}: {}", violation.invariant, violation.text);
    }
    report.is_ok() && all <= PATIENCE_MS
}

fn plan(interval_ms: u64, away_ms: u64) -> Plan {
    let heal_at_ms = AWAY_FROM_MS + away_ms + PATIENCE_MS;
    let broker = BrokerPlan { interval_ms, service_us: 5, ..BrokerPlan::default() };
    let consume = Consume { topic: 0, group: 0, in_flight: 64, handler_us: 5_000, exclusive: None };
    let service = ServicePlan { consumes: vec![consume], ..ServicePlan::default() };
    // Each service sends one message every 10 s.
    let work = |n: u64| Work { at_ms: 1_000 + n * 50, service: (n % u64::from(SERVICES)) as u32, ..Work::default() };
    Plan {
        scenario: "storm".to_string(),
        seed: 1,
        network: Network { batch: 0, at_once: true, ..Network::default() },
        brokers: vec![broker],
        services: vec![service; SERVICES as usize],
        work: (0..(heal_at_ms - 1_000) / 50).map(work).collect(),
        faults: vec![Fault {
            at_ms: AWAY_FROM_MS,
            for_ms: away_ms,
            what: Trouble::BrokerCrash { broker: 0, machine: false },
        }],
        warm_up_ms: 3_000,
        heal_at_ms,
        ..Plan::default()
    }
}
