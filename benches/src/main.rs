//! The benchmarks behind `docs/performance.md`. `benches/measure.sh` runs them and saves their results.

use std::time::Duration;

use clap::Parser;

mod bootstrap;
mod controls;
mod crowd;
mod delay;
mod e2e;
mod fleet;
mod hearing;
mod http;
mod plot;
mod producers;
mod publish;
mod scale;

use e2e::job::Outcome;

/// Benchmarks for Flota. Each command starts and stops the Redis servers that it needs.
#[derive(Parser)]
#[command(name = "flota-benches")]
#[command(after_help = "Examples:
  flota-benches e2e --quick
  flota-benches tls --rounds 5")]
enum Command {
    /// Measure throughput, latency, CPU time and memory against a hand-written Redis loop
    #[command(after_help = "Examples:
  flota-benches e2e --quick
  flota-benches e2e --rows send,consume --contenders flota
  flota-benches e2e --rounds 5 --json")]
    E2e(e2e::Options),
    /// Measure fleets with a slow broker, capped brokers, many brokers, a replica or a million keys, against their aims
    #[command(after_help = "Examples:
  flota-benches fleet --rows late-send --rounds 1
  flota-benches fleet --rows equal,mixed
  flota-benches fleet --json")]
    Fleet(fleet::Options),
    /// Measure the commands, latency and throughput of up to 2,000 workers with one handler each, against their aims
    #[command(after_help = "Examples:
  flota-benches crowd --rows topic-50,call --commands
  flota-benches crowd --json")]
    Crowd(crowd::Options),
    /// Measure shared limits and tracked jobs with 50 workers on 4 brokers, against their aims
    #[command(after_help = "Examples:
  flota-benches controls --rows binding,loose --rounds 1
  flota-benches controls --json")]
    Controls(controls::Options),
    /// Measure `flota consume --post` and `flota gateway` against bare HTTP loops, and their memory behind a slow peer
    #[command(after_help = "Examples:
  flota-benches http --rows post,gateway --rounds 1
  flota-benches http --json")]
    Http(http::Options),
    /// Measure how soon clients with --bootstrap use a new broker, and what following the fleet costs
    #[command(after_help = "Examples:
  flota-benches bootstrap --rows join-4,send
  flota-benches bootstrap --json")]
    Bootstrap(bootstrap::Options),
    /// Measure sends and jobs against other Rust job libraries, on a server with an append-only file
    #[command(after_help = "Examples:
  flota-benches rust --rounds 1")]
    Rust(e2e::rust::Options),
    /// Measure throughput and latency against NATS JetStream (needs nats-server)
    #[command(after_help = "Examples:
  flota-benches nats --rows send --rounds 1
  flota-benches nats --json")]
    Nats(e2e::nats::Options),
    /// Measure the cost of more brokers, partitions and messages in flight, and of discovering 10,000 brokers
    #[command(after_help = "Examples:
  flota-benches scale --rounds 1
  flota-benches scale --json")]
    Scale(scale::Options),
    /// Measure throughput over mutual TLS, relative to plaintext
    #[command(after_help = "Examples:
  flota-benches tls --rounds 5")]
    Tls(e2e::tls::Options),
    /// Measure the send rate of one client that 1, 2, 4 and 8 threads share
    #[command(after_help = "Examples:
  flota-benches producers --messages 50000")]
    Producers(producers::Options),
    /// Regenerate the published tables and plots from benches/results, without measuring
    #[command(after_help = "Examples:
  flota-benches publish")]
    Publish(publish::Options),
    /// Run one contender once (used internally by the other commands)
    #[command(hide = true)]
    #[command(after_help = "Examples:
  flota-benches contender flota 0 256 PORT send 1000 64 0")]
    Contender(e2e::Play),
    /// Run a proxy that delays the replies of a local server, and print its port (used by the Node and Python benchmarks)
    #[command(hide = true)]
    Delay {
        /// The server's port
        port: u16,
        /// The delay in microseconds
        micros: u64,
    },
    /// Run one client of `fleet` (used internally)
    #[command(hide = true)]
    FleetClient {
        /// The workload and its brokers, as JSON
        plan: String,
    },
}

fn main() -> Outcome<()> {
    match Command::parse() {
        Command::E2e(options) => e2e::run(&options),
        Command::Fleet(options) => fleet::run(&options),
        Command::Crowd(options) => crowd::run(&options),
        Command::Controls(options) => controls::run(&options),
        Command::Http(options) => http::run(&options),
        Command::Bootstrap(options) => bootstrap::run(&options),
        Command::Rust(options) => e2e::rust::run(&options),
        Command::Nats(options) => e2e::nats::run(&options),
        Command::Scale(options) => scale::run(&options),
        Command::Tls(options) => e2e::tls::run(&options),
        Command::Producers(options) => producers::run(&options),
        Command::Publish(options) => publish::run(&options),
        Command::Contender(play) => e2e::play(play),
        Command::Delay { port, micros } => Ok(delay::run(port, Duration::from_micros(micros))?),
        Command::FleetClient { plan } => fleet::client::play(&plan),
    }
}
