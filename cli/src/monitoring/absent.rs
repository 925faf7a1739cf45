//! Replaces the `monitoring` module in a build without that feature.

use std::net::SocketAddr;
use std::time::Duration;

use flota_tokio::Client;

use crate::error::Failure;

pub(crate) fn start(_: SocketAddr, _: bool) -> Result<(), Failure> {
    Err(Failure::usage("--metrics is not available: this flota was built without the feature `monitoring`")
        .hint("build it with the default features, or add `--features monitoring` to the cargo command"))
}

pub(crate) fn watch(_: &Client) {}

pub(crate) fn on_shutdown() {}

pub(crate) fn on_handler_ended(_: bool, _: Duration) {}

pub(crate) fn set_gauge(_: &'static str, _: &'static str, _: u64) {}
