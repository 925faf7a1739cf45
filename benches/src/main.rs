//! Every speed claim of the project, as a command: `cargo run --release -p flota-benches -- e2e`.

use clap::Parser;

mod e2e;
mod hearing;
mod plot;
mod producers;
mod publish;
mod scale;

use e2e::job::Outcome;

/// Measures Flota. Everything it needs it starts itself and stops again.
#[derive(Parser)]
#[command(name = "flota-benches")]
enum Command {
    /// Throughput, latency, processor time and memory, next to loops by hand in the same run.
    E2e(e2e::Options),
    /// What more costs: processor time per message with more brokers, partitions and messages in hand, and hearing ten
    /// thousand brokers.
    Scale(scale::Options),
    /// Throughput over mutual TLS, relative to plaintext.
    Tls(e2e::tls::Options),
    /// Sends per second of one client that several threads share.
    Producers(producers::Options),
    /// Writes tables and drawings of `docs/performance.md` from what the others printed with `--json`.
    Publish,
    /// Plays one contender, once, for one of the other commands.
    #[command(hide = true)]
    Contender(e2e::Play),
}

fn main() -> Outcome<()> {
    match Command::parse() {
        Command::E2e(options) => e2e::run(&options),
        Command::Scale(options) => scale::run(&options),
        Command::Tls(options) => e2e::tls::run(&options),
        Command::Producers(options) => producers::run(&options),
        Command::Publish => publish::run(),
        Command::Contender(play) => e2e::play(play),
    }
}
