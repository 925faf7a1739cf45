//! Flags of `groups`.

use clap::{Args, Subcommand};
use flota_core::driver::Position;

use super::examples;
use super::fleet::FleetArgs;
use super::values::{name, position, topic};
use super::yes::OptionalYes;

/// List the consumer groups of a topic, or pause, resume, reset or delete one
///
/// FROM is the position at which the group was created or last reset. PENDING counts messages that are delivered but
/// not yet acknowledged, and LAG those not yet delivered; a `+` marks a lower bound. OLDEST is the age of the oldest
/// such message. RETRYING counts messages waiting for a retry, and OVERDUE the topic's delayed messages that are due.
/// BACKLOG is the work that a consumer could do now: pending messages, lag, due retries and overdue messages.
///
/// For each consumer, BROKERS is the number of brokers that it is connected to, and IDLE is the time since it last
/// fetched or renewed a message.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(after_help = examples(&[
    ("List the groups and their consumers", "flota groups orders"),
    ("Stop deliveries to one group", "flota groups pause orders billing"),
    ("Replay the last two hours", "flota groups reset orders billing --to 2h"),
]))]
pub(crate) struct GroupsArgs {
    #[command(subcommand)]
    action: Option<Action>,
    /// The topic whose groups to list
    #[arg(value_parser = topic, required = true)]
    topic: Option<String>,
    #[command(flatten)]
    fleet: FleetArgs,
    /// Print one JSON object per group
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the groups of a topic, like `flota groups TOPIC`
    #[command(after_help = examples(&[("List the groups and their consumers", "flota groups list orders")]))]
    List(GroupListArgs),
    #[command(flatten)]
    Change(GroupsCommand),
}

#[derive(Debug, Args)]
struct GroupListArgs {
    /// The topic whose groups to list
    // `flota groups list` has always shown the topic named `list`.
    #[arg(value_parser = topic, default_value = "list", hide_default_value = true)]
    topic: String,
    #[command(flatten)]
    fleet: FleetArgs,
    /// Print one JSON object per group
    #[arg(long)]
    json: bool,
}

impl GroupsArgs {
    /// The change to make, or `None` to list the groups.
    pub(crate) fn change(&self) -> Option<&GroupsCommand> {
        if let Some(Action::Change(command)) = &self.action { Some(command) } else { None }
    }

    /// The topic, the value of `--json` and the fleet, wherever on the command line they are.
    pub(crate) fn common(&self) -> (&str, bool, &FleetArgs) {
        match &self.action {
            None => (self.topic.as_deref().unwrap_or_default(), self.json, &self.fleet),
            Some(Action::List(args)) => (&args.topic, args.json, &args.fleet),
            Some(Action::Change(command)) => (&command.group().topic, command.group().json, &command.group().fleet),
        }
    }
}

/// The changes to a group.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupsCommand {
    /// Stop delivering messages to a group
    ///
    /// Consumers stop fetching within about 6 seconds and finish the messages that are in flight. New messages are
    /// stored until the group is resumed.
    #[command(after_help = examples(&[
        ("Pause the group billing of the topic orders", "flota groups pause orders billing"),
    ]))]
    Pause(GroupArgs),
    /// Resume deliveries to a paused group
    ///
    /// Consumers start fetching again within about 6 seconds.
    #[command(after_help = examples(&[
        ("Resume the group billing of the topic orders", "flota groups resume orders billing"),
    ]))]
    Resume(GroupArgs),
    /// Move a group's read position, to replay or skip messages
    ///
    /// The group receives every stored message from the new position on, and none before it. Its pending entries are
    /// cleared, and retries of earlier messages are dropped. Retries of later messages are kept, so those messages may
    /// be delivered twice.
    ///
    /// Only stored messages can be replayed. By default a topic deletes a message once every group has processed it;
    /// see `flota topic retain`.
    #[command(after_help = examples(&[
        ("Replay all stored messages", "flota groups reset orders billing --to start"),
        ("Replay the last two hours", "flota groups reset orders billing --to 2h"),
        ("Preview skipping the backlog", "flota groups reset orders billing --to now --dry-run"),
    ]))]
    Reset(ResetArgs),
    /// Delete a group with its read position, pending entries and retries
    ///
    /// The group's dead letters are kept.
    #[command(after_help = examples(&[
        ("Count the messages that the group has not processed", "flota groups delete orders billing --dry-run"),
        ("Delete the group", "flota groups delete orders billing"),
    ]))]
    Delete(GroupDeleteArgs),
}

#[derive(Debug, Args)]
pub(crate) struct GroupArgs {
    /// The topic name
    #[arg(value_parser = topic)]
    pub(crate) topic: String,
    /// The consumer group
    #[arg(value_parser = name)]
    pub(crate) group: String,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ResetArgs {
    #[command(flatten)]
    pub(crate) of: GroupArgs,
    /// The new position: `start` (the oldest stored message), `now`, an age (15m, 2h), a time (2026-01-31T18:30:00Z),
    /// or a stream entry id, which stands for its timestamp
    #[arg(long, value_name = "POSITION", value_parser = position)]
    pub(crate) to: Position,
    /// Reset even if consumers are connected
    #[arg(long)]
    pub(crate) force: bool,
    /// Count the unprocessed messages that the group would lose, without changing it
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    _yes: OptionalYes,
}

#[derive(Debug, Args)]
pub(crate) struct GroupDeleteArgs {
    #[command(flatten)]
    pub(crate) of: GroupArgs,
    /// Delete even if consumers are connected; they will recreate the group
    #[arg(long)]
    pub(crate) force: bool,
    /// Count the unprocessed messages that the group would lose, without changing it
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    _yes: OptionalYes,
}

impl GroupsCommand {
    /// The flags that all changes share.
    pub(crate) fn group(&self) -> &GroupArgs {
        match self {
            Self::Pause(args) | Self::Resume(args) => args,
            Self::Reset(args) => &args.of,
            Self::Delete(args) => &args.of,
        }
    }
}
