//! Requeueing the messages of dead consumers, at a cost that does not grow with the keyspace.
//!
//! Only `SCAN` finds lease keys, and it visits every key of the broker. So there are two kinds of scan:
//!
//! - Each consumer keeps an entry in the queue's registry, a hash, alive with a heartbeat. When an entry has been silent
//!   for 30 s, one consumer *adopts* it and runs a *full scan*. It requeues the leases that it finds as they expire, which is
//!   at least 60 s after the crash, and then deletes the entry. If the adopter dies too, another consumer adopts both.
//! - Other clients write no entry. For their leases, the consumers take turns to advance a *background scan* by
//!   [`PAGES_PER_TURN`] pages in each period. The registry holds its cursor.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use super::consumer::{Consumer, Task};
use super::lease::{LEASE, RENEW_INTERVAL, held_until};
use super::sweep::raw;
use crate::command::Command;
use crate::effect::{Cx, Effect, ListTag, Route};
use crate::key::Key;
use crate::list::PAGES_PER_TURN;
use crate::mutant::Mutant;
use crate::reply::{Reply, View};
use crate::script::{Lua, Script};
use crate::session::Counted;

/// How long an expired lease is left alone after it was found, in milliseconds. `@imqueue/core` before version 3 sets the
/// deadline when it starts to wait, so a message that it has just received can look expired.
const GRACE_MS: i64 = 1_000;
/// A full scan waits for the leases that expire within this time. The margin allows for the owner's estimate of the
/// server's clock.
const HORIZON_MS: i64 = LEASE.as_millis() as i64 + 10_000;
/// After an outage, the time that a consumer has to renew its leases, beyond its longest backoff.
const LATE_RENEWAL: Duration = Duration::from_secs(5);
/// The maximum number of leases that one command requeues.
const MAX_REQUEUE: usize = 256;

/// The recovery state of one reader, for its current connection.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    membership: Membership,
    /// The number of heartbeats that await a reply.
    heartbeats: u32,
    /// Registry entries name this consumer as their adopter.
    has_adopted: bool,
    /// A full scan must start, or start again.
    needs_full_scan: bool,
    scan: Option<Scan>,
    /// Where the background scan continues.
    cursor: u64,
    /// Lease keys to requeue, each with the server time from which that is allowed, in milliseconds.
    expiring: BTreeMap<String, i64>,
    /// The latest turn found leases, or consumers that report some.
    found_leases: bool,
    /// The registry last showed consumers that hold messages. Unlike other clients, they renew their leases.
    has_holders: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Membership {
    /// No heartbeat was sent on this connection.
    #[default]
    New,
    Joined,
    /// The command that deletes the registry entry awaits its reply.
    Leaving,
    Left,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scan {
    Full,
    /// `others_hold` says whether the registry shows leases that these pages may miss.
    Background {
        from: u64,
        pages_left: u32,
        others_hold: bool,
    },
}

impl Recovery {
    /// Forgets the work of the previous connection. The first heartbeat returns the entries that are still adopted.
    pub(super) fn on_connected(&mut self) {
        *self = Self { cursor: self.cursor, found_leases: self.has_leases(), ..Self::default() };
    }

    /// Whether other consumers, dead or alive, are known to hold messages.
    pub(super) fn has_leases(&self) -> bool {
        self.found_leases || !self.expiring.is_empty() || self.needs_full_scan || self.scan == Some(Scan::Full)
    }

    /// Whether the registry entry is being deleted.
    pub(super) fn is_leaving(&self) -> bool {
        self.membership == Membership::Leaving
    }

    /// Records the reply to the deletion of the registry entry, or that none will come.
    pub(super) fn on_left(&mut self) {
        self.membership = Membership::Left;
    }

    /// Whether every lease of the adopted consumers has been requeued.
    fn has_finished(&self) -> bool {
        let is_scanned = !self.needs_full_scan && self.scan != Some(Scan::Full);
        self.has_adopted && self.heartbeats == 0 && is_scanned && self.expiring.is_empty()
    }
}

impl Consumer {
    /// Renews this consumer's registry entry, and asks for dead consumers and for a turn at the background scan.
    pub(super) fn heartbeat(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let event = match reader.recovery.membership {
            Membership::New => "connect",
            Membership::Joined => "renew",
            Membership::Leaving | Membership::Left => return,
        };
        reader.recovery.membership = Membership::Joined;
        self.send_heartbeat(at, event, ListTag::Heartbeat, cx);
    }

    /// Deletes the registry entries of a stopping consumer on the brokers where it holds no lease. An entry that stays
    /// costs another consumer a full scan.
    pub(super) fn leave_registries(&mut self, cx: &mut Cx<'_>) {
        if self.stop.is_none() || self.credit.held() > 0 {
            return;
        }
        for at in 0..u32::try_from(self.readers.len()).unwrap_or(u32::MAX) {
            let Some(reader) = self.readers.get_mut(at as usize) else { return };
            if reader.session.is_ready() && reader.is_done() && reader.recovery.membership == Membership::Joined {
                reader.recovery.membership = Membership::Leaving;
                self.send_heartbeat(at, "leave", ListTag::Leave, cx);
            }
        }
    }

    fn send_heartbeat(&mut self, at: u32, event: &str, tag: ListTag, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let has_finished = reader.recovery.has_finished();
        reader.recovery.has_adopted &= !has_finished;
        reader.recovery.heartbeats += 1;
        let held = if self.spec.safe { reader.held } else { 0 }.to_string();
        let (registry, id, finished) =
            (self.spec.list.registry(), self.leases.consumer_id(), if has_finished { "1" } else { "0" });
        self.command(at, Command::script(Lua::ListHeartbeat, &[registry], &[&id, &held, event, finished]), tag, cx);
    }

    pub(super) fn on_heartbeat(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let server_ms = reply.view().as_int();
        self.set_follower(at, server_ms, cx);
        let Some(recovery) = self.readers.get_mut(at as usize).map(|reader| &mut reader.recovery) else { return };
        recovery.heartbeats = recovery.heartbeats.saturating_sub(1);
        let mut parts = reply.view().items().into_iter().flatten();
        if parts.next().and_then(View::as_int) == Some(1) {
            (recovery.has_adopted, recovery.needs_full_scan) = (true, true);
        }
        let cursor = parts.next().and_then(parse_cursor);
        let others_hold = parts.next().and_then(View::as_int).is_some_and(|held| held > 0);
        recovery.has_holders = others_hold || (recovery.has_holders && cursor.is_none());
        if recovery.scan.is_some() {
            return;
        }
        recovery.found_leases = false;
        // Only nil and the time mean that it is another consumer's turn. After an error, continue from this consumer's
        // own cursor.
        if recovery.needs_full_scan {
            self.start_full_scan(at, cx);
        } else if server_ms.is_none() && !matches!(reply, Reply::Nil) {
            let from = cursor.unwrap_or(recovery.cursor);
            recovery.scan = Some(Scan::Background { from, pages_left: PAGES_PER_TURN, others_hold });
            self.scan(at, from, cx);
        }
    }

    fn start_full_scan(&mut self, at: u32, cx: &mut Cx<'_>) {
        if let Some(reader) = self.readers.get_mut(at as usize) {
            (reader.recovery.scan, reader.recovery.needs_full_scan) = (Some(Scan::Full), false);
            self.scan(at, 0, cx);
        }
    }

    fn scan(&self, at: u32, cursor: u64, cx: &mut Cx<'_>) {
        let (cursor, pattern) = (cursor.to_string(), self.spec.list.lease_pattern());
        self.command(at, raw(&["SCAN", &cursor, "MATCH", &pattern, "COUNT", "1000"]), ListTag::Scan, cx);
    }

    pub(super) fn on_scanned(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let (now_ms, recovery) = (reader.session.server_ms(cx.now.mono), &mut reader.recovery);
        let Some(scan) = recovery.scan.take() else { return };
        let mut parts = reply.view().items().into_iter().flatten();
        let (Some(cursor), Some(keys)) = (parts.next().and_then(parse_cursor), parts.next().and_then(View::items))
        else {
            // The server refuses `SCAN`. Consuming works without it, and the next heartbeat tries again.
            recovery.needs_full_scan |= scan == Scan::Full;
            return;
        };
        let horizon_ms = now_ms.saturating_add(if scan == Scan::Full { HORIZON_MS } else { 0 });
        let excused = reader.session.excuses_silence_until(RENEW_INTERVAL + LATE_RENEWAL).since(cx.now.mono);
        let excused_ms = if recovery.has_holders { i64::try_from(excused.as_millis()).unwrap_or(0) } else { 0 };
        let earliest_ms = now_ms.saturating_add(excused_ms);
        let known = recovery.expiring.len();
        for key in keys.filter_map(View::as_str) {
            let Some(until_ms) = held_until(key, self.spec.list.queue()) else { continue };
            recovery.found_leases = true;
            // A live consumer renames or deletes the key in time, and requeueing it then has no effect.
            if until_ms < horizon_ms && !cx.mutant(Mutant::ListSweepNever) {
                recovery.expiring.entry(key.to_string()).or_insert(until_ms.max(earliest_ms).saturating_add(GRACE_MS));
            }
        }
        let has_more = recovery.expiring.len() > known;
        self.continue_scan(at, scan, cursor, cx);
        if has_more {
            self.requeue_expired(at, cx);
        }
    }

    fn continue_scan(&mut self, at: u32, scan: Scan, cursor: u64, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let recovery = &mut reader.recovery;
        match scan {
            _ if matches!(recovery.membership, Membership::Leaving | Membership::Left) => {}
            Scan::Full if cursor != 0 => {
                recovery.scan = Some(scan);
                self.scan(at, cursor, cx);
            }
            _ if recovery.needs_full_scan => self.start_full_scan(at, cx),
            Scan::Full => {}
            Scan::Background { from, pages_left: left @ 2.., others_hold } if cursor != 0 => {
                recovery.scan = Some(Scan::Background { from, pages_left: left - 1, others_hold });
                self.scan(at, cursor, cx);
            }
            Scan::Background { from, others_hold, .. } => {
                recovery.cursor = cursor;
                // Otherwise this turn has covered the whole keyspace.
                if let Some(broker) = reader.broker.filter(|_| from != 0 || cursor != 0) {
                    recovery.found_leases |= others_hold;
                    let (registry, cursor) = (self.spec.list.registry(), cursor.to_string());
                    let command = Command::script(Lua::ListCursor, &[registry], &[&cursor]);
                    cx.effect(Effect::Command { broker, command, route: Route::Discard });
                }
            }
        }
    }

    /// Requeues the messages of the leases that have expired, and waits for the next one.
    pub(super) fn requeue_expired(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize).filter(|reader| reader.session.is_ready()) else { return };
        let now_ms = reader.session.server_ms(cx.now.mono);
        let expiring = core::mem::take(&mut reader.recovery.expiring).into_iter();
        let (expired, later): (BTreeMap<_, _>, _) = expiring.partition(|(_, from_ms)| *from_ms <= now_ms);
        if let Some(next_ms) = later.values().min() {
            // At most one round a second, so that leases with nearby deadlines share a command and keep their order.
            let wait_ms = next_ms.saturating_sub(now_ms).clamp(GRACE_MS, HORIZON_MS).unsigned_abs();
            self.agenda.plan_only(cx.now.mono + Duration::from_millis(wait_ms), Task::Requeue(at), cx);
        }
        reader.recovery.expiring = later;
        self.requeue(at, expired.into_keys().collect(), cx);
    }

    /// Requeues to this subscription's queue. `@imqueue/core` derives the queue from the first two parts of the lease
    /// key, which loses the messages of queues with a colon in their name.
    fn requeue(&mut self, at: u32, mut leases: Vec<String>, cx: &mut Cx<'_>) {
        let queue = match self.spec.list.queue().as_str() {
            // The name that `@imqueue/core` derives.
            queue if cx.mutant(Mutant::ListNameCut) => {
                queue.splitn(3, ':').take(2).collect::<Vec<_>>().join(":").into()
            }
            queue => Key::from(queue),
        };
        // Requeue the latest deadline first, so that the oldest message ends up at the front.
        leases.sort_by_key(|key| core::cmp::Reverse(held_until(key, self.spec.list.queue())));
        for leases in leases.chunks(MAX_REQUEUE) {
            let keys = core::iter::once(queue.clone()).chain(leases.iter().map(|key| key.as_str().into())).collect();
            self.command(at, Script::ListBack.call(keys, Vec::new()), ListTag::Recovered, cx);
        }
    }

    pub(super) fn on_recovered(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let count = reply.view().as_int().and_then(|count| u64::try_from(count).ok()).unwrap_or(0);
        cx.stats.claimed = cx.stats.claimed.saturating_add(count);
        self.tally.add(Counted::Claimed, count);
        if let Some(reader) = self.readers.get_mut(at as usize) {
            reader.found |= count > 0;
            reader.recovery.needs_full_scan |= matches!(reply, Reply::Error(error) if error.class().is_transient());
        }
    }
}

fn parse_cursor(view: View<'_>) -> Option<u64> {
    view.as_str()?.parse().ok()
}
