//! Feeds [`Readiness`] with sends and checks, and passes its verdict to the gateway's probes and to those of `--metrics`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::response::{IntoResponse, Response};
use flota_core::op::OpError;
use flota_tokio::{Client, Error, Stored};
use hyper::StatusCode;

use super::readiness::Readiness;
use super::write_check::check;
use crate::monitoring::{self, Probe, Probes};

/// The pause between two checks of the brokers.
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Health {
    probes: Probes,
    readiness: Mutex<Readiness>,
}

impl Health {
    /// Checks the brokers once, and returns the future that goes on checking.
    pub(super) async fn start(client: Client, replicas: u32) -> (Arc<Self>, impl Future<Output = ()>) {
        let health = Arc::<Self>::default();
        health.probes.watch(&client);
        health.check(&client, replicas).await;
        (Arc::clone(&health), async move {
            loop {
                tokio::time::sleep(PERIOD).await;
                health.check(&client, replicas).await;
            }
        })
    }

    /// Other failures are the request's fault, or an outage that the client or the check reports.
    pub(super) fn on_send(&self, result: &Result<Stored, Error>) {
        match result {
            Ok(_) => self.on_success(),
            Err(why @ Error::Op(OpError::Refused(_))) => self.on_refusal(&why.to_string()),
            Err(_) => {}
        }
    }

    pub(super) fn on_success(&self) {
        self.readiness().on_success(Instant::now());
    }

    pub(super) fn on_refusal(&self, cause: &str) {
        self.readiness().on_refusal(cause, Instant::now());
    }

    /// Anyone gets the status. The reasons name brokers, so they are only for clients that pass the guards.
    pub(super) async fn answer(&self, probe: Probe, with_reasons: bool) -> Response {
        self.publish();
        let report = self.probes.report().await;
        let status = if report.passes(probe) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let lines = if with_reasons { usize::MAX } else { 1 };
        (status, report.to_string().split_inclusive('\n').take(lines).collect::<String>()).into_response()
    }

    async fn check(&self, client: &Client, replicas: u32) {
        let writes = check(client, replicas).await;
        self.readiness().on_check(writes);
        self.publish();
    }

    fn publish(&self) {
        let problem = self.readiness().problem(Instant::now()).map(|cause| format!("sends_refused: {cause}"));
        monitoring::on_obstacle(problem.clone());
        self.probes.on_obstacle(problem);
    }

    fn readiness(&self) -> MutexGuard<'_, Readiness> {
        self.readiness.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
