//! The rules of `/healthz`, `/readyz` and `/metrics`. Only for the command and the packages of other languages.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::future::poll_fn;
use core::pin::pin;
use core::task::Poll;
use core::time::Duration;

use super::{Client, HealthStatus};

/// The upper bounds of the latency histograms, in seconds: from a send on one host to a slow handler.
pub const BUCKETS: [f64; 17] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0];
/// The content type of `/metrics`.
pub const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The answer to any other path.
pub const NOT_FOUND: &str = "not found: use /metrics, /healthz or /readyz\n";
/// How often a server takes a report unasked. The client times a stuck consumer from the first check that sees it.
pub const SAMPLE_PERIOD: Duration = Duration::from_secs(1);

/// A driver task that does not answer within this time is blocked.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Keeps the answer short in a large fleet.
const MAX_REASONS: usize = 20;

/// A question of the platform.
#[derive(Clone, Copy, Debug)]
pub enum Probe {
    /// `/healthz`.
    Liveness,
    /// `/readyz`.
    Readiness,
}

/// The health of a process. `Display` gives the status, followed by one line per reason.
#[derive(Clone, Debug)]
pub struct Report {
    status: HealthStatus,
    reasons: Vec<String>,
}

impl Default for Report {
    fn default() -> Self {
        Self { status: HealthStatus::Healthy, reasons: Vec::new() }
    }
}

impl Report {
    /// Makes the status at least this bad. Each reason has the form `code: cause`.
    pub fn add(&mut self, status: HealthStatus, reasons: impl IntoIterator<Item = String>) {
        self.status = self.status.max(status);
        self.reasons.extend(reasons);
    }

    /// Adds the health of each client. `sleep` is the runtime's, because a blocked driver runs no timer.
    pub async fn add_clients<S: Future>(&mut self, clients: &[Client], sleep: impl Fn(Duration) -> S) {
        for client in clients {
            let (mut health, mut timeout) = (pin!(client.health()), pin!(sleep(DRIVER_TIMEOUT)));
            let first = poll_fn(|cx| match health.as_mut().poll(cx) {
                Poll::Ready(health) => Poll::Ready(Some(health)),
                Poll::Pending => timeout.as_mut().poll(cx).map(|_| None),
            });
            let Some(health) = first.await else {
                let reason = format!("client_blocked: the client's I/O task did not answer within {DRIVER_TIMEOUT:?}");
                return self.add(HealthStatus::Failed, [reason]);
            };
            self.add(health.status(), health.reasons().iter().map(|reason| format!("{}: {reason}", reason.code())));
        }
    }

    /// The worst status.
    #[must_use]
    pub fn status(&self) -> HealthStatus {
        self.status
    }

    /// The reasons, in the order in which they were added.
    #[must_use]
    pub fn reasons(&self) -> &[String] {
        &self.reasons
    }

    /// Whether the probe succeeds.
    #[must_use]
    pub fn passes(&self, probe: Probe) -> bool {
        match probe {
            Probe::Liveness => self.status < HealthStatus::Failed,
            Probe::Readiness => self.status < HealthStatus::NotReady,
        }
    }

    /// The name, the description and the value of each probe's gauge.
    #[must_use]
    pub fn gauges(&self) -> [(&'static str, &'static str, u64); 2] {
        [
            ("flota_process_live", "Whether /healthz succeeds.", self.passes(Probe::Liveness).into()),
            ("flota_process_ready", "Whether /readyz succeeds.", self.passes(Probe::Readiness).into()),
        ]
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.status)?;
        self.reasons.iter().take(MAX_REASONS).try_for_each(|reason| writeln!(f, "{reason}"))?;
        match self.reasons.len().saturating_sub(MAX_REASONS) {
            0 => Ok(()),
            more => writeln!(f, "and {more} more"),
        }
    }
}
