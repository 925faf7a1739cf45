//! [`Health`]: whether a client does its work, for liveness and readiness probes.

mod handlers;

use alloc::vec::Vec;
use core::fmt;

pub(super) use self::handlers::HandlerWatch;
use super::client::Client;
use super::message::{Completion, Message};
use crate::diagnostic::Diagnostic;
use crate::engine::Obstacles;

impl Client {
    /// Reports whether this client can send and consume, and if not, why. It sends no command to a broker.
    ///
    /// An idle topic, a paused group, a rate-limited consumer and a member of an exclusive group that owns no partition
    /// are healthy.
    ///
    /// Call it regularly, as a probe does: the time for which the application has taken no message is measured from the
    /// first call that saw a message waiting. The driver task answers the call, so apply a timeout to detect a blocked
    /// runtime.
    ///
    /// ```
    /// # async fn example(client: flota_core::driver::Client) {
    /// let health = client.health().await;
    /// let status_code = if health.is_ready() { 200 } else { 503 };
    /// println!("{status_code} {health}");
    /// # }
    /// ```
    pub async fn health(&self) -> Health {
        if let Ok(Completion::Health(health)) = self.inbox().push_with_ticket(Message::Health).await {
            return health;
        }
        let stopped = Diagnostic::warning("client_stopped", "the client was closed, or its driver task has stopped");
        Health::new(Obstacles::default(), [(HealthStatus::Failed, stopped.with_remedy("restart the process"))])
    }
}

/// The result of [`Client::health`]. `Display` gives the status, followed by one line per reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    status: HealthStatus,
    reasons: Vec<Diagnostic>,
}

/// The summary of a [`Health`]. Worse states compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum HealthStatus {
    /// Nothing blocks the client.
    Healthy,
    /// The client works, but some brokers cannot be used, a handler fails every message, or a schedule cannot send its tick.
    Degraded,
    /// The client cannot do its work, and a restart would not help: for example, no broker is available.
    NotReady,
    /// The process itself has stopped working, and should be restarted.
    Failed,
}

impl Health {
    /// The status of the worst reason.
    #[must_use]
    pub fn status(&self) -> HealthStatus {
        self.status
    }

    /// The answer to a liveness probe: `false` if the process should be restarted. It never depends on a broker.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.status < HealthStatus::Failed
    }

    /// The answer to a readiness probe: `true` if sends and all subscriptions can use at least one broker.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.status < HealthStatus::NotReady
    }

    /// Why the client is not healthy, worst first. `docs/health.md` lists the codes.
    ///
    /// `consumer_stuck` is reported for:
    ///
    /// - a runner (`run`, `serve`, `flota serve`) that was not polled for its handler timeout plus 5 s;
    /// - a runner whose handlers are cooperative or have their own threads, if a handler has timed out and has not
    ///   returned after a second timeout plus 5 s;
    /// - a loop over a subscription, or `flota pop`, that leaves a message waiting for `Options::max_poll_interval`;
    /// - `flota consume`, if it leaves a message waiting for `--handler-timeout` plus 3 s, as when its output is not
    ///   read.
    ///
    /// Each of these times starts again when a handler reports [progress](crate::driver::Job::progress).
    ///
    /// `handlers_stuck` ends with a success, or after the handler timeout plus 5 s without another timeout.
    /// `worker_paused` and `handlers_failing` end with a success, or after 90 s without a message. For `not_consuming`,
    /// a key of the wrong type is checked again once a minute.
    #[must_use]
    pub fn reasons(&self) -> &[Diagnostic] {
        &self.reasons
    }

    /// Combines the engine's obstacles with the driver's own reasons.
    pub(super) fn new(obstacles: Obstacles, own: impl IntoIterator<Item = (HealthStatus, Diagnostic)>) -> Self {
        let blocking = obstacles.blocking.into_iter().map(|reason| (HealthStatus::NotReady, reason));
        let partial = obstacles.partial.into_iter().map(|reason| (HealthStatus::Degraded, reason));
        let mut reasons: Vec<_> = own.into_iter().chain(blocking).chain(partial).collect();
        reasons.sort_by_key(|(status, _)| core::cmp::Reverse(*status));
        let status = reasons.first().map_or(HealthStatus::Healthy, |(status, _)| *status);
        Self { status, reasons: reasons.into_iter().map(|(_, reason)| reason).collect() }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.status.fmt(f)?;
        self.reasons.iter().try_for_each(|reason| write!(f, "\n{}: {reason}", reason.code()))
    }
}

impl fmt::Display for HealthStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::NotReady => "not ready",
            Self::Failed => "failed",
        })
    }
}
