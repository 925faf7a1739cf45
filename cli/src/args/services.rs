//! Services: calling them, and serving them.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;

use super::fleet::FleetArgs;
use super::values::positive_seconds;

#[derive(Debug, Args)]
pub(crate) struct CallArgs {
    /// Which service
    pub(crate) service: String,
    /// The request, as text; without it, or as `-`, it is all of standard input
    pub(crate) body: Option<OsString>,
    /// How long to wait for the answer, and for a broker before that
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = positive_seconds)]
    pub(crate) timeout: Duration,
    /// What sort of text the request is, as `application/json`
    #[arg(long, value_name = "TYPE")]
    pub(crate) content_type: Option<String>,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write the answer as one JSON object
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
CMD is run by `sh -c` with the request on standard input, and FLOTA_SERVICE and FLOTA_CONTENT_TYPE in its environment. What it prints is the answer, without the newline at its end. Any exit status but 0 is the answer that it
failed, with the last line of its standard error.")]
pub(crate) struct ServeArgs {
    /// Which service
    pub(crate) service: String,
    /// Run this command for each request
    #[arg(long, value_name = "CMD")]
    pub(crate) exec: OsString,
    /// The most commands at once
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) concurrency: u32,
    /// Kill a command and its descendants after DURATION, and return an error to the caller
    #[arg(long, value_name = "DURATION", default_value = "25s", value_parser = positive_seconds)]
    pub(crate) handler_timeout: Duration,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write errors as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
