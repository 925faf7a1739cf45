//! The answers to `/healthz` and `/readyz`: the health of the command's clients, and the state of the command itself.

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use flota_tokio::{Client, HealthStatus};
use tokio::time::timeout;

/// A driver task that does not answer within this time is blocked.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(2);
/// The consecutive timeouts after which the handlers of `--exec` or `--post` count as stuck, as for the library's handlers.
const TIMEOUTS: u32 = 3;
/// Added to the commands' timeout. With no further timeout in that time, the worker may be merely idle.
const MARGIN: Duration = Duration::from_secs(5);
/// Keeps the answer short in a large fleet.
const MAX_REASONS: usize = 20;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Probe {
    Liveness,
    Readiness,
}

#[derive(Default)]
pub(crate) struct Probes(Mutex<State>);

#[derive(Clone, Default)]
struct State {
    clients: Vec<Client>,
    is_shutting_down: bool,
    timeouts: Option<Timeouts>,
    /// Why `--post` or the gateway cannot work, as `code: cause`.
    obstacle: Option<String>,
}

/// The commands that timed out since the last one that ended by itself.
#[derive(Clone, Copy)]
struct Timeouts {
    count: u32,
    last: Instant,
    timeout: Duration,
}

/// `Display` gives the status, followed by one line per reason.
pub(crate) struct Report {
    status: HealthStatus,
    reasons: Vec<String>,
}

impl Probes {
    pub(crate) fn watch(&self, client: &Client) {
        self.state().clients.push(client.clone());
    }

    pub(crate) fn on_shutdown(&self) {
        self.state().is_shutting_down = true;
    }

    pub(crate) fn on_handler_ended(&self, timed_out: bool, timeout: Duration) {
        let mut state = self.state();
        let count = state.timeouts.map_or(1, |timeouts| timeouts.count.saturating_add(1));
        state.timeouts = timed_out.then(|| Timeouts { count, last: Instant::now(), timeout });
    }

    #[cfg(feature = "http")]
    pub(crate) fn on_obstacle(&self, problem: Option<String>) {
        self.state().obstacle = problem;
    }

    pub(crate) async fn report(&self) -> Report {
        let state = self.state().clone();
        let mut report = Report { status: HealthStatus::Healthy, reasons: Vec::new() };
        if state.is_shutting_down {
            report.add(HealthStatus::NotReady, ["shutting_down: the command is finishing its work".into()]);
            return report;
        }
        if state.clients.is_empty() {
            report.add(HealthStatus::NotReady, ["starting: the command has not started to connect".into()]);
        }
        if let Some(problem) = &state.obstacle {
            report.add(HealthStatus::NotReady, [problem.clone()]);
        }
        report.add_timeouts(state.timeouts);
        for client in &state.clients {
            let Ok(health) = timeout(DRIVER_TIMEOUT, client.health()).await else {
                let reason = format!("client_blocked: the client's I/O task did not answer within {DRIVER_TIMEOUT:?}");
                report.add(HealthStatus::Failed, [reason]);
                break;
            };
            report.add(health.status(), health.reasons().iter().map(|reason| format!("{}: {reason}", reason.code())));
        }
        report
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Report {
    pub(crate) fn passes(&self, probe: Probe) -> bool {
        match probe {
            Probe::Liveness => self.status < HealthStatus::Failed,
            Probe::Readiness => self.status < HealthStatus::NotReady,
        }
    }

    fn add_timeouts(&mut self, timeouts: Option<Timeouts>) {
        if let Some(Timeouts { count, last, timeout }) = timeouts
            && count >= TIMEOUTS
            && last.elapsed() <= timeout.saturating_add(MARGIN)
        {
            let reason = format!(
                "handlers_stuck: the last {count} handlers timed out after {timeout:?}; check the services that the \
                 handler calls, raise --handler-timeout, or lower --concurrency"
            );
            self.add(HealthStatus::NotReady, [reason]);
        }
    }

    fn add(&mut self, status: HealthStatus, reasons: impl IntoIterator<Item = String>) {
        self.status = self.status.max(status);
        self.reasons.extend(reasons);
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
