//! Handlers that run in their own tasks or threads.
//!
//! The runner can only ask such a handler to stop, and one that blocks its thread does not see that. So a handler keeps its
//! slot and its message until its task has ended.

use alloc::boxed::Box;
use core::fmt;
use core::future::{Future, poll_fn};
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker};
use std::panic::{AssertUnwindSafe, catch_unwind};

use tracing::{Instrument, Span};

use super::{Each, Run};
use crate::driver::client::group::Plan;
use crate::driver::client::job::Job;
use crate::driver::client::verdict::{IntoVerdict, panicked};
use crate::driver::message::{Mailbox, ToDriver, UNSTARTED};
use crate::driver::wakers::{park, refresh, wake, wake_unlocked};
use crate::id::DeliveryId;
use crate::op::Verdict;
use crate::sync::{Arc, Mutex};

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Returns a runner that passes each handler to `spawn`.
pub(in crate::driver) fn on_tasks<S, H, F>(
    plan: Plan,
    mut spawn: S,
    mut handler: H,
) -> Run<Each<impl FnMut(Job) -> Spawned + use<S, H, F>>, Spawned>
where
    S: FnMut(Task),
    H: FnMut(Job) -> F,
    F: Future<Output: IntoVerdict> + Send + 'static,
{
    let has_spans = plan.client.spans.is_some();
    let dispatch = Each(move |job: Job| {
        let pause = job.pauser();
        let (task, spawned) = split(handler(job), pause);
        // The runner has entered the handler's span.
        spawn(if has_spans { Box::pin(task.instrument(Span::current())) } else { task });
        spawned
    });
    let mut run = Run::new(plan, dispatch);
    run.handlers.cancel_with(Spawned::cancel);
    run.handlers.detach_with(Spawned::detach);
    run
}

/// Returns a runner that calls `handler` on a new thread for each message.
pub(in crate::driver) fn on_threads<H>(
    plan: Plan,
    handler: H,
) -> Run<Each<impl FnMut(Job) -> Spawned + use<H>>, Spawned>
where
    H: Fn(Job) -> Verdict + Send + Sync + 'static,
{
    let (handler, has_threads) = (Arc::new(handler), plan.client.has_threads);
    let spawn = move |mut task: Task| {
        // The task never waits. If no thread can be started, dropping the task pauses the subscription.
        let mut run = move || _ = task.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        if has_threads { drop(std::thread::Builder::new().name("flota-handler".into()).spawn(run)) } else { run() }
    };
    on_tasks(plan, spawn, move |job| {
        let handler = Arc::clone(&handler);
        async move { handler(job) }
    })
}

/// The future for one handler that has its own task or thread, as with [`Group::run_on`](crate::driver::Group::run_on).
/// Dropping it cancels the handler in its task. It appears only in return types.
pub struct Spawned(Arc<Mutex<Shared>>);

#[derive(Default)]
struct Shared {
    verdict: Option<Verdict>,
    /// The runner has cancelled the handler. This is the verdict unless the handler returns first.
    cancelled: Option<Verdict>,
    has_started: bool,
    runner: Option<Waker>,
    task: Option<Waker>,
    /// Where the verdict goes once the runner has ended.
    detached: Option<(Arc<Mailbox>, DeliveryId)>,
}

/// Sends the verdict of a handler that has ended after its runner.
fn settle_detached(shared: &Mutex<Shared>) {
    let mut shared = shared.lock();
    let has_ended = shared.verdict.is_some();
    let Some((inbox, delivery)) = shared.detached.take_if(|_| has_ended) else { return };
    let verdicts = shared.verdict.take().map(|verdict| (delivery, verdict)).into_iter().collect();
    drop(shared);
    // If the driver has stopped, other consumers get the message.
    let _ = inbox.push(ToDriver::SettleAll(verdicts));
}

/// Returns the task to spawn, and the future with which the runner awaits its verdict.
fn split<F>(handler: F, pause: impl FnOnce(&str) + Send + 'static) -> (Task, Spawned)
where
    F: Future<Output: IntoVerdict> + Send + 'static,
{
    let shared = Arc::new(Mutex::new(Shared::default()));
    let guard = TaskGuard { shared: Arc::clone(&shared), result: None, pause: Some(pause) };
    let task = async move {
        // Declared first, so that the handler is dropped before the runner learns of its end.
        let mut guard = guard;
        let mut handler = pin!(handler);
        let verdict = poll_fn(|cx| {
            if !guard.may_continue(cx.waker()) {
                return Poll::Ready(None);
            }
            let handler = handler.as_mut();
            let polled = catch_unwind(AssertUnwindSafe(|| handler.poll(cx).map(IntoVerdict::into_verdict)));
            polled.unwrap_or_else(|payload| Poll::Ready(panicked(&*payload))).map(Some)
        });
        guard.result = verdict.await;
    };
    (Box::pin(task), Spawned(shared))
}

/// The task's side of the shared state. Dropping it passes the verdict to the runner.
struct TaskGuard<P: FnOnce(&str)> {
    shared: Arc<Mutex<Shared>>,
    result: Option<Verdict>,
    pause: Option<P>,
}

impl<P: FnOnce(&str)> TaskGuard<P> {
    fn may_continue(&mut self, task: &Waker) -> bool {
        let mut shared = self.shared.lock();
        let replaced = refresh(&mut shared.task, task);
        shared.has_started = true;
        let is_cancelled = shared.cancelled.is_some();
        drop(shared);
        drop(replaced);
        !is_cancelled
    }
}

impl<P: FnOnce(&str)> Drop for TaskGuard<P> {
    fn drop(&mut self) {
        let verdict = self.result.take().or_else(|| self.shared.lock().cancelled.clone());
        if let Some(pause) = self.pause.take().filter(|_| verdict.is_none()) {
            pause("the handler's thread could not be started, or its runtime dropped its task");
        }
        let mut shared = self.shared.lock();
        shared.verdict.get_or_insert(verdict.unwrap_or(UNSTARTED));
        // The task has finished, so its waker is no longer needed.
        let task = shared.task.take();
        wake_unlocked(shared.runner.take(), shared);
        drop(task);
        settle_detached(&self.shared);
    }
}

impl Spawned {
    fn detach(&self, inbox: &Arc<Mailbox>, delivery: DeliveryId) {
        self.0.lock().detached = Some((Arc::clone(inbox), delivery));
        settle_detached(&self.0);
    }

    /// Asks the handler to stop. One whose task has not started yet is released at once.
    fn cancel(&self, verdict: Verdict) {
        let mut shared = self.0.lock();
        shared.cancelled.get_or_insert(verdict);
        if !shared.has_started {
            shared.verdict.get_or_insert(UNSTARTED);
        }
        let runner = shared.runner.take();
        wake_unlocked(shared.task.take(), shared);
        wake(runner);
    }
}

impl Future for Spawned {
    type Output = Verdict;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Verdict> {
        let mut shared = self.0.lock();
        if let Some(verdict) = shared.verdict.take() {
            return Poll::Ready(verdict);
        }
        park(shared, |shared| &mut shared.runner, cx.waker())
    }
}

impl Drop for Spawned {
    fn drop(&mut self) {
        let mut shared = self.0.lock();
        shared.cancelled.get_or_insert(UNSTARTED);
        wake_unlocked(shared.task.take(), shared);
    }
}

impl fmt::Debug for Spawned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Spawned(..)")
    }
}
