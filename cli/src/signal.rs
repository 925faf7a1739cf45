//! SIGINT and SIGTERM.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep};

use crate::error::{End, Failure};

/// A signal that is sent to every process reaches the worker again through its init process or wrapper, within this time.
const ECHO: Duration = Duration::from_millis(100);
const POLL: Duration = Duration::from_millis(10);

/// Catches both signals from the moment it is created.
#[derive(Debug)]
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    first: Option<(End, Instant)>,
}

impl Signals {
    pub(crate) fn new() -> Result<Self, Failure> {
        let catch = |kind| signal(kind).map_err(|error| Failure::io("cannot catch signals", &error));
        Ok(Self { interrupt: catch(SignalKind::interrupt())?, terminate: catch(SignalKind::terminate())?, first: None })
    }

    /// Waits for a signal and returns how a long-running command should end. SIGTERM is a normal exit.
    pub(crate) async fn next(&mut self) -> End {
        let end = tokio::select! {
            _ = self.interrupt.recv() => End::Interrupted,
            _ = self.terminate.recv() => End::Done,
        };
        self.first.get_or_insert((end, Instant::now()));
        crate::monitoring::on_shutdown();
        end
    }

    /// Waits for a signal that is not an echo of the first.
    pub(crate) async fn next_deliberate(&mut self) {
        loop {
            let first = self.first;
            let end = self.next().await;
            if first.is_none_or(|(first, at)| first != end || at.elapsed() >= ECHO) {
                return;
            }
        }
    }
}

/// Whether either signal has arrived. The signal handler sets it, so it is never later than the end of a command that was
/// signalled afterwards.
#[derive(Debug)]
pub(crate) struct StopRequest(Arc<AtomicBool>);

impl StopRequest {
    pub(crate) fn watch() -> Result<Self, Failure> {
        let flag = Arc::default();
        for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
            signal_hook::flag::register(signal, Arc::clone(&flag))
                .map_err(|error| Failure::io("cannot catch signals", &error))?;
        }
        Ok(Self(flag))
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }

    pub(crate) async fn is_requested_within(&self, time: Duration) -> bool {
        let deadline = Instant::now() + time;
        while !self.is_requested() && Instant::now() < deadline {
            sleep(POLL).await;
        }
        self.is_requested()
    }
}
