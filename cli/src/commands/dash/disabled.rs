//! Replaces the `dash` module in a build without the feature `monitoring`.

use flota_tokio::Client;

use crate::args::DashArgs;
use crate::error::{Failure, Outcome};

pub(crate) async fn run(_: &DashArgs) -> Outcome {
    Err(unavailable())
}

pub(crate) enum Dashboard {}

impl Dashboard {
    pub(crate) async fn for_demo(_: &Client) -> Result<Self, Failure> {
        Err(unavailable())
    }

    pub(crate) fn url(&self) -> String {
        match *self {}
    }

    pub(crate) async fn viewed(&self) {
        match *self {}
    }
}

fn unavailable() -> Failure {
    Failure::usage("the dashboard is not available: this flota was built without the feature `monitoring`")
        .hint("build it with the default features, or add `--features monitoring` to the cargo command")
}
