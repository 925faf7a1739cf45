//! Throughput against the number and the capacity of brokers.
//!
//! A proxy caps each server far below its real capacity, so that one core can run a fleet in which the brokers are the
//! limit. The client keeps 256 messages in flight for every fleet size.

use std::time::Instant;

use flota_benches::server::Server;

use super::client::Workload;
use super::figure::{Aim, Figure, Unit, median};
use super::proxy::{Proxies, Shape};
use super::{Bench, backlog};
use crate::e2e::job::{Outcome, Watch};

/// The messages per second of a broker with capacity 1.
const UNIT: u32 = 2_000;

/// Compares 2, 4 and 8 equal brokers with one.
///
/// # Errors
///
/// A server or a client fails.
pub(super) fn equal(bench: &Bench, workload: Workload) -> Outcome<Vec<Figure>> {
    const SIZES: [usize; 4] = [1, 2, 4, 8];
    let mut fleet = Capped::start(bench, workload, &[1; 8])?;
    let rounds = bench.rounds(|| SIZES.iter().map(|size| fleet.turn(0..*size)).collect::<Outcome<Vec<_>>>())?;
    let figures = SIZES.into_iter().enumerate().skip(1).map(|(at, size)| {
        let pairs: Vec<_> = rounds.iter().map(|turns| (turns[at].per_second, turns[0].per_second)).collect();
        let title = format!("{size} capped brokers, against 1: {}", workload.label());
        let figure = Figure::new(title, Unit::PerSecond, (size == 8).then_some(Aim::AtLeast(7.0)), &pairs);
        Figure { busy: Some(busy(&rounds, at)), ..figure }
    });
    Ok(figures.collect())
}

/// Compares brokers with capacities 1:1:2:4 with the sum of their rates alone.
///
/// # Errors
///
/// A server or a client fails.
pub(super) fn mixed(bench: &Bench, workload: Workload) -> Outcome<Vec<Figure>> {
    let mut fleet = Capped::start(bench, workload, &[1, 1, 2, 4])?;
    // The first two brokers are equal, so one turn stands for both.
    let turns = [0..4, 1..2, 2..3, 3..4];
    let rounds = bench.rounds(|| turns.iter().map(|some| fleet.turn(some.clone())).collect::<Outcome<Vec<_>>>())?;
    let sum = |turns: &[Turn]| 2.0 * turns[1].per_second + turns[2].per_second + turns[3].per_second;
    let pairs: Vec<_> = rounds.iter().map(|turns| (turns[0].per_second, sum(turns))).collect();
    let title = format!("Capacities 1:1:2:4, against their sum: {}", workload.label());
    let figure = Figure::new(title, Unit::PerSecond, Some(Aim::AtLeast(0.85)), &pairs);
    Ok(vec![Figure { busy: Some(busy(&rounds, 0)), ..figure }])
}

/// The median of [`Turn::busy`] for the turn at index `at` of each round.
fn busy(rounds: &[Vec<Turn>], at: usize) -> [f64; 2] {
    [0, 1].map(|core| median(rounds.iter().map(|turns| turns[at].busy[core])))
}

/// Servers behind proxies that cap them.
struct Capped<'a> {
    bench: &'a Bench,
    workload: Workload,
    proxies: Proxies,
    servers: Vec<Server>,
    /// The messages that each server holds at the start of a turn, if the workload consumes.
    backlog: u64,
}

struct Turn {
    per_second: f64,
    /// The share of a core that the client used, and that the servers and proxies used.
    busy: [f64; 2],
}

impl<'a> Capped<'a> {
    fn start(bench: &'a Bench, workload: Workload, capacities: &[u32]) -> Outcome<Self> {
        let mut servers = bench.servers(capacities.len())?;
        let shapes = capacities.iter().map(|capacity| Shape::Cap(capacity * UNIT));
        let targets: Vec<_> = servers.iter().map(|server| server.port).zip(shapes).collect();
        let proxies = Proxies::start(bench.server_core, &targets)?;
        // Twice as much as the fastest broker can deliver in a turn.
        let fastest = capacities.iter().max().map_or(0, |capacity| capacity * UNIT);
        let backlog = bench.scaled(3 * u64::from(fastest)) + 2_000;
        backlog::save(bench, &mut servers, workload, backlog)?;
        Ok(Self { bench, workload, proxies, servers, backlog })
    }

    /// Runs the workload on some of the brokers.
    fn turn(&mut self, brokers: std::ops::Range<usize>) -> Outcome<Turn> {
        let servers = &mut self.servers[brokers.clone()];
        backlog::restore(servers)?;
        // The proxies are the only work of this process during a turn.
        let (before, proxies, began) = (Server::total_cpu(servers)?, Watch::start(), Instant::now());
        let measured = self.bench.turn(self.workload, &self.proxies.ports()[brokers], self.backlog)?;
        let cpu = proxies.stop(0).cpu + Server::total_cpu(servers)? - before;
        let busy = [measured.cpu / measured.seconds, cpu / began.elapsed().as_secs_f64()];
        Ok(Turn { per_second: measured.per_second(), busy })
    }
}
