//! Several runners that stop together.

#[cfg(feature = "signal")]
mod signal;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use core::future::{Future, poll_fn};
use core::pin::{Pin, pin};
use core::task::{Context, Poll};

use super::Error;
use super::client::run::{Run, Stopper, Stopping};
use crate::driver::{Recurring, RecurringRun};

/// Runs any mix of [runners](Run), recurring jobs and your own tasks until a signal or an error, and then stops them cleanly.
///
/// With the feature `signal`, `run_until_signal()` stops the worker on `SIGTERM` or Ctrl-C. [`run_until`](Self::run_until)
/// takes any other reason to stop.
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
#[must_use = "a worker does nothing until you await `run_until`"]
pub struct Worker<'a, E = Error> {
    runners: Vec<Runner<'a, E>>,
}

struct Runner<'a, E> {
    run: Pin<Box<dyn Future<Output = Result<(), E>> + Send + 'a>>,
    stopper: Stopper,
    is_service: bool,
}

impl Worker<'_> {
    /// Creates a worker without runners.
    pub fn new() -> Self {
        Self::with_error_type()
    }
}

impl Default for Worker<'_> {
    fn default() -> Self {
        Self::new()
    }
}

impl<'a, E> Worker<'a, E> {
    /// Creates a worker whose tasks fail with your error type `E`, into which it converts Flota's [`Error`].
    ///
    /// ```
    /// # use flota_core::driver::{Client, Job, Recurring, Stopping, Worker};
    /// # async fn bill(_: Job) {}
    /// # async fn serve_http(_: Stopping) -> std::io::Result<()> { Ok(()) }
    /// # async fn shutdown_signal() {}
    /// # async fn example(client: Client, nightly: Recurring) -> anyhow::Result<()> {
    /// Worker::<anyhow::Error>::with_error_type()
    ///     .with(client.topic("orders").group("billing").run(bill))
    ///     .with(nightly)
    ///     .with(async |stop: Stopping| Ok(serve_http(stop).await?))
    ///     .run_until(shutdown_signal())
    ///     .await
    /// # }
    /// ```
    pub fn with_error_type() -> Self {
        Self { runners: Vec::new() }
    }

    /// Adds a runner. It runs, with its async handlers, in the task that awaits the worker. A runner is one of these:
    ///
    /// - A [`Run`], from a `run` or `serve` method, or the runner of a set of tasks.
    /// - A [`RecurringRun`], or a [`Recurring`], whose ticks then have an empty body.
    /// - Your own task: an async function that takes a [`Stopping`] and returns `Result<(), E>`. It must return after that future
    ///   completes, because the worker waits without a limit. If it returns `Ok` earlier, the other runners go on. For errors
    ///   other than Flota's, see [`with_error_type`](Self::with_error_type).
    pub fn with<W, F>(self, runner: impl WorkerTask<'a, W, F, E>) -> Self {
        runner.add_to(self, sealed::Token)
    }

    /// Runs until `signal` completes, a runner fails, or every runner has been stopped by its own [`Stopper`].
    ///
    /// Consumers, recurring jobs and your own tasks stop first. Services stop after them, because the others may call them.
    /// Each runner gives its handlers its own grace period. The client stays open.
    ///
    /// # Errors
    ///
    /// The first error of a runner, once the others have stopped.
    pub async fn run_until(mut self, signal: impl Future) -> Result<(), E> {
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
            let is_next = |runner: &&Runner<'_, E>| runner.is_service == services;
            self.runners.iter().filter(is_next).for_each(|runner| runner.stopper.stop());
            poll_fn(|cx| {
                self.poll_runners(cx, &mut result);
                if self.runners.iter().any(|runner| is_next(&runner)) { Poll::Pending } else { Poll::Ready(()) }
            })
            .await;
        }
        result
    }

    fn push(
        mut self,
        stopper: Stopper,
        is_service: bool,
        run: impl Future<Output = Result<(), E>> + Send + 'a,
    ) -> Self {
        self.runners.push(Runner { run: Box::pin(run), stopper, is_service });
        self
    }

    /// Removes the runners that have ended, and keeps the first error in `result`.
    fn poll_runners(&mut self, cx: &mut Context<'_>, result: &mut Result<(), E>) {
        self.runners.retain_mut(|runner| {
            let Poll::Ready(ended) = runner.run.as_mut().poll(cx) else { return true };
            if result.is_ok() {
                *result = ended;
            }
            false
        });
    }
}

impl<E> fmt::Debug for Worker<'_, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("runners", &self.runners.len()).finish()
    }
}

/// What [`Worker::with`] accepts. The compiler infers `W` and `F`. Only Flota can implement this trait.
#[diagnostic::on_unimplemented(
    message = "a `Worker` cannot run `{Self}`",
    note = "pass a runner, `Recurring::runner(..)`, or your own task as `async |stop: Stopping| {{ .. }}`"
)]
pub trait WorkerTask<'a, W, F, E = Error> {
    #[doc(hidden)]
    fn add_to(self, worker: Worker<'a, E>, _: sealed::Token) -> Worker<'a, E>;
}

mod sealed {
    #[derive(Debug)]
    pub struct Token;
}

impl<'a, W, F, E: From<Error>> WorkerTask<'a, W, F, E> for Run<W, F>
where
    Self: Future<Output = Result<(), Error>> + Send + 'a,
{
    fn add_to(self, worker: Worker<'a, E>, _: sealed::Token) -> Worker<'a, E> {
        worker.push(self.stopper(), self.is_service(), async { Ok(self.await?) })
    }
}

impl<'a, 'r: 'a, E: From<Error>> WorkerTask<'a, (), (), E> for RecurringRun<'r> {
    fn add_to(self, worker: Worker<'a, E>, _: sealed::Token) -> Worker<'a, E> {
        worker.push(self.stopper(), false, async { Ok(self.await?) })
    }
}

#[cfg(feature = "serde")]
impl<'a, E: From<Error>> WorkerTask<'a, (), (), E> for crate::driver::TasksRun {
    fn add_to(self, worker: Worker<'a, E>, _: sealed::Token) -> Worker<'a, E> {
        worker.push(self.stopper(), false, async { Ok(self.await?) })
    }
}

impl<'a, E: From<Error>> WorkerTask<'a, (), (), E> for Recurring {
    fn add_to(self, worker: Worker<'a, E>, _: sealed::Token) -> Worker<'a, E> {
        worker.with(self.runner(async |_| Ok::<_, Error>("")))
    }
}

impl<'a, W, F, E> WorkerTask<'a, W, F, E> for W
where
    W: FnOnce(Stopping) -> F,
    F: Future<Output = Result<(), E>> + Send + 'a,
{
    fn add_to(self, worker: Worker<'a, E>, _: sealed::Token) -> Worker<'a, E> {
        let (stopper, stopping) = Stopping::pair();
        worker.push(stopper, false, self(stopping))
    }
}
