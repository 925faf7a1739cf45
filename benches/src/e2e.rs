//! End-to-end benchmarks of Flota against other clients.
//!
//! A *turn* is one run of one contender, as a separate process pinned to a core. Every workload is measured twice: with
//! the server on another core, as in a deployment, and on the server's core, which is the strict test of CPU time per
//! message. Unpinned processes would alternate between the two cases.
//!
//! Each contender has one turn per round, after a warm-up round. Ratios are computed within a round, where the
//! machine's conditions are equal, and the output shows medians over the rounds.

use clap::Args;
use serde::{Deserialize, Serialize};

pub(crate) mod contender;
mod flota;
pub(crate) mod job;
pub(crate) mod nats;
pub(crate) mod peers;
mod raw;
pub(crate) mod rust;
mod table;
pub(crate) mod tls;

use contender::{Contender, Task, Turn, YARDSTICK};
use flota_benches::server::Server;
use job::{Job, Outcome};

/// The options of `e2e`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Run a subset with fewer messages and rounds, in under a minute
    #[arg(long)]
    quick: bool,
    /// Print one JSON object per workload and contender
    #[arg(long)]
    json: bool,
    /// Also build, install and measure other libraries (needs cargo and npm)
    #[arg(long)]
    peers: bool,
    /// Run only these workloads: send, consume, both, latency, loaded, broadcast, call, hold
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    rows: Vec<String>,
    /// Run only these contenders, plus the baseline `raw`
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    contenders: Vec<String>,
    /// Number of measured rounds [default: 7, or 3 with --quick]
    #[arg(long)]
    rounds: Option<usize>,
    /// Messages per contender and round, at least 1000 [default: 200000, or 50000 with --quick]
    #[arg(long)]
    messages: Option<u64>,
}

/// A workload that every contender runs.
struct Row {
    what: &'static str,
    size: u64,
    load: Load,
    /// Whether `--quick` includes this workload.
    quick: bool,
}

#[derive(Clone, Copy)]
enum Load {
    /// As fast as possible.
    Full,
    /// Messages per second.
    Rate(u64),
    /// A percentage of the baseline's rate when it sends and consumes at once.
    Percent(u64),
    /// The number of concurrent callers.
    Callers(u64),
}

const ROWS: &[Row] = &[
    Row { what: "send", size: 64, load: Load::Full, quick: true },
    Row { what: "send", size: 1024, load: Load::Full, quick: false },
    Row { what: "consume", size: 64, load: Load::Full, quick: true },
    Row { what: "consume", size: 1024, load: Load::Full, quick: false },
    Row { what: "both", size: 64, load: Load::Full, quick: true },
    Row { what: "both", size: 1024, load: Load::Full, quick: false },
    Row { what: "latency", size: 64, load: Load::Rate(1_000), quick: true },
    Row { what: "loaded", size: 64, load: Load::Percent(10), quick: false },
    Row { what: "loaded", size: 64, load: Load::Percent(50), quick: false },
    Row { what: "loaded", size: 64, load: Load::Percent(80), quick: false },
    Row { what: "broadcast", size: 64, load: Load::Full, quick: true },
    Row { what: "call", size: 64, load: Load::Callers(1), quick: false },
    Row { what: "call", size: 64, load: Load::Callers(32), quick: true },
    Row { what: "hold", size: 64, load: Load::Full, quick: true },
];

/// The result of one contender in one workload, as medians over the rounds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Score {
    /// The name of the workload.
    pub(crate) what: String,
    /// The body size in bytes.
    pub(crate) size: u64,
    /// The label of the load, or empty for full speed.
    pub(crate) load: String,
    /// `own` if the server and the client have a core each, `one` if they share a core.
    pub(crate) cores: String,
    /// The name of the contender.
    pub(crate) contender: String,
    /// The contender's runtime and number of tasks.
    pub(crate) setup: String,
    /// The contender's delivery guarantee.
    pub(crate) promise: String,
    /// Messages or calls per second.
    pub(crate) per_second: f64,
    /// The rate relative to the baseline.
    pub(crate) ratio: f64,
    /// The contender's CPU time per message, in microseconds.
    pub(crate) client_cpu: f64,
    /// The server's CPU time per message, in microseconds.
    pub(crate) server_cpu: f64,
    /// The baseline's total CPU time per message divided by this contender's. It equals `ratio` if the client and the
    /// server share an otherwise idle core, and is steadier than `ratio` on a busy machine.
    pub(crate) cpu_ratio: f64,
    /// The p50, p99 and p99.9 latency in microseconds, or zero if not measured.
    pub(crate) latency: [f64; 3],
    /// The p50 latency relative to the baseline.
    pub(crate) latency_ratio: f64,
    /// Bytes of memory per 10,000 messages in flight.
    pub(crate) bytes: f64,
}

impl Score {
    /// The workload and its body size, as shown in tables and plots.
    pub(crate) fn workload(&self) -> String {
        let size = if self.size == 1024 { "1 KiB".into() } else { format!("{} B", self.size) };
        let what = if self.what == "both" { "send + consume" } else { &self.what };
        format!("{what}, {size}")
    }
}

/// Runs the selected workloads and prints the results.
///
/// # Errors
///
/// A required program is missing, or a contender fails.
pub(crate) fn run(options: &Options) -> Outcome<()> {
    let contenders = contenders(options)?;
    warn_if_busy();
    if !options.json {
        table::legend(&contenders);
    }
    for (cores, server_core, client_core) in placements()? {
        let mut servers = [Server::start(server_core)?];
        let rows = || ROWS.iter().filter(|row| (row.quick || !options.quick) && chosen(&options.rows, row.what));
        let capacity = if rows().any(|row| matches!(row.load, Load::Percent(_))) {
            capacity(&contenders[0], &mut servers, client_core, options)?
        } else {
            0
        };
        for row in rows() {
            let (task, load) = row.task(options, capacity);
            let able: Vec<&Contender> = contenders.iter().filter(|who| who.jobs.contains(&row.what)).collect();
            let rounds = rounds(&able, &mut servers, client_core, task, options.rounds())?;
            let scores = able.iter().enumerate().map(|(who, contender)| Score {
                what: row.what.into(),
                size: row.size,
                load: load.clone(),
                cores: cores.into(),
                contender: contender.name.into(),
                setup: contender.setup.into(),
                promise: contender.promise.into(),
                ..medians(&rounds, who)
            });
            table::print(&scores.collect::<Vec<_>>(), options.json)?;
        }
    }
    Ok(())
}

/// Warns on a busy machine, where time spent waiting for a core distorts rates and latencies.
pub(crate) fn warn_if_busy() {
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load.split(' ').next().and_then(|last_minute| last_minute.parse().ok()).unwrap_or(0.0);
    if load > 0.5 {
        eprintln!("warning: the machine is busy (load {load}); rely only on CPU time, or run under `chrt -r 5`");
    }
}

fn contenders(options: &Options) -> Outcome<Vec<Contender>> {
    let mut all = contender::own()?;
    if options.quick && options.contenders.is_empty() {
        all.retain(|who| matches!(who.name, YARDSTICK | "raw-usual" | "flota"));
    }
    if options.peers {
        all.extend(peers::all());
    }
    if let Some(unknown) = options.contenders.iter().find(|name| all.iter().all(|who| who.name != **name)) {
        let names: Vec<&str> = all.iter().map(|who| who.name).collect();
        return Err(format!("unknown contender {unknown:?}; choose from {}", names.join(", ")).into());
    }
    all.retain(|who| who.name == YARDSTICK || chosen(&options.contenders, who.name));
    Ok(all)
}

/// Whether the filter is empty or contains `name`.
fn chosen(said: &[String], name: &str) -> bool {
    said.is_empty() || said.iter().any(|said| said == name)
}

/// The core placements, as (name, server core, client core): a core each if two are available, then one shared core.
pub(crate) fn placements() -> Outcome<Vec<(&'static str, u32, u32)>> {
    let allowed = rustix::thread::sched_getaffinity(None)?;
    let mut cores = (0..u32::MAX).filter(|core| allowed.is_set(*core as usize)).take(allowed.count() as usize);
    let first = cores.next().ok_or("no CPU core is available")?;
    match cores.next() {
        Some(second) => Ok(vec![("own", first, second), ("one", second, second)]),
        None => {
            eprintln!("SKIPPED: the measurements with a core each for server and client need two cores");
            Ok(vec![("one", first, first)])
        }
    }
}

impl Options {
    fn rounds(&self) -> usize {
        self.rounds.unwrap_or(if self.quick { 3 } else { 7 }).max(1)
    }

    fn messages(&self) -> u64 {
        self.messages.unwrap_or(if self.quick { 50_000 } else { 200_000 }).max(1_000)
    }
}

impl Row {
    /// The task for all contenders, and the label of its load. Latency workloads run for one or two seconds.
    fn task(&self, options: &Options, capacity: u64) -> (Task, String) {
        let seconds = if options.quick { 1 } else { 2 };
        let (load, words) = match self.load {
            Load::Full => (0, String::new()),
            Load::Rate(rate) => (rate, format!("{rate}/s")),
            Load::Percent(percent) => (capacity * percent / 100, format!("{percent} % of raw")),
            Load::Callers(1) => (1, "1 caller".into()),
            Load::Callers(callers) => (callers, format!("{callers} callers")),
        };
        let count = match (self.what, self.load) {
            ("latency" | "loaded", _) => load * seconds,
            ("hold", _) => 10_000,
            // Each message reaches ten subscribers.
            ("broadcast", _) => options.messages() / 4,
            (_, Load::Callers(1)) => options.messages() / 100,
            (_, Load::Callers(_)) => options.messages() / 10,
            _ => options.messages(),
        };
        (Task { what: self.what, count, size: self.size, load }, words)
    }
}

/// The baseline's messages per second when it sends and consumes at once.
fn capacity(yardstick: &Contender, servers: &mut [Server], core: u32, options: &Options) -> Outcome<u64> {
    let task = Task { what: "both", count: options.messages(), size: 64, load: 0 };
    let rounds = rounds(&[yardstick], servers, core, task, 3)?;
    Ok(medians(&rounds, 0).per_second as u64)
}

/// Runs every contender once per round. An extra first round warms the caches and the server's allocator, and is
/// discarded.
fn rounds(
    able: &[&Contender],
    servers: &mut [Server],
    core: u32,
    task: Task,
    rounds: usize,
) -> Outcome<Vec<Vec<Turn>>> {
    let mut all = Vec::with_capacity(rounds);
    for round in 0..=rounds {
        let turns = able.iter().map(|who| who.turn(servers, core, task)).collect::<Outcome<Vec<Turn>>>()?;
        if round > 0 {
            all.push(turns);
        }
    }
    Ok(all)
}

/// The medians of the contender at index `who` in each round. Index 0 is the baseline.
fn medians(rounds: &[Vec<Turn>], who: usize) -> Score {
    let median = |of: &dyn Fn(&Turn, &Turn) -> f64| {
        let mut of: Vec<f64> = rounds.iter().map(|turns| of(&turns[who], &turns[0])).collect();
        of.sort_by(f64::total_cmp);
        of[of.len() / 2]
    };
    let ratio = |ours: f64, theirs: f64| if theirs > 0.0 { ours / theirs } else { 0.0 };
    let cpu = |turn: &Turn| (turn.cpu + turn.server_cpu) / turn.count as f64;
    Score {
        per_second: median(&|turn, _| turn.rate()),
        ratio: median(&|turn, raw| ratio(turn.rate(), raw.rate())),
        client_cpu: median(&|turn, _| turn.cpu * 1e6 / turn.count as f64),
        server_cpu: median(&|turn, _| turn.server_cpu * 1e6 / turn.count as f64),
        cpu_ratio: median(&|turn, raw| ratio(cpu(raw), cpu(turn))),
        latency: [0, 1, 2].map(|at: usize| median(&|turn, _| turn.latency[at])),
        latency_ratio: median(&|turn, raw| ratio(turn.latency[0], raw.latency[0])),
        bytes: median(&|turn, _| turn.bytes as f64 * 10_000.0 / turn.count as f64),
        ..Score::default()
    }
}

/// The arguments of the internal `contender` command.
#[derive(Args, Debug)]
pub(crate) struct Play {
    name: String,
    /// Number of tokio workers: 0 for one per available core, 1 for the current-thread runtime
    workers: usize,
    senders: u64,
    #[arg(num_args = 5)]
    job: Vec<String>,
}

/// Runs one job and prints its result as JSON.
///
/// # Errors
///
/// The arguments are invalid, or the job fails.
pub(crate) fn play(play: Play) -> Outcome<()> {
    let job = Job::parse(&play.job)?;
    let mut runtime = match play.workers {
        1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    if play.workers > 1 {
        runtime.worker_threads(play.workers);
    }
    let runtime = runtime.enable_all().build()?;
    // Spawn the job, because the thread that calls `block_on` is not a worker.
    let done = match play.name.as_str() {
        "raw" => runtime.spawn(raw::run(job, false)),
        "raw-64" => runtime.spawn(raw::run(Job { load: play.senders, ..job }, false)),
        "raw-usual" => runtime.spawn(raw::run(job, true)),
        _ => runtime.spawn(flota::run(job, play.senders)),
    };
    println!("{}", runtime.block_on(done)??);
    Ok(())
}
