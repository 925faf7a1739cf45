//! Exclusive partitions: what a subscription does with its leases on one broker.
//!
//! [`Lease`] knows which partitions are this member's, and until when it may believe so. This file is what goes with it:
//! a partition that was acquired is read when everything pending there has been taken over, whoever left it; one that has
//! to go is not read any more, and released once nothing of it is in hand or on its way; of one that is lost, whatever was
//! said or will be said about its messages has no effect.
//!
//! A command that reads cannot be fenced on the server. So a read never blocks for longer than the belief it rests on; a
//! partition changes hands only when no read that names it is out; and what a read takes all the same, because the network
//! kept it for longer than a lease lives, is found pending by the next survey and taken over.

mod catch_up;
mod partitions;

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use core::time::Duration;

use self::catch_up::CatchUp;
use super::reader::Reader;
use super::streams::{is_retry_stream, partition_of};
use super::{Consumer, Deliveries, Task};
use crate::command::{Arg, By, Command};
use crate::config::{LEAST_LEASE, LONGEST_LEASE};
use crate::effect::{Cx, TopicTag};
use crate::mutant::Mutant;
use crate::op::Mode;
use crate::output::{Event, Warning};
use crate::reply::Reply;
use crate::time::Mono;
use crate::topic::lease::{Contact, Fence, Lease, Scope, Terms, Token, Want};

/// What an append-only file can lack after a crash, with the usual `appendfsync everysec`, in milliseconds.
const AOF_LOSS_MS: u32 = 3_000;
/// How long a partition that has to go may wait for a handler that has overrun its time to be ended.
const DRAIN_MARGIN: Duration = Duration::from_secs(5);

/// The leases on one data set.
#[derive(Debug)]
pub(super) struct Leases {
    lease: Lease,
    scope: Arc<Scope>,
    /// The server, while it can be reached.
    contact: Option<Contact>,
    partitions: BTreeMap<u32, Partition>,
    catch_up: CatchUp,
    /// Ticks on the present connection that are not answered. The lease waits for the last one only.
    unanswered: u32,
    /// When the lease wants to be asked again.
    next: Option<Mono>,
    /// Something has happened that may concern it.
    needs_poll: bool,
    /// A refusal was told once.
    warned: bool,
}

/// A partition that is held.
#[derive(Debug)]
struct Partition {
    token: Token,
    /// Reads up to this one may name it for another reason than that it is held and wanted.
    reads: u64,
    /// What was pending when it was acquired has been taken over: of the partition, of its retry stream.
    taken: [bool; 2],
    /// Somebody else is to have it.
    draining: bool,
    /// The server said that it is not held. The next tick tells.
    disputed: bool,
}

/// What a subscription may do with a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ownership {
    /// Its messages are handled here.
    Owned,
    /// It has to go: what still comes is given back.
    Draining,
    /// It is somebody else's, or nobody's.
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

    /// Whether new entries of a stream are read: nothing that came before them is left to take over.
    fn reads(&self, stream: u16) -> bool {
        let partition = self.partitions.get(&partition_of(stream));
        partition.is_some_and(|partition| !partition.draining && partition.taken[usize::from(is_retry_stream(stream))])
    }

    fn wake_lease(&mut self) {
        self.needs_poll = true;
    }
}

impl Reader {
    /// What may be done with a stream: everything, unless partitions are exclusive.
    pub(super) fn ownership(&self, stream: u16) -> Ownership {
        match &self.leases {
            Some(leases) => leases.ownership(stream),
            None if self.exclusive => Ownership::Foreign,
            None => Ownership::Owned,
        }
    }

    /// Whether new entries of a stream may be asked for.
    pub(super) fn may_read(&self, stream: u16) -> bool {
        self.leases.as_ref().map_or(!self.exclusive, |leases| leases.reads(stream) && !self.is_held_back(stream))
    }

    /// What a handler is given to guard what it writes with.
    pub(super) fn fence(&self, stream: u16) -> Option<Fence> {
        let leases = self.leases.as_ref()?;
        let partition = partition_of(stream);
        let token = leases.partitions.get(&partition)?.token;
        Some(Fence { scope: leases.scope.clone(), partition, token })
    }

    /// What a script compares with who owns the partition; it compares nothing where partitions are shared.
    pub(super) fn token(&self, stream: u16) -> Arg {
        match &self.leases {
            // What is not held has no token, and none is 0.
            Some(leases) => {
                let token = leases.partitions.get(&partition_of(stream)).map_or(0, |partition| partition.token.0);
                Arg::Int(i64::try_from(token).unwrap_or(i64::MAX))
            }
            None if self.exclusive => Arg::Int(0),
            None => "".into(),
        }
    }

    /// Something has happened that may concern the leases: an answer, a verdict, the end of a read.
    pub(super) fn wake_lease(&mut self) {
        if let Some(leases) = &mut self.leases {
            leases.wake_lease();
        }
    }

    /// How long a read may block: as long as belief lasts.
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

    /// Whether it neither has partitions there nor will have any.
    pub(super) fn owns_nothing(&self) -> bool {
        self.leases.as_ref().map_or(self.exclusive, |leases| leases.partitions.is_empty())
    }

    /// The server refused something because somebody else owns its partition.
    pub(super) fn on_fenced(&mut self, stream: u16, now: Mono) {
        let reads = self.fetch.last_read();
        let Some(leases) = &mut self.leases else { return };
        if let Some(partition) = leases.partitions.get_mut(&partition_of(stream)) {
            partition.disputed = true;
            partition.reads = reads;
            // If it is this member's all the same, because the server had only forgotten it, then what was refused is pending.
            partition.taken = [false; 2];
            leases.lease.on_fenced(now);
            leases.wake_lease();
        }
    }

    /// The group was made anew on its retry streams, or will be: what is pending there is looked for again.
    pub(super) fn restart_retry_takeover(&mut self) {
        let reads = self.fetch.last_read();
        for partition in self.leases.iter_mut().flat_map(|leases| leases.partitions.values_mut()) {
            (partition.reads, partition.taken[1]) = (reads, false);
        }
        self.wake_lease();
    }

    /// The server can be used, and the group is registered there.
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

    /// The server cannot be reached. What is held is believed for as long as it was.
    pub(super) fn disconnect_lease(&mut self, now: Mono) {
        let Some(leases) = &mut self.leases else { return };
        if leases.contact.take().is_some() {
            leases.lease.on_contact_lost(now);
            leases.wake_lease();
        }
    }

    /// Ticks are not answered any more.
    pub(super) fn forget_ticks(&mut self) {
        if let Some(leases) = &mut self.leases {
            leases.unanswered = 0;
        }
    }

    /// Its leases, for a reader that can reach the data set. What was said here is not heard any more.
    fn take_leases(&mut self, now: Mono) -> Option<Leases> {
        self.disconnect_lease(now);
        self.forget_ticks();
        self.leases.take()
    }
}

impl Consumer {
    /// Whether its partitions are exclusive.
    pub(super) fn is_exclusive(&self) -> bool {
        self.spec.mode == Mode::Partitioned
    }

    /// A reader is registered: it takes part in the sharing from now on. The lease of a data set outlives the address where
    /// it was held. As long as that address is good, too, it stays there: another reader of the same data waits.
    pub(super) fn join_sharing(&mut self, at: u32, cx: &mut Cx<'_>) {
        if !self.is_exclusive() {
            return;
        }
        let Some(reader) = self.readers.get(at) else { return };
        if reader.leases.is_none() {
            if self.stop.is_some() {
                // Nobody would say goodbye for it, and the others would leave it a share that nobody reads.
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
                    // The last read elsewhere may have taken something that nobody has heard of.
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
            // Each read ends within its time, if anything is read at all.
            deaf: timing.block.saturating_mul(3).saturating_add(timing.block_margin),
            // The connection has deadlines of its own, and another tick would only come after this one.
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
        }
    }

    /// Lets the leases of every broker go on, where something has happened or their time has come.
    pub(super) fn drive_leases(&mut self, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        if !self.is_exclusive() {
            return;
        }
        for at in self.readers.indices() {
            if self.stop.is_some() {
                // Who leaves registers nothing any more after a reconnect. It has to be heard of all the same: for as long as its
                // handlers run, and to say goodbye.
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
    }

    /// Gives up what is not believed any more, before anything is handed out that rests on it: the process may have stood
    /// still, and what has arrived meanwhile is heard before any timer.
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
        // Each turn but the last sends a tick, applies changes, or releases something: there is an end to each of these.
        loop {
            let Some(reader) = self.readers.get_mut(at) else { return };
            let Some(leases) = &mut reader.leases else { return };
            leases.needs_poll = false;
            if reader.fetch.is_idle() && reader.session.is_read_ready() {
                // It is not deaf: it has asked for nothing.
                leases.lease.on_read(now);
            }
            let want = leases.lease.poll(now);
            let changes = leases.lease.take_changes();
            let is_idle = want.is_none() && changes.is_empty();
            match want {
                Some(Want::Tick(eval)) => {
                    leases.unanswered += 1;
                    self.command(at, Command::Eval(eval.into(), By::Sha1), TopicTag::Tick, cx);
                }
                // It has no patience of its own to lose.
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

    /// The answer to a tick.
    pub(super) fn on_tick(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(leases) = &mut reader.leases else { return };
        leases.wake_lease();
        leases.unanswered = leases.unanswered.saturating_sub(1);
        if leases.unanswered > 0 {
            // The server was taken for unreachable in between.
            return;
        }
        if !matches!(reply, Reply::Error(_)) {
            // A refusal does not tell: what was doubted would be claimed, refused and asked for again at once, and again.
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
    }

    pub(super) fn on_tick_orphan(&mut self, at: u32, now: Mono) {
        let Some(leases) = self.readers.get_mut(at).and_then(|reader| reader.leases.as_mut()) else { return };
        leases.wake_lease();
        leases.unanswered = leases.unanswered.saturating_sub(1);
        if leases.unanswered == 0 {
            leases.lease.on_orphan(now);
        }
    }

    /// The server refused something because the partition is not this member's.
    pub(super) fn on_fenced(&mut self, at: u32, stream: u16, now: Mono) {
        if let Some(reader) = self.readers.get_mut(at) {
            reader.on_fenced(stream, now);
        }
    }

    // ---- the end ----

    /// It wants nothing more: each partition goes when nothing of it is in hand.
    pub(super) fn leave_sharing(&mut self, now: Mono) {
        for leases in self.readers.iter_mut().filter_map(|reader| reader.leases.as_mut()) {
            leases.lease.leave(now);
            leases.wake_lease();
        }
    }

    /// Says the last word, if that has not been said. Whether the server has heard it.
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
