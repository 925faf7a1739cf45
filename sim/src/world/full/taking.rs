//! List queue producers and consumers in full fidelity.

use std::pin::pin;
use std::time::Duration;

use flota_core::driver::{Error, List, Mail as Received};
use flota_core::op::{Policy, Stored};
use flota_core::topic::When;

use super::super::app::{self, Deed};
use super::super::config;
use super::app::{App, first};
use crate::plan::{Plan, Takes, Work};
use crate::seen::{Given, Hand, Item, Mail, What};

impl App {
    /// Stores a message in a list queue.
    pub(super) async fn push(&self, item: Item, work: &Work) -> Result<Stored, Error> {
        let policy = if work.at_most_once { Policy::AtMostOnce } else { Policy::AtLeastOnce };
        let when = work.delay_ms.map_or(When::Now, |ms| When::After(Duration::from_millis(ms)));
        let body = app::body(item, work);
        let text = std::str::from_utf8(&body).expect("the bodies of lists are texts");
        self.client.list(&Plan::list(work.topic)).policy(policy).push_when(text, when).await
    }

    /// Runs a list queue consumer, which repeatedly unsubscribes and resubscribes if the plan has a subscribe loop.
    pub(super) async fn take_from(self, taker: u32, takes: Takes) {
        let (period_us, knobs, owner) = {
            let state = self.outside.state();
            (
                state.plan.subscribe_loop_ms * 1_000,
                state.k.plan.knobs.clone(),
                config::list_owner(state.index, state.life),
            )
        };
        let list = self
            .client
            .list(&Plan::list(takes.list))
            .owner(&owner)
            .handler_timeout(Duration::from_millis(knobs.handler_timeout_ms))
            .retry_after(Duration::from_millis(knobs.retry_base_ms));
        let sets_in_flight = self.outside.state().k.extensions.sets_in_flight();
        let list = if sets_in_flight { list.in_flight(takes.in_flight) } else { list };
        let list = if takes.at_most_once { list.at_most_once() } else { list };
        while !self.outside.state().stopping && self.take_for(taker, &list, &takes, period_us).await.is_some() {
            self.outside.sleep(period_us).await;
        }
    }

    /// Consumes a list queue for one period. Returns `None` if the client is closed.
    async fn take_for(&self, taker: u32, list: &List, takes: &Takes, period_us: u64) -> Option<()> {
        let mut mails = list.subscribe().await.ok()?;
        let mut until = pin!(self.until(period_us));
        while let Some(next) = first(pin!(mails.next()), until.as_mut()).await {
            let (app, mail, usual_us) = (self.clone(), next?, takes.handler_us);
            let (hand, item) = self.receive_mail(taker, &mail);
            self.dispatch(app.handle_mail(mail, hand, item, usual_us)).await;
        }
        if self.outside.state().stopping {
            return None;
        }
        self.outside.see(What::Leaving(taker));
        let grace = self.outside.state().grace();
        let _ = mails.close(grace).await;
        Some(())
    }

    fn receive_mail(&self, taker: u32, mail: &Received) -> (Hand, Option<Item>) {
        let mut state = self.outside.state();
        let text: String = mail.json().unwrap_or_default();
        let item = app::item_of(text.as_bytes());
        let work = item.and_then(|item| state.k.plan.work.get(item.0 as usize));
        let intact = item.zip(work).is_some_and(|(item, work)| app::body(item, work) == text.as_bytes());
        let hand = Hand { life: state.life, number: state.next_hand };
        state.next_hand += 1;
        state.under_way += 1;
        let broker = state.place(mail.broker());
        state.see(What::Mail(Box::new(Mail { hand, taker, item, intact, broker })));
        (hand, item)
    }

    async fn handle_mail(self, mail: Received, hand: Hand, item: Option<Item>, usual_us: u64) {
        let (fate, us) = {
            let mut state = self.outside.state();
            let usual_us = state.k.hosts.exponential(usual_us);
            let work = item.and_then(|item| state.k.plan.work.get(item.0 as usize));
            let fate = work.map(|work| work.fate).unwrap_or_default();
            (fate, app::mail_us(fate, usual_us))
        };
        self.outside.sleep(us).await;
        let given = match app::deed(fate, 0, 1) {
            Deed::Settle(given, _) => given,
            Deed::SettleTwice(_) | Deed::Crash | Deed::Hang => Given::Done,
        };
        // List queues do not count deliveries, so retry or release each message only once.
        let once = matches!(given, Given::Retry | Given::Release);
        let again = once && item.is_none_or(|item| !self.outside.state().released.insert(item));
        let given = if again { Given::Done } else { given };
        self.outside.see(What::Parted { hand, verdict: given });
        let receipt = match given {
            Given::Done => mail.done(),
            Given::Retry => mail.retry(),
            Given::Reject => mail.reject(),
            Given::Release => mail.release(),
        };
        let _ = receipt.await;
        self.outside.state().under_way -= 1;
    }
}
