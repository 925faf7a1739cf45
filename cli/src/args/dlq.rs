//! Flags of `dlq`.

use clap::{Args, Subcommand};
use flota_core::driver::Moment;

use super::examples;
use super::fleet::FleetArgs;
use super::values::{count, moment, name, topic};
use super::yes::OptionalYes;

/// List, show, replay or delete dead letters
///
/// A message becomes a dead letter when a handler rejects it or when it reaches its group's delivery limit. Dead
/// letters are kept until you replay or drop them.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("List the dead letters of a topic", "flota dlq list orders"),
    ("Show the recent ones in full", "flota dlq show orders --since 1h"),
    ("Deliver all of them again", "flota dlq replay orders --all"),
]))]
pub(crate) struct DlqArgs {
    #[command(subcommand)]
    pub(crate) command: DlqCommand,
}

/// The operations on dead letters.
#[derive(Debug, Subcommand)]
pub(crate) enum DlqCommand {
    /// List dead letters, one per line
    #[command(after_help = examples(&[
        ("List all dead letters of a topic", "flota dlq list orders"),
        ("List one group's dead letters of the last hour", "flota dlq list orders --group billing --since 1h"),
    ]))]
    List(DlqListArgs),
    /// Show dead letters in full, with their headers and body
    #[command(after_help = examples(&[
        ("Show one dead letter, by an id from `flota dlq list`", r#"flota dlq show orders "$id""#),
        ("Show those that failed with a timeout", "flota dlq show orders --reason timeout"),
    ]))]
    Show(DlqIdArgs),
    /// Deliver dead letters again to the groups that failed to process them, or to every group if they name none
    ///
    /// Each message returns to its original partition, and its delivery count restarts. Other groups do not receive it
    /// again. Each message is requeued and removed from the dead letters atomically, so an interrupted replay loses nothing
    /// and can be repeated. An interruption can duplicate only an entry with more than 3,950 fields.
    #[command(after_help = examples(&[
        ("Replay one dead letter, by an id from `flota dlq list`", r#"flota dlq replay orders "$id""#),
        ("Replay those of one task", "flota dlq replay shop --task charge"),
        ("Replay all of them, 100 per second", "flota dlq replay orders --all --rate 100"),
    ]))]
    Replay(DlqReplayArgs),
    /// Delete dead letters permanently
    #[command(after_help = examples(&[
        ("Count the dead letters that are older than 30 days", "flota dlq drop orders --before 30d --dry-run"),
        ("Delete all dead letters of a topic", "flota dlq drop orders --all"),
    ]))]
    Drop(DlqDropArgs),
}

#[derive(Debug, Args)]
pub(crate) struct DlqTopicArgs {
    /// The topic name
    #[arg(value_parser = topic)]
    pub(crate) topic: String,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The help heading of the filter flags.
const FILTERS: &str = "Filters (all must match)";

/// Selects dead letters.
#[derive(Debug, Args)]
#[group(id = "filter", multiple = true)]
pub(crate) struct DlqFilterArgs {
    /// Select dead letters of this consumer group
    #[arg(help_heading = FILTERS, short, long, value_parser = name)]
    pub(crate) group: Option<String>,
    /// Select dead letters of this task, which the header flota-task names
    #[arg(help_heading = FILTERS, long, value_name = "NAME", value_parser = name)]
    pub(crate) task: Option<String>,
    /// Select dead letters whose failure reason contains TEXT
    #[arg(help_heading = FILTERS, long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
    /// Select dead letters of partition N, counted from 0
    #[arg(help_heading = FILTERS, long, value_name = "N", value_parser = count::<u32>(..))]
    pub(crate) partition: Option<u32>,
    /// Select messages dead-lettered since WHEN: an age (15m, 2h, 3d) or a time (2026-01-31T18:30:00Z)
    #[arg(help_heading = FILTERS, long, value_name = "WHEN", value_parser = moment)]
    pub(crate) since: Option<Moment>,
    /// Select messages dead-lettered before WHEN: an age or a time, as for --since
    #[arg(help_heading = FILTERS, long, value_name = "WHEN", value_parser = moment)]
    pub(crate) before: Option<Moment>,
}

#[derive(Debug, Args)]
pub(crate) struct DlqListArgs {
    #[command(flatten)]
    pub(crate) of: DlqTopicArgs,
    #[command(flatten)]
    pub(crate) filter: DlqFilterArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DlqIdArgs {
    #[command(flatten)]
    pub(crate) of: DlqTopicArgs,
    /// Message ids, as shown by `flota dlq list`; required unless --all or a filter is given
    #[arg(value_name = "ID")]
    pub(crate) ids: Vec<String>,
    /// Select all dead letters of the topic
    #[arg(long, conflicts_with_all = ["ids", "filter"])]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) filter: DlqFilterArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DlqReplayArgs {
    #[command(flatten)]
    pub(crate) which: DlqIdArgs,
    /// Replay at most N messages per second [default: no limit]
    #[arg(long, value_name = "N", value_parser = count::<u32>(1..))]
    pub(crate) rate: Option<u32>,
    /// Count the selected dead letters, without replaying them
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    _yes: OptionalYes,
}

#[derive(Debug, Args)]
pub(crate) struct DlqDropArgs {
    #[command(flatten)]
    pub(crate) which: DlqIdArgs,
    /// Count the selected dead letters, without deleting them
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    _yes: OptionalYes,
}
