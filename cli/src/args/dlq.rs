//! Dead letters.

use clap::{Args, Subcommand};
use flota_core::driver::Moment;
use flota_core::parse::moment;

use super::fleet::FleetArgs;
use super::values::name;

#[derive(Debug, Args)]
pub(crate) struct DlqArgs {
    #[command(subcommand)]
    pub(crate) command: DlqCommand,
}

/// What to do with dead letters.
#[derive(Debug, Subcommand)]
pub(crate) enum DlqCommand {
    /// List them, a line each
    List(DlqListArgs),
    /// Show some of them whole
    Show(DlqIdArgs),
    /// Send them back to the groups that gave them up, into their partitions
    #[command(after_help = REPLAY_HELP)]
    Replay(DlqReplayArgs),
    /// Delete them for good
    Drop(DlqDropArgs),
}

const REPLAY_HELP: &str = "\
Each is sent back and taken from the dead letters in one step: when this is interrupted nothing is lost or doubled, and
it can be run again. The count of deliveries starts anew.";

#[derive(Debug, Args)]
pub(crate) struct DlqTopicArgs {
    /// Which topic
    #[arg(value_parser = name)]
    pub(crate) topic: String,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Where `--help` lists them, beside a command's own options.
const WHICH: &str = "Which of them; what is given must all apply";

/// Which dead letters: what is given must all apply.
#[derive(Debug, Args)]
#[group(id = "filter", multiple = true)]
pub(crate) struct DlqFilterArgs {
    /// Given up by this group
    #[arg(help_heading = WHICH, short, long, value_parser = name)]
    pub(crate) group: Option<String>,
    /// With this text in the reason
    #[arg(help_heading = WHICH, long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
    /// Of this partition
    #[arg(help_heading = WHICH, long, value_name = "N")]
    pub(crate) partition: Option<u32>,
    /// Given up since then: an age (15m, 2h, 3d) or a time (2026-01-31T18:30:00Z)
    #[arg(help_heading = WHICH, long, value_name = "WHEN", value_parser = moment)]
    pub(crate) since: Option<Moment>,
    /// Given up before that
    #[arg(help_heading = WHICH, long, value_name = "WHEN", value_parser = moment)]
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
    /// Message ids; needed unless something else says which
    #[arg(value_name = "ID")]
    pub(crate) ids: Vec<String>,
    /// All of them
    #[arg(long, conflicts_with_all = ["ids", "filter"])]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) filter: DlqFilterArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DlqReplayArgs {
    #[command(flatten)]
    pub(crate) which: DlqIdArgs,
    /// At most so many a second; without it as fast as the brokers answer
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rate: Option<u32>,
    /// Count the selected dead letters, without replaying them
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DlqDropArgs {
    #[command(flatten)]
    pub(crate) which: DlqIdArgs,
    /// Count the selected dead letters, without deleting them
    #[arg(long)]
    pub(crate) dry_run: bool,
}
