//! Flags of `jobs`.

use clap::{Args, Subcommand, ValueEnum};
use flota_core::driver::JobState;
use serde::{Deserialize, Serialize};

use super::examples;
use super::fleet::FleetArgs;
use super::values::{count, name, topic};

/// List the waiting, running and retrying jobs of a topic, or run one now
///
/// A job is a message that a group has not finished. Running jobs include those that a consumer has prefetched, and
/// blocking retries, which wait in their consumer. WHEN is the time since the consumer last fetched or renewed
/// a running job, or the time until a retry. Unless the job is running, ATTEMPT is the next attempt, and WORKER is the
/// consumer on which the last one failed. The column TASK appears if a listed job has the header flota-task.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(after_help = examples(&[
    ("List the jobs of all groups", "flota jobs orders"),
    ("See why jobs are retried", "flota jobs orders --group billing --state retrying"),
    ("List the jobs of one task", "flota jobs shop --task charge"),
    ("Run a retry or a scheduled message now", r#"flota jobs run orders "$id""#),
]))]
pub(crate) struct JobsArgs {
    #[command(subcommand)]
    pub(crate) command: Option<JobsCommand>,
    #[command(flatten)]
    pub(crate) list: JobsListArgs,
}

/// The operations on jobs.
#[derive(Debug, Subcommand)]
pub(crate) enum JobsCommand {
    /// List running, retrying and waiting jobs, in that order; the same as `flota jobs TOPIC`
    #[command(after_help = examples(&[
        ("Print 1,000 waiting jobs", "flota jobs list orders --state waiting --limit 1000 --json"),
    ]))]
    List(JobsListArgs),
    /// End the delay of retries and scheduled messages
    ///
    /// With --group, only that group's retries are run, and no scheduled message. The exit status is 1 if an id is neither
    /// retrying nor scheduled. The other jobs are still run.
    #[command(after_help = examples(&[
        ("Run one job, by an id from `flota jobs` or `flota scheduled list`", r#"flota jobs run orders "$id""#),
        ("Retry it in one group only", r#"flota jobs run orders "$id" --group billing"#),
    ]))]
    Run(JobsRunArgs),
}

impl JobsArgs {
    pub(crate) fn common(&self) -> &JobsTopicArgs {
        match &self.command {
            None => &self.list.common,
            Some(JobsCommand::List(args)) => &args.common,
            Some(JobsCommand::Run(args)) => &args.common,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct JobsTopicArgs {
    /// The topic name
    #[arg(value_parser = topic, required = true)]
    topic: Option<String>,
    /// Only the jobs of this group [default: all groups]
    #[arg(short, long, value_parser = name)]
    pub(crate) group: Option<String>,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

impl JobsTopicArgs {
    /// The topic is absent only from the unused flags of `jobs` itself, when a subcommand follows.
    pub(crate) fn topic(&self) -> &str {
        self.topic.as_deref().unwrap_or_default()
    }
}

#[derive(Debug, Args)]
pub(crate) struct JobsListArgs {
    #[command(flatten)]
    pub(crate) common: JobsTopicArgs,
    /// Only the jobs in this state [default: all states]
    #[arg(long, ignore_case = true)]
    pub(crate) state: Option<State>,
    /// Only the jobs of this task. In each state, a broker searches its first 20,000 jobs, plus 100 for each job of --limit
    /// [default: all jobs]
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub(crate) task: Option<String>,
    /// List at most N jobs
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = count::<u32>(1..))]
    pub(crate) limit: u32,
}

#[derive(Debug, Args)]
pub(crate) struct JobsRunArgs {
    #[command(flatten)]
    pub(crate) common: JobsTopicArgs,
    /// Message ids, as shown by `flota jobs`, `flota scheduled list` or `flota send --print-ids`
    #[arg(value_name = "ID", required = true)]
    pub(crate) ids: Vec<String>,
}

/// The state of a job, as the command and the dashboard spell it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    Waiting,
    Running,
    Retrying,
}

impl From<State> for JobState {
    fn from(state: State) -> Self {
        match state {
            State::Waiting => Self::Waiting,
            State::Running => Self::Running,
            State::Retrying => Self::Retrying,
        }
    }
}
