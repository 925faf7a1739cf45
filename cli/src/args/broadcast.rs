//! Channels: publishing to them, and listening.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use flota_core::driver::KEPT;

use super::fleet::FleetArgs;
use super::lines::LineArgs;
use super::values::{header, name, positive_seconds};

#[derive(Debug, Args)]
pub(crate) struct PublishArgs {
    /// Where to: everybody who listens there gets it
    #[arg(value_parser = name)]
    pub(crate) channel: String,
    /// The message; without it each line of standard input is one, `-` is all of standard input as one
    pub(crate) body: Option<OsString>,
    #[command(flatten)]
    pub(crate) lines: LineArgs,
    /// Messages of one key go to one broker, and are heard in their order
    #[arg(long)]
    pub(crate) key: Option<String>,
    /// How many messages each broker keeps for listeners that are slow or away for a moment
    #[arg(long, value_name = "N", default_value_t = KEPT, value_parser = clap::value_parser!(u32).range(100..))]
    pub(crate) keep: u32,
    /// A header; may be repeated
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write a summary as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SubscribeArgs {
    /// Which channel
    #[arg(value_parser = name)]
    pub(crate) channel: String,
    /// Drop the oldest messages when they come faster than they are printed, instead of letting the brokers keep them
    #[arg(long)]
    pub(crate) drop_oldest: bool,
    /// End after this many messages
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) max: Option<u64>,
    /// Exit after DURATION without a message, such as 500ms or 30s; the status is 1 if a broker cannot be read
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds)]
    pub(crate) idle: Option<Duration>,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write one JSON object per message
    #[arg(long)]
    pub(crate) json: bool,
}
