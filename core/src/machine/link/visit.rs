//! *Visits*: short connections that log in to a server and exchange its copy of the roster.
//!
//! A visit belongs to no broker and skips the rest of the handshake, so the server can also be a replica, or be behind a load
//! balancer. A visit that fails is not redialled.

use alloc::boxed::Box;

use super::Links;
use super::conn::{Conn, Phase, Role};
use crate::access::Access;
use crate::command::Command;
use crate::config::Endpoint;
use crate::effect::{Cx, Effect, Own, Route, Timer};
use crate::id::{BrokerId, ConnId, Id};
use crate::output::{Output, Unready, UnreadyReason};
use crate::reply::Reply;

#[derive(Debug)]
pub(super) struct Visit {
    address: Endpoint,
    access: Access,
    /// The command that waits for the login.
    first: Option<Command>,
}

impl Links {
    /// Sends a command on the visit to `address`, which begins if there is none. [`Effect::Visited`] follows.
    pub(crate) fn visit(&mut self, address: Endpoint, access: Access, command: Command, cx: &mut Cx<'_>) {
        if let Some(id) = self.visit_to(&address) {
            return self.emit(id, command, Route::Own(Own::Visit), cx);
        }
        let (no_broker, now) = (BrokerId::from_parts(u32::MAX, u32::MAX), cx.now.mono);
        let conn = self.conns.insert_with(|id| {
            let conn = Conn::new(no_broker, Role::Visit, cx.timers.register(Timer::Conn(id)), now);
            cx.timers.arm(conn.timer, conn.deadline(&cx.config.timing));
            conn
        });
        cx.stats.dials += 1;
        cx.out.push_back(Output::Dial { conn, to: address.clone() });
        self.visits.insert(conn, Visit { address, access, first: Some(command) });
    }

    pub(crate) fn end_visit(&mut self, address: &Endpoint, cx: &mut Cx<'_>) {
        if let Some(id) = self.visit_to(address) {
            self.visits.remove(&id);
            cx.out.push_back(Output::Hangup(id));
            self.remove_conn(id, cx);
        }
    }

    pub(crate) fn end_visits(&mut self, cx: &mut Cx<'_>) {
        while let Some(address) = self.visits.values().next().map(|visit| visit.address.clone()) {
            self.end_visit(&address, cx);
        }
    }

    /// How to log in on a connection.
    pub(super) fn access_of(&self, id: ConnId) -> Option<&Access> {
        let of_link = || Some(&self.links.get(self.conns.get(id)?.broker)?.access);
        self.visits.get(&id).map(|visit| &visit.access).or_else(of_link)
    }

    pub(super) fn on_visit_login(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        self.conns.get_mut(id).into_iter().for_each(|conn| conn.enter(Phase::Ready, cx.now.mono));
        if let Some(command) = self.visits.get_mut(&id).and_then(|visit| visit.first.take()) {
            self.emit(id, command, Route::Own(Own::Visit), cx);
        }
    }

    pub(super) fn on_visit_reply(&self, id: ConnId, reply: &Reply, cx: &mut Cx<'_>) {
        if let Some(visit) = self.visits.get(&id) {
            cx.effect(Effect::Visited(Box::new((visit.address.clone(), Ok(reply.clone())))));
        }
    }

    pub(super) fn lose_visit(&mut self, id: ConnId, visit: Visit, why: Unready, cx: &mut Cx<'_>) {
        self.remove_conn(id, cx);
        self.auth_failed |= why.reason == UnreadyReason::Auth;
        cx.effect(Effect::Visited(Box::new((visit.address, Err(why)))));
    }

    pub(super) fn visit_to(&self, address: &Endpoint) -> Option<ConnId> {
        self.visits.iter().find_map(|(id, visit)| (visit.address == *address).then_some(*id))
    }
}
