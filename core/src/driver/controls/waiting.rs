//! A message that a gate holds back, and its delivery count on the broker.
//!
//! A broker counts a delivery when a consumer fetches the message. While the message waits, the consumer lowers that count
//! by one, so that a crash uses no attempt. It restores the count before a handler starts. With a limit per tenant,
//! messages arrive uncounted.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::GateSource;
use super::admission::{Grants, Needs};
use super::io::{Io, Tag};
use super::script::word;
use crate::engine::Engine;
use crate::id::{DeliveryId, SubId};
use crate::key;
use crate::output::Delivery;
use crate::script::Lua;
use crate::time::Mono;
use crate::topic::expires;

/// The most entries in one script.
const BATCH: usize = 128;

pub(super) struct Waiting {
    pub(super) delivery: Delivery,
    pub(super) since: Mono,
    pub(super) can_expire: bool,
    pub(super) needs: Needs,
    /// Empty until the admission starts the message.
    pub(super) grants: Grants,
    is_counted: bool,
}

impl Waiting {
    fn new(delivery: Delivery, needs: Needs, is_counted: bool, since: Mono) -> Self {
        let can_expire = delivery.field(expires::FIELD.as_bytes()).is_some();
        Self { delivery, since, can_expire, needs, grants: Grants::default(), is_counted }
    }

    pub(super) fn is_counted(&self) -> bool {
        self.is_counted
    }
}

/// The messages in the engine's ordering queues. They have not reached the gate, but wait for it all the same.
pub(super) struct Queued {
    arrive_counted: bool,
    uncounted: BTreeSet<DeliveryId>,
    /// The length of the queues at the last review.
    blocked: u32,
}

impl Queued {
    pub(super) fn new(source: &GateSource) -> Self {
        let arrive_counted = source.tenancy.as_ref().is_none_or(|tenancy| !tenancy.has_limits());
        Self { arrive_counted, uncounted: BTreeSet::new(), blocked: 0 }
    }

    pub(super) fn has_grown(&self, sub: SubId, engine: &Engine) -> bool {
        engine.blocked(sub) > self.blocked
    }

    /// If the gate `is_closed`, returns the queued messages that still count. The caller must uncount them.
    pub(super) fn review(&mut self, sub: SubId, is_closed: bool, io: &Io<'_>) -> Vec<Waiting> {
        self.blocked = io.engine.blocked(sub);
        self.uncounted.retain(|delivery| io.engine.is_in_flight(*delivery));
        let queued = (is_closed && self.arrive_counted).then(|| io.engine.queued(sub)).into_iter().flatten();
        let counted = queued.filter(|delivery| self.uncounted.insert(delivery.delivery));
        counted.map(|delivery| Waiting::new(delivery.clone(), Needs::default(), true, io.now.mono)).collect()
    }

    /// Converts any message that reaches the gate.
    pub(super) fn on_delivery(&mut self, delivery: Delivery, needs: Needs, now: Mono) -> Waiting {
        let is_counted = self.arrive_counted && !self.uncounted.remove(&delivery.delivery);
        Waiting::new(delivery, needs, is_counted, now)
    }
}

/// Tells the brokers whether the deliveries of `messages` count. Returns the number of calls, each of which has a `tag`.
///
/// A call that fails is not repeated. The message then has one attempt more or less after a crash.
pub(super) fn set_counted<'a>(
    messages: impl Iterator<Item = &'a mut Waiting>,
    is_counted: bool,
    source: &GateSource,
    tag: impl Fn() -> Tag,
    io: &mut Io<'_>,
) -> usize {
    let mut by_stream: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for message in messages {
        message.is_counted = is_counted;
        let Delivery { broker, partition, retry, deliveries, .. } = message.delivery;
        let count = deliveries.saturating_sub((!is_counted).into());
        by_stream.entry((broker, partition, retry)).or_default().push((message.delivery.entry(), count));
    }
    let (topic, group, mut calls) = (source.topic(), source.group(), 0);
    for ((broker, partition, is_retry), mut counts) in by_stream {
        let stream =
            [if is_retry { key::retry_stream(topic, partition, group) } else { key::partition(topic, partition) }];
        counts.sort_unstable();
        for counts in counts.chunks(BATCH) {
            let counts = counts.iter().flat_map(|(entry, count)| [word(entry), word(count)]);
            let args = [word(group), word(&source.consumer)].into_iter().chain(counts);
            io.send(broker, Lua::CountWaiting.call(&stream, args), tag());
            calls += 1;
        }
    }
    calls
}
