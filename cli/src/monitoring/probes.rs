//! The answers to `/healthz` and `/readyz`: the health of the command's clients, and the state of the command itself.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

pub(crate) use flota_core::driver::probes::Probe;
use flota_core::driver::probes::Report;
use flota_tokio::{Client, HealthStatus};

/// The consecutive timeouts after which the handlers of `--exec` or `--post` count as stuck, as for the library's handlers.
const TIMEOUTS: u32 = 3;
/// Added to the commands' timeout. With no further timeout in that time, the worker may be merely idle.
const MARGIN: Duration = Duration::from_secs(5);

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
        let mut report = Report::default();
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
        if let Some(reason) = state.timeouts.and_then(Timeouts::reason) {
            report.add(HealthStatus::NotReady, [reason]);
        }
        report.add_clients(&state.clients, tokio::time::sleep).await;
        report
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Timeouts {
    fn reason(self) -> Option<String> {
        let Self { count, last, timeout } = self;
        (count >= TIMEOUTS && last.elapsed() <= timeout.saturating_add(MARGIN)).then(|| {
            format!(
                "handlers_stuck: the last {count} handlers timed out after {timeout:?}; check the services that the \
                 handler calls, raise --handler-timeout, or lower --concurrency"
            )
        })
    }
}
