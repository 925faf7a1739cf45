//! The handle with which application code reaches the simulation.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::{Semaphore, oneshot};

use super::chaos::{FOREVER_MS, Fault, Kind};
use super::history::{History, Store};
use super::{Fleet, Sent, lock};
use crate::clock::EPOCH_MS;
use crate::rng::Rng;

/// A process's view of the simulation: its clock and its stop signal, the messages so far, and faults to inject.
///
/// A fault begins once all tasks of the calling process wait. It lasts for its duration, and for good with
/// [`Duration::MAX`]. Instances and brokers are numbered from 0, and a method panics if its target does not exist.
#[derive(Clone)]
pub struct Env {
    shared: Arc<Shared>,
    instance: u32,
    stop: Arc<Stop>,
}

/// The part of a simulation that all its processes can reach.
pub(super) struct Shared {
    pub(super) fleet: Fleet,
    pub(super) history: Mutex<History>,
    inbox: Mutex<Inbox>,
    rng: Mutex<Rng>,
}

#[derive(Default)]
struct Inbox {
    now_ms: u64,
    requests: Vec<Request>,
}

pub(super) enum Request {
    Inject(Fault),
    /// The simulation drops the sender when nothing is left to do.
    Settle(oneshot::Sender<()>),
}

/// The stop signal of one process.
pub(super) struct Stop {
    /// Closed by the signal. Unlike a `watch` channel, it wakes its waiters in a fixed order.
    signal: Semaphore,
    has_listener: AtomicBool,
}

impl Shared {
    pub(super) fn new(fleet: Fleet, history: History, seed: u64) -> Arc<Self> {
        let rng = Mutex::new(Rng::new(seed, "applications"));
        Arc::new(Self { fleet, history: Mutex::new(history), inbox: Mutex::default(), rng })
    }

    pub(super) fn set_time(&self, now_ms: u64) {
        lock(&self.inbox).now_ms = now_ms;
    }

    pub(super) fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut lock(&self.inbox).requests)
    }
}

impl Stop {
    /// Sends the signal. Returns `false` if the process does not listen for it.
    pub(super) fn send(&self) -> bool {
        self.signal.close();
        self.has_listener.load(Ordering::Relaxed)
    }
}

impl Env {
    pub(super) fn new(shared: &Arc<Shared>, instance: u32) -> (Self, Arc<Stop>) {
        let stop = Arc::new(Stop { signal: Semaphore::new(0), has_listener: AtomicBool::new(false) });
        (Self { shared: Arc::clone(shared), instance, stop: Arc::clone(&stop) }, stop)
    }

    /// The number of this process among the instances of its service. It is 0 in the test.
    #[must_use]
    pub fn instance(&self) -> u32 {
        self.instance
    }

    /// The simulated wall clock, which the brokers share. It starts in November 2023. Use it in place of
    /// `SystemTime::now`.
    #[must_use]
    #[allow(clippy::disallowed_types, reason = "applications take this type, and the value is simulated")]
    pub fn now(&self) -> std::time::SystemTime {
        UNIX_EPOCH + Duration::from_millis(EPOCH_MS as u64 + lock(&self.shared.inbox).now_ms)
    }

    /// A random number that depends only on the seed.
    #[must_use]
    pub fn random(&self) -> u64 {
        lock(&self.shared.rng).next()
    }

    /// Returns a future that completes when this process is asked to [stop](Self::stop). It stands for `SIGTERM`.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + use<> {
        self.stop.has_listener.store(true, Ordering::Relaxed);
        let stop = Arc::clone(&self.stop);
        async move { drop(stop.signal.acquire().await) }
    }

    /// Waits until nothing is left to do: all faults have ended, every consumer group has settled every message, including
    /// retries and scheduled messages, and no message has moved for 2 s. After a fault, broadcast listeners get 35 s to
    /// reconnect.
    ///
    /// It does not wait for a fault that lasts for good, a paused group, a topic without a group, or a task that works
    /// without holding a message.
    pub async fn settle(&self) {
        let (sender, settled) = oneshot::channel();
        lock(&self.shared.inbox).requests.push(Request::Settle(sender));
        let _ = settled.await;
    }

    /// The messages that were sent to a topic so far, in the order in which brokers stored them. It includes scheduled
    /// messages and those that have been handled, and lists each message id once.
    #[must_use]
    pub fn sent(&self, topic: &str) -> Vec<Sent> {
        lock(&self.shared.history).stored(Store::Topic, topic)
    }

    /// The messages that were published to a broadcast channel so far.
    #[must_use]
    pub fn published(&self, channel: &str) -> Vec<Sent> {
        lock(&self.shared.history).stored(Store::Channel, channel)
    }

    /// The messages of a topic that were dead-lettered so far, once for each group that did so. A replay does not remove
    /// them from this list.
    #[must_use]
    pub fn dead_letters(&self, topic: &str) -> Vec<Sent> {
        lock(&self.shared.history).stored(Store::DeadLetters, topic)
    }

    /// Kills an instance of a service, like `kill -9`, and starts it again after `down`.
    #[track_caller]
    pub fn kill(&self, service: &str, instance: u32, down: Duration) {
        self.inject(Kind::Kill { machine: false }, self.shared.fleet.process(service, instance), down);
    }

    /// Asks an instance of a service to stop, like `SIGTERM`, and starts it again `down` after it has exited.
    ///
    /// The instance is killed at once if it has not called [`stopping`](Self::stopping), and otherwise after 30 s.
    #[track_caller]
    pub fn stop(&self, service: &str, instance: u32, down: Duration) {
        self.inject(Kind::Stop, self.shared.fleet.process(service, instance), down);
    }

    /// Suspends an instance of a service, like `SIGSTOP`. Its clocks keep running.
    #[track_caller]
    pub fn pause(&self, service: &str, instance: u32, duration: Duration) {
        self.inject(Kind::Pause, self.shared.fleet.process(service, instance), duration);
    }

    /// Blocks all traffic between an instance of a service and the brokers. The instance keeps running.
    #[track_caller]
    pub fn partition(&self, service: &str, instance: u32, duration: Duration) {
        self.inject(Kind::Partition { broker: None }, self.shared.fleet.process(service, instance), duration);
    }

    /// Blocks all traffic between an instance of a service and one broker, including its replica.
    #[track_caller]
    pub fn partition_from(&self, service: &str, instance: u32, broker: u32, duration: Duration) {
        let broker = Some(self.shared.fleet.broker(broker));
        self.inject(Kind::Partition { broker }, self.shared.fleet.process(service, instance), duration);
    }

    /// Kills a broker's process, and starts it again with all its data after `down`.
    #[track_caller]
    pub fn crash_broker(&self, broker: u32, down: Duration) {
        self.inject(Kind::CrashBroker { machine: false }, self.shared.fleet.broker(broker), down);
    }

    /// Drains a broker, like `flota drain --move`, and then deletes it. The test fails if it is the last broker.
    ///
    /// Drains run one after another, and [`settle`](Self::settle) waits for them.
    #[track_caller]
    pub fn drain(&self, broker: u32) {
        self.inject(Kind::Drain, self.shared.fleet.broker(broker), Duration::MAX);
    }

    /// Starts one of the [spare brokers](super::Apps::spare_brokers), which joins the fleet without data. Faults of a spare
    /// broker have no effect before that.
    ///
    /// # Panics
    ///
    /// If `broker` is not a spare one.
    #[track_caller]
    pub fn start_broker(&self, broker: u32) {
        let first = self.shared.fleet.brokers;
        assert!(
            broker >= first,
            "broker {broker} runs from the start; `Apps::spare_brokers` adds brokers from {first} on"
        );
        self.inject(Kind::Join, self.shared.fleet.broker(broker), Duration::MAX);
    }

    /// Promotes a broker's replica, like `SENTINEL FAILOVER`. The old primary accepts writes for 10 s more, and then
    /// discards them.
    ///
    /// # Panics
    ///
    /// Without [`Apps::replicas`](super::Apps::replicas).
    #[track_caller]
    pub fn fail_over(&self, broker: u32) {
        assert!(
            self.shared.fleet.has_replicas,
            "broker {broker} has no replica to fail over to; call `Apps::replicas`"
        );
        self.inject(Kind::FailOver, self.shared.fleet.broker(broker), Duration::MAX);
    }

    fn inject(&self, kind: Kind, target: u32, duration: Duration) {
        let fault = Fault { kind, target, for_ms: duration.as_millis().min(FOREVER_MS.into()) as u64 };
        lock(&self.shared.inbox).requests.push(Request::Inject(fault));
    }
}

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Env").field("instance", &self.instance).finish_non_exhaustive()
    }
}
