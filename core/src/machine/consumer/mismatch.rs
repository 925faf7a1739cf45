//! Warns if only some consumers of a group are exclusive. They then claim each other's running messages.
//!
//! Each kind notices the other by itself, because the other may be of an earlier release. An exclusive consumer sees in its
//! [claim scans](super::scan) that others keep reading its partition. A competing consumer asks when the group's lease was last
//! renewed, but only while it has work, and not in a [crowd](super::crowd), whose cost per message is bounded.

use alloc::collections::BTreeMap;
use alloc::format;
use core::mem;
use core::time::Duration;

use super::Consumer;
use super::scan::read_consumer;
use crate::command::Command;
use crate::diagnostic::{Diagnostic, remedy};
use crate::effect::{Cx, TopicTag};
use crate::key;
use crate::name::is_consumer_name;
use crate::reply::Reply;
use crate::session::WarningLimit;
use crate::time::Mono;
use crate::topic::lease::Token;

/// The shortest time between two queries of the lease, and before the first.
const QUERY_PAUSE: Duration = Duration::from_secs(3);
/// The allowed error in the estimate of the broker's clock.
const CLOCK_SLACK: Duration = Duration::from_millis(500);
/// An older renewal does not show that its consumer still runs.
const RECENT: Duration = Duration::from_secs(30);

/// One reader's evidence, from its current connection.
#[derive(Debug, Default)]
pub(super) struct Mismatch {
    /// By stream number.
    intrusions: BTreeMap<u16, Intrusions>,
    /// When the lease was last queried, and how many entries the reader had fetched by then.
    queried: (Mono, u64),
    warnings: WarningLimit<60>,
}

/// The activity of other consumers in one stream, under one lease.
#[derive(Debug)]
struct Intrusions {
    token: Token,
    counted_until: Mono,
    has_seen_one: bool,
}

impl Mismatch {
    /// A broker that restarts resets the idle times of all consumers.
    pub(super) fn on_broker_unready(&mut self) {
        self.intrusions.clear();
    }

    /// Records that another consumer was `active` in an owned stream at that time or later. Returns whether this keeps
    /// happening: a single time can be a former owner's delayed read.
    fn is_intruded(&mut self, stream: u16, token: Token, active: Mono, now: Mono) -> bool {
        let Some(known) = self.intrusions.get_mut(&stream).filter(|known| known.token == token) else {
            self.intrusions.insert(stream, Intrusions { token, counted_until: now, has_seen_one: false });
            return false;
        };
        if active <= known.counted_until {
            return false;
        }
        known.counted_until = now;
        mem::replace(&mut known.has_seen_one, true)
    }
}

impl Consumer {
    /// Examines the consumers in the reply to a claim scan.
    pub(super) fn find_mismatch(&mut self, at: u32, stream: u16, reply: &Reply, cx: &mut Cx<'_>) {
        let (now, Some(reader)) = (cx.now.mono, self.readers.get_mut(at)) else { return };
        let consumers = reply.view().items().into_iter().flatten().filter_map(read_consumer);
        let mut peers = consumers.filter(|(name, ..)| *name != &*self.name && is_consumer_name(name));
        if let Some(fence) = reader.fence(stream) {
            // After its clock was set back, Redis gives even dead consumers an idle time of 0.
            let idle_ms = peers.filter(|(_, pending, idle_ms)| *pending > 0 || *idle_ms > 0).map(|(.., ms)| ms).min();
            let idle = idle_ms.map_or(Duration::MAX, |ms| Duration::from_millis(ms.unsigned_abs()));
            let active = Mono(0) + now.since(Mono(0)).saturating_sub(reader.scan.age(now)).saturating_sub(idle);
            if reader.mismatch.is_intruded(stream, fence.token, active, now) {
                self.report_mismatch(at, cx);
            }
        } else if !reader.exclusive && !reader.crowd.is_large() {
            let (queried_at, fetched) = reader.mismatch.queried;
            let has_work = reader.held > 0 || fetched != reader.scan.fetched();
            if has_work && now.since(queried_at.max(self.since)) >= QUERY_PAUSE && peers.next().is_some() {
                reader.mismatch.queried = (now, reader.scan.fetched());
                let lease = key::lease(self.spec.topic.name(), &self.spec.group);
                self.command(at, Command::words(["HGET", lease.as_str(), "clock"]), TopicTag::LeaseClock, cx);
            }
        }
    }

    /// Handles the broker's time of the last renewal. One from before this subscription may be a predecessor's.
    pub(super) fn on_lease_clock(&mut self, at: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let (Some(reader), Some(renewed_ms)) = (self.readers.get(at), reply.view().as_int()) else { return };
        let age = Duration::from_millis(reader.session.server_ms(cx.now.mono).abs_diff(renewed_ms));
        if age + CLOCK_SLACK < cx.now.mono.since(self.since).min(RECENT) {
            self.report_mismatch(at, cx);
        }
    }

    fn report_mismatch(&mut self, at: u32, cx: &mut Cx<'_>) {
        let is_due = self.readers.iter().all(|reader| reader.mismatch.warnings.is_due(cx.now.mono));
        let Some(reader) = self.readers.get_mut(at).filter(|_| is_due) else { return };
        reader.mismatch.warnings.admit(cx.now.mono);
        let (topic, group) = (self.spec.topic.name(), &self.spec.group);
        let (one, other) = if reader.exclusive { ("this", "another") } else { ("another", "this one") };
        let message = format!(
            "{one} consumer of group {group} of {topic} is ordered or partitioned and {other} is not, so messages can be \
             handled twice and out of order"
        );
        cx.report(Diagnostic::warning("order_mismatch", message).with_remedy(remedy::ORDER_MISMATCH));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_activity_under_one_lease_is_an_intrusion() {
        let mut mismatch = Mismatch::default();
        let scans = [(1, 9, 10), (1, 15, 20), (1, 16, 30), (2, 35, 40), (2, 45, 50), (2, 55, 60)];
        let found = scans.map(|(token, active, now)| mismatch.is_intruded(0, Token(token), Mono(active), Mono(now)));
        assert_eq!(found, [false, false, false, false, false, true]);
    }
}
