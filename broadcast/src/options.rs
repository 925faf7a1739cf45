//! Limits and timeouts.

use std::time::Duration;

use crate::backend::Limits;

/// Limits and timeouts for every channel of a [`Broker`](crate::Broker). Addresses, credentials and TLS are set in the URL.
#[derive(Clone, Debug)]
pub struct Options {
    timeout: Duration,
    handler_timeout: Duration,
    max_message_bytes: usize,
    backlog: u32,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(10),
            handler_timeout: Duration::from_secs(30),
            max_message_bytes: 1_000_000,
            backlog: 100_000,
        }
    }
}

impl Options {
    /// Returns the defaults.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets how long connecting, declaring a channel, publishing and subscribing may take, retries included. Default: 10 s.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets how long one call of a handler may take. A slower call is cancelled and counts as failed. Default: 30 s.
    #[must_use]
    pub fn handler_timeout(mut self, timeout: Duration) -> Self {
        self.handler_timeout = timeout;
        self
    }

    /// Sets the largest body that `publish` accepts. Default: 1,000,000 bytes, which fits the default limit of every broker.
    ///
    /// A larger body fails with [`ErrorKind::TooLarge`](crate::ErrorKind::TooLarge), and so does one over the broker's
    /// own limit.
    #[must_use]
    pub fn max_message_bytes(mut self, bytes: usize) -> Self {
        self.max_message_bytes = bytes;
        self
    }

    /// Sets how many messages the broker keeps for a slow subscriber, at least 100. Default: 100,000.
    ///
    /// A subscriber that falls further behind misses messages and gets a [`Gap`](crate::Gap). Use the same value in every
    /// service. An existing NATS stream keeps its own limit, and Kafka uses the topic's retention.
    #[must_use]
    pub fn backlog(mut self, messages: u32) -> Self {
        self.backlog = messages.max(100);
        self
    }

    pub(crate) fn limits(&self) -> Limits {
        Limits { timeout: self.timeout, backlog: self.backlog }
    }

    pub(crate) fn handler_limit(&self) -> Duration {
        self.handler_timeout
    }

    pub(crate) fn message_limit(&self) -> usize {
        self.max_message_bytes
    }
}
