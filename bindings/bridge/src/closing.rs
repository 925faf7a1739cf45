//! The two ends of a client: the host closes it, or the host's process exits.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::options::Fields;
use crate::runners::{DEFAULT_GRACE, Role};
use crate::shared::Shared;
use crate::{Bridge, Failure, Token};

const EXIT_GRACE: Duration = Duration::from_secs(5);
/// Covers the 3 s that unconfirmed operations get after the grace period, within the 10 s after which Docker kills a process.
const EXIT_LIMIT: Duration = Duration::from_secs(9);

impl Bridge {
    /// Stops all runners, finishes the sends, and closes the client. Resolves to the number of unfinished operations.
    ///
    /// Without the option `grace`, it waits for the handlers that go on after their own grace period, up to their timeouts.
    ///
    /// Fails if confirmed sends may be lost, because nothing else would tell their sender.
    pub fn close(&self, options: &str) -> Result<Token, Failure> {
        let grace = Fields::read(self.shared.dialect, options, |fields| fields.duration("grace"))?;
        let has_deadline = grace.is_some();
        let grace = grace.unwrap_or_else(|| self.shared.runners.longest_grace());
        self.shared.process.remove_client(&self.shared);
        self.request(async move |shared| {
            shared.log.take_doubt();
            let unfinished = if has_deadline { 0 } else { end_handlers(&shared).await };
            let begun = Instant::now();
            // The client would cut a tick short, and refuse the sends that wait for room in its backlog.
            let prepare = async {
                shared.runners.stop(|_, role| role == Role::Scheduler).await;
                shared.backlog.accepted().await;
            };
            let _ = timeout(grace, prepare).await;
            shared.runners.on_close();
            let report = shared.client.clone().close(grace.saturating_sub(begun.elapsed())).await;
            finish(&shared).await;
            if let Some(doubt) = shared.log.take_doubt() {
                return Err(Failure::ambiguous(doubt));
            }
            report.map(|report| unfinished + report.failed).map_err(|stopped| shared.failure(&stopped.into()))
        })
    }
}

/// Ends the consumers and then the servers. Returns the number of handlers and settlements that did not finish.
async fn end_handlers(shared: &Shared) -> u64 {
    let unfinished =
        async || shared.interrupted.load(Ordering::Relaxed) + shared.client.unconfirmed().await.unwrap_or(0);
    let ticks = timeout(DEFAULT_GRACE, shared.runners.end(|_, role| role == Role::Scheduler));
    let consumers = shared.runners.end(|_, role| role == Role::Consumer);
    let before = unfinished().await;
    let _ = tokio::join!(ticks, consumers);
    shared.runners.end(|_, role| role == Role::Server).await;
    unfinished().await.saturating_sub(before)
}

/// Closes the client without the host's help.
pub(crate) async fn exit(shared: &Shared) {
    let stopped = shared.runners.end(|_, _| true);
    // The runners must see the stop, and the outcomes that were staged, before their other handlers are given up.
    tokio::task::yield_now().await;
    shared.handlers.abandon();
    let sent = async {
        shared.backlog.emptied().await;
        let _ = shared.client.verify_sends().await;
    };
    let closed = async {
        let _ = timeout(EXIT_GRACE, async { tokio::join!(stopped, sent) }).await;
        let _ = shared.client.clone().close(Duration::ZERO).await;
        finish(shared).await;
    };
    // A close that has begun earlier keeps its own grace period.
    let _ = timeout(EXIT_LIMIT, closed).await;
}

/// Waits for the last events of a client that has stopped.
async fn finish(shared: &Shared) {
    shared.handlers.abandon();
    shared.runners.end(|_, _| true).await;
    shared.backlog.emptied().await;
    shared.log.forward(&shared.events, shared.dialect).await;
    shared.flush_outcomes();
}
