//! Stopping a runner from another task.

use core::task::{Context, Waker};

use crate::driver::inbox::{refresh, wake};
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
        let run = state.run.take();
        drop(state);
        wake(run);
    }

    /// Returns whether `stop` was called. If not, `stop` will wake the task.
    pub(super) fn poll_stopped(&self, cx: &mut Context<'_>) -> bool {
        let mut state = self.0.lock();
        if state.stopped {
            return true;
        }
        let replaced = refresh(&mut state.run, cx.waker());
        drop(state);
        drop(replaced);
        false
    }
}
