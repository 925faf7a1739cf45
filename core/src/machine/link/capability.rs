//! Refuses a server that looks like a single Redis server, but cannot run Flota's scripts.
//!
//! Such a server would store messages that no consumer can read. A sharded database of Redis Cloud or Azure requires the keys
//! of a script to share a hash slot, and Dragonfly by default refuses keys that a script has not declared.

use alloc::format;
use alloc::string::String;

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

/// A script whose two keys are in different hash slots. It also gives a store without an id one that holds the server's time and
/// ends with `random`, because the client does not know that time yet.
pub(super) fn check(random: &[u8; 16]) -> Command {
    let end: String = random.iter().take(6).map(|byte| format!("{byte:02x}")).collect();
    Command::script(Lua::CheckScripts, &[key::STORE.into(), key::ROSTER.into()], &[&end])
}

impl Links {
    /// Handles the reply to [`check`]. Other errors, such as those of an ACL or a busy server, say nothing about the server's
    /// capabilities, and have their own reports.
    pub(super) fn on_capability(&mut self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        if let Some(conn) = self.conns.get_mut(id) {
            conn.facts.get_or_insert_default().is_newly_named = reply.view().as_int() == Some(1);
        }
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
