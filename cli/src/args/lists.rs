//! List queues, as services with `@imqueue/core` have them.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use flota_core::list::PREFIX;

use super::fleet::FleetArgs;
use super::lines::LineArgs;
use super::values::{positive_seconds, seconds};

/// Which queue, and how the other clients are configured.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// The queue's name, as services know it
    pub(crate) list: String,
    /// What its keys begin with
    #[arg(long, value_name = "NAME", default_value = PREFIX)]
    pub(crate) prefix: String,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "\
JSON is pushed unchanged; services expect an object. Other text is pushed as a JSON string, with a warning if it looks like
broken JSON.")]
pub(crate) struct PushArgs {
    #[command(flatten)]
    pub(crate) of: ListArgs,
    /// The message; without it each line of standard input is one, `-` is all of standard input as one
    pub(crate) body: Option<OsString>,
    #[command(flatten)]
    pub(crate) lines: LineArgs,
    /// Delay delivery by DURATION, such as 30s or 2h; the message waits on its broker
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) delay: Option<Duration>,
    /// The queue that services are to answer to
    #[arg(long, value_name = "NAME")]
    pub(crate) from: Option<String>,
    /// Compress it: for services with `useGzip`
    #[arg(long)]
    pub(crate) gzip: bool,
    /// Write a summary as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ClearArgs {
    #[command(flatten)]
    pub(crate) of: ListArgs,
    /// Do it; without this it only says what it would delete
    #[arg(long)]
    pub(crate) yes: bool,
    /// Count the messages that would be deleted and exit 0 without deleting them, even with --yes
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Write JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
A message is removed from its queue once it is printed. A JSON string is printed without quotes. Other JSON is printed
unchanged, except that its line breaks and indentation are removed.")]
pub(crate) struct PopArgs {
    #[command(flatten)]
    pub(crate) of: ListArgs,
    /// End after this many messages
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) max: Option<u64>,
    /// Exit after DURATION without a message, such as 500ms or 30s; the status is 1 if a broker cannot be read
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds)]
    pub(crate) idle: Option<Duration>,
    /// Write one JSON object per message
    #[arg(long)]
    pub(crate) json: bool,
}
