//! Request-reply in fast fidelity: the application calls services and serves requests.

use std::collections::{BTreeMap, BTreeSet};

use flota_core::call::Content;
use flota_core::id::{CallId, DeliveryId, SubId};
use flota_core::op::Verdict;
use flota_core::output::Delivery;
use flota_core::time::Now;

use super::super::kernel::{AppEvent, Event, Kernel};
use super::super::{app, config};
use super::FastService;
use crate::seen::{CallEnd, What};

/// The callers and servers of one process.
#[derive(Default)]
pub(super) struct Calling {
    made: u32,
    calls: BTreeMap<CallId, u64>,
    servers: BTreeMap<SubId, u32>,
    /// Requests in flight, with their prepared replies.
    requests: BTreeMap<u64, (DeliveryId, Result<Content, String>)>,
    in_hand: BTreeSet<DeliveryId>,
}

impl Calling {
    pub(super) fn is_settled(&self) -> bool {
        self.calls.is_empty() && self.requests.is_empty()
    }

    pub(super) fn serves(&self, sub: SubId) -> bool {
        self.servers.contains_key(&sub)
    }
}

impl FastService {
    /// Starts the plan's servers and schedules the first calls.
    pub(super) fn serve_all(&mut self, k: &mut Kernel, now: Now) {
        for (serves, at) in self.plan.serves.clone().iter().zip(0u32..) {
            if let Ok(id) = self.recorder.serve(&mut self.engine, now, config::serve(&k.plan, serves)) {
                self.calling.servers.insert(id, at);
            }
        }
        for (calls, at) in self.plan.calls.clone().iter().zip(0u32..) {
            k.after(calls.every_ms * 1_000, Event::App(self.index, self.life, AppEvent::Call(at)));
        }
    }

    /// Starts a batch of calls and schedules the next batch.
    pub(super) fn call(&mut self, k: &mut Kernel, now: Now, at: u32) {
        let Some(calls) = self.plan.calls.get(at as usize).cloned() else { return };
        if self.stopping || !k.is_calling() {
            return;
        }
        for _ in 0..k.calls_to_start(self.calling.calls.len() as u32) {
            self.calling.made += 1;
            let number = app::call_number(self.life, self.calling.made);
            let fails = k.hosts.chance(100_000);
            let ask = config::ask(&calls, app::call_body(self.index, number, fails));
            if let Ok(id) = self.recorder.ask(&mut self.engine, now, ask) {
                self.calling.calls.insert(id, number);
                k.see(self.host(), What::Called { number, patient: calls.is_patient(), to: calls.service });
            }
        }
        k.after(calls.every_ms * 1_000, Event::App(self.index, self.life, AppEvent::Call(at)));
    }

    pub(super) fn call_ended(&mut self, k: &mut Kernel, call: CallId, end: CallEnd) {
        let number = self.calling.calls.remove(&call).unwrap_or(u64::MAX);
        k.see(self.host(), What::CallEnded { number, end });
    }

    /// Starts the handler of a delivered request.
    pub(super) fn requested(&mut self, k: &mut Kernel, now: Now, delivery: &Delivery) {
        let Some(at) = self.calling.servers.get(&delivery.sub).copied() else { return };
        let body = delivery.batch.field(delivery.index as usize, b"payload").unwrap_or_default();
        let body = String::from_utf8_lossy(body).into_owned();
        k.see(self.host(), What::Requested(app::call_of(&body)));
        let number = self.next_hand;
        self.next_hand += 1;
        self.calling.in_hand.insert(delivery.delivery);
        self.calling.requests.insert(number, (delivery.delivery, app::answer(&body)));
        let _ = self.recorder.started(&mut self.engine, now, delivery.delivery);
        let us = self.plan.serves.get(at as usize).map_or(1_000, |serves| serves.handler_us);
        let us = k.hosts.exponential(us);
        k.after(us, Event::App(self.index, self.life, AppEvent::Reply(number)));
    }

    pub(super) fn reply(&mut self, now: Now, number: u64) {
        let Some((delivery, answer)) = self.calling.requests.remove(&number) else { return };
        self.calling.in_hand.remove(&delivery);
        let verdict = match answer {
            Ok(content) => Verdict::Answer(content),
            Err(why) => Verdict::Retry { reason: why.into(), after: None },
        };
        // Fails with `Stale` if the server has already released the request.
        let _ = self.recorder.settle(&mut self.engine, now, delivery, verdict, number.is_multiple_of(2));
    }

    /// Whether a delivery is a request in flight in this process.
    pub(super) fn is_request(&self, delivery: DeliveryId) -> bool {
        self.calling.in_hand.contains(&delivery)
    }
}
