//! Flags of `topics` and `topic`.

use std::time::Duration;

use clap::{Args, Subcommand};
use flota_core::list::PREFIX;
use flota_core::op::Retention;

use super::examples;
use super::fleet::FleetArgs;
use super::values::{count, name, positive_seconds, topic, topic_or_queue};
use super::yes::OptionalYes;

/// List topics, channels and list queues with their length and lag
///
/// LENGTH counts stored messages. PENDING counts messages that are delivered but not yet acknowledged, and LAG those
/// not yet delivered; both are summed over the groups, and a `+` marks a lower bound. OLDEST is the age of the oldest
/// such message. SCHEDULED counts delayed messages, RETRYING those waiting for a retry, and DEAD dead letters. OVERDUE
/// counts the delayed messages that are due; they accumulate while no consumer runs. OWNER is the consumer that holds
/// the partition in a partitioned group.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("List everything", "flota topics"),
    ("Show one topic by broker, partition and group", "flota topics orders"),
    ("Print a topic's lag", "flota topics orders --json | jq .lag"),
]))]
pub(crate) struct TopicsArgs {
    /// Show this topic in detail; if no topic has this name, show the channel or list queue [default: list all]
    #[arg(value_parser = topic_or_queue)]
    pub(crate) topic: Option<String>,
    /// The prefix of the Redis keys of list queues
    #[arg(long, value_name = "NAME", default_value = PREFIX)]
    pub(crate) prefix: String,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print one JSON object per topic, channel and list queue
    #[arg(long)]
    pub(crate) json: bool,
}

/// Add partitions to a topic, set its retention, or delete it
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Increase the number of partitions to 16", "flota topic grow orders 16"),
    ("Keep messages for a week", "flota topic retain orders --max-age 7d"),
    ("Preview a deletion", "flota topic delete orders --dry-run"),
]))]
pub(crate) struct TopicArgs {
    #[command(subcommand)]
    pub(crate) command: TopicCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    Grow(GrowArgs),
    Retain(RetainArgs),
    Delete(DeleteArgs),
}

/// Delete a topic with its messages, groups and dead letters
///
/// Deleted messages cannot be recovered. Unavailable brokers keep their data, so run the command again when they are
/// back. It is also safe to run it again after an interruption.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Count the messages that would be deleted", "flota topic delete orders --dry-run"),
    ("Delete the topic", "flota topic delete orders --yes"),
]))]
pub(crate) struct DeleteArgs {
    /// The topic to delete
    #[arg(value_parser = topic)]
    pub(crate) topic: String,
    /// Confirm the deletion; without this flag, the command only reports what it would delete and exits 2
    #[arg(long)]
    pub(crate) yes: bool,
    /// Count the messages that would be deleted and exit 0 without deleting them, even with --yes
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Delete even if consumers are connected; they will recreate the topic
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Increase the number of partitions of a topic
///
/// The number can never be reduced. Running services pick up the change within about 15 seconds. Most keys move to a
/// different partition, so messages sent before and after the change are not ordered relative to each other.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Use 16 partitions on every broker", "flota topic grow orders 16"),
]))]
pub(crate) struct GrowArgs {
    /// The topic to change
    #[arg(value_parser = name)]
    pub(crate) topic: String,
    /// The new number of partitions per broker, 1 to 1000
    #[arg(value_parser = count::<u32>(1..=1_000))]
    pub(crate) partitions: u32,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Show or set how long a topic keeps its messages
///
/// Without --acked, --max-len, --max-age or --forever, the command shows each broker's current policy. A new policy
/// replaces the old one and overrides the retention set by services. Messages over a limit are deleted immediately,
/// even if they are unprocessed; services log a warning and count them.
///
/// With --acked, processed messages are deleted and the limits cap the backlog. Without it, all messages are kept up to
/// the limits, so new groups can read them.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Show the current policy", "flota topic retain orders"),
    ("Keep all messages for a week", "flota topic retain orders --max-age 7d"),
    ("Preview the effect of capping the backlog", "flota topic retain orders --acked --max-len 100000 --dry-run"),
]))]
pub(crate) struct RetainArgs {
    /// The topic name
    #[arg(value_parser = topic)]
    pub(crate) topic: String,
    /// Delete a message once every group has acknowledged it; this is the policy of a new topic
    #[arg(long, conflicts_with = "forever")]
    pub(crate) acked: bool,
    /// Keep at most N messages per partition on each broker [default: no limit]
    #[arg(long, value_name = "N", value_parser = count::<u64>(..), conflicts_with = "forever")]
    pub(crate) max_len: Option<u64>,
    /// Delete messages older than DURATION, such as 12h or 7d [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds, conflicts_with = "forever")]
    pub(crate) max_age: Option<Duration>,
    /// Never delete messages
    #[arg(long)]
    pub(crate) forever: bool,
    /// Count the messages that this policy would delete, without setting it
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    _yes: OptionalYes,
}

impl RetainArgs {
    /// None to show it.
    pub(crate) fn retention(&self) -> Option<Retention> {
        let says = self.acked || self.forever || self.max_len.is_some() || self.max_age.is_some();
        let rule = if self.acked { Retention::acked() } else { Retention::forever() };
        let rule = self.max_len.map_or(rule, |messages| rule.and_max_len(messages));
        says.then(|| self.max_age.map_or(rule, |age| rule.and_max_age(age)))
    }
}
