//! Flags for finding brokers and connecting to them.

use std::ffi::OsString;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use flota_core::config::{Network, redact};
use flota_core::parse::listen_address;

use super::values::seconds;

/// The default address to listen on for announcements.
pub(super) const DISCOVER: &str = "0.0.0.0:63000";

/// The help headings of these flags.
const FINDING: &str = "Finding brokers";
const CONNECTING: &str = "Connecting to brokers";

/// How to find the brokers.
#[derive(Debug, Default, Args)]
pub(crate) struct FleetArgs {
    /// Use this broker instead of discovery: HOST[:PORT] or a URL; repeat the flag or use commas for several [env:
    /// FLOTA_BROKERS]
    ///
    /// A URL is redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS; valkey:// and valkeys:// work
    /// too. The default port is 6379. Other users of this machine can see a password on the command line, so prefer the
    /// variable.
    #[arg(help_heading = FINDING, long = "broker", value_name = "URL")]
    pub(crate) brokers: Vec<Urls>,
    /// Learn the fleet from this broker and follow its changes, without UDP: HOST[:PORT] or a URL; repeat the flag or use
    /// commas for several [env: FLOTA_BOOTSTRAP]
    ///
    /// One address that answers is enough, and only at the start. The login in a URL is used for the whole fleet, unless the
    /// fleet has its own password, and so is rediss://.
    #[arg(help_heading = FINDING, long, value_name = "URL")]
    pub(crate) bootstrap: Vec<Urls>,
    /// Discover brokers by listening for UDP announcements on this address; on unless --broker or --bootstrap is given
    /// [default: 0.0.0.0:63000] [env: FLOTA_DISCOVER]
    ///
    /// The next argument is taken as the address only if it looks like ADDR:PORT.
    #[arg(help_heading = FINDING, long, value_name = "ADDR:PORT", num_args = 0..=1, require_equals = true, default_missing_value = DISCOVER, value_parser = listen_address)]
    pub(crate) discover: Option<SocketAddr>,
    /// Accept announcements and roster entries with this fleet name, or `*` for any [default: imq-broker] [env:
    /// REDIS_BROADCAST_NAME]
    #[arg(help_heading = FINDING, long)]
    pub(crate) name: Option<String>,
    /// Accept only announcements and roster entries in this network, such as 10.0.0.0/8; may be repeated [default:
    /// any network] [env: FLOTA_ALLOW]
    #[arg(help_heading = FINDING, long, value_name = "CIDR")]
    pub(crate) allow: Vec<Network>,
    /// How long to wait for the first broker [default: 30s] [env: IMQ_SEND_INIT_TIMEOUT, in ms]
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

/// Credentials, announcement keys, TLS and the namespace.
#[derive(Debug, Default, Args)]
pub(crate) struct ConnectionArgs {
    /// Authenticate as this ACL user to brokers whose URL has no credentials [default: the server's default user] [env:
    /// FLOTA_USER]
    #[arg(help_heading = CONNECTING, long)]
    pub(crate) user: Option<String>,
    /// Read the password from FILE, which is read again every second. If FILE is a folder, each broker's password is in its
    /// file HOST_PORT, or else HOST [env: FLOTA_PASSWORD_FILE, or the password itself in FLOTA_PASSWORD]
    #[arg(help_heading = CONNECTING, long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Sign announcements and roster entries, and accept only signed ones, with the keys in FILE [default: no
    /// signatures] [env: FLOTA_ANNOUNCE_KEY_FILE]
    ///
    /// FILE has one hexadecimal key per line; create one with `openssl rand -hex 32`. The first key signs, and every key
    /// verifies. The file is reread when it changes. Clocks must agree to within 30 seconds.
    #[arg(help_heading = CONNECTING, long, value_name = "FILE")]
    pub(crate) announce_key_file: Option<PathBuf>,
    /// Prefix every Redis key with "NAME:", to share a server with other applications [default: no prefix] [env:
    /// FLOTA_NAMESPACE]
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
    /// Read the private key of --tls-cert from this PEM file [default: the --tls-cert file] [env: FLOTA_TLS_KEY,
    /// FLOTA_TLS_KEY_PASSPHRASE]
    #[arg(help_heading = CONNECTING, long, value_name = "FILE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) tls_key: Option<String>,
    /// Verify every broker's certificate against NAME, which is never resolved [default: the broker's host] [env:
    /// FLOTA_TLS_SERVER_NAME]
    #[arg(help_heading = CONNECTING, long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) tls_server_name: Option<String>,
}

/// Joins `--discover ADDR:PORT` into one argument. Any other argument after `--discover` stays positional.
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
