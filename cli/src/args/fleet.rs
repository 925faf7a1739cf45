//! How the fleet is found, and who one is to its brokers.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use flota_core::config::{Endpoint, Network};

use super::values::seconds;

/// Where announcements are listened for when nothing else is said.
pub(super) const DISCOVER: &str = "0.0.0.0:63000";

/// Where `--help` lists them, beside a command's own options.
const FINDING: &str = "Finding the fleet";

/// How the fleet is found.
#[derive(Debug, Default, Args)]
pub(crate) struct FleetArgs {
    /// A broker of a fixed fleet, never expired; may be repeated [env: FLOTA_BROKERS]
    #[arg(help_heading = FINDING, long = "broker", value_name = "HOST:PORT")]
    pub(crate) brokers: Vec<Endpoint>,
    /// Listen for announcements: the default when no broker is given [env: FLOTA_DISCOVER]
    ///
    /// The next argument is taken as the address only if it looks like ADDR:PORT; without one it is 0.0.0.0:63000.
    #[arg(help_heading = FINDING, long, value_name = "ADDR:PORT", num_args = 0..=1, require_equals = true, default_missing_value = DISCOVER)]
    pub(crate) discover: Option<SocketAddr>,
    /// The announced name to accept, `*` for any; default imq-broker [env: REDIS_BROADCAST_NAME]
    #[arg(help_heading = FINDING, long)]
    pub(crate) name: Option<String>,
    /// A network that announced addresses may lie in; may be repeated [env: FLOTA_ALLOW]
    #[arg(help_heading = FINDING, long, value_name = "CIDR")]
    pub(crate) allow: Vec<Network>,
    #[command(flatten)]
    pub(crate) credentials: CredentialArgs,
    /// How long to wait for a broker, such as 500ms or 2m; default 30s [env: IMQ_SEND_INIT_TIMEOUT, in ms]
    #[arg(help_heading = FINDING, long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) wait: Option<Duration>,
}

/// Who one is to the brokers.
#[derive(Debug, Default, Args)]
pub(crate) struct CredentialArgs {
    /// The user name for every broker [env: FLOTA_USER]
    #[arg(help_heading = FINDING, long)]
    pub(crate) user: Option<String>,
    /// A file that holds the password for every broker; a line end at its end is ignored [env: FLOTA_PASSWORD]
    #[arg(help_heading = FINDING, long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
}

/// Ties an address to a `--discover` before it, so that an argument that is none stays the argument it is.
pub(crate) fn with_discover_joined(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut joined = Vec::new();
    let mut args = args.into_iter().peekable();
    while let Some(arg) = args.next() {
        let discover = arg == "--discover";
        let rest = arg == "--";
        joined.push(arg);
        if rest {
            break;
        }
        if discover
            && let Some(address) = args.next_if(|next| next.to_str().is_some_and(looks_like_an_address))
            && let Some(flag) = joined.last_mut()
        {
            flag.push("=");
            flag.push(address);
        }
    }
    joined.extend(args);
    joined
}

fn looks_like_an_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| {
        let host = host.strip_prefix('[').unwrap_or(host);
        !port.is_empty()
            && port.bytes().all(|b| b.is_ascii_digit())
            && !host.is_empty()
            && host.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b':' | b']'))
    })
}
