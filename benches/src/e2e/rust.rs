//! Flota against other Rust job libraries on Redis, with `appendonly yes` and bodies of 1 KiB.
//!
//! Each turn gets a new server, so that no library pays for rewriting another's append-only file.

use clap::Args;
use flota_benches::server::Server;

use super::contender::{Contender, DEFAULT_RUNTIME, Task};
use super::job::Outcome;
use super::{peers, placements, warn_if_busy};
use crate::fleet::figure::{Figure, Unit, print_header};

/// The sending tasks, and the jobs in flight.
const CONCURRENCY: usize = 64;
/// A rewrite of the append-only file would slow down only the libraries that get the most messages.
const PERSISTENCE: [&str; 4] = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"];

/// The options of `rust`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Print one JSON object per result
    #[arg(long)]
    json: bool,
    /// Number of measured rounds
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Messages per library and round; apalis and BullMQ get fewer
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1_000..))]
    messages: u64,
}

/// Runs the workloads, and prints one result per workload and library.
///
/// # Errors
///
/// A required program is missing, or a turn fails.
pub(crate) fn run(options: &Options) -> Outcome<()> {
    let mut contenders = vec![Contender::own("flota", "flota", DEFAULT_RUNTIME, CONCURRENCY)?];
    contenders.extend(peers::rust()?);
    let (_, server_core, client_core) = placements()?[0];
    warn_if_busy();
    if !options.json {
        print_header();
    }
    for (what, title) in [("send", "Sends, 64 at once"), ("consume", "Jobs, concurrency 64")] {
        let task = Task { what, count: options.messages, size: 1024, load: CONCURRENCY as u64 };
        let mut rates = vec![Vec::new(); contenders.len()];
        for round in 0..usize::from(options.rounds) {
            // The order rotates, because a turn can leave work for the disk.
            for who in (0..contenders.len()).map(|turn| (round + turn) % contenders.len()) {
                let server = Server::start_with(server_core, &PERSISTENCE)?;
                rates[who].push(contenders[who].turn(&mut [server], client_core, task)?.rate());
            }
        }
        for (Contender { name, .. }, theirs) in contenders.iter().zip(&rates).skip(1) {
            let rounds: Vec<_> = rates[0].iter().copied().zip(theirs.iter().copied()).collect();
            let figure = Figure::new(format!("{title} / {name}"), Unit::PerSecond, None, &rounds);
            Figure { row: format!("{what}-{name}-aof"), note: "appendonly yes".into(), ..figure }
                .print(options.json)?;
        }
    }
    Ok(())
}
