//! Flags of `push`, `pop` and `clear`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use flota_core::list::PREFIX;

use super::examples;
use super::fleet::FleetArgs;
use super::lines::LineArgs;
use super::metrics::MetricsArgs;
use super::values::{count, positive_seconds, seconds};

/// Identifies a list queue.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// The queue name
    pub(crate) list: String,
    /// The prefix of the queue's Redis keys; must match the other clients of the queue
    #[arg(long, value_name = "NAME", default_value = PREFIX)]
    pub(crate) prefix: String,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
}

/// Push messages to a list queue (compatible with @imqueue/core)
///
/// JSON is pushed unchanged; @imqueue services expect an object. Other text is pushed as a JSON string, with a warning
/// if it looks like broken JSON.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Push one message", r#"flota push mail '{"to":"a@example.com"}'"#),
    ("Push each line of a file, to be delivered in an hour", "flota push mail --delay 1h < mail.jsonl"),
]))]
pub(crate) struct PushArgs {
    #[command(flatten)]
    pub(crate) of: ListArgs,
    /// The message body, or `-` to read all of standard input as one message [default: one message per line of standard
    /// input]
    pub(crate) body: Option<OsString>,
    #[command(flatten)]
    pub(crate) lines: LineArgs,
    /// Delay delivery by DURATION, such as 30s or 2h; the broker stores the message until then [default: no delay]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) delay: Option<Duration>,
    /// The envelope's `from` field: the queue that services reply to [default: flota]
    #[arg(long, value_name = "NAME")]
    pub(crate) from: Option<String>,
    /// Compress messages, for services that set `useGzip`
    #[arg(long)]
    pub(crate) gzip: bool,
    /// Print the summary as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Delete the waiting and delayed messages of a list queue
///
/// Messages that a consumer is processing are kept. Deleted messages cannot be recovered.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Count the messages that would be deleted", "flota clear mail --dry-run"),
    ("Delete them", "flota clear mail --yes"),
]))]
pub(crate) struct ClearArgs {
    #[command(flatten)]
    pub(crate) of: ListArgs,
    /// Confirm the deletion; without this flag, the command only reports what it would delete and exits 2
    #[arg(long)]
    pub(crate) yes: bool,
    /// Count the messages that would be deleted and exit 0 without deleting them, even with --yes
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Remove messages from a list queue and print them
///
/// A message is removed from its queue once it is printed. A JSON string is printed without quotes. Other JSON is
/// printed unchanged, except that its line breaks and indentation are removed.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Take one message", "flota pop mail --max 1"),
    ("Move all waiting messages into a file", "flota pop mail --idle 2s --json > mail.jsonl"),
]))]
pub(crate) struct PopArgs {
    #[command(flatten)]
    pub(crate) of: ListArgs,
    /// Exit after N messages [default: no limit]
    #[arg(long, value_name = "N", value_parser = count::<u64>(1..))]
    pub(crate) max: Option<u64>,
    /// Exit after DURATION without a message, such as 500ms or 30s; the exit status is 1 if a broker cannot be read
    /// [default: keep waiting]
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds)]
    pub(crate) idle: Option<Duration>,
    /// Print one JSON object per message
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) monitoring: MetricsArgs,
}
