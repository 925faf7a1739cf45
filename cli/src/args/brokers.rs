//! What is about brokers: announcing, watching, emptying them.

#![allow(rustdoc::broken_intra_doc_links, reason = "help text marks optional parts with brackets")]

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use flota_core::config::{ConfigError, Endpoint};
use flota_tokio::BrokerUrl;

use super::fleet::{ConnectionArgs, FleetArgs, Urls};
use super::values::seconds;

#[derive(Debug, Args)]
#[command(after_help = "\
The broker is announced only while it answers PING and has its data loaded. At SIGTERM `down` is said three times.
The GUID is made from the server's run id, so it changes exactly when the server restarts.
Unless --advertise has a port, the server's plaintext port is announced, or its TLS port if plaintext is off.
REDIS_BROADCAST_TLS=1 announces only the TLS port, and =0 only the plaintext port. The --tls flags apply to the
announcer's own connection. REDIS_BROADCAST_PORT sets the port of the default destination.")]
pub(crate) struct AnnounceArgs {
    /// The server to announce: HOST[:PORT] or a redis:// or rediss:// URL
    #[arg(long, value_name = "URL", default_value = "127.0.0.1:6379")]
    pub(crate) redis: Urls,
    /// The address that services dial; required unless SELECTED_INTERFACES selects exactly one
    #[arg(long, value_name = "HOST[:PORT]", value_parser = advertised)]
    pub(crate) advertise: Option<Advertised>,
    /// Time between two announcements; default 1s [env: REDIS_BROADCAST_INTERVAL]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) interval: Option<Duration>,
    /// Where to; may be repeated; default 255.255.255.255:63000
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) to: Vec<SocketAddr>,
    /// The fleet's name; default imq-broker [env: REDIS_BROADCAST_NAME]
    #[arg(long)]
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
    /// Write errors as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Whoever listens for announcements on this machine finds the brokers, as services do by default; any Redis client can
talk to them by their address. They are models of a Redis server, not servers for production. Without --dir their data
ends with them; with it, what was answered is there again after a restart, at the same addresses, also when this
program was killed. When the machine dies, the last seconds may be lost.")]
pub(crate) struct DevArgs {
    /// How many; default 3, or as many as --dir has
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=50))]
    pub(crate) brokers: Option<u16>,
    /// Where they are announced; the default is heard on this machine only
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.255.255.255:63000")]
    pub(crate) to: SocketAddr,
    /// A folder that keeps their data and addresses
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// The fleet's name; default imq-broker [env: REDIS_BROADCAST_NAME]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Write JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Broadcast reaches every listener on this host. Announcements sent to this host alone (unicast) reach only one of
them: there, this command takes datagrams away from a service that listens on the same port, and the service may
drop brokers for it. Watch such a network from a host without services.")]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write one JSON object per change
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Datagrams are read from standard input, one a line; an empty line is an empty datagram. Escapes: \\t \\n \\r \\0 \\\\ and
\\xNN. One JSON object a line comes out.")]
pub(crate) struct DecodeArgs {
    /// The lines are hexadecimal
    #[arg(long)]
    pub(crate) hex: bool,
    /// Keep a leading byte order mark and the CR of each CRLF; by default they are dropped
    #[arg(long)]
    pub(crate) raw: bool,
    /// Write errors as JSON; what is decoded always is
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Within twelve seconds nobody sends there any more; its messages are consumed as before. The command ends with 0 when the
broker is empty and nothing can come any more: then stop its announcer and the server. It ends with 1 when what is left
will not go by itself, and says what that is. It can be interrupted and run again; the broker stays out of use until
--cancel.")]
pub(crate) struct DrainArgs {
    /// Which broker, by the address at which services know it
    #[arg(value_name = "BROKER", value_parser = broker)]
    pub(crate) address: Endpoint,
    /// Move to other brokers what nobody consumes: backlog of groups without consumers, retries and scheduled messages
    /// that are not due yet, dead letters
    #[arg(long = "move")]
    pub(crate) moves: bool,
    /// Treat every list under PREFIX as a list queue; may be repeated. Queues that hold the usual message envelopes are
    /// found under any prefix without this flag
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "cancel")]
    pub(crate) prefixes: Vec<String>,
    /// Put it back into use
    #[arg(long, conflicts_with = "moves")]
    pub(crate) cancel: bool,
    /// List the messages on the broker, without draining it or moving them
    #[arg(long, conflicts_with = "cancel")]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write JSON: a line for each look, the last one with how it ended
    #[arg(long)]
    pub(crate) json: bool,
}

/// The value of `--advertise`.
#[derive(Clone, Debug)]
pub(crate) struct Advertised {
    pub(crate) address: Endpoint,
    /// If not, the port of `address` has no meaning.
    pub(crate) has_port: bool,
}

fn advertised(text: &str) -> Result<Advertised, &'static str> {
    match (text.parse(), format!("{text}:6379").parse()) {
        (Ok(address), _) => Ok(Advertised { address, has_port: true }),
        (_, Ok(address)) => Ok(Advertised { address, has_port: false }),
        _ => Err("expected HOST, or HOST:PORT with a port from 1 to 65535"),
    }
}

fn broker(text: &str) -> Result<Endpoint, &'static str> {
    text.parse().map(|url: BrokerUrl| url.endpoint().clone()).map_err(|error: ConfigError| error.must)
}
