//! A service's application in full fidelity: one task for each send, consumer and handler.

use std::future::{Future, pending, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use flota_core::config::Endpoint;
use flota_core::driver::{Client, Error, Group, Job};
use flota_core::op::{NotSent, OpError, Policy, RejectReason, Retention, Send, Stored};
use flota_core::topic::Message;

use super::super::app::{self, Deed};
use super::super::config;
use super::outside::Outside;
use crate::plan::{Consume, Fate, Knobs, Plan, Workers};
use crate::seen::{Delivered, Given, Hand, Item, Place, What};

/// The handles that every application task holds.
#[derive(Clone)]
pub(super) struct App {
    pub(super) outside: Outside,
    pub(super) client: Client,
}

// ---- sending ----

impl App {
    /// Sends one message and waits for the result, unless the plan cancels the send first.
    pub(super) async fn send(self, item: Item) {
        let Some(work) = self.outside.state().k.plan.work.get(item.0 as usize).cloned() else { return };
        let topic = self.outside.state().k.plan.destination(&work);
        let topic = self.outside.state().k.extensions.replicate(topic, &work);
        let mut message = Message::new(app::body(item, &work));
        if let Some(key) = work.key {
            let (key, is_id) = (format!("key-{key}"), self.outside.state().k.extensions.deduplicates(work.topic));
            message = if is_id { message.unique(key) } else { message.key(key) };
        }
        if let Some(ms) = work.delay_ms {
            message = message.delay(Duration::from_millis(ms));
        }
        if let Some(ms) = work.expires_ms {
            message = message.expires(Duration::from_millis(ms));
        }
        let policy = if work.at_most_once { Policy::AtMostOnce } else { Policy::AtLeastOnce };
        self.outside.see(What::Submitted { item, accepted: Ok(()) });
        let sent = async {
            if work.list {
                return self.push(item, &work).await;
            }
            self.client.send(Send { topic, message, policy, wait: None }).await
        };
        let result = match work.cancel_after_us {
            None => Some(sent.await),
            Some(us) => first(sent, self.outside.sleep(us)).await,
        };
        let mut state = self.outside.state();
        state.under_way -= 1;
        let result = match result {
            Some(Ok(Stored { broker, partition, entry, .. })) => {
                Ok(Place { broker: state.place(broker), partition, entry })
            }
            Some(Err(Error::Op(error))) => Err(error),
            Some(Err(Error::Rejected(RejectReason::Stopping))) => Err(OpError::NotSent(NotSent::Stopping)),
            Some(Err(Error::Stopped)) => Err(unknown()),
            // The remaining errors belong to administrative calls.
            Some(Err(error)) => {
                state.see(What::Gap(format!("a reason to refuse a message of the plan: {error}")));
                Err(OpError::NotSent(NotSent::Stopping))
            }
            None => {
                state.see(What::Cancelled { item, live: true });
                Err(unknown())
            }
        };
        state.see(What::Done { item, result });
    }
}

/// The result of a send that was cancelled or outlived its driver: the message may have been stored.
fn unknown() -> OpError {
    OpError::Ambiguous(Endpoint::Ip(([0, 0, 0, 0], 0).into()))
}

// ---- consuming ----

impl App {
    /// Runs a consumer, which repeatedly unsubscribes and resubscribes if the plan has a subscribe loop.
    pub(super) async fn consume(self, sub: u32, consume: Consume) {
        let period_us = self.outside.state().plan.subscribe_loop_ms * 1000;
        let mut knobs = self.outside.state().k.plan.knobs.clone();
        knobs.dedupe |= self.outside.state().k.extensions.deduplicates(consume.topic);
        let partitions = self.outside.state().k.plan.partitions;
        let group = group(&self.client, partitions, &knobs, &consume);
        let sets_in_flight = self.outside.state().k.extensions.sets_in_flight();
        let group = if sets_in_flight { group.in_flight(consume.in_flight) } else { group };
        loop {
            if self.outside.state().stopping {
                return;
            }
            let runs = self.outside.state().k.hosts.chance(500_000);
            let subscribed_us = self.outside.state().k.subscribed_us(period_us);
            let left = if runs {
                self.run(sub, &group, &consume, subscribed_us).await
            } else {
                self.stream(sub, &group, &consume, subscribed_us).await
            };
            if left.is_none() {
                return;
            }
            self.outside.see(What::Unsubscribed(sub));
            self.outside.sleep(period_us).await;
        }
    }

    /// Reads a subscription as a stream for one period. Returns `None` if the client is closed.
    async fn stream(&self, sub: u32, group: &Group, consume: &Consume, period_us: u64) -> Option<()> {
        self.outside.see(What::Subscribed(sub));
        let mut subscription = group.subscribe().await.ok()?;
        let mut until = pin!(self.until(period_us));
        while let Some(next) = first(pin!(subscription.next()), until.as_mut()).await {
            let job = next?;
            let received = self.receive(sub, &job);
            self.dispatch(self.clone().handle(job, received, consume.handler_us)).await;
        }
        let grace = self.leave(sub)?;
        let _ = subscription.close(grace).await;
        Some(())
    }

    /// Records that a consumer unsubscribes, and returns its grace period. Returns `None` during shutdown.
    pub(super) fn leave(&self, sub: u32) -> Option<Duration> {
        let mut state = self.outside.state();
        if state.stopping {
            return None;
        }
        state.see(What::Unsubscribing(sub));
        Some(state.grace())
    }

    pub(super) async fn until(&self, us: u64) {
        if us == 0 {
            return pending().await;
        }
        self.outside.sleep(us).await;
    }

    /// Records a delivery and determines its handler's outcome.
    pub(super) fn receive(&self, sub: u32, job: &Job) -> Received {
        let mut state = self.outside.state();
        let item = app::item_of(job.body());
        let work = item.and_then(|item| state.k.plan.work.get(item.0 as usize));
        let intact = item.zip(work).is_some_and(|(item, work)| app::body(item, work) == job.body());
        let fate = work.map_or_else(Fate::default, |work| work.fate);
        let consume = state.plan.consumes.get(sub as usize);
        let group = consume.map_or(0, |consume| consume.group);
        let is_broken = state
            .k
            .extensions
            .workers
            .zip(consume)
            .is_some_and(|(workers, consume)| workers.breaks(consume, &state.k.plan, state.k.at));
        let fate = if is_broken && fate != Workers::POISON { Fate::Fails(group) } else { fate };
        let hand = Hand { life: state.life, number: state.next_hand };
        state.next_hand += 1;
        state.under_way += 1;
        let delivered = Delivered {
            hand,
            sub,
            item,
            intact,
            broker: state.place(job.broker()),
            partition: job.partition(),
            retry: job.is_retry(),
            entry: job.entry(),
            deliveries: job.deliveries(),
            attempt: job.attempt(),
            token: job.fence().map(|fence| fence.token.0),
        };
        state.see(What::Delivered(Box::new(delivered)));
        Received { hand, item, deed: app::deed(fate, group, job.attempt()) }
    }

    /// Runs a handler as its own task, or inline if the application awaits each receipt.
    pub(super) async fn dispatch(&self, handler: impl Future<Output = ()> + 'static) {
        let inline = self.outside.state().k.extensions.await_receipts;
        if inline {
            handler.await;
        } else {
            self.outside.spawn(handler);
        }
    }

    async fn handle(self, job: Job, received: Received, usual_us: u64) {
        let Received { hand, item, deed } = received;
        // Most handlers start immediately, and some are delayed.
        let lag_us = self.outside.state().lag_us();
        if lag_us > 0 {
            self.outside.sleep(lag_us).await;
        }
        self.outside.see(What::Started(hand));
        let (given, times) = match deed {
            Deed::Crash => {
                self.outside.state().crashed = true;
                return pending().await;
            }
            Deed::Hang => (None, 0),
            Deed::Settle(given, times) => (Some(given), times),
            // A verdict consumes the `Job`, so it cannot be settled twice.
            Deed::SettleTwice(given) => (Some(given), 1),
        };
        let limit_us = self.outside.state().k.plan.knobs.handler_timeout_ms * 1000;
        let needs_us = self.outside.state().k.hosts.exponential(usual_us).saturating_mul(times);
        // An application that reads the stream enforces the timeout itself, by dropping an overdue job.
        let given = given.filter(|_| needs_us < limit_us);
        self.outside.sleep(if given.is_some() { needs_us } else { limit_us }).await;
        self.settle(job, hand, item, given).await;
        self.outside.state().under_way -= 1;
    }

    async fn settle(&self, job: Job, hand: Hand, item: Option<Item>, given: Option<Given>) {
        let live = !self.outside.state().driver_ended;
        let Some(given) = given else {
            self.outside.see(What::Settled { hand, verdict: Given::Retry, live });
            return drop(job);
        };
        let given = match given {
            // Releasing an unstarted message does not count as an attempt, so it would be redelivered forever.
            Given::Release if item.is_none_or(|item| !self.outside.state().released.insert(item)) => Given::Done,
            given => given,
        };
        self.outside.see(What::Settled { hand, verdict: given, live });
        let receipt = match given {
            Given::Done => job.done(),
            Given::Retry => job.retry("again"),
            Given::Reject => job.reject("never"),
            Given::Release => job.release(),
        };
        if let Ok(result) = receipt.await {
            self.outside.see(What::Answered { hand, result });
        }
    }
}

/// A delivery in flight, with its handler's outcome.
#[derive(Clone, Copy)]
pub(super) struct Received {
    pub(super) hand: Hand,
    pub(super) item: Option<Item>,
    pub(super) deed: Deed,
}

fn group(client: &Client, partitions: u32, knobs: &Knobs, consume: &Consume) -> Group {
    let topic = client.topic(&Plan::topic(consume.topic)).partitions(partitions);
    let topic = match knobs.cap_of(consume.topic) {
        Some(cap) => topic.retention(Retention::acked().and_max_len(cap)),
        None => topic,
    };
    let group = topic
        .group(&Plan::group(consume.group))
        .claim_after(Duration::from_millis(knobs.claim_idle_ms))
        .claim_period(Duration::from_millis(knobs.claim_period_ms))
        .max_deliveries(knobs.max_deliveries)
        .handler_timeout(Duration::from_millis(knobs.handler_timeout_ms))
        .retry(Duration::from_millis(knobs.retry_base_ms), Duration::from_millis(knobs.retry_cap_ms));
    // 64 is a stream's default limit. Leaving it unset exercises the adaptive prefetch window.
    let group = if consume.in_flight == 64 { group } else { group.in_flight(consume.in_flight) };
    let group = if knobs.dedupe { group.dedupe(config::DEDUPE) } else { group };
    let Some(exclusive) = consume.exclusive else {
        return if knobs.per_key > 0 { group.per_key(knobs.per_key) } else { group };
    };
    let group = group.partitioned().order(config::order(exclusive)).on_retry(config::retry(exclusive));
    match exclusive.per_key {
        Some(messages) => group.per_key(messages),
        None => group,
    }
}

/// Returns the output of `wanted`, or `None` if `end` completes first.
pub(super) async fn first<F: Future>(wanted: F, end: impl Future<Output = ()>) -> Option<F::Output> {
    let (mut wanted, mut end) = (pin!(wanted), pin!(end));
    poll_fn(|cx| match wanted.as_mut().poll(cx) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => end.as_mut().poll(cx).map(|()| None),
    })
    .await
}
