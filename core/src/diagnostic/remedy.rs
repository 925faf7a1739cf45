//! Suggested actions for connection failures and error replies.

use super::Diagnostic;
use crate::config::Endpoint;
use crate::output::{Unready, UnreadyReason};
use crate::reply::ErrorClass;

pub(crate) const CALLBACK_FAILED: &str = "the credentials callback failed";
/// Begins the cause of a dial for which a folder of password files has no password.
pub(crate) const NO_PASSWORD_FILE: &str = "cannot read the broker's password";
pub(crate) const MEMORY: &str =
    "add consumers or brokers, raise maxmemory, or lower retention (--keep for channels); see `flota topics`";

pub(crate) const NOT_ANNOUNCED: &str = "check the announcers, the fleet name and the firewall with `flota watch`; a unicast \
    announcement reaches only one process per host, so give several a bootstrap address (FLOTA_BOOTSTRAP)";

/// At its start, Redis lowers `maxclients` to its limit on open files minus 32, and `CONFIG SET` cannot exceed that.
pub(crate) const MAXCLIENTS: &str = "raise maxclients on the server, and its limit on open files (`ulimit -n`) to at \
    least 32 more; or close other connections";

/// How the reason for refusing a server that has taken a broker's address begins.
pub(crate) const STRANGER: &str = "the server at this address does not have the broker's data";
/// How the reason for not following an inherited roster begins.
pub(crate) const INHERITED: &str = "the server has the roster of another server, as after a restore";
pub(crate) const DISCARD_INHERITED: &str = "run `flota announce --bootstrap` beside the server, or add it with `flota roster \
    add`; both delete that roster. For a separate fleet, give them no address of the original fleet";
const REUSED: &str = "a wiped or restored broker of this fleet rejoins through its announcer, or else with `flota roster add`; \
    if the server belongs to another fleet, run `flota roster remove` with this address";

/// The code of diagnostics and findings about a lack of file descriptors.
pub(crate) const OUT_OF_DESCRIPTORS: &str = "out_of_descriptors";
/// The driver puts this phrase into the text of an error, because `ClosedReason` cannot gain a variant.
pub(crate) const NO_DESCRIPTORS: &str = "out of file descriptors";
/// Precedes that phrase if the limit of the whole system is reached.
pub(crate) const HOST: &str = "this host";

/// The remedy if the text of an error says that this process cannot open a file or socket.
pub(crate) fn for_descriptors(text: &str) -> Option<&'static str> {
    let (owner, _) = text.split_once(NO_DESCRIPTORS)?;
    Some(if owner.contains(HOST) {
        "raise the system's limit on open files (`sysctl fs.file-max`), or stop the process that uses them up"
    } else {
        "raise the limit of this process (`ulimit -n`, or LimitNOFILE in systemd); a client needs one descriptor per \
         broker, plus one per broker and subscription"
    })
}

/// Whether the text of an error is the reply of a server that has reached `maxclients`.
pub(crate) fn is_maxclients(text: &str) -> bool {
    text.contains("max number of clients")
}

pub(crate) fn is_protected_mode(text: &str) -> bool {
    text.starts_with("DENIED") && text.contains("protected mode")
}

/// Whether a connection has reached a server that is not the expected broker.
pub(crate) fn is_stranger(why: &Unready) -> bool {
    why.detail.starts_with(STRANGER)
}

pub(crate) fn address_reused(address: &Endpoint, message: &str) -> Diagnostic {
    Diagnostic::warning("address_reused", message).with_broker(address.clone()).with_remedy(REUSED)
}

pub(crate) fn for_connection(why: &Unready) -> &'static str {
    if let Some(remedy) = for_descriptors(&why.detail) {
        return remedy;
    }
    if is_maxclients(&why.detail) {
        return MAXCLIENTS;
    }
    match why.reason {
        UnreadyReason::Refused if is_stranger(why) => REUSED,
        UnreadyReason::Refused if why.detail.starts_with(INHERITED) => DISCARD_INHERITED,
        UnreadyReason::Refused => "check the address and that the server is running",
        UnreadyReason::Timeout => "check the server's load and the network path to it",
        UnreadyReason::NotRedis => "check that the address belongs to a single Redis or Valkey server",
        UnreadyReason::Loading => "wait until the server has loaded its data",
        UnreadyReason::Replica => "use the primary's address, or promote this replica",
        UnreadyReason::Auth if is_protected_mode(&why.detail) => {
            "give the server a password with `requirepass`, which ends its protected mode, and pass that password"
        }
        UnreadyReason::Auth => "check the user name, the password and the user's ACL",
        UnreadyReason::Tls => "check the TLS settings of client and server",
        UnreadyReason::Oom => MEMORY,
        UnreadyReason::Draining => "add a broker, or cancel the drain",
        UnreadyReason::Closed if why.detail.starts_with(CALLBACK_FAILED) => "check the source of the credentials",
        UnreadyReason::Closed if why.detail.starts_with(NO_PASSWORD_FILE) => "write the password into that file",
        UnreadyReason::Closed => "check the server's log, its maxclients limit and any proxy in between",
        UnreadyReason::Refusing => "check the server's disk, replicas and running scripts",
    }
}

pub(crate) fn for_error(text: &str) -> &'static str {
    match ErrorClass::of(text) {
        ErrorClass::Oom => MEMORY,
        ErrorClass::NoPerm => "allow the command and its keys in the user's ACL, or set the namespace that it allows",
        ErrorClass::ReadOnly => "this is expected during a failover; otherwise use the address of the primary",
        ErrorClass::WrongType => "rename or delete the key of the wrong type",
        ErrorClass::UnknownCommand if text.contains("WAIT") => {
            "use a server with replicas that allows WAIT; the brokers of `flota dev` have none"
        }
        ErrorClass::UnknownCommand => "use Redis 6.2 or later, or Valkey, without renamed commands",
        _ => "check the server's log and the user's ACL",
    }
}

/// For a group in which only some consumers are exclusive.
pub(crate) const ORDER_MISMATCH: &str =
    "give all consumers of the group the same order, and stop them all before you change it";
