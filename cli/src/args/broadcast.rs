//! Flags of `publish` and `subscribe`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use flota_core::driver::KEPT;

use super::examples;
use super::fleet::FleetArgs;
use super::lines::LineArgs;
use super::metrics::MetricsArgs;
use super::values::{count, header, name, positive_seconds};

/// Broadcast messages to all subscribers of a channel
///
/// Subscribers receive the messages that are published after they subscribe. Broadcasts are not acknowledged or
/// retried.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Publish one message", r#"flota publish news "prices changed""#),
    ("Publish each line of a log, in order", "tail -f app.log | flota publish logs --key app"),
]))]
pub(crate) struct PublishArgs {
    /// The channel to publish to
    #[arg(value_parser = name)]
    pub(crate) channel: String,
    /// The message body, or `-` to read all of standard input as one message [default: one message per line of standard
    /// input]
    pub(crate) body: Option<OsString>,
    #[command(flatten)]
    pub(crate) lines: LineArgs,
    /// The message key; messages with the same key go to the same broker and arrive in order [default: no key]
    #[arg(long)]
    pub(crate) key: Option<String>,
    /// The number of messages that each broker keeps for slow or reconnecting subscribers, at least 100
    #[arg(long, value_name = "N", default_value_t = KEPT, value_parser = count::<u32>(100..))]
    pub(crate) keep: u32,
    /// Add a header to each message, as NAME=VALUE or "NAME: VALUE"; may be repeated
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print the summary as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Subscribe to a channel and print its messages
///
/// Every subscriber receives every message that is published after it subscribes.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Print messages until you press Ctrl-C", "flota subscribe news"),
    ("Wait for one message and print it as JSON", "flota subscribe news --max 1 --json"),
]))]
pub(crate) struct SubscribeArgs {
    /// The channel to subscribe to
    #[arg(value_parser = name)]
    pub(crate) channel: String,
    /// Drop the oldest messages if they arrive faster than they are printed; by default they wait on the brokers
    #[arg(long)]
    pub(crate) drop_oldest: bool,
    /// Exit after N messages [default: no limit]
    #[arg(long, value_name = "N", value_parser = count::<u64>(1..))]
    pub(crate) max: Option<u64>,
    /// Exit after DURATION without a message, such as 500ms or 30s; the exit status is 1 if a broker cannot be read
    /// [default: keep waiting]
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds)]
    pub(crate) idle: Option<Duration>,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print one JSON object per message
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) monitoring: MetricsArgs,
}
