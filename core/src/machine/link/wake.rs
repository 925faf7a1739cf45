//! Ends blocked reads early with `CLIENT UNBLOCK`, or keeps them short where the server does not allow that.
//!
//! A subscription wakes its read to stop, or to add a stream or a list to it. Closing the connection instead could lose
//! a reply that is on its way.

use super::Links;
use super::conn::Conn;
use crate::command::Command;
use crate::command::list::OnList;
use crate::effect::{Cx, Own, Route};
use crate::id::{BrokerId, ConnId, SubId};
use crate::reply::Reply;

/// The longest `BLOCK` of a read that cannot be woken. Servers round it up to their next tick, usually 100 ms.
const SHORT_BLOCK_MS: u32 = 250;
/// The most `CLIENT UNBLOCK` commands for one wake-up. They use another connection, so they can overtake the read.
const ATTEMPTS: u8 = 8;

impl Links {
    /// Wakes a blocked read without losing its reply.
    pub(crate) fn unblock(&mut self, sub: SubId, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(reader) = self.reader(broker, sub).and_then(|reader| reader.conn) else { return };
        self.conns.get_mut(reader).into_iter().for_each(|conn| conn.allow_unblock_retries(ATTEMPTS - 1));
        self.send_unblock(reader, cx);
    }

    fn send_unblock(&mut self, reader: ConnId, cx: &mut Cx<'_>) {
        if let Some(&Conn { broker, client: Some(client), .. }) = self.conns.get(reader)
            && self.links.get(broker).is_some_and(|link| link.allows_unblock != Some(false))
        {
            self.send(broker, Command::Unblock(client), Route::Own(Own::Unblock(reader)), cx);
        }
    }

    /// Repeats a `CLIENT UNBLOCK` that may have overtaken the read, and records whether the server permits the command.
    pub(super) fn on_unblocked(&mut self, id: ConnId, reader: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        if *reply == Reply::Int(0) && self.conns.get_mut(reader).is_some_and(Conn::take_unblock_retry) {
            self.send_unblock(reader, cx);
        }
        let Some(link) = self.conns.get(id).and_then(|conn| self.links.get_mut(conn.broker)) else { return };
        match reply.error() {
            None => link.allows_unblock = Some(true),
            Some(error) if super::handshake::is_unavailable(error.class()) => link.allows_unblock = Some(false),
            Some(_) => {}
        }
    }

    /// Shortens a read's `BLOCK` time if the read cannot be woken on this connection.
    pub(super) fn limit_block(&self, id: ConnId, command: &mut Command) {
        let Some((conn, link)) = self.conns.get(id).and_then(|conn| Some((conn, self.links.get(conn.broker)?))) else {
            return;
        };
        // `-@dangerous` forbids both `INFO` and `CLIENT UNBLOCK`, so a missing run id suggests that waking will fail.
        if conn.client.is_some() && link.allows_unblock.unwrap_or(!link.facts.run_id.is_empty()) {
            return;
        }
        let block_ms = match command {
            Command::ReadGroup(read) => read.block_ms.as_mut(),
            Command::Read(read) => Some(&mut read.block_ms),
            Command::List(
                OnList::Pop { block_ms, .. }
                | OnList::Take { block_ms, .. }
                | OnList::Left { block_ms, .. }
                | OnList::TakeLeft { block_ms, .. },
            ) => Some(block_ms),
            _ => None,
        };
        if let Some(block_ms) = block_ms {
            *block_ms = SHORT_BLOCK_MS.min(*block_ms);
        }
    }
}
