//! Bodies that are not in their entries: fetches the separate payloads of the Java layout, and dead-letters a message
//! whose body cannot be read.
//!
//! The scripts that claim or take entries fetch these payloads themselves, but `XREADGROUP` cannot. So a read that returns
//! a reference stays outstanding while a script reads its entries again, page by page. Order, credit and the recovery
//! after a lost connection therefore work as for any read.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};

use bytes::Bytes;

use super::deliver::Via;
use super::fetch::Outstanding;
use super::{Consumer, Deliveries};
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, TopicTag};
use crate::id::DeliveryId;
use crate::key::is_adopted;
use crate::mutant::Mutant;
use crate::op::Verdict;
use crate::reply::{Entries, EntriesBuilder, Reply, StreamId};
use crate::script::Lua;

/// The most entries in one script.
const PAGE: usize = 200;

/// The streams and ids of the entries that the outstanding read has taken and not yet delivered.
#[derive(Debug, Default)]
pub(super) struct Undelivered(VecDeque<(u16, StreamId)>);

impl Consumer {
    /// Delivers the entries of a `read` that has just ended, after fetching their payloads if necessary.
    pub(super) fn deliver_read(
        &mut self,
        at: u32,
        (read, batch): (Outstanding, Entries),
        deliveries: &mut Deliveries,
        cx: &mut Cx<'_>,
    ) {
        if !batch.has_payload_keys() || is_adopted(self.spec.topic.name()) {
            return self.deliver(at, batch, Via::Read, deliveries, cx);
        }
        let Some(reader) = self.readers.get_mut(at) else { return };
        let streams = reader.streams.numbers_in(&batch);
        let entry = |index| Some(((*streams.get(batch.stream(index))?)?, batch.id(index)));
        reader.fetch.undelivered.0 = (0..batch.len()).filter_map(entry).collect();
        self.fetch_payloads(at, read, cx);
    }

    fn fetch_payloads(&mut self, at: u32, read: Outstanding, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at) else { return };
        let entries = &reader.fetch.undelivered.0;
        let Some(&(stream, _)) = entries.front() else { return };
        let Some(key) = reader.streams.key(stream) else { return };
        let ids = entries.iter().take(PAGE).take_while(|(of, _)| *of == stream).map(|(_, id)| id.to_string());
        let args = [key.as_str().to_string()].into_iter().chain(ids).map(Bytes::from);
        let script = Lua::Payloads.call(core::slice::from_ref(key), args);
        self.prolong_read(at, read, u32::try_from(entries.len()).unwrap_or(u32::MAX));
        self.read_command(at, script, TopicTag::Payloads, cx);
    }

    pub(super) fn on_payloads(&mut self, at: u32, reply: &Reply, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let Some((count, batch)) = parse_page(reply) else {
            self.lose_read(at, cx);
            return match reply.error() {
                Some(error) => self.back_off(at, "fetching payloads (EVAL)", error, cx),
                None => cx.stats.misshapen += 1,
            };
        };
        let (Some(read), Some(reader)) = (self.take_read(at), self.readers.get_mut(at)) else { return };
        let entries = &mut reader.fetch.undelivered.0;
        entries.drain(..count.min(entries.len()));
        if cx.mutant(Mutant::PayloadPagesDropped) {
            entries.drain(..).for_each(|(stream, id)| reader.outbox.ack(stream, id));
        }
        if batch.len() < count {
            // The claim reports the entries that were trimmed meanwhile.
            self.restart_recovery(at);
        }
        self.deliver(at, batch, Via::Read, deliveries, cx);
        self.fetch_payloads(at, read, cx);
    }

    /// Dead-letters a message that has just been fetched, in place of delivering it.
    #[cold]
    pub(super) fn reject_unreadable(&mut self, id: DeliveryId, why: String, all: &mut Deliveries, cx: &mut Cx<'_>) {
        let Some(mut held) = all.remove(id) else { return };
        if self.unreadable_body_warnings.admit(cx.now.mono) {
            let (topic, group) = (self.spec.topic.name(), &self.spec.group);
            let message = format!("group {group} of {topic} dead-letters entry {}: {why}", held.entry);
            let broker = self.readers.get(held.reader).map(|reader| reader.session.endpoint().clone());
            let remedy = "correct the cause, then replay the dead letters";
            cx.report(Diagnostic::warning("body_unreadable", message).with_broker(broker).with_remedy(remedy));
        }
        self.settle(id, &mut held, Verdict::Reject { reason: why.into() }, false, cx);
    }
}

fn parse_page(reply: &Reply) -> Option<(usize, Entries)> {
    let (mut parts, mut entries) = (reply.view().items()?, EntriesBuilder::new());
    let count = usize::try_from(parts.next()?.as_int()?).ok().filter(|count| *count > 0)?;
    entries.read(parts.next()?).ok()?;
    Some((count, entries.finish()))
}
