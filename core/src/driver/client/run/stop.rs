//! Stopping a runner from another task.

use core::pin::Pin;
use core::task::{Context, Poll, Waker};

use crate::driver::wakers::{park, wake_unlocked};
use crate::sync::{Arc, Mutex};

/// A handle that stops a [`Run`](super::Run) gracefully. Clones stop the same runner.
///
/// The runner releases prefetched messages, gives running handlers their [`grace`](crate::driver::Group::grace) period,
/// and then resolves.
#[derive(Clone, Debug)]
pub struct Stopper(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    stopped: bool,
    is_suspended: bool,
    has_timed_out: bool,
    run: Option<Waker>,
}

impl Stopper {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(State::default())))
    }

    /// Tells the runner to stop, and returns immediately. Await the runner to wait for it. Further calls do nothing.
    pub fn stop(&self) {
        let mut state = self.0.lock();
        state.stopped = true;
        wake_unlocked(state.run.take(), state);
    }

    /// A suspended runner leaves its messages and partitions to other workers. Only for the Node and Python packages.
    #[doc(hidden)]
    pub fn set_suspended(&self, is_suspended: bool) {
        let mut state = self.0.lock();
        state.is_suspended = is_suspended;
        wake_unlocked(state.run.take(), state);
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.0.lock().is_suspended
    }

    pub(super) fn mark_timed_out(&self) {
        self.0.lock().has_timed_out = true;
    }

    pub(in crate::driver) fn poll_stopped(&self, cx: &mut Context<'_>) -> Poll<()> {
        let state = self.0.lock();
        if state.stopped { Poll::Ready(()) } else { park(state, |state| &mut state.run, cx.waker()) }
    }
}

/// A future that completes when a [`Worker`](crate::driver::Worker) asks one of your tasks to stop, or a
/// [cooperative runner](crate::driver::Group::run_cooperative) asks its handler.
#[derive(Debug)]
#[must_use = "the worker waits for the task, so the task must end after this future completes"]
pub struct Stopping(Stopper);

impl Stopping {
    /// Whether a handler's timeout is the cause. Only for the Node and Python packages.
    #[doc(hidden)]
    #[must_use]
    pub fn has_timed_out(&self) -> bool {
        self.0.0.lock().has_timed_out
    }

    pub(in crate::driver) fn pair() -> (Stopper, Self) {
        let stopper = Stopper::new();
        (stopper.clone(), Self(stopper))
    }
}

impl Future for Stopping {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.poll_stopped(cx)
    }
}
