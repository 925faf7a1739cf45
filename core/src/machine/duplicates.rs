//! Handles brokers that report the same store id: a cloned disk, or an old primary whose successor does not name it.
//!
//! One of them is *in use* and receives sends; the others are on *standby*. All of them are read, as separate stores,
//! because processes cannot agree on the one in use without a coordinator, and an old primary may hold messages that
//! were never replicated.
//!
//! Equal ids alone do not prove a clone. The store may have moved while the old connection hangs, and without `INFO`
//! one server may be known by two addresses. So each broker that becomes ready is compared with the others by a round
//! trip.
//!
//! A broker that appears later goes on standby. Of two that are found within `COLD_START`, the one with the longer
//! uptime is used. On a tie or without `INFO` it is the lower address, unless the client has already sent. The standby
//! takes over at once if the broker in use leaves or drains (`duplicate_store_takeover`), or becomes a replica
//! (`duplicate_store_resolved`). It also takes over, and stays in use, after an outage of `Timing::rehome_after`. A new
//! store id ends the standby too (`duplicate_store_resolved`). Under `Placement::Strict`, a keyed message goes to its
//! fixed address regardless.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::command::Command;
use crate::config::Endpoint;
use crate::diagnostic::{Diagnostic, command};
use crate::effect::{Cx, DuplicateTag, Effect, Finding, Route, Timer};
use crate::id::{BrokerId, Table};
use crate::key;
use crate::reply::Reply;
use crate::session::{Identity, Probe};
use crate::time::Mono;
use crate::timers::TimerSlot;

/// Brokers that first become ready this close together were both running when this process found them.
const COLD_START: Duration = Duration::from_secs(3);
/// How often a store with a standby is checked for a takeover or a new store id.
const CHECK: Duration = Duration::from_secs(1);

/// All brokers that have been ready, grouped by store id.
#[derive(Debug)]
pub(crate) struct Duplicates {
    stores: BTreeMap<Arc<str>, Store>,
    store_ids: Table<BrokerId, Arc<str>>,
    process: Arc<str>,
    comparisons: u32,
    timer: Option<TimerSlot>,
}

/// The brokers with one store id. The first is in use.
#[derive(Debug)]
struct Store(Vec<Member>);

#[derive(Debug)]
struct Member {
    broker: BrokerId,
    identity: Identity,
    /// When the server process started, in seconds; none without `INFO`.
    started_s: Option<i64>,
    first_ready: Mono,
    down_since: Option<Mono>,
    /// Departed or draining.
    retiring: bool,
    standby: bool,
    /// The serial of its latest comparison; none if a comparison is due.
    comparison: Option<u32>,
    reported: bool,
}

impl Duplicates {
    pub(crate) fn new(process: Arc<str>) -> Self {
        Self { stores: BTreeMap::new(), store_ids: Table::default(), process, comparisons: 0, timer: None }
    }

    /// Records that a broker is ready. Marks `identity` as cloned if that is already known.
    pub(crate) fn on_ready(
        &mut self,
        broker: BrokerId,
        identity: &mut Identity,
        started_ms: i64,
        retiring: bool,
        cx: &mut Cx<'_>,
    ) {
        let store_id = identity.store_id().clone();
        if self.store_ids.get(broker) != Some(&store_id) {
            self.forget(broker, cx);
        }
        if store_id.is_empty() {
            return;
        }
        self.store_ids.insert(broker, store_id.clone());
        let store = self.stores.entry(store_id).or_insert_with(|| Store(Vec::with_capacity(1)));
        let started_s = (!identity.run_id().is_empty()).then_some(started_ms / 1_000);
        let has_others = store.0.len() > 1;
        if let Some(member) = store.member_mut(broker) {
            if has_others && member.identity.is_cloned() {
                identity.mark_cloned();
            }
            *member = Member {
                identity: identity.clone(),
                started_s,
                down_since: None,
                retiring,
                comparison: None,
                ..*member
            };
        } else {
            let member = Member {
                broker,
                identity: identity.clone(),
                started_s,
                first_ready: cx.now.mono,
                down_since: None,
                retiring,
                standby: false,
                comparison: None,
                reported: false,
            };
            store.add(member, cx);
        }
        self.update(broker, cx, |_| {});
        self.compare(broker, cx);
    }

    pub(crate) fn on_unready(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let now = cx.now.mono;
        self.update(broker, cx, |member| member.down_since = member.down_since.or(Some(now)));
    }

    /// Records whether a broker is departed or draining.
    pub(crate) fn set_retiring(&mut self, broker: BrokerId, retiring: bool, cx: &mut Cx<'_>) {
        self.update(broker, cx, |member| member.retiring = retiring);
    }

    pub(crate) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(store_id) = self.store_ids.remove(broker) else { return };
        let Some(store) = self.stores.get_mut(&store_id) else { return };
        let Some(removed) = store.0.extract_if(.., |member| member.broker == broker).next() else { return };
        if removed.standby {
            cx.effect(Effect::Duplicate(broker, Finding::Standby(false)));
        }
        if let [last] = store.0.as_mut_slice()
            && core::mem::take(&mut last.reported)
        {
            let message = format!("{} no longer shares this broker's store id", removed.identity.endpoint());
            cx.report(
                Diagnostic::info("duplicate_store_resolved", message).with_broker(last.identity.endpoint().clone()),
            );
        }
        store.elect(cx);
        if store.0.is_empty() {
            self.stores.remove(&store_id);
        }
    }

    pub(crate) fn on_answer(&mut self, broker: BrokerId, tag: DuplicateTag, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(store_id) = self.store_ids.get(broker) else { return };
        let Some(store) = self.stores.get_mut(store_id) else { return };
        let is_error = matches!(reply, Reply::Error(_));
        let (DuplicateTag::ProbeWritten(serial) | DuplicateTag::Compared(serial)) = tag else {
            // An operator has deleted or replaced the id. The next handshake establishes the new one.
            if !is_error && reply.view().as_str() != Some(store_id) {
                cx.effect(Effect::Restarted(broker));
            }
            return;
        };
        let Some(member) = store.0.iter_mut().find(|member| member.comparison == Some(serial) && member.is_ready())
        else {
            return;
        };
        let compared = member.broker;
        match (tag, reply) {
            _ if is_error => member.comparison = None,
            (DuplicateTag::ProbeWritten(_), _) => {
                store.ask_others(broker, &Probe::new(&self.process, serial).find(), serial, cx)
            }
            (_, Reply::Int(1)) => cx.effect(Effect::Duplicate(broker, Finding::SameServer(compared))),
            _ => store.confirm([broker, compared], cx),
        }
    }

    pub(crate) fn on_timer(&mut self, cx: &mut Cx<'_>) {
        if let Some(slot) = self.timer.take() {
            cx.timers.remove(slot);
        }
        let members = self.stores.values().filter(|store| store.has_standby()).flat_map(Store::ready);
        let members: Vec<_> = members.map(|member| (member.broker, member.identity.is_cloned())).collect();
        for (broker, is_cloned) in members {
            if is_cloned {
                send(broker, Command::ReadStore, DuplicateTag::StoreId, cx);
            }
            self.update(broker, cx, |_| {});
            self.compare(broker, cx);
        }
    }

    /// The address of the ready broker that has taken over this one's store. A clone is no successor, because it may
    /// lack messages that this broker can still deliver.
    pub(crate) fn successor(&self, broker: BrokerId) -> Option<&Endpoint> {
        let current = self.stores.get(self.store_ids.get(broker)?)?.0.first()?;
        let has_taken_over = current.broker != broker && current.is_ready() && !current.identity.is_cloned();
        has_taken_over.then(|| current.identity.endpoint())
    }

    /// Whether two brokers with this one's store id may yet turn out to be one server.
    #[cfg(feature = "std")]
    pub(crate) fn is_undecided(&self, broker: BrokerId) -> bool {
        let store = self.store_ids.get(broker).and_then(|id| self.stores.get(id));
        store.into_iter().flat_map(Store::ready).any(|member| member.standby && !member.identity.is_cloned())
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn owns_timer(&self, slot: TimerSlot) -> bool {
        self.timer == Some(slot)
    }

    /// Changes a member and applies the consequences for its store.
    fn update(&mut self, broker: BrokerId, cx: &mut Cx<'_>, change: impl FnOnce(&mut Member)) {
        let Some(store) = self.store_ids.get(broker).and_then(|id| self.stores.get_mut(id)) else { return };
        if let Some(member) = store.member_mut(broker) {
            change(member);
        }
        store.elect(cx);
        if store.has_standby() && self.timer.is_none() {
            let slot = cx.timers.register(Timer::Duplicates);
            cx.timers.arm(slot, cx.now.mono + CHECK);
            self.timer = Some(slot);
        }
    }

    /// Starts a comparison if one is due. A lost reply needs no retry: that broker is compared when it is ready again.
    fn compare(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(store) = self.store_ids.get(broker).and_then(|id| self.stores.get_mut(id)) else { return };
        let Some(member) = store.member_mut(broker).filter(|member| member.comparison.is_none()) else { return };
        self.comparisons = self.comparisons.wrapping_add(1);
        let serial = *member.comparison.insert(self.comparisons);
        if store.ready().all(|member| !member.identity.run_id().is_empty()) {
            // The run ids differ, or the fleet would have merged the brokers. A reply proves that both are alive.
            store.ask_others(broker, &Command::Ping, serial, cx);
        } else if store.ready().count() > 1 {
            send(broker, Probe::new(&self.process, serial).write(), DuplicateTag::ProbeWritten(serial), cx);
        }
    }
}

impl Store {
    /// Adds a broker. At a cold start the longer-running server is preferred: a clone or a restarted primary started
    /// later, so a new process usually agrees with the running ones.
    fn add(&mut self, new: Member, cx: &Cx<'_>) {
        let has_sent = cx.stats.stored > 0 || cx.stats.calls > 0;
        let is_preferred = self.0.first().is_some_and(|current| {
            let wins_tie = !has_sent && new.identity.endpoint() < current.identity.endpoint();
            let is_older =
                if new.started_s == current.started_s { wins_tie } else { new.started_s < current.started_s };
            is_older && cx.now.mono.since(current.first_ready) < COLD_START
        });
        self.0.insert(if is_preferred { 0 } else { self.0.len() }, new);
    }

    /// Replaces the broker in use if necessary, and puts all others on standby.
    fn elect(&mut self, cx: &mut Cx<'_>) {
        let Some(current) = self.0.first() else { return };
        let takes_over = |next: &Member| {
            // A store that has moved is used at once, but a short outage must not divert sends to a known clone.
            let wait = if next.identity.is_cloned() { cx.config.timing.rehome_after } else { Duration::ZERO };
            let is_lost = current.down_since.is_some_and(|since| cx.now.mono.since(since) >= wait);
            next.is_ready() && !next.retiring && (current.retiring || is_lost)
        };
        if let Some((at, next)) = self.0.iter().enumerate().find(|(_, next)| takes_over(next)) {
            if next.identity.is_cloned() {
                let message =
                    format!("takes over sends from {}, which has the same store id", current.identity.endpoint());
                cx.report(
                    Diagnostic::warning("duplicate_store_takeover", message)
                        .with_broker(next.identity.endpoint().clone()),
                );
            }
            self.0.swap(0, at);
        }
        for (at, member) in self.0.iter_mut().enumerate().rev().filter(|(_, member)| member.is_ready()) {
            if core::mem::replace(&mut member.standby, at > 0) != member.standby {
                cx.effect(Effect::Duplicate(member.broker, Finding::Standby(member.standby)));
            }
        }
    }

    /// Records and reports that two brokers are distinct live servers.
    fn confirm(&mut self, pair: [BrokerId; 2], cx: &mut Cx<'_>) {
        for member in self.0.iter_mut().filter(|member| pair.contains(&member.broker) && !member.identity.is_cloned()) {
            member.identity.mark_cloned();
            cx.effect(Effect::Duplicate(member.broker, Finding::Cloned));
        }
        let Some((current, others)) = self.0.split_first_mut() else { return };
        for other in others.iter_mut().filter(|other| pair.contains(&other.broker)) {
            if current.reported && other.reported {
                continue;
            }
            (current.reported, other.reported) = (true, true);
            let (used, unused) = (current.identity.endpoint(), other.identity.endpoint());
            let message = format!(
                "{unused} and {used} are different servers with the same store id (a cloned disk, or an old primary after \
                 a failover); sends go only to {used}, and both are read, so copied messages may be handled twice"
            );
            let remedy = format!(
                "after a failover, wait until Sentinel has demoted the old primary; otherwise, to use both, run `DEL {}` on \
                 {unused}, or to retire it, run {} and then stop it",
                key::STORE,
                command("drain", &[&format!("{unused}")])
            );
            cx.report(Diagnostic::warning("duplicate_store", message).with_broker(unused.clone()).with_remedy(remedy));
        }
    }

    fn ask_others(&self, broker: BrokerId, command: &Command, serial: u32, cx: &mut Cx<'_>) {
        for other in self.ready().filter(|other| other.broker != broker) {
            send(other.broker, command.clone(), DuplicateTag::Compared(serial), cx);
        }
    }

    fn has_standby(&self) -> bool {
        self.ready().any(|member| member.standby)
    }

    fn ready(&self) -> impl Iterator<Item = &Member> {
        self.0.iter().filter(|member| member.is_ready())
    }

    fn member_mut(&mut self, broker: BrokerId) -> Option<&mut Member> {
        self.0.iter_mut().find(|member| member.broker == broker)
    }
}

impl Member {
    fn is_ready(&self) -> bool {
        self.down_since.is_none()
    }
}

fn send(broker: BrokerId, command: Command, tag: DuplicateTag, cx: &mut Cx<'_>) {
    cx.effect(Effect::Command { broker, command, route: Route::Duplicate(tag) });
}
