//! Keeps connections open on a server that closes idle clients (the `timeout` setting).
//!
//! Managed servers forbid `CONFIG GET`, so the timeout is learned: the server closed a connection that was idle, and the
//! same server process accepted the redial. From then on every idle connection to that server sends `PING` in time.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::Links;
use super::conn::{Conn, Phase, Role};
use crate::command::Command;
use crate::config::Config;
use crate::diagnostic::Diagnostic;
use crate::effect::{Cx, Route};
use crate::id::{BrokerId, ConnId, SubId};
use crate::output::{Closed, ClosedReason};
use crate::time::Mono;

/// The shortest `timeout` is one second. The margin is for a last reply that was read late.
const SHORTEST_TIMEOUT: Duration = Duration::from_millis(900);
/// The server counts whole seconds, so the observed idle time can be twice its timeout. A further factor of two is a
/// safety margin.
const PINGS_PER_TIMEOUT: u32 = 4;
/// The ping interval for a command connection that cannot be sacrificed to learn the timeout: losing it would fail the
/// calls that await replies, or make an announcer withdraw its broker.
const PRECAUTION: Duration = Duration::from_millis(500);

/// What is known about one server's idle timeout.
#[derive(Debug, Default)]
pub(super) struct Keepalive {
    interval: Option<Duration>,
    /// How long the last closed connection had been idle, and its server's run id. Any other failure clears it.
    suspected: Option<(Duration, Arc<str>)>,
}

impl Keepalive {
    pub(super) fn on_failure(&mut self) {
        self.suspected = None;
    }
}

/// How long a connection had been idle, if an idle timeout can explain why it closed.
pub(super) fn idle_time(conn: &Conn, why: &Closed, now: Mono) -> Option<Duration> {
    let idle = now.since(conn.silent_since());
    (why.reason == ClosedReason::Eof && is_idle(conn) && idle >= SHORTEST_TIMEOUT).then_some(idle)
}

fn is_idle(conn: &Conn) -> bool {
    conn.phase == Phase::Ready && conn.unanswered() == 0
}

impl Links {
    /// Records that a connection was closed after being idle for `idle`.
    pub(super) fn suspect_idle_timeout(&mut self, broker: BrokerId, idle: Duration) {
        if let Some(link) = self.links.get_mut(broker) {
            link.keepalive.suspected = Some((idle, link.facts.run_id.clone()));
        }
    }

    /// Starts the pings on a connection that has become ready, and confirms a suspected idle timeout.
    pub(super) fn start_keepalive(&mut self, id: ConnId, broker: BrokerId, cx: &mut Cx<'_>) {
        self.keep_alive(id, cx);
        let Some(link) = self.links.get_mut(broker) else { return };
        let Some((idle, _)) = link.keepalive.suspected.take().filter(|(_, run)| *run == link.facts.run_id) else {
            return;
        };
        let interval = idle / PINGS_PER_TIMEOUT;
        if link.keepalive.interval.is_some_and(|known| known <= interval) {
            return;
        }
        link.keepalive.interval = Some(interval);
        let (idle, interval) = (idle.as_millis(), interval.as_millis());
        let message = format!("closed a connection that was idle for {idle} ms; sending PING every {interval} ms");
        cx.report(Diagnostic::info("idle_timeout", message).with_broker(link.endpoint.clone()));
        let readers = link.readers.iter().filter_map(|reader| reader.conn);
        for id in link.command.into_iter().chain(readers).collect::<Vec<_>>() {
            self.keep_alive(id, cx);
        }
    }

    /// Keeps the command connection alive while a call waits for its reply.
    pub(super) fn keep_alive_for_call(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(id) = self.links.get(broker).and_then(|link| link.command) {
            self.keep_alive(id, cx);
        }
    }

    /// Sends `PING` if one is due, and arms the timer. The timer runs continuously, so that replies need not move it.
    pub(super) fn keep_alive(&mut self, id: ConnId, cx: &mut Cx<'_>) {
        let Some(conn) = self.conns.get(id).filter(|conn| conn.phase == Phase::Ready) else { return };
        let Some(interval) = self.ping_interval(conn, cx.config) else { return };
        let (timer, now) = (conn.timer, cx.now.mono);
        let mut since = if is_idle(conn) { conn.silent_since() } else { now };
        // Send a ping that is almost due now, to save a wake-up.
        if now.since(since) >= interval - interval / 8 {
            self.emit(id, Command::Ping, Route::Discard, cx);
            since = now;
        }
        cx.timers.arm_no_later(timer, since + interval);
    }

    fn ping_interval(&self, conn: &Conn, config: &Config) -> Option<Duration> {
        let learned = self.links.get(conn.broker)?.keepalive.interval;
        let is_critical = conn.role == Role::Command && (config.announce.is_some() || self.awaits_replies(conn.broker));
        // An ordinary ping arms the timer for its reply, which would postpone the next one.
        let configured = Some(config.timing.idle_ping).filter(|ping| *ping < config.timing.response);
        learned.into_iter().chain(is_critical.then_some(PRECAUTION)).chain(configured).min()
    }

    fn awaits_replies(&self, broker: BrokerId) -> bool {
        let conn = self.reader(broker, SubId::CALLER).and_then(|reader| self.conns.get(reader.conn?));
        conn.is_some_and(|conn| conn.phase == Phase::Ready && conn.unanswered() > 0)
    }
}
