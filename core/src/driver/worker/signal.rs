//! Stops a worker on a signal of the operating system.

use core::future::poll_fn;
use core::pin::{Pin, pin};
use core::task::{Context, Poll, ready};
use core::time::Duration;

use async_io::Timer;
use async_signal::{Signal, Signals};
use futures_core::Stream;

use super::{Stopper, Stopping, Worker};

/// Windows has no `SIGTERM`.
const SIGNALS: &[Signal] = if cfg!(unix) { &[Signal::Term, Signal::Int] } else { &[Signal::Int] };
/// A signal this soon after the first is a copy: a terminal signals a whole process group, and a wrapper also forwards it.
const COPIES: Duration = Duration::from_secs(1);

impl<E> Worker<'_, E> {
    /// Like [`run_until`](Self::run_until), for `SIGTERM` or Ctrl-C. Needs the feature `signal`.
    ///
    /// A second signal, more than a second after the first, ends the process without waiting for the handlers, also
    /// after this call has returned. The exit status is then 128 plus the signal's number.
    ///
    /// If the worker ends for another reason, the process ignores these signals from then on. So exit after an error.
    ///
    /// ```
    /// # use flota_core::driver::{Client, Error, Job, Worker};
    /// # async fn bill(_: Job) {}
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// Worker::new().with(client.topic("orders").group("billing").run(bill)).run_until_signal().await?;
    /// client.close(std::time::Duration::from_secs(5)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The first error of a runner, once the others have stopped.
    ///
    /// # Panics
    ///
    /// If the signal handlers cannot be installed, as when the process has no free file descriptor or thread.
    pub async fn run_until_signal(self) -> Result<(), E> {
        let signals = Signals::new(SIGNALS).unwrap_or_else(|error| panic!("cannot handle signals: {error}"));
        let ((stopper, stopping), (ender, ended)) = (Stopping::pair(), Stopping::pair());
        let _running = Running(ender);
        // On a thread of its own, because a handler that blocks would hold up this task.
        let thread = std::thread::Builder::new().name("flota-signals".into());
        let spawned = thread.spawn(move || async_io::block_on(watch(signals, &stopper, ended)));
        drop(spawned.unwrap_or_else(|error| panic!("cannot handle signals: {error}")));
        self.run_until(stopping).await
    }
}

/// Tells the thread when the worker has returned or was dropped.
struct Running(Stopper);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Stops the worker at the first signal, and the process at the second. Returns if the worker has `ended` before the first.
async fn watch(mut signals: Signals, worker: &Stopper, ended: Stopping) {
    let mut ended = pin!(ended);
    let first = poll_fn(|cx| match poll_signal(&mut signals, cx) {
        Poll::Ready(_) => Poll::Ready(true),
        Poll::Pending => ended.as_mut().poll(cx).map(|()| false),
    });
    if !first.await {
        return;
    }
    worker.stop();
    tracing::info!("stopping: running handlers get their grace period; a second signal ends the process at once");
    Timer::after(COPIES).await;
    poll_fn(|cx| {
        while poll_signal(&mut signals, cx).is_ready() {}
        Poll::Ready(())
    })
    .await;
    let second = poll_fn(|cx| poll_signal(&mut signals, cx)).await;
    std::process::exit(128 + second as i32);
}

fn poll_signal(signals: &mut Signals, cx: &mut Context<'_>) -> Poll<Signal> {
    match ready!(Pin::new(signals).poll_next(cx)) {
        Some(Ok(signal)) => Poll::Ready(signal),
        // The stream reads a pipe whose other end it holds itself.
        failure => panic!("cannot receive signals: {failure:?}"),
    }
}
