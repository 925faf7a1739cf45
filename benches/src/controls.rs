//! Benchmarks of the job controls: what a shared limit reaches and costs, fairness, pools and the speed of tracked jobs.
//!
//! Each turn starts new servers, stores a backlog, and counts the jobs that the workers finish in a window. Every worker has
//! its own client. The workers share one core and the servers another, as does BullMQ with its one server.

mod pools;
mod tenants;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use flota_benches::server::Server;
use flota_tokio::{Group, Job, Limit, Message};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::e2e::contender::Task;
use crate::e2e::job::Outcome;
use crate::e2e::{peers, placements, warn_if_busy};
use crate::fleet::client::connected;
use crate::fleet::figure::{Aim, Figure, Unit};
use crate::fleet::{Row, pin_thread, print_rows, row_names, window};

/// The options of `controls`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Print one JSON object per result
    #[arg(long)]
    json: bool,
    /// Run only these rows, or groups of rows; `tracked` builds BullMQ's Rust client
    #[arg(long, value_delimiter = ',', value_name = "NAMES", value_parser = row_names(ROWS))]
    rows: Vec<String>,
    /// Number of rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Length of one measurement
    #[arg(long, default_value = "3", value_parser = window)]
    seconds: Duration,
    /// Number of workers
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    workers: u32,
    /// Run the worker of the row `fair-memory` on these ports
    #[arg(long, hide = true)]
    memory_of: Vec<u16>,
}

const BROKERS: usize = 4;
const BODY: bytes::Bytes = bytes::Bytes::from_static(&[b'x'; 64]);
const JOB: Duration = Duration::from_millis(10);
/// The jobs of BullMQ's turn.
const BULLMQ_JOBS: u64 = 30_000;

const ROWS: &[Row<Bench>] = &[
    ("binding-20", |bench| bench.binding(20)),
    ("binding-200", |bench| bench.binding(200)),
    ("binding-2000", |bench| bench.binding(2_000)),
    ("binding-permits", Bench::permits),
    ("loose-1", |bench| bench.loose(1)),
    ("loose-4", |bench| bench.loose(4)),
    ("fair-latency", Bench::fair_latency),
    ("fair-sort", Bench::fair_sort),
    ("fair-1", |bench| bench.fair_throughput(1)),
    ("fair-4", |bench| bench.fair_throughput(4)),
    ("fair-memory", Bench::fair_memory),
    ("pool", Bench::pool),
    ("tracked", Bench::tracked),
];

/// Runs the selected rows and prints the results.
///
/// # Errors
///
/// A required program is missing, or a worker fails.
pub(crate) fn run(options: &Options) -> Outcome<()> {
    if !options.memory_of.is_empty() {
        return tenants::print_memory(&options.memory_of);
    }
    warn_if_busy();
    let (_, server_core, client_core) = placements()?[0];
    pin_thread(client_core)?;
    let &Options { rounds, seconds: window, workers, .. } = options;
    print_rows(&Bench { server_core, client_core, rounds, window, workers }, ROWS, &options.rows, options.json)
}

struct Bench {
    server_core: u32,
    client_core: u32,
    rounds: u32,
    window: Duration,
    workers: u32,
}

/// The work of one turn.
#[derive(Clone, Copy)]
struct Load {
    handlers: u32,
    job: Duration,
    /// An upper bound on the jobs per second, for the size of the backlog.
    most: u32,
    /// The values of the header `tenant`, or 0 for no header.
    tenants: u64,
}

impl Bench {
    fn binding(&self, rate: u32) -> Outcome<Vec<Figure>> {
        let load = Load { handlers: 1, job: JOB, most: rate, tenants: 0 };
        let rounds = self.rounds(|| Ok((self.turn(load, &limited(Limit::new("api").rate(rate)))?, rate.into())))?;
        let title = format!("{} workers, rate {rate} / that rate", self.workers);
        Ok(vec![Figure::new(title, Unit::PerSecond, Some(Aim::AtLeast(0.95)), &rounds)])
    }

    /// Compares a concurrency limit with one worker that has as many handlers.
    fn permits(&self) -> Outcome<Vec<Figure>> {
        let (load, alone) = (Load { handlers: 1, job: JOB, most: 1_000, tenants: 0 }, Self { workers: 1, ..*self });
        let limit = limited(Limit::new("api").concurrency(10));
        let rounds = self.rounds(|| Ok((self.turn(load, &limit)?, alone.turn(Load { handlers: 10, ..load }, &Ok)?)))?;
        let title = format!("{} workers, concurrency 10 / one worker with 10 handlers", self.workers);
        Ok(vec![Figure::new(title, Unit::PerSecond, None, &rounds)])
    }

    fn loose(&self, handlers: u32) -> Outcome<Vec<Figure>> {
        let (load, limit) =
            (Load { handlers, job: JOB, most: 100 * handlers * self.workers, tenants: 0 }, Limit::new("api"));
        let limits = [
            ("rate", limit.clone().rate(1_000_000)),
            ("concurrency", limit.clone().concurrency(10_000)),
            ("rate and concurrency", limit.rate(1_000_000).concurrency(10_000)),
        ];
        let figure = |(name, limit): (&str, Limit)| {
            let rounds = self.rounds(|| Ok((self.turn(load, &limited(limit.clone()))?, self.turn(load, &Ok)?)))?;
            let title = format!("{} × {handlers} handlers, loose {name} / no limit", self.workers);
            Ok(Figure::new(title, Unit::PerSecond, Some(Aim::AtLeast(0.9)), &rounds))
        };
        limits.into_iter().map(figure).collect()
    }

    fn tracked(&self) -> Outcome<Vec<Figure>> {
        let (bullmq, load) =
            (peers::bullmq_rust()?, Load { handlers: 256, job: Duration::ZERO, most: 150_000, tenants: 0 });
        let rounds = self.rounds(|| {
            let task = Task { what: "consume", count: BULLMQ_JOBS, size: 64, load: 0 };
            let theirs = bullmq.turn(&mut [Server::start(self.server_core)?], self.client_core, task)?;
            let ours = self.turn(load, &|group| Ok(group.track(Duration::from_secs(3_600))))?;
            Ok((ours, theirs.count as f64 / theirs.seconds))
        })?;
        let title = format!("{} workers, tracked empty jobs / BullMQ's Rust client", self.workers);
        Ok(vec![Figure::new(title, Unit::PerSecond, Some(Aim::AtLeast(3.0)), &rounds)])
    }

    fn rounds(&self, round: impl Fn() -> Outcome<(f64, f64)>) -> Outcome<Vec<(f64, f64)>> {
        (0..self.rounds).map(|_| round()).collect()
    }

    /// Starts new servers, stores `backlog` jobs of the `tenants` in rotation, and passes the ports to `measure`.
    fn with_backlog(&self, backlog: u64, tenants: u64, measure: impl AsyncFn(&[u16]) -> Outcome<f64>) -> Outcome<f64> {
        let servers = (0..BROKERS).map(|_| Server::start(self.server_core)).collect::<Outcome<Vec<_>>>()?;
        let ports: Vec<u16> = servers.iter().map(|server| server.port).collect();
        let message = |number: u64| {
            let message = Message::new(BODY);
            number
                .checked_rem(tenants)
                .into_iter()
                .fold(message, |message, of| message.header("tenant", of.to_string()))
        };
        Runtime::new()?.block_on(async {
            fill(&ports, (0..backlog).map(message)).await?;
            measure(&ports).await
        })
    }

    /// The group of each worker, with its own client.
    async fn groups(
        &self,
        ports: &[u16],
        handlers: u32,
        configure: &dyn Fn(Group) -> Outcome<Group>,
    ) -> Outcome<Vec<Group>> {
        let mut groups = Vec::new();
        for _ in 0..self.workers {
            groups.push(configure(connected(ports).await?.topic("bench").group("g").concurrency(handlers))?);
        }
        Ok(groups)
    }

    /// Returns the jobs per second, after a warm-up of half a window.
    fn turn(&self, load: Load, configure: &dyn Fn(Group) -> Outcome<Group>) -> Outcome<f64> {
        let backlog = load.tenants.max((f64::from(load.most) * self.window.as_secs_f64() * 2.0) as u64 + 1_000);
        self.with_backlog(backlog, load.tenants, async |ports| {
            let groups = self.groups(ports, load.handlers, configure).await?;
            let (finished, mut runners) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
            for group in groups {
                let finished = Arc::clone(&finished);
                runners.spawn(group.run(move |_: Job| handle(load.job, Arc::clone(&finished))));
            }
            tokio::time::sleep(self.window / 2).await;
            let (began, before) = (Instant::now(), finished.load(Ordering::Relaxed));
            tokio::time::sleep(self.window).await;
            match (runners.try_join_next(), finished.load(Ordering::Relaxed)) {
                (Some(ended), _) => Err(format!("a worker stopped: {ended:?}").into()),
                (None, after) if after >= backlog => Err("the backlog ran out during the measurement".into()),
                (None, after) => Ok((after - before) as f64 / began.elapsed().as_secs_f64()),
            }
        })
    }
}

fn limited(limit: Limit) -> impl Fn(Group) -> Outcome<Group> {
    move |group| Ok(group.limit(limit.clone())?)
}

async fn fill(ports: &[u16], messages: impl Iterator<Item = Message>) -> Outcome<()> {
    let sent = connected(ports).await?.topic("bench").send_all(messages).await;
    Ok(sent.into_iter().try_for_each(|sent| sent.map(drop))?)
}

async fn work(takes: Duration) {
    if !takes.is_zero() {
        tokio::time::sleep(takes).await;
    }
}

async fn handle(takes: Duration, finished: Arc<AtomicU64>) {
    work(takes).await;
    finished.fetch_add(1, Ordering::Relaxed);
}
