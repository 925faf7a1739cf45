//! Throughput over mutual TLS, relative to plaintext against the same server in the same round.

use clap::Args;

use super::contender::{Contender, DEFAULT_RUNTIME, Task};
use super::job::Outcome;
use super::{Score, medians, placements, rounds, warn_if_busy};
use crate::fleet::figure::{Figure, Unit, print_header};
use flota_benches::server::Server;

/// The options of `tls`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Print one JSON object per result
    #[arg(long)]
    json: bool,
    /// Number of measured rounds
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Messages per transport and round
    #[arg(long, default_value_t = 200_000)]
    messages: u64,
}

/// Runs the workloads and prints the results.
///
/// # Errors
///
/// The server does not start, or a turn fails.
pub(crate) fn run(options: &Options) -> Outcome<()> {
    warn_if_busy();
    let plain = Contender::own("flota", "flota", DEFAULT_RUNTIME, 256)?;
    let tls = Contender { tls: true, ..Contender::own("flota-tls", "flota", DEFAULT_RUNTIME, 256)? };
    if !options.json {
        print_header();
    }
    for (cores, server_core, client_core) in placements()? {
        let mut servers = [Server::start_with_tls(server_core)?];
        for (what, size) in ["send", "consume", "both"].into_iter().flat_map(|what| [(what, 64), (what, 1024)]) {
            let task = Task { what, count: options.messages, size, load: 0 };
            let rounds = rounds(&[&plain, &tls], &mut servers, client_core, task, options.rounds.into())?;
            let [plain, tls]: [Score; 2] = [0, 1].map(|who| medians(&rounds, who));
            let note = format!(
                "CPU µs: client {:.2} and {:.2}, server {:.2} and {:.2}",
                tls.client_cpu, plain.client_cpu, tls.server_cpu, plain.server_cpu
            );
            let workload = Score { what: what.into(), size, ..tls }.workload();
            let rates: Vec<_> = rounds.iter().map(|turns| (turns[1].rate(), turns[0].rate())).collect();
            let figure =
                Figure::new(format!("{workload}, {cores} core, TLS / plaintext"), Unit::PerSecond, None, &rates);
            Figure { row: format!("{what}-{size}-{cores}"), note, ..figure }.print(options.json)?;
        }
    }
    Ok(())
}
