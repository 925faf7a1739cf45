//! What Flota does end to end, next to other ways to do the same in the same run.
//!
//! Every turn of a contender is a process of its own, pinned: once with the server on another core, which is what a
//! deployment looks like, and once on the server's core, which is the strict test of processor time per message. (Without
//! that, a run on two cores flips between the two.) Contenders take turns inside a round, after a round that only warms up.
//! Ratios are formed within a round, where the machine was the same for everybody; what is printed are medians over rounds.

use clap::Args;
use serde::{Deserialize, Serialize};

pub(crate) mod contender;
mod flota;
pub(crate) mod job;
mod peers;
mod raw;
mod table;
pub(crate) mod tls;

use contender::{Contender, Task, Turn, YARDSTICK};
use flota_benches::server::Server;
use job::{Job, Outcome};

/// What to measure.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// A look in less than a minute: few messages and rounds, fewer rows and contenders
    #[arg(long)]
    quick: bool,
    /// Print JSON, one object per row and contender
    #[arg(long)]
    json: bool,
    /// Other libraries, too: builds and installs them first
    #[arg(long)]
    peers: bool,
    /// Only these rows: send, consume, both, latency, loaded, broadcast, call, hold
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    rows: Vec<String>,
    /// Only these contenders, and `raw`
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    contenders: Vec<String>,
    /// Rounds that count [default: 7, quick 3]
    #[arg(long)]
    rounds: Option<usize>,
    /// Messages per turn [default: 200000, quick 50000]
    #[arg(long)]
    messages: Option<u64>,
}

/// A row: the same task for everybody.
struct Row {
    what: &'static str,
    size: u64,
    load: Load,
    /// Whether `--quick` has it.
    quick: bool,
}

#[derive(Clone, Copy)]
enum Load {
    /// As much as it can.
    Full,
    /// Messages per second.
    Rate(u64),
    /// So many percent of what the yardstick sends and consumes at once.
    Percent(u64),
    /// Callers at once.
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

/// What one contender came to in one row: medians over the rounds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Score {
    /// The row: its job, the bytes of a body, and its load in words.
    pub(crate) what: String,
    /// See `what`.
    pub(crate) size: u64,
    /// See `what`.
    pub(crate) load: String,
    /// `own` if the server has another core, `one` if it is the same.
    pub(crate) cores: String,
    /// Who, with which settings and which promise.
    pub(crate) contender: String,
    /// See `contender`.
    pub(crate) setup: String,
    /// See `contender`.
    pub(crate) promise: String,
    /// Messages or calls per second.
    pub(crate) per_second: f64,
    /// The yardstick's being 1.
    pub(crate) ratio: f64,
    /// Processor seconds per million messages, of the contender.
    pub(crate) client_cpu: f64,
    /// And of the server.
    pub(crate) server_cpu: f64,
    /// Processor time of a message, client and server together: the yardstick's divided by this one's. Where both share a
    /// core that nobody else uses it is the same as `ratio`; where others do, it is the steadier one.
    pub(crate) cpu_ratio: f64,
    /// Microseconds at the 50th, 99th and 99.9th percentile; zero where it is not measured.
    pub(crate) latency: [f64; 3],
    /// Its 50th percentile, the yardstick's being 1.
    pub(crate) latency_ratio: f64,
    /// Memory per 10,000 messages in hand.
    pub(crate) bytes: f64,
}

/// Runs what is asked for and prints it.
///
/// # Errors
///
/// When something is missing that it needs, or a contender fails.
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

/// Who waits for a core when an answer comes is measured as slow.
fn warn_if_busy() {
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load.split(' ').next().and_then(|last_minute| last_minute.parse().ok()).unwrap_or(0.0);
    if load > 0.5 {
        eprintln!("The machine is busy (load {load}): trust processor time only, or run this with `chrt -r 5`");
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
        return Err(format!("no contender named {unknown:?}; there are {}", names.join(", ")).into());
    }
    all.retain(|who| who.name == YARDSTICK || chosen(&options.contenders, who.name));
    Ok(all)
}

/// Whether nothing was said, or this.
fn chosen(said: &[String], name: &str) -> bool {
    said.is_empty() || said.iter().any(|said| said == name)
}

/// A core each, if there are two, and one for both: name, the server's and the contender's.
pub(crate) fn placements() -> Outcome<Vec<(&'static str, u32, u32)>> {
    let allowed = rustix::thread::sched_getaffinity(None)?;
    let mut cores = (0..u32::MAX).filter(|core| allowed.is_set(*core as usize)).take(allowed.count() as usize);
    let first = cores.next().ok_or("no core to run on")?;
    match cores.next() {
        Some(second) => Ok(vec![("own", first, second), ("one", second, second)]),
        None => {
            eprintln!("SKIPPED: a core each for server and client, as there is one in all");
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
    /// For everybody, and its load in words. Latencies are measured for a second or two.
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
            // Ten hear each.
            ("broadcast", _) => options.messages() / 4,
            (_, Load::Callers(1)) => options.messages() / 100,
            (_, Load::Callers(_)) => options.messages() / 10,
            _ => options.messages(),
        };
        (Task { what: self.what, count, size: self.size, load }, words)
    }
}

/// How many messages per second the yardstick sends and consumes at once.
fn capacity(yardstick: &Contender, servers: &mut [Server], core: u32, options: &Options) -> Outcome<u64> {
    let task = Task { what: "both", count: options.messages(), size: 64, load: 0 };
    let rounds = rounds(&[yardstick], servers, core, task, 3)?;
    Ok(medians(&rounds, 0).per_second as u64)
}

/// Everybody's turn in each round. The first round warms caches and the server's allocator, and does not count.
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

/// Of the contender with this place in each round; the first one is the yardstick.
fn medians(rounds: &[Vec<Turn>], who: usize) -> Score {
    let median = |of: &dyn Fn(&Turn, &Turn) -> f64| {
        let mut of: Vec<f64> = rounds.iter().map(|turns| of(&turns[who], &turns[0])).collect();
        of.sort_by(f64::total_cmp);
        of[of.len() / 2]
    };
    let rate = |turn: &Turn| turn.count as f64 / turn.seconds;
    let ratio = |ours: f64, theirs: f64| if theirs > 0.0 { ours / theirs } else { 0.0 };
    let cpu = |turn: &Turn| (turn.cpu + turn.server_cpu) / turn.count as f64;
    Score {
        per_second: median(&|turn, _| rate(turn)),
        ratio: median(&|turn, raw| ratio(rate(turn), rate(raw))),
        client_cpu: median(&|turn, _| turn.cpu * 1e6 / turn.count as f64),
        server_cpu: median(&|turn, _| turn.server_cpu * 1e6 / turn.count as f64),
        cpu_ratio: median(&|turn, raw| ratio(cpu(raw), cpu(turn))),
        latency: [0, 1, 2].map(|at: usize| median(&|turn, _| turn.latency[at])),
        latency_ratio: median(&|turn, raw| ratio(turn.latency[0], raw.latency[0])),
        bytes: median(&|turn, _| turn.bytes as f64 * 10_000.0 / turn.count as f64),
        ..Score::default()
    }
}

/// Which contender to play, and its job.
#[derive(Args, Debug)]
pub(crate) struct Play {
    name: String,
    /// 1 is tokio's current-thread runtime, 0 its default one with a worker for each core it may use
    workers: usize,
    senders: u64,
    #[arg(num_args = 5)]
    job: Vec<String>,
}

/// Does a job and prints what it came to.
///
/// # Errors
///
/// When it cannot.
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
    // Spawned, because the thread that blocks is not one of the workers.
    let done = match play.name.as_str() {
        "raw" => runtime.spawn(raw::run(job, false)),
        "raw-usual" => runtime.spawn(raw::run(job, true)),
        _ => runtime.spawn(flota::run(job, play.senders)),
    };
    println!("{}", runtime.block_on(done)??);
    Ok(())
}
