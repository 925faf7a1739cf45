//! Stops a worker on a signal of the operating system.

use core::future::poll_fn;
use core::pin::{Pin, pin};
use core::task::{Context, Poll, ready};
use core::time::Duration;

use async_io::Timer;
use async_signal::{Signal, Signals};
use futures_core::Stream;

use super::{Stopping, Worker};

/// Windows has no `SIGTERM`.
const SIGNALS: &[Signal] = if cfg!(unix) { &[Signal::Term, Signal::Int] } else { &[Signal::Int] };
/// A signal this soon after the first is a copy: a terminal signals a whole process group, and a wrapper also forwards it.
const COPIES: Duration = Duration::from_secs(1);

impl<E> Worker<'_, E> {
    /// Like [`run_until`](Self::run_until), for `SIGTERM` or Ctrl-C. Needs the feature `signal`.
    ///
    /// A second signal, more than a second after the first, ends the process without waiting for the handlers. The exit
    /// status is then 128 plus the signal's number.
    ///
    /// After this call, these signals no longer end the process. So close the client and exit when it returns.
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
    /// If the signal handlers cannot be installed, as when the process has no free file descriptor.
    pub async fn run_until_signal(self) -> Result<(), E> {
        let mut signals = Signals::new(SIGNALS).unwrap_or_else(|error| panic!("cannot handle signals: {error}"));
        let (stopper, stopping) = Stopping::pair();
        let mut run = pin!(self.run_until(stopping));
        let mut second = pin!(async {
            poll_fn(|cx| poll_signal(&mut signals, cx)).await;
            stopper.stop();
            second_signal(&mut signals).await
        });
        poll_fn(|cx| match second.as_mut().poll(cx) {
            Poll::Ready(signal) => std::process::exit(128 + signal as i32),
            Poll::Pending => run.as_mut().poll(cx),
        })
        .await
    }
}

async fn second_signal(signals: &mut Signals) -> Signal {
    Timer::after(COPIES).await;
    poll_fn(|cx| {
        while poll_signal(signals, cx).is_ready() {}
        Poll::Ready(())
    })
    .await;
    poll_fn(|cx| poll_signal(signals, cx)).await
}

fn poll_signal(signals: &mut Signals, cx: &mut Context<'_>) -> Poll<Signal> {
    match ready!(Pin::new(signals).poll_next(cx)) {
        Some(Ok(signal)) => Poll::Ready(signal),
        // The stream reads a pipe whose other end it holds itself.
        failure => panic!("cannot receive signals: {failure:?}"),
    }
}
