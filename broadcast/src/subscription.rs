//! The handle of a running subscription.

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::DropGuard;

/// A live subscription, created by [`Channel::subscribe`](crate::Channel::subscribe).
///
/// Its delivery loop runs as a tokio task until the handle is stopped or dropped. Dropping unsubscribes in the background.
#[derive(Debug)]
#[must_use = "dropping a subscription unsubscribes"]
pub struct Subscription {
    stop: DropGuard,
    task: JoinHandle<()>,
    stats: watch::Receiver<Stats>,
}

/// The counters and the connection state of a [`Subscription`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Messages that the handler completed.
    pub handled: u64,
    /// Messages that were discarded because the handler returned an error, panicked or timed out, or because a typed
    /// channel could not deserialize them.
    pub failed: u64,
    /// Times that the handler deferred a message.
    pub deferred: u64,
    /// Times that messages may have been missed.
    pub gaps: u64,
    /// `false` from the detection of an outage until the subscription is live again and its gap is handled. Also
    /// `false` while an open Kafka transaction holds messages back.
    pub connected: bool,
}

impl Subscription {
    pub(crate) fn new(stop: DropGuard, task: JoinHandle<()>, stats: watch::Receiver<Stats>) -> Self {
        Self { stop, task, stats }
    }

    /// Returns the current counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        *self.stats.borrow()
    }

    /// Waits until `condition` holds for the counters, and returns them.
    ///
    /// ```
    /// # async fn example(subscription: flota_broadcast::Subscription) {
    /// subscription.until(|stats| stats.handled >= 3).await;
    /// # }
    /// ```
    pub async fn until(&self, condition: impl Fn(Stats) -> bool) -> Stats {
        let mut changes = self.stats.clone();
        loop {
            let stats = *changes.borrow_and_update();
            if condition(stats) {
                return stats;
            }
            // The loop has ended only if its runtime has shut down. The counters are then final.
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Lets a running handler call finish, removes the subscription from the broker, and returns the final counters.
    ///
    /// Buffered and deferred messages are dropped. If the broker does not answer within the
    /// [timeout](crate::Options::timeout), this returns anyway, and the broker removes the subscription by itself.
    pub async fn stop(self) -> Stats {
        drop(self.stop);
        // The loop catches the handler's panics, so this one comes from a backend.
        if let Err(error) = self.task.await
            && error.is_panic()
        {
            std::panic::resume_unwind(error.into_panic());
        }
        *self.stats.borrow()
    }
}
