//! The selected results in `README.md` and `docs/performance.md`.

use self::Source::{Memory, Narrow, P50, P99, Rate, Row, Widest};
use super::full::row;
use super::saved::{Saved, Suite};
use super::table;
use crate::e2e::Score;
use crate::e2e::job::Outcome;
use crate::fleet::figure::{Figure, Unit, thousands};

/// Where a comparison is in its suite.
#[derive(Clone, Copy)]
enum Source {
    /// The name of a row, and an index among its results.
    Row(&'static str, usize),
    /// Flota's rate in a workload on these cores, against the first contender of that workload.
    Rate(&'static str, &'static str),
    /// Flota's rate in a workload against raw, each with 64 messages in flight.
    Narrow(&'static str),
    /// Flota's median latency in a workload, against a contender.
    P50(&'static str, &'static str),
    /// Flota's 99th percentile against raw, at the load with the highest ratio.
    P99,
    /// Flota's memory per message in flight against raw.
    Memory,
    /// Flota's rate against raw on the most brokers.
    Widest,
}

/// A title of the form `MEASUREMENT / BASELINE`, a suite, and the comparison in it.
type Pick = (&'static str, &'static str, Source);

/// A language, its suite, the prefixes of its rows for sending and for handling, and its usual library.
const LANGUAGES: [(&str, &str, [&str; 2], &str); 3] = [
    ("Rust", "rust", ["send", "consume"], "apalis"),
    ("Node", "node", ["sends-64", "jobs-64"], "BullMQ"),
    ("Python", "python", ["sends-64", "jobs-64"], "Celery"),
];

/// The titles of the other libraries and of the servers, with the names under which their versions are recorded.
type Tools = &'static [(&'static str, &'static str)];

const REDIS: (&str, &str) = ("Redis", "redis-server");
const RUST_TOOLS: Tools = &[("shove", "shove"), ("apalis", "apalis-redis"), ("bullmq-rust", "bullmq-official"), REDIS];
const NATS_TOOLS: Tools = &[("NATS", "nats-server"), ("async-nats", "async-nats")];
const NODE_TOOLS: Tools = &[("BullMQ", "bullmq"), ("bee-queue", "bee-queue"), ("Node", "node"), REDIS];
const PYTHON_TOOLS: Tools = &[
    ("ChasquiMQ", "chasquimq"),
    ("BlitzQ", "blitzq"),
    ("taskiq", "taskiq"),
    ("Celery", "celery"),
    ("Dramatiq", "dramatiq"),
    ("Python", "Python"),
    REDIS,
];

const ONE_BROKER: &[Pick] = &[
    ("Send / raw", "e2e", Rate("send, 64 B", "own")),
    ("Send, 64 in flight / raw", "e2e", Narrow("send, 64 B")),
    ("Send, client and server on one core / raw", "e2e", Rate("send, 64 B", "one")),
    ("Consume and acknowledge / raw", "e2e", Rate("consume, 64 B", "own")),
    ("Send and consume at once / raw", "e2e", Rate("send + consume, 64 B", "own")),
    ("Send and consume, 64 in flight / raw", "e2e", Narrow("send + consume, 64 B")),
    ("Broadcast to 10 subscribers / raw", "e2e", Rate("broadcast, 64 B", "own")),
    ("Calls, 32 callers / raw", "e2e", Rate("call, 64 B, 32 callers", "own")),
    ("Median time of a single call / raw", "e2e", P50("call, 64 B, 1 caller", "raw")),
    ("Median latency at 1,000/s / raw", "e2e", P50("latency, 64 B, 1000/s", "raw")),
    ("Median latency at 1,000/s / `@imqueue/core`", "peers", P50("latency, 64 B, 1000/s", "imqueue")),
    ("p99 latency, least favourable load / raw", "e2e", P99),
    ("Memory per message in flight / raw", "e2e", Memory),
    ("Send and consume over TLS / plaintext", "tls", Row("both-64-own", 0)),
    ("Send and consume over TLS, 1 KiB / plaintext", "tls", Row("both-1024-own", 0)),
];

const NATS: &[Pick] = &[
    ("Sends, 64 B, 256 at once / NATS", "nats", Rate("send, 64 B, file", "own")),
    ("Sends, 256 at once / NATS", "nats", Rate("send, 1 KiB, file", "own")),
    ("Jobs, 64 B, concurrency 256 / NATS", "nats", Rate("consume, 64 B, file", "own")),
];

const FLEETS: &[Pick] = &[
    ("Send, 8 capped brokers / one broker", "fleet", Row("equal-send", 2)),
    ("200 workers, 8 capped brokers / one broker", "crowd", Row("capped", 0)),
    ("Send, unequal capped brokers / their sum", "fleet", Row("mixed-send", 0)),
    ("Send, a fourth broker answers 50 ms late / three brokers", "fleet", Row("late-send", 0)),
    ("Send, waiting for a local replica / plain sends", "fleet", Row("replicas", 0)),
    ("Send and consume, 64 brokers, 16,384 in flight / raw", "scale", Widest),
    ("Client CPU per message, 64 brokers, 256 in flight / raw", "fleet", Row("cpu-64", 0)),
];

const JOINS: &[Pick] = &[(
    "Time until clients use a new broker with [`--bootstrap`](discovery.md#bootstrap-addresses), p99",
    "bootstrap",
    Row("join-64", 0),
)];

const WORKERS: &[Pick] = &[
    ("Redis commands per message, 500 workers", "crowd", Row("topic-500", 0)),
    ("Redis commands per message, 50 workers, 16 partitions on 16 brokers", "crowd", Row("partitions-50", 1)),
    ("Commands per second and broker from an idle worker", "crowd", Row("idle-60", 0)),
    ("Commands per second and broker from an idle responder", "crowd", Row("idle-60", 3)),
    ("CPU use of the busiest broker, 2,000 idle workers", "crowd", Row("cpu", 0)),
];

const CONTROLS: &[Pick] = &[
    ("A [shared rate](limits.md) that is reached / that rate", "controls", Row("binding-2000", 0)),
    ("A limit that is not reached, 4 handlers / no limit", "controls", Row("loose-4", 2)),
    ("[Fairness](limits.md#tenants), 100 tenants / no fairness", "controls", Row("fair-1", 1)),
    ("Fairness, 100 tenants, 4 handlers / no fairness", "controls", Row("fair-4", 1)),
    ("Fairness, 100,000 tenants, 4 handlers / no fairness", "controls", Row("fair-4", 2)),
    ("Sorting 100,000 jobs by tenant / consuming them", "controls", Row("fair-sort", 0)),
    ("A small tenant's p99 behind a million jobs / no backlog", "controls", Row("fair-latency", 0)),
    ("One worker with a [pool](limits.md#priorities) of 2 topics and 32 slots / no pool", "controls", Row("pool", 0)),
    ("That pool with empty handlers / no pool", "controls", Row("pool", 1)),
    ("[Tracked jobs](job-status.md), 256 empty handlers / bullmq-rust", "controls", Row("tracked", 0)),
];

const HTTP: &[Pick] = &[
    ("`gateway`, concurrency 1 / bare server", "http", Row("gateway-1", 0)),
    ("`gateway`, concurrency 64 / bare server", "http", Row("gateway-64", 0)),
    ("`consume --post`, concurrency 1 / bare client", "http", Row("post-1", 0)),
    ("`consume --post`, concurrency 64 / bare client", "http", Row("post-64", 0)),
];

/// The table in `README.md`.
///
/// # Errors
///
/// A recorded run lacks a result.
pub(super) fn readme(saved: &Saved) -> Outcome<String> {
    let against = |figure: &Figure| format!("{:.1} × {}", figure.ratio, split_title(figure).1);
    let mut rows = Vec::new();
    for (language, name, prefixes, usual) in LANGUAGES {
        for (work, prefix) in ["sends", "jobs"].into_iter().zip(prefixes) {
            let cells = saved.find(name, prefix, |suite| {
                let is_chosen = |figure: &&Figure| figure.row == format!("{prefix}-{}-aof", split_title(figure).1);
                let peers = || suite.figures.iter().filter(is_chosen);
                let usual = peers().find(|figure| split_title(figure).1 == usual)?;
                let fastest = peers().min_by(|one, other| one.ratio.total_cmp(&other.ratio))?;
                Some([format!("{language}, {work}"), value(usual), against(usual), against(fastest)])
            });
            rows.extend(cells?);
        }
    }
    Ok(table(["Language", ">Flota", "Usual library", "Fastest other library"], rows))
}

/// The generated parts of `docs/performance.md`, by the name of their markers.
///
/// # Errors
///
/// A recorded run lacks a result.
pub(super) fn tables(saved: &Saved) -> Outcome<Vec<(&'static str, String)>> {
    let persistent = |suite| saved[suite].figures.iter().filter(|figure| figure.row.ends_with("-aof")).cloned();
    let libraries = |figures: Vec<Figure>, versions: Vec<String>| {
        format!("{}\nVersions: {}.\n", comparisons(figures), versions.join(", "))
    };
    let rust_versions = [saved.versions("rust", RUST_TOOLS)?, saved.versions("nats", NATS_TOOLS)?].concat();
    Ok(vec![
        ("origin", saved.origin()),
        ("one-broker", comparisons(pick(saved, ONE_BROKER)?)),
        ("rust", libraries(persistent("rust").chain(pick(saved, NATS)?).collect(), rust_versions)),
        ("node", libraries(persistent("node").collect(), saved.versions("node", NODE_TOOLS)?)),
        ("python", libraries(persistent("python").collect(), saved.versions("python", PYTHON_TOOLS)?)),
        ("fleets", comparisons(pick(saved, FLEETS)?)),
        ("changes", values(&[pick(saved, JOINS)?, saved["drain"].figures.clone()].concat())),
        ("order", pauses(&saved["order"].figures)),
        ("workers", values(&pick(saved, WORKERS)?)),
        ("controls", comparisons(pick(saved, CONTROLS)?)),
        ("http", comparisons(pick(saved, HTTP)?)),
    ])
}

fn pick(saved: &Saved, picks: &[Pick]) -> Outcome<Vec<Figure>> {
    let mut figures = Vec::new();
    for &(title, suite, source) in picks {
        let found = saved.find(suite, title, |suite| source.find(suite))?;
        figures.extend(found.map(|figure| Figure { title: title.into(), ..figure }));
    }
    Ok(figures)
}

/// A ratio is bold if Flota does worse than the baseline.
fn comparisons(figures: impl IntoIterator<Item = Figure>) -> String {
    let line = |figure: Figure| {
        let (title, baseline) = split_title(&figure);
        let is_worse = if figure.unit == Unit::PerSecond { figure.ratio < 0.995 } else { figure.ratio > 1.005 };
        let bold = if is_worse { "**" } else { "" };
        let decimals = if figure.ratio < 2.0 { 2 } else { 1 };
        [title.into(), value(&figure), format!("{bold}{:.decimals$}{bold} × {baseline}", figure.ratio)]
    };
    table(["Measurement", ">Flota", "Comparison"], figures.into_iter().map(line))
}

fn values(figures: &[Figure]) -> String {
    table(["Measurement", ">Flota"], figures.iter().map(|figure| [split_title(figure).0.into(), value(figure)]))
}

/// The value is for the default `--in-flight`, and the baseline for a large one.
fn pauses(figures: &[Figure]) -> String {
    let line = |figure: &Figure| {
        [split_title(figure).0.into(), format!("{:.1} s", figure.value), format!("{:.1} s", figure.baseline)]
    };
    table(["Longest time", ">Default", ">`--in-flight 1024`"], figures.iter().map(line))
}

/// The names of the measurement and of its baseline.
fn split_title(figure: &Figure) -> (&str, &str) {
    figure.title.split_once(" / ").unwrap_or((&figure.title, ""))
}

/// The measured quantity. A rate has three significant digits.
fn value(figure: &Figure) -> String {
    let [_, value, _, ratio, ..] = figure.cells();
    match figure.unit {
        Unit::PerSecond => {
            let step = 10u64.pow((figure.value as u64).max(100).ilog10() - 2) as f64;
            format!("{}/s", thousands((figure.value / step).round() * step))
        }
        Unit::CoreSeconds | Unit::CommandsPerMessage | Unit::CommandsPerWorker => ratio,
        _ => value,
    }
}

impl Source {
    fn find(self, suite: &Suite) -> Option<Figure> {
        let score = |workload: &str, cores: &str, who: &str| {
            suite.scores.iter().find(|score| row(score) == workload && score.cores == cores && score.contender == who)
        };
        let figure = |unit, value, baseline| Figure::new(String::new(), unit, None, &[(value, baseline)]);
        let against = |workload: &str, other, unit, of: fn(&Score) -> f64| {
            Some(figure(unit, of(score(workload, "own", "flota")?), of(score(workload, "own", other)?)))
        };
        match self {
            Row(name, index) => suite.figures.iter().filter(|figure| figure.row == name).nth(index).cloned(),
            Rate(workload, cores) => {
                let ours = score(workload, cores, "flota")?;
                Some(figure(Unit::PerSecond, ours.per_second, ours.per_second / ours.ratio))
            }
            Narrow(workload) => {
                let (ours, raw) = (score(workload, "own", "flota-64")?, score(workload, "own", "raw-64")?);
                Some(figure(Unit::PerSecond, ours.per_second, ours.per_second * raw.ratio / ours.ratio))
            }
            P50(workload, other) => {
                let value = score(workload, "own", "flota")?.latency[0];
                Some(Figure { value, ..against(workload, other, Unit::Micros, |score| score.latency_ratio)? })
            }
            P99 => (suite.scores.iter().filter(|score| matches!(&*score.what, "latency" | "loaded")))
                .filter_map(|score| against(&row(score), "raw", Unit::Micros, |score| score.latency[1]))
                .max_by(|one, other| one.ratio.total_cmp(&other.ratio)),
            Memory => against("hold, 64 B", "raw", Unit::Bytes, |score| score.bytes / 10_000.0),
            Widest => {
                let rate = |who| Some(suite.fleets.iter().rfind(|fleet| fleet.label().starts_with(who))?.per_second);
                Some(figure(Unit::PerSecond, rate("flota")?, rate("raw")?))
            }
        }
    }
}
