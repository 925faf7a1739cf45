//! Handlers that are asked to stop, instead of being dropped.

use alloc::boxed::Box;
use alloc::format;
use core::fmt;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use std::sync::OnceLock;

use super::{Each, Run, Stopper, Stopping};
use crate::driver::client::group::{Group, Plan};
use crate::driver::client::job::Job;
use crate::driver::client::verdict::IntoVerdict;
use crate::op::Verdict;

impl Group {
    /// Like [`run`](Self::run), for work that goes on if its future is dropped, such as a child process or a function in
    /// another language.
    ///
    /// The handler's [`Stopping`] completes after [`handler_timeout`](Self::handler_timeout), when the job
    /// [is cancelled](Job::is_cancelled), or at the end of the [grace](Self::grace) period. The handler keeps its slot, its
    /// message and its key until it returns, and a late success counts. If it neither returns nor reports
    /// [progress](Job::progress) within a second timeout plus 5 s, the client's [health](crate::driver::Client::health) asks
    /// for a restart. It is dropped with the runner, when the client has closed, or when both the grace period and its
    /// timeout are over.
    ///
    /// ```
    /// # use flota_core::driver::{Client, Error, Job, Stopping};
    /// # async fn convert(_: &[u8], _: Stopping) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let converters = client.topic("videos").group("convert").concurrency(2);
    /// converters.run_cooperative(async |job: Job, stop: Stopping| convert(job.body(), stop).await).await
    /// # }
    /// ```
    pub fn run_cooperative<H, F>(
        &self,
        handler: H,
    ) -> Run<Each<impl FnMut(Job) -> Cooperative<F> + use<H, F>>, Cooperative<F>>
    where
        H: FnMut(Job, Stopping) -> F,
        F: Future<Output: IntoVerdict>,
    {
        runner(self.run_plan(), handler)
    }
}

pub(in crate::driver) fn runner<H: FnMut(Job, Stopping) -> F, F>(
    plan: Plan,
    mut handler: H,
) -> Run<Each<impl FnMut(Job) -> Cooperative<F> + use<H, F>>, Cooperative<F>> {
    let start = move |job| Cooperative::new(|stopping| Box::pin(handler(job, stopping)));
    Run::new(plan, Each(start)).cancel_with(Cooperative::interrupt)
}

impl<W, F> Run<W, F> {
    /// Makes the runner `interrupt` its handlers instead of dropping them.
    pub(in crate::driver::client) fn cancel_with(mut self, interrupt: fn(&F, Verdict)) -> Self {
        self.handlers.cancel_with(interrupt);
        self
    }
}

/// The future of one [`Group::run_cooperative`] handler. It appears only in return types.
pub struct Cooperative<F: ?Sized> {
    handler: Pin<Box<F>>,
    stopper: Stopper,
    /// The verdict that dropping the handler would have had.
    interruption: OnceLock<Verdict>,
}

impl<F: ?Sized> Cooperative<F> {
    pub(in crate::driver::client) fn new(handler: impl FnOnce(Stopping) -> Pin<Box<F>>) -> Self {
        let (stopper, stopping) = Stopping::pair();
        Self { handler: handler(stopping), stopper, interruption: OnceLock::new() }
    }

    pub(in crate::driver::client) fn interrupt(&self, verdict: Verdict) {
        if let Verdict::Retry { .. } = self.interruption.get_or_init(|| verdict) {
            self.stopper.mark_timed_out();
        }
        self.stopper.stop();
    }
}

impl<F: Future<Output: IntoVerdict> + ?Sized> Future for Cooperative<F> {
    type Output = Verdict;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Verdict> {
        let verdict = ready!(self.handler.as_mut().poll(cx)).into_verdict();
        Poll::Ready(match (verdict, self.interruption.take()) {
            (Verdict::Retry { reason, after: None }, Some(verdict)) if reason.is_empty() => verdict,
            // The handler's own error usually says only that it was told to stop.
            (Verdict::Retry { reason, after }, Some(Verdict::Retry { reason: timeout, .. })) => {
                Verdict::Retry { reason: format!("{timeout}: {reason}").into(), after }
            }
            // A handler that obeys a cancellation or a stop has not failed.
            (Verdict::Retry { .. }, Some(release)) => release,
            (verdict, _) => verdict,
        })
    }
}

impl<F> fmt::Debug for Cooperative<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cooperative(..)")
    }
}
