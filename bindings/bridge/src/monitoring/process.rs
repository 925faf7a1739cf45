//! The clients of this process, and the metrics that they share.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use flota_core::driver::probes::Report;
use flota_tokio::HealthStatus;

use super::registry::Registry;
use super::series::Series;
use crate::blocking::HUNG;
use crate::lock;
use crate::shared::Shared;

pub(super) const SHUTTING_DOWN: &str = "shutting_down: the worker is finishing its jobs";

#[derive(Default)]
pub(crate) struct Process {
    pub(crate) registry: Registry,
    /// The clients that the host has not begun to close.
    clients: Mutex<Vec<Weak<Shared>>>,
    has_had_runner: AtomicBool,
    /// The calls of handlers that have ended.
    attempts: AtomicU64,
}

impl Process {
    /// A forked process gets a new one. Only the host's threads may call this, so that no fork finds the lock held.
    pub(crate) fn current() -> Arc<Self> {
        static CURRENT: Mutex<Option<(u32, Arc<Process>)>> = Mutex::new(None);
        let (id, mut current) = (std::process::id(), lock(&CURRENT));
        // The parent's locks may be held for ever.
        std::mem::forget(current.take_if(|(owner, _)| *owner != id));
        Arc::clone(&current.get_or_insert_with(|| (id, Arc::default())).1)
    }

    pub(crate) fn add_client(&self, client: &Arc<Shared>) {
        lock(&self.clients).push(Arc::downgrade(client));
    }

    pub(crate) fn remove_client(&self, client: &Shared) {
        lock(&self.clients).retain(|other| other.upgrade().is_some_and(|other| !other.is_of_same_client(client)));
    }

    pub(crate) fn on_runner_started(&self) {
        self.has_had_runner.store(true, Ordering::Relaxed);
    }

    pub(crate) fn on_attempt_ended(&self) {
        self.attempts.fetch_add(1, Ordering::Relaxed);
    }

    /// The time for which the oldest handler of any client has been running.
    pub(crate) fn longest_run(&self) -> Duration {
        self.clients().iter().map(|client| client.handlers.longest_run()).max().unwrap_or_default()
    }

    pub(super) fn attempts(&self) -> u64 {
        self.attempts.load(Ordering::Relaxed)
    }

    pub(super) fn longest_grace(&self) -> Duration {
        self.clients().iter().map(|client| client.runners.longest_grace()).max().unwrap_or_default()
    }

    pub(super) fn series(&self) -> Series {
        self.registry.series()
    }

    pub(super) async fn health(&self) -> Report {
        let (mut report, clients) = (Report::default(), self.clients());
        if clients.iter().any(|client| client.is_hung.load(Ordering::Relaxed)) {
            report.add(HealthStatus::Failed, [format!("consumer_stuck: {HUNG}")]);
        }
        report
            .add_clients(&clients.iter().map(|shared| shared.client.clone()).collect::<Vec<_>>(), tokio::time::sleep)
            .await;
        report
    }

    /// The health of a process that exists to run handlers. It stays live while it stops, so that nothing cuts that short.
    pub(super) async fn worker_health(&self) -> Report {
        if self.clients().iter().any(|client| client.runners.is_any_running()) {
            return self.health().await;
        }
        not_ready(match self.has_had_runner.load(Ordering::Relaxed) {
            true => SHUTTING_DOWN,
            false => "starting: the worker has not started a handler",
        })
    }

    fn clients(&self) -> Vec<Arc<Shared>> {
        lock(&self.clients).iter().filter_map(Weak::upgrade).collect()
    }
}

pub(super) fn not_ready(reason: &str) -> Report {
    let mut report = Report::default();
    report.add(HealthStatus::NotReady, [reason.into()]);
    report
}
