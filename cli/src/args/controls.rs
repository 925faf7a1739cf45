//! Flags of the job controls: the priorities of `consume`, and the commands `job` and `recur`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use flota_core::topic::MessageId;

use super::examples;
use super::fleet::FleetArgs;
use super::metrics::MetricsArgs;
use super::values::{count, header, name, positive_seconds, seconds, topic};

/// The further topics of `consume`, which share its handlers.
#[derive(Debug, Args)]
#[command(next_help_heading = "Priorities")]
pub(crate) struct PriorityArgs {
    /// Also consume TOPIC, with the same group and handlers; topics with a backlog start messages in proportion to their
    /// weights. May be repeated
    #[arg(long, value_name = "TOPIC=WEIGHT", value_parser = weighted, conflicts_with = "rate")]
    pub(crate) also: Vec<(String, u32)>,
    /// The weight of the first topic
    #[arg(long, value_name = "N", default_value_t = 1, allow_negative_numbers = true, requires = "also", value_parser = count::<u32>(1..))]
    pub(crate) weight: u32,
    /// Always start a message of the highest weight first; lower ones wait while it has a backlog
    #[arg(long, requires = "also")]
    pub(crate) strict_priority: bool,
}

fn weighted(text: &str) -> Result<(String, u32), String> {
    let (topic, weight) = text.split_once('=').ok_or("expected TOPIC=WEIGHT, such as bulk=1")?;
    Ok((name(topic.trim())?, count::<u32>(1..)(weight).map_err(|why| format!("invalid weight: {why}"))?))
}

/// Show, await or cancel one job by its id
///
/// Only consumers that use --track record their jobs and obey a cancellation. Each send of a --unique name and each replay
/// begins a run, and the state is that of the latest: scheduled, waiting, running, stalled, retrying, done, dead, cancelled,
/// expired or replaced. A job is unknown after its record has expired, or if its group does not track.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Show the job whose id `flota send --print-ids` has printed", r#"flota job show exports "$id""#),
    ("Cancel it", r#"flota job cancel exports "$id""#),
]))]
pub(crate) struct JobArgs {
    #[command(subcommand)]
    pub(crate) command: JobCommand,
}

/// The operations on one job.
#[derive(Debug, Subcommand)]
pub(crate) enum JobCommand {
    /// Show a job's state, attempt, progress and result in each group
    ///
    /// The table shows the start of a result. --json prints all of it.
    #[command(after_help = examples(&[("Print the result", r#"flota job show exports "$id" --group render --json"#)]))]
    Show(JobIdArgs),
    /// Wait until a job has ended, and show it
    ///
    /// The exit status is 1 unless the job is done. An outage does not end the wait. --group is required if the topic has several groups.
    #[command(after_help = examples(&[("Wait for up to a minute", r#"flota job wait exports "$id" --timeout 1m"#)]))]
    Wait(JobWaitArgs),
    /// Cancel a job: skip it if it is waiting, and stop its handler if it is running
    ///
    /// Later sends of its name still run. The exit status is 1 if the job has already finished, if its consumers
    /// do not use --track, or if a broker is unavailable.
    #[command(after_help = examples(&[("Cancel it for one group only", r#"flota job cancel exports "$id" --group render"#)]))]
    Cancel(JobIdArgs),
}

impl JobCommand {
    pub(crate) fn common(&self) -> &JobIdArgs {
        match self {
            Self::Show(args) | Self::Cancel(args) => args,
            Self::Wait(args) => &args.common,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct JobIdArgs {
    /// The topic name
    #[arg(value_parser = topic)]
    pub(crate) topic: String,
    /// The message id, as shown by `flota send --print-ids` or `flota jobs`
    #[arg(value_parser = message_id)]
    pub(crate) id: MessageId,
    /// The consumer group [default: every group of the topic; for wait, its only one]
    #[arg(short, long, value_parser = name)]
    pub(crate) group: Option<String>,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print one JSON object per group
    #[arg(long)]
    pub(crate) json: bool,
}

fn message_id(text: &str) -> Result<MessageId, String> {
    MessageId::parse(text.trim())
        .ok_or_else(|| "a message id is a UUID, as `flota send --print-ids` prints it".to_string())
}

#[derive(Debug, Args)]
pub(crate) struct JobWaitArgs {
    #[command(flatten)]
    pub(crate) common: JobIdArgs,
    /// Give up after DURATION, such as 30s or 5m [default: keep waiting]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) timeout: Option<Duration>,
}

/// Send a message at every tick of a schedule, or list the schedules
///
/// The command runs until it is stopped. Run it in any number of processes with the same TOPIC and --name; together they
/// send each tick once. Each message has the header flota-tick with the time of its tick. A new or changed schedule
/// starts from the present.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("schedule").required(true)), mut_arg("name", |fleet| fleet.long("fleet-name")))]
#[command(override_usage = "flota recur [OPTIONS] --name <NAME> <--cron <EXPR>|--every <DURATION>> <TOPIC> <BODY>
       flota recur [OPTIONS] --name <NAME> --forget <TOPIC>
       flota recur [OPTIONS] --list [TOPIC]")]
#[command(after_help = examples(&[
    ("Every night at three in Madrid", "flota recur db backup --name nightly --cron '0 3 * * *' --zone Europe/Madrid"),
    ("Every five minutes", "flota recur feeds refresh --name feeds --every 5m"),
    ("List all schedules with their next tick", "flota recur --list"),
    ("Retire a schedule, once its processes have stopped", "flota recur feeds --name feeds --forget"),
]))]
pub(crate) struct RecurArgs {
    /// The topic to send to; required unless --list is given
    #[arg(value_parser = name, required_unless_present = "list")]
    pub(crate) topic: Option<String>,
    /// The body of each message; required unless --forget or --list is given
    #[arg(required_unless_present_any = ["forget", "list"], conflicts_with = "forget")]
    pub(crate) body: Option<OsString>,
    /// The name of the schedule within the topic
    #[arg(id = "schedule_name", long = "name", value_name = "NAME", value_parser = name, required_unless_present = "list")]
    pub(crate) name: Option<String>,
    /// Tick when the clock matches a cron expression of five fields, or six with seconds first. A fixed time that a change
    /// of the clocks skips or repeats ticks once
    #[arg(long, value_name = "EXPR", group = "schedule")]
    pub(crate) cron: Option<String>,
    /// The time zone of --cron, such as Europe/Madrid, if the expression names none
    #[arg(long, value_name = "ZONE", default_value = "UTC", conflicts_with_all = ["every", "forget"])]
    pub(crate) zone: String,
    /// Tick at every multiple of DURATION since 1970, such as 30s or 1h
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds, group = "schedule")]
    pub(crate) every: Option<Duration>,
    /// After an outage, send the latest missed tick if it is at most DURATION old
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = seconds, conflicts_with = "forget")]
    pub(crate) catch_up: Duration,
    /// Skip a tick, with a warning, while the previous one waits or runs in any group. A retry that waits for its delay
    /// counts only if the consumers use --track
    #[arg(long, conflicts_with = "forget")]
    pub(crate) no_overlap: bool,
    /// The key of each message; messages with the same key go to the same partition of the same broker [default: no key]
    #[arg(long, conflicts_with = "forget")]
    pub(crate) key: Option<String>,
    /// Add a header to each message, as NAME=VALUE or "NAME: VALUE"; may be repeated
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = tick_header, conflicts_with = "forget")]
    pub(crate) headers: Vec<(String, String)>,
    /// Expire each message DURATION after it is stored, such as 10m; consumers skip expired messages [default: never]
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds, conflicts_with = "forget")]
    pub(crate) expires: Option<Duration>,
    /// Delete the schedule's record and exit, so that `flota doctor` no longer reports it as stopped
    #[arg(long, group = "schedule")]
    pub(crate) forget: bool,
    /// List the schedules of TOPIC, or of all topics, and exit. A schedule is running, overdue if its next tick is 30s late,
    /// or stopped if no process has run it for 30s
    #[arg(long, group = "schedule")]
    #[arg(conflicts_with_all = ["body", "schedule_name", "zone", "catch_up", "no_overlap", "key", "headers", "expires"])]
    pub(crate) list: bool,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print the result, logs and errors as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) monitoring: MetricsArgs,
}

fn tick_header(text: &str) -> Result<(String, String), String> {
    let (name, value) = header(text)?;
    if name.eq_ignore_ascii_case("flota-tick") {
        return Err("the scheduler sets flota-tick to the time of the tick; use another name".to_string());
    }
    Ok((name, value))
}
