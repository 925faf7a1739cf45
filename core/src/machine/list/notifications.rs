//! Keyspace notifications, which tell a consumer that a delayed message is due.
//!
//! A client that delays a message also sets a wake-up key that expires when the message is due. `@imqueue/core` and
//! Flota wake each other with the same keys. Notifications are optional: the server's configuration belongs to its
//! operator, so Flota never enables them, and it polls for due messages in any case.
//!
//! All consumers of a process share one dedicated connection to each server that sends notifications. It carries
//! nothing else, because a server disconnects a subscriber with a large output buffer, and replies with messages can be
//! large.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::consumer::Lists;
use super::sweep::raw;
use crate::effect::{Cx, Effect, Route};
use crate::id::{BrokerId, SubId};
use crate::mutant::Mutant;
use crate::reply::{Reply, View};

/// The server setting that enables notifications. Flota only reads it.
pub(super) const SETTING: &str = "notify-keyspace-events";

/// The connections that are subscribed to key expiry.
#[derive(Debug)]
pub(super) struct Notifications {
    name: Arc<str>,
    open: BTreeSet<BrokerId>,
}

impl Notifications {
    pub(super) fn new(name: &str) -> Self {
        Self { name: alloc::format!("flota.{name}:expired").into(), open: BTreeSet::new() }
    }

    /// Handles the reply to `CONFIG GET`. Returns `false` if the setting should be read again later: services that use
    /// `@imqueue/core` enable it when they start.
    pub(super) fn on_setting(&mut self, broker: BrokerId, reply: &Reply, cx: &mut Cx<'_>) -> bool {
        let set = reply.view().items().and_then(|mut pair| pair.nth(1)?.as_str()).unwrap_or_default();
        let is_enabled = set.contains('E') && set.contains(['x', 'A']);
        if is_enabled && self.open.insert(broker) {
            cx.effect(Effect::OpenReader { sub: SubId::NOTIFICATIONS, broker, name: self.name.clone() });
        }
        is_enabled || matches!(reply, Reply::Error(_))
    }

    pub(super) fn forget(&mut self, broker: BrokerId) {
        self.open.remove(&broker);
    }

    /// Closes all connections, after the last subscription has ended.
    pub(super) fn close(&mut self, cx: &mut Cx<'_>) {
        for broker in core::mem::take(&mut self.open) {
            cx.effect(Effect::CloseReader { sub: SubId::NOTIFICATIONS, broker });
        }
    }
}

impl Lists {
    /// Subscribes on a new connection. This needs RESP3 pushes.
    pub(crate) fn on_bell_ready(&self, broker: BrokerId, pushes: bool, database: u32, cx: &mut Cx<'_>) {
        if pushes {
            let command = raw(&["SUBSCRIBE", &alloc::format!("__keyevent@{database}__:expired")]);
            cx.effect(Effect::ReaderCommand { sub: SubId::NOTIFICATIONS, broker, command, route: Route::Discard });
        }
    }

    /// Handles an expired key. A wake-up key means that a delayed message may be due.
    pub(crate) fn on_pushed(&mut self, broker: BrokerId, what: &Reply, cx: &mut Cx<'_>) {
        let Some(key) = what.view().items().and_then(|mut parts| parts.nth(2)).and_then(View::as_str) else { return };
        if cx.mutant(Mutant::ListDeaf) {
            return;
        }
        let its = self.subs.iter().filter(|(_, consumer)| consumer.spec.list.is_bell(key));
        for sub in its.map(|(sub, _)| sub).collect::<Vec<_>>() {
            if let Some(reader) = self.reader_mut(sub, broker) {
                // A flag, so that keys that expire together cause one command.
                reader.sweep.is_due = true;
                self.subs.mark(sub);
            }
        }
    }
}
