//! One subscription on one broker: reading and delivering messages.
//!
//! A broker whose last read returned messages is asked for a batch that fits the available credit. Every other broker
//! gets a blocking read for one message, without reserved credit: a broker with no read outstanding would keep its
//! messages. If that message arrives when no credit is left, it is released immediately.
//!
//! A broker serves its blocked readers in order of arrival. If consumers with less credit than brokers queued in the
//! same order everywhere, each would get a message from every broker and release all but one. So their waits end at a
//! different random phase on each broker.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::consumer::{Consumer, Held, Location, Task};
use super::lease::Lease;
use super::recovery::Recovery;
use super::settle::{Action, Settlement, confirm_settlement};
use super::sweep::{Sweep, raw};
use crate::command::list::OnList;
use crate::command::{Arg, Command};
use crate::effect::{Cx, Effect, ListTag, Route};
use crate::id::{BrokerId, DeliveryId, Slab};
use crate::mutant::Mutant;
use crate::op::Settled;
use crate::output::{Delivery, Event, Warning};
use crate::reply::{Entries, ErrorClass, ErrorReply, Reply};
use crate::script::Script;
use crate::session::{Contact, Ignored, Offer, Session, Share, StoreMatch, Window};
use crate::time::Mono;

/// The maximum number of messages in one reply, and its approximate maximum size.
const MAX_BATCH: u32 = 256;
const MAX_BYTES: i64 = 1 << 20;

/// The backoff after an error reply. It is shorter for full memory, which may be freed soon.
const BACKOFF_OOM: Duration = Duration::from_millis(500);
const BACKOFF: Duration = Duration::from_secs(5);

/// A subscription's state on one broker. It outlives the broker while settlements for its store are queued.
#[derive(Debug)]
pub(super) struct Reader {
    /// `None` while no member of the fleet has this store.
    pub(super) broker: Option<BrokerId>,
    pub(super) session: Session,
    /// Reads are paused after an error reply.
    pub(super) backing_off: bool,
    /// The last read returned messages, or there has been no read yet.
    pub(super) found: bool,
    previous: Previous,
    share: Share,
    pub(super) read: Option<Read>,
    /// The number of in-flight messages.
    pub(super) held: u32,
    /// Settlements that are not sent yet.
    pub(super) settlements: VecDeque<Settlement>,
    /// Settlements that were sent and await a reply, by command serial. Replies can be out of order, because a script
    /// is sent again after `NOSCRIPT`.
    pub(super) unconfirmed: BTreeMap<u32, Vec<Settlement>>,
    pub(super) commands: u32,
    /// Lease renewals that await a reply, by command serial.
    pub(super) renewing: BTreeMap<u32, Vec<(DeliveryId, Lease)>>,
    pub(super) sweep: Sweep,
    pub(super) recovery: Recovery,
    pub(super) ignored: Ignored,
}

/// How the previous read ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Previous {
    /// A blocking read timed out while credit was available, so the next one continues its phase.
    TimedOut,
    /// A blocking read returned a message, which says little about a backlog.
    Woken,
    Other,
}

/// An outstanding read on the read connection.
#[derive(Debug)]
pub(super) struct Read {
    /// The keys that will hold the messages. Empty with `at_most_once`.
    leases: Vec<Lease>,
    kind: ReadKind,
    pub(super) reserved: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadKind {
    /// A script that takes a batch, with reserved credit.
    Takes,
    /// A blocking read for one message, which reserves no credit.
    Waits,
    /// `LLEN`, which shows whether taking a batch is worth scarce credit.
    Counts,
}

impl Reader {
    fn new(contact: &Contact) -> Self {
        Self {
            broker: None,
            session: Session::new(contact),
            backing_off: false,
            found: true,
            previous: Previous::Other,
            share: Share::default(),
            read: None,
            held: 0,
            settlements: VecDeque::new(),
            unconfirmed: BTreeMap::new(),
            ignored: Ignored::default(),
            commands: 0,
            renewing: BTreeMap::new(),
            sweep: Sweep::default(),
            recovery: Recovery::default(),
        }
    }

    /// Whether leases are named so that `@imqueue/core` does not find them. It returns an expired lease to the key made
    /// of the lease's first two parts, which in a namespace is not the queue.
    pub(super) fn holds_apart(&self) -> bool {
        self.sweep.apart || self.session.is_namespaced()
    }

    /// Whether the store appears to have left this broker.
    pub(super) fn has_moved(&self, now: Mono) -> bool {
        self.broker.is_none() || self.session.has_moved(now)
    }

    /// Whether the slot can be reused.
    fn is_vacant(&self) -> bool {
        self.broker.is_none() && self.held == 0 && self.settlements.is_empty()
    }

    /// Settlements other than releases that the broker has not confirmed.
    pub(super) fn unconfirmed(&self) -> usize {
        self.settlements
            .iter()
            .chain(self.unconfirmed.values().flatten())
            .filter(|settlement| settlement.action != Action::Release)
            .count()
    }

    fn may_read(&self) -> bool {
        self.session.is_ready() && self.session.is_read_ready() && self.read.is_none() && !self.backing_off
    }

    /// Whether no messages were left on the broker at the last contact.
    pub(super) fn is_drained(&self) -> bool {
        self.held == 0 && !self.found && self.is_flushed() && !self.sweep.has_delayed() && !self.recovery.has_leases()
    }

    /// Whether a stopping subscription has nothing more to send to this broker or receive from it.
    pub(super) fn is_done(&self) -> bool {
        self.is_flushed() && self.read.is_none() && !self.recovery.is_leaving()
    }

    /// Whether no settlement needs to reach the broker. Lease expiry replaces a release on an unavailable broker, and
    /// any settlement on one that has left. It cannot replace the settlement of a message that is only in this process.
    fn is_flushed(&self) -> bool {
        let is_moot = |settlement: &Settlement| settlement.action == Action::Release || self.broker.is_none();
        let is_there = |settlement: &Settlement| matches!(settlement.location, Location::Leased(_));
        let is_found = |settlement: &Settlement| {
            !self.session.is_ready() && settlement.confirm.is_none() && is_there(settlement) && is_moot(settlement)
        };
        self.settlements.iter().all(is_found) && self.unconfirmed.is_empty()
    }
}

impl Consumer {
    /// Starts or resumes reading from a broker. If the store was known at another address, its state moves here.
    pub(super) fn on_broker_ready(
        &mut self,
        broker: BrokerId,
        contact: &Contact,
        deliveries: &mut Slab<DeliveryId, Held>,
        cx: &mut Cx<'_>,
    ) {
        let mut known = self.readers.iter().position(|reader| reader.broker == Some(broker));
        if let Some(at) = known
            && self
                .readers
                .get(at)
                .is_some_and(|reader| reader.session.identity().compare(contact.identity()) == StoreMatch::Different)
        {
            // The in-flight messages and the outstanding read belong to the old store.
            self.detach(at, cx);
            cx.effect(Effect::CloseReader { sub: self.id, broker });
            known = None;
        }
        // A read that hangs at another address of the same server process can still take messages, so it must be
        // killed.
        let mut gone = self.readers.iter_mut().filter(|reader| reader.broker.is_none());
        let lost_client = gone.find_map(|reader| reader.session.take_stale_client_of(contact.identity()));
        let at = known.unwrap_or_else(|| self.new_reader(contact));
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.session.set_stale_client(lost_client);
        reader.session.on_ready(contact);
        reader.found = true;
        reader.backing_off = false;
        reader.previous = Previous::Other;
        reader.sweep.stop_following();
        reader.recovery.on_connected();
        if known.is_none() {
            reader.broker = Some(broker);
            cx.effect(Effect::OpenReader { sub: self.id, broker, name: self.spec.connection() });
        }
        // Stop waiting for the store's previous address. If this broker was already known, the other may be a clone
        // that does not have our leases, so wait until that one counts as moved. The leases last long enough for this.
        for old in 0..self.readers.len() {
            let is_left =
                |reader: &&Reader| !reader.session.is_ready() && (known.is_none() || reader.has_moved(cx.now.mono));
            let left = self
                .readers
                .get(old)
                .filter(is_left)
                .filter(|reader| reader.session.identity().shares_store(contact.identity()));
            if let Some(before) = left.and_then(|reader| reader.broker) {
                self.detach(old, cx);
                cx.effect(Effect::CloseReader { sub: self.id, broker: before });
            }
        }
        self.follow_moved_stores(deliveries, cx);
        let at = u32::try_from(at).unwrap_or(u32::MAX);
        self.renew_at(at, deliveries, cx);
        self.move_due(at, cx);
        self.sweep(at, cx);
    }

    /// Detaches a reader whose broker has left or has another store. Its outstanding commands will get no reply.
    pub(super) fn detach(&mut self, at: usize, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.broker = None;
        reader.session.on_detach(cx.now.mono);
        let unconfirmed = reader.unconfirmed.keys().map(|number| ListTag::Settle(*number));
        let renewing = reader.renewing.keys().map(|number| ListTag::Renew(*number));
        let open: Vec<ListTag> = unconfirmed.chain(renewing).chain([ListTag::Read, ListTag::Leave]).collect();
        let at = u32::try_from(at).unwrap_or(u32::MAX);
        open.into_iter().for_each(|tag| self.on_orphan(at, tag, true, cx));
    }

    /// Creates a reader in a vacant or new slot, and returns its index.
    fn new_reader(&mut self, contact: &Contact) -> usize {
        let at = self.readers.iter().position(Reader::is_vacant).unwrap_or(self.readers.len());
        let reader = Reader::new(contact);
        match self.readers.get_mut(at) {
            Some(location) => *location = reader,
            None => self.readers.push(reader),
        }
        at
    }

    /// The available credit.
    fn available(&self) -> u32 {
        let limit = self.window.as_ref().map_or(u32::MAX, |window| window.limit(0));
        self.credit.available(limit.min(self.spec.in_flight))
    }

    /// Sends a read to every broker that has none outstanding, if credit is available.
    pub(super) fn send_reads(&mut self, cx: &mut Cx<'_>) {
        if self.stop.is_some() || self.available() == 0 {
            return;
        }
        let mut with_backlog = self.readers.iter().filter(|reader| reader.may_read() && reader.found).count();
        let total = self.window.as_ref().map_or(u32::MAX, Window::expected_limit).min(self.spec.in_flight);
        let brokers = self.readers.iter().filter(|reader| reader.session.is_read_ready()).count();
        let is_scarce = (self.available() as usize) < brokers;
        let (from, count) = (self.credit.next_broker(), self.readers.len());
        for at in (0..count).map(|n| (from + n) % count) {
            let Some(reader) = self.readers.get(at).filter(|reader| reader.may_read()) else { continue };
            if !reader.found {
                self.wait_for_one(at, is_scarce && reader.previous != Previous::TimedOut, cx);
                continue;
            }
            let available = self.available();
            if reader.previous == Previous::Woken && (total as usize) < brokers {
                let command = raw(&["LLEN", self.spec.list.queue().as_str()]);
                self.read(at, command, Read { leases: Vec::new(), kind: ReadKind::Counts, reserved: 0 }, cx);
            } else if available > 0 {
                let size = reader.share.read_size(Offer::new(total, available, brokers, with_backlog));
                self.take_many(at, size.min(MAX_BATCH), cx);
                self.credit.rotate_past(at);
            }
            with_backlog -= 1;
        }
    }

    fn take_many(&mut self, at: usize, most: u32, cx: &mut Cx<'_>) {
        let leases = self.new_leases(at, most, cx);
        let held = leases.iter().map(|lease| self.leases.key(*lease, &self.spec));
        let keys = core::iter::once(self.spec.list.queue().clone()).chain(held).collect();
        // Use a script even without leases, to limit the size of the reply. `RPOP` counts messages, not bytes, and with
        // `at_most_once` a reply that is too large to receive would lose its messages.
        let command = Script::ListTake.call(keys, alloc::vec![Arg::Int(MAX_BYTES), most.into()]);
        self.credit.reserve(most);
        self.read(at, command, Read { leases, kind: ReadKind::Takes, reserved: most }, cx);
    }

    fn wait_for_one(&mut self, at: usize, shifts_phase: bool, cx: &mut Cx<'_>) {
        let leases = self.new_leases(at, 1, cx);
        let from = self.spec.list.queue().clone();
        let longest = cx.config.timing.block;
        let block = if shifts_phase { self.phases.duration(Duration::ZERO, longest) } else { longest };
        let block_ms = u32::try_from(block.as_millis()).unwrap_or(u32::MAX);
        let command = match leases.first() {
            Some(lease) => OnList::Take { from, to: self.leases.key(*lease, &self.spec), block_ms },
            None => OnList::Pop { from, block_ms },
        };
        self.read(at, Command::List(command), Read { leases, kind: ReadKind::Waits, reserved: 0 }, cx);
    }

    /// Leases for `count` messages, or none with `at_most_once`.
    fn new_leases(&mut self, at: usize, count: u32, cx: &Cx<'_>) -> Vec<Lease> {
        let Some(reader) = self.readers.get(at).filter(|_| self.spec.safe) else { return Vec::new() };
        let (server_ms, apart) = (reader.session.server_ms(cx.now.mono), reader.holds_apart());
        (0..count).map(|_| self.leases.next(server_ms, apart)).collect()
    }

    fn read(&mut self, at: usize, command: Command, read: Read, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let Some(broker) = reader.broker else { return };
        reader.read = Some(read);
        reader.share.on_read_sent(&self.credit);
        let route = Route::List(self.id, ListTag::Read);
        cx.effect(Effect::ReaderCommand { sub: self.id, broker, command, route });
    }

    /// Handles the reply to a read.
    pub(super) fn on_read(&mut self, at: u32, reply: &Reply, deliveries: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        let has_credit = self.available() > 0;
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let Some(read) = reader.read.take() else { return };
        self.credit.unreserve(read.reserved);
        reader.previous = Previous::Other;
        if read.kind == ReadKind::Counts {
            // After an error, the script runs or reports it.
            reader.found = reply.view().as_int() != Some(0);
            return;
        }
        if let Reply::Error(error) = reply {
            return self.on_read_refused(at, error, cx);
        }
        // `BRPOP` returns the name of the list before the message.
        let batch = Entries::of_values(reply, usize::from(read.kind == ReadKind::Waits && read.leases.is_empty()));
        reader.found = !batch.is_empty();
        if read.kind == ReadKind::Takes {
            reader.share.on_read(batch.len(), read.reserved, 1, &mut self.credit);
        } else if reader.found {
            reader.previous = Previous::Woken;
        } else if has_credit {
            reader.previous = Previous::TimedOut;
        }
        *(if batch.is_empty() { &mut cx.stats.empty_reads } else { &mut cx.stats.reads }) += 1;
        self.deliver(at, &Arc::new(batch), &read, deliveries, cx);
    }

    fn deliver(
        &mut self,
        at: u32,
        batch: &Arc<Entries>,
        read: &Read,
        deliveries: &mut Slab<DeliveryId, Held>,
        cx: &mut Cx<'_>,
    ) {
        for index in 0..batch.len() {
            // Reserved credit holds even if the prefetch window has shrunk since.
            let fits = index < read.reserved as usize || self.available() > 0;
            let Some(reader) = self.readers.get_mut(at as usize) else { return };
            let Some(broker) = reader.broker else { return };
            let location = match read.leases.get(index) {
                Some(lease) => Location::Leased([*lease].into()),
                None => Location::Local(batch.field_slice(index, b"").unwrap_or_default()),
            };
            if self.stop.is_some() || !fits {
                reader.settlements.push_back(Settlement::new(Action::Release, location, None));
                continue;
            }
            if cx.mutant(Mutant::ListDoneAtDelivery) {
                reader.settlements.push_back(Settlement::new(Action::Done, location.clone(), None));
            }
            reader.held += 1;
            self.credit.on_delivered();
            let value = batch.field(index, b"").unwrap_or_default();
            let held = Held::new(self.id, at, location, value);
            if let Some(window) = &mut self.window {
                window.on_fetched(held.bytes, cx.now.mono);
            }
            let delivery = deliveries.insert(held);
            cx.stats.delivered += 1;
            cx.event(Event::Delivery(Delivery {
                delivery,
                sub: self.id,
                broker,
                partition: 0,
                retry: false,
                deliveries: 1,
                attempt: 1,
                fence: None,
                batch: batch.clone(),
                index: u32::try_from(index).unwrap_or(u32::MAX),
            }));
        }
    }

    fn on_read_refused(&mut self, at: u32, error: &ErrorReply, cx: &mut Cx<'_>) {
        let is_full = error.class() == ErrorClass::Oom;
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        reader.backing_off = true;
        // A full server refuses a blocking move but runs the script, so use the script next.
        reader.found = true;
        if !is_full {
            let what = "reading a list queue";
            let warning = Warning::Refused {
                broker: reader.session.endpoint().clone(),
                what,
                error: alloc::string::String::from(error.text()),
            };
            cx.event(Event::Warning(warning.into()));
        }
        self.agenda.plan_only(cx.now.mono + if is_full { BACKOFF_OOM } else { BACKOFF }, Task::Resume(at), cx);
    }

    pub(super) fn resume(&mut self, at: u32) {
        if let Some(reader) = self.readers.get_mut(at as usize) {
            reader.backing_off = false;
        }
    }

    /// Handles a command that will get no reply. `sent` says whether it was written to the socket.
    pub(super) fn on_orphan(&mut self, at: u32, tag: ListTag, sent: bool, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        match tag {
            ListTag::Read => {
                let Some(read) = reader.read.take() else { return };
                self.credit.unreserve(read.reserved);
                reader.found |= read.kind != ReadKind::Waits;
                // The read may have moved messages to these keys. They were never delivered, so release them.
                let taken = read.leases.into_iter().filter(|_| sent);
                let back = |lease| Settlement::new(Action::Release, Location::Leased([lease].into()), None);
                reader.settlements.extend(taken.map(back));
            }
            ListTag::Settle(number) => {
                for settlement in reader.unconfirmed.remove(&number).into_iter().flatten() {
                    // Settling a lease key twice is harmless. Pushing a message that was only in this process twice
                    // would duplicate it.
                    if sent && matches!(settlement.location, Location::Local(_)) {
                        confirm_settlement(
                            settlement.confirm,
                            Settled::Lost("the connection was lost before the reply".into()),
                            cx,
                        );
                    } else {
                        reader.settlements.push_back(settlement.repeated());
                    }
                }
            }
            ListTag::Renew(number) => drop(reader.renewing.remove(&number)),
            ListTag::Leave => reader.recovery.on_left(),
            ListTag::Delayed | ListTag::Overdue => reader.sweep.on_check_ended(),
            // These commands are repeated when the broker is ready again.
            ListTag::Due
            | ListTag::Notifications
            | ListTag::Heartbeat
            | ListTag::Scan
            | ListTag::Recovered
            | ListTag::OldClient => {}
        }
    }
}
