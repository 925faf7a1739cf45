//! Consumer groups, seen and changed by an operator.

use clap::{Args, Subcommand};
use flota_core::driver::Position;

use super::fleet::FleetArgs;
use super::values::{name, position};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct GroupsArgs {
    #[command(subcommand)]
    pub(crate) command: Option<GroupsCommand>,
    /// Which topic
    #[arg(value_parser = name, required = true)]
    pub(crate) topic: Option<String>,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write one JSON object per group
    #[arg(long)]
    pub(crate) json: bool,
}

/// What to do with a group.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupsCommand {
    /// Let its consumers read nothing new until it is resumed; they hear of it within some six seconds
    ///
    /// What they have in hand they finish.
    Pause(GroupArgs),
    /// Let a paused group go on
    Resume(GroupArgs),
    /// Let it begin anew at another place
    #[command(after_help = RESET_HELP)]
    Reset(ResetArgs),
    /// Delete it, with its place, its retries and what it has in hand; its dead letters stay
    Delete(GroupDeleteArgs),
}

const RESET_HELP: &str = "\
The group is given every message stored at that place or later that is still there, and nothing earlier: what it had in
hand is forgotten, and retries of earlier messages are dropped. Retries of later ones are kept, so those messages may
come twice.";

#[derive(Debug, Args)]
pub(crate) struct GroupArgs {
    /// Which topic
    #[arg(value_parser = name)]
    pub(crate) topic: String,
    /// Which group
    #[arg(value_parser = name)]
    pub(crate) group: String,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ResetArgs {
    #[command(flatten)]
    pub(crate) of: GroupArgs,
    /// `start`, `now`, an age (15m, 2h), a time (2026-01-31T18:30:00Z), or the id of an entry, for its time
    #[arg(long, value_name = "PLACE", value_parser = position)]
    pub(crate) to: Position,
    /// Also while it has consumers
    #[arg(long)]
    pub(crate) force: bool,
    /// Count the unprocessed messages that the group would lose, without changing it
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct GroupDeleteArgs {
    #[command(flatten)]
    pub(crate) of: GroupArgs,
    /// Also while it has consumers: they make it anew
    #[arg(long)]
    pub(crate) force: bool,
    /// Count the unprocessed messages that the group would lose, without changing it
    #[arg(long)]
    pub(crate) dry_run: bool,
}

impl GroupsCommand {
    /// Which group it is about, and how the fleet is found.
    pub(crate) fn group(&self) -> &GroupArgs {
        match self {
            Self::Pause(args) | Self::Resume(args) => args,
            Self::Reset(args) => &args.of,
            Self::Delete(args) => &args.of,
        }
    }
}
