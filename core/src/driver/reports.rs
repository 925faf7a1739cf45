//! What the driver task reports about its client: health, counters and unfinished work.

use alloc::vec::Vec;
use core::fmt;

use super::fleet::BrokerInfo;
use crate::diagnostic::Diagnostic;
use crate::engine::Obstacles;
use crate::stats::Stats;
use crate::time::Mono;

/// The result of [`Client::health`](super::Client::health). `Display` gives the status, followed by one line per reason.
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

/// A snapshot of a client, returned by [`Client::inspect`](super::Client::inspect).
#[derive(Clone, Debug)]
pub struct Inspection {
    /// The brokers in the fleet.
    pub fleet: Vec<BrokerInfo>,
    /// Counters since the client started.
    pub stats: Stats,
    /// The UDP socket that receives announcements, if there is one.
    pub socket: Option<SocketInfo>,
    /// How many times the driver task has been woken.
    pub turns: u64,
    /// When the snapshot was taken, on the driver's monotonic clock.
    pub at: Mono,
}

/// Operating system statistics for the UDP socket that receives announcements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SocketInfo {
    /// The size of the receive buffer in bytes, as the operating system reports it.
    pub receive_buffer_bytes: usize,
    /// Datagrams dropped because the buffer was full, or `None` if the operating system does not report them.
    pub dropped: Option<u64>,
}

/// The result of [`Client::close`](super::Client::close).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CloseReport {
    /// Work that did not finish after closing began: operations that failed or were refused, messages still being handled
    /// when the grace period ended, settlements that their broker did not confirm, and sends that a failover may have lost.
    pub failed: u64,
}

/// The confirmed sends of a client that may not be stored exactly once. Returned by [`Client::verify_sends`](super::Client::verify_sends).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SendReport {
    repeated: u64,
    possibly_lost: u64,
}

impl SendReport {
    pub(crate) fn new((repeated, possibly_lost): (u64, u64)) -> Self {
        Self { repeated, possibly_lost }
    }

    /// The messages that were sent again after a lost confirmation or a failover, and may be stored twice.
    #[must_use]
    pub fn repeated(&self) -> u64 {
        self.repeated
    }

    /// The confirmed messages that a failover may have lost, and that were not stored again.
    #[must_use]
    pub fn possibly_lost(&self) -> u64 {
        self.possibly_lost
    }
}
