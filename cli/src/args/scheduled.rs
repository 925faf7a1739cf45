//! Flags of `scheduled`.

use clap::{Args, Subcommand};
use flota_core::topic::MessageId;

use super::examples;
use super::fleet::FleetArgs;
use super::values::{count, name};
use super::yes::OptionalYes;

/// List or cancel scheduled messages
///
/// A message that was sent with a delay waits on its broker until it is due. A consumer of the topic then moves it into
/// the topic. Retries are not scheduled messages; `flota groups` counts them.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("List the next messages of a topic", "flota scheduled list reminders"),
    ("Cancel one; `flota send --print-ids` prints the id", r#"flota scheduled cancel reminders "$id""#),
]))]
pub(crate) struct ScheduledArgs {
    #[command(subcommand)]
    pub(crate) command: ScheduledCommand,
}

/// The operations on scheduled messages.
#[derive(Debug, Subcommand)]
pub(crate) enum ScheduledCommand {
    /// List scheduled messages, earliest first
    ///
    /// The table shows the start of each body. --json prints whole bodies and headers.
    #[command(after_help = examples(&[
        ("List the next 100 messages", "flota scheduled list reminders"),
        ("Print the next 1,000 in full", "flota scheduled list reminders --limit 1000 --json"),
    ]))]
    List(ScheduledListArgs),
    /// Delete scheduled messages permanently, before they are delivered
    ///
    /// The exit status is 1 if an id is not scheduled, for example because the message has already been delivered. The
    /// other messages are still cancelled.
    #[command(after_help = examples(&[
        ("Cancel one message, by an id from `flota scheduled list`", r#"flota scheduled cancel reminders "$id""#),
        ("Count the messages that --all would cancel", "flota scheduled cancel reminders --all --dry-run"),
    ]))]
    Cancel(ScheduledCancelArgs),
}

impl ScheduledCommand {
    pub(crate) fn common(&self) -> &ScheduledTopicArgs {
        match self {
            Self::List(args) => &args.common,
            Self::Cancel(args) => &args.common,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct ScheduledTopicArgs {
    /// The topic name
    #[arg(value_parser = name)]
    pub(crate) topic: String,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ScheduledListArgs {
    #[command(flatten)]
    pub(crate) common: ScheduledTopicArgs,
    /// List at most the N earliest messages
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = count::<u32>(1..))]
    pub(crate) limit: u32,
}

#[derive(Debug, Args)]
pub(crate) struct ScheduledCancelArgs {
    #[command(flatten)]
    pub(crate) common: ScheduledTopicArgs,
    /// Message ids, as shown by `flota scheduled list` or `flota send --print-ids`; required unless --all is given
    #[arg(value_name = "ID")]
    pub(crate) ids: Vec<String>,
    /// Cancel all scheduled messages of the topic
    #[arg(long, conflicts_with = "ids")]
    pub(crate) all: bool,
    /// Count the selected messages, without cancelling them
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    _yes: OptionalYes,
}

impl ScheduledCancelArgs {
    /// The arguments that are message ids. No message can have any other.
    pub(crate) fn message_ids(&self) -> Vec<MessageId> {
        self.ids.iter().filter_map(|id| MessageId::parse(id)).collect()
    }
}
