//! Exclusive partitions: drives a subscription's [`Lease`] on each store.
//!
//! The lease decides which partitions this member owns, and until when. This module sends its ticks, and [`partitions`]
//! applies its changes to reads, claims and settlements.
//!
//! Reads are not fenced on the server, because a read inside a script costs two to four times as much per entry.
//! Instead, a read never blocks for longer than the lease is valid, and a partition is handed over only when no
//! outstanding read names it. Only a read that the network delays for longer than the lease's lifetime can still take
//! entries afterwards. The new owner's next claim scan finds and claims them, late.

mod catch_up;
mod gate;
mod gates;
mod partitions;

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use core::time::Duration;

use self::catch_up::CatchUp;
use self::gate::Gate;
pub(super) use self::gates::Gates;
use super::reader::Reader;
use super::streams::{is_retry_stream, partition_of};
use super::{Consumer, Deliveries, Task};
use crate::command::Arg;
use crate::config::{LEAST_LEASE, LONGEST_LEASE};
use crate::effect::{Cx, TopicTag};
use crate::mutant::Mutant;
use crate::op::{Mode, Order};
use crate::output::{Event, Warning};
use crate::reply::Reply;
use crate::time::Mono;
use crate::topic::lease::{Contact, Fence, Lease, Scope, Terms, Token, Want};

/// How much an append-only file can lose in a crash, with the usual `appendfsync everysec`.
const AOF_LOSS_MS: u32 = 3_000;
/// How long a draining partition waits beyond the handler timeout, so that an overdue handler can be cancelled. After
/// that, the partition is given up even with messages in flight.
const DRAIN_MARGIN: Duration = Duration::from_secs(5);

/// A subscription's leases on one store.
#[derive(Debug)]
pub(super) struct Leases {
    lease: Lease,
    scope: Arc<Scope>,
    /// The server process, while it is reachable.
    contact: Option<Contact>,
    partitions: BTreeMap<u32, Partition>,
    catch_up: CatchUp,
    /// Ticks on the current connection that await a reply. The lease uses only the reply to the last one.
    unanswered: u32,
    /// When the lease must be polled next.
    next: Option<Mono>,
    /// An event may have affected the lease, so the next flush polls it.
    needs_poll: bool,
    /// An error reply has been reported. Later ones are not.
    warned: bool,
    /// A drain holds the group on this store.
    is_held: bool,
}

#[cfg(feature = "metrics")]
impl Leases {
    /// The number of partitions that this member owns.
    pub(super) fn held(&self) -> usize {
        self.partitions.len()
    }
}

/// A partition that this member owns.
#[derive(Debug)]
struct Partition {
    token: Token,
    /// The number of the last read sent before the partition's state changed. Takeover and release wait for that read.
    reads: u64,
    /// Whether the takeover of pending entries is complete, for the partition and for its retry stream.
    taken: [bool; 2],
    /// The partition is being handed over to another member.
    draining: bool,
    /// The server fenced a command for the partition. The next tick shows whether this member still owns it.
    disputed: bool,
    /// Present while older stores may have earlier messages of the partition's keys. The takeover waits for it.
    gate: Option<Gate>,
}

/// Whether this member owns a stream's partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ownership {
    /// The member handles the stream's messages.
    Owned,
    /// The partition is being handed over, so entries that still arrive are released.
    Draining,
    /// Another member owns the partition, or no member does.
    Foreign,
}

impl Leases {
    fn ownership(&self, stream: u16) -> Ownership {
        match self.partitions.get(&partition_of(stream)) {
            Some(partition) if partition.draining => Ownership::Draining,
            Some(_) => Ownership::Owned,
            None => Ownership::Foreign,
        }
    }

    /// Whether a stream's takeover is complete and its partition is not draining.
    fn reads(&self, stream: u16) -> bool {
        let partition = self.partitions.get(&partition_of(stream));
        partition.is_some_and(|partition| !partition.draining && partition.taken[usize::from(is_retry_stream(stream))])
    }

    fn wake_lease(&mut self) {
        self.needs_poll = true;
    }
}

impl Reader {
    /// The ownership of a stream. In competing mode, every stream counts as owned.
    pub(super) fn ownership(&self, stream: u16) -> Ownership {
        match &self.leases {
            Some(leases) => leases.ownership(stream),
            None if self.exclusive => Ownership::Foreign,
            None => Ownership::Owned,
        }
    }

    /// Whether the reader may read new entries from a stream.
    pub(super) fn may_read(&self, stream: u16) -> bool {
        self.leases.as_ref().map_or(!self.exclusive, |leases| leases.reads(stream) && !self.is_held_back(stream))
    }

    /// The fence with which a handler can guard its writes.
    pub(super) fn fence(&self, stream: u16) -> Option<Fence> {
        let leases = self.leases.as_ref()?;
        let partition = partition_of(stream);
        let token = leases.partitions.get(&partition)?.token;
        Some(Fence { scope: leases.scope.clone(), partition, token })
    }

    /// The lease token that a script compares with the partition's owner. In competing mode it is empty, which skips
    /// the check.
    pub(super) fn token(&self, stream: u16) -> Arg {
        match &self.leases {
            // No token is 0, so a command for a partition that is not owned is fenced.
            Some(leases) => {
                let token = leases.partitions.get(&partition_of(stream)).map_or(0, |partition| partition.token.0);
                Arg::Int(i64::try_from(token).unwrap_or(i64::MAX))
            }
            None if self.exclusive => Arg::Int(0),
            None => "".into(),
        }
    }

    /// Makes the next flush poll the lease, after a reply, a verdict or the end of a read.
    pub(super) fn wake_lease(&mut self) {
        if let Some(leases) = &mut self.leases {
            leases.wake_lease();
        }
    }

    /// Asks the server for this member's share and partitions now.
    pub(super) fn tick_now(&mut self, now: Mono) {
        if let Some(leases) = &mut self.leases {
            leases.lease.on_fenced(now);
            leases.wake_lease();
        }
    }

    /// How much longer the lease is valid, if the member owns any partition.
    pub(super) fn lease_left(&self, now: Mono) -> Option<Duration> {
        let ends = self.leases.as_ref()?.lease.belief_ends()?;
        Some(ends.since(now))
    }

    /// Whether this reader still handles messages under a valid lease on the store that `new` replaced.
    ///
    /// A server that was flushed while no consumer ran gets a new store id after its next restart, but keeps the leases
    /// granted in between. The first tick of `new` would release them.
    fn delays_joining(&self, new: &Self, now: Mono) -> bool {
        self.held > 0
            && self.session.endpoint() == new.session.endpoint()
            && !self.shares_store(new)
            && self.lease_left(now).is_some_and(|left| !left.is_zero())
    }

    /// Whether partitions are exclusive and this reader owns none.
    pub(super) fn owns_nothing(&self) -> bool {
        self.leases.as_ref().map_or(self.exclusive, |leases| leases.partitions.is_empty())
    }

    /// The number of consumers in the group on this broker, as last seen.
    pub(super) fn members(&self) -> usize {
        self.leases.as_ref().map_or(self.crowd.size(), |leases| leases.lease.sharing().2 as usize)
    }

    /// Handles a command that the server refused because the token does not match the partition's owner.
    pub(super) fn on_fenced(&mut self, stream: u16, now: Mono) {
        let reads = self.fetch.last_read();
        let Some(leases) = &mut self.leases else { return };
        if let Some(partition) = leases.partitions.get_mut(&partition_of(stream)) {
            partition.disputed = true;
            partition.reads = reads;
            // If the server had only forgotten the lease, the refused entries are still pending and must be claimed
            // again.
            partition.taken = [false; 2];
            leases.lease.on_fenced(now);
            leases.wake_lease();
        }
    }

    /// Repeats the takeover of all retry streams, because the group was or will be recreated on them.
    pub(super) fn restart_retry_takeover(&mut self) {
        let reads = self.fetch.last_read();
        for partition in self.leases.iter_mut().flat_map(|leases| leases.partitions.values_mut()) {
            (partition.reads, partition.taken[1]) = (reads, false);
        }
        self.wake_lease();
    }

    /// Tells the lease that the server is reachable.
    fn connect_lease(&mut self, now: Mono) {
        let log_lost_ms = self.session.aof_enabled().then_some(AOF_LOSS_MS);
        let contact = Contact {
            run: self.session.identity().run_id().clone(),
            started_ms: self.session.started_ms(),
            log_lost_ms,
        };
        let Some(leases) = &mut self.leases else { return };
        if leases.contact.is_none() {
            leases.contact = Some(contact.clone());
            leases.lease.on_contact(now, contact);
            leases.wake_lease();
        }
    }

    /// Tells the lease that the server is unreachable. It stays valid until it expires.
    pub(super) fn disconnect_lease(&mut self, now: Mono) {
        let Some(leases) = &mut self.leases else { return };
        if leases.contact.take().is_some() {
            leases.lease.on_contact_lost(now);
            leases.wake_lease();
        }
    }

    /// Stops waiting for the replies to outstanding ticks.
    pub(super) fn forget_ticks(&mut self) {
        if let Some(leases) = &mut self.leases {
            leases.unanswered = 0;
        }
    }

    /// Removes the leases, to pass them to a reader that can reach the store.
    fn take_leases(&mut self, now: Mono) -> Option<Leases> {
        self.disconnect_lease(now);
        self.forget_ticks();
        self.leases.take()
    }
}

impl Consumer {
    /// Whether the subscription uses exclusive partitions.
    pub(super) fn is_exclusive(&self) -> bool {
        self.spec.mode == Mode::Partitioned
    }

    /// Lets a registered reader take part in sharing the store's partitions.
    ///
    /// Only one reader holds the leases of a store, or a server known at two addresses would be read twice by the same
    /// member. A second reader waits while the first one's broker is ready, and otherwise takes over its leases and
    /// pending entries. Confirmed clones count as separate stores.
    pub(super) fn join_sharing(&mut self, at: u32, cx: &mut Cx<'_>) {
        if !self.is_exclusive() {
            return;
        }
        let Some(reader) = self.readers.get(at) else { return };
        if reader.leases.is_none() {
            if self.stop.is_some() {
                // A stopping consumer would not leave again, and the other members would reserve an unread share for
                // it.
                return;
            }
            if self.readers.iter().any(|old| old.delays_joining(reader, cx.now.mono)) {
                return;
            }
            let before = self.readers.indices().find(|of| {
                let other = self.readers.get(*of).filter(|other| other.leases.is_some());
                *of != at && other.is_some_and(|other| other.shares_store(reader))
            });
            if before.and_then(|of| self.readers.get(of)).is_some_and(|other| other.session.is_ready()) {
                return;
            }
            let leases = before.and_then(|of| self.readers.get_mut(of)?.take_leases(cx.now.mono));
            let mut leases = leases.unwrap_or_else(|| self.new_lease(at, cx));
            if let Some(reader) = self.readers.get_mut(at) {
                for partition in leases.partitions.values_mut() {
                    // The last read at the old address may have orphaned entries.
                    (partition.reads, partition.taken) = (reader.fetch.last_read(), [false; 2]);
                }
                reader.leases = Some(leases);
            }
        }
        if let Some(reader) = self.readers.get_mut(at) {
            reader.connect_lease(cx.now.mono);
        }
    }

    fn new_lease(&self, at: u32, cx: &Cx<'_>) -> Leases {
        let store = self.readers.get(at).map(|reader| reader.session.identity().store_id().clone()).unwrap_or_default();
        let scope = Arc::new(Scope { store, topic: self.spec.topic.name().into(), group: self.spec.group.clone() });
        let timing = &cx.config.timing;
        let terms = Terms {
            scope: scope.clone(),
            member: self.name.clone(),
            partitions: self.count.used(),
            ttl: self.spec.lease_ttl.map_or(timing.lease_ttl, |ttl| ttl.clamp(LEAST_LEASE, LONGEST_LEASE)),
            drain: self.spec.handler_timeout.saturating_add(DRAIN_MARGIN),
            // Every read ends within the block time. A member whose reads stop ending gives up its partitions, because
            // its ticks would otherwise keep partitions that no consumer reads.
            deaf: timing.block.saturating_mul(3).saturating_add(timing.block_margin),
            // The connection has its own timeouts, and a second tick would only queue behind the first.
            patience: None,
            #[cfg(feature = "mutants")]
            mutant: cx.config.mutant,
        };
        Leases {
            lease: Lease::new(terms),
            scope,
            contact: None,
            partitions: BTreeMap::new(),
            catch_up: CatchUp::default(),
            unanswered: 0,
            next: None,
            needs_poll: true,
            warned: false,
            is_held: false,
        }
    }

    /// Polls each lease that was woken or whose time has come. The first two arguments are for the [gates](Self::drive_gates).
    pub(super) fn drive_leases(
        &mut self,
        is_connecting: bool,
        discovered_at: Mono,
        deliveries: &mut Deliveries,
        cx: &mut Cx<'_>,
    ) {
        if !self.is_exclusive() {
            return;
        }
        for at in self.readers.indices() {
            if self.stop.is_some() {
                // A stopping consumer does not register after a reconnect. It must still tick while its handlers run,
                // and then to leave.
                self.readers
                    .get_mut(at)
                    .filter(|reader| reader.session.is_ready())
                    .into_iter()
                    .for_each(|of| of.connect_lease(cx.now.mono));
            }
            if self.readers.get(at).is_some_and(|reader| reader.is_live() && reader.leases.is_none()) {
                self.join_sharing(at, cx);
            }
            let leases = self.readers.get_mut(at).and_then(|reader| reader.leases.as_mut());
            if leases.is_some_and(|leases| leases.needs_poll || leases.next.is_some_and(|next| next <= cx.now.mono)) {
                self.drive_lease(at, deliveries, cx);
            }
        }
        self.drive_gates(is_connecting, discovered_at, deliveries, cx);
    }

    /// Gives up expired leases. This runs before any reply or verdict is processed, because a process that was
    /// suspended receives its queued input before any timer fires.
    pub(super) fn expire_leases(&mut self, at: u32, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let leases = self.readers.get(at).and_then(|reader| reader.leases.as_ref());
        let has_lapsed = |leases: &Leases| {
            leases.lease.has_changes() || leases.lease.belief_ends().is_some_and(|ends| ends <= cx.now.mono)
        };
        if leases.is_some_and(has_lapsed) && !cx.mutant(Mutant::LapseUnnoticed) {
            self.drive_lease(at, deliveries, cx);
        }
    }

    fn drive_lease(&mut self, at: u32, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        let now = cx.now.mono;
        // Every iteration but the last sends a tick, applies changes or releases a partition, and each of these is
        // finite.
        loop {
            let Some(reader) = self.readers.get_mut(at) else { return };
            let Some(leases) = &mut reader.leases else { return };
            leases.needs_poll = false;
            if reader.fetch.is_idle() && reader.session.is_read_ready() {
                // No read is outstanding, so none is stuck.
                leases.lease.on_read(now);
            }
            let want = leases.lease.poll(now);
            let changes = leases.lease.take_changes();
            let is_idle = want.is_none() && changes.is_empty();
            match want {
                Some(Want::Tick(mut eval)) => {
                    leases.unanswered += 1;
                    // A drain need not hold such a group.
                    eval.args.extend((self.spec.order == Order::None).then_some(Arg::Word("unordered")));
                    self.command(at, eval.into_command(), TopicTag::Tick, cx);
                }
                // With `patience: None`, the lease never asks to hang up.
                Some(Want::HangUp) | None => {}
            }
            for change in changes {
                self.on_change(at, change, deliveries, cx);
            }
            self.take_over(at, deliveries, cx);
            if !self.release_drained(at, deliveries, cx) && is_idle {
                break;
            }
        }
        self.plan_lease(at, cx);
    }

    fn plan_lease(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(leases) = self.readers.get_mut(at).and_then(|reader| reader.leases.as_mut()) else { return };
        let next = leases.lease.next_at();
        let before = core::mem::replace(&mut leases.next, next);
        if before == next {
            return;
        }
        if let Some(before) = before {
            self.agenda.remove(&(before, Task::Lease(at)));
        }
        if let Some(next) = next {
            self.plan(next, Task::Lease(at), cx);
        }
    }

    /// Handles the reply to a tick.
    pub(super) fn on_tick(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(leases) = &mut reader.leases else { return };
        leases.wake_lease();
        leases.unanswered = leases.unanswered.saturating_sub(1);
        if leases.unanswered > 0 {
            // This tick was sent before the server was last considered unreachable, and a newer one is outstanding.
            return;
        }
        if !matches!(reply, Reply::Error(_)) {
            // An error reply resolves no dispute. Clearing the flag then would cause a busy loop of fenced claims and
            // ticks.
            leases.partitions.values_mut().for_each(|partition| partition.disputed = false);
        }
        if leases.lease.on_reply(cx.now.mono, reply).is_err() {
            cx.stats.misshapen += 1;
        }
        if let Reply::Error(error) = reply
            && !error.class().is_transient_or_oom()
            && !core::mem::replace(&mut leases.warned, true)
        {
            let (broker, error) = (reader.session.endpoint().clone(), error.text().into());
            let warning = Warning::Refused { broker, what: "sharing partitions (EVAL)", error };
            cx.event(Event::Warning(warning.into()));
        }
        self.on_hold_note(at, reply, cx);
    }

    pub(super) fn on_tick_orphan(&mut self, at: u32, now: Mono) {
        let Some(leases) = self.readers.get_mut(at).and_then(|reader| reader.leases.as_mut()) else { return };
        leases.wake_lease();
        leases.unanswered = leases.unanswered.saturating_sub(1);
        if leases.unanswered == 0 {
            leases.lease.on_orphan(now);
        }
    }

    /// Calls [`Reader::on_fenced`] on reader `at`.
    pub(super) fn on_fenced(&mut self, at: u32, stream: u16, now: Mono) {
        if let Some(reader) = self.readers.get_mut(at) {
            reader.on_fenced(stream, now);
        }
    }

    // ---- stopping ----

    /// Stops acquiring partitions, and releases each one once it has no messages in flight.
    pub(super) fn leave_sharing(&mut self, now: Mono) {
        for leases in self.readers.iter_mut().filter_map(|reader| reader.leases.as_mut()) {
            leases.lease.leave(now);
            leases.wake_lease();
        }
    }

    /// Cancels [`leave_sharing`](Self::leave_sharing).
    pub(super) fn rejoin_sharing(&mut self, now: Mono) {
        for leases in self.readers.iter_mut().filter_map(|reader| reader.leases.as_mut()) {
            leases.lease.rejoin(now);
            leases.wake_lease();
        }
    }

    /// Requests the lease's final tick. Returns true once the server has confirmed it, or if the reader has no lease.
    pub(super) fn end_lease(&mut self, at: u32, now: Mono) -> bool {
        let Some(leases) = self.readers.get_mut(at).and_then(|reader| reader.leases.as_mut()) else {
            return true;
        };
        if leases.lease.is_over() {
            return true;
        }
        leases.lease.end(now);
        leases.wake_lease();
        false
    }
}
