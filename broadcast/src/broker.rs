//! Connecting, declaring channels and publishing.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::backend::{self, Broadcast, Fanout};
use crate::retry::retry;
use crate::url::Url;
use crate::{Error, ErrorKind, Handler, Options, Subscription, delivery};

/// Connects to the broker at `url`, with the default [`Options`]. The [crate documentation](crate) lists the schemes.
///
/// # Errors
///
/// If the URL is invalid, or the broker is unreachable or rejects the connection. The first connection is not retried, so
/// that a wrong setting fails at startup. Later outages are handled by reconnecting.
pub async fn connect(url: &str) -> Result<Broker, Error> {
    connect_with(url, Options::default()).await
}

/// Like [`connect`], with other limits and timeouts.
///
/// # Errors
///
/// As for [`connect`].
pub async fn connect_with(url: &str, options: Options) -> Result<Broker, Error> {
    let backend = backend::open(Url::parse(url)?, options.limits().timeout).await?;
    Ok(Broker { backend, options })
}

/// A connection to a backend. Cheap to clone. Its channels and subscriptions keep working after it is dropped.
#[derive(Clone)]
pub struct Broker {
    backend: Arc<dyn Broadcast>,
    options: Options,
}

impl Broker {
    /// Uses a backend that was not opened from a URL, such as a [`Memory`](backend::Memory) or your own.
    pub fn new(backend: impl Broadcast, options: Options) -> Self {
        Self { backend: Arc::new(backend), options }
    }

    /// Returns a channel, and creates its stream, exchange or topic if that is missing. Keep the handle: declaring takes
    /// several round trips.
    ///
    /// A name has 1 to 100 ASCII letters, digits, `-`, `_` and `.`. Each dot must stand between two other characters.
    ///
    /// # Errors
    ///
    /// If the name is invalid, the broker has a conflicting stream or exchange, it refuses the declaration, or it is
    /// unavailable for the whole [timeout](Options::timeout).
    pub async fn channel(&self, name: &str) -> Result<Channel, Error> {
        check_name(name)?;
        let limits = self.options.limits();
        let fanout = retry(limits.timeout, || self.backend.declare(name, limits)).await;
        let fanout = fanout.map_err(|error| error.context(format_args!("cannot declare channel {name:?}")))?;
        Ok(Channel { name: name.into(), fanout, options: self.options.clone() })
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Broker").field("options", &self.options).finish_non_exhaustive()
    }
}

/// Allows only the characters that every backend accepts, so that a test in memory finds a bad name.
fn check_name(name: &str) -> Result<(), Error> {
    let is_word =
        |word: &str| !word.is_empty() && word.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    if name.len() <= 100 && name.split('.').all(is_word) {
        return Ok(());
    }
    let rule = "use 1 to 100 ASCII letters, digits, '-' and '_', with single dots between them";
    Err(Error::new(ErrorKind::InvalidName, format_args!("invalid channel name {name:?}: {rule}")))
}

/// A named channel: every subscriber receives every message. Created by [`Broker::channel`], and cheap to clone.
///
/// Subscribers never share messages, so there are no groups:
///
/// ```compile_fail,E0599
/// # fn example(channel: flota_broadcast::Channel) {
/// channel.group("billing");
/// # }
/// ```
#[derive(Clone)]
pub struct Channel {
    name: Arc<str>,
    fanout: Arc<dyn Fanout>,
    options: Options,
}

impl Channel {
    /// Returns the channel's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Publishes a message to the current subscribers, and waits until the broker confirms it. Having no subscriber is not
    /// an error. For a borrowed `&str`, use [`publish_text`](Self::publish_text).
    ///
    /// Messages that a handle and its clones publish one after another arrive in that order, except across an outage
    /// or a change of the fleet's brokers. For throughput, run many calls concurrently.
    ///
    /// A message whose confirmation is lost is sent again, and can arrive twice.
    ///
    /// # Errors
    ///
    /// If the message is too large, the broker refuses it, or the broker is unavailable for the whole
    /// [timeout](Options::timeout). Subscribers are not told about a failed publish.
    pub async fn publish(&self, body: impl Into<Bytes>) -> Result<(), Error> {
        let (body, limit): (Bytes, _) = (body.into(), self.options.message_limit());
        let result = if body.len() > limit {
            let problem = format!("the limit is {limit} bytes; see Options::max_message_bytes");
            Err(Error::new(ErrorKind::TooLarge, problem))
        } else {
            retry(self.options.limits().timeout, || self.fanout.publish(body.clone())).await
        };
        result.map_err(|error| error.context(format_args!("cannot publish {} bytes to {:?}", body.len(), self.name)))
    }

    /// Publishes a copy of `text`.
    ///
    /// # Errors
    ///
    /// As for [`publish`](Self::publish).
    pub async fn publish_text(&self, text: &str) -> Result<(), Error> {
        self.publish(Bytes::copy_from_slice(text.as_bytes())).await
    }

    /// Starts a subscription, and returns once it is live.
    ///
    /// `handler` receives every message published from then on, one at a time, and none published before this call. After
    /// an outage the subscription reconnects by itself, and tells the handler if it may have missed messages.
    ///
    /// # Errors
    ///
    /// If the broker refuses the subscription, or is unavailable for the whole [timeout](Options::timeout).
    pub async fn subscribe(&self, handler: impl Handler) -> Result<Subscription, Error> {
        let source = retry(self.options.limits().timeout, || self.fanout.subscribe()).await;
        let source = source.map_err(|error| error.context(format_args!("cannot subscribe to {:?}", self.name)))?;
        Ok(delivery::spawn(Arc::clone(&self.name), Arc::clone(&self.fanout), source, handler, self.options.clone()))
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Channel").field("name", &self.name).finish_non_exhaustive()
    }
}
