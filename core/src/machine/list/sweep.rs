//! Maintenance of a queue: moving delayed messages that are due, and the periodic checks of each broker.
//!
//! One consumer per broker has the registry's turn, and runs the script that moves due messages. The others are
//! *followers*: each looks for overdue messages with one plain command per [`TICK`], and runs the script only if it finds
//! one. So a message is at most a tick late even if a follower is the only survivor.

use alloc::format;
use alloc::string::ToString;
use core::time::Duration;

use super::consumer::{Consumer, Held, Task};
use super::notifications::SETTING;
use crate::command::{Arg, Command};
use crate::effect::{Cx, ListTag};
use crate::id::{DeliveryId, Slab};
use crate::key::Key;
use crate::mutant::Mutant;
use crate::output::{Event, Warning};
use crate::reply::{Reply, View};
use crate::script::Script;

/// The interval between heartbeats. `list_heartbeat.lua` grants a turn after 9.5 s, and adopts an entry after 30 s.
const PERIOD: Duration = Duration::from_secs(10);
/// The interval between a follower's heartbeats. It gets an abandoned turn before the entry of its holder is 30 s old.
const FOLLOWER_PERIOD: Duration = Duration::from_secs(15);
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
    /// A follower's check is outstanding. More would pile up on a slow connection.
    is_checking: bool,
    role: Role,
}

/// A consumer's part in moving the due messages of one broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Role {
    /// The consumer has the turn, or does not know that another one has it.
    #[default]
    Mover,
    /// `recounts` makes the next check count the delayed messages, because another consumer may have moved the last.
    Follower { recounts: bool },
}

impl Sweep {
    /// Ends the role of a follower, until a heartbeat confirms it.
    pub(super) fn stop_following(&mut self) {
        self.role = Role::Mover;
    }

    pub(super) fn on_check_ended(&mut self) {
        self.is_checking = false;
    }

    /// Whether there are delayed messages.
    pub(super) fn has_delayed(&self) -> bool {
        self.waiting
    }
}

impl Consumer {
    /// Applies the reply to a heartbeat. Only a follower's reply is the server's time.
    pub(super) fn set_follower(&mut self, at: u32, server_ms: Option<i64>, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        reader.session.set_clock(server_ms, cx.now.mono);
        let role = if server_ms.is_some() { Role::Follower { recounts: true } } else { Role::Mover };
        let period = match (core::mem::replace(&mut reader.sweep.role, role), role) {
            (Role::Mover, Role::Mover) => return,
            (Role::Follower { .. }, Role::Mover) => return self.move_due(at, cx),
            (Role::Follower { .. }, Role::Follower { .. }) => FOLLOWER_PERIOD,
            // Consumers that started together would otherwise find the same overdue message at the same moment.
            (Role::Mover, Role::Follower { .. }) => {
                let phase = self.phases.duration(Duration::from_millis(1), TICK);
                self.agenda.plan_only(cx.now.mono + phase, Task::Due(at), cx);
                self.phases.duration(TICK, FOLLOWER_PERIOD)
            }
        };
        self.agenda.plan_only(cx.now.mono + period, Task::Sweep(at), cx);
    }

    /// Looks for due messages.
    pub(super) fn check_due(&mut self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get_mut(at as usize).filter(|reader| reader.session.is_ready()) else { return };
        match reader.sweep.role {
            Role::Mover => return self.move_due(at, cx),
            Role::Follower { .. } if core::mem::replace(&mut reader.sweep.is_checking, true) => {}
            // A departed broker is forgotten once it is empty, so its messages are counted in every tick.
            Role::Follower { recounts: false } if reader.sweep.waiting && !reader.session.is_departed() => {
                self.find_overdue(at, cx);
            }
            Role::Follower { .. } => {
                self.command(at, raw(&["ZCARD", self.spec.list.delayed().as_str()]), ListTag::Delayed, cx);
            }
        }
        self.agenda.plan_only(cx.now.mono + TICK, Task::Due(at), cx);
    }

    /// Asks for an overdue message rather than for the next due time, which would fetch a body in every tick.
    fn find_overdue(&self, at: u32, cx: &mut Cx<'_>) {
        let Some(reader) = self.readers.get(at as usize) else { return };
        let (delayed, now_ms) = (self.spec.list.delayed().as_str(), reader.session.server_ms(cx.now.mono).to_string());
        self.command(at, raw(&["ZRANGEBYSCORE", delayed, "-inf", &now_ms, "LIMIT", "0", "1"]), ListTag::Overdue, cx);
    }

    /// Handles the reply to a follower's check.
    pub(super) fn on_checked(&mut self, at: u32, tag: ListTag, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(sweep) = self.readers.get_mut(at as usize).map(|reader| &mut reader.sweep) else { return };
        sweep.on_check_ended();
        match (tag, reply.view().as_int(), reply.view().items()) {
            (ListTag::Delayed, Some(count), _) => {
                sweep.waiting = count > 0;
                if let Role::Follower { recounts } = &mut sweep.role {
                    *recounts = false;
                }
                if sweep.waiting {
                    self.find_overdue(at, cx);
                }
            }
            (ListTag::Overdue, _, Some(mut overdue)) => {
                if overdue.next().is_some() && !cx.mutant(Mutant::ListAwaitsTurn) {
                    self.move_due(at, cx);
                }
            }
            _ => {
                sweep.stop_following();
                self.move_due(at, cx);
            }
        }
    }

    /// Moves due messages to the queue.
    pub(super) fn move_due(&mut self, at: u32, cx: &mut Cx<'_>) {
        if self.readers.get(at as usize).is_some_and(|reader| reader.session.is_ready()) {
            let keys = [self.spec.list.delayed(), self.spec.list.queue()].map(Key::clone).into();
            self.command(at, Script::ListDue.call(keys, alloc::vec![Arg::Int(MAX_DUE)]), ListTag::Due, cx);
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
        let Some(reader) = self.readers.get_mut(at as usize) else { return };
        reader.sweep.waiting = next >= 0;
        // Lease deadlines use the server's clock, which may have been adjusted.
        reader.session.set_clock(now_ms, cx.now.mono);
        if next == 0 {
            return self.move_due(at, cx);
        }
        // A follower keeps its own phase: its next check is already planned.
        if reader.sweep.role != Role::Mover {
            return;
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
        // One subscriber is enough to move a due message at once.
        if !reader.sweep.is_setting_known && reader.sweep.role == Role::Mover {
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
    Command::words(words.iter().copied())
}
