//! The census of a service's servers on one broker, which lets an idle server replace most polls with cheap checks.
//!
//! A poll is a script of eleven commands. A *check* is two: `ZADD` for the heartbeat, and `EXISTS` for the request
//! lists. The census supplies the rest:
//!
//! - The broker's clock, from which the server computes its deadline.
//! - The number of servers. Many servers check less often each, and together still more often than one does.
//! - The dead servers. A deadline is always written [`DEAD_AFTER`] ahead, so none can pass before the earliest one that
//!   the census saw. The next census follows that deadline, and a takeover never depends on any other survivor.
//!
//! A server polls whenever it has no current census, or a check has failed.

use alloc::string::ToString;
use alloc::vec::Vec;
use core::time::Duration;

use super::server::{Server, Task};
use super::server_session::{DEAD_AFTER, HEARTBEAT, POLL};
use crate::command::Command;
use crate::effect::{Cx, Route, ServeTag};
use crate::mutant::Mutant;
use crate::reply::{Reply, View};
use crate::rng::Rng;
use crate::script::Lua;
use crate::time::Mono;

/// The time from connecting to the first census. Servers that start together have registered by then.
pub(super) const FIRST_CENSUS: Duration = Duration::from_secs(2);
/// A slower census is discarded, because it does not show the broker's time.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(500);
/// The maximum number of dead servers that one census returns.
const MAX_DEAD: &str = "64";
/// Each server adds this to the longest interval between checks, from [`POLL`] up to [`MAX_CHECK_INTERVAL`].
const CHECK_INTERVAL_PER_SERVER: Duration = Duration::from_millis(20);
const MAX_CHECK_INTERVAL: Duration = Duration::from_millis(1_200);
/// The longest time between polls. Only they renew the time to live of the held list.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(30);

/// The census state of one session.
#[derive(Debug, Default)]
pub(super) struct Census {
    /// When the census that awaits its reply was sent.
    sent: Option<Mono>,
    /// The number of takeovers that await a reply.
    takeovers: u32,
    pace: Option<Pace>,
}

/// How a server checks a broker, until the next census.
#[derive(Clone, Copy, Debug)]
struct Pace {
    until: Mono,
    /// Broker time minus local monotonic time. It is never too low, so no deadline is written too early.
    clock_offset_ms: i64,
    longest_interval: Duration,
    /// When a poll is due, although no check has asked for one.
    next_poll: Mono,
    last_check: Mono,
    last_heartbeat: Mono,
    /// The time from the last check to the next.
    interval: Duration,
}

impl Census {
    /// When the next check is due, or `None` if the server must poll. `polled` is the last heartbeat of a poll.
    pub(super) fn next_check(&self, polled: Option<Mono>, has_credit: bool, now: Mono) -> Option<Mono> {
        let (pace, polled) = self.pace.zip(polled)?;
        let interval = if has_credit || pace.interval.is_zero() { pace.interval } else { HEARTBEAT };
        (now < pace.until && (now < pace.next_poll || pace.next_poll <= polled))
            .then(|| pace.last_check.max(polled) + interval)
    }

    /// Records a check, and returns the deadline for its heartbeat. A check just after another heartbeat has none: an
    /// unchanged deadline would look like a missing one.
    ///
    /// The interval is random, so that servers queue in a different order on each broker. In the same order, a server
    /// would get a request from every broker at once, and release all but one.
    pub(super) fn start_check(&mut self, polled: Option<Mono>, now: Mono, rng: &mut Rng) -> Option<i64> {
        let pace = self.pace.as_mut()?;
        (pace.last_check, pace.interval) = (now, rng.duration(pace.longest_interval * 2 / 3, pace.longest_interval));
        if now < pace.last_heartbeat.max(polled?) + POLL / 2 {
            return None;
        }
        pace.last_heartbeat = now;
        Some(pace.clock_offset_ms.saturating_add(millis(now + DEAD_AFTER)))
    }

    /// Makes the next check due now. Returns `false` if the server polls instead.
    pub(super) fn check_now(&mut self) -> bool {
        self.pace.as_mut().map(|pace| pace.interval = Duration::ZERO).is_some()
    }

    /// Makes the server poll until the next census.
    pub(super) fn discard(&mut self) {
        self.pace = None;
    }

    /// Handles a census or a takeover that will get no reply.
    pub(super) fn on_orphan(&mut self, tag: ServeTag) {
        if tag == ServeTag::Census {
            self.sent = None;
        } else {
            self.takeovers = self.takeovers.saturating_sub(1);
        }
    }
}

impl Server {
    /// Takes a census, unless one or its takeovers are in progress.
    pub(super) fn take_census(&mut self, at: usize, cx: &mut Cx<'_>) {
        let Some(state) = self.sessions.get_mut(at).filter(|state| state.session.is_ready()) else { return };
        // The reply plans the next census. This one is for a reply that does not come.
        self.agenda.plan_only(cx.now.mono + DEAD_AFTER, Task::Census(state.broker), cx);
        if state.census.sent.is_none() && state.census.takeovers == 0 {
            state.census.sent = Some(cx.now.mono);
            let command = Command::script(Lua::CallCensus, &[self.spec.service.holders()], &[MAX_DEAD]);
            state.send(command, Route::Serve(self.id, ServeTag::Census), cx);
        }
    }

    pub(super) fn on_census(&mut self, at: usize, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(state) = self.sessions.get_mut(at) else { return };
        let Some(sent) = state.census.sent.take() else { return };
        let (now, previous) = (cx.now.mono, state.census.pace.take());
        let mut parts = reply.view().items().into_iter().flatten();
        let mut number = || parts.next().and_then(View::as_int);
        let (Some(server_ms), Some(servers), Some(left_ms)) = (number(), number(), number()) else { return };
        if now.since(sent) > MAX_ROUND_TRIP {
            return;
        }
        // The random part keeps all survivors from starting the same takeover.
        let left = Duration::from_millis(u64::try_from(left_ms).unwrap_or(0)).min(DEAD_AFTER);
        let next = now + left + self.phases.duration(POLL / 5, POLL);
        self.agenda.plan_only(next, Task::Census(state.broker), cx);
        let by_size = CHECK_INTERVAL_PER_SERVER.saturating_mul(u32::try_from(servers).unwrap_or(0));
        let longest_interval = by_size.clamp(POLL, MAX_CHECK_INTERVAL);
        let polled = state.last_heartbeat.unwrap_or(now);
        let next_poll = match previous {
            Some(pace) if polled < pace.next_poll => pace.next_poll,
            Some(_) => polled + MAX_POLL_INTERVAL,
            // Servers that start together must not poll together.
            None => now + self.phases.duration(POLL, MAX_POLL_INTERVAL),
        };
        let interval = match previous {
            Some(pace) if longest_interval <= pace.longest_interval * 3 / 2 => pace.interval.min(longest_interval),
            _ if longest_interval == POLL => POLL,
            // Nor must they check together, and then all pause for two thirds of the interval.
            _ => self.phases.duration(POLL, longest_interval),
        };
        state.census.pace = Some(Pace {
            until: next + MAX_ROUND_TRIP,
            clock_offset_ms: server_ms.saturating_sub(millis(sent)),
            longest_interval,
            next_poll,
            last_check: previous.map_or(Mono(0), |pace| pace.last_check),
            last_heartbeat: previous.map_or(Mono(0), |pace| pace.last_heartbeat),
            interval,
        });
        if !cx.mutant(Mutant::CensusSparesDead) {
            let dead = parts.next().and_then(View::items).into_iter().flatten();
            self.take_over(at, dead.filter_map(View::as_str), cx);
        }
    }

    /// Requeues the requests of dead servers, unless earlier takeovers are in progress.
    pub(super) fn take_over<'a>(&mut self, at: usize, dead: impl Iterator<Item = &'a str>, cx: &mut Cx<'_>) {
        let Some(state) = self.sessions.get_mut(at).filter(|state| state.census.takeovers == 0) else { return };
        if cx.now.mono < state.session.excuses_silence_until(DEAD_AFTER) {
            return;
        }
        // This server's own deadline passes while it cannot read.
        for name in dead.filter(|name| !name.is_empty() && **name != *state.name) {
            state.census.takeovers += 1;
            let command = state.recover("dead", name, Vec::new(), &self.spec.service, cx.now.wall);
            state.send(command, Route::Serve(self.id, ServeTag::Recovered), cx);
        }
    }

    /// Handles the reply to a takeover. More servers may be dead, so a census follows the last one.
    pub(super) fn on_recovered(&mut self, at: usize, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(state) = self.sessions.get_mut(at) else { return };
        state.census.takeovers = state.census.takeovers.saturating_sub(1);
        state.found |= reply.view().as_int().is_some_and(|requeued| requeued > 0);
        // After an error, the planned census retries.
        if state.census.takeovers == 0 && !matches!(reply, Reply::Error(_)) {
            self.take_census(at, cx);
        }
    }
}

/// The heartbeat of a check. It adds no server, because only a poll creates the held list and sets times to live.
pub(super) fn heartbeat(holders: &str, deadline_ms: i64, name: &str) -> Command {
    Command::words(["ZADD", holders, "XX", "CH", &deadline_ms.to_string(), name])
}

fn millis(at: Mono) -> i64 {
    i64::try_from(at.0 / 1_000).unwrap_or(i64::MAX)
}
