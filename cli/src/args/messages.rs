//! Sending messages and taking them.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::fleet::FleetArgs;
use super::lines::LineArgs;
use super::values::{header, name, positive_seconds, seconds};

#[derive(Debug, Args)]
pub(crate) struct SendArgs {
    /// Where to
    #[arg(value_parser = name)]
    pub(crate) topic: String,
    /// The message; without it each line of standard input is one, `-` is all of standard input as one
    pub(crate) body: Option<OsString>,
    #[command(flatten)]
    pub(crate) lines: LineArgs,
    /// Messages of one key go to one partition of one broker
    #[arg(long)]
    pub(crate) key: Option<String>,
    /// How many partitions the topic has on every broker; without it, as many as others have given it
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) partitions: Option<u32>,
    /// Delay delivery by DURATION, such as 30s or 2h; the message waits on its broker
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) delay: Option<Duration>,
    /// Expire the message DURATION after it is stored, such as 10m; consumers skip expired messages
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) expires: Option<Duration>,
    /// Sent again with the same NAME it is the same message: groups that look out for copies handle it once
    #[arg(long, value_name = "NAME", requires = "body")]
    pub(crate) unique: Option<String>,
    /// Messages of a key never go to another broker than their own; needs --broker
    #[arg(long)]
    pub(crate) strict: bool,
    /// A header; may be repeated
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write a summary as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// What is handled one after the other.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum OrderBy {
    /// Messages of one key
    Key,
    /// All messages of a partition
    Partition,
}

/// Where a new group starts.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum From {
    /// With the oldest message still there
    Start,
    /// With messages sent from now on
    Now,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Without --exec, a message is acknowledged once it is written to standard output. To take only some
messages, use --max instead of `| head`.

--exec runs CMD by `sh -c` with the body on standard input and these in its environment: FLOTA_ID,
FLOTA_ENTRY, FLOTA_TOPIC, FLOTA_GROUP, FLOTA_BROKER, FLOTA_PARTITION, FLOTA_ATTEMPT,
FLOTA_DELIVERIES, FLOTA_KEY, FLOTA_FENCE (with --partitioned) and FLOTA_HEADER_<NAME>. Exit status 0
acknowledges the message; any other schedules a retry. The output of CMD is forwarded, and the
worker stops if its standard output is closed. Processes that CMD starts are killed when CMD or the
worker ends.")]
pub(crate) struct ConsumeArgs {
    /// Which topic
    #[arg(value_parser = name)]
    pub(crate) topic: String,
    /// The group: its consumers share the messages
    #[arg(short, long, value_parser = name)]
    pub(crate) group: String,
    /// Each partition belongs to one consumer of the group at a time; all of them must say so
    #[arg(long)]
    pub(crate) partitioned: bool,
    /// Handle messages of one key, or of one partition, in order; implies --partitioned
    #[arg(long, value_name = "BY", value_enum)]
    pub(crate) order: Option<OrderBy>,
    /// A message that is tried again holds up its key or partition instead of letting others pass
    #[arg(long, requires = "order")]
    pub(crate) block_retries: bool,
    /// The most messages fetched and not yet settled [default: --concurrency plus 10 ms of work]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) in_flight: Option<u32>,
    /// Where a new group starts; an existing one goes on where it is
    #[arg(long, value_enum, default_value_t = From::Start)]
    pub(crate) from: From,
    /// Claim a silent consumer's messages after DURATION [default: 30s; 15s with --partitioned, at least 3s]
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds)]
    pub(crate) claim_after: Option<Duration>,
    /// Deliveries of one message before it becomes a dead letter
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_deliveries: u32,
    /// Skip messages whose id this group has handled in the last DURATION, such as 10m
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds)]
    pub(crate) dedupe: Option<Duration>,
    /// End after this many messages
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) max: Option<u64>,
    /// Exit after DURATION without a message, such as 500ms or 30s; the status is 1 if a broker cannot be read
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds)]
    pub(crate) idle: Option<Duration>,
    /// Run this command for each message
    #[arg(long, value_name = "CMD")]
    pub(crate) exec: Option<OsString>,
    /// The most commands at once
    #[arg(long, value_name = "N", default_value_t = 1, requires = "exec", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) concurrency: u32,
    /// Kill a command and its descendants after DURATION, and retry the message
    #[arg(long, value_name = "DURATION", default_value = "25s", requires = "exec", value_parser = positive_seconds)]
    pub(crate) handler_timeout: Duration,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write one JSON object per message
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TailArgs {
    /// Which topic
    #[arg(value_parser = name)]
    pub(crate) topic: String,
    /// With which message to begin
    #[arg(long, value_enum, default_value_t = From::Now)]
    pub(crate) from: From,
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
