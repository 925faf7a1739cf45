//! Matches each reply with its command and passes it to the command's owner.

use alloc::string::ToString;

use super::conn::{Conn, Matched, Role};
use super::{Links, stale};
use crate::effect::{Answered, Cx, Effect, ReplicatedTag, Route};
use crate::id::{BrokerId, ConnId, SubId};
use crate::mutant::Mutant;
use crate::output::UnreadyReason;
use crate::reply::{ErrorClass, Reply};
use crate::script::Lua;

impl Links {
    /// Returns the reply with its route, unless the connection consumes or discards it.
    pub(crate) fn on_reply(&mut self, id: ConnId, mut reply: Reply, cx: &mut Cx<'_>) -> Option<Answered> {
        let Some(conn) = self.conns.get_mut(id) else {
            stale(cx);
            return None;
        };
        if reply.is_push() {
            cx.stats.pushes += 1;
            if conn.role == Role::Reader(SubId::NOTIFICATIONS) {
                if let Some(namespace) = &self.namespace {
                    reply = namespace.own_notification(&reply)?;
                }
                cx.effect(Effect::Pushed { broker: conn.broker, what: reply });
            }
            return None;
        }
        let broker = conn.broker;
        let keeps = matches!(reply, Reply::Error(_)) && cx.mutant(Mutant::ErrorKeepsSlot);
        let matched = if keeps { conn.peek(&reply, cx.now.mono) } else { conn.pop(&reply, cx.now.mono) };
        match matched {
            Some(matched) if matched.fits => {
                cx.stats.replies += 1;
                if let (Some(names), Some(namespace)) = (matched.names, &self.namespace) {
                    namespace.remove_prefix(names, &mut reply);
                }
                self.dispatch(id, broker, matched, reply, cx)
            }
            Some(matched) => {
                cx.stats.misshapen += 1;
                cx.effect(Effect::Orphan { broker, route: matched.route, sent: true });
                self.fail(id, UnreadyReason::NotRedis, "unexpected reply to a command", cx);
                None
            }
            None => {
                cx.stats.misshapen += 1;
                self.fail(id, UnreadyReason::NotRedis, "received a reply with no command pending", cx);
                None
            }
        }
    }

    fn dispatch(
        &mut self,
        id: ConnId,
        broker: BrokerId,
        matched: Matched,
        reply: Reply,
        cx: &mut Cx<'_>,
    ) -> Option<Answered> {
        match (&matched.script, matched.route) {
            (Some(call), _) if call.script() == Lua::Ensure => self.note_registration(broker, &reply, cx.now.mono),
            (None, Route::Op(_)) => self.note_entry(id, &reply, cx),
            _ => {}
        }
        if let Some(call) = matched.script
            && let Some(link) = self.links.get_mut(broker)
            && let Some(command) = link.loaded.on_reply(call, &reply)
        {
            cx.stats.noscript += 1;
            if let Route::Op(op) | Route::Replicated(_, ReplicatedTag::Message(op)) = matched.route {
                cx.effect(Effect::Repeated(op));
            }
            // On this connection the script would have to wait behind a blocked read.
            let has_read = |conn: &Conn| conn.role != Role::Command && conn.unanswered() > 0;
            // A replicated send must stay on the connection of its `WAIT`.
            if self.conns.get(id).is_some_and(has_read) && !matches!(matched.route, Route::Replicated(..)) {
                self.send(broker, command, matched.route, cx);
            } else {
                self.emit(id, command, matched.route, cx);
            }
            return None;
        }
        if let Route::Own(own) = matched.route {
            self.on_own(id, own, &reply, cx);
        } else if let Reply::Error(error) = &reply {
            let class = if error.is_wait_on_replica() { ErrorClass::ReadOnly } else { error.class() };
            self.on_refusal(id, class, error.text().to_string(), cx);
        }
        self.update_capacity(broker, cx);
        let has_owner = !matches!(matched.route, Route::Own(_) | Route::Discard);
        has_owner.then_some(Answered { broker, route: matched.route, reply })
    }
}
