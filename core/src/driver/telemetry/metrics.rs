//! The client's metrics (feature `metrics`).
//!
//! The driver, the engine and the handles count in plain memory, and the driver flushes the counts to the recorder twice
//! a second. Counters and gauges are changed by differences, so that the clients of one process add up.
//!
//! It also flushes when it is idle, before `Client::close` returns and when a subscription ends. The last two then
//! remove their share from the gauges. `docs/metrics.md` lists the series; these are the finer rules.
//!
//! # Counting
//!
//! - Sends with an invalid name, and sends on a closed client, do not count as failed. A call that its server answered
//!   with an error does.
//! - A prefetched message is not yet consumed. A broadcast is consumed when it enters the listener's buffer.
//! - The last attempt of a failing message is a dead letter and not a retry. So is a message that a claim finds at the
//!   delivery limit, and a rejected message of a list queue. A duplicate that `dedupe` postpones is a retry.
//! - A claim follows a dead consumer, a release or a lost reply.
//! - A served request is acknowledged when its reply is queued, including an error reply.
//! - In `flota_client_brokers`, an announcer counts only its own server, and a replica as `ready`.
//! - The limit of 500 label values applies to each of these: the `topic` of sends, the pair of `topic` and `group`,
//!   the pair of `topic` and `task`, `service`, and `broker`. Control characters in a name are escaped.
//!
//! # Sampling
//!
//! A histogram records every duration up to 256 a second. Under a higher steady load it records an even sample of 128
//! to 256 a second, and up to 1,024 in the first half second of a burst. A busy second therefore weighs no more in a
//! quantile than a moderate one. A batch is one handler call, and a handler's time ends with its result, panic or
//! cancellation.

mod brokers;
mod labels;
mod operations;
mod sampler;
mod series;
mod subscription;
mod tasks;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use core::mem;
use core::panic::{RefUnwindSafe, UnwindSafe};
use core::time::Duration;

use self::brokers::Brokers;
use self::labels::Destination;
use self::operations::Operations;
pub(crate) use self::operations::Started;
pub(crate) use self::subscription::{HandlerTimer, Meter};
use self::subscription::{ListenerSeries, SubscriptionSeries};
use self::tasks::TaskSeries;
use crate::call::Ask;
use crate::driver::source::Source;
use crate::engine::Engine;
use crate::id::{ListenerId, SubId};
use crate::machine::consumer::JobOutcome;
use crate::op::Op;
use crate::time::Mono;

/// The shortest time between two flushes, and the longest that a change waits for one.
const FLUSH_PERIOD: Duration = Duration::from_millis(500);

/// The metrics of one driver. It is empty if no recorder was installed when the driver was created.
pub(crate) struct Metrics(Option<Box<Recording>>);

// The recorder's handles are trait objects, which would take these traits away from `Driver`. A panic can only lose counts.
impl UnwindSafe for Metrics {}
impl RefUnwindSafe for Metrics {}

/// Dropping it flushes the counts, and withdraws this client's share of every gauge.
struct Recording {
    operations: Operations,
    subscriptions: BTreeMap<SubId, SubscriptionSeries>,
    listeners: BTreeMap<ListenerId, ListenerSeries>,
    tasks: TaskSeries,
    brokers: Brokers,
    /// The engine's count of replies at the last poll. A reply may confirm settlements without an event.
    replies: u64,
    /// The recorder may be out of date. Otherwise the driver sets no timer for a flush.
    needs_flush: bool,
    next_flush: Mono,
}

impl Metrics {
    pub(crate) fn new(is_enabled: bool) -> Self {
        Self((is_enabled && series::has_recorder()).then(|| {
            series::describe_all();
            Box::new(Recording {
                operations: Operations::default(),
                subscriptions: BTreeMap::new(),
                listeners: BTreeMap::new(),
                tasks: TaskSeries::default(),
                brokers: Brokers::new(),
                replies: 0,
                needs_flush: true,
                next_flush: Mono(0),
            })
        }))
    }

    /// Starts timing a send. Administrative commands are not counted.
    #[inline]
    pub(crate) fn start_send(&mut self, op: &Op, now: Mono) -> Started {
        match (&mut self.0, op) {
            (None, _) | (_, Op::Call(_)) => Started::UNCOUNTED,
            (Some(recording), Op::Send(send)) => recording.operations.start_send(&send.topic, now),
            (Some(recording), Op::Push(push)) => recording.operations.start(Destination::list(push.list.name()), now),
        }
    }

    pub(crate) fn start_call(&mut self, ask: &Ask, now: Mono) -> Started {
        let Some(recording) = &mut self.0 else { return Started::UNCOUNTED };
        recording.operations.start(Destination::service(ask.service.name()), now)
    }

    /// Counts the result of a send or call.
    #[inline]
    pub(crate) fn finish(&mut self, started: Started, succeeded: bool, now: Mono) {
        if let Some(recording) = &mut self.0 {
            recording.operations.finish(started, succeeded, now);
            recording.needs_flush = true;
        }
    }

    /// Registers a new subscription's series, and connects them to the engine and to the handle's `meter`.
    pub(crate) fn subscribed(&mut self, engine: &mut Engine, sub: SubId, source: &Source, meter: &Meter) {
        if let Some(recording) = &mut self.0 {
            recording.subscriptions.insert(sub, SubscriptionSeries::new(source, engine.start_tally(sub), meter));
        }
    }

    /// Registers the series of a set's tasks. Returns whether their outcomes will be counted.
    pub(crate) fn expect_tasks<'a>(&mut self, topic: &str, names: impl Iterator<Item = &'a str>) -> bool {
        self.0.as_mut().map(|recording| names.for_each(|name| recording.tasks.declare(topic, name))).is_some()
    }

    pub(crate) fn count_outcomes(&mut self, outcomes: &[JobOutcome]) {
        if let Some(recording) = &mut self.0 {
            outcomes.iter().filter(|outcome| outcome.is_of_tasks()).for_each(|outcome| recording.tasks.count(outcome));
        }
    }

    pub(crate) fn unsubscribed(&mut self, sub: SubId) {
        if let Some(recording) = &mut self.0 {
            recording.subscriptions.remove(&sub);
        }
    }

    pub(crate) fn listening(&mut self, listener: ListenerId, channel: &str) {
        if let Some(recording) = &mut self.0 {
            recording.listeners.insert(listener, ListenerSeries::new(channel));
        }
    }

    /// Counts broadcast messages that were passed to a listener.
    pub(crate) fn heard(&mut self, listener: ListenerId, messages: u32) {
        if let Some(recording) = &mut self.0 {
            recording.listeners.entry(listener).and_modify(|series| series.add(messages));
            recording.needs_flush = true;
        }
    }

    pub(crate) fn unlistened(&mut self, listener: ListenerId) {
        if let Some(recording) = &mut self.0 {
            recording.listeners.remove(&listener);
        }
    }

    /// Notes that a broker or a lease may have changed state.
    pub(crate) fn fleet_changed(&mut self) {
        if let Some(recording) = &mut self.0 {
            recording.brokers.invalidate();
            recording.needs_flush = true;
        }
    }

    /// Flushes if a flush is due, and returns the time of the next one that is needed. Call it after each round.
    #[inline]
    pub(crate) fn poll(&mut self, engine: &Engine, now: Mono) -> Option<Mono> {
        let recording = self.0.as_mut()?;
        let replies = engine.stats().replies;
        recording.needs_flush |= mem::replace(&mut recording.replies, replies) != replies;
        if recording.needs_flush && recording.next_flush <= now {
            recording.flush(engine, now);
        }
        recording.needs_flush.then_some(recording.next_flush)
    }

    /// Flushes for the last time.
    pub(crate) fn close(&mut self) {
        self.0 = None;
    }
}

impl Recording {
    #[cold]
    fn flush(&mut self, engine: &Engine, now: Mono) {
        self.next_flush = now + FLUSH_PERIOD;
        self.operations.flush();
        // A series stops sampling only at a flush that finds it quiet.
        self.needs_flush = self.operations.is_sampling();
        self.listeners.values_mut().for_each(ListenerSeries::flush);
        self.brokers.flush(engine);
        for (sub, series) in &mut self.subscriptions {
            let holdings = engine.holdings(*sub);
            series.flush(holdings);
            // The application takes messages in flight without waking the driver.
            self.needs_flush |= holdings.in_flight > 0 || series.is_sampling();
        }
    }
}
