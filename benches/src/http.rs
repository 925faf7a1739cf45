//! Benchmarks of `flota consume --post` and `flota gateway` against bare loops on hyper, and of their memory behind a slow peer.
//!
//! The command or the bare loop has one core. Its HTTP peer and the broker share the other.

mod peer;

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use flota_benches::server::Server;
use tokio::runtime::Runtime;

use self::peer::Peer;
use crate::e2e::job::Outcome;
use crate::e2e::{placements, warn_if_busy};
use crate::fleet::client::connected;
use crate::fleet::figure::{Aim, Figure, Unit};
use crate::fleet::{Row, print_rows, row_names, window};

/// The options of `http`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The flota command to measure
    #[arg(long, value_name = "FILE", default_value = "target/release/flota")]
    flota: PathBuf,
    /// Print one JSON object per result
    #[arg(long)]
    json: bool,
    /// Run only these rows, or groups of rows
    #[arg(long, value_delimiter = ',', value_name = "NAMES", value_parser = row_names(ROWS))]
    rows: Vec<String>,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Length of one measurement; the memory rows run once, for 20 times as long
    #[arg(long, default_value = "1", value_parser = window)]
    seconds: Duration,
}

const SMALL: Bytes = Bytes::from_static(&[b'x'; 64]);
const LARGE: Bytes = Bytes::from_static(&[b'x'; 16 << 10]);
/// An upper bound on the requests per second, for the size of the backlog.
const MOST: f64 = 150_000.0;

const ROWS: &[Row<Bench>] = &[
    ("post-1", |bench| bench.post(1)),
    ("post-64", |bench| bench.post(64)),
    ("gateway-1", |bench| bench.gateway(1)),
    ("gateway-64", |bench| bench.gateway(64)),
    ("memory-post", Bench::post_memory),
    ("memory-gateway", Bench::gateway_memory),
];

/// Runs the selected rows and prints the results.
///
/// # Errors
///
/// A required program is missing, or a request fails.
pub(crate) fn run(options: &Options) -> Outcome<()> {
    warn_if_busy();
    let flota = options.flota.canonicalize().map_err(|_| "run `cargo build --release -p flota`, or pass --flota")?;
    let (_, peer_core, own_core) = placements()?[0];
    let bench = Bench { flota, peer_core, own_core, rounds: options.rounds, window: options.seconds };
    print_rows(&bench, ROWS, &options.rows, options.json)
}

struct Bench {
    flota: PathBuf,
    peer_core: u32,
    own_core: u32,
    rounds: u32,
    window: Duration,
}

/// A running command. Dropping it kills the process.
pub(crate) struct Flota(pub(crate) Child);

impl Bench {
    fn post(&self, concurrency: u32) -> Outcome<Vec<Figure>> {
        let backlog = (MOST * 2.0 * self.window.as_secs_f64()) as u64 + 10_000;
        self.compare(format!("--post, concurrency {concurrency} / bare client"), || {
            let server = || Peer::server(self.peer_core, Duration::ZERO);
            let rate_of = |url: &str| Peer::client(self.own_core, url, concurrency, SMALL)?.rate(self.window);
            let bare = server().and_then(|(_server, url)| rate_of(&url))?;
            let (application, url) = server()?;
            let broker = self.broker_with(backlog, &SMALL)?;
            let _flota = self.consume(&broker, &url, concurrency)?;
            let rate = application.rate(self.window)?;
            if application.count() >= backlog { Err("the backlog ran out".into()) } else { Ok((rate, bare)) }
        })
    }

    fn gateway(&self, connections: u32) -> Outcome<Vec<Figure>> {
        let rate_of = |url: &str| Peer::client(self.peer_core, url, connections, SMALL)?.rate(self.window);
        self.compare(format!("gateway, concurrency {connections} / bare server"), || {
            let bare = Peer::server(self.own_core, Duration::ZERO).and_then(|(_server, url)| rate_of(&url))?;
            let broker = Server::start(self.peer_core)?;
            let (_flota, url) = self.start_gateway(&broker)?;
            Ok((rate_of(&url)?, bare))
        })
    }

    /// The backlog has 320 MiB.
    fn post_memory(&self) -> Outcome<Vec<Figure>> {
        let (application, url) = Peer::server(self.peer_core, Duration::from_millis(100))?;
        let broker = self.broker_with(20_000, &LARGE)?;
        let flota = self.consume(&broker, &url, 64)?;
        application.rate(self.window)?;
        self.growth("--post, memory behind a slow application, late / early", &flota)
    }

    /// More clients than the gateway admits keep sending to a broker that has paused its writes.
    fn gateway_memory(&self) -> Outcome<Vec<Figure>> {
        let mut broker = Server::start(self.peer_core)?;
        let (flota, url) = self.start_gateway(&broker)?;
        broker.query::<()>(redis::cmd("CLIENT").arg("PAUSE").arg(3_600_000).arg("WRITE"))?;
        let _clients = Peer::client(self.peer_core, &url, 900, LARGE)?;
        self.growth("gateway, memory behind a stalled broker, late / early", &flota)
    }

    fn compare(&self, title: String, round: impl Fn() -> Outcome<(f64, f64)>) -> Outcome<Vec<Figure>> {
        let rounds = (0..self.rounds).map(|_| round()).collect::<Outcome<Vec<_>>>()?;
        Ok(vec![Figure::new(title, Unit::PerSecond, Some(Aim::AtLeast(0.5)), &rounds)])
    }

    fn growth(&self, title: &str, flota: &Flota) -> Outcome<Vec<Figure>> {
        sleep(self.window * 4);
        let early = flota.peak_mebibytes()?;
        sleep(self.window * 16);
        Ok(vec![Figure::new(
            title.into(),
            Unit::Mebibytes,
            Some(Aim::AtMost(1.1)),
            &[(flota.peak_mebibytes()?, early)],
        )])
    }

    fn broker_with(&self, messages: u64, body: &Bytes) -> Outcome<Server> {
        let broker = Server::start(self.peer_core)?;
        Runtime::new()?.block_on(async {
            let topic = connected(&[broker.port]).await?.topic("bench");
            topic
                .send_all((0..messages).map(|_| body.clone()))
                .await
                .into_iter()
                .try_for_each(|sent| sent.map(drop))?;
            Ok(broker)
        })
    }

    fn consume(&self, broker: &Server, url: &str, concurrency: u32) -> Outcome<Flota> {
        self.start(broker, &["consume", "bench", "-g", "g", "--post", url, "--concurrency", &concurrency.to_string()])
    }

    fn start_gateway(&self, broker: &Server) -> Outcome<(Flota, String)> {
        let mut flota = self.start(broker, &["gateway", "--listen", "127.0.0.1:0", "--json"])?;
        let lines = serde_json::Deserializer::from_reader(flota.0.stdout.as_mut().ok_or("no output")?);
        let line: serde_json::Value = lines.into_iter().next().ok_or("the gateway did not start")??;
        Ok((flota, format!("http://{}/topics/bench", line["address"].as_str().ok_or("no address")?)))
    }

    fn start(&self, broker: &Server, args: &[&str]) -> Outcome<Flota> {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "taskset", "-c", &self.own_core.to_string()]).arg(&self.flota).args(args);
        command.args(["--quiet", "--broker", &format!("127.0.0.1:{}", broker.port)]);
        Ok(Flota(command.stdout(Stdio::piped()).spawn()?))
    }
}

impl Flota {
    fn peak_mebibytes(&self) -> Outcome<f64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.id()))?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        Ok(peak.ok_or("the command has exited")?.trim().parse::<f64>()? / 1024.0)
    }
}

impl Drop for Flota {
    fn drop(&mut self) {
        // The command may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
