//! Topics: what is in them, and what is changed about them.

use std::time::Duration;

use clap::{Args, Subcommand};
use flota_core::list::PREFIX;
use flota_core::op::Retention;

use super::fleet::FleetArgs;
use super::values::{name, positive_seconds, topic_or_queue};

#[derive(Debug, Args)]
pub(crate) struct TopicsArgs {
    /// Only this topic; if there is none, the channel or the list queue of this name
    #[arg(value_parser = topic_or_queue)]
    pub(crate) topic: Option<String>,
    /// What the keys of list queues begin with
    #[arg(long, value_name = "NAME", default_value = PREFIX)]
    pub(crate) prefix: String,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write one JSON object per topic, channel and list queue
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TopicArgs {
    #[command(subcommand)]
    pub(crate) command: TopicCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Give it more partitions; it never has fewer again
    ///
    /// Services notice within some ten seconds. Most keys have another partition from then on.
    Grow(GrowArgs),
    /// Say what is kept of its messages, or show it
    ///
    /// It counts for everybody, whatever services state. What is beyond it goes at once.
    Retain(RetainArgs),
    /// Delete it on every broker: messages, groups, dead letters, everything
    Delete(DeleteArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "\
Interrupted in the middle, run it again. Brokers that are away keep what they have: run it again when they are back.")]
pub(crate) struct DeleteArgs {
    /// Which topic
    #[arg(value_parser = name)]
    pub(crate) topic: String,
    /// Do it; without this it only says what it would delete
    #[arg(long)]
    pub(crate) yes: bool,
    /// Count the messages that would be deleted and exit 0 without deleting them, even with --yes
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Also while it is being consumed: whoever uses it makes it anew
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct GrowArgs {
    /// Which topic
    #[arg(value_parser = name)]
    pub(crate) topic: String,
    /// How many partitions it shall have on every broker
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) partitions: u32,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Without a word on it: what each broker goes by. --acked is the default of every topic. With --acked a cap is for what
lags behind; without it the newest messages are kept up to the caps, handled or not, for groups to come. A cap also
removes what somebody has not handled: services warn of it, and count it.")]
pub(crate) struct RetainArgs {
    /// Which topic
    #[arg(value_parser = name)]
    pub(crate) topic: String,
    /// Messages go once every group has handled them
    #[arg(long, conflicts_with = "forever")]
    pub(crate) acked: bool,
    /// At most so many messages are kept on each partition of each broker
    #[arg(long, value_name = "N", conflicts_with = "forever")]
    pub(crate) max_len: Option<u64>,
    /// Delete messages older than DURATION, such as 12h or 7d
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds, conflicts_with = "forever")]
    pub(crate) max_age: Option<Duration>,
    /// Nothing is removed
    #[arg(long)]
    pub(crate) forever: bool,
    /// Count the messages that this retention would delete, without setting it
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write JSON
    #[arg(long)]
    pub(crate) json: bool,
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
