//! Settings and counts that apply to subscriptions of every kind.

use core::time::Duration;

use super::Engine;
use crate::id::{DeliveryId, SubId};
use crate::op::{Prefetch, Stale, Verdict};
use crate::session::Throttle;
use crate::time::Now;

impl Engine {
    /// Limits prefetch of a topic, list or service subscription. Without this, only its `in_flight` limits it.
    ///
    /// Call it directly after subscribing, and again when the number of handlers changes.
    ///
    /// # Errors
    ///
    /// The subscription has ended.
    pub fn set_prefetch(&mut self, now: Now, sub: SubId, prefetch: Prefetch) -> Result<(), Stale> {
        self.with(now, |engine, now| {
            if engine.lists.has(sub) {
                engine.lists.set_prefetch(sub, prefetch, now.mono)
            } else if engine.servers.has(sub) {
                engine.servers.set_prefetch(sub, prefetch, now.mono)
            } else {
                engine.consumers.set_prefetch(sub, prefetch, now.mono)
            }
        })
    }

    /// Postpones a message for `after`, like a retry that uses no attempt. A request cannot wait, so it is released.
    ///
    /// If `confirm` is `true`, an [`Event::Settled`](crate::output::Event::Settled) later reports the result on the broker.
    ///
    /// # Errors
    ///
    /// The delivery is already settled, or the engine has released it.
    pub fn snooze(&mut self, now: Now, delivery: DeliveryId, after: Duration, confirm: bool) -> Result<(), Stale> {
        self.snooze_for(now, delivery, (after, "".into()), confirm)
    }

    /// Like [`snooze`](Self::snooze), with a reason that listings show.
    pub(crate) fn snooze_for(
        &mut self,
        now: Now,
        delivery: DeliveryId,
        (after, reason): (Duration, alloc::sync::Arc<str>),
        confirm: bool,
    ) -> Result<(), Stale> {
        if self.servers.holds(delivery) {
            return self.settle(now, delivery, Verdict::Release { started: false }, confirm);
        }
        self.consumers.mark_snoozed(delivery);
        self.settle(now, delivery, Verdict::Retry { reason, after: Some(after) }, confirm)
    }

    /// The number of settlements that were still unconfirmed when their subscription ended. Releases are not counted.
    #[must_use]
    pub fn unconfirmed(&self) -> u64 {
        self.consumers.unconfirmed() + self.lists.unconfirmed() + self.servers.unconfirmed()
    }
}

#[cfg_attr(not(feature = "std"), allow(dead_code, reason = "only the driver calls these"))]
impl Engine {
    /// Slows or pauses a subscription that has [prefetch settings](Self::set_prefetch).
    pub(crate) fn throttle(&mut self, now: Now, sub: SubId, throttle: Throttle) {
        self.with(now, |engine, _| {
            if engine.lists.has(sub) {
                engine.lists.throttle(sub, throttle);
            } else if engine.servers.has(sub) {
                engine.servers.throttle(sub, throttle);
            } else {
                let (consumers, mut cx) = engine.lend_consumers();
                consumers.throttle(sub, throttle, &mut cx);
            }
        });
    }

    /// Ends the grace period of a subscription that is stopping.
    pub(crate) fn cut_grace(&mut self, now: Now, sub: SubId) {
        self.with(now, |engine, _| {
            if engine.lists.has(sub) {
                let (lists, mut cx) = engine.lend_lists();
                lists.cut_grace(sub, &mut cx);
            } else if engine.servers.has(sub) {
                let (servers, mut cx) = engine.lend_servers();
                servers.cut_grace(sub, &mut cx);
            } else {
                let (consumers, mut cx) = engine.lend_consumers();
                consumers.cut_grace(sub, &mut cx);
            }
        });
    }

    /// The number of consumers in a topic subscription's group, as last seen. It can include dead ones.
    pub(crate) fn group_size(&self, sub: SubId) -> usize {
        self.consumers.group_size(sub)
    }

    /// Whether a topic subscription's group has a running consumer from before release 0.1.2, as last seen. Refreshes this
    /// for the next call.
    pub(crate) fn poll_older_peers(&mut self, now: Now, sub: SubId) -> bool {
        self.with(now, |engine, _| {
            let (consumers, mut cx) = engine.lend_consumers();
            consumers.poll_older_peers(sub, &mut cx)
        })
    }
}

#[cfg(feature = "std")]
impl Engine {
    /// The subscription and the broker of an unsettled delivery.
    pub(crate) fn origin(&self, delivery: DeliveryId) -> Option<(SubId, Option<crate::id::BrokerId>)> {
        self.consumers
            .origin(delivery)
            .or_else(|| self.lists.origin(delivery))
            .or_else(|| self.servers.origin(delivery))
    }

    /// The name and the attempt of a topic's unsettled delivery.
    pub(crate) fn job(&self, delivery: DeliveryId) -> Option<(&crate::machine::consumer::JobName, u32)> {
        self.consumers.job(delivery)
    }

    /// The settings of a topic subscription.
    pub(crate) fn spec(&self, sub: SubId) -> Option<&crate::op::Sub> {
        self.consumers.spec(sub)
    }

    /// Whether a message's previous attempt has ended without a verdict, as in a crash.
    pub(crate) fn was_interrupted(&self, delivery: DeliveryId) -> bool {
        self.consumers.was_interrupted(delivery)
    }

    /// Unsettled messages of topics and lists.
    pub(crate) fn messages_in_flight(&self) -> usize {
        self.consumers.in_flight() + self.lists.in_flight()
    }

    /// Unanswered requests of services.
    pub(crate) fn requests_in_flight(&self) -> usize {
        self.servers.in_flight()
    }

    pub(crate) fn response_timeout(&self) -> Duration {
        self.config.timing.response
    }
}
