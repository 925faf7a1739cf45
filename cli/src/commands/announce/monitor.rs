//! Follows the announced server in the background: returns it to service after an earlier drain, and counts its messages.
//!
//! A server that has stopped cannot be asked how many messages it holds, so the last count is reported instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use flota_tokio::Endpoint;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::contents::Contents;
use super::log;
use super::server::{Server, is_denied};

/// The shortest time between two counts.
const COUNT_INTERVAL: Duration = Duration::from_secs(2);
/// A count scans all keys. The pause after it is this many times as long, which limits the load on the server.
const PAUSE_FACTOR: u32 = 200;
/// Limits the pause for a small server, whose count was slow only because the host was busy. The roster has that count.
const PAUSE_PER_KEY: Duration = Duration::from_millis(2);
/// The longest time between two counts, in case one was slow because the server was stalled.
const COUNT_INTERVAL_MAX: Duration = Duration::from_secs(600);
const RETRY: Duration = Duration::from_secs(1);

pub(super) struct Monitor {
    counter: Arc<Counter>,
    counting: AbortHandle,
    resuming: AbortHandle,
}

impl Monitor {
    /// `name` is the announced address.
    pub(super) fn start(server: Arc<Server>, name: Endpoint, json: bool) -> Self {
        let resuming = tokio::spawn(return_to_service(server.clone(), name.clone(), json)).abort_handle();
        let counter =
            Arc::new(Counter { server, name, last: watch::Sender::new(Count::None), is_draining: false.into() });
        Self { counting: tokio::spawn(counter.clone().run()).abort_handle(), counter, resuming }
    }

    /// Looks for the marks of an earlier drain again.
    pub(super) fn return_to_service(&mut self, json: bool) {
        self.resuming.abort();
        let Counter { server, name, .. } = &*self.counter;
        self.resuming = tokio::spawn(return_to_service(server.clone(), name.clone(), json)).abort_handle();
    }

    /// Gives up returning the broker to service, and counts less often, because a new drain is about to start.
    pub(super) fn yield_to_drain(&self) {
        self.counter.is_draining.store(true, Ordering::Relaxed);
        self.resuming.abort();
    }

    /// Takes the final count.
    pub(super) async fn count_now(&self) -> Result<Contents, String> {
        self.counting.abort();
        // The connection may not be open yet, if the announcer or the server has just started.
        if timeout(RETRY, self.counter.server.until_ready(true)).await.is_err() {
            return Err(self.counter.server.why_unavailable());
        }
        self.counter.server.count().await.map_err(|failure| failure.in_one_line())
    }

    /// Logs the last count in place of one that failed with `error`.
    pub(super) fn report_last_count(&self, error: &str) {
        if matches!(*self.counter.last.borrow(), Count::None) {
            tracing::warn!("cannot count the messages on {}: {error}", self.counter.name);
        }
        self.counter.report(error);
    }
}

enum Count {
    None,
    Taken(Contents),
    /// The last count has been logged, and the server has not been counted since.
    Reported,
}

struct Counter {
    server: Arc<Server>,
    name: Endpoint,
    last: watch::Sender<Count>,
    is_draining: AtomicBool,
}

impl Counter {
    async fn run(self: Arc<Self>) {
        while self.server.until_primary().await.is_ok() {
            let begun = Instant::now();
            match self.server.count().await {
                Ok(contents) => {
                    super::metrics::set_messages(contents.messages());
                    self.last.send_replace(Count::Taken(contents.clone()));
                    tracing::debug!("counted {contents}");
                }
                Err(failure) => tracing::debug!("cannot count messages: {}", failure.in_one_line()),
            }
            let by_time = begun.elapsed() * PAUSE_FACTOR;
            let by_size = self.server.keys().await.map_or(by_time, |keys| PAUSE_PER_KEY * keys);
            let pause = by_time.min(by_size).clamp(COUNT_INTERVAL, COUNT_INTERVAL_MAX);
            if timeout(pause, self.server.until_ready(false)).await.is_ok() {
                // A connection that is merely reset, or closed for being idle, is back by then.
                if timeout(RETRY, self.server.until_ready(true)).await.is_err() {
                    self.report(&self.server.why_unavailable());
                }
            } else if self.is_draining.load(Ordering::Relaxed) {
                sleep(by_size.saturating_sub(pause)).await;
            }
        }
    }

    fn report(&self, why: &str) {
        if let Count::Taken(contents) = self.last.send_replace(Count::Reported) {
            let (name, age) = (&self.name, contents.counted_at().elapsed().as_secs());
            if contents.is_empty() {
                tracing::info!("{name} held no messages when last counted, {age} s ago; {why}");
            } else if self.server.is_replica() {
                tracing::warn!(
                    code = "demoted",
                    "{name} has become a replica, and held {contents} when last counted, {age} s ago; it keeps only the \
                     messages that its new primary has"
                );
            } else {
                tracing::warn!(
                    code = "messages_stranded",
                    "{name} held {contents} when last counted, {age} s ago; {why}"
                );
            }
        }
    }
}

/// Ends the drain of an earlier shutdown, which the server has restored with its data.
async fn return_to_service(server: Arc<Server>, name: Endpoint, json: bool) {
    let mut is_reported = false;
    while server.until_ready(true).await.is_ok() {
        match server.return_to_service().await {
            Ok(true) => {
                return log(
                    &format!("ended the drain that the last shutdown started: {name} is back in service"),
                    json,
                );
            }
            Ok(false) => return,
            // An announcer that may not run scripts cannot have drained the broker either.
            Err(error) if is_denied(&error) => return,
            Err(error) if !std::mem::replace(&mut is_reported, true) => {
                tracing::warn!("cannot check whether {name} is still marked as draining: {error}; retrying");
            }
            Err(_) => {}
        }
        sleep(RETRY).await;
    }
}
