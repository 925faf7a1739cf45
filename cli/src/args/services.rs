//! Flags of `call` and `serve`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{ArgGroup, Args};

use super::examples;
use super::fleet::FleetArgs;
use super::metrics::MetricsArgs;
use super::values::{count, header, positive_seconds};

/// Send a request to a service and print the reply
///
/// A text reply is printed with a final newline, and a binary one as it is. The exit status is 1 if the service returns an error or does not reply in time.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Call a service", "flota call upper hello"),
    ("Send a JSON file and wait up to a minute", "flota call quote --content-type application/json --timeout 1m < cart.json"),
    ("Exchange binary data", "flota call resize --raw --header width=64 < photo.jpg > small.jpg"),
]))]
pub(crate) struct CallArgs {
    /// The service to call
    pub(crate) service: String,
    /// The request body, or `-` to read standard input [default: all of standard input]
    pub(crate) body: Option<OsString>,
    /// How long to wait for the reply, including the time to find a broker
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = positive_seconds)]
    pub(crate) timeout: Duration,
    /// The media type of the request, such as application/json [default: none]
    #[arg(long, value_name = "TYPE")]
    pub(crate) content_type: Option<String>,
    /// Add a header to the request, as NAME=VALUE or "NAME: VALUE"; may be repeated
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, String)>,
    /// Keep the exact bytes: do not convert input that starts with a byte order mark, and add no newline to the reply
    #[arg(long)]
    pub(crate) raw: bool,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print the reply as a JSON object
    #[arg(long)]
    pub(crate) json: bool,
}

/// Serve requests by running a command for each one, or by posting it to a URL
///
/// With --exec, CMD runs in `sh -c` with the request on standard input, and FLOTA_SERVICE, FLOTA_CONTENT_TYPE and one
/// FLOTA_HEADER_NAME for each header in its environment. Its standard output is the reply, without the final newline if
/// it is text. On a non-zero exit status, the caller gets an error that contains the last line of standard error.
///
/// With --post, a 2xx response is the reply, with its Content-Type and Flota-Header-NAME headers. Any other status is an
/// error for the caller. While the application is down, requests are left to other servers.
///
/// Several processes can serve the same service; they share the requests.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("handler").args(["exec", "post"]).required(true)))]
#[command(after_help = examples(&[
    ("Reply with the request in upper case", "flota serve upper --exec 'tr a-z A-Z'"),
    ("Run up to four slow commands at once", "flota serve quote --exec ./quote.sh --concurrency 4 --handler-timeout 1m"),
    ("Let an application reply", "flota serve quote --post http://127.0.0.1:3000/quote --content-type auto"),
]))]
pub(crate) struct ServeArgs {
    /// The service name that callers use
    pub(crate) service: String,
    /// Run this shell command for each request, with the body on standard input
    #[arg(long, value_name = "CMD")]
    pub(crate) exec: Option<OsString>,
    /// Send each request to this http:// or https:// URL in a POST request
    #[arg(long, value_name = "URL")]
    pub(crate) post: Option<String>,
    /// The Content-Type with which --post sends a request that has none; `auto` is application/json if the body is JSON
    /// [default: application/octet-stream]
    #[arg(long, value_name = "auto|TYPE", requires = "post", conflicts_with = "exec")]
    pub(crate) content_type: Option<String>,
    /// The maximum number of --exec commands or --post requests at once
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = count::<u32>(1..))]
    pub(crate) concurrency: u32,
    /// Kill a command and its descendants, or abort a request, after DURATION, and return an error to the caller
    #[arg(long, value_name = "DURATION", default_value = "25s", value_parser = positive_seconds)]
    pub(crate) handler_timeout: Duration,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Write errors and logs as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) monitoring: MetricsArgs,
}
