//! Maintenance of a queue: requeueing the messages of dead consumers, and moving delayed messages that are due.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::consumer::{Consumer, Held, Task};
use super::lease::held_until;
use super::notifications::SETTING;
use crate::command::{Arg, By, Command, Eval};
use crate::effect::{Cx, ListTag};
use crate::id::{DeliveryId, Slab};
use crate::key::Key;
use crate::list::APART;
use crate::mutant::Mutant;
use crate::output::{Event, Warning};
use crate::reply::{Reply, View};
use crate::script::Script;

/// The interval between scans for expired leases.
const PERIOD: Duration = Duration::from_secs(10);
/// The lifetime of the lock that lets one consumer scan for all. It expires before the next scan.
const LOCK_TTL: Duration = Duration::from_millis(9_500);
/// A lease must still be expired after this delay. `@imqueue/core` before version 3 sets the deadline when it starts to
/// wait, so a message that it has just received can look expired.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// The longest interval between checks for due messages, and so the latest that another client's delayed message is
/// moved.
const TICK: Duration = Duration::from_secs(1);
/// The maximum number of due messages that one command moves.
const MAX_DUE: i64 = 100;

/// The SHA-1 of a script that only `@imqueue/core` before version 3 loads.
const OLD_CLIENT_SCRIPT: &str = "acb82237509e8a5d49986f3b6847c38a83bd2be9";

/// The maintenance state of one reader.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// Lease keys get the [`APART`] prefix, because an old client here would requeue valid leases.
    pub(super) apart: bool,
    /// The server sends expiry notifications or refuses `CONFIG GET`, so the setting is not read again.
    pub(super) is_setting_known: bool,
    /// A wake-up key has expired.
    pub(super) is_due: bool,
    /// The last scan found leases.
    held: bool,
    /// The last check found delayed messages.
    waiting: bool,
    /// The expired leases of the previous scan, and those of the current scan so far.
    before: BTreeSet<String>,
    now: BTreeSet<String>,
}

impl Sweep {
    /// Whether there are leased or delayed messages.
    pub(super) fn has_messages(&self) -> bool {
        self.held || self.waiting
    }
}

impl Consumer {
    /// Moves due messages to the queue.
    pub(super) fn move_due(&mut self, at: u32, cx: &mut Cx<'_>) {
        if self.readers.get(at as usize).is_some_and(|reader| reader.session.is_ready()) {
            let keys = [self.spec.list.delayed(), self.spec.list.queue()].map(Key::clone).into();
            let eval = Eval { script: Script::ListDue, keys, args: alloc::vec![Arg::Int(MAX_DUE)] };
            self.command(at, Command::Eval(eval.into(), By::Sha1), ListTag::Due, cx);
        }
    }

    /// Moves due messages on the brokers where a wake-up key has expired.
    pub(super) fn move_notified(&mut self, cx: &mut Cx<'_>) {
        for at in 0..u32::try_from(self.readers.len()).unwrap_or(u32::MAX) {
            let reader = self.readers.get_mut(at as usize);
            if reader.is_some_and(|reader| core::mem::take(&mut reader.sweep.is_due)) {
                self.move_due(at, cx);
            }
        }
    }

    pub(super) fn on_due(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let mut parts = reply.view().items().into_iter().flatten();
        let mut number = || parts.next().and_then(View::as_int);
        let (moved, next) = (number().unwrap_or(0), number().unwrap_or(-1));
        let now_ms = parts.next().and_then(|ms| ms.as_str()?.parse().ok());
        cx.stats.moved = cx.stats.moved.saturating_add(u64::try_from(moved).unwrap_or(0));
        if let Some(reader) = self.readers.get_mut(at as usize) {
            reader.sweep.waiting = next >= 0;
            // Lease deadlines use the server's clock, which may have been adjusted.
            reader.session.set_clock(now_ms, cx.now.mono);
        }
        if next == 0 {
            return self.move_due(at, cx);
        }
        // Other clients may add a message that is due earlier.
        let next = u64::try_from(next).map_or(TICK, Duration::from_millis).min(TICK);
        self.agenda.plan_only(cx.now.mono + next, Task::Due(at), cx);
    }

    /// Starts a scan for expired leases.
    pub(super) fn sweep(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize).filter(|reader| reader.session.is_ready()) else { return };
        reader.sweep.now.clear();
        reader.sweep.held = false;
        let (apart, asks, is_second) =
            (reader.sweep.apart, !reader.sweep.is_setting_known, !reader.sweep.before.is_empty());
        if !apart {
            self.command(at, raw(&["SCRIPT", "EXISTS", OLD_CLIENT_SCRIPT]), ListTag::OldClient, cx);
        }
        if asks {
            self.command(at, raw(&["CONFIG", "GET", SETTING]), ListTag::Notifications, cx);
        }
        if is_second {
            return self.scan(at, "0", cx);
        }
        // A scan visits every key of the broker, so a lock lets one consumer of the queue do it for all.
        let (lock, period) =
            (format!("{APART}{}:sweep", self.spec.list.queue().as_str()), LOCK_TTL.as_millis().to_string());
        self.command(at, raw(&["SET", &lock, "", "NX", "PX", &period]), ListTag::Lock, cx);
    }

    pub(super) fn on_lock(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        // Only nil means that another consumer has the lock. After an error, such as full memory, scan anyway.
        if matches!(reply, Reply::Nil) {
            return self.agenda.plan_only(cx.now.mono + PERIOD, Task::Sweep(at), cx);
        }
        self.scan(at, "0", cx);
    }

    fn scan(&self, at: u32, cursor: &str, cx: &mut Cx<'_>) {
        let pattern = format!("*{}:worker:*", self.spec.list.queue().as_str());
        self.command(at, raw(&["SCAN", cursor, "MATCH", &pattern, "COUNT", "1000"]), ListTag::Scan, cx);
    }

    pub(super) fn on_scanned(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        let mut parts = reply.view().items().into_iter().flatten();
        let (Some(cursor), Some(keys)) = (parts.next().and_then(View::as_str), parts.next().and_then(View::items))
        else {
            // The server refuses `SCAN`. Consuming works without it.
            return self.agenda.plan_only(cx.now.mono + PERIOD, Task::Sweep(at), cx);
        };
        let server_ms = reader.session.server_ms(cx.now.mono);
        for key in keys.filter_map(View::as_str) {
            let Some(until) = held_until(key, self.spec.list.queue()) else { continue };
            reader.sweep.held = true;
            if until < server_ms {
                reader.sweep.now.insert(key.to_string());
            }
        }
        if cursor != "0" {
            return self.scan(at, cursor, cx);
        }
        let now = core::mem::take(&mut reader.sweep.now);
        let (dead, late): (Vec<String>, Vec<String>) =
            now.into_iter().partition(|key| reader.sweep.before.contains(key) && !cx.mutant(Mutant::ListSweepNever));
        let next = if late.is_empty() { PERIOD } else { RECHECK_DELAY };
        reader.sweep.before = late.into_iter().collect();
        self.agenda.plan_only(cx.now.mono + next, Task::Sweep(at), cx);
        self.recover(at, dead, cx);
    }

    /// Requeues the messages of expired leases, to this subscription's queue. `@imqueue/core` derives the queue from
    /// the first two parts of the lease key, which loses the messages of queues with a colon in their name.
    fn recover(&mut self, at: u32, mut dead: Vec<String>, cx: &mut Cx<'_>) {
        let queue = match self.spec.list.queue().as_str() {
            // The name that `@imqueue/core` derives.
            queue if cx.mutant(Mutant::ListNameCut) => {
                queue.splitn(3, ':').take(2).collect::<Vec<_>>().join(":").into()
            }
            queue => Key::from(queue),
        };
        // Requeue the latest deadline first, so that the oldest message ends up at the front.
        dead.sort_by_key(|key| core::cmp::Reverse(held_until(key, self.spec.list.queue())));
        for dead in dead.chunks(256) {
            let keys = core::iter::once(queue.clone()).chain(dead.iter().map(|key| Key::from(key.as_str()))).collect();
            let eval = Eval { script: Script::ListBack, keys, args: Vec::new() };
            self.command(at, Command::Eval(eval.into(), By::Sha1), ListTag::Recovered, cx);
        }
    }

    pub(super) fn on_recovered(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let count = reply.view().as_int().and_then(|count| u64::try_from(count).ok()).unwrap_or(0);
        cx.stats.claimed = cx.stats.claimed.saturating_add(count);
        if let Some(reader) = self.readers.get_mut(at as usize).filter(|_| count > 0) {
            reader.found = true;
        }
    }

    pub(super) fn on_old_client(
        &mut self,
        at: u32,
        reply: &Reply,
        deliveries: &mut Slab<DeliveryId, Held>,
        cx: &mut Cx<'_>,
    ) {
        let is_there = reply.view().items().and_then(|mut items| items.next()).and_then(View::as_int) == Some(1);
        let Some(reader) = self.readers.get_mut(at as usize).filter(|_| is_there) else { return };
        if !core::mem::replace(&mut reader.sweep.apart, true) {
            let what = format!(
                "a client of @imqueue/core before version 3 has used this broker: when it leaves the fleet, it \
                 deletes the queues that it consumes (possibly {}{}) and their messages; upgrade it",
                reader.session.key_prefix(),
                self.spec.list.queue().as_str()
            );
            cx.event(Event::Warning(Warning::Risky { broker: reader.session.endpoint().clone(), what }.into()));
            // Rename the current leases to keys that the old client ignores.
            self.renew_at(at, deliveries, cx);
        }
    }
}

pub(super) fn raw(words: &[&str]) -> Command {
    Command::Raw(words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect())
}
