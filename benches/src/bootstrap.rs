//! Benchmarks of `--bootstrap` against a fixed list, with a real announcer beside each server.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use flota_benches::server::Server;
use flota_tokio::{BrokerInfo, Client};
use tokio::runtime::Runtime;

use crate::e2e::job::{Outcome, percentiles};
use crate::e2e::{placements, warn_if_busy};
use crate::fleet::figure::{Aim, Figure, Unit};
use crate::fleet::{Row, print_rows, row_names};
use crate::http::Flota;

/// The options of `bootstrap`.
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
}

const CLIENTS: u32 = 12;
const JOINS: usize = 10;
const SENDS: usize = 101;
/// Long enough for the clients' rare visits to their bootstrap address.
const WINDOW: Duration = Duration::from_secs(61);
const LIMIT: Duration = Duration::from_secs(60);

const ROWS: &[Row<Bench>] = &[
    ("join-4", |bench| bench.join(4)),
    ("join-64", |bench| bench.join(64)),
    ("follow-4", |bench| bench.follow(4)),
    ("follow-64", |bench| bench.follow(64)),
    ("send-4", |bench| bench.send(4)),
    ("send-64", |bench| bench.send(64)),
];

/// Runs the selected rows and prints the results.
///
/// # Errors
///
/// A required program is missing, or a client does not find its brokers.
pub(crate) fn run(options: &Options) -> Outcome<()> {
    warn_if_busy();
    let flota = options.flota.canonicalize().map_err(|_| "run `cargo build --release -p flota`, or pass --flota")?;
    let bench = Bench { flota, server_core: placements()?[0].1, runtime: Runtime::new()? };
    print_rows(&bench, ROWS, &options.rows, options.json)
}

struct Bench {
    flota: PathBuf,
    server_core: u32,
    runtime: Runtime,
}

impl Bench {
    /// From the start of an announcer until the new broker is ready in each client.
    fn join(&self, brokers: usize) -> Outcome<Vec<Figure>> {
        let (mut servers, mut announcers) = self.fleet(brokers)?;
        let (clients, mut delays) = (self.clients(&bootstrap(&servers)?, brokers)?, Vec::new());
        for _ in 0..JOINS {
            servers.push(Server::start(self.server_core)?);
            let (began, size) = (Instant::now(), servers.len());
            announcers.push(self.announce(&servers[size - 1], &servers[0])?);
            let wait = |client: Client| async move { until_ready(&client, size).await.map(|()| micros(began)) };
            for wait in clients.iter().map(|client| self.runtime.spawn(wait(client.clone()))).collect::<Vec<_>>() {
                delays.push(self.runtime.block_on(wait)??);
            }
        }
        let title = format!("a broker joins {brokers} others, p99 / announcement interval");
        Ok(vec![Figure::new(title, Unit::Micros, Some(Aim::AtMost(2.0)), &[(percentiles(delays)[1], 1e6)])])
    }

    /// The commands that the servers count from idle clients, except the `PING`s that a fixed list costs too.
    fn follow(&self, brokers: usize) -> Outcome<Vec<Figure>> {
        // Killed announcers leave their listings, and add no commands.
        let (mut servers, _) = self.fleet(brokers)?;
        let _clients = self.clients(&bootstrap(&servers)?, brokers)?;
        let (before, began) = (commands(&mut servers)?, Instant::now());
        sleep(WINDOW);
        let rate = (commands(&mut servers)? - before) / began.elapsed().as_secs_f64();
        let title = format!("commands to follow {brokers} brokers / clients");
        Ok(vec![Figure::new(title, Unit::CommandsPerWorker, Some(Aim::AtMost(1.0)), &[(rate, CLIENTS.into())])])
    }

    fn send(&self, brokers: usize) -> Outcome<Vec<Figure>> {
        let (servers, _announcers) = self.fleet(brokers)?;
        let all = servers.iter().map(address).collect::<Vec<_>>().join(",");
        let time = |flag: &str, value: &str| -> Outcome<f64> {
            let began = Instant::now();
            let sent = Command::new(&self.flota).args(["send", "bench", "x", "--quiet", flag, value]).output()?;
            if sent.status.success() { Ok(micros(began)) } else { Err(format!("{sent:?}").into()) }
        };
        let round = |_| Ok((time("--bootstrap", &address(&servers[0]))?, time("--broker", &all)?));
        let rounds = (0..SENDS).map(round).collect::<Outcome<Vec<_>>>()?;
        let title = format!("one flota send, {brokers} brokers / fixed list");
        Ok(vec![Figure::new(title, Unit::Micros, Some(Aim::AtMost(2.0)), &rounds)])
    }

    /// Returns when the last server lists all others.
    fn fleet(&self, brokers: usize) -> Outcome<(Vec<Server>, Vec<Flota>)> {
        let servers = (0..brokers).map(|_| Server::start(self.server_core)).collect::<Outcome<Vec<_>>>()?;
        let announcers = servers.iter().map(|server| self.announce(server, &servers[0])).collect::<Outcome<_>>()?;
        self.clients(&bootstrap(&servers[brokers - 1..])?, brokers)?;
        Ok((servers, announcers))
    }

    fn announce(&self, server: &Server, via: &Server) -> Outcome<Flota> {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(&self.flota);
        command.args(["announce", "--redis", &address(server), "--bootstrap", &address(via)]);
        Ok(Flota(command.stderr(Stdio::null()).spawn()?))
    }

    /// Starts the clients at different phases of their polls.
    fn clients(&self, options: &flota_tokio::Options, brokers: usize) -> Outcome<Vec<Client>> {
        let connect = async || {
            let client = flota_tokio::connect_with(options.clone()).await?;
            until_ready(&client, brokers).await?;
            tokio::time::sleep(Duration::from_secs(1) / CLIENTS).await;
            Ok(client)
        };
        (0..CLIENTS).map(|_| self.runtime.block_on(connect())).collect()
    }
}

/// A host name costs more than a member's own address, because clients keep visiting it.
fn bootstrap(servers: &[Server]) -> Outcome<flota_tokio::Options> {
    Ok(flota_tokio::Options::from_bootstrap(&format!("localhost:{}", servers[0].port))?)
}

async fn until_ready(client: &Client, brokers: usize) -> Outcome<()> {
    let is_complete = |fleet: &[BrokerInfo]| fleet.iter().filter(|it| it.ready && !it.leaving).count() >= brokers;
    Ok(tokio::time::timeout(LIMIT, client.until(is_complete)).await??)
}

fn commands(servers: &mut [Server]) -> Outcome<f64> {
    let calls = |line: &str| {
        let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        rest.split(',').next().filter(|_| !matches!(name, "ping" | "info"))?.parse::<f64>().ok()
    };
    let stats = servers.iter_mut().map(|server| server.query::<String>(redis::cmd("INFO").arg("commandstats")));
    stats.map(|stats| Ok(stats?.lines().filter_map(calls).sum::<f64>())).sum()
}

fn address(server: &Server) -> String {
    format!("127.0.0.1:{}", server.port)
}

fn micros(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e6
}
