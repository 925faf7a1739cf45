//! Makes `spawn_blocking` repeatable. A runtime has one blocking thread, which runs only while the simulation waits for it.
//!
//! The thread ends as soon as it has no task, so tokio's hooks for the start and the end of a thread tell when there is work.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use tokio::runtime::Builder;

use super::guard::Panics;
use super::lock;

#[derive(Default)]
pub(super) struct Blocking {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    NoThread,
    /// A thread has been created, and must wait for its turn.
    Held,
    Running,
    /// The runtime is shutting down, and waits for its thread itself.
    Closed,
}

impl Blocking {
    pub(super) fn install(builder: &mut Builder) -> Arc<Self> {
        let blocking = Arc::<Self>::default();
        let ([creating, starting, stopping], panics) = ([(); 3].map(|()| Arc::clone(&blocking)), Panics::current());
        builder.max_blocking_threads(1).thread_keep_alive(Duration::ZERO);
        // Only this hook is called on the thread that spawns the task.
        builder.thread_name_fn(move || {
            creating.change(State::NoThread, State::Held);
            "flota-sim-blocking".to_string()
        });
        builder.on_thread_start(move || {
            panics.iter().for_each(Panics::collect_here);
            starting.wait_while(State::Held);
        });
        builder.on_thread_stop(move || _ = stopping.change(State::Running, State::NoThread));
        blocking
    }

    /// Runs all queued blocking tasks to their end. Returns `false` if there is none.
    pub(super) fn run(&self) -> bool {
        let has_tasks = self.change(State::Held, State::Running);
        self.wait_while(State::Running);
        has_tasks
    }

    pub(super) fn close(&self) {
        *lock(&self.state) = State::Closed;
        self.changed.notify_all();
    }

    fn change(&self, from: State, to: State) -> bool {
        let mut state = lock(&self.state);
        let is_changed = *state == from;
        if is_changed {
            *state = to;
            self.changed.notify_all();
        }
        is_changed
    }

    fn wait_while(&self, state: State) {
        drop(self.changed.wait_while(lock(&self.state), |now| *now == state).unwrap_or_else(PoisonError::into_inner));
    }
}
