//! Flags of `announce`, `dev`, `watch`, `decode` and `drain`.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use flota_core::config::{ConfigError, Endpoint, Network};
use flota_core::parse::listen_address;
use flota_tokio::BrokerUrl;

use super::drain_on_stop::DrainOnStopArgs;
use super::examples;
use super::fleet::{ConnectionArgs, FleetArgs, Urls};
use super::metrics::MetricsArgs;
use super::values::{count, seconds};

/// Announce a Redis or Valkey server so that services discover it
///
/// Run one announcer next to each server. The server is announced only while it answers PING and has loaded its data.
/// On SIGTERM or Ctrl-C the announcer sends `down` three times. The announced GUID is derived from the server's run id,
/// so it changes exactly when the server restarts.
///
/// Announcements are broadcast to the local network, unless --bootstrap, --to or --kubernetes is given.
/// REDIS_BROADCAST_PORT sets the port for broadcast and for pods; the default is 63000.
///
/// Unless --advertise has a port, the server's plaintext port is announced, or its TLS port if plaintext is off or
/// --bootstrap uses TLS.
/// REDIS_BROADCAST_TLS=1 announces only the TLS port, and =0 only the plaintext port. The --tls flags apply to the
/// announcer's own connection.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Announce the local server to the local network", "flota announce"),
    ("Join the fleet of another broker, without UDP", "flota announce --bootstrap 10.0.0.4:6379"),
    ("Announce to two hosts on a network without broadcast", "flota announce --advertise 10.0.0.5 --to 10.0.1.7:63000 --to 10.0.1.8:63000"),
    ("Move the messages to the other brokers on SIGTERM", "flota announce --advertise 10.0.0.5 --drain-on-stop 60s"),
    ("Announce to every address of a DNS name", "flota announce --to workers.internal:63000"),
    ("Announce to the labelled pods of this Kubernetes namespace", "flota announce --kubernetes --selector app=orders"),
]))]
pub(crate) struct AnnounceArgs {
    /// The server to announce: HOST[:PORT] or a redis:// or rediss:// URL
    #[arg(long, value_name = "URL", default_value = "127.0.0.1:6379")]
    pub(crate) redis: Urls,
    /// The address that services connect to [default: the address that matches a prefix in SELECTED_INTERFACES, else
    /// that of --redis unless it is loopback, else this host's address if there is only one candidate]
    #[arg(long, value_name = "HOST[:PORT]", value_parser = advertised)]
    pub(crate) advertise: Option<Advertised>,
    /// The time between announcements [default: 1s] [env: REDIS_BROADCAST_INTERVAL, in seconds]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) interval: Option<Duration>,
    /// Join the fleet of this broker through the roster: HOST[:PORT] or a URL; repeat the flag or use commas for several [env:
    /// FLOTA_BOOTSTRAP]
    ///
    /// The first broker names itself. No datagram is sent, unless --to or --kubernetes is given too.
    #[arg(long, value_name = "URL", conflicts_with = "no_roster")]
    pub(crate) bootstrap: Vec<Urls>,
    /// Connect only to other brokers in this network, such as 10.0.0.0/8; may be repeated [default: any network] [env:
    /// FLOTA_ALLOW]
    #[arg(long, value_name = "CIDR")]
    pub(crate) allow: Vec<Network>,
    /// Send announcements to this UDP address, or to all addresses of a DNS name, which is resolved every 2 seconds; may
    /// be repeated [default: 255.255.255.255:63000]
    #[arg(long, value_name = "HOST:PORT", value_parser = destination)]
    pub(crate) to: Vec<Destination>,
    /// Send announcements to each pod of a Kubernetes namespace: DEPLOYMENT_ENV, or by default the announcer's own
    ///
    /// The service account needs `list` on pods, and should have `watch`. Without `watch`, the announcer lists the pods
    /// every 1 to 5 seconds, or every REDIS_BROADCAST_PODS_REFRESH seconds. Outside a pod, set KUBECONFIG.
    ///
    /// Before the first list of pods, rejected credentials, a missing permission or a missing namespace end the announcer with
    /// status 1. Later failures are warnings. The status is 2 if the cluster, namespace or selector is unset or invalid.
    #[arg(long)]
    pub(crate) kubernetes: bool,
    /// Announce only to the pods that match this label selector, as in `kubectl get pods --selector` [default: all pods]
    #[arg(long, value_name = "LABELS", requires = "kubernetes")]
    pub(crate) selector: Option<String>,
    /// The pod's volume that holds the server's data: skip the drain when the pod restarts on it, and record a drain's result on
    /// its claim
    ///
    /// A pod restarts if it is deleted, not evicted, and its StatefulSet and claim stay. Exit status 0 then does not mean that the
    /// broker is empty: the claim may be deleted only if it has the label flota/state=drained. The pod's name is HOSTNAME. The
    /// service account needs `get` on the StatefulSet, `get` and `patch` on the claim, and `create` on events. The announcer takes
    /// up to 10s longer to exit.
    #[arg(long, value_name = "NAME", requires = "kubernetes")]
    pub(crate) data_volume: Option<String>,
    /// The fleet name to announce [default: imq-broker] [env: REDIS_BROADCAST_NAME]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Do not record this broker in the roster on the other brokers; see `flota roster`
    ///
    /// By default, an announcer with --drain-on-stop or a broadcast destination connects to every broker that it hears,
    /// with the credentials of --user and --password-file.
    #[arg(long)]
    pub(crate) no_roster: bool,
    #[command(flatten)]
    pub(crate) drain: DrainOnStopArgs,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
    /// Write errors and logs as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) monitoring: MetricsArgs,
}

/// Run local brokers for development, without installing Redis
///
/// The brokers listen on 127.0.0.1 and are announced on this machine only, so services and flota commands find them
/// with the default settings. Any Redis client can also connect to them. They emulate the commands that Flota needs and
/// are not for production.
///
/// Without loopback broadcast, as on macOS, only one process at a time can discover the brokers. The command then
/// prints an `export FLOTA_BROKERS=...` line; run it in each shell to use several processes at once.
///
/// Without --dir, all data is lost on exit. With --dir, the brokers keep their addresses and every confirmed write
/// across restarts, even if the process is killed. If the machine crashes, the last seconds of writes may be lost.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Start three brokers", "flota dev"),
    ("Start one broker and keep its data between runs", "flota dev --brokers 1 --dir ./fleet"),
]))]
pub(crate) struct DevArgs {
    /// The number of brokers, 1 to 50 [default: 3, or the number stored in --dir]
    #[arg(long, value_name = "N", value_parser = count::<u16>(1..=50))]
    pub(crate) brokers: Option<u16>,
    /// Send announcements to this UDP address [default: 127.255.255.255:63000, or 127.0.0.1:63000 without loopback
    /// broadcast]
    #[arg(long, value_name = "ADDR:PORT", value_parser = listen_address)]
    pub(crate) to: Option<SocketAddr>,
    /// Store the brokers' data and addresses in DIR [default: memory only]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// The fleet name to announce [default: imq-broker] [env: REDIS_BROADCAST_NAME]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Sign announcements with the first key in FILE [default: no signatures] [env: FLOTA_ANNOUNCE_KEY_FILE]
    #[arg(long, value_name = "FILE")]
    pub(crate) announce_key_file: Option<PathBuf>,
    /// Print one JSON object per event
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) monitoring: MetricsArgs,
}

/// Show brokers as they join, fail and leave
///
/// On a terminal, the output is a live table. Otherwise it is one line per change.
///
/// Broadcast announcements reach every listener on a host, but unicast announcements reach only one. On a unicast
/// network this command takes datagrams away from a service that listens on the same port, and that service may drop
/// its brokers. Run it on a host without services there.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Watch the fleet", "flota watch"),
    ("Watch all fleets, whatever their name", "flota watch --name '*'"),
    ("Record changes as JSON", "flota watch --json > fleet.jsonl"),
]))]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print one JSON object per change
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) monitoring: MetricsArgs,
}

/// Decode announcement datagrams into JSON
///
/// Reads one datagram per line from standard input and prints one JSON object for each: the announcement, or the reason
/// why it is rejected. An empty line is an empty datagram. The supported escapes are `\t`, `\n`, `\r`, `\0`, `\\` and
/// `\xNN`.
///
/// A signed announcement also has `signature`, with the time of signing. Given keys, every announcement has `verified`.
/// The age of a signature is not checked, so an old capture verifies too.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Decode datagrams written as text with escapes", "flota decode < datagrams.txt"),
    ("Decode the datagrams in a packet capture", "tshark -r fleet.pcap -T fields -e udp.payload | flota decode --hex"),
]))]
pub(crate) struct DecodeArgs {
    /// Read each line as hexadecimal bytes; by default it is text with escapes
    #[arg(long)]
    pub(crate) hex: bool,
    /// Keep input lines as they are; by default UTF-16 becomes UTF-8, and a leading byte order mark and the CR of each
    /// CRLF are removed
    #[arg(long)]
    pub(crate) raw: bool,
    /// Verify signatures with the keys in FILE [default: do not verify] [env: FLOTA_ANNOUNCE_KEY_FILE]
    #[arg(long, value_name = "FILE")]
    pub(crate) announce_key_file: Option<PathBuf>,
    /// Write errors as JSON too; decoded datagrams are always JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Retire a broker: stop sending to it and wait until it is empty
///
/// Producers stop sending to the broker within 12 seconds, while consumers keep reading from it. The command exits 0
/// when the broker is empty and no more messages can arrive; you can then stop its announcer and the server. It exits
/// 1, and lists the remaining messages, if no consumer is taking them.
///
/// A drain covers one namespace. If the broker has several, drain each before you stop the server.
///
/// It is safe to interrupt the command and run it again. The broker receives no new messages until you run it with
/// --cancel.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("List the messages on a broker", "flota drain 10.0.0.5:6379 --dry-run"),
    ("Check that the other brokers have room for them", "flota drain 10.0.0.5:6379 --check"),
    ("Drain it, moving messages without a consumer to other brokers", "flota drain 10.0.0.5:6379 --move"),
    ("Return it to service", "flota drain 10.0.0.5:6379 --cancel"),
]))]
pub(crate) struct DrainArgs {
    /// The broker to drain: HOST[:PORT] or a URL, with the address that services use
    #[arg(value_name = "BROKER", value_parser = broker)]
    pub(crate) address: Endpoint,
    /// Move messages that will not be consumed soon to other brokers: backlogs without consumers, retries and scheduled
    /// messages that are not yet due, and dead letters; also move the backlog of ordered groups, to keep its order
    #[arg(long = "move")]
    pub(crate) moves: bool,
    /// Treat every list under PREFIX as a list queue; may be repeated. Queues that hold the usual message envelopes are
    /// found under any prefix without this flag
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "cancel")]
    pub(crate) prefixes: Vec<String>,
    /// Cancel the drain, so that the broker receives messages again
    #[arg(long, conflicts_with = "moves")]
    pub(crate) cancel: bool,
    /// List the messages on the broker, without draining it or moving them
    #[arg(long, conflicts_with = "cancel")]
    pub(crate) dry_run: bool,
    /// Start no drain, but exit 1 unless the broker's data fits on the others up to 80% of their maxmemory
    ///
    /// The estimate is the server's used memory, so it covers all namespaces, and also the history that a drain does not move.
    /// A backlog needs more if it is copied for each of several groups. Every broker must allow INFO.
    #[arg(long, conflicts_with_all = ["cancel", "dry_run", "moves", "prefixes"])]
    pub(crate) check: bool,
    /// With --check, a further broker that leaves too; repeat the flag or use commas for several
    #[arg(long, value_name = "BROKER", value_parser = broker, value_delimiter = ',', requires = "check")]
    #[arg(conflicts_with_all = ["cancel", "dry_run", "moves", "prefixes"])]
    pub(crate) with: Vec<Endpoint>,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print one JSON object per progress check; the last one has the result
    #[arg(long)]
    pub(crate) json: bool,
}

/// The value of `--advertise`.
#[derive(Clone, Debug)]
pub(crate) struct Advertised {
    pub(crate) address: Endpoint,
    /// Whether a port was given. If not, the port of `address` is a placeholder.
    pub(crate) has_port: bool,
}

fn advertised(text: &str) -> Result<Advertised, &'static str> {
    match (text.parse(), format!("{text}:6379").parse()) {
        (Ok(address), _) => Ok(Advertised { address, has_port: true }),
        (_, Ok(address)) => Ok(Advertised { address, has_port: false }),
        _ => Err("expected HOST, or HOST:PORT with a port from 1 to 65535"),
    }
}

/// A value of `--to`.
#[derive(Clone, Debug)]
pub(crate) enum Destination {
    Address(SocketAddr),
    Name(String, u16),
}

impl Destination {
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Address(address) => Some(*address),
            Self::Name(..) => None,
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Name(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

fn destination(text: &str) -> Result<Destination, &'static str> {
    let text = text.trim();
    match (text.parse(), text.parse()) {
        (Ok(address), _) => Ok(Destination::Address(address)),
        (_, Ok(Endpoint::Name(name, port))) => Ok(Destination::Name(name.to_string(), port)),
        _ => {
            Err("expected one IP address or DNS name with a port, such as 10.0.1.7:63000, [fd00::7]:63000 or app:63000")
        }
    }
}

fn broker(text: &str) -> Result<Endpoint, &'static str> {
    broker_url(text).map(|url| url.endpoint().clone())
}

pub(super) fn broker_url(text: &str) -> Result<BrokerUrl, &'static str> {
    text.parse().map_err(|error: ConfigError| error.must)
}
