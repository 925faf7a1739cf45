//! Flags of `doctor`.

use std::num::NonZeroUsize;

use clap::Args;

use super::examples;
use super::fleet::FleetArgs;
use super::values::count;

/// Check the fleet for problems, and show how to fix each
///
/// Checks that the brokers and their replicas are available and safely configured, and that the work waiting in topics,
/// list queues and services is being finished. It changes no message or setting.
///
/// Permissions are those of the user that this command connects as, so run it with the credentials of your services.
///
/// Unlike other commands, it waits only 3 seconds for brokers unless --wait is given. The exit status is 1 if a finding
/// has the level `error`.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Check the brokers that are announced on this network", "flota doctor"),
    ("Also check that none of three is missing", "flota doctor --expect-brokers 3"),
    ("Check two servers", "flota doctor --broker 10.0.0.5,10.0.0.6"),
    ("List the codes of the findings", "flota doctor --json | jq -r .code"),
]))]
pub(crate) struct DoctorArgs {
    /// Report an error if fewer than N brokers are found [default: any number]
    ///
    /// Only needed if the announcers keep no roster, which otherwise shows a missing broker.
    #[arg(long, value_name = "N", value_parser = count(NonZeroUsize::MIN..))]
    pub(crate) expect_brokers: Option<NonZeroUsize>,
    /// The prefix of the Redis keys of list queues
    #[arg(long, value_name = "NAME", default_value = flota_core::list::PREFIX)]
    pub(crate) prefix: String,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print one JSON object per finding
    #[arg(long)]
    pub(crate) json: bool,
}
