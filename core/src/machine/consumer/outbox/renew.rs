//! Resets the idle time of this consumer's pending entries, so that other consumers do not claim them.

use alloc::vec::Vec;

use crate::command::Arg;
use crate::effect::{Cx, Effect, TopicTag};
use crate::machine::consumer::reader::Reader;
use crate::machine::consumer::{Consumer, Deliveries};
use crate::reply::{Reply, StreamId};
use crate::script::Script;

/// The most ids in one script.
const BATCH_IDS: usize = 500;

impl Consumer {
    /// Renews every message in flight, whether or not its handler has started, and every unsent retry and dead letter.
    pub(in crate::machine::consumer) fn renew(&mut self, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        for at in self.readers.indices() {
            let Some(reader) = self.readers.get(at) else { continue };
            // After an outage, other consumers wait only for `claim_idle`, which can be shorter than the backoff.
            let is_awaited = !reader.session.is_ready() && (reader.held > 0 || !reader.outbox.is_empty());
            if let Some(broker) = reader.broker.filter(|_| is_awaited) {
                cx.effect(Effect::RedialEarly(broker));
            }
            self.renew_at(at, deliveries, cx);
        }
    }

    pub(in crate::machine::consumer) fn renew_at(&mut self, at: u32, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        // With exclusive partitions, the lease protects the entries.
        let is_due = |reader: &&Reader| !reader.exclusive && reader.session.is_ready() && reader.outbox.renewals == 0;
        let Some(reader) = self.readers.get(at).filter(is_due) else { return };
        let mut streams = Vec::new();
        streams.resize_with(reader.streams.len(), Vec::new);
        let ours = deliveries.iter().filter(|(_, held)| held.sub == self.id && held.reader == at);
        let unsent = reader.outbox.retries.unsent().chain(reader.outbox.dead_letters.unsent());
        for (stream, id) in ours.map(|(_, held)| (held.stream, held.entry)).chain(unsent) {
            if let Some(ids) = streams.get_mut(stream as usize) {
                ids.push(id);
            }
        }
        for (ids, stream) in streams.iter_mut().zip(0u16..) {
            // The script looks up a range of ids with one command.
            ids.sort_unstable();
            for chunk in ids.chunks(BATCH_IDS) {
                self.send_renewal(at, stream, chunk, cx);
            }
        }
    }

    fn send_renewal(&mut self, at: u32, stream: u16, ids: &[StreamId], cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(key) = reader.streams.key(stream).cloned() else { return };
        reader.outbox.renewals += 1;
        let mut args = alloc::vec![Arg::Text(self.spec.group.clone()), Arg::Text(self.name.clone())];
        args.extend(ids.iter().map(|id| Arg::Id(*id)));
        self.command(at, Script::Renew.call(alloc::vec![key], args), TopicTag::Renew, cx);
    }

    pub(in crate::machine::consumer) fn on_renewed(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.outbox.on_renewal_ended();
        if !matches!(reply, Reply::Error(_)) {
            // The reply lists entries that were settled meanwhile or claimed by another consumer. Their handlers keep
            // running, because in competing mode an acknowledgement counts regardless of which consumer holds the
            // entry.
            cx.stats.fenced += reply.view().items().map_or(0, |lost| lost.count() as u64);
        }
    }
}
