//! Flags of `flota gateway`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use flota_core::parse::listen_address;

use super::dash::host;
use super::metrics::MetricsArgs;
use super::values::{count, positive_seconds};
use super::{FleetArgs, examples};
use crate::input::body_limit;

/// Let programs in any language send, publish and call over HTTP
///
/// POST /topics/NAME sends the request's body, /channels/NAME publishes it, and /services/NAME calls a service. Add
/// /batch to a path to post a JSON array of messages. /openapi.json describes the API, and /healthz and /readyz are
/// probes.
///
/// For consumers with --track, GET /topics/NAME/jobs/ID shows a job's state and result, ?wait=30s waits for its end, and
/// POST /topics/NAME/jobs/ID/cancel cancels it. The headers Flota-Key and Flota-Debounce debounce a send.
///
/// Status 200 means that a broker has stored the message. 503 means that it was not sent, and 504 that it may have been
/// stored. A request waits up to --wait for a broker.
///
/// By default only this machine can reach the gateway. It speaks plain HTTP; use a reverse proxy for TLS.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Accept requests on http://127.0.0.1:8640/", "flota gateway"),
    ("Answer once a replica has the message, or fail after 5 seconds", "flota gateway --replicas 1 --wait 5s"),
    ("Serve other machines; they need the token", "flota gateway --listen 0.0.0.0:8640 --token-file gateway.token"),
]))]
pub(crate) struct GatewayArgs {
    /// Listen on this address; port 0 picks a free port, and any address but loopback requires --token-file
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:8640", value_parser = listen_address)]
    pub(crate) listen: SocketAddr,
    /// Require the header `Authorization: Bearer TOKEN` with the token in FILE, of at least 16 characters; create one
    /// with `openssl rand -hex 32`
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Also accept requests for this host name; may be repeated [default: localhost and loopback addresses, and any IP
    /// address with --token-file]
    #[arg(long, value_name = "NAME[:PORT]", value_parser = host)]
    pub(crate) allow_host: Vec<String>,
    /// Refuse a request whose body has more than this many bytes; the default is also the maximum
    #[arg(long, value_name = "BYTES", default_value_t = body_limit(), value_parser = count::<u32>(1..=body_limit()))]
    pub(crate) max_body: u32,
    /// Refuse further topics and channels while N different ones were used in the last 5 minutes, which bounds memory
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = count::<usize>(1..))]
    pub(crate) max_names: usize,
    /// Answer a send to a topic only once N replicas of the broker have the message, 0 to 100
    #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true, value_parser = count::<u32>(0..=100))]
    pub(crate) replicas: u32,
    /// How long a call waits for its reply; the header Flota-Timeout can set a shorter time
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = positive_seconds)]
    pub(crate) call_timeout: Duration,
    /// Print the address as a JSON object, and write logs and errors as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    #[command(flatten)]
    pub(crate) monitoring: MetricsArgs,
}
