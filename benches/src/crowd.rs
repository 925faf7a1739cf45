//! Benchmarks of many workers that each run one slow job at a time.
//!
//! Every worker is a client with its own connections. All clients run in this process, on one core, and the servers
//! share another core. The servers count the commands, including those that scripts run.
//!
//! The largest rows need about 16,000 file descriptors, so the command raises its soft limit to the hard limit.

use std::time::Duration;

use clap::Args;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

mod rows;
mod usage;
mod workers;

use crate::e2e::job::Outcome;
use crate::e2e::{placements, warn_if_busy};
use crate::fleet::{Row, pin_thread, print_rows, row_names, window};
use workers::Queue;

/// The options of `crowd`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Print one JSON object per result
    #[arg(long)]
    json: bool,
    /// Run only these rows, or the rows of a group such as `topic`
    #[arg(long, value_delimiter = ',', value_name = "NAMES", value_parser = row_names(ROWS))]
    rows: Vec<String>,
    /// Seconds over which the workers start, from 0.01 to 10; the warm-up and the measurements are multiples of this
    #[arg(long, default_value = "2.5", value_parser = window)]
    seconds: Duration,
    /// Start at most this many workers for a result [default: no limit]
    #[arg(long, value_name = "WORKERS", value_parser = clap::value_parser!(u32).range(1..))]
    max_workers: Option<u32>,
    /// Print the counts by Redis command to standard error
    #[arg(long)]
    commands: bool,
}

const TOPIC: Queue = Queue::Topic { partitions: 1 };
const PARTITIONED: Queue = Queue::Topic { partitions: 16 };

const ROWS: &[Row<Bench>] = &[
    ("topic-50", |bench| rows::message(bench, TOPIC, 50)),
    ("topic-500", |bench| rows::message(bench, TOPIC, 500)),
    ("partitions-50", |bench| rows::message(bench, PARTITIONED, 50)),
    ("partitions-500", |bench| rows::message(bench, PARTITIONED, 500)),
    ("list-50", |bench| rows::message(bench, Queue::List, 50)),
    ("list-500", |bench| rows::message(bench, Queue::List, 500)),
    ("call", rows::call),
    ("idle-60", |bench| rows::idle(bench, 60)),
    ("idle-500", |bench| rows::idle(bench, 500)),
    ("p99", rows::p99),
    ("capped", rows::capped),
    ("cpu", rows::idle_cpu),
];

/// Measures the selected rows, and prints each as soon as it is complete. A missed aim is not an error.
///
/// # Errors
///
/// A required program is missing, or a measurement fails.
pub(crate) fn run(options: &Options) -> Outcome<()> {
    warn_if_busy();
    let (_, server_core, client_core) = placements()?[0];
    // The clients' threads inherit the core, and the servers inherit the limit.
    pin_thread(client_core)?;
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    let max_workers = options.max_workers.unwrap_or(u32::MAX);
    let bench = Bench { server_core, window: options.seconds, max_workers, print_commands: options.commands };
    print_rows(&bench, ROWS, &options.rows, options.json)
}

/// The settings that all rows share.
struct Bench {
    server_core: u32,
    /// The unit of all durations. Commands are counted for four windows. By default that is 10 s, which holds a whole
    /// number of the clients' usual periods.
    window: Duration,
    max_workers: u32,
    print_commands: bool,
}
