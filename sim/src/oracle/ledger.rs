//! The ledger: the state of messages, streams and services, derived from observations alone.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flota_core::id::BrokerId;
use flota_core::op::OpError;
use flota_core::output::{BrokerChange, Unready, UnreadyReason};
use flota_core::reply::StreamId;
use flota_core::script::Script;

use super::ears::channel_of;
use super::hands::Spot;
use super::{Ears, Hands, Owners, Queues};
use crate::broker::{Change, Why, msgpack};
use crate::plan::{PermanentFault, PermanentKind, Plan, Planned, Trouble};
use crate::seen::{Host, Item, Line, Phase, Place, Seen, What, Word};
use crate::world;

/// The state of a run up to the current observation.
#[derive(Debug)]
pub struct Ledger {
    /// The current phase of the run.
    pub phase: Phase,
    /// The state of each message, in the order of `Plan::work`.
    pub items: Vec<ItemState>,
    /// The state of each stream, by broker and key.
    pub streams: BTreeMap<(u32, Bytes), StreamState>,
    /// The state of each service.
    pub services: Vec<ServiceState>,
    /// For each broker, whether it is reloading from disk. Its changes then repeat earlier ones.
    pub recovering: Vec<bool>,
    /// The retries and scheduled messages that are waiting, by broker and bucket key, then by hash field.
    pub waiting: BTreeMap<(u32, Bytes), BTreeMap<Bytes, WaitingState>>,
    /// The topic consumers and their deliveries.
    pub hands: Hands,
    /// The owners of exclusive partitions.
    pub owners: Owners,
    /// The contents of list queues and their messages in flight.
    pub queues: Queues,
    /// The broadcast channels and their subscribers.
    pub ears: Ears,
    /// The services that are operators. `operated` has their connections.
    operators: BTreeSet<u32>,
    operated: BTreeSet<Line>,
    permanent_faults: Vec<PermanentFault>,
    has_replicas: bool,
    planned: Option<Planned>,
    /// When each broker last started or changed its role.
    started: BTreeMap<u32, u64>,
    /// Each broker with each time at which it went down.
    downs: BTreeSet<(u32, u64)>,
}

/// The state of a message of the plan.
#[derive(Clone, Debug, Default)]
pub struct ItemState {
    /// The service that sends the message.
    pub service: u32,
    /// The time at which the send was accepted, and the number of the sending process. `None` if it was rejected or
    /// never made.
    pub accepted: Option<(u64, u32)>,
    /// The time and the result of the send.
    pub done: Option<(u64, Result<Place, OpError>)>,
    /// Whether the sending process was killed before the result.
    pub orphaned: bool,
    /// The broker, entry id and time of each write of the message. Reloading from disk does not count.
    pub stores: Vec<(u32, StreamId, u64)>,
    /// The number of acknowledgements, by group.
    pub acks: BTreeMap<Bytes, u32>,
    /// The number of dead letters made from the message.
    pub dead: u32,
    /// Whether a broker lost the message or deleted the key that held it.
    pub forgotten: bool,
}

/// A retry or scheduled message that is waiting in a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingState {
    /// The message, if the body matches one in the plan.
    pub item: Option<Item>,
    /// The entry to add when the message is due, as alternating field names and values.
    pub fields: Vec<Bytes>,
}

/// The state of a stream on a broker.
#[derive(Clone, Debug, Default)]
pub struct StreamState {
    /// The topic and partition, for a partition or its retry stream. `None` for dead letters and other streams.
    pub partition: Option<(String, u32)>,
    /// The group that owns the stream, if it is a retry stream.
    pub retries_of: Option<String>,
    /// The entries, by id.
    pub entries: BTreeMap<StreamId, EntryState>,
    /// The consumer groups, by name.
    pub groups: BTreeMap<Bytes, GroupState>,
}

/// The state of a stream entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryState {
    /// The message, if the body matches one in the plan.
    pub item: Option<Item>,
    /// The time at which the entry was added.
    pub at: u64,
    /// The id of the original entry, if this is a retry.
    pub origin: Option<StreamId>,
    /// The attempt number of this entry's first delivery.
    pub attempt: u32,
}

/// The state of a consumer group on one stream.
#[derive(Clone, Debug)]
pub struct GroupState {
    /// The id of the last entry delivered to the group.
    pub last: StreamId,
    /// The pending entries, by id.
    pub pending: BTreeMap<StreamId, PendingState>,
}

/// The state of a pending entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingState {
    /// The name of the consumer that owns the entry.
    pub consumer: Bytes,
    /// The delivery count.
    pub deliveries: u64,
    /// The time of the last read, claim or renewal.
    pub since: u64,
    /// Whether the entry has been trimmed or deleted from the stream.
    pub bodyless: bool,
}

/// The state of a service.
#[derive(Clone, Debug, Default)]
pub struct ServiceState {
    /// The number of the running process, if any.
    pub life: Option<u32>,
    /// Whether the process is shutting down or has stopped.
    pub stopping: bool,
    /// Whether the process is paused.
    pub paused: bool,
    /// The service's fleet, according to its own events.
    pub fleet: BTreeMap<BrokerId, Member>,
}

/// A member of a service's fleet.
#[derive(Clone, Debug)]
pub struct Member {
    /// The index of the broker, if the address belongs to one.
    pub broker: Option<u32>,
    /// Whether the broker is ready.
    pub ready: bool,
    /// Whether the broker has withdrawn or expired.
    pub leaving: bool,
    /// Whether the broker takes no sends, because its memory is full or it is draining.
    pub full: bool,
}

impl Ledger {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            phase: Phase::WarmUp,
            items: plan.work.iter().map(|work| ItemState { service: work.service, ..ItemState::default() }).collect(),
            streams: BTreeMap::new(),
            services: vec![ServiceState::default(); plan.services.len()],
            recovering: vec![false; plan.brokers.len()],
            waiting: BTreeMap::new(),
            hands: Hands::new(plan),
            owners: Owners::new(plan),
            queues: Queues::new(plan),
            ears: Ears::new(plan),
            operators: (0u32..)
                .zip(&plan.services)
                .filter(|(_, of)| !of.errands.is_empty())
                .map(|(at, _)| at)
                .collect(),
            operated: BTreeSet::new(),
            permanent_faults: Vec::new(),
            has_replicas: false,
            planned: None,
            started: BTreeMap::new(),
            downs: BTreeSet::new(),
        }
    }

    pub(super) fn expect_permanent(&mut self, faults: &[PermanentFault]) {
        self.permanent_faults = faults.to_vec();
    }

    pub(super) fn expect_replication(&mut self) {
        self.has_replicas = true;
    }

    pub(super) fn expect_planned(&mut self, planned: &Planned) {
        self.planned = Some(planned.clone());
    }

    pub(super) fn planned(&self) -> Option<&Planned> {
        self.planned.as_ref()
    }

    /// Whether a message was stored on a broker with replicas that has failed over or restarted since. The broker then has
    /// a new replication id, so the producer may send the message again. It also does so if the server has gone down, unless it
    /// had seen the replica's acknowledgement.
    pub(super) fn may_be_resent(&self, item: Item) -> bool {
        let (Some(planned), Some(state)) = (&self.planned, self.items.get(item.0 as usize)) else { return false };
        let Some((server, _, stored)) = state.stores.first() else { return false };
        // A replaced primary stores messages after the promotion too.
        let is_since = |server| self.started.get(&server).is_some_and(|at| at > stored);
        planned.pair_of(*server).is_some_and(|pair| {
            let mut failovers = planned.failovers.iter().filter(|failover| failover.broker == pair.broker);
            let went_down = self.downs.range((*server, *stored)..=(*server, u64::MAX));
            went_down.count() > 0
                || is_since(pair.broker)
                || is_since(pair.replica)
                || failovers.any(|of| planned.at_risk(of).contains(stored))
        })
    }

    /// Whether a message was stored on a former replica that has gone down since. A producer that has seen a replica with
    /// the store's id treats that restart like a failover.
    pub(super) fn has_restarted_after_promotion(&self, item: Item, plan: &Plan) -> bool {
        let first = self.items.get(item.0 as usize).and_then(|state| state.stores.first());
        let Some(&(broker, _, stored)) = first else { return false };
        let mut demotions = plan.faults.iter().filter(|fault| fault.what == Trouble::BrokerReplica { broker });
        demotions.any(|fault| fault.at_ms * 1_000 < stored)
            && self.downs.range((broker, stored)..=(broker, u64::MAX)).next().is_some()
    }

    /// Whether a message waits among the scheduled ones of a broker.
    pub(super) fn is_scheduled_on(&self, broker: u32, item: Item) -> bool {
        let buckets = self.waiting.iter().filter(|((on, key), _)| *on == broker && is_scheduled(key));
        buckets.flat_map(|(_, bucket)| bucket.values()).any(|waiting| waiting.item == Some(item))
    }

    /// The messages that are stored as dead letters.
    pub(super) fn dead_letters(&self) -> BTreeSet<Item> {
        let streams = self.streams.values().filter(|stream| stream.partition.is_none());
        streams.flat_map(|stream| stream.entries.values().filter_map(|entry| entry.item)).collect()
    }

    pub(super) fn has_replicas(&self) -> bool {
        self.has_replicas
    }

    /// Whether a message's send waits for a replica.
    pub(super) fn is_replicated(&self, item: Item, plan: &Plan) -> bool {
        self.has_replicas && plan.work.get(item.0 as usize).is_some_and(crate::plan::Replication::covers)
    }

    /// Whether no permanent fault keeps consumers from reading the broker.
    pub(super) fn stays_readable(&self, broker: u32) -> bool {
        !self.permanent_faults.iter().any(|fault| fault.broker == broker && fault.kind.blocks_reads())
    }

    /// The pairs of brokers that share a store id, as (original, clone).
    pub(super) fn clones(&self) -> impl Iterator<Item = (u32, u32)> {
        self.permanent_faults.iter().filter_map(|fault| match fault.kind {
            PermanentKind::CloneOf(original) => Some((original, fault.broker)),
            _ => None,
        })
    }

    /// The broker whose disk `broker` was cloned from.
    pub(super) fn original_of(&self, broker: u32) -> Option<u32> {
        self.clones().find(|(_, clone)| *clone == broker).map(|(original, _)| original)
    }

    /// Returns an accepted message that has no result although its process is alive, and its service.
    #[must_use]
    pub fn unresolved(&self) -> Option<(Item, u32)> {
        let open = |state: &ItemState| state.accepted.is_some() && state.done.is_none() && !state.orphaned;
        let at = self.items.iter().position(open)?;
        Some((Item(at as u32), self.items.get(at)?.service))
    }

    /// Returns the original partition entry of a retry, or `spot` itself for any other entry.
    #[must_use]
    pub fn origin(&self, spot: &Spot) -> Spot {
        let entry = self.streams.get(&(spot.broker, spot.key.clone())).and_then(|stream| stream.entries.get(&spot.id));
        let partition = std::str::from_utf8(&spot.key).ok().and_then(flota_core::key::parse_retry_stream);
        match (entry.and_then(|entry| entry.origin), partition) {
            (Some(id), Some((topic, number, _))) => {
                let key = flota_core::key::partition(topic, number);
                Spot { broker: spot.broker, key: Bytes::copy_from_slice(key.as_str().as_bytes()), id }
            }
            _ => spot.clone(),
        }
    }

    /// Returns whether an entry is in a retry stream.
    #[must_use]
    pub fn is_retry(&self, spot: &Spot) -> bool {
        std::str::from_utf8(&spot.key).is_ok_and(|key| flota_core::key::parse_retry_stream(key).is_some())
    }

    /// Returns a broker that has an undelivered, pending or waiting topic message, with a description of it.
    #[must_use]
    pub fn unfinished(&self) -> Option<(u32, String)> {
        self.unfinished_at(|_| true)
    }

    /// Like [`Self::unfinished`], for the selected brokers only.
    pub(crate) fn unfinished_at(&self, there: impl Fn(u32) -> bool) -> Option<(u32, String)> {
        let mut waiting = self.waiting.iter().filter(|((broker, _), bucket)| there(*broker) && !bucket.is_empty());
        if let Some(((broker, key), bucket)) = waiting.next() {
            let (key, count) = (String::from_utf8_lossy(key), bucket.len());
            return Some((*broker, format!("{count} messages are still waiting in {key}")));
        }
        self.streams.iter().filter(|((broker, _), _)| there(*broker)).find_map(|((broker, key), stream)| {
            stream.partition.as_ref()?;
            stream.groups.iter().find_map(|(group, state)| {
                let name = String::from_utf8_lossy(group);
                let key = String::from_utf8_lossy(key);
                if let Some((id, pending)) = state.pending.iter().next() {
                    let whose = String::from_utf8_lossy(&pending.consumer);
                    let text = format!("entry {id} of {key} is still pending in group {name} under {whose}");
                    return Some((*broker, text));
                }
                let next = stream.entries.range(state.last..).find(|(id, _)| **id > state.last)?;
                Some((*broker, format!("entry {} of {key} is still undelivered in group {name}", next.0)))
            })
        })
    }

    pub(crate) fn see(&mut self, seen: &Seen) {
        self.hands.see(seen);
        self.owners.see(seen);
        self.queues.see(seen);
        self.ears.see(seen);
        match (seen.host, &seen.what) {
            (Host::World, What::Phase(phase)) => self.phase = *phase,
            (Host::Service(service), what) => self.see_service(service, seen.at, what),
            (Host::Broker(broker), what) => self.see_broker(broker, seen.at, what),
            (Host::World, _) => {}
        }
    }

    /// Whether a broker is executing a command from an operator.
    pub(crate) fn runs_for_operator(&self, broker: u32) -> bool {
        self.hands.running_for(broker).is_some_and(|line| self.operated.contains(&line))
    }

    fn see_service(&mut self, service: u32, at: u64, what: &What) {
        match what {
            What::Dialled { line, .. } if self.operators.contains(&service) => drop(self.operated.insert(*line)),
            What::Submitted { item, accepted: Ok(()) } => {
                let life = self.service(service).and_then(|state| state.life).unwrap_or(0);
                if let Some(state) = self.items.get_mut(item.0 as usize) {
                    state.accepted = Some((at, life));
                }
            }
            What::Done { item, result } => {
                if let Some(state) = self.items.get_mut(item.0 as usize) {
                    state.done.get_or_insert((at, result.clone()));
                }
            }
            _ => {}
        }
        let Some(state) = self.services.get_mut(service as usize) else { return };
        match what {
            What::Born(life) => *state = ServiceState { life: Some(*life), ..ServiceState::default() },
            What::Died(_) | What::Stopped => {
                state.life = None;
                state.paused = false;
                state.fleet.clear();
                if matches!(what, What::Died(_)) {
                    self.orphan(service);
                }
            }
            What::Stopping { .. } => state.stopping = true,
            What::Paused => state.paused = true,
            What::Resumed => state.paused = false,
            What::Fleet { id, address, change } => state.fleet_changed(*id, address, change, self.recovering.len()),
            _ => {}
        }
    }

    fn service(&self, service: u32) -> Option<&ServiceState> {
        self.services.get(service as usize)
    }

    /// Marks the unresolved sends of a killed process, which will never get a result.
    fn orphan(&mut self, service: u32) {
        let lost =
            |state: &&mut ItemState| state.service == service && state.accepted.is_some() && state.done.is_none();
        self.items.iter_mut().filter(lost).for_each(|state| state.orphaned = true);
    }

    fn see_broker(&mut self, broker: u32, at: u64, what: &What) {
        match what {
            What::Forgot(_) => {
                if let Some(recovering) = self.recovering.get_mut(broker as usize) {
                    *recovering = true;
                }
            }
            What::Down => drop(self.downs.insert((broker, at))),
            What::Up(_) => {
                self.started.insert(broker, at);
                if let Some(recovering) = self.recovering.get_mut(broker as usize) {
                    *recovering = false;
                }
            }
            What::Changed(change) => self.change(broker, at, change),
            _ => {}
        }
    }

    fn change(&mut self, broker: u32, at: u64, change: &Change) {
        let recovering = self.recovering.get(broker as usize).copied().unwrap_or(false);
        // A move is not a new write: the message was counted when it was scheduled, or on the broker that is being
        // drained.
        let moves = self.hands.running(broker) == Some(Word::Script(Script::Move)) || self.runs_for_operator(broker);
        match change {
            Change::Added { key, id, fields } => {
                let item = world::item_in(fields);
                let stream = self.stream(broker, key);
                let origin = field(fields, b"origin").and_then(|id| StreamId::parse(id));
                let attempt = number(fields, b"attempt").unwrap_or(1);
                stream.entries.insert(*id, EntryState { item, at, origin, attempt });
                let dead = stream.partition.is_none() && channel_of(key).is_none();
                let again = stream.retries_of.is_some();
                if let Some(state) = item.and_then(|item| self.items.get_mut(item.0 as usize))
                    && !recovering
                {
                    if dead {
                        state.dead += 1;
                    } else if !again && !moves {
                        state.stores.push((broker, *id, at));
                    }
                }
            }
            Change::Removed { key, id, why } => {
                let stream = self.stream(broker, key);
                stream.entries.remove(id);
                if *why == Why::Trimmed || *why == Why::Deleted {
                    for group in stream.groups.values_mut() {
                        if let Some(pending) = group.pending.get_mut(id) {
                            pending.bodyless = true;
                        }
                    }
                }
            }
            Change::Pending { key, group, id, consumer, deliveries, .. } => {
                let stream = self.stream(broker, key);
                let bodyless = !stream.entries.contains_key(id);
                let state = stream
                    .groups
                    .entry(group.clone())
                    .or_insert_with(|| GroupState { last: StreamId::MIN, pending: BTreeMap::new() });
                state.last = state.last.max(*id);
                let pending = PendingState { consumer: consumer.clone(), deliveries: *deliveries, since: at, bodyless };
                state.pending.insert(*id, pending);
            }
            Change::Acked { key, group, id, .. } => {
                let stream = self.stream(broker, key);
                if let Some(state) = stream.groups.get_mut(group) {
                    state.pending.remove(id);
                }
                let item = stream.entries.get(id).and_then(|entry| entry.item);
                if let Some(state) = item.and_then(|item| self.items.get_mut(item.0 as usize)) {
                    *state.acks.entry(group.clone()).or_default() += 1;
                }
            }
            Change::Dropped { key, group, id, .. } => {
                if let Some(state) = self.stream(broker, key).groups.get_mut(group) {
                    state.pending.remove(id);
                }
            }
            Change::Group { key, group, at: Some(last) } => {
                let stream = self.stream(broker, key);
                let state = stream
                    .groups
                    .entry(group.clone())
                    .or_insert_with(|| GroupState { last: *last, pending: BTreeMap::new() });
                state.last = *last;
            }
            Change::Group { key, group, at: None } => {
                self.stream(broker, key).groups.remove(group);
            }
            Change::ConsumerGone { key, group, consumer, .. } => {
                if let Some(state) = self.stream(broker, key).groups.get_mut(group) {
                    state.pending.retain(|_, pending| pending.consumer != *consumer);
                }
            }
            Change::Field { key, field, value } if is_bucket(key) => {
                let bucket = self.waiting.entry((broker, key.clone())).or_default();
                match value.as_ref().and_then(msgpack::texts) {
                    Some(fields) => {
                        let item = world::item_in(&fields);
                        if let Some(state) = item.and_then(|item| self.items.get_mut(item.0 as usize))
                            && is_scheduled(key)
                            && !recovering
                            && !moves
                        {
                            state.stores.push((broker, StreamId::MIN, at));
                        }
                        bucket.insert(field.clone(), WaitingState { item, fields });
                    }
                    None => drop(bucket.remove(field)),
                }
            }
            Change::HashGone { key } if is_bucket(key) => {
                for waiting in self.waiting.remove(&(broker, key.clone())).into_iter().flat_map(BTreeMap::into_values) {
                    if let Some(state) = waiting.item.and_then(|item| self.items.get_mut(item.0 as usize)) {
                        state.forgotten = true;
                    }
                }
            }
            Change::Field { .. } | Change::HashGone { .. } => {}
            Change::Queue { .. } => {
                let stored = self.queues.stored().filter(|_| !recovering && !moves);
                if let Some(state) = stored.and_then(|item| self.items.get_mut(item.0 as usize)) {
                    state.stores.push((broker, StreamId::MIN, at));
                }
            }
            Change::StreamGone { key } => {
                if let Some(stream) = self.streams.remove(&(broker, key.clone())) {
                    for item in stream.entries.values().filter_map(|entry| entry.item) {
                        if let Some(state) = self.items.get_mut(item.0 as usize) {
                            state.forgotten = true;
                        }
                    }
                }
            }
        }
    }

    fn stream(&mut self, broker: u32, key: &Bytes) -> &mut StreamState {
        self.streams.entry((broker, key.clone())).or_insert_with(|| {
            let name = std::str::from_utf8(key).unwrap_or_default();
            let partition = flota_core::key::parse_partition(name);
            let retries = flota_core::key::parse_retry_stream(name);
            let of = partition.or(retries.map(|(topic, number, _)| (topic, number)));
            StreamState {
                partition: of.map(|(topic, number)| (topic.to_string(), number)),
                retries_of: retries.map(|(.., group)| group.to_string()),
                ..StreamState::default()
            }
        })
    }
}

/// The value of a field of an entry.
pub(super) fn field<'a>(fields: &'a [Bytes], name: &[u8]) -> Option<&'a Bytes> {
    fields.as_chunks::<2>().0.iter().find(|pair| pair.first().is_some_and(|key| key.as_ref() == name))?.get(1)
}

/// Like [`field`], but parses the value as a number.
pub(super) fn number(fields: &[Bytes], name: &[u8]) -> Option<u32> {
    std::str::from_utf8(field(fields, name)?).ok()?.parse().ok()
}

/// Whether a hash holds scheduled messages.
pub(super) fn is_scheduled(key: &Bytes) -> bool {
    is_bucket(key) && key.starts_with(b"streaming:mq:delay:")
}

/// Whether a hash holds waiting retries or scheduled messages.
pub(super) fn is_bucket(key: &Bytes) -> bool {
    let kinds: [&[u8]; 2] = [b"streaming:mq:retry:", b"streaming:mq:delay:"];
    key.ends_with(b":body") && kinds.iter().any(|kind| key.starts_with(kind))
}

impl ServiceState {
    fn fleet_changed(
        &mut self,
        id: BrokerId,
        address: &flota_core::config::Endpoint,
        change: &BrokerChange,
        brokers: usize,
    ) {
        let broker = world::broker_at(address, brokers);
        let member = self.fleet.entry(id).or_insert(Member { broker, ready: false, leaving: false, full: false });
        member.broker = broker;
        match change {
            BrokerChange::Announced => member.leaving = false,
            BrokerChange::Ready => (member.ready, member.full) = (true, false),
            BrokerChange::Unready(Unready { reason: UnreadyReason::Oom | UnreadyReason::Draining, .. }) => {
                member.full = true;
            }
            BrokerChange::Unready(_) => member.ready = false,
            BrokerChange::Withdrawn | BrokerChange::Expired { .. } => member.leaving = true,
            BrokerChange::Restarted => {}
            BrokerChange::Forgotten => {
                self.fleet.remove(&id);
            }
        }
    }
}
