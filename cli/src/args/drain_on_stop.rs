//! Flags of `announce` for draining the broker at shutdown.

use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;
use flota_core::parse::listen_address;

use super::fleet::{DISCOVER, Urls};
use super::values::positive_seconds;

const HEADING: &str = "Draining on stop";

#[derive(Debug, Args)]
pub(crate) struct DrainOnStopArgs {
    /// On SIGTERM, move all messages to the other brokers within DURATION, such as 60s, and exit 0 only if the broker is
    /// empty
    ///
    /// The server must keep running until the announcer has exited, which is at most 5s after DURATION. A drain usually
    /// takes 23s, and covers all namespaces and databases. The last broker keeps its messages. Ctrl-C stops without draining.
    #[arg(help_heading = HEADING, long, value_name = "DURATION", value_parser = positive_seconds)]
    pub(crate) drain_on_stop: Option<Duration>,
    /// Find the other brokers by listening for announcements on this address; on if announcements are sent and no broker is
    /// given [default: 0.0.0.0 and the port that announcements are sent to] [env: FLOTA_DISCOVER]
    #[arg(
        help_heading = HEADING, long, value_name = "ADDR:PORT", num_args = 0..=1, require_equals = true,
        default_missing_value = DISCOVER, value_parser = listen_address, requires = "drain_on_stop"
    )]
    pub(crate) discover: Option<SocketAddr>,
    /// Move messages to this broker instead of discovered ones: HOST[:PORT] or a URL; repeat the flag or use commas for
    /// several. The list may include the announced server [env: FLOTA_BROKERS]
    #[arg(help_heading = HEADING, long = "broker", value_name = "URL", requires = "drain_on_stop")]
    pub(crate) brokers: Vec<Urls>,
}
