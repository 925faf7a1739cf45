//! Stops a subscription: it stops reading, settles or releases its messages in flight, waits for the brokers to confirm
//! the settlements, and removes its consumer name from the group.

use core::time::Duration;

use super::{Charge, Consumer, Consumers, Deliveries};
use crate::command::Arg;
use crate::effect::{Cx, Effect, TopicTag};
use crate::id::SubId;
use crate::op::{Stale, Verdict};
use crate::output::Event;
use crate::script::Script;
use crate::session::{FLUSH_TIMEOUT, Stop, deliveries_of};

/// Whether a stopping consumer has removed its name from the group on one broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Membership {
    Member,
    /// The `leave` script awaits its reply.
    Leaving,
    Left,
}

impl Membership {
    /// After a reconnect the consumer leaves again, because the reply to the first attempt may have been lost.
    pub(super) fn on_broker_ready(&mut self) {
        if *self == Self::Left {
            *self = Self::Member;
        }
    }
}

impl Consumers {
    /// Stops a subscription. Running handlers have `grace` to finish, and then their messages are released.
    pub(crate) fn unsubscribe(&mut self, sub: SubId, grace: Duration, cx: &mut Cx<'_>) -> Result<(), Stale> {
        let (consumer, deliveries) = self.subs.split_mut(sub).ok_or(Stale)?;
        if consumer.stop.is_none() {
            consumer.begin_stop(grace, cx);
            // Messages that have not reached the application are released at once.
            consumer.release_waiting(None, false, deliveries, cx);
        }
        self.mark(sub);
        Ok(())
    }

    pub(crate) fn cut_grace(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        if let Some(consumer) = self.subs.get(sub).filter(|consumer| consumer.stop == Some(Stop::Draining)) {
            cx.timers.arm(consumer.timers.stop, cx.now.mono);
        }
    }

    /// Stops all subscriptions and refuses new ones.
    pub(crate) fn stop(&mut self, grace: Duration, cx: &mut Cx<'_>) {
        for sub in self.subs.close() {
            // This cannot fail, because the id was just listed.
            let _ = self.unsubscribe(sub, grace, cx);
        }
    }

    /// Removes all subscriptions at once, without waiting for their settlements.
    pub(crate) fn abandon(&mut self, cx: &mut Cx<'_>) {
        self.subs.ids().into_iter().for_each(|sub| self.remove(sub, cx));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.subs.is_empty()
    }

    pub(crate) fn on_stop_timer(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some((consumer, deliveries)) = self.subs.split_mut(sub) else { return };
        match consumer.stop {
            Some(Stop::Draining) => {
                consumer.release_all(deliveries, cx);
                self.mark(sub);
            }
            // Unsent settlements are dropped. Their entries stay pending, and other consumers claim them later.
            Some(Stop::Closing) => consumer.end(cx),
            None => {}
        }
    }

    /// Removes an ended subscription.
    pub(crate) fn remove(&mut self, sub: SubId, cx: &mut Cx<'_>) {
        let Some(mut consumer) = self.subs.remove_with_deliveries(sub) else { return };
        consumer.outcomes.move_to(&mut self.outcomes);
        if consumer.holder.is_this() {
            self.free_holder(cx);
        }
        for at in consumer.readers.indices() {
            consumer.abandon_confirmations(at, cx);
        }
        for reader in consumer.readers.iter() {
            self.subs.note_unconfirmed(
                reader.outbox.unconfirmed(),
                consumer.spec.topic.name(),
                reader.session.endpoint(),
                cx,
            );
        }

        let timers = &consumer.timers;
        for slot in [timers.renew, timers.claim, timers.handler, timers.agenda, timers.stop] {
            cx.timers.remove(slot);
        }
        for broker in consumer.readers.iter().filter_map(|reader| reader.broker) {
            cx.effect(Effect::CloseReader { sub, broker });
        }
        cx.event(Event::Unsubscribed { sub });
    }
}

impl Consumer {
    fn begin_stop(&mut self, grace: Duration, cx: &mut Cx<'_>) {
        self.stop = Some(Stop::Draining);
        cx.timers.arm(self.timers.stop, cx.now.mono + grace);
        self.leave_sharing(cx.now.mono);
        for at in self.readers.indices() {
            if let Some(reader) = self.readers.get_mut(at) {
                reader.claims.cancel_queued();
            }
            self.wake(at, cx);
        }
    }

    /// Ends the grace period and releases every message in flight.
    fn release_all(&mut self, deliveries: &mut Deliveries, cx: &mut Cx<'_>) {
        self.stop = Some(Stop::Closing);
        cx.timers.arm(self.timers.stop, cx.now.mono + FLUSH_TIMEOUT);
        for id in deliveries_of(deliveries, self.id) {
            if let Some(mut held) = deliveries.remove(id) {
                let verdict = Verdict::Release { started: held.charge == Charge::Always };
                self.note_verdict(id, &verdict);
                self.settle(id, &mut held, verdict, false, cx);
            }
        }
    }

    /// Lets each reader leave the group once it has nothing outstanding, and ends the subscription when all have left.
    pub(super) fn advance_stop(&mut self, cx: &mut Cx<'_>) {
        for at in self.readers.indices() {
            self.pass_on(at, cx);
            self.give_up_turn(at, cx);
        }
        if self.credit.held() > 0 {
            return;
        }
        let mut waiting = false;
        for at in self.readers.indices() {
            let Some(reader) = self.readers.get(at) else { continue };
            if reader.membership == Membership::Left
                || reader.broker.is_none()
                || (!reader.session.is_ready() && reader.outbox.is_empty())
            {
                continue;
            }
            waiting = true;
            let is_fetching = !reader.fetch.is_idle() || reader.claims.is_running() || reader.takes.is_running();
            let quiet = !is_fetching && reader.outbox.is_empty();
            let is_member = reader.membership == Membership::Member;
            if quiet && reader.session.is_ready() && is_member && self.end_lease(at, cx.now.mono) {
                self.leave(at, cx);
            }
        }
        if !waiting {
            self.end(cx);
        }
    }

    fn leave(&mut self, at: u32, cx: &mut Cx<'_>) {
        if self.readers.get(at).is_some_and(|reader| reader.trim.is_wanted()) {
            // This may be the last consumer that could trim.
            self.trim(at, cx);
        }
        let Some(reader) = self.readers.get_mut(at) else { return };
        reader.membership = Membership::Leaving;
        let keys = reader.streams.joined().cloned().collect();
        let args = alloc::vec![Arg::Text(self.spec.group.clone()), Arg::Text(self.name.clone())];
        self.command(at, Script::Leave.call(keys, args), TopicTag::Leave, cx);
    }

    pub(super) fn on_left(&mut self, at: u32, _: &mut Cx<'_>) {
        if let Some(reader) = self.readers.get_mut(at) {
            reader.membership = Membership::Left;
        }
    }

    fn end(&mut self, cx: &mut Cx<'_>) {
        cx.timers.disarm(self.timers.stop);
        cx.effect(Effect::Ended(self.id));
    }
}
