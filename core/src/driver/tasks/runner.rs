//! Runs the consumer of a set together with the schedulers of its tasks.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use crate::driver::ready::ReadySet;
use crate::driver::{Error, RecurringRun, Stopper};

type Consumer = Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>;

/// A future that runs a set of tasks and their schedules until it is stopped. Created by [`Tasks::run`](super::Tasks::run).
///
/// It stops like a [`Run`](crate::driver::Run), and a [`Worker`](crate::driver::Worker) accepts it.
///
/// # Errors
///
/// If the name of the set is invalid, or the client is closed.
#[must_use = "a runner does nothing unless you await or spawn it"]
pub struct TasksRun {
    consumer: Option<Consumer>,
    stopper: Stopper,
    /// Each has its own waker, so that a task does not poll them all.
    schedulers: Vec<(Option<RecurringRun<'static>>, Waker)>,
    running: usize,
    woken: ReadySet,
    is_stopping: bool,
    result: Result<(), Error>,
    grace: Duration,
}

impl TasksRun {
    pub(super) fn new(stopper: Stopper, consumer: Consumer, all: Vec<RecurringRun<'static>>, grace: Duration) -> Self {
        let (woken, running) = (ReadySet::new(), all.len());
        let schedulers: Vec<_> = all.into_iter().zip(0..).map(|(run, nth)| (Some(run), woken.waker(nth))).collect();
        schedulers.iter().for_each(|(_, waker)| waker.wake_by_ref());
        Self {
            consumer: Some(consumer),
            stopper,
            schedulers,
            running,
            woken,
            is_stopping: false,
            result: Ok(()),
            grace,
        }
    }

    /// Returns a handle that stops this runner gracefully from another task.
    #[must_use]
    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }

    /// How long handlers may continue after a stop. Only for the Node and Python packages.
    #[doc(hidden)]
    #[must_use]
    pub fn grace(&self) -> Duration {
        self.grace
    }

    fn poll_schedulers(&mut self, cx: &mut Context<'_>) {
        if !self.is_stopping && (self.consumer.is_none() || self.stopper.poll_stopped(cx).is_ready()) {
            self.is_stopping = true;
            self.schedulers.iter().flat_map(|(run, _)| run).for_each(|run| run.stopper().stop());
        }
        let mut woken = Vec::new();
        self.woken.take(&mut woken, cx.waker());
        for nth in woken {
            let Some((slot, waker)) = self.schedulers.get_mut(nth as usize) else { continue };
            let Some(run) = slot else { continue };
            if let Poll::Ready(result) = Pin::new(run).poll(&mut Context::from_waker(waker)) {
                *slot = None;
                self.running -= 1;
                self.end(result);
            }
        }
    }

    /// Keeps the first error, and stops the other parts.
    fn end(&mut self, result: Result<(), Error>) {
        if self.result.is_ok() {
            self.result = result;
        }
        self.stopper.stop();
    }
}

impl Future for TasksRun {
    type Output = Result<(), Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(Poll::Ready(result)) = self.consumer.as_mut().map(|consumer| consumer.as_mut().poll(cx)) {
            self.consumer = None;
            self.end(result);
        }
        if self.running > 0 {
            self.poll_schedulers(cx);
        }
        if self.consumer.is_none() && self.running == 0 { Poll::Ready(self.result.clone()) } else { Poll::Pending }
    }
}

impl fmt::Debug for TasksRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TasksRun").field("schedulers", &self.running).finish_non_exhaustive()
    }
}
