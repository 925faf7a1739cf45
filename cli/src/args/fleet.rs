//! How the fleet is found, and who one is to its brokers.

#![allow(rustdoc::broken_intra_doc_links, reason = "help text marks optional parts with brackets")]

use std::ffi::OsString;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use flota_core::config::{Network, redact};

use super::values::seconds;

/// Where announcements are listened for when nothing else is said.
pub(super) const DISCOVER: &str = "0.0.0.0:63000";

/// Where `--help` lists them, beside a command's own options.
const FINDING: &str = "Finding the fleet";
const CONNECTING: &str = "Connecting to brokers";

/// How the fleet is found.
#[derive(Debug, Default, Args)]
pub(crate) struct FleetArgs {
    /// A broker of a fixed fleet: HOST[:PORT] or a URL; repeat the flag or use commas for several [env: FLOTA_BROKERS]
    ///
    /// A URL is redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS; valkey:// and valkeys:// work too.
    /// Other users of this machine can see a password on the command line, so prefer the variable.
    #[arg(help_heading = FINDING, long = "broker", value_name = "URL")]
    pub(crate) brokers: Vec<Urls>,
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
    /// How long to wait for a broker, such as 500ms or 2m; default 30s [env: IMQ_SEND_INIT_TIMEOUT, in ms]
    #[arg(help_heading = FINDING, long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) wait: Option<Duration>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

/// Broker URLs as typed. They are parsed later, because clap would quote an invalid value with its password.
#[derive(Clone)]
pub(crate) struct Urls(String);

impl Urls {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Urls {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // Usually an unset shell variable, which must not fall back to discovery.
        let is_empty = text.chars().all(|c| c == ',' || c.is_whitespace());
        if is_empty { Err("expected HOST[:PORT] or a redis:// URL") } else { Ok(Self(text.to_string())) }
    }
}

impl fmt::Debug for Urls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redact(&self.0))
    }
}

/// Credentials, TLS and the namespace.
#[derive(Debug, Default, Args)]
pub(crate) struct ConnectionArgs {
    /// The ACL user for brokers whose URL has no credentials [env: FLOTA_USER]
    #[arg(help_heading = CONNECTING, long)]
    pub(crate) user: Option<String>,
    /// Read the password from FILE, and again if a broker rejects it [env: FLOTA_PASSWORD_FILE, or FLOTA_PASSWORD]
    #[arg(help_heading = CONNECTING, long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Start every key with "NAME:", to share a server with other applications [env: FLOTA_NAMESPACE]
    #[arg(help_heading = CONNECTING, long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) namespace: Option<String>,
    /// Use TLS for every broker; each --tls-* flag implies this [env: FLOTA_TLS]
    #[arg(help_heading = CONNECTING, long)]
    pub(crate) tls: bool,
    /// Trust the CA certificates in this PEM file instead of the system's [env: FLOTA_TLS_CA]
    #[arg(help_heading = CONNECTING, long, value_name = "FILE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) tls_ca: Option<String>,
    /// Present the client certificate in this PEM file (mutual TLS) [env: FLOTA_TLS_CERT]
    #[arg(help_heading = CONNECTING, long, value_name = "FILE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) tls_cert: Option<String>,
    /// The private key of --tls-cert, if it is in a separate file [env: FLOTA_TLS_KEY, FLOTA_TLS_KEY_PASSPHRASE]
    #[arg(help_heading = CONNECTING, long, value_name = "FILE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) tls_key: Option<String>,
    /// Expect NAME in every broker's certificate instead of its address; never resolved [env: FLOTA_TLS_SERVER_NAME]
    #[arg(help_heading = CONNECTING, long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) tls_server_name: Option<String>,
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
