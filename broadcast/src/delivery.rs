//! The delivery loop: calls the handler, and subscribes again after an outage. It is the same for every backend.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::backend::{Event, Fanout, Source};
#[cfg(feature = "metrics")]
use crate::counters::Counters;
use crate::error::printable;
use crate::retry::{Backoff, within};
use crate::{Error, Gap, Handler, HandlerResult, Message, Options, Outcome, Stats, Subscription};

/// The time between warnings about a lasting outage or a message that is still deferred.
const REMINDER: Duration = Duration::from_secs(10);
/// The backoff starts over if a connection has lasted this long.
const STABLE: Duration = Duration::from_secs(5);
/// The delay before a failed gap handler is called again.
const GAP_RETRY: Duration = Duration::from_secs(1);
/// The shortest deferral, so that a handler cannot spin.
const SHORTEST_DEFERRAL: Duration = Duration::from_millis(1);

/// Starts the delivery loop for a live `source`.
pub(crate) fn spawn(
    channel: Arc<str>,
    fanout: Arc<dyn Fanout>,
    source: Box<dyn Source>,
    handler: impl Handler,
    options: Options,
) -> Subscription {
    let (stats, watcher) = watch::channel(Stats { connected: true, ..Stats::default() });
    let stop = CancellationToken::new();
    let delivery = Delivery {
        #[cfg(feature = "metrics")]
        counters: Counters::new(&channel),
        channel,
        fanout,
        handler,
        options,
        stats,
        stop: stop.clone(),
    };
    Subscription::new(stop.drop_guard(), tokio::spawn(delivery.run(source)), watcher)
}

struct Delivery<H> {
    channel: Arc<str>,
    fanout: Arc<dyn Fanout>,
    handler: H,
    options: Options,
    stats: watch::Sender<Stats>,
    stop: CancellationToken,
    #[cfg(feature = "metrics")]
    counters: Counters,
}

impl<H: Handler> Delivery<H> {
    async fn run(mut self, mut source: Box<dyn Source>) {
        let mut backoff = Backoff::new();
        loop {
            let began = Instant::now();
            let failure = self.deliver(source.as_mut()).await;
            self.set_connected(false);
            let closing = close(source, Arc::clone(&self.channel), self.options.limits().timeout);
            let Some(error) = failure else { return closing.await };
            warn!(channel = %self.channel, %error, "subscription lost; reconnecting");
            // An unreachable broker must not delay the next attempt.
            tokio::spawn(closing);
            if began.elapsed() >= STABLE {
                backoff = Backoff::new();
            }
            let stop = self.stop.clone();
            let Some(next) = stop.run_until_cancelled(self.resubscribe(&mut backoff)).await else { return };
            source = next;
            self.handle_gap(format!("the subscription was lost: {error}")).await;
            self.set_connected(true);
        }
    }

    /// Delivers until the source fails. Returns `None` if the subscription was stopped.
    async fn deliver(&mut self, source: &mut dyn Source) -> Option<Error> {
        let stop = self.stop.clone();
        let mut stopped = pin!(stop.cancelled());
        loop {
            // A source with a backlog is always ready, and would starve the other tasks.
            consume_budget().await;
            let event = tokio::select! {
                biased;
                () = &mut stopped => return None,
                event = source.next() => event,
            };
            match event {
                Ok(Event::Message(body)) => self.handle_message(body).await,
                Ok(Event::Gap(cause)) => self.handle_gap(printable(cause)).await,
                Ok(Event::Interrupted(error)) => {
                    warn!(channel = %self.channel, %error, "subscription interrupted; reconnecting");
                    self.set_connected(false);
                }
                Ok(Event::Resumed) => {
                    info!(channel = %self.channel, "subscription restored");
                    self.set_connected(true);
                }
                Err(error) => return Some(error),
            }
        }
    }

    /// Retries every kind of error, because an operator can repair a permission or a conflict while the service runs.
    async fn resubscribe(&mut self, backoff: &mut Backoff) -> Box<dyn Source> {
        let mut reminder = Reminder::new();
        loop {
            sleep(backoff.next_delay()).await;
            match within(self.options.limits().timeout, self.fanout.subscribe()).await {
                Ok(source) => {
                    info!(channel = %self.channel, "subscription restored");
                    return source;
                }
                Err(error) if reminder.is_due() => warn!(channel = %self.channel, %error, "subscription is still down"),
                Err(error) => debug!(channel = %self.channel, %error, "cannot subscribe again"),
            }
        }
    }

    async fn handle_message(&mut self, body: Bytes) {
        let (mut deferrals, mut reminder) = (0, None);
        loop {
            let message = Message::new(body.clone(), deferrals);
            let delay =
                match guarded(self.options.handler_limit(), async { self.handler.on_message(message).await }).await {
                    Ok(Outcome::Done) => return self.update(|stats| stats.handled += 1),
                    Ok(Outcome::Defer(delay)) => delay,
                    Err(error) => return self.discard(body.len(), error).await,
                };
            deferrals = deferrals.saturating_add(1);
            self.update(|stats| stats.deferred += 1);
            if reminder.get_or_insert_with(Reminder::new).is_due() || delay >= REMINDER {
                warn!(channel = %self.channel, deferrals, ?delay, "a deferred message is holding up the subscription");
            }
            if !self.pause(delay).await {
                return;
            }
        }
    }

    async fn discard(&mut self, bytes: usize, failure: Failure) {
        let error = printable(&failure);
        warn!(channel = %self.channel, bytes, %error, "handler failed; message discarded");
        #[cfg(feature = "metrics")]
        self.counters.count_discarded();
        self.update(|stats| stats.failed += 1);
        if failure.is::<Undecodable>() {
            self.handle_gap(error).await;
        }
    }

    async fn handle_gap(&mut self, cause: String) {
        warn!(channel = %self.channel, %cause, "messages may have been missed");
        #[cfg(feature = "metrics")]
        self.counters.count_gap();
        let (gap, mut reminder) = (Gap::new(cause), Reminder::new());
        loop {
            let delay =
                match guarded(self.options.handler_limit(), async { self.handler.on_gap(gap.clone()).await }).await {
                    Ok(Outcome::Done) => break,
                    Ok(Outcome::Defer(delay)) => {
                        if reminder.is_due() || delay >= REMINDER {
                            warn!(channel = %self.channel, ?delay, "a deferred gap is holding up the subscription");
                        }
                        delay
                    }
                    Err(error) => {
                        let error = printable(error);
                        warn!(channel = %self.channel, %error, "gap handler failed; messages wait until it succeeds");
                        GAP_RETRY
                    }
                };
            if !self.pause(delay).await {
                break;
            }
        }
        self.update(|stats| stats.gaps += 1);
    }

    /// Returns `false` if the subscription was stopped first.
    async fn pause(&mut self, delay: Duration) -> bool {
        self.stop.run_until_cancelled(sleep(delay.max(SHORTEST_DEFERRAL))).await.is_some()
    }

    fn set_connected(&self, connected: bool) {
        self.update(|stats| stats.connected = connected);
    }

    fn update(&self, change: impl FnOnce(&mut Stats)) {
        // Notifying is costly, and needed only while `Subscription::until` holds a second receiver. A receiver that is
        // created after this check reads the new value, because the check runs under the channel's lock.
        self.stats.send_if_modified(|stats| {
            change(stats);
            self.stats.receiver_count() > 1
        });
    }
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The error for a message that never reached the application's handler. It is followed by a gap.
#[derive(Debug)]
pub(crate) struct Undecodable(pub(crate) String);

impl fmt::Display for Undecodable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Undecodable {}

/// Runs one handler call, and turns a panic or a timeout into an error.
async fn guarded(limit: Duration, call: impl Future<Output = HandlerResult>) -> HandlerResult {
    let mut call = pin!(AssertUnwindSafe(call).catch_unwind());
    // Most calls never wait, and need no timer.
    let result = match call.as_mut().now_or_never() {
        Some(result) => Ok(result),
        None => timeout(limit, call).await,
    };
    match result {
        Ok(Ok(result)) => result,
        Ok(Err(panic)) => {
            let text = panic.downcast_ref::<&str>().copied().or(panic.downcast_ref::<String>().map(String::as_str));
            Err(format!("panicked: {}", text.unwrap_or("no message")).into())
        }
        Err(_) => Err(format!("timed out after {limit:?}; see Options::handler_timeout").into()),
    }
}

async fn close(source: Box<dyn Source>, channel: Arc<str>, limit: Duration) {
    if let Err(error) = within(limit, source.close()).await {
        debug!(%channel, %error, "cannot remove the subscription; the broker will expire it");
    }
}

/// Limits a repeated warning to one per [`REMINDER`].
struct Reminder(Instant);

impl Reminder {
    fn new() -> Self {
        Self(Instant::now())
    }

    fn is_due(&mut self) -> bool {
        let due = self.0.elapsed() >= REMINDER;
        if due {
            self.0 = Instant::now();
        }
        due
    }
}
