//! Several runners that stop together.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use core::future::{Future, poll_fn};
use core::pin::{Pin, pin};
use core::task::{Context, Poll};

use super::Error;
use super::run::{Run, Stopper};

/// Runs any mix of [runners](Run) until a signal or an error, and then stops them cleanly.
///
/// ```
/// # use flota_core::driver::{Client, Error, HandlerResult, Job, Request, Worker};
/// # async fn bill(_: Job) -> HandlerResult { Ok(()) }
/// # fn resize(_: Job) -> HandlerResult { Ok(()) }
/// # async fn quote(_: Request) -> String { String::new() }
/// # mod tokio { pub mod signal { pub async fn ctrl_c() {} } }
/// # async fn example(client: Client) -> Result<(), Error> {
/// Worker::new()
///     .with(client.topic("orders").group("billing").run(bill))
///     .with(client.topic("images").group("resize").run_blocking(resize))
///     .with(client.service("quotes").serve(quote))
///     .run_until(tokio::signal::ctrl_c())
///     .await?;
/// client.close(std::time::Duration::from_secs(5)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Default)]
#[must_use = "a worker does nothing until you await `run_until`"]
pub struct Worker<'a> {
    runners: Vec<Runner<'a>>,
}

struct Runner<'a> {
    run: Pin<Box<dyn Future<Output = Result<(), Error>> + Send + 'a>>,
    stopper: Stopper,
    is_service: bool,
}

impl<'a> Worker<'a> {
    /// Creates a worker without runners.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a runner. Its async handlers run in the task that awaits the worker.
    pub fn with<W, F>(mut self, runner: Run<W, F>) -> Self
    where
        Run<W, F>: Future<Output = Result<(), Error>> + Send + 'a,
    {
        self.runners.push(Runner { stopper: runner.stopper(), is_service: runner.is_service(), run: Box::pin(runner) });
        self
    }

    /// Runs until `signal` completes, a runner fails, or every runner has been stopped by its own [`Stopper`].
    ///
    /// Consumers of topics and lists stop first. Services stop after them, because other handlers may call them. Each runner
    /// gives its handlers its own grace period. The client stays open.
    ///
    /// # Errors
    ///
    /// The first error of a runner, once the others have stopped.
    pub async fn run_until(mut self, signal: impl Future) -> Result<(), Error> {
        let mut result = Ok(());
        let mut signal = pin!(signal);
        poll_fn(|cx| {
            self.poll_runners(cx, &mut result);
            if result.is_err() || self.runners.is_empty() {
                Poll::Ready(())
            } else {
                signal.as_mut().poll(cx).map(drop)
            }
        })
        .await;
        for services in [false, true] {
            let is_next = |runner: &&Runner<'_>| runner.is_service == services;
            self.runners.iter().filter(is_next).for_each(|runner| runner.stopper.stop());
            poll_fn(|cx| {
                self.poll_runners(cx, &mut result);
                if self.runners.iter().any(|runner| is_next(&runner)) { Poll::Pending } else { Poll::Ready(()) }
            })
            .await;
        }
        result
    }

    /// Removes the runners that have ended, and keeps the first error in `result`.
    fn poll_runners(&mut self, cx: &mut Context<'_>, result: &mut Result<(), Error>) {
        self.runners.retain_mut(|runner| {
            let Poll::Ready(ended) = runner.run.as_mut().poll(cx) else { return true };
            if result.is_ok() {
                *result = ended;
            }
            false
        });
    }
}

impl fmt::Debug for Worker<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("runners", &self.runners.len()).finish()
    }
}
