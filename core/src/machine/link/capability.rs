//! Refuses a server that looks like a single Redis server, but cannot run Flota's scripts.
//!
//! Such a server would store messages that no consumer can read. A sharded database of Redis Cloud or Azure requires the keys
//! of a script to share a hash slot, and Dragonfly by default refuses keys that a script has not declared.

use alloc::format;

use super::Links;
use crate::command::Command;
use crate::effect::Cx;
use crate::id::ConnId;
use crate::key;
use crate::output::UnreadyReason;
use crate::reply::Reply;
use crate::script::Lua;

const SHARDED: &str = "the server refuses scripts whose keys are in different hash slots; use a database with one shard: \
    turn clustering off in Redis Cloud, or choose the policy NoCluster in Azure";
const UNDECLARED_KEYS: &str = "the server refuses scripts that use undeclared keys; use Redis or Valkey, or start Dragonfly \
    with --default_lua_flags=allow-undeclared-keys";

/// A script that changes nothing. Its two keys are in different hash slots.
pub(super) fn check() -> Command {
    Command::script(Lua::CheckScripts, &[key::STORE.into(), key::ROSTER.into()], &[])
}

impl Links {
    /// Handles the reply to [`check`]. Other errors, such as those of an ACL or a busy server, say nothing about the server's
    /// capabilities, and have their own reports.
    pub(super) fn on_capability(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some((cause, error)) = reply.error().and_then(|error| Some((cause(error.text())?, error))) else { return };
        self.fail(id, UnreadyReason::NotRedis, &format!("{cause} ({})", error.text()), cx);
    }
}

fn cause(error: &str) -> Option<&'static str> {
    let error = error.to_ascii_lowercase();
    let has = |phrases: &[&str]| phrases.iter().any(|phrase| error.contains(phrase));
    let is_sharded = has(&["crossslot", "cross slot", "same slot", "same node", "non local key"]);
    is_sharded.then_some(SHARDED).or(has(&["undeclared"]).then_some(UNDECLARED_KEYS))
}
