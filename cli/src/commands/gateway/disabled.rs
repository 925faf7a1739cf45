//! Replaces the `gateway` module in a build without the feature `http`.

use crate::args::GatewayArgs;
use crate::error::{Failure, Outcome};

pub(crate) async fn run(_: &GatewayArgs) -> Outcome {
    Err(Failure::usage("the gateway is not available: this flota was built without the feature `http`")
        .hint("build it with the default features, or add `--features http` to the cargo command"))
}
