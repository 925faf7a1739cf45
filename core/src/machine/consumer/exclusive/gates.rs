//! Drives the [gates](super::gate) of an ordered subscription, and reports when the order of its keys is at risk.
//!
//! A partition's owner polls the older stores. It records an opening in the lease state, so that later owners do not wait again.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::gate::{Gate, Limits, PATIENCE, State};
use crate::config::{Endpoint, Placement};
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, TopicTag};
use crate::key;
use crate::machine::consumer::reader::Reader;
use crate::machine::consumer::{Consumer, Deliveries, Task};
use crate::mutant::Mutant;
use crate::op::Order;
use crate::reply::Reply;
use crate::script::Lua;
use crate::session::{Birth, WarningLimit, millis};
use crate::time::Mono;
use crate::topic::progress::Progress;

/// The interval between polls while a partition is closed.
const POLL: Duration = Duration::from_millis(500);
/// A longer wait for a backlog is explained.
const NOTABLE: Duration = Duration::from_secs(5);

/// What the gates of one subscription share.
#[derive(Debug, Default)]
pub(in crate::machine::consumer) struct Gates {
    /// `None` unless a partition may be closed.
    next_poll: Option<Mono>,
    /// A reply has arrived since the last review.
    has_news: bool,
    /// The partitions that are not recorded as open, each with its reader. Only they need the older stores.
    unopened: BTreeSet<(u32, u32)>,
    /// When the outstanding request to each reader's store was sent.
    asked: BTreeMap<u32, Mono>,
    /// The readers that had messages in flight when their broker became unavailable.
    stranded: BTreeSet<u32>,
    /// When a partition was last opened, or a hold released.
    resumed_at: Option<Mono>,
    join_notices: WarningLimit<60>,
    hold_notices: WarningLimit<60>,
    warnings: WarningLimit<10>,
}

impl Gates {
    /// Any outstanding request to the reader's store is lost.
    pub(in crate::machine::consumer) fn on_broker_ready(&mut self, at: u32) {
        self.asked.remove(&at);
        self.stranded.remove(&at);
    }

    pub(in crate::machine::consumer) fn on_orphan(&mut self, at: u32) {
        self.asked.remove(&at);
    }
}

impl Reader {
    fn birth(&self, now: Mono) -> Birth {
        Birth::of(self.session.identity().store_id(), self.session.clock_offset_ms(), millis(now))
    }

    fn gates(&self) -> impl Iterator<Item = (u32, &Gate)> {
        let partitions = self.leases.iter().flat_map(|leases| &leases.partitions);
        partitions.filter(|(_, held)| !held.draining).filter_map(|(number, held)| Some((*number, held.gate.as_ref()?)))
    }

    fn gates_mut(&mut self) -> impl Iterator<Item = (u32, &mut Gate)> {
        let partitions = self.leases.iter_mut().flat_map(|leases| &mut leases.partitions);
        partitions.filter(|(_, held)| !held.draining).filter_map(|(number, held)| Some((*number, held.gate.as_mut()?)))
    }
}

#[cfg(feature = "std")]
impl crate::machine::consumer::Consumers {
    /// When an ordered group last waited for a join or a drain: `now` if it still waits.
    pub(crate) fn last_order_wait(&self, now: Mono) -> Option<Mono> {
        let waits = |reader: &Reader| {
            reader.is_live() && (reader.gates().next().is_some() || reader.leases.as_ref().is_some_and(|of| of.is_held))
        };
        let last = |of: &Consumer| if of.readers.iter().any(waits) { Some(now) } else { of.gates.resumed_at };
        self.subs.iter().filter_map(|(_, consumer)| last(consumer)).max()
    }
}

impl Consumer {
    /// The gate of a partition that this member has acquired, if keys may have moved to its store.
    pub(super) fn new_gate(&mut self, at: u32, partition: u32, cx: &Cx<'_>) -> Option<Gate> {
        let is_ordered = self.spec.order != Order::None && !key::is_adopted(self.spec.topic.name());
        if !is_ordered || self.readers.get(at)?.birth(cx.now.mono) == Birth::UNKNOWN || cx.mutant(Mutant::GateSkipped) {
            return None;
        }
        self.gates.unopened.remove(&(at, partition));
        self.gates.next_poll = Some(cx.now.mono);
        Some(Gate::new(cx.now.mono))
    }

    /// Opens the partitions that may be read now, and polls for the others. An older broker may be one that
    /// `is_connecting`, or one that the client will hear of before `discovered_at`.
    pub(in crate::machine::consumer) fn drive_gates(
        &mut self,
        is_connecting: bool,
        discovered_at: Mono,
        deliveries: &mut Deliveries,
        cx: &mut Cx<'_>,
    ) {
        let (now, Some(next_poll)) = (cx.now.mono, self.gates.next_poll) else { return };
        if !core::mem::take(&mut self.gates.has_news) && now < next_poll {
            return;
        }
        let knows_fleet = (!is_connecting && now >= discovered_at) || cx.mutant(Mutant::GateTrustsFirstBroker);
        let stores = self.stores(now);
        for at in self.readers.indices() {
            let opened = self.review_gates(at, &stores, knows_fleet, cx);
            if !opened.is_empty() {
                self.gates.resumed_at = Some(now);
                self.send_gate(at, opened.iter().map(|partition| format!("+{partition}")).collect(), cx);
                self.open_partitions(at, &opened);
                self.drive_lease(at, deliveries, cx);
            }
        }
        if self.readers.iter().all(|reader| reader.gates().next().is_none()) {
            self.gates.next_poll = None;
            self.gates.unopened.clear();
        } else if now >= next_poll {
            self.poll_gates(cx);
            let next_poll = if now < discovered_at { discovered_at.min(now + POLL) } else { now + POLL };
            self.gates.next_poll = Some(next_poll);
            self.plan(next_poll, Task::Flush, cx);
        }
    }

    /// The id, address and birth of each store in the fleet.
    fn stores(&self, now: Mono) -> Vec<(String, Endpoint, Birth)> {
        let attached = self.readers.iter().filter(|reader| !reader.is_detached());
        attached
            .map(|of| (of.session.identity().copy_id().into(), of.session.endpoint().clone(), of.birth(now)))
            .collect()
    }

    /// Returns the reader's partitions that may open.
    fn review_gates(
        &mut self,
        at: u32,
        stores: &[(String, Endpoint, Birth)],
        knows_fleet: bool,
        cx: &mut Cx<'_>,
    ) -> Vec<u32> {
        let (now, limits, mut opened) = (cx.now.mono, self.gate_limits(cx), Vec::new());
        let Some(reader) = self.readers.get_mut(at).filter(|reader| reader.is_live()) else { return opened };
        let (birth, own) = (reader.birth(now), reader.session.endpoint().clone());
        let oldest = stores.iter().map(|(.., birth)| *birth).min().unwrap_or(birth);
        let cutoff_ms = if cx.mutant(Mutant::GateOpensEarly) { i64::MIN } else { birth.cutoff_ms(oldest) };
        let older = stores.iter().filter(|(.., other)| birth.is_after(*other));
        let older: Vec<(&str, &Endpoint)> = older.map(|(store, address, _)| (store.as_str(), address)).collect();
        let (topic, group) = (self.spec.topic.name(), &self.spec.group);
        for (partition, gate) in reader.gates_mut() {
            gate.set_older(&older, cutoff_ms, now);
            if self.paused {
                gate.excuse(now);
            }
            match gate.state(now, limits) {
                State::Open => opened.extend(knows_fleet.then_some(partition)),
                State::Closed(address, waited) if waited >= NOTABLE && self.gates.join_notices.admit(now) => {
                    let message = format!("group {group} of {topic} first handles the older messages on {address}");
                    cx.report(Diagnostic::info("order_waits", message).with_broker(own.clone()));
                }
                State::Closed(..) => {}
                State::Overdue(address, cause) => {
                    opened.push(partition);
                    if self.gates.warnings.admit(now) && !cx.mutant(Mutant::GateOpensSilently) {
                        let message = format!(
                            "group {group} of {topic} reads this broker before the older messages on {address}, which {cause}"
                        );
                        cx.report(Diagnostic::order_at_risk(message).with_broker(own.clone()));
                    }
                }
            }
        }
        opened
    }

    /// With tenants, the backlog of one that is throttled could keep the others waiting for hours.
    fn gate_limits(&self, cx: &Cx<'_>) -> Limits {
        if cx.mutant(Mutant::GateNeverOpens) {
            return Limits { without_progress: Duration::MAX, total: Duration::MAX };
        }
        let total = if self.tenancy.is_some() { PATIENCE } else { Duration::MAX };
        Limits { without_progress: PATIENCE.max(self.spec.handler_timeout), total }
    }

    fn open_partitions(&mut self, at: u32, partitions: &[u32]) {
        let Some(leases) = self.readers.get_mut(at).and_then(|reader| reader.leases.as_mut()) else { return };
        for partition in partitions {
            leases.partitions.get_mut(partition).into_iter().for_each(|held| held.gate = None);
        }
        leases.wake_lease();
    }

    /// Asks each store whether its closed partitions were opened earlier, and else asks the older stores for their progress.
    /// If one of those is unavailable, the others may have the receipt of its drain.
    fn poll_gates(&mut self, cx: &mut Cx<'_>) {
        let is_live =
            |store: &str| self.readers.iter().any(|of| of.is_live() && of.session.identity().copy_id() == store);
        let awaited: BTreeSet<&str> =
            self.readers.iter().flat_map(Reader::gates).flat_map(|(_, gate)| gate.awaited()).collect();
        let absent: Vec<String> =
            awaited.into_iter().filter(|store| !is_live(store)).map(|store| format!("?{store}")).collect();
        for at in self.readers.indices() {
            let Some(reader) = self.readers.get(at).filter(|reader| reader.is_live()) else { continue };
            let is_unopened = |of: u32, partition: u32| self.gates.unopened.contains(&(of, partition));
            let unknown = reader.gates().filter(|(partition, _)| !is_unopened(at, *partition));
            self.send_gate(
                at,
                unknown.map(|(partition, _)| format!("{partition}")).chain(absent.clone()).collect(),
                cx,
            );
            let store = reader.session.identity().copy_id();
            let gates = self.readers.indexed().flat_map(|(reader, of)| reader.gates().map(move |gate| (of, gate)));
            let awaited = gates.filter(|(of, (partition, gate))| is_unopened(*of, *partition) && gate.awaits(store));
            let awaited: BTreeSet<u32> = awaited.map(|(_, (partition, _))| partition).collect();
            if !awaited.is_empty() && !self.gates.asked.contains_key(&at) {
                self.gates.asked.insert(at, cx.now.mono);
                let ask = Progress::ask(self.spec.topic.name(), &self.spec.group, awaited.into_iter());
                self.command(at, ask, TopicTag::Progress, cx);
            }
        }
    }

    fn send_gate(&self, at: u32, words: Vec<String>, cx: &mut Cx<'_>) {
        if !words.is_empty() {
            let lease = key::lease(self.spec.topic.name(), &self.spec.group);
            self.command(
                at,
                Lua::Gate.call(&[lease, key::ROSTER.into()], words.into_iter().map(Bytes::from)),
                TopicTag::Gate,
                cx,
            );
        }
    }

    /// Handles the reply `{question, 1 for yes, …}`. The next poll repeats a refused request.
    pub(in crate::machine::consumer) fn on_gate(&mut self, at: u32, reply: &Reply, now: Mono) {
        for (question, answer) in reply.view().pairs().into_iter().flatten() {
            let (question, is_yes) = (question.as_str().unwrap_or_default(), answer.as_int() == Some(1));
            match (question.strip_prefix('?'), question.parse()) {
                (Some(store), _) if is_yes => {
                    self.readers.iter_mut().flat_map(Reader::gates_mut).for_each(|(_, gate)| gate.on_drained(store));
                    self.gates.has_news = true;
                }
                (_, Ok(partition)) if is_yes => self.open_partitions(at, &[partition]),
                (_, Ok(partition)) if self.gates.unopened.insert((at, partition)) => self.gates.next_poll = Some(now),
                _ => {}
            }
        }
    }

    pub(in crate::machine::consumer) fn on_progress(&mut self, at: u32, reply: &Reply) {
        let (Some(asked), Some(reader)) = (self.gates.asked.remove(&at), self.readers.get(at)) else { return };
        let store = String::from(reader.session.identity().copy_id());
        let oldest: BTreeMap<_, _> =
            Progress::parse(reply).into_iter().flatten().map(|of| (of.partition, of.oldest)).collect();
        for (partition, gate) in self.readers.iter_mut().flat_map(Reader::gates_mut) {
            oldest.get(&partition).into_iter().for_each(|oldest| gate.on_progress(&store, asked, *oldest));
        }
        self.gates.has_news = true;
    }

    /// Whether a closed partition needs the progress of this reader's store.
    pub(in crate::machine::consumer) fn is_awaited(&self, reader: &Reader) -> bool {
        let mut gates = self.readers.iter().flat_map(Reader::gates);
        self.gates.next_poll.is_some()
            && reader.is_live()
            && gates.any(|(_, gate)| gate.awaits(reader.session.identity().copy_id()))
    }

    // ---- other risks ----

    /// Handles the last element of a tick's full reply, which says whether a drain holds the group or has let its hold expire.
    pub(super) fn on_hold_note(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let full = reply.view().items().and_then(|mut parts| (parts.next()?.as_str()? == "full").then_some(parts));
        let (Some(mut parts), Some(reader)) = (full, self.readers.get_mut(at)) else { return };
        let note = parts.nth(9).and_then(|note| note.as_str()).unwrap_or_default();
        let (topic, group, now) = (self.spec.topic.name(), &self.spec.group, cx.now.mono);
        if reader.leases.as_mut().is_some_and(|of| core::mem::replace(&mut of.is_held, note == "held")) {
            self.gates.resumed_at = Some(now);
        }
        let diagnostic = match note {
            "held" if self.gates.hold_notices.admit(now) => Diagnostic::info(
                "order_waits",
                format!("a drain holds group {group} of {topic}, to move older messages first"),
            ),
            "lapsed" if self.gates.warnings.admit(now) => Diagnostic::order_at_risk(format!(
                "group {group} of {topic} continues, although an interrupted drain may have left older messages"
            )),
            _ => return,
        };
        cx.report(diagnostic.with_broker(reader.session.endpoint().clone()));
    }

    /// Must precede the reader's own handling of the outage.
    pub(in crate::machine::consumer) fn note_outage(&mut self, at: u32) {
        if self.spec.order != Order::None && self.readers.get(at).is_some_and(|reader| reader.held > 0) {
            self.gates.stranded.insert(at);
        }
    }

    /// Reports the brokers that have been unavailable for so long that producers send their keys elsewhere.
    pub(in crate::machine::consumer) fn report_outages(&mut self, cx: &mut Cx<'_>) {
        for at in self.gates.stranded.clone() {
            let Some(reader) = self.readers.get(at) else { continue };
            if cx.now.mono.since(reader.session.down_since()) < cx.config.timing.rehome_after {
                continue;
            }
            let mut live = self.readers.iter().filter(|other| other.is_live()).peekable();
            let may_move = live.peek().is_some() && !live.any(|other| other.shares_store(reader));
            if self.gates.stranded.remove(&at) && may_move && cx.config.placement != Placement::Strict {
                let (topic, group) = (self.spec.topic.name(), &self.spec.group);
                let message = format!(
                    "group {group} of {topic} has unfinished messages on this unavailable broker, whose keys may go to others"
                );
                cx.report(Diagnostic::order_at_risk(message).with_broker(reader.session.endpoint().clone()));
            }
        }
    }
}
