//! Suggested actions for connection failures and error replies.

use crate::output::{Unready, UnreadyReason};
use crate::reply::ErrorClass;

pub(crate) const MEMORY: &str =
    "add consumers or brokers, raise maxmemory, or lower retention (--keep for channels); see `flota topics`";

pub(crate) fn for_connection(why: &Unready) -> &'static str {
    if why.detail.contains("max number of clients") {
        return "raise maxclients on the server, or close other connections";
    }
    match why.reason {
        UnreadyReason::Refused => "check the address and that the server is running",
        UnreadyReason::Timeout => "check the server's load and the network path to it",
        UnreadyReason::NotRedis => "check that the address belongs to a single Redis or Valkey server",
        UnreadyReason::Loading => "wait until the server has loaded its data",
        UnreadyReason::Replica => "use the primary's address, or promote this replica",
        UnreadyReason::Auth => "check the user name, the password and the user's ACL",
        UnreadyReason::Tls => "check the TLS settings of client and server",
        UnreadyReason::Oom => MEMORY,
        UnreadyReason::Draining => "add a broker, or cancel the drain",
        UnreadyReason::Closed => "check the server's log, its maxclients limit and any proxy in between",
        UnreadyReason::Refusing => "check the server's disk, replicas and running scripts",
    }
}

pub(crate) fn for_error(text: &str) -> &'static str {
    match ErrorClass::of(text) {
        ErrorClass::Oom => MEMORY,
        ErrorClass::NoPerm => "allow the command and its keys in the user's ACL, or set the namespace that it allows",
        ErrorClass::WrongType => "rename or delete the key of the wrong type",
        ErrorClass::UnknownCommand if text.contains("WAIT") => {
            "use a server with replicas that allows WAIT; the brokers of `flota dev` have none"
        }
        ErrorClass::UnknownCommand => "use Redis 6.2 or later, or Valkey, without renamed commands",
        _ => "check the server's log and the user's ACL",
    }
}
