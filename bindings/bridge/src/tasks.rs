//! Tasks of the client's thread that a thread of the host can poll too.
//!
//! Waking a thread takes longer than the work for one message. So a host that has woken such a task may do its work itself.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

use crate::lock;

/// A task stays with the host for at most this many polls in a row.
const HOST_POLLS: usize = 4;

pub(crate) struct Task {
    state: Mutex<State>,
    runtime: Handle,
}

struct State {
    /// `None` while a thread has borrowed it, and after the end.
    future: Option<BoxFuture<'static, ()>>,
    is_woken: bool,
    has_ended: bool,
    /// Wakes the [`Spawned`] future.
    spawned: Option<Waker>,
}

impl Task {
    pub(crate) fn spawn(runtime: &Handle, future: BoxFuture<'static, ()>) -> Arc<Self> {
        let state = State { future: Some(future), is_woken: true, has_ended: false, spawned: None };
        let task = Arc::new(Self { state: state.into(), runtime: runtime.clone() });
        // The futures limit their own work, and tokio's budget would make readable sockets look empty.
        runtime.spawn(tokio::task::unconstrained(Spawned(Arc::clone(&task))));
        task
    }

    /// Takes the future, unless another thread is polling it. Its wake-ups reach no thread until the loan is dropped.
    pub(crate) fn borrow(self: &Arc<Self>) -> Option<Loan<'_>> {
        let future = lock(&self.state).future.take()?;
        Some(Loan { task: self, future: Some(future) })
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        let was_woken = std::mem::replace(&mut state.is_woken, true);
        let spawned = if was_woken || state.future.is_none() { None } else { state.spawned.clone() };
        drop(state);
        spawned.into_iter().for_each(Waker::wake);
    }
}

/// The right to poll a task. Dropping it leaves any remaining work to the client's thread.
pub(crate) struct Loan<'a> {
    task: &'a Arc<Task>,
    /// `None` once it has completed.
    future: Option<BoxFuture<'static, ()>>,
}

impl Loan<'_> {
    /// Polls the task on a thread of the host, for as long as it is woken.
    pub(crate) fn run(&mut self) {
        let _entered = self.task.runtime.enter();
        for _ in 0..HOST_POLLS {
            if !self.poll_if_woken() {
                break;
            }
        }
    }

    fn poll_if_woken(&mut self) -> bool {
        let Some(future) = &mut self.future else { return false };
        if !std::mem::take(&mut lock(&self.task.state).is_woken) {
            return false;
        }
        let waker = Waker::from(Arc::clone(self.task));
        // As in tokio, a panic only ends the task.
        let polled = catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(&mut Context::from_waker(&waker))));
        if !matches!(polled, Ok(Poll::Pending)) {
            self.future = None;
        }
        true
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.task.state);
        state.has_ended |= self.future.is_none();
        if !state.has_ended {
            state.future = self.future.take();
        }
        let spawned = if state.is_woken || state.has_ended { state.spawned.clone() } else { None };
        drop(state);
        spawned.into_iter().for_each(Waker::wake);
    }
}

/// Polls a task on the client's thread, and drops its future when the runtime shuts down.
struct Spawned(Arc<Task>);

impl Future for Spawned {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = lock(&self.0.state);
        if state.has_ended {
            return Poll::Ready(());
        }
        // The waker of a tokio task never changes.
        state.spawned.get_or_insert_with(|| cx.waker().clone());
        drop(state);
        self.0.borrow().iter_mut().for_each(|loan| _ = loan.poll_if_woken());
        Poll::Pending
    }
}

impl Drop for Spawned {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.has_ended = true;
        let unused = (state.future.take(), state.spawned.take());
        // Dropping the future can wake this task.
        drop(state);
        drop(unused);
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::{Builder, Runtime};
    use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, error::TryRecvError, unbounded_channel};

    use super::*;

    /// Spawns a task that returns each number, and panics at zero. The runtime runs only within `block_on`.
    fn echo() -> (Runtime, Arc<Task>, UnboundedSender<u8>, UnboundedReceiver<u8>) {
        let runtime = Builder::new_current_thread().build().expect("a runtime");
        let ((input, mut inputs), (output, outputs)) = (unbounded_channel(), unbounded_channel());
        let future = async move {
            while let Some(number) = inputs.recv().await {
                assert!(number > 0 && output.send(number).is_ok());
            }
        };
        let task = Task::spawn(runtime.handle(), Box::pin(future));
        runtime.block_on(tokio::task::yield_now());
        (runtime, task, input, outputs)
    }

    #[test]
    fn the_runtime_does_the_work_that_a_loan_has_left() {
        let (runtime, task, input, mut outputs) = echo();
        let mut loan = task.borrow().expect("an idle task");
        assert!(task.borrow().is_none());
        input.send(1).expect("a task");
        loan.run();
        assert_eq!(outputs.try_recv(), Ok(1));

        input.send(2).expect("a task");
        runtime.block_on(tokio::task::yield_now());
        assert_eq!(outputs.try_recv(), Err(TryRecvError::Empty));
        drop(loan);
        assert_eq!(runtime.block_on(outputs.recv()), Some(2));
    }

    #[test]
    fn a_panic_ends_the_task_and_spares_the_host() {
        let (_runtime, task, input, mut outputs) = echo();
        input.send(0).expect("a task");
        task.borrow().expect("an idle task").run();
        assert!(task.borrow().is_none());
        assert_eq!(outputs.try_recv(), Err(TryRecvError::Disconnected));
    }

    #[test]
    fn the_future_ends_with_the_runtime_or_with_a_loan_that_outlasts_it() {
        for is_borrowed in [false, true] {
            let (runtime, task, input, _outputs) = echo();
            let loan = is_borrowed.then(|| task.borrow());
            drop(runtime);
            assert_eq!(input.is_closed(), !is_borrowed);
            drop(loan);
            assert!(input.is_closed() && task.borrow().is_none());
        }
    }
}
