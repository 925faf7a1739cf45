//! Partition leases: which consumer of a group owns which partitions of one store, and for how long.
//!
//! An ordered group needs each partition to be read by one consumer at a time. A [`Lease`] is the client side of that
//! protocol for one consumer (a *member*) on one store. `scripts/tick.lua` is the server side.
//!
//! The module is public only so that the simulator can drive it directly. Its interface is not stable.
//!
//! # Ticks
//!
//! Every fifth of the TTL, a member runs the [`Tick`](crate::script::Script::Tick) script. One call per topic and group
//! acts as heartbeat, expires dead members, and renews, releases, balances and grants partitions.
//!
//! A partition has no expiry of its own: it belongs to a member for as long as the server receives that member's ticks.
//! A heartbeat therefore writes one score, whatever the number of partitions. If nothing has changed, the reply has
//! three elements. Otherwise it holds the member's complete state, so the next reply repairs a lost or late one.
//!
//! # Driving a lease
//!
//! A `Lease` performs no I/O and has no clock. The caller must:
//!
//! 1. report each input with the current time;
//! 2. then call [`poll`](Lease::poll) until it returns `None`, and [`take_changes`](Lease::take_changes);
//! 3. poll again at [`next_at`](Lease::next_at);
//! 4. check [`believed`](Lease::believed) before it delivers a message and before it sends a verdict.
//!
//! # Validity on the member
//!
//! - A lease is valid for 98 % of the TTL minus 500 ms, counted from when the member *sent* the last answered tick, by
//!   a clock that runs during a suspend. The server counts the full TTL from when it *executed* that tick, which is
//!   later. The member's lease therefore ends first as long as the two clock rates differ by less than 2 %, however
//!   long a reply takes or the process sleeps.
//! - Validity is checked at each use instead of being ended by a timer, because a suspended process resumes its work
//!   before any timer fires.
//! - All of a member's partitions share one deadline. Each tick lists all of them, so they are renewed together and
//!   expire together.
//! - A member releases a partition by omitting it from its tick. There is no release message that could be lost, and a
//!   grant whose reply was lost is detected.
//! - A member stops using a released partition before it sends that tick. The reply may never arrive, and the next
//!   owner does not wait for it.
//! - A member never accepts a token that it has held before. An expired lease is never resumed silently, so the fence
//!   distinguishes a handler from before the expiry from one after it.
//!
//! # Rules on the server
//!
//! - Every token is larger than all earlier ones, even after the server has lost its data: it is at least the server's
//!   time in microseconds, and members report the newest token that they have seen. A former owner can therefore never
//!   overwrite a database write that carries a newer token.
//! - The generation, which identifies the state behind a "nothing changed" reply, is also derived from the server's
//!   microseconds. A plain counter would restart after `FLUSHALL`, and a member that remembered generation 2 could be
//!   told that nothing had changed while another member owned its partitions.
//! - Ticks have sequence numbers. A tick from an abandoned connection may be executed after a later one and must not
//!   undo it.
//! - After a restart, a rollback, a flush or the loss of a key, the server may have forgotten grants. It then starts a
//!   *grace period* that lasts until all earlier leases must have expired. During it, the server grants no free
//!   partitions, adopts those that members report holding, and asks no member to release any. Consumption continues,
//!   and no member receives a partition that another still uses.
//! - If the member set is lost but the owners are not, the script restores the owners as members. Otherwise the first
//!   member to tick could take back partitions that it had lost.
//! - If the server's clock is set back, every member's TTL starts again, so that a dead member does not keep its share
//!   until the clock has caught up. The same happens if the state is lost, because the state holds the last time.
//! - If the partition count falls, a removed partition keeps its owner until that member stops reporting it. The count
//!   may rise again before the member has heard of the removal.
//! - A member that has said goodbye stays in the member set until its TTL ends, so that a late tick still finds its
//!   sequence number. Its state is then removed, so starts and stops leave nothing behind.
//!
//! # Balancing
//!
//! - With P partitions and M members, each member's share is ⌊P/M⌋, plus one for the first P mod M members. Members are
//!   ranked by a hash of their name and the store id. A join or leave therefore moves no partition between two members
//!   that stay, and the remainders go to different members on different brokers.
//! - A member's first tick only registers it, and the second follows after 200 ms. Members that start together get
//!   their shares directly instead of handing most partitions over again.
//! - A member below its share ticks every 700 ms, and a release is reported immediately. After a join, all members have
//!   their shares within the other members' next tick, plus the drain time, plus 0.7 s.
//!
//! # Guarantees
//!
//! If the clock rates are within 2 % and the server keeps its data, no two members hold a valid lease on the same
//! partition at the same moment. This holds through lost and late replies, ticks executed out of order, suspensions,
//! crashes, restarts from an older snapshot, and the server's clock being set back. With a larger drift, two leases can
//! overlap; a test demonstrates this.
//!
//! Otherwise leases overlap only if the server cannot know of the earlier one:
//!
//! - its clock jumped forward past the former owner's deadline, or it restored a snapshot from before such a jump; or
//! - it was flushed or lost a key, and the first tick afterwards came from a member that had never seen a token.
//!
//! The later owner then has the larger token. The former owner learns of the loss with its next tick or, if the server
//! has lost that grant too, with its first tick after the later owner's. If the server lost data and its clock was also
//! set back, the later token can be equal or smaller. The later owner may then be the one to give way.
//!
//! The simulator's lease tests run one to eight members against the real script on the model broker, and judge them by
//! true time. `calm` schedules measure how soon shares are even and how many partitions move. `storm` schedules look
//! for overlapping leases and check recovery. Mutants in this module and in the script show that each oracle can fail.

mod fence;
mod holdings;
mod tick;

#[cfg(test)]
mod tests;

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

pub use self::fence::{Fence, Scope, Token};
use self::holdings::Holdings;
use self::tick::{Answer, Full, Request};
use crate::command::Eval;
use crate::key::{self, Key};
use crate::mutant::Mutant;
use crate::reply::{Reply, UnexpectedShape};
use crate::time::Mono;

/// The delay between a member's registration and its first grant. Members that start together all register within it,
/// so they need not hand partitions over again.
const AFTER_JOIN: Duration = Duration::from_millis(200);

/// The tick interval while a member is below its share, because others may release a partition at any moment.
const BELOW_SHARE: Duration = Duration::from_millis(700);

/// The delay of the next tick when more partitions are free than one tick may grant.
const AFTER_MORE: Duration = Duration::from_millis(50);

/// The delay of the next tick after an error or an invalid reply.
const AFTER_REFUSAL: Duration = Duration::from_millis(700);

/// The safety margin subtracted from 98 % of the TTL.
const MARGIN: Duration = Duration::from_millis(500);

/// The maximum number of partitions that one tick may grant. It bounds the script's run time.
const ROOM: u32 = 100;

/// The fixed parameters of a lease.
#[derive(Clone, Debug)]
pub struct Terms {
    /// The store, topic and group.
    pub scope: Arc<Scope>,
    /// The member's name. No other subscription of any process may ever use it.
    pub member: Arc<str>,
    /// The partition count to use if the broker has none.
    pub partitions: u32,
    /// How long the server keeps a member's partitions without a tick. Use the same value for all members of a group.
    pub ttl: Duration,
    /// How long a partition that must be released may keep messages in flight.
    pub drain: Duration,
    /// How long a member may go without a completed read before it releases its share. Otherwise it would keep
    /// partitions that it does not read.
    pub deaf: Duration,
    /// The reply timeout of a tick, capped at the tick period. `None` leaves timeouts to the connection.
    pub patience: Option<Duration>,
    /// The mutant to enable.
    #[cfg(feature = "mutants")]
    #[doc(hidden)]
    pub mutant: Option<Mutant>,
}

impl Terms {
    /// Creates terms with a `ttl` of 15 s, a `drain` of 30 s, a `deaf` of one hour and no `patience`.
    #[must_use]
    pub fn new(scope: Arc<Scope>, member: Arc<str>, partitions: u32) -> Self {
        Self {
            scope,
            member,
            partitions,
            ttl: Duration::from_secs(15),
            drain: Duration::from_secs(30),
            deaf: Duration::from_secs(3_600),
            patience: None,
            #[cfg(feature = "mutants")]
            mutant: None,
        }
    }
}

/// Facts about the connected server, from which the script determines which grants it may have lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    /// The server's run id. It is empty if the server does not report one, and restarts then go unnoticed by this
    /// member.
    pub run: Arc<str>,
    /// The server's start time by its own clock, in milliseconds since the Unix epoch.
    pub started_ms: i64,
    /// How many milliseconds of writes a crash can lose. `None` if the server has no append-only file.
    pub log_lost_ms: Option<u32>,
}

/// An action that the caller must perform for a lease.
#[derive(Debug)]
pub enum Want {
    /// Run this script as soon as possible and pass its reply to [`Lease::on_reply`].
    Tick(Eval),
    /// Close the connection, because the reply is overdue. Ticks resume after [`Lease::on_contact`].
    HangUp,
}

/// A change in the ownership of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The member now owns the partition. Claim its pending entries first, then read.
    Acquired(u32, Token),
    /// The member no longer owns the partition. Stop reading it and fence its messages in flight.
    Lost(u32, Token),
    /// The partition must go to another member. Stop reading it, and call [`Lease::released`] once it has no messages
    /// in flight and no pending read.
    Drain(u32),
    /// The member keeps a draining partition after all.
    Resume(u32),
}

/// A member's role in the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Registering, without taking partitions yet.
    Join,
    /// Taking its share.
    Run,
    /// Releasing its partitions, because its reads do not complete.
    Deaf,
    /// Releasing its partitions, because the caller asked it to leave.
    Leave,
    /// Sending its final tick. It holds no partitions.
    Gone,
}

/// A tick that awaits its reply.
#[derive(Debug)]
struct Flight {
    at: Mono,
    /// The lease deadline that applies if the tick is answered.
    until: Mono,
    mode: Mode,
    /// The value of [`Lease::epoch`] when the tick was sent.
    epoch: u64,
}

/// One member's leases on one store.
///
/// Keep it for as long as the member's name is in use on that store, across reconnects and server restarts.
#[derive(Debug)]
pub struct Lease {
    terms: Terms,
    keys: [Key; 5],
    /// The member's rank score. It is a hash that includes the store id, so the order differs between brokers.
    place: u64,
    contact: Option<Contact>,
    mode: Mode,
    holdings: Holdings,
    /// The time at which the leases on all held partitions expire.
    until: Mono,
    /// The server generation that the local state matches, or 0 if they may differ.
    known: u64,
    /// Counts local changes that the server has not seen. A reply to a tick from an earlier epoch does not prove that
    /// both sides agree.
    epoch: u64,
    sequence: u64,
    /// The newest token seen in any reply.
    newest: Token,
    partitions: u32,
    /// This member's share, from the last reply.
    share: u32,
    /// The number of members that take a share, from the last reply.
    members: u32,
    flight: Option<Flight>,
    /// When the next tick is due.
    due: Mono,
    /// The last time at which a read completed or the member had no partition to read.
    heard: Mono,
    over: bool,
    changes: Vec<Change>,
}

impl Lease {
    /// Creates the state of a member that is not registered and holds no partitions.
    #[must_use]
    pub fn new(terms: Terms) -> Self {
        let (topic, group) = (&terms.scope.topic, &terms.scope.group);
        let keys = [
            key::lease(topic, group),
            key::owners(topic, group),
            key::lease_members(topic, group),
            key::lease_rank(topic, group),
            key::meta(topic),
        ];
        let names = format!("{}:{topic}:{group}:{}", terms.scope.store, terms.member);
        Self {
            keys,
            // 52 bits are exact as a sorted-set score, which is a double.
            place: mix(crate::name::fnv1a(names.as_bytes())) >> 12,
            contact: None,
            mode: Mode::Join,
            holdings: Holdings::default(),
            until: Mono::default(),
            known: 0,
            epoch: 0,
            sequence: 0,
            newest: Token(0),
            partitions: terms.partitions,
            share: 0,
            members: 0,
            flight: None,
            due: Mono::default(),
            heard: Mono::default(),
            over: false,
            changes: Vec::new(),
            terms,
        }
    }

    // ---- queries ----

    /// The partition's token if this member holds a valid lease on it at `now`.
    #[must_use]
    pub fn believed(&self, now: Mono, partition: u32) -> Option<Token> {
        let ended = now >= self.until && !self.mutant(Mutant::BeliefByTimer);
        if ended { None } else { self.holdings.token(partition) }
    }

    /// Like [`believed`](Self::believed), but returns the [`Fence`] for a handler.
    #[must_use]
    pub fn fence(&self, now: Mono, partition: u32) -> Option<Fence> {
        let token = self.believed(now, partition)?;
        Some(Fence { scope: self.terms.scope.clone(), partition, token })
    }

    /// The time at which the held leases expire unless a reply renews them. `None` if there are none. A blocking read
    /// should end before this time.
    #[must_use]
    pub fn belief_ends(&self) -> Option<Mono> {
        (!self.holdings.is_empty()).then_some(self.until)
    }

    /// The partitions that may be read, in order: those with a valid lease that are not draining.
    pub fn readable(&self, now: Mono) -> impl Iterator<Item = (u32, Token)> {
        self.holdings.kept().filter(move |_| now < self.until)
    }

    /// The draining partitions, most recently acquired first.
    #[must_use]
    pub fn surplus(&self) -> Vec<u32> {
        self.holdings.surplus()
    }

    /// The number of held partitions, including draining ones.
    #[must_use]
    pub fn held(&self) -> usize {
        self.holdings.len()
    }

    /// The partition count, this member's share and the number of members, from the last reply.
    #[must_use]
    pub fn sharing(&self) -> (u32, u32, u32) {
        (self.partitions, self.share, self.members)
    }

    /// Whether the server has confirmed this member's final tick.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.over
    }

    /// The time at which to call [`poll`](Self::poll) if no other input arrives.
    #[must_use]
    pub fn next_at(&self) -> Option<Mono> {
        let tick = match &self.flight {
            Some(flight) => self.patience().map(|patience| flight.at + patience),
            None => (self.contact.is_some() && !self.over).then_some(self.due),
        };
        [tick, self.belief_ends(), self.holdings.next_overdue(), self.deaf_at()].into_iter().flatten().min()
    }

    /// Whether [`take_changes`](Self::take_changes) would return anything. Any input, even a lost connection, can cause
    /// a change.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Takes the ownership changes since the last call, in order.
    pub fn take_changes(&mut self) -> Vec<Change> {
        core::mem::take(&mut self.changes)
    }

    /// Returns the next action. Call it until it returns `None`.
    pub fn poll(&mut self, now: Mono) -> Option<Want> {
        self.pass(now);
        if let Some(flight) = &self.flight {
            if self.patience().is_none_or(|patience| now < flight.at + patience) {
                return None;
            }
            self.on_contact_lost(now);
            return Some(Want::HangUp);
        }
        if now < self.due || self.over {
            return None;
        }
        self.contact.is_some().then(|| Want::Tick(self.tick(now)))
    }

    // ---- inputs ----

    /// Reports a new connection to the server. Held partitions are kept: the next tick lists them, and a server that
    /// has lost them adopts them.
    pub fn on_contact(&mut self, now: Mono, contact: Contact) {
        self.on_contact_lost(now);
        self.contact = Some(contact);
        self.heard = now;
        self.due = now;
    }

    /// Reports that the connection was lost. Held leases stay valid until their existing deadline.
    pub fn on_contact_lost(&mut self, now: Mono) {
        self.pass(now);
        self.contact = None;
        self.flight = None;
        self.differ();
        if self.mutant(Mutant::HoldingsForgotten) {
            self.lose_all();
        }
        if self.mutant(Mutant::SequenceRestarts) {
            self.sequence = 0;
        }
    }

    /// Reports that the last tick will get no reply, although the server may still be reachable.
    pub fn on_orphan(&mut self, now: Mono) {
        self.pass(now);
        if self.flight.take().is_some() {
            self.differ();
            self.due = now + AFTER_REFUSAL;
        }
    }

    /// Handles the reply to the last tick. An error reply is treated like a lost one.
    ///
    /// # Errors
    ///
    /// The reply is not a valid tick reply. None of it is applied.
    pub fn on_reply(&mut self, now: Mono, reply: &Reply) -> Result<(), UnexpectedShape> {
        self.pass(now);
        let Some(flight) = self.flight.take() else { return Ok(()) };
        let answer = match reply {
            Reply::Error(_) => None,
            _ => tick::read(reply).map(Some).inspect_err(|_| self.refused(now))?,
        };
        self.over |= flight.mode == Mode::Gone && answer.is_some();
        match answer {
            None | Some(Answer::Stale) => self.refused(now),
            Some(Answer::Same { generation }) => self.on_same(now, &flight, generation),
            Some(Answer::Full(full)) => self.on_full(now, &flight, &full),
        }
        Ok(())
    }

    /// Applies the deadlines that have passed: lease expiry and drain timeouts.
    pub fn on_time(&mut self, now: Mono) {
        self.pass(now);
    }

    /// Reports that the server rejected a command because this member does not own the partition. The member ticks
    /// immediately to learn the current state.
    pub fn on_fenced(&mut self, now: Mono) {
        self.pass(now);
        self.tell(now);
    }

    /// Reports that a read has completed or that the read connection was replaced.
    pub fn on_read(&mut self, now: Mono) {
        self.heard = now;
        if self.mode == Mode::Deaf {
            self.turn(now, Mode::Run);
        }
    }

    /// Releases a [draining](Self::surplus) partition that has no messages in flight and no pending read. Its lease
    /// ends now, and the member ticks immediately so that the next owner can take it. Other partitions are ignored.
    pub fn released(&mut self, now: Mono, partition: u32) {
        self.pass(now);
        if !self.holdings.is_surplus(partition) {
            return;
        }
        if self.mutant(Mutant::ReleaseBelieved) {
            self.holdings.hide(partition);
        } else {
            self.holdings.give_up(partition);
        }
        self.tell(now);
    }

    /// Stops taking partitions and drains those held. Each is given up when the caller releases it or its drain time
    /// ends.
    pub fn leave(&mut self, now: Mono) {
        self.pass(now);
        if !matches!(self.mode, Mode::Leave | Mode::Gone) {
            self.turn(now, Mode::Leave);
        }
    }

    /// Cancels [`leave`](Self::leave), so the member takes its share again.
    pub fn rejoin(&mut self, now: Mono) {
        self.pass(now);
        if self.mode == Mode::Leave {
            self.heard = now;
            self.turn(now, Mode::Run);
        }
    }

    /// Drops all remaining partitions and sends the final tick. [`is_over`](Self::is_over) becomes true when the server
    /// confirms it.
    pub fn end(&mut self, now: Mono) {
        self.pass(now);
        if self.mode != Mode::Gone {
            self.lose_all();
            self.turn(now, Mode::Gone);
        }
    }

    // ---- internals ----

    /// Applies the deadlines that have passed by `now`.
    fn pass(&mut self, now: Mono) {
        if !self.holdings.is_empty() && now >= self.until {
            self.lose_all();
            if !self.mutant(Mutant::SameAfterLapse) {
                self.tell(now);
            }
        }
        while let Some((partition, token)) = self.holdings.take_overdue(now) {
            self.changes.push(Change::Lost(partition, token));
            self.tell(now);
        }
        if self.deaf_at().is_some_and(|at| now >= at) {
            self.turn(now, Mode::Deaf);
        }
    }

    /// The time at which the member releases its share unless a read completes. An outage of the server does not count: after a
    /// failover, the grace period would keep the released partitions unread for a whole TTL.
    fn deaf_at(&self) -> Option<Mono> {
        let listens = self.mode == Mode::Run && self.contact.is_some() && self.holdings.kept().next().is_some();
        (listens && !self.mutant(Mutant::DeafStays)).then(|| self.heard + self.terms.deaf)
    }

    fn lose_all(&mut self) {
        for (partition, token) in self.holdings.take_all() {
            self.changes.push(Change::Lost(partition, token));
        }
    }

    fn turn(&mut self, now: Mono, mode: Mode) {
        self.mode = mode;
        if mode != Mode::Run {
            self.settle(now, 0);
        }
        self.tell(now);
    }

    /// Notes that local and server state may differ, so the next reply must be a full one.
    fn differ(&mut self) {
        self.known = 0;
        self.epoch += 1;
    }

    /// Like `differ`, and makes the next tick due immediately.
    fn tell(&mut self, now: Mono) {
        self.differ();
        self.due = now;
    }

    fn refused(&mut self, now: Mono) {
        self.differ();
        self.due = now + AFTER_REFUSAL;
    }

    fn tick(&mut self, now: Mono) -> Eval {
        // The sequence follows the clock, so a recreated `Lease` continues above the numbers of its predecessor and its
        // ticks are not rejected as stale.
        let sequence = if self.mutant(Mutant::SequenceRestarts) { 0 } else { now.0.min(tick::EXACT) };
        self.sequence = sequence.max(self.sequence + 1);
        let belief = self.terms.ttl.saturating_mul(98) / 100;
        let until = now + belief.saturating_sub(MARGIN);
        self.flight = Some(Flight { at: now, until, mode: self.mode, epoch: self.epoch });
        Request {
            keys: &self.keys,
            member: &self.terms.member,
            place: self.place,
            ttl: self.terms.ttl,
            mode: match self.mode {
                Mode::Join => "join",
                Mode::Run => "run",
                Mode::Deaf | Mode::Leave => "leave",
                Mode::Gone => "gone",
            },
            known: self.known,
            contact: self.contact.as_ref(),
            newest: if self.mutant(Mutant::NewestUntold) { Token(0) } else { self.newest },
            partitions: self.partitions,
            room: ROOM,
            sequence: self.sequence,
            held: &self.holdings,
        }
        .eval()
    }

    /// Handles a "nothing changed" reply, which renews the held leases.
    fn on_same(&mut self, now: Mono, flight: &Flight, generation: u64) {
        self.prolong(now, flight);
        if self.epoch != flight.epoch {
            self.due = now;
        } else if generation == self.known {
            self.due = self.next_tick(now, flight);
        } else {
            self.refused(now);
        }
    }

    /// Handles a reply with the member's complete state.
    fn on_full(&mut self, now: Mono, flight: &Flight, full: &Full) {
        self.newest = full.mine.iter().fold(self.newest.max(full.fence), |newest, (_, token)| newest.max(*token));
        self.members = full.members;
        if full.partitions > 0 {
            self.partitions = full.partitions;
        }
        let read_nothing = self.holdings.kept().next().is_none();
        let gone = self.holdings.take_but(&full.mine);
        self.changes.extend(gone.into_iter().map(|(partition, token)| Change::Lost(partition, token)));
        self.prolong(now, flight);
        let mut refused = false;
        for (&partition, &token) in &full.mine {
            if self.holdings.token(partition) == Some(token) {
                continue;
            }
            // A new grant also counts from when the tick was sent.
            let may = self.mode == Mode::Run && now < flight.until;
            let first = self.holdings.is_empty();
            if may && self.holdings.acquire(partition, token) {
                self.changes.push(Change::Acquired(partition, token));
                if first {
                    self.until = self.until_of(now, flight);
                }
            } else {
                refused = true;
            }
        }
        let in_line = |mode| matches!(mode, Mode::Join | Mode::Run);
        // A reply to a tick sent while leaving says nothing about the member's current share.
        if in_line(self.mode) && in_line(flight.mode) {
            self.share = full.share;
            if !self.mutant(Mutant::SurplusKept) {
                self.settle(now, full.share as usize);
            }
        }
        if read_nothing {
            // The member had nothing to read until now, so the read timeout starts here.
            self.heard = now;
        }
        if self.mode == Mode::Join {
            // The member is registered. Its next tick takes its share.
            self.mode = Mode::Run;
            self.differ();
            self.due = now + AFTER_JOIN;
        } else if self.epoch != flight.epoch {
            self.due = now;
        } else if refused {
            // The server lists a partition that this member has given up. The next tick makes it grant the partition
            // with a new token or take it back.
            self.differ();
            self.due = now + AFTER_MORE;
        } else {
            self.known = full.generation;
            self.due = if full.more { now + AFTER_MORE } else { self.next_tick(now, flight) };
        }
    }

    fn prolong(&mut self, now: Mono, flight: &Flight) {
        if !self.holdings.is_empty() {
            self.until = self.until.max(self.until_of(now, flight));
        }
    }

    fn until_of(&self, now: Mono, flight: &Flight) -> Mono {
        if self.mutant(Mutant::BeliefTooLong) { now + self.terms.ttl } else { flight.until }
    }

    /// Drains or resumes partitions until the member keeps at most `share`.
    fn settle(&mut self, now: Mono, share: usize) {
        let end = now + self.terms.drain;
        self.holdings.settle(share, end, &mut self.changes);
        if self.mutant(Mutant::ReleaseBeforeDrain) && self.mode == Mode::Run {
            for partition in self.holdings.surplus() {
                self.holdings.give_up(partition);
                self.tell(now);
            }
        }
    }

    /// The time of the next regular tick.
    fn next_tick(&self, now: Mono, flight: &Flight) -> Mono {
        if self.mode == Mode::Run && self.holdings.len() < self.share as usize {
            now + BELOW_SHARE.min(self.period())
        } else {
            self.after(flight.at, self.period()).max(now)
        }
    }

    /// The tick period: a fifth of the TTL.
    fn period(&self) -> Duration {
        self.terms.ttl / 5
    }

    fn patience(&self) -> Option<Duration> {
        Some(self.terms.patience?.min(self.period()))
    }

    /// Adds a period with ± 10 % jitter, so that members that started together do not tick together.
    fn after(&self, at: Mono, period: Duration) -> Mono {
        let parts = mix(self.place ^ self.sequence.rotate_left(32)) % 201;
        at + (period / 1000).saturating_mul(900 + u32::try_from(parts).unwrap_or(0))
    }

    #[inline(always)]
    fn mutant(&self, mutant: Mutant) -> bool {
        #[cfg(feature = "mutants")]
        return self.terms.mutant == Some(mutant);
        #[cfg(not(feature = "mutants"))]
        {
            let _ = mutant;
            false
        }
    }
}

/// The SplitMix64 finalizer. FNV-1a hashes of names that differ only at the end differ in few bits, and this spreads
/// the difference over all 64.
const fn mix(n: u64) -> u64 {
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}
