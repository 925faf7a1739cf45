//! Three healthy brokers and one whose replies are late, against the three alone.

use std::time::Duration;

use super::client::Workload;
use super::figure::{Aim, Figure, Unit, median};
use super::meter::Measured;
use super::proxy::{Proxies, Shape};
use super::{Bench, backlog};
use crate::e2e::job::Outcome;

const DELAY: Duration = Duration::from_millis(50);
const HEALTHY: usize = 3;

/// Compares the rates of a workload.
///
/// # Errors
///
/// A server or a client fails.
pub(super) fn rate(bench: &Bench, workload: Workload) -> Outcome<Vec<Figure>> {
    let rounds = rounds(bench, workload)?;
    let pairs: Vec<_> = rounds.iter().map(|(four, three)| (four.per_second(), three.per_second())).collect();
    let title = format!("3 brokers + 1 late, against the 3: {}", workload.label());
    let figure = Figure::new(title, Unit::PerSecond, Some(Aim::AtLeast(0.8)), &pairs);
    Ok(vec![Figure { late_per_second: Some(late_rate(&rounds)), ..figure }])
}

/// Compares the 99th percentile of the time from submitting a message to its confirmation.
///
/// # Errors
///
/// A server or a client fails.
pub(super) fn p99(bench: &Bench) -> Outcome<Vec<Figure>> {
    let rounds = rounds(bench, Workload::Paced)?;
    let pairs: Vec<_> = rounds.iter().map(|(four, three)| (four.p99_micros, three.p99_micros)).collect();
    let title = format!("3 brokers + 1 late, against the 3: {}", Workload::Paced.label());
    let figure = Figure::new(title, Unit::Micros, Some(Aim::AtMost(2.0)), &pairs);
    Ok(vec![Figure { late_per_second: Some(late_rate(&rounds)), ..figure }])
}

/// The results with and without the late broker, for each round.
fn rounds(bench: &Bench, workload: Workload) -> Outcome<Vec<(Measured, Measured)>> {
    let mut servers = bench.servers(HEALTHY + 1)?;
    let proxy = Proxies::start(bench.server_core, &[(servers[HEALTHY].port, Shape::Delay(DELAY))])?;
    let mut ports: Vec<u16> = servers[..HEALTHY].iter().map(|server| server.port).collect();
    ports.extend(proxy.ports());
    // Enough for the warm-up and the window. On a faster machine, the window ends early.
    let messages = bench.scaled(if workload == Workload::Pop { 120_000 } else { 300_000 });
    backlog::save(bench, &mut servers, workload, messages)?;
    bench.rounds(|| {
        let mut turn = |ports: &[u16]| {
            backlog::restore(&mut servers)?;
            bench.turn(workload, ports, messages)
        };
        let three = turn(&ports[..HEALTHY])?;
        Ok((turn(&ports)?, three))
    })
}

/// The messages per second that passed through the late broker.
fn late_rate(rounds: &[(Measured, Measured)]) -> f64 {
    median(rounds.iter().map(|(four, _)| four.by_broker[HEALTHY] as f64 / four.seconds))
}
