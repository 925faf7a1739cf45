//! List queue consumers in fast fidelity.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flota_core::id::{DeliveryId, SubId};
use flota_core::output::Delivery;
use flota_core::reply::Reply;
use flota_core::time::Now;

use super::super::app::{self, Deed};
use super::super::config;
use super::super::kernel::{AppEvent, Event, Kernel};
use super::FastService;
use super::application::verdict;
use crate::seen::{Given, Item, Mail, What};

/// The list queue consumers of one process, and their deliveries in flight.
#[derive(Default)]
pub(super) struct Taking {
    /// Each subscription's index in `ServicePlan::takes`.
    takers: BTreeMap<SubId, u32>,
    mails: BTreeMap<DeliveryId, u64>,
    in_hand: BTreeMap<u64, (DeliveryId, Option<Item>)>,
    /// Messages that this process has retried or released once. Their next delivery succeeds.
    again: BTreeSet<Item>,
}

impl Taking {
    pub(super) fn is_settled(&self) -> bool {
        self.in_hand.is_empty()
    }

    pub(super) fn has(&self, sub: SubId) -> bool {
        self.takers.contains_key(&sub)
    }

    fn drop_mail(&mut self, number: u64) {
        if let Some((delivery, _)) = self.in_hand.remove(&number) {
            self.mails.remove(&delivery);
        }
    }
}

impl FastService {
    /// Starts the plan's list queue consumers and, with a subscribe loop, schedules their stops and restarts.
    pub(super) fn take_from_all(&mut self, k: &mut Kernel, now: Now) {
        let us = self.plan.subscribe_loop_ms * 1_000;
        for taker in 0..self.plan.takes.len() as u32 {
            self.take_from(k, now, taker);
            if us > 0 {
                k.after(us, Event::App(self.index, self.life, AppEvent::Retake(taker)));
            }
        }
    }

    fn take_from(&mut self, k: &Kernel, now: Now, taker: u32) {
        let Some(takes) = self.plan.takes.get(taker as usize) else { return };
        let sub = config::list_subscription(&k.plan, takes, self.index, self.life);
        if let Ok(id) = self.recorder.subscribe_list(&mut self.engine, now, sub) {
            self.taking.takers.insert(id, taker);
        }
    }

    pub(super) fn retake(&mut self, k: &mut Kernel, now: Now, taker: u32) {
        if self.stopping {
            return;
        }
        let known = self.taking.takers.iter().find(|(_, of)| **of == taker).map(|(id, _)| *id);
        match known {
            Some(id) => {
                let grace = Duration::from_millis(k.hosts.below(2_000));
                if self.recorder.unsubscribe(&mut self.engine, now, id, grace).is_ok() {
                    k.see(self.host(), What::Leaving(taker));
                }
            }
            None => self.take_from(k, now, taker),
        }
        k.after(self.plan.subscribe_loop_ms * 1_000, Event::App(self.index, self.life, AppEvent::Retake(taker)));
    }

    /// Whether a push is a keyspace notification for the wake-up key of a list queue that this process consumes.
    pub(super) fn is_bell(&self, push: &Reply) -> bool {
        let key = push.view().items().and_then(|mut parts| parts.nth(2)?.as_str()).unwrap_or_default();
        let mut lists = self.taking.takers.values().filter_map(|taker| self.plan.takes.get(*taker as usize));
        key.ends_with(":ttl") && lists.any(|takes| key.starts_with(config::list(takes.list).queue().as_str()))
    }

    pub(super) fn left(&mut self, sub: SubId) {
        self.taking.takers.remove(&sub);
    }

    /// Starts the handler of a delivered list queue message.
    pub(super) fn taken(&mut self, k: &mut Kernel, now: Now, delivery: &Delivery) {
        let Some(taker) = self.taking.takers.get(&delivery.sub).copied() else { return };
        let body = delivery.batch.field(delivery.index as usize, b"").unwrap_or_default();
        let item = app::item_of(body);
        let intact = item.and_then(|item| k.body(item)).is_some_and(|sent| sent == body);
        let number = self.next_hand;
        self.next_hand += 1;
        self.taking.mails.insert(delivery.delivery, number);
        self.taking.in_hand.insert(number, (delivery.delivery, item));
        let broker = self.places.get(&delivery.broker).copied();
        k.see(self.host(), What::Mail(Box::new(Mail { hand: self.hand(number), taker, item, intact, broker })));
        let _ = self.recorder.started(&mut self.engine, now, delivery.delivery);
        let usual = self.plan.takes.get(taker as usize).map_or(1_000, |takes| takes.handler_us);
        let fate = item.and_then(|item| k.plan.work.get(item.0 as usize)).map(|work| work.fate).unwrap_or_default();
        let us = app::mail_us(fate, k.hosts.exponential(usual));
        k.after(us, Event::App(self.index, self.life, AppEvent::Handled(number)));
    }

    pub(super) fn handled(&mut self, k: &mut Kernel, now: Now, number: u64) {
        let Some((_, item)) = self.taking.in_hand.get(&number).copied() else { return };
        let fate = item.and_then(|item| k.plan.work.get(item.0 as usize)).map(|work| work.fate).unwrap_or_default();
        let given = match app::deed(fate, 0, 1) {
            Deed::Settle(given, _) => given,
            Deed::SettleTwice(_) | Deed::Crash | Deed::Hang => Given::Done,
        };
        // List queues do not count deliveries, so retry or release each message only once.
        let once = matches!(given, Given::Retry | Given::Release);
        let given = if once && item.is_none_or(|item| !self.taking.again.insert(item)) { Given::Done } else { given };
        self.part(k, now, number, given);
    }

    fn part(&mut self, k: &mut Kernel, now: Now, number: u64, given: Given) {
        let Some((delivery, _)) = self.taking.in_hand.get(&number).copied() else { return };
        k.see(self.host(), What::Parted { hand: self.hand(number), verdict: given });
        // Fails with `Stale` if the consumer has already released the message.
        let _ = self.recorder.settle(&mut self.engine, now, delivery, verdict(given), number.is_multiple_of(2));
        self.taking.drop_mail(number);
    }

    /// Settles an overdue or fenced delivery with `given`. Returns `false` if it is not from a list queue.
    pub(super) fn give_up_mail(&mut self, k: &mut Kernel, now: Now, delivery: DeliveryId, given: Given) -> bool {
        let Some(number) = self.taking.mails.get(&delivery).copied() else { return false };
        self.part(k, now, number, given);
        true
    }
}
