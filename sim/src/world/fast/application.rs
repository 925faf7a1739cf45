//! A service's application in fast fidelity: sends messages, runs handlers and receives the engine's events.

use std::time::Duration;

use flota_core::id::{DeliveryId, SubId};
use flota_core::list::Push;
use flota_core::op::{Op, Outcome, Policy, Send, Stale, Verdict};
use flota_core::output::Event as Said;
use flota_core::time::Now;
use flota_core::topic::{Message, MessageId, When};

use super::super::app::{self, Call, Deed};
use super::super::kernel::{AppEvent, Event, Kernel};
use super::super::{config, net};
use super::FastService;
use crate::clock::HostClock;
use crate::plan::Work;
use crate::seen::{CallEnd, Delivered, Given, Item, Place, What};

/// A delivery in flight.
pub(super) struct Held {
    delivery: DeliveryId,
    sub_id: SubId,
    sub: u32,
    item: Option<Item>,
    attempt: u32,
    /// The outcome of a user-supplied handler, once it has run.
    deed: Option<Deed>,
    /// The handler has started.
    started: bool,
    /// The verdict is given, and awaits the broker's confirmation.
    settled: bool,
}

impl FastService {
    pub(crate) fn submit(&mut self, k: &mut Kernel, clock: &HostClock, item: Item) {
        let Some(work) = k.plan.work.get(item.0 as usize).cloned() else { return };
        let now = clock.now(k.at);
        let mut message = Message::new(k.body(item).unwrap_or_default());
        if let Some(key) = work.key {
            message = message.key(format!("key-{key}"));
        }
        if let Some(ms) = work.delay_ms {
            message = message.delay(Duration::from_millis(ms));
        }
        if let Some(ms) = work.expires_ms {
            message = message.expires(Duration::from_millis(ms));
        }
        let policy = if work.at_most_once { Policy::AtMostOnce } else { Policy::AtLeastOnce };
        if work.list {
            return self.push(k, clock, item, &work);
        }
        let topic = k.extensions.replicate(self.destination(&k.plan, &work), &work);
        let send = Send { topic, message, policy, wait: None };
        self.submit_op(k, clock, now, item, Op::Send(send));
    }

    fn submit_op(&mut self, k: &mut Kernel, clock: &HostClock, now: Now, item: Item, op: Op) {
        let cancel_after_us = k.plan.work.get(item.0 as usize).and_then(|work| work.cancel_after_us);
        let result = self.recorder.submit(&mut self.engine, now, op);
        let accepted = match result {
            Ok(op) => {
                self.ops.insert(op, item);
                self.items.insert(item, op);
                if let Some(us) = cancel_after_us {
                    k.after(us, Event::App(self.index, self.life, AppEvent::Cancel(item.0)));
                }
                Ok(())
            }
            Err(rejected) => Err(rejected.why),
        };
        k.see(self.host(), What::Submitted { item, accepted });
        self.end_turn(k, clock, now);
    }

    fn push(&mut self, k: &mut Kernel, clock: &HostClock, item: Item, work: &Work) {
        let now = clock.now(k.at);
        let push = Push {
            list: config::list(work.topic),
            id: MessageId::of(&item.0.to_be_bytes()),
            body: k.body(item).unwrap_or_default(),
            when: work.delay_ms.map_or(When::Now, |ms| When::After(Duration::from_millis(ms))),
            policy: if work.at_most_once { Policy::AtMostOnce } else { Policy::AtLeastOnce },
            wait: None,
        };
        self.submit_op(k, clock, now, item, push.into());
    }

    /// Handles an application event. Returns `false` if a handler crashes the process.
    pub(crate) fn app(&mut self, k: &mut Kernel, clock: &HostClock, event: AppEvent) -> bool {
        let now = clock.now(k.at);
        match event {
            AppEvent::Start(number) => return self.start_handler(k, clock, now, number),
            AppEvent::Act(number, rest_us) => return self.act(k, number, rest_us),
            AppEvent::Finish(number) => self.finish_handler(k, now, number),
            AppEvent::Cancel(item) => {
                if let Some(op) = self.items.get(&Item(item)).copied() {
                    let live = self.recorder.cancel(&mut self.engine, now, op).is_ok();
                    k.see(self.host(), What::Cancelled { item: Item(item), live });
                }
            }
            AppEvent::Resubscribe(sub) => self.resubscribe(k, now, sub),
            AppEvent::Handled(number) => self.handled(k, now, number),
            AppEvent::Retake(taker) => self.retake(k, now, taker),
            AppEvent::Call(at) => self.call(k, now, at),
            AppEvent::Reply(number) => self.reply(now, number),
            AppEvent::Taken(listener, messages) => {
                self.recorder.taken(&mut self.engine, now, listener, messages);
            }
            AppEvent::Relisten(ear) => self.relisten(k, now, ear),
            AppEvent::Timer(_) => {}
        }
        self.end_turn(k, clock, now);
        true
    }

    fn start_handler(&mut self, k: &mut Kernel, clock: &HostClock, now: Now, number: u64) -> bool {
        let Some(held) = self.hands.get(&number) else { return true };
        let (delivery, sub) = (held.delivery, held.sub);
        let deed = deed(k, self.index, held);
        if self.recorder.started(&mut self.engine, now, delivery) == Err(Stale) {
            self.drop_hand(number);
            return true;
        }
        if let Some(held) = self.hands.get_mut(&number) {
            held.started = true;
        }
        k.see(self.host(), What::Started(self.hand(number)));
        let usual = self.plan.consumes.get(sub as usize).map_or(1_000, |consume| consume.handler_us);
        match deed {
            _ if k.application.is_some() => {
                // The handler runs at a random instant of its duration, so a crash can come before its effect, or
                // between its effect and its verdict.
                let us = k.hosts.exponential(usual);
                let act_us = k.hosts.below(us + 1);
                k.after(act_us, Event::App(self.index, self.life, AppEvent::Act(number, us - act_us)));
            }
            Deed::Crash => return false,
            Deed::Hang => {}
            Deed::Settle(_, times) => {
                let us = k.hosts.exponential(usual).saturating_mul(times);
                k.after(us, Event::App(self.index, self.life, AppEvent::Finish(number)));
            }
            Deed::SettleTwice(_) => {
                let us = k.hosts.exponential(usual);
                k.after(us, Event::App(self.index, self.life, AppEvent::Finish(number)));
            }
        }
        self.end_turn(k, clock, now);
        true
    }

    /// Runs a user-supplied handler. Returns `false` if it crashes the process.
    fn act(&mut self, k: &mut Kernel, number: u64, rest_us: u64) -> bool {
        let (service, life, stopped) = (self.index, self.life, self.stopped);
        let Some(held) = self.hands.get_mut(&number).filter(|held| !held.settled && !stopped) else { return true };
        let (Some(item), Some(application)) = (held.item, k.application.clone()) else { return true };
        let Some(body) = k.body(item) else { return true };
        let (at, sub, attempt) = (Duration::from_micros(k.at), held.sub, held.attempt);
        let deed = application.borrow_mut().act(&Call { at, service, life, sub, item, attempt }, &body);
        held.deed = Some(deed);
        k.after(rest_us, Event::App(service, life, AppEvent::Finish(number)));
        deed != Deed::Crash
    }

    fn finish_handler(&mut self, k: &mut Kernel, now: Now, number: u64) {
        let Some(held) = self.hands.get(&number) else { return };
        match deed(k, self.index, held) {
            Deed::Settle(given, _) => self.settle(k, now, number, given),
            Deed::SettleTwice(given) => {
                let delivery = held.delivery;
                self.settle(k, now, number, given);
                // The delivery id is stale now: the engine must reject the second verdict and change nothing.
                let live = self.recorder.settle(&mut self.engine, now, delivery, verdict(given), true).is_ok();
                k.see(self.host(), What::Settled { hand: self.hand(number), verdict: given, live });
            }
            Deed::Crash | Deed::Hang => {}
        }
    }

    fn settle(&mut self, k: &mut Kernel, now: Now, number: u64, given: Given) {
        let Some(held) = self.hands.get_mut(&number) else { return };
        held.settled = true;
        let live = self.recorder.settle(&mut self.engine, now, held.delivery, verdict(given), true).is_ok();
        k.see(self.host(), What::Settled { hand: self.hand(number), verdict: given, live });
        if !live {
            self.drop_hand(number);
        }
    }

    pub(super) fn subscribe(&mut self, k: &mut Kernel, now: Now, sub: u32) {
        let Some(consume) = self.plan.consumes.get(sub as usize).cloned() else { return };
        let topic = self.topic(&k.plan, consume.topic);
        let wanted = config::subscription(&k.plan.knobs, topic, &consume);
        if let Ok(id) = self.recorder.subscribe(&mut self.engine, now, wanted) {
            self.subs.insert(id, sub);
            self.sub_ids.insert(sub, id);
            k.see(self.host(), What::Subscribed(sub));
        }
    }

    fn resubscribe(&mut self, k: &mut Kernel, now: Now, sub: u32) {
        if self.stopping {
            return;
        }
        let mut us = self.plan.subscribe_loop_ms * 1000;
        if let Some(id) = self.sub_ids.remove(&sub) {
            let grace = Duration::from_millis(k.hosts.below(2_000));
            if self.recorder.unsubscribe(&mut self.engine, now, id, grace).is_ok() {
                k.see(self.host(), What::Unsubscribing(sub));
            }
        } else {
            self.subscribe(k, now, sub);
            us = k.subscribed_us(us);
        }
        k.after(us, Event::App(self.index, self.life, AppEvent::Resubscribe(sub)));
    }

    // ---- engine events ----

    pub(super) fn hear(&mut self, k: &mut Kernel, now: Now, event: Said) {
        match event {
            Said::Broker(event) => {
                if let Some(place) = net::broker_at(&event.address, k.plan.brokers.len()) {
                    self.places.insert(event.broker, place);
                }
                let (id, address, change) = (event.broker, event.address.clone(), event.change.clone());
                k.see(self.host(), What::Fleet { id, address, change });
            }
            Said::Done { op, result } => {
                let Some(item) = self.ops.remove(&op) else {
                    k.see(self.host(), What::Stray);
                    return;
                };
                self.items.remove(&item);
                let result = match result {
                    Ok(Outcome::Stored(stored)) => Ok(Place {
                        broker: self.places.get(&stored.broker).copied(),
                        partition: stored.partition,
                        entry: stored.entry,
                    }),
                    Ok(Outcome::Reply(_)) => return,
                    Err(error) => Err(error),
                };
                k.see(self.host(), What::Done { item, result });
            }
            Said::Answered { call, result } => self.call_ended(k, call, CallEnd::of(&result)),
            Said::Delivery(delivery) if self.calling.serves(delivery.sub) => self.requested(k, now, &delivery),
            Said::Delivery(delivery) if self.taking.has(delivery.sub) => self.taken(k, now, &delivery),
            Said::Delivery(delivery) => self.deliver(k, &delivery),
            Said::Settled { delivery, result } => {
                let Some(number) = self.numbers.get(&delivery).copied() else { return };
                k.see(self.host(), What::Answered { hand: self.hand(number), result });
                self.drop_hand(number);
            }
            // The request's handler ends soon, and its reply is discarded.
            Said::Overdue { delivery, .. } if self.is_request(delivery) => {}
            Said::Overdue { delivery, .. } if self.give_up_mail(k, now, delivery, Given::Retry) => {}
            Said::Fenced { delivery, .. } if self.give_up_mail(k, now, delivery, Given::Release) => {}
            Said::Overdue { delivery, .. } => {
                let Some(number) = self.numbers.get(&delivery).copied() else { return };
                k.see(self.host(), What::Overdue(self.hand(number)));
                // Like a driver, cancel the handler and retry the message.
                self.settle(k, now, number, Given::Retry);
            }
            Said::Fenced { delivery, .. } => self.fenced(k, now, delivery),
            Said::Partition(event) => {
                let owned = app::owned(&event, k.plan.brokers.len());
                k.see(self.host(), What::Partition(Box::new(owned)));
            }
            Said::Unsubscribed { sub } if self.taking.has(sub) => self.left(sub),
            Said::Unsubscribed { sub } => self.unsubscribed(k, sub),
            Said::Listening { listener } => {
                if let Some(ear) = self.ears.get(&listener) {
                    k.see(self.host(), What::Listening(*ear));
                }
            }
            Said::Heard(heard) => self.heard(k, &heard),
            // Lag is only a gauge, so it is not recorded.
            Said::Behind { .. } => {}
            Said::Gap(gap) => k.see(self.host(), What::Missed(Box::new(app::missed(&gap, &k.plan, self.index)))),
            Said::Warning(warning) => k.see(self.host(), What::Warned(warning)),
            Said::Stopped => {
                self.stopped = true;
                k.see(self.host(), What::Stopped);
            }
        }
    }

    /// Drops the handlers that hang, because no timeout will end them now. The others go on to give stale verdicts.
    fn unsubscribed(&mut self, k: &mut Kernel, id: SubId) {
        let Some(sub) = self.subs.remove(&id) else { return };
        k.see(self.host(), What::Unsubscribed(sub));
        let has_acted = |held: &Held| held.started && (k.application.is_none() || held.deed.is_some());
        let hangs = |held: &Held| has_acted(held) && !held.settled && deed(k, self.index, held) == Deed::Hang;
        let hung = self.hands.iter().filter(|(_, held)| held.sub_id == id && hangs(held));
        for number in hung.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.drop_hand(number);
        }
    }

    /// Handles a fenced delivery, which another consumer may have by now. Like a driver, releases the message if its
    /// handler has not started. A running handler continues and gives its verdict.
    fn fenced(&mut self, k: &mut Kernel, now: Now, delivery: DeliveryId) {
        let Some(number) = self.numbers.get(&delivery).copied() else { return };
        k.see(self.host(), What::Fenced(self.hand(number)));
        if self.hands.get(&number).is_some_and(|held| !held.started && !held.settled) {
            let unstarted = Verdict::Release { started: false };
            let live = self.recorder.settle(&mut self.engine, now, delivery, unstarted, false).is_ok();
            k.see(self.host(), What::Settled { hand: self.hand(number), verdict: Given::Release, live });
            self.drop_hand(number);
        }
    }

    fn deliver(&mut self, k: &mut Kernel, delivery: &flota_core::output::Delivery) {
        let at = delivery.index as usize;
        let body = delivery.batch.field(at, b"payload").unwrap_or_default();
        let item = app::item_of(body);
        let intact = item.and_then(|item| k.body(item)).is_some_and(|sent| sent == body);
        let sub = self.subs.get(&delivery.sub).copied().unwrap_or(u32::MAX);
        let number = self.next_hand;
        self.next_hand += 1;
        self.numbers.insert(delivery.delivery, number);
        let attempt = delivery.attempt;
        let held = Held {
            delivery: delivery.delivery,
            sub_id: delivery.sub,
            sub,
            item,
            attempt,
            deed: None,
            started: false,
            settled: false,
        };
        self.hands.insert(number, held);
        let delivered = Delivered {
            hand: self.hand(number),
            sub,
            item,
            intact,
            broker: self.places.get(&delivery.broker).copied(),
            partition: delivery.partition,
            retry: delivery.retry,
            entry: delivery.entry(),
            deliveries: delivery.deliveries,
            attempt,
            token: delivery.fence.as_ref().map(|fence| fence.token.0),
        };
        k.see(self.host(), What::Delivered(Box::new(delivered)));
        // Most handlers start immediately and some are delayed, except in runs with unequal brokers, where a delay
        // would distort the rates that the oracle checks.
        let us = if k.extensions.unequal.is_none() && k.hosts.chance(200_000) { k.hosts.below(50_000) } else { 0 };
        k.after(us, Event::App(self.index, self.life, AppEvent::Start(number)));
    }

    fn drop_hand(&mut self, number: u64) {
        if let Some(held) = self.hands.remove(&number) {
            self.numbers.remove(&held.delivery);
        }
    }
}

/// The outcome of a delivery's handler: the user-supplied handler's result, or else the fate in the plan.
fn deed(k: &Kernel, service: u32, held: &Held) -> Deed {
    if k.application.is_some() {
        return held.deed.unwrap_or(Deed::Hang);
    }
    let fate = held.item.and_then(|item| k.plan.work.get(item.0 as usize)).map_or_else(Default::default, |w| w.fate);
    let consumes = k.plan.services.get(service as usize).and_then(|plan| plan.consumes.get(held.sub as usize));
    app::deed(fate, consumes.map_or(0, |consume| consume.group), held.attempt)
}

pub(super) fn verdict(given: Given) -> Verdict {
    match given {
        Given::Done => Verdict::Done,
        Given::Retry => Verdict::Retry { reason: "again".into(), after: None },
        Given::Reject => Verdict::Reject { reason: "never".into() },
        Given::Release => Verdict::Release { started: true },
    }
}
