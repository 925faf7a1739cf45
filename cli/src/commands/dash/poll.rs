//! The one task that reads the fleet, and the latest reading that all requests share.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use flota_core::driver::{Doctor, Finding, Snapshot};
use flota_tokio::{BrokerId, BrokerInfo, Client, Endpoint, Monitor, Stopped};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::history::History;
use super::metrics;
use super::refusal::Refusal;
use super::verdict::States;
use crate::error::Failure;

/// The interval is at least this many times the duration of a reading, which limits the share of time spent reading.
const STRETCH: u32 = 4;
/// The longest pause after a slow reading.
const LONGEST_PAUSE: Duration = Duration::from_secs(15);
/// The interval after a broker has joined, left, failed or recovered.
const AFTER_FLEET_CHANGE: Duration = Duration::from_secs(1);
/// How long a request waits for the first reading, and a change for the reading that shows it.
const WAIT_FOR_READING: Duration = Duration::from_secs(4);
/// A reading is stale when the next one is this late.
const STALE_MARGIN: Duration = Duration::from_secs(30);

/// One snapshot, with the doctor's findings about it.
pub(super) struct Reading {
    pub(super) snapshot: Snapshot,
    pub(super) findings: Vec<Finding>,
    /// The time from the start of this reading to the start of the next.
    pub(super) interval: Duration,
    finished: Instant,
    metrics: OnceLock<Bytes>,
}

impl Reading {
    pub(super) fn age(&self) -> Duration {
        self.finished.elapsed()
    }

    pub(super) fn metrics(&self) -> Bytes {
        self.metrics.get_or_init(|| metrics::render(&self.snapshot, &self.findings).into()).clone()
    }
}

/// The requests' handle on the poller.
pub(super) struct Readings {
    latest: watch::Receiver<Option<Arc<Reading>>>,
    history: Arc<Mutex<History>>,
    requests: mpsc::Sender<Request>,
}

enum Request {
    Refresh,
    /// Forget a vanished broker, and reply whether there was one at this address.
    Dismiss(Endpoint, oneshot::Sender<bool>),
}

impl Readings {
    pub(super) fn new(client: &Client, interval: Duration) -> (Self, Poller) {
        let (publish, latest) = watch::channel(None);
        let (requests, inbox) = mpsc::channel(16);
        let history = Arc::<Mutex<History>>::default();
        let poller = Poller { client: client.clone(), interval, publish, history: Arc::clone(&history), inbox };
        (Self { latest, history, requests }, poller)
    }

    /// The latest reading. Just after the start, this waits for the first one.
    pub(super) async fn latest(&self) -> Result<Arc<Reading>, Refusal> {
        let mut latest = self.latest.clone();
        let first = timeout(WAIT_FOR_READING, latest.wait_for(Option::is_some)).await;
        let reading = first.ok().and_then(|reading| reading.ok()?.clone());
        reading.ok_or_else(|| Refusal::unavailable("starting", "the dashboard is still reading the brokers"))
    }

    /// The latest reading, unless it is stale.
    pub(super) async fn fresh(&self) -> Result<Arc<Reading>, Refusal> {
        let reading = self.latest().await?;
        if reading.age() > reading.interval + STALE_MARGIN {
            let message = format!("the last reading of the brokers is {} s old", reading.age().as_secs());
            return Err(Refusal::unavailable("stale", message));
        }
        Ok(reading)
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        lock(&self.history)
    }

    /// Starts a reading ahead of time, and waits briefly for one that began after this call.
    pub(super) async fn refresh(&self) {
        let (mut latest, now_ms) = (self.latest.clone(), crate::output::wall_ms());
        let is_new = |reading: &Option<Arc<Reading>>| reading.as_ref().is_some_and(|it| it.snapshot.taken_ms >= now_ms);
        // If the queue is full, a reading is due anyway. If the wait times out, the page shows the change later.
        let _ = self.requests.try_send(Request::Refresh);
        let _ = timeout(WAIT_FOR_READING, latest.wait_for(is_new)).await;
    }

    /// Forgets a vanished broker. Returns false if no broker at this address has vanished.
    pub(super) async fn dismiss(&self, broker: Endpoint) -> bool {
        let (reply, found) = oneshot::channel();
        self.requests.send(Request::Dismiss(broker, reply)).await.is_ok() && found.await.unwrap_or(false)
    }
}

/// The producers of a [`Reading`].
pub(super) struct Sources {
    pub(super) monitor: Monitor,
    pub(super) doctor: Doctor,
}

pub(super) struct Poller {
    client: Client,
    interval: Duration,
    publish: watch::Sender<Option<Arc<Reading>>>,
    history: Arc<Mutex<History>>,
    inbox: mpsc::Receiver<Request>,
}

impl Poller {
    /// Reads the fleet until the client stops.
    pub(super) async fn run(mut self, Sources { mut monitor, mut doctor }: Sources) -> Failure {
        loop {
            let (started, members) = (Instant::now(), membership(&self.client.fleet()));
            let Ok(snapshot) = monitor.refresh().await else { return Stopped.into() };
            let findings = doctor.examine(&snapshot).await;
            // The timeout of a broker that failed during the reading is no load, and its outage needs fresh figures.
            let has_changed = membership(&self.client.fleet()) != members;
            // The first reading waits for the first connections, so it already covers them.
            let members = if self.publish.borrow().is_none() { membership(&self.client.fleet()) } else { members };
            let (started, took) =
                if has_changed { (Instant::now(), Duration::ZERO) } else { (started, started.elapsed()) };
            let interval = stretched(self.interval, took);
            let earliest = started + stretched(AFTER_FLEET_CHANGE, took);
            lock(&self.history).record(&snapshot, States::new(findings.iter().chain(doctor.unlisted())));
            let reading = Reading { snapshot, findings, interval, finished: Instant::now(), metrics: OnceLock::new() };
            self.publish.send_replace(Some(Arc::new(reading)));
            let fleet_changed = async {
                sleep_until(earliest).await;
                self.client.until(|fleet| membership(fleet) != members).await
            };
            let mut request = tokio::select! {
                _ = fleet_changed => None,
                () = sleep_until(started + interval) => None,
                request = self.inbox.recv() => request,
            };
            // One reading serves all queued requests.
            while let Some(next) = request {
                if let Request::Dismiss(broker, reply) = next {
                    let has_vanished = monitor.forget(&broker);
                    if has_vanished && let Err(error) = self.client.admin().remove_from_roster(&broker).await {
                        tracing::warn!(
                            "cannot remove {broker} from the roster, so `flota doctor` still reports it: {error}"
                        );
                    }
                    let _ = reply.send(has_vanished);
                }
                request = self.inbox.try_recv().ok();
            }
        }
    }
}

fn membership(fleet: &[BrokerInfo]) -> Vec<(BrokerId, bool, bool)> {
    fleet.iter().map(|broker| (broker.id, broker.ready, broker.leaving)).collect()
}

fn stretched(interval: Duration, took: Duration) -> Duration {
    interval.max((took * STRETCH).min(took + LONGEST_PAUSE))
}

fn lock(history: &Mutex<History>) -> MutexGuard<'_, History> {
    history.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_readings_lengthen_the_interval_up_to_a_limit() {
        let interval = |took_ms| stretched(Duration::from_secs(2), Duration::from_millis(took_ms)).as_millis();
        assert_eq!([10, 500, 1_500, 20_000].map(interval), [2_000, 2_000, 6_000, 35_000]);
    }
}
