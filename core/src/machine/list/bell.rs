//! Being told that a message is due which others have put aside.
//!
//! Who puts one aside puts a key there that expires when it is due, and a server names keys as they expire if its operator wants
//! that. All consumers of a process listen on one connection to each such server, which does nothing else: a server cuts off
//! whoever listens and has much to read, and messages may be large.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::consumer::Lists;
use super::sweep::raw;
use crate::effect::{Cx, Effect, Route};
use crate::id::{BrokerId, SubId};
use crate::mutant::Mutant;
use crate::reply::{Reply, View};

/// What an operator has set. It is only ever read.
pub(super) const SETTING: &str = "notify-keyspace-events";

/// The connections on which servers tell.
#[derive(Debug)]
pub(super) struct Bells {
    name: Arc<str>,
    open: BTreeSet<BrokerId>,
}

impl Bells {
    pub(super) fn new(name: &str) -> Self {
        Self { name: alloc::format!("flota.{name}:expired").into(), open: BTreeSet::new() }
    }

    /// What a server says of its setting; whether that is its last word. Others may change it: services with `@imqueue/core` do.
    pub(super) fn on_tells(&mut self, broker: BrokerId, reply: &Reply, cx: &mut Cx<'_>) -> bool {
        let set = reply.view().items().and_then(|mut pair| pair.nth(1)?.as_str()).unwrap_or_default();
        let tells = set.contains('E') && set.contains(['x', 'A']);
        if tells && self.open.insert(broker) {
            cx.effect(Effect::OpenReader { sub: SubId::BELLS, broker, name: self.name.clone() });
        }
        tells || matches!(reply, Reply::Error(_))
    }

    pub(super) fn forget(&mut self, broker: BrokerId) {
        self.open.remove(&broker);
    }

    /// Nobody consumes any more.
    pub(super) fn close(&mut self, cx: &mut Cx<'_>) {
        for broker in core::mem::take(&mut self.open) {
            cx.effect(Effect::CloseReader { sub: SubId::BELLS, broker });
        }
    }
}

impl Lists {
    /// The connection is there. Without pushes a server could say nothing unasked.
    pub(crate) fn on_bell_ready(&self, broker: BrokerId, pushes: bool, database: u32, cx: &mut Cx<'_>) {
        if pushes {
            let command = raw(&["SUBSCRIBE", &alloc::format!("__keyevent@{database}__:expired")]);
            cx.effect(Effect::ReaderCommand { sub: SubId::BELLS, broker, command, route: Route::Discard });
        }
    }

    /// A key has expired: maybe something is due that others have put aside since it was last asked.
    pub(crate) fn on_pushed(&mut self, broker: BrokerId, what: &Reply, cx: &mut Cx<'_>) {
        let Some(key) = what.view().items().and_then(|mut parts| parts.nth(2)).and_then(View::as_str) else { return };
        if cx.mutant(Mutant::ListDeaf) {
            return;
        }
        let its = self.subs.iter().filter(|(_, consumer)| consumer.spec.list.is_bell(key));
        for sub in its.map(|(sub, _)| sub).collect::<Vec<_>>() {
            if let Some(reader) = self.reader_mut(sub, broker) {
                // Those that expire together are one question.
                reader.sweep.is_due = true;
                self.subs.mark(sub);
            }
        }
    }
}
