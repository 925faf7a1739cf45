//! Takes entries from the tenant queues of each broker, and waits for new ones.
//!
//! A take runs on the command connection, so a timer can start one while the read connection waits. A reader has one take
//! outstanding, which also carries its put-backs. Without credit, takes still sort, so that a burst hides no other tenant.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

use super::super::claim::SUSPECT_FROM;
use super::super::deliver::Via;
use super::super::order::QueueId;
use super::super::reader::Reader;
use super::super::streams::partition_of;
use super::super::suspects::Holder;
use super::super::wake::Role;
use super::super::{Consumer, Deliveries, Task};
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, TopicTag};
use crate::key;
use crate::op::Order;
use crate::reply::{Entries, EntriesBuilder, ErrorClass, Reply, StreamId, View};
use crate::script::Lua;
use crate::session::WarningLimit;
use crate::time::Mono;

/// Less credit than this is not divided among brokers.
const MIN_BATCH: u32 = 8;
/// The most entries in one take.
const MAX_BATCH: u32 = 256;
/// The most tenants that count towards a broker's turns, so that a broker with few is still visited.
const MOST_TENANTS: u64 = 32;
/// The virtual time of one entry of a lone tenant.
const STRIDE: u64 = 1_024;
/// The longest rest of a throttled tenant in the script.
const REST: Duration = Duration::from_millis(21);
/// The wait of a tenant whose next message cannot be in flight beside another of this consumer.
const CONFLICT_WAIT: Duration = Duration::from_millis(200);
/// The consumer that makes a tenant wait returns for it after up to this time. A crowd's watcher learns of longer waits.
const OWN_WAIT: Duration = Duration::from_secs(2);
/// The resolution of those returns, in microseconds, so that many tenants share one take.
const TICK_US: u64 = 5_000;

/// What one reader knows about the tenant queues on its broker.
#[derive(Debug, Default)]
pub(in crate::machine::consumer) struct Takes {
    /// The credit that the outstanding take has reserved.
    outstanding: Option<u32>,
    /// A take would probably find entries.
    is_wanted: bool,
    has_unsorted: bool,
    has_waits: bool,
    /// The last take has left out a tenant that fills its share of the ordering queues.
    has_skipped: bool,
    /// The tenants whose waits the next take ends.
    resumed: BTreeSet<Vec<u8>>,
    /// The ordering queues with a put-back that the outstanding take does not know.
    interrupted: BTreeSet<QueueId>,
    /// The last take has left entries that could be taken at once.
    had_more: bool,
    last_stream: u16,
    /// The virtual time of the broker's next turn. Each entry advances it by the inverse of the number of tenants there.
    turn: u64,
    unsorted_warnings: WarningLimit<60>,
}

impl Takes {
    pub(in crate::machine::consumer) fn want(&mut self) {
        self.is_wanted = true;
    }

    /// A message has left an ordering queue.
    pub(in crate::machine::consumer) fn on_unblocked(&mut self) {
        self.is_wanted |= self.has_skipped;
    }

    pub(in crate::machine::consumer) fn on_broker_unready(&mut self) {
        self.is_wanted = self.is_wanted();
        self.resumed.clear();
    }

    pub(in crate::machine::consumer) fn is_running(&self) -> bool {
        self.outstanding.is_some()
    }

    pub(in crate::machine::consumer) fn reserved(&self) -> u32 {
        self.outstanding.unwrap_or(0)
    }

    pub(in crate::machine::consumer) fn is_wanted(&self) -> bool {
        self.is_wanted || !self.resumed.is_empty()
    }

    /// Whether the last take found the queues empty.
    pub(in crate::machine::consumer) fn found_nothing(&self) -> bool {
        !(self.expects_entries() || !self.resumed.is_empty() || self.is_running())
    }

    fn expects_entries(&self) -> bool {
        self.is_wanted || self.has_waits || self.has_skipped
    }

    /// A wait on the read connection has ended. A watcher looks for entries that were put back, and others for news of waits.
    pub(in crate::machine::consumer) fn on_waited(&mut self, has_watched: bool) {
        self.is_wanted |= has_watched || self.has_waits;
    }

    pub(super) fn has_waits(&self) -> bool {
        self.has_waits
    }

    pub(super) fn resume(&mut self, tenant: &[u8]) {
        self.resumed.insert(tenant.into());
    }

    pub(super) fn on_put_back(&mut self, queue: Option<QueueId>) {
        self.interrupted.extend(queue);
        self.has_waits = true;
    }
}

/// The reply of `take_turns.lua`.
struct Taken {
    wait: Option<Duration>,
    unsorted: i64,
    lost: u32,
    last_stream: u16,
    tenants: u64,
    positions: Vec<(u16, StreamId)>,
    batches: Vec<(u16, Entries)>,
}

impl Taken {
    fn parse(reply: &Reply) -> Option<Self> {
        let mut parts = reply.view().items()?;
        let mut number = || parts.next()?.as_int();
        let (wait, unsorted) = (u64::try_from(number()?).ok().map(Duration::from_millis), number()?);
        let (lost, last_stream) = (number()?.try_into().ok()?, number()?.try_into().ok()?);
        let tenants = number()?.try_into().ok()?;
        let stream = |view: View<'_>| u16::try_from(view.as_int()?).ok();
        let position = |(number, id): (View<'_>, View<'_>)| Some((stream(number)?, StreamId::parse(id.as_bytes()?)?));
        let positions = parts.next()?.pairs()?.map(position).collect::<Option<_>>()?;
        let batch = |(number, list)| {
            let mut entries = EntriesBuilder::new();
            entries.claimed(list).ok()?;
            Some((stream(number)?, entries.finish()))
        };
        let batches = parts.next()?.pairs()?.map(batch).collect::<Option<_>>()?;
        Some(Self { wait, unsorted, lost, last_stream, tenants, positions, batches })
    }
}

impl Reader {
    /// Whether a take may visit the partition of `stream`. In an ordered group, claimed entries must be in its queues first.
    fn may_take(&self, stream: u16, order: Order) -> bool {
        let mut both = [stream & !1, stream | 1].into_iter().filter(|stream| self.streams.exists(*stream));
        both.all(|stream| self.may_read(stream) && (order == Order::None || !self.claims.covers_stream(stream)))
    }

    fn could_take(&self) -> bool {
        !self.takes.is_running() && self.is_active() && !self.claims.is_recovering()
    }

    /// Whether the reader waits for new entries and for the ends of the tenants' waits, instead of for a wake-up.
    fn watches(&self, now: Mono) -> bool {
        !self.crowd.is_member() || self.role.term_left(self.session.server_ms(now)).is_some()
    }

    /// If the queues had nothing to take until now, the other members of a crowd are idle and must be woken.
    fn offer_help(&mut self) {
        if self.crowd.is_member() && self.role == Role::None && !self.takes.had_more {
            self.role = Role::Helper;
        }
    }

    /// Makes a take due if a wait has found entries, or if a wait would need the positions that a take returns.
    fn gather_news(&mut self, order: Order, now: Mono) {
        let is_unknown = |(_, stream)| self.fetch.watch.position(stream).is_none() && self.may_take(stream, order);
        let is_resting = !self.takes.is_wanted() && !self.takes.is_running();
        let lacks_position = is_resting && self.watches(now) && self.readable().any(is_unknown);
        self.takes.is_wanted |= self.fetch.watch.take_news() | lacks_position;
    }

    /// The streams of the next take, as the script reads them. Exclusive partitions take turns.
    fn streams_to_visit(&self, order: Order, now: Mono) -> String {
        let mut streams: Vec<u16> =
            self.streams.existing().map(|(_, of)| of).filter(|of| self.may_take(*of, order)).collect();
        let visited = streams.partition_point(|stream| *stream <= self.takes.last_stream);
        streams.rotate_left(visited);
        // The tenant of a job that has ended may have a queue only because another consumer has put a message back.
        let only_resumes = (!self.takes.expects_entries() && self.outbox.put_backs.is_empty()).then(|| "!".into());
        let numbers = streams.iter().map(|stream| format!("{stream} "));
        only_resumes.into_iter().chain(numbers).chain(self.watches(now).then(|| "?".into())).collect()
    }
}

impl Consumer {
    /// Sends the takes and the waits of all readers. Brokers get turns in proportion to their waiting tenants.
    pub(in crate::machine::consumer) fn flush_takes(&mut self, cx: &mut Cx<'_>) {
        let (is_reading, had_credit) = (self.stop.is_none() && !self.paused, self.free() > 0);
        self.readers.iter_mut().for_each(|reader| reader.gather_news(self.spec.order, cx.now.mono));
        let wants = |reader: &Reader| is_reading && reader.takes.is_wanted() && reader.could_take();
        let mut wanting: u32 = self.readers.iter().map(|reader| u32::from(wants(reader))).sum();
        let mut by_turn: SmallVec<_, 8> = self.readers.indexed().map(|(reader, at)| (reader.takes.turn, at)).collect();
        by_turn.sort_unstable();
        for (_, at) in by_turn {
            let free = self.free();
            let Some(reader) = self.readers.get(at).filter(|reader| !reader.takes.is_running()) else { continue };
            let share = free.div_ceil(wanting.max(1)).clamp(MIN_BATCH, MAX_BATCH).min(free).min(reader.fetch.limit());
            wanting -= u32::from(wants(reader));
            let may_send = reader.is_live() || (self.stop.is_some() && reader.session.is_ready());
            if wants(reader) && (share > 0 || reader.takes.has_unsorted || !reader.takes.resumed.is_empty()) {
                self.send_take(at, Some(share), cx);
            } else if may_send && !reader.outbox.put_backs.is_empty() {
                self.send_take(at, None, cx);
            } else if wants(reader) && self.credit.reserved() == 0 {
                self.pass_on(at, cx);
            } else if is_reading && !reader.takes.is_wanted() && reader.could_read() {
                self.await_entries(at, had_credit, cx);
            }
        }
    }

    fn await_entries(&mut self, at: u32, has_credit: bool, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at) else { return };
        if !reader.watches(cx.now.mono) {
            self.follow(at, has_credit, cx);
        } else if reader.readable().all(|(_, stream)| reader.may_take(stream, self.spec.order)) {
            let term = reader.role.term_left(reader.session.server_ms(cx.now.mono));
            self.send_watch(at, term.filter(|_| reader.crowd.is_member()), cx);
        }
    }

    /// Sends the put-backs. With a `count`, the script also sorts, and takes up to that many entries.
    fn send_take(&mut self, at: u32, count: Option<u32>, cx: &mut Cx<'_>) {
        let Some(tenancy) = &self.tenancy else { return };
        let (skipped, each) = (self.blocked_tenants(tenancy), self.most_per_tenant().min(tenancy.burst));
        let Some(reader) = self.readers.get_mut(at) else { return };
        let streams = count.map(|_| reader.streams_to_visit(self.spec.order, cx.now.mono)).unwrap_or_default();
        let (takes, topic, most) = (&mut reader.takes, self.spec.topic.name(), count.unwrap_or(0));
        let keys = [key::tenants(topic, &self.spec.group), key::partition(topic, 0)];
        let (rule, shared) = (tenancy.rule(self.spec.order), if reader.exclusive { 0 } else { reader.streams.len() });
        let fixed = [topic, &self.spec.group, &self.name, &rule, &tenancy.limits];
        let mut words = Vec::from(fixed.map(|word| Bytes::copy_from_slice(word.as_bytes())));
        words.extend(
            [shared.to_string(), most.to_string(), each.to_string(), streams, reader.outbox.put_backs.send()]
                .map(Bytes::from),
        );
        if count.is_some() {
            (takes.is_wanted, takes.has_skipped) = (false, !skipped.is_empty());
            words.extend(mem::take(&mut takes.resumed).iter().map(|tenant| Bytes::from([b"+", &tenant[..]].concat())));
            words.extend(skipped.iter().map(|tenant| Bytes::from([b"-", &tenant[..]].concat())));
        }
        if most > 0 && self.counts_last_attempt_later {
            words.push(format!("={}", self.spec.max_deliveries).into());
        }
        takes.interrupted.clear();
        takes.outstanding = Some(most);
        self.credit.reserve(most);
        self.command(at, Lua::TakeTurns.call(&keys, words), TopicTag::Take { visits: count.is_some() }, cx);
    }

    pub(in crate::machine::consumer) fn on_taken(
        &mut self,
        at: u32,
        has_visited: bool,
        reply: &Reply,
        deliveries: &mut Deliveries,
        cx: &mut Cx<'_>,
    ) {
        if reply.view().as_int() == Some(0) {
            // No resumed tenant had a queue, so the script has done nothing.
            self.end_take(at);
            return;
        }
        let Some(taken) = Taken::parse(reply) else { return self.on_take_refused(at, reply, deliveries, cx) };
        let (Some(asked), Some(reader)) = (self.end_take(at), self.readers.get_mut(at)) else { return };
        for wait in reader.outbox.put_backs.confirm().into_iter().filter(|wait| !wait.is_zero() && *wait <= OWN_WAIT) {
            self.plan_take(at, wait, cx);
        }
        let Some(reader) = self.readers.get_mut(at).filter(|_| has_visited) else { return };
        let (now, has_more, found) = (cx.now.mono, taken.wait == Some(Duration::ZERO), !taken.batches.is_empty());
        if has_more {
            reader.offer_help();
        }
        reader.fetch.watch.set_positions(&taken.positions);
        reader.fetch.grow_batch();
        let (watches, takes) = (reader.watches(now), &mut reader.takes);
        (takes.is_wanted, takes.has_unsorted) = (takes.is_wanted || has_more, taken.unsorted == 1);
        takes.had_more = has_more;
        if !has_more {
            takes.has_waits = taken.wait.is_some() || !reader.outbox.put_backs.is_empty();
        }
        if asked > 0 {
            takes.last_stream = taken.last_stream;
        }
        let longest = if watches { cx.config.timing.block } else { REST };
        if let Some(wait) = taken.wait.filter(|wait| (watches || found) && !has_more && *wait <= longest) {
            self.plan_take(at, wait, cx);
        }
        if taken.unsorted == 2 {
            self.report_unsorted(at, cx);
        }
        *if found { &mut cx.stats.reads } else { &mut cx.stats.empty_reads } += 1;
        self.report(at, 0, 0, taken.lost, cx);
        if found {
            self.end_turn(at, &taken);
        }
        for (stream, entries) in taken.batches {
            self.deliver(at, entries, Via::Take(stream), deliveries, cx);
        }
        if found {
            self.pass_on(at, cx);
        }
    }

    fn end_turn(&mut self, at: u32, taken: &Taken) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        let (began, count) = (reader.takes.turn, taken.batches.iter().map(|(_, of)| of.len() as u64).sum::<u64>());
        reader.takes.turn += count * STRIDE / taken.tenants.clamp(1, MOST_TENANTS);
        // A broker that is idle or slow saves up few turns.
        let earliest = began.saturating_sub(2 * STRIDE);
        self.readers.iter_mut().for_each(|reader| reader.takes.turn = reader.takes.turn.max(earliest));
    }

    fn plan_take(&mut self, at: u32, after: Duration, cx: &mut Cx<'_>) {
        self.plan(Mono((cx.now.mono + after).0.next_multiple_of(TICK_US)), Task::Take(at), cx);
    }

    /// Handles the end of a tenant's wait. A member of a crowd that has no credit leaves the tenant to another.
    pub(in crate::machine::consumer) fn on_take_time(&mut self, at: u32) {
        if let Some(reader) = self.readers.get_mut(at) {
            reader.takes.want();
            reader.offer_help();
        }
    }

    fn report_unsorted(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at) else { return };
        if !reader.takes.unsorted_warnings.admit(cx.now.mono) {
            return;
        }
        let (topic, group) = (self.spec.topic.name(), &self.spec.group);
        let message =
            format!("the broker is too full to sort the newest messages of {topic} by tenant for group {group}");
        let warning = Diagnostic::warning("tenants_unsorted", message).with_broker(reader.session.endpoint().clone());
        cx.report(warning.with_remedy("they wait behind the older messages of all tenants; raise maxmemory"));
    }

    fn on_take_refused(&mut self, at: u32, reply: &Reply, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        // The script may have failed after it took entries.
        self.on_take_orphan(at);
        let Some(reader) = self.readers.get_mut(at) else { return };
        match reply {
            // The entries stay pending, and other consumers claim them.
            _ if self.stop.is_some() => reader.outbox.put_backs.clear(),
            Reply::Error(error) if error.class() == ErrorClass::NoGroup => self.rejoin(at, deliveries, cx),
            Reply::Error(error) => {
                if error.class() == ErrorClass::WrongType {
                    self.check_types(at, cx);
                }
                self.back_off(at, "reading the tenant queues (EVAL)", error, cx);
            }
            _ => cx.stats.misshapen += 1,
        }
    }

    /// Handles a lost reply. Any entries that the script took are orphaned.
    pub(in crate::machine::consumer) fn on_take_orphan(&mut self, at: u32) {
        let (Some(asked), Some(reader)) = (self.end_take(at), self.readers.get_mut(at)) else { return };
        reader.outbox.put_backs.requeue_sent();
        reader.takes.is_wanted = true;
        if asked > 0 {
            reader.fetch.shrink_batch(asked);
            self.restart_recovery(at);
        }
    }

    /// Frees the credit of the outstanding take, and returns it.
    fn end_take(&mut self, at: u32) -> Option<u32> {
        let reader = self.readers.get_mut(at)?;
        let reserved = reader.takes.outstanding.take()?;
        reader.wake_lease();
        self.credit.unreserve(reserved);
        Some(reserved)
    }

    /// Puts an entry that has just arrived back if it must not be delivered yet. Returns whether it did.
    pub(in crate::machine::consumer) fn turns_away(
        &mut self,
        (at, stream): (u32, u16),
        (batch, index): (&Entries, usize),
        via: Via,
        deliveries: &Deliveries,
    ) -> bool {
        let (entry, count) = (batch.id(index), batch.deliveries(index));
        let queue = self.queue_of(at, partition_of(stream), batch.field(index, b"key"));
        // Another consumer may have claimed and put back an entry whose handler still runs here.
        let is_held = || self.held_of(at, stream, false, deliveries).any(|held| held == entry);
        let has_suspect = self.suspects > 0 || self.holder == Holder::Other;
        let conflicts = (count > SUSPECT_FROM && has_suspect) || (count > 1 && is_held());
        let Some(reader) = self.readers.get_mut(at) else { return false };
        let would_overtake = queue.is_some_and(|queue| reader.takes.interrupted.contains(&queue));
        let wait = match via {
            Via::Take(_) if conflicts => CONFLICT_WAIT,
            Via::Take(_) if !would_overtake && reader.may_take(stream, self.spec.order) => return false,
            _ => Duration::ZERO,
        };
        reader.outbox.put_backs.push((stream, entry), count, wait);
        reader.takes.on_put_back(queue);
        reader.takes.want();
        true
    }
}
