//! Runners: futures that call a handler for each delivery and settle it by the handler's result.
//!
//! A handler is polled as soon as it starts, and stays in the set only if it is pending, which fast handlers rarely
//! are. The verdicts of one poll go to the driver together, so that they reach a broker as one acknowledgement.

mod batch;
pub(crate) mod capacity;
pub(super) mod cooperative;
mod handlers;
mod leaving;
pub(crate) mod rate;
pub(super) mod spawned;
mod stop;
#[cfg(all(test, not(loom)))]
mod tests;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::fmt;
use core::future::Future;
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;

use super::group::{Group, Plan};
use super::job::{Job, Origin};
use super::verdict::{IntoVerdict, overdue};
use super::{Client, Error, Feed};
use crate::driver::message::{Completion, Mailbox, Promise, ToDriver, UNSTARTED};
use crate::driver::source::Source;
use crate::id::DeliveryId;
use crate::op::{Prefetch, Verdict};
use crate::output::Delivery;
use crate::sync::Arc;
use handlers::{Handlers, Ids};
use rate::{Pacer, update_prefetch};

pub use batch::{Batch, Batches};
pub use cooperative::Cooperative;
pub use rate::InvalidRate;
pub use spawned::Spawned;
pub use stop::{Stopper, Stopping};

/// The most handler polls before the runner yields, so that it cannot starve the driver or other tasks.
const POLL_BUDGET: usize = 128;

impl Group {
    /// Returns a runner that calls `handler` for each message, up to [`concurrency`](Self::concurrency) at once. The
    /// handlers run in the task that awaits the runner.
    ///
    /// The handler's result settles the message:
    ///
    /// - `Ok(())` acknowledges it.
    /// - A [`Reject`](crate::driver::Reject) error dead-letters it.
    /// - Any other error, a panic or exceeding [`handler_timeout`](Self::handler_timeout) retries it.
    ///
    /// Failures are reported as `handler_failed` [diagnostics](Client::diagnostics). [`IntoVerdict`] lists the return
    /// types.
    ///
    /// Each subscription reports about 20 failures in 10 s, and then a count of the rest. The same goes for `dead_lettered`.
    ///
    /// ```
    /// # use flota_core::driver::{Client, Error, Job};
    /// # async fn charge(_: &[u8]) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let billing = client.topic("orders").group("billing").concurrency(32);
    /// billing.run(|job: Job| async move { charge(job.body()).await }).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The runner continues until you [stop](Run::stopper) it or close the client; see [`Run`] for a clean shutdown.
    pub fn run<H, F>(&self, handler: H) -> Run<Each<H>, F>
    where
        H: FnMut(Job) -> F,
        F: Future<Output: IntoVerdict>,
    {
        Run::new(self.run_plan(), Each(handler))
    }

    /// Like [`run`](Self::run), but spawns a task for each message, so that handlers can use every core.
    ///
    /// `spawn` passes a future to your runtime. For I/O-bound handlers, prefer `run`, which has a fifth of the
    /// overhead.
    ///
    /// For computation that takes more than a few milliseconds, use [`run_blocking`](Self::run_blocking). While a task
    /// blocks a tokio worker, another ready task may have to wait for it even though other cores are idle. If that is
    /// Flota's driver, all deliveries and sends wait.
    ///
    /// ```
    /// # use std::{future::Future, pin::Pin};
    /// # use flota_core::driver::{Client, Error, Job};
    /// # mod tokio { pub fn spawn<F>(_: F) {} }
    /// # async fn resize(_: &[u8]) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let resizers = client.topic("images").group("resize").concurrency(8);
    /// resizers.run_on(|task| drop(tokio::spawn(task)), |job: Job| async move { resize(job.body()).await }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn run_on<S, H, F>(&self, spawn: S, handler: H) -> Run<Each<impl FnMut(Job) -> Spawned + use<S, H, F>>, Spawned>
    where
        S: FnMut(Pin<Box<dyn Future<Output = ()> + Send>>),
        H: FnMut(Job) -> F,
        F: Future<Output: IntoVerdict> + Send + 'static,
    {
        spawned::on_tasks(self.run_plan(), spawn, handler)
    }

    /// Like [`run`](Self::run), for a plain function that computes or blocks. Each call has its own thread, outside your
    /// async runtime. By default, as many run at once as the machine has cores.
    ///
    /// A thread cannot be cancelled. After [`handler_timeout`](Self::handler_timeout), the handler therefore keeps its slot,
    /// its message and its key, and its result still counts. If it neither returns nor reports
    /// [progress](Job::progress) within a second timeout plus 5 s, the client's [health](Client::health) asks for a restart.
    ///
    /// A stopped runner does not wait for its threads beyond the [grace](Self::grace) period. They keep their messages for
    /// up to `handler_timeout` from the stop, or until the client has closed.
    ///
    /// ```
    /// # use flota_core::driver::{Client, Error, Job};
    /// # fn resize(_: &[u8]) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// client.topic("images").group("resize").run_blocking(|job: Job| resize(job.body())).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn run_blocking<H, R>(&self, handler: H) -> Run<Each<impl FnMut(Job) -> Spawned + use<H, R>>, Spawned>
    where
        H: Fn(Job) -> R + Send + Sync + 'static,
        R: IntoVerdict,
    {
        spawned::on_threads(self.blocking_plan(), move |job| handler(job).into_verdict())
    }

    /// Like [`run`](Self::run), but passes batches of up to `max` messages. A batch is delivered when it is full, or
    /// `wait` after its first message arrived.
    ///
    /// The handler's result settles every message that the handler did not settle individually; see [`Batch`]. By
    /// default one batch is handled at a time; [`concurrency`](Self::concurrency) allows more.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use flota_core::driver::{Batch, Client, Error};
    /// # async fn insert(_: Vec<&[u8]>) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let archive = client.topic("orders").group("archive");
    /// let handler = |batch: Batch| async move { insert(batch.iter().map(|job| job.body()).collect()).await };
    /// archive.run_batch(500, Duration::from_millis(200), handler).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn run_batch<H, F>(&self, max: usize, wait: Duration, handler: H) -> Run<Batches<H>, F>
    where
        H: FnMut(Batch) -> F,
        F: Future<Output: IntoVerdict>,
    {
        let max = self.batch_size(max);
        Run::new(self.batch_plan(max), Batches::new(max, wait, handler))
    }
}

/// Passes deliveries to handlers, either singly or in batches.
pub(super) trait Dispatch<F> {
    /// The input of one handler call.
    type Input;

    /// Returns how many deliveries to take from the queue, given the free handler slots and the deliveries already
    /// waiting.
    fn wanted(&self, free: usize, waiting: usize) -> usize;

    /// Returns whether the input for the next handler is complete.
    fn is_due(&mut self, cx: &mut Context<'_>, inbox: &Arc<Mailbox>, waiting: usize) -> bool;

    /// Takes the next handler's input and the ids of the deliveries that it settles. Returns `Some` if `is_due` was
    /// true.
    fn take(&mut self, waiting: &mut VecDeque<Delivery>) -> Option<(Ids, Self::Input)>;

    /// Returns the deliveries in a handler's input.
    fn deliveries(input: &Self::Input) -> &[Delivery];

    /// Calls the handler, which may panic.
    fn call(&mut self, input: Self::Input, origin: &Arc<Origin>) -> F;
}

/// Marks a [`Run`] that calls its handler once per message. It appears only in return types.
#[derive(Debug)]
pub struct Each<H>(pub(super) H);

impl<H: FnMut(Job) -> F, F> Dispatch<F> for Each<H> {
    type Input = Delivery;

    fn wanted(&self, free: usize, waiting: usize) -> usize {
        free.saturating_sub(waiting)
    }

    fn is_due(&mut self, _: &mut Context<'_>, _: &Arc<Mailbox>, waiting: usize) -> bool {
        waiting > 0
    }

    fn take(&mut self, waiting: &mut VecDeque<Delivery>) -> Option<(Ids, Delivery)> {
        let delivery = waiting.pop_front()?;
        Some((Ids::from([delivery.delivery]), delivery))
    }

    fn deliveries(delivery: &Delivery) -> &[Delivery] {
        core::slice::from_ref(delivery)
    }

    fn call(&mut self, delivery: Delivery, origin: &Arc<Origin>) -> F {
        (self.0)(Job::supervised(delivery, origin))
    }
}

/// A runner: a future that consumes messages by calling a handler until it is stopped. Created by [`Group::run`] and
/// the other `run` and `serve` methods.
///
/// The runner subscribes when it is first polled. For a clean shutdown, take its [`Stopper`], and keep awaiting the
/// runner after you stop it:
///
/// ```
/// # use flota_core::driver::{Client, Error, HandlerResult, Job};
/// # mod tokio { pub fn spawn<F>(_: F) {} }
/// # async fn shutdown_signal() {}
/// # async fn handle(_: Job) -> HandlerResult { Ok(()) }
/// # async fn example(client: Client) -> Result<(), Error> {
/// let runner = client.topic("orders").group("billing").run(handle);
/// let stopper = runner.stopper();
/// tokio::spawn(async move {
///     shutdown_signal().await;
///     stopper.stop();
/// });
/// runner.await?;
/// # Ok(())
/// # }
/// ```
///
/// After [`Stopper::stop`], it resolves with `Ok` once the handlers have finished or their grace period has ended, and
/// the settlements have been flushed. Dropping it instead cancels the handlers immediately and releases their messages
/// to other consumers. In both cases, an interrupted message uses no attempt. A [`Worker`](crate::driver::Worker) stops
/// several runners together.
///
/// # Errors
///
/// The runner resolves with an error if it cannot subscribe, or with [`Error::Stopped`] if the client is closed.
#[must_use = "a runner does nothing unless you await or spawn it"]
pub struct Run<W, F> {
    dispatch: W,
    handlers: Handlers<F>,
    client: Client,
    /// Taken when the runner subscribes.
    source: Option<Result<Source, Error>>,
    feed: Option<Feed>,
    phase: Phase,
    /// Deliveries taken from the queue whose handlers have not started.
    waiting: VecDeque<Delivery>,
    overdue: Vec<DeliveryId>,
    fenced: Vec<DeliveryId>,
    /// This field and the next two collect the reports that `flush` sends to the driver.
    started: Vec<DeliveryId>,
    verdicts: Vec<(DeliveryId, Verdict)>,
    outbox: Vec<ToDriver>,
    concurrency: usize,
    prefetch: Prefetch,
    pacer: Option<Pacer>,
    handler_timeout: Duration,
    grace: Duration,
    origin: Arc<Origin>,
    stopper: Stopper,
    /// As the driver has been told.
    is_suspended: bool,
}

enum Phase {
    New,
    Joining(Promise),
    Running,
    Leaving(leaving::Leaving),
    Done,
}

/// Whether the subscription's queue can yield more deliveries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Queue {
    Open,
    Ended,
}

impl<W, F> Run<W, F> {
    pub(super) fn new(plan: Plan, dispatch: W) -> Self {
        let handler_timeout = plan.source.as_ref().map_or(Duration::ZERO, Source::handler_timeout);
        Self {
            dispatch,
            handlers: Handlers::new(),
            client: plan.client,
            source: Some(plan.source),
            feed: None,
            phase: Phase::New,
            waiting: VecDeque::new(),
            overdue: Vec::new(),
            fenced: Vec::new(),
            started: Vec::new(),
            verdicts: Vec::new(),
            outbox: Vec::new(),
            concurrency: plan.bounds.concurrency as usize,
            prefetch: plan.bounds.prefetch,
            pacer: plan.bounds.pace.map(|pace| Pacer::new(pace, &plan.origin.inbox)),
            handler_timeout,
            grace: plan.grace,
            origin: plan.origin,
            stopper: Stopper::new(),
            is_suspended: false,
        }
    }

    /// Returns a handle that stops this runner gracefully from another task.
    #[must_use]
    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }

    /// Whether this runner, which has not been polled, answers requests.
    pub(in crate::driver) fn is_service(&self) -> bool {
        matches!(self.source, Some(Ok(Source::Service(_))))
    }

    /// Reports the handlers that are still running and all new verdicts to the driver.
    fn flush(&mut self) {
        if !self.started.is_empty() {
            self.outbox.push(ToDriver::Started(mem::take(&mut self.started)));
        }
        if !self.verdicts.is_empty() {
            self.outbox.push(ToDriver::SettleAll(mem::take(&mut self.verdicts)));
        }
        if self.origin.inbox.push_all(&mut self.outbox).is_err() {
            // The driver has stopped, so other consumers get these messages. The next poll of the queue ends the
            // runner.
            self.outbox.clear();
        }
    }

    /// Releases the deliveries whose handlers have not started.
    fn release_waiting(&mut self) {
        let unstarted = self.waiting.drain(..).map(|delivery| delivery.delivery);
        self.verdicts.extend(unstarted.map(|id| (id, UNSTARTED)));
    }

    /// Releases waiting deliveries that were fenced, which an incomplete batch may still hold.
    fn release_fenced(&mut self) {
        for id in self.fenced.drain(..) {
            if let Some(at) = self.waiting.iter().position(|delivery| delivery.delivery == id) {
                self.waiting.remove(at);
                self.verdicts.push((id, UNSTARTED));
            }
        }
    }

    fn drop_overdue(&mut self) {
        for delivery in self.overdue.drain(..) {
            // The gate replaces the verdict of its own message, and the rest of a batch is not at fault.
            let is_interrupted = self.origin.is_interrupted(delivery);
            let verdict = if is_interrupted { UNSTARTED } else { overdue(self.handler_timeout) };
            self.handlers.abort(delivery, &verdict, &mut self.verdicts);
        }
    }

    /// Resolves the runner. Any remaining handlers have used up their grace period and are dropped.
    fn finish(&mut self, result: Result<(), Error>) -> Poll<Result<(), Error>> {
        self.phase = Phase::Done;
        self.handlers.clear();
        self.feed = None;
        Poll::Ready(result)
    }
}

// The bounds are on each method because `Dispatch` is private and `Run` is public.
impl<W, F> Run<W, F> {
    fn drive(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>>
    where
        W: Dispatch<F>,
        F: Future<Output: IntoVerdict>,
    {
        loop {
            match &mut self.phase {
                Phase::New => match self.source.take() {
                    Some(Ok(source)) => {
                        let (feed, promise) =
                            self.client.open_feed(source, self.prefetch, self.origin.controls.clone());
                        self.feed = Some(feed);
                        self.phase = Phase::Joining(promise);
                    }
                    Some(Err(error)) => return self.finish(Err(error)),
                    None => return self.finish(Err(Error::Stopped)),
                },
                Phase::Joining(promise) => match ready!(Pin::new(promise).poll(cx)) {
                    Ok(Completion::Subscribed) => self.phase = Phase::Running,
                    Ok(Completion::Rejected(why)) => return self.finish(Err(Error::Rejected(why))),
                    _ => return self.finish(Err(Error::Stopped)),
                },
                Phase::Running => {
                    if self.stopper.poll_stopped(cx).is_ready() {
                        self.leave(Ok(()));
                    } else if self.turn(cx) == Queue::Ended {
                        self.leave(Err(Error::Stopped));
                    } else {
                        return Poll::Pending;
                    }
                }
                Phase::Leaving(_) => {
                    let Phase::Leaving(mut leaving) = mem::replace(&mut self.phase, Phase::Done) else { continue };
                    let result = self.poll_leaving(&mut leaving, cx);
                    self.phase = Phase::Leaving(leaving);
                    return self.finish(ready!(result));
                }
                Phase::Done => panic!("`Run` polled after completion"),
            }
        }
    }

    /// Polls woken handlers, starts new ones up to the concurrency limit, and reports to the driver.
    fn turn(&mut self, cx: &mut Context<'_>) -> Queue
    where
        W: Dispatch<F>,
        F: Future<Output: IntoVerdict>,
    {
        if self.stopper.is_suspended() != self.is_suspended {
            self.is_suspended = !self.is_suspended;
            let sub = self.feed.as_ref().and_then(|feed| feed.queue().sub());
            self.outbox.extend(sub.map(|sub| ToDriver::Suspend(sub, self.is_suspended)));
        }
        let mut budget = POLL_BUDGET;
        self.poll_woken(cx, &mut budget);
        // Reserve some budget, so that constantly woken handlers cannot keep new ones from starting.
        let more_woken = budget == 0;
        budget = budget.max(POLL_BUDGET / 8);
        let mut queue = Queue::Open;
        loop {
            let free = if self.is_suspended { 0 } else { self.concurrency.saturating_sub(self.handlers.running()) };
            let mut wanted = self.dispatch.wanted(free, self.waiting.len());
            if let (Some(pacer), Some(_)) = (&mut self.pacer, &self.origin.controls) {
                // A message that has passed its gate must not wait again.
                wanted = wanted.min(pacer.poll_room(cx).saturating_sub(self.waiting.len()));
            }
            let moved = self.poll_queue(cx, wanted);
            self.drop_overdue();
            let started = self.start(cx, &mut budget);
            match moved {
                Poll::Ready(false) => break queue = Queue::Ended,
                // Poll the queue again: it may hold deliveries that did not fit before, and it will not wake us for
                // them.
                _ if budget > 0 && (started || moved.is_ready()) => {}
                _ => break,
            }
        }
        if more_woken || budget == 0 {
            cx.waker().wake_by_ref();
        }
        self.pace_prefetch(cx);
        self.flush();
        if let (Some(_), Some(feed)) = (&self.origin.controls, &self.feed) {
            feed.announce_demand();
        }
        queue
    }

    /// Adjusts prefetch to the rate limit. It must reach the driver before the verdicts that free credit.
    fn pace_prefetch(&mut self, cx: &mut Context<'_>) {
        let (Some(pacer), Some(feed)) = (&mut self.pacer, &self.feed) else { return };
        // The timer also resumes fetching, so it is polled when no message waits.
        if pacer.is_waiting() && pacer.poll_permit(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        let prefetch = pacer.limit(self.prefetch, self.handlers.running() as u32);
        update_prefetch(&mut self.prefetch, prefetch, feed.queue(), &self.origin.inbox);
    }

    fn poll_queue(&mut self, cx: &mut Context<'_>, wanted: usize) -> Poll<bool> {
        match &self.feed {
            Some(feed) => {
                let moved = feed.queue().poll_batch(cx, wanted, &mut self.waiting, &mut self.overdue, &mut self.fenced);
                self.release_fenced();
                moved
            }
            None => Poll::Ready(false),
        }
    }

    fn poll_woken(&mut self, cx: &mut Context<'_>, budget: &mut usize)
    where
        F: Future<Output: IntoVerdict>,
    {
        self.handlers.collect_woken(cx.waker());
        while *budget > 0 && self.handlers.poll_next_woken(&mut self.verdicts) {
            *budget -= 1;
        }
    }

    fn start(&mut self, cx: &mut Context<'_>, budget: &mut usize) -> bool
    where
        W: Dispatch<F>,
        F: Future<Output: IntoVerdict>,
    {
        let before = *budget;
        // Call `is_due` even if no slot is free, because a batch's timer starts with its first message.
        while *budget > 0
            && self.dispatch.is_due(cx, &self.origin.inbox, self.waiting.len())
            && self.handlers.running() < self.concurrency
            && self.pacer.as_mut().is_none_or(|pacer| pacer.poll_permit(cx).is_ready())
            && let Some((ids, input)) = self.dispatch.take(&mut self.waiting)
        {
            self.pacer.iter_mut().for_each(Pacer::on_start);
            *budget -= 1;
            let handling = self.feed.as_ref().map(|feed| feed.start_handling(W::deliveries(&input)));
            let call = || self.dispatch.call(input, &self.origin);
            self.handlers.start(ids, handling.unwrap_or_default(), call, &mut self.verdicts, &mut self.started);
        }
        *budget < before
    }
}

impl<H: FnMut(Job) -> F, F: Future<Output: IntoVerdict>> Future for Run<Each<H>, F> {
    type Output = Result<(), Error>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.get_mut().drive(cx)
    }
}

impl<H: FnMut(Batch) -> F, F: Future<Output: IntoVerdict>> Future for Run<Batches<H>, F> {
    type Output = Result<(), Error>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.get_mut().drive(cx)
    }
}

// Handlers are pinned in their own boxes, and no other field is pinned.
impl<W, F> Unpin for Run<W, F> {}

impl<W, F> Drop for Run<W, F> {
    fn drop(&mut self) {
        let Some(mut feed) = self.feed.take() else { return };
        for (id, is_overdue) in self.handlers.deliveries() {
            self.verdicts.push((id, Verdict::Release { started: is_overdue }));
        }
        self.handlers.clear();
        self.release_waiting();
        self.flush();
        if !matches!(self.phase, Phase::Leaving(..)) {
            drop(feed.begin_stop(Duration::ZERO));
        }
    }
}

impl<W, F> fmt::Debug for Run<W, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run")
            .field("topic", &self.origin.topic)
            .field("group", &self.origin.group)
            .field("handlers", &self.handlers.running())
            .finish_non_exhaustive()
    }
}
