//! Throughput over mutual TLS, relative to plaintext against the same server in the same round.
//!
//! Results on the hardware of `docs/benchmarks.md`, with TLS 1.3 and a server built with OpenSSL 3.0. The CPU columns
//! are measured with own cores.
//!
//! | Workload | Ratio, own cores | Ratio, one core | Client CPU µs: plain, TLS | Server CPU µs: plain, TLS |
//! | --- | --: | --: | --: | --: |
//! | send, 64 B | 1.30 | 0.87 | 0.97, 1.22 | 1.92, 2.14 |
//! | consume, 64 B | 0.90 | 0.90 | 0.82, 0.98 | 1.83, 2.49 |
//! | send + consume, 64 B | 0.91 | 0.92 | 1.77, 1.96 | 3.39, 3.54 |
//! | send, 1 KiB | 0.69 | 0.60 | 1.61, 2.64 | 3.09, 4.55 |
//! | consume, 1 KiB | 0.64 | 0.55 | 1.03, 1.86 | 2.30, 3.38 |
//! | send + consume, 1 KiB | 0.75 | 0.72 | 2.78, 4.44 | 5.46, 7.98 |
//!
//! At 1 KiB the server's single thread is the limit. The cipher, the client's buffer sizes and the number of messages
//! in flight have no measurable effect. The ratio of 1.30 is not a gain from TLS: in that row the plaintext run left
//! the server idle for a third of the time.

use clap::Args;

use super::contender::{Contender, DEFAULT_RUNTIME, Task};
use super::job::Outcome;
use super::{Score, medians, placements, rounds, warn_if_busy};
use flota_benches::server::Server;

/// The options of `tls`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Number of measured rounds
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Messages per transport and round
    #[arg(long, default_value_t = 200_000)]
    messages: u64,
}

/// Prints a Markdown table.
///
/// # Errors
///
/// The server does not start, or a turn fails.
pub(crate) fn run(options: &Options) -> Outcome<()> {
    warn_if_busy();
    let plain = Contender::own("flota", "flota", DEFAULT_RUNTIME, 256)?;
    let tls = Contender { tls: true, ..Contender::own("flota-tls", "flota", DEFAULT_RUNTIME, 256)? };
    println!(
        "| Workload | Cores | Plaintext thousand/s | TLS thousand/s | TLS / plaintext \
         | Client CPU µs: plaintext, TLS | Server CPU µs: plaintext, TLS |"
    );
    println!("| --- | --- | --: | --: | --: | --: | --: |");
    for (cores, server_core, client_core) in placements()? {
        let mut servers = [Server::start_with_tls(server_core)?];
        for (what, size) in ["send", "consume", "both"].into_iter().flat_map(|what| [(what, 64), (what, 1024)]) {
            let task = Task { what, count: options.messages, size, load: 0 };
            let rounds = rounds(&[&plain, &tls], &mut servers, client_core, task, options.rounds.into())?;
            let [plain, tls]: [Score; 2] = [0, 1].map(|who| medians(&rounds, who));
            println!(
                "| {what}, {size} B | {cores} | {:.0} | {:.0} | {:.2} | {:.2}, {:.2} | {:.2}, {:.2} |",
                plain.per_second / 1e3,
                tls.per_second / 1e3,
                tls.ratio,
                plain.client_cpu,
                tls.client_cpu,
                plain.server_cpu,
                tls.server_cpu
            );
        }
    }
    Ok(())
}
