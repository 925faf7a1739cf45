//! Maintenance of a queue: moving delayed messages that are due, and the periodic checks of each broker.

use alloc::format;
use core::time::Duration;

use bytes::Bytes;

use super::consumer::{Consumer, Held, Task};
use super::notifications::SETTING;
use crate::command::{Arg, By, Command, Eval};
use crate::effect::{Cx, ListTag};
use crate::id::{DeliveryId, Slab};
use crate::key::Key;
use crate::output::{Event, Warning};
use crate::reply::{Reply, View};
use crate::script::Script;

/// The interval between heartbeats. `list_heartbeat.lua` grants a turn after 9.5 s, and adopts an entry after 30 s.
const PERIOD: Duration = Duration::from_secs(10);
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
    /// Lease keys get the [`APART`](crate::list::APART) prefix, because an old client here would requeue valid leases.
    pub(super) apart: bool,
    /// The server sends expiry notifications or refuses `CONFIG GET`, so the setting is not read again.
    pub(super) is_setting_known: bool,
    /// A wake-up key has expired.
    pub(super) is_due: bool,
    /// The last check found delayed messages.
    waiting: bool,
}

impl Sweep {
    /// Whether there are delayed messages.
    pub(super) fn has_delayed(&self) -> bool {
        self.waiting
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

    /// Checks the broker's clients and settings, and sends the heartbeat that drives recovery.
    pub(super) fn sweep(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at as usize).filter(|reader| reader.session.is_ready()) else { return };
        if !reader.sweep.apart {
            self.command(at, raw(&["SCRIPT", "EXISTS", OLD_CLIENT_SCRIPT]), ListTag::OldClient, cx);
        }
        if !reader.sweep.is_setting_known {
            self.command(at, raw(&["CONFIG", "GET", SETTING]), ListTag::Notifications, cx);
        }
        self.heartbeat(at, cx);
        self.agenda.plan_only(cx.now.mono + PERIOD, Task::Sweep(at), cx);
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
