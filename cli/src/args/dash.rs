//! Flags of `flota dash`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use flota_core::parse::listen_address;

use super::values::{count, seconds};
use super::{FleetArgs, examples};

/// Serve a live web page and Prometheus metrics for the whole fleet
///
/// The page shows brokers, topics, consumer groups, dead letters, scheduled messages and the findings of `flota doctor`.
/// The same address serves /metrics, /healthz and /readyz. All viewers share one reading of the brokers.
///
/// By default the page is read-only, and only this machine can reach it. The dashboard speaks plain HTTP; use a reverse
/// proxy for TLS.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Serve the page on http://127.0.0.1:8630/", "flota dash"),
    ("Allow replaying dead letters and pausing groups", "flota dash --allow-changes"),
    ("Serve other machines; they need the token", "flota dash --listen 0.0.0.0:8630 --token-file dash.token"),
    ("Run behind a reverse proxy", "flota dash --token-file dash.token --allow-host flota.example.com"),
]))]
pub(crate) struct DashArgs {
    /// Listen on this address; port 0 picks a free port, and any address but loopback requires --token-file
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:8630", value_parser = listen_address)]
    pub(crate) listen: SocketAddr,
    /// Let viewers replay and drop dead letters, pause and resume groups, run or cancel scheduled messages, run retries
    /// now, cancel tracked jobs and dismiss vanished brokers; each change is logged
    #[arg(long)]
    pub(crate) allow_changes: bool,
    /// Require the token in FILE, of at least 16 characters; create one with `openssl rand -hex 32`
    ///
    /// Browsers show a sign-in form. Prometheus and scripts send the header `Authorization: Bearer TOKEN`. /healthz and
    /// /readyz need no token.
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Also accept requests for this host name, written as in the browser's address bar; may be repeated [default:
    /// localhost and loopback addresses, and any IP address with --token-file]
    #[arg(long, value_name = "NAME[:PORT]", value_parser = host)]
    pub(crate) allow_host: Vec<String>,
    /// Read the brokers this often, from 100ms to 1h; slow readings lengthen the interval
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = interval)]
    pub(crate) interval: Duration,
    /// Report an error while the fleet has fewer than N brokers [default: any number]
    ///
    /// Only needed if the announcers keep no roster, which otherwise shows a missing broker. Without both, a frozen or
    /// dead broker stays on the page only if it held unprocessed messages.
    #[arg(long, value_name = "N", value_parser = count::<usize>(..))]
    pub(crate) expect_brokers: Option<usize>,
    /// The prefix of the Redis keys of list queues
    #[arg(long, value_name = "NAME", default_value = flota_core::list::PREFIX)]
    pub(crate) prefix: String,
    /// Print the address as a JSON object, and write logs and errors as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
}

pub(super) fn host(text: &str) -> Result<String, &'static str> {
    let is_host = !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b".-_:[]".contains(&b));
    if is_host {
        Ok(text.to_ascii_lowercase())
    } else {
        Err("expected a name such as flota.example.com, without http://")
    }
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = seconds(text).map_err(|why| why.to_string())?;
    let allowed = Duration::from_millis(100)..=Duration::from_secs(3_600);
    if allowed.contains(&interval) { Ok(interval) } else { Err("expected 100ms to 1h".into()) }
}
