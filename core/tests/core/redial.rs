//! The engine's backoff towards brokers that accept a connection and close it at once, on a simulated clock.

use std::collections::BTreeMap;
use std::time::Duration;

use flota_core::config::Config;
use flota_core::engine::{Engine, Incarnation};
use flota_core::output::{Closed, ClosedReason, Output};
use flota_core::rng::Seed;
use flota_core::time::{Mono, Now, Wall};

const BROKERS: usize = 20;

#[test]
fn brokers_that_close_at_once_are_redialled_with_backoff_and_jitter() {
    for seed in 0..20 {
        let dials = dials_in_30_seconds(seed);
        let counts: Vec<_> = dials.iter().map(Vec::len).collect();
        assert!(counts.len() == BROKERS && counts.iter().all(|count| (6..=12).contains(count)), "{seed}: {counts:?}");

        let mut fifth: Vec<_> = dials.iter().map(|dials| dials[4]).collect();
        fifth.sort();
        assert!(fifth[BROKERS - 1] - fifth[0] >= Duration::from_millis(200), "{seed}: {fifth:?}");
        let within_50_ms = |at: &Duration| fifth.iter().filter(|other| other.abs_diff(*at).as_millis() < 25).count();
        assert!(fifth.iter().map(within_50_ms).max() <= Some(10), "{seed}: {fifth:?}");
    }
}

/// Returns the times of the dials to each broker.
fn dials_in_30_seconds(seed: u64) -> Vec<Vec<Duration>> {
    let at = |mono: Mono| Now { mono, wall: Wall(1_700_000_000_000 + (mono.0 / 1_000) as i64) };
    let config = Config::brokers((0..BROKERS).map(|n| format!("127.0.0.1:{}", 7_000 + n))).expect("addresses");
    let mut now = at(Mono(0));
    let mut engine = Engine::new(config, Incarnation(1), Seed::from_u64(seed), now).expect("a valid configuration");
    let mut dials: BTreeMap<String, Vec<Duration>> = BTreeMap::new();
    while now.mono.0 < 30_000_000 {
        match engine.poll_output() {
            Output::Dial { conn, to } => {
                dials.entry(to.to_string()).or_default().push(Duration::from_micros(now.mono.0));
                engine.handle_connected(now, conn);
            }
            Output::Send { conn, .. } => {
                engine.handle_closed(now, conn, Closed { reason: ClosedReason::Eof, detail: String::new() });
            }
            Output::Wait(until) => {
                now = at(until.expect("a redial is scheduled"));
                engine.handle_timeout(now);
            }
            Output::Hangup(_) | Output::Datagram { .. } | Output::Event(_) => {}
        }
    }
    dials.into_values().collect()
}
