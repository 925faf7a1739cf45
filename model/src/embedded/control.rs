//! Requests from an [`Embedded`](super::Embedded) handle to its broker's thread.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};

/// A change of the broker's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only `Fleet` stops and restarts a broker"))]
pub(super) enum Action {
    /// Close all connections, release the port and end the thread.
    Exit(Shutdown),
    /// Close all connections and serve no new ones, but keep the port and the data for a restart.
    Stop(Shutdown),
    /// Serve connections again, under a new run id. `keep_data: false` leaves a command log as it is, so it is only for
    /// brokers without one.
    Restart { keep_data: bool },
}

/// What happens to replies that have not been sent yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shutdown {
    /// They are sent, and the command log is synced.
    Clean,
    /// They are discarded.
    Kill,
}

/// An action and the channel for its result.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) action: Action,
    pub(super) result: Sender<io::Result<()>>,
}

/// The handle's end of the channel.
#[derive(Debug)]
pub(super) struct Control {
    requests: Sender<Request>,
    stopped: Arc<AtomicBool>,
}

/// The thread's end of the channel.
#[derive(Debug)]
pub(super) struct Inbox {
    requests: Receiver<Request>,
    peeked: Option<Request>,
    stopped: Arc<AtomicBool>,
}

pub(super) fn channel() -> (Control, Inbox) {
    let (sender, receiver) = mpsc::channel();
    let stopped = Arc::new(AtomicBool::new(false));
    (Control { requests: sender, stopped: Arc::clone(&stopped) }, Inbox { requests: receiver, peeked: None, stopped })
}

impl Control {
    /// Queues an action; the caller must then wake the thread. The returned channel is disconnected if the thread ends
    /// without a result.
    pub(super) fn send(&self, action: Action) -> Receiver<io::Result<()>> {
        let (result, receiver) = mpsc::channel();
        // If the thread has ended, the request is dropped here, which disconnects `receiver`.
        let _ = self.requests.send(Request { action, result });
        receiver
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }
}

impl Inbox {
    pub(super) fn take(&mut self) -> Option<Request> {
        self.peeked.take().or_else(|| self.requests.try_recv().ok())
    }

    /// Whether the next request kills the broker.
    pub(super) fn is_kill_next(&mut self) -> bool {
        self.peeked = self.take();
        let action = self.peeked.as_ref().map(|request| request.action);
        matches!(action, Some(Action::Exit(Shutdown::Kill) | Action::Stop(Shutdown::Kill)))
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    pub(super) fn set_stopped(&self, stopped: bool) {
        self.stopped.store(stopped, Ordering::Release);
    }
}
