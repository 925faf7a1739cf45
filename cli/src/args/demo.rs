//! Flags of `flota demo`, and of the hidden commands that it runs as child processes.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;

use super::{count, examples};

/// Run a local fleet, crash parts of it, and check that no message is lost
///
/// The demo starts brokers, announcers and workers as processes on 127.0.0.1, on free ports and in a temporary
/// directory, and stops them when it ends. With the defaults it takes about 20 seconds.
///
/// While messages flow, it kills a worker that has messages in flight (SIGKILL) and adds a broker. It then kills a
/// broker together with its announcer, waits for the broker to expire, and restarts it with its data. Exit status 0
/// means that every message was handled and that each of these faults happened.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Run the demo", "flota demo"),
    ("Watch it in a browser", "flota demo --dash"),
    ("Run a short demo without faults", "flota demo --calm --messages 500"),
    ("Keep the logs and print the report as JSON", "flota demo --keep ./demo-run --json"),
]))]
pub(crate) struct DemoArgs {
    /// The initial number of brokers, 1 to 50
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = count::<u16>(1..=50))]
    pub(crate) brokers: u16,
    /// The initial number of workers, 1 to 50
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = count::<u16>(1..=50))]
    pub(crate) workers: u16,
    /// The number of messages to send; at least 1000 unless --calm is given
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = count::<u32>(1..=10_000_000))]
    pub(crate) messages: u32,
    /// The maximum number of messages per second; without --calm, the rate is lowered so that sending takes at least 18
    /// seconds
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = count::<u32>(1..=100_000))]
    pub(crate) rate: u32,
    /// Use built-in brokers; by default the demo uses redis-server or valkey-server if one is in PATH
    #[arg(long)]
    pub(crate) embedded: bool,
    /// Inject no faults
    #[arg(long)]
    pub(crate) calm: bool,
    /// Show the demo on a web page: print its URL, start when it is opened or after 60 seconds, and keep the page up
    /// until Ctrl-C
    #[arg(long)]
    pub(crate) dash: bool,
    /// Keep the broker data, the sent ids and each worker's log in DIR, which must be new or empty, so that you can
    /// verify the counts [default: delete them]
    #[arg(long, value_name = "DIR")]
    pub(crate) keep: Option<PathBuf>,
    /// Print the final report as JSON; progress goes to standard error
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of the hidden command that runs one embedded broker.
#[derive(Debug, Args)]
pub(crate) struct BrokerArgs {
    #[arg(long)]
    pub(crate) listen: SocketAddr,
    #[arg(long)]
    pub(crate) dir: PathBuf,
}

/// Flags of the hidden command that runs one worker.
#[derive(Debug, Args)]
pub(crate) struct WorkerArgs {
    #[arg(long)]
    pub(crate) name: String,
    #[arg(long)]
    pub(crate) listen: SocketAddr,
    #[arg(long)]
    pub(crate) fleet: String,
    #[arg(long)]
    pub(crate) log: PathBuf,
    #[arg(long)]
    pub(crate) in_flight: u32,
    #[arg(long)]
    pub(crate) concurrency: u32,
    #[arg(long)]
    pub(crate) work_us: u64,
    #[arg(long)]
    pub(crate) claim_after_ms: u64,
}

/// Flags of the hidden command that executes a program and ties its lifetime to the demo.
#[derive(Debug, Args)]
pub(crate) struct GuardArgs {
    pub(crate) parent: u32,
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) words: Vec<String>,
}
