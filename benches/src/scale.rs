//! Measures how cost grows with brokers, partitions, messages in flight and announcements.

use clap::Args;
use serde::{Deserialize, Serialize};

use crate::e2e::contender::{Contender, DEFAULT_RUNTIME, Task, Turn};
use crate::e2e::job::{Outcome, percentiles};
use crate::e2e::placements;
use crate::fleet::figure::thousands;
use crate::hearing::{Hearing, announcements};
use flota_benches::server::Server;

/// The options of `scale`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Print one JSON object per result
    #[arg(long)]
    json: bool,
    /// Number of measured rounds
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Messages per run; use enough that connecting to 64 brokers is negligible
    #[arg(long, default_value_t = 400_000)]
    messages: u64,
}

const BROKERS: [usize; 4] = [1, 4, 16, 64];
/// Enough messages in flight to keep 64 brokers busy. The `cpu` rows of `fleet` measure a moderate load.
const IN_FLIGHT: usize = 16_384;
/// Ends the row ids of the baseline.
const RAW_SUFFIX: &str = ", by hand";

/// The CPU time per message for one fleet size, as medians over the rounds.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PerMessage {
    /// The number of brokers.
    pub(crate) brokers: usize,
    /// The row id: the maximum number of messages in flight in each direction, followed by [`RAW_SUFFIX`] for the
    /// baseline.
    pub(crate) load: String,
    /// Messages per second.
    pub(crate) per_second: f64,
    /// The client's CPU time per message, in microseconds.
    pub(crate) client_cpu: f64,
    /// The CPU time of all servers per message, in microseconds.
    pub(crate) server_cpu: f64,
    /// The client's CPU time relative to one broker.
    pub(crate) client_ratio: f64,
    /// The total CPU time relative to one broker.
    pub(crate) ratio: f64,
}

impl PerMessage {
    /// The contender and its load, as shown in tables and plots.
    pub(crate) fn label(&self) -> String {
        let (contender, load) = self.load.strip_suffix(RAW_SUFFIX).map_or(("flota", &*self.load), |load| ("raw", load));
        format!("{contender}, {} in flight", load.trim_end_matches(" tasks"))
    }
}

/// The cost of many partitions, or of many messages in flight, on one broker.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Many {
    /// The row id: the quantity that is scaled.
    pub(crate) what: String,
    /// The number of partitions or messages.
    pub(crate) many: u64,
    /// The client's CPU time per message, in microseconds.
    pub(crate) client_cpu: f64,
    /// Bytes of memory per message in flight, or 0 if not measured.
    pub(crate) bytes_each: f64,
}

/// Runs the measurements and prints the results.
///
/// # Errors
///
/// A required program is missing, or a measurement fails.
pub(crate) fn run(options: &Options) -> Outcome<()> {
    if !options.json {
        println!(
            "Sending and consuming 64 B messages at once. CPU is in µs per message; ratios are relative to one broker."
        );
        println!("brokers contender                  msg/s  client CPU  server CPU   client ratio  total ratio");
    }
    for row in messages(options)? {
        let PerMessage { brokers, per_second, client_cpu, server_cpu, client_ratio, ratio, .. } = &row;
        let load = row.label();
        if options.json {
            println!("{}", serde_json::to_string(&row)?);
        } else {
            println!(
                "{brokers:>7} {load:<23}{per_second:>9.0}{client_cpu:>12.2}{server_cpu:>12.2}{client_ratio:>15.2}{ratio:>13.2}"
            );
        }
    }
    for row in many(options)? {
        let Many { what, many, client_cpu, bytes_each } = &row;
        if options.json {
            println!("{}", serde_json::to_string(&row)?);
        } else {
            let what = what.replace("in hand", "in flight");
            println!("{many:>7} {what}: {client_cpu:.2} µs of client CPU and {bytes_each:.0} bytes per message");
        }
    }
    let heard = announcements(10_000)?;
    if options.json {
        println!("{}", serde_json::to_string(&heard)?);
    } else {
        let Hearing { announcing, per_second, from_socket, percent_of_core, late_ms: [p50, p99, p999] } = heard;
        println!(
            "\ndiscovery of {announcing} brokers, each announced once per second: {percent_of_core:.1} % of a core"
        );
        println!("maximum announcements per second: {per_second:.0} in the engine, {from_socket:.0} from a socket");
        println!("delay in expiring a silent broker, in ms: p50 {p50:.0}, p99 {p99:.0}, p99.9 {p999:.0}");
    }
    Ok(())
}

/// Measures every fleet size in each round, so that all sizes run under the same conditions.
fn messages(options: &Options) -> Outcome<Vec<PerMessage>> {
    let (_, server_core, client_core) = placements()?[0];
    let most = BROKERS[BROKERS.len() - 1];
    let mut servers = (0..most).map(|_| Server::start(server_core)).collect::<Outcome<Vec<_>>>()?;
    let mut rounds: Vec<Vec<[Turn; 2]>> = Vec::new();
    for _ in 0..=options.rounds {
        let turns = |brokers: &usize| flota_and_raw(&mut servers[..*brokers], client_core, IN_FLIGHT, options.messages);
        rounds.push(BROKERS.iter().map(turns).collect::<Outcome<_>>()?);
    }
    // Discard the warm-up round.
    rounds.remove(0);
    let mut rows = Vec::new();
    for (who, suffix) in ["", RAW_SUFFIX].into_iter().enumerate() {
        for (at, brokers) in BROKERS.into_iter().enumerate() {
            let median = |of: &dyn Fn(&Turn, &Turn) -> f64| {
                percentiles(rounds.iter().map(|turns| of(&turns[at][who], &turns[0][who])).collect())[0]
            };
            rows.push(PerMessage {
                brokers,
                load: format!("{} tasks{suffix}", thousands(IN_FLIGHT as f64)),
                per_second: median(&|turn, _| turn.count as f64 / turn.seconds),
                client_cpu: median(&|turn, _| turn.cpu * 1e6 / turn.count as f64),
                server_cpu: median(&|turn, _| turn.server_cpu * 1e6 / turn.count as f64),
                client_ratio: median(&|turn, one| turn.cpu / one.cpu),
                ratio: median(&|turn, one| (turn.cpu + turn.server_cpu) / (one.cpu + one.server_cpu)),
            });
        }
    }
    Ok(rows)
}

/// Runs Flota and then the baseline on `core`. Each sends and consumes `count` messages at once, with at most
/// `in_flight` in each direction over all servers.
///
/// # Errors
///
/// A contender fails.
pub(crate) fn flota_and_raw(servers: &mut [Server], core: u32, in_flight: usize, count: u64) -> Outcome<[Turn; 2]> {
    let mut turn = |player, load| {
        let task = Task { what: "both", count, size: 64, load };
        Contender::own(player, player, DEFAULT_RUNTIME, in_flight)?.turn(servers, core, task)
    };
    Ok([turn("flota", 0)?, turn("raw", in_flight as u64)?])
}

/// Measures one broker with few and many partitions, and with few and many unsettled messages.
fn many(options: &Options) -> Outcome<Vec<Many>> {
    let (_, server_core, client_core) = placements()?[0];
    let mut server = [Server::start(server_core)?];
    let flota = Contender::own("flota", "flota", DEFAULT_RUNTIME, 2_048)?;
    let mut rows = Vec::new();
    for (what, name, many) in [
        ("partitions", "partitions", 1),
        ("partitions", "partitions", 1_000),
        ("hold", "messages in hand", 10_000),
        ("hold", "messages in hand", 100_000),
    ] {
        let count = if what == "hold" { many } else { options.messages };
        let task = Task { what, count, size: 64, load: many };
        let turn = flota.turn(&mut server, client_core, task)?;
        let each = 1.0 / turn.count as f64;
        rows.push(Many {
            what: name.into(),
            many,
            client_cpu: turn.cpu * 1e6 * each,
            bytes_each: turn.bytes as f64 * each,
        });
    }
    Ok(rows)
}
