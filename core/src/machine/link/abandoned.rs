//! Kills the server's side of connections that were lost with unanswered commands.
//!
//! A reset discards what the local kernel still holds. But a proxy, or the socket buffer of a stalled server, may hold
//! commands too, and would deliver them after those that replace them. So the next connection starts with
//! `CLIENT KILL ID`. The server executes it before any command that is sent again. A refusal changes nothing.
//!
//! Consumers and responders kill their lost read connections themselves, because they must wait for the result.

use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::conn::{Conn, Role};
use super::{Link, Links};
use crate::command::Command;
use crate::effect::{Cx, Own, Route, is_same_process};
use crate::id::{ConnId, SubId};

/// The most connections remembered per broker. More than one per role remain only if a kill was lost too.
const REMEMBERED: usize = 16;

/// The lost connections to one broker that may still deliver commands, oldest first.
#[derive(Debug, Default)]
pub(super) struct Abandoned(Vec<Lost>);

#[derive(Debug)]
struct Lost {
    role: Role,
    /// A client id is unique only within one server process.
    run_id: Arc<str>,
    client: i64,
}

impl Link {
    /// Remembers a connection that was lost after it wrote a command that got no reply.
    pub(super) fn abandon(&mut self, conn: &Conn) {
        let run_id = match conn.role {
            Role::Command => &self.facts.run_id,
            Role::Reader(sub) if sub.replicas().is_some() || sub == SubId::CALLER => &conn.run,
            Role::Reader(_) | Role::Visit => return,
        };
        let Some(client) = conn.client else { return };
        let lost = &mut self.abandoned.0;
        if lost.len() == REMEMBERED {
            lost.remove(0);
        }
        lost.push(Lost { role: conn.role, run_id: run_id.clone(), client });
    }
}

impl Links {
    /// Kills the predecessors of a connection that has just become ready.
    pub(super) fn kill_abandoned(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get(id) else { return };
        let Some(Link { abandoned: Abandoned(lost), facts, .. }) = self.links.get_mut(conn.broker) else { return };
        lost.retain(|lost| is_same_process(&lost.run_id, &facts.run_id));
        let clients: Vec<i64> = lost.iter().filter(|lost| lost.role == conn.role).map(|lost| lost.client).collect();
        for client in clients {
            // A raw command accepts any reply, including whatever a proxy makes of it.
            let kill = Command::Raw(["CLIENT".into(), "KILL".into(), "ID".into(), client.to_string().into()].into());
            self.emit(id, kill, Route::Own(Own::Kill), cx);
        }
    }

    /// Handles the reply to the oldest kill of a connection, whether it succeeded or not.
    pub(super) fn on_killed(&mut self, id: ConnId) {
        let Some(conn) = self.conns.get(id) else { return };
        let Some(Link { abandoned: Abandoned(lost), .. }) = self.links.get_mut(conn.broker) else { return };
        if let Some(at) = lost.iter().position(|lost| lost.role == conn.role) {
            lost.remove(at);
        }
    }
}
