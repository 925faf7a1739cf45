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
/// # URLs
///
/// List several servers with commas; they share the scheme and the credentials. Percent-encode `/` and `%` in a
/// password. An unknown parameter is an error, and errors never quote the password.
///
/// - Fleet: `redis://` or `valkey://`, and `rediss://` or `valkeys://` for TLS. The default port is 6379. These take
///   `USER:PASSWORD@` and `/DATABASE`, and read no variable. For different passwords, list complete URLs. `flota://`
///   reads the `FLOTA_*` variables instead, for discovery, namespaces and password files.
/// - NATS: `nats://` or `tls://`, with the default port 4222. These take `USER:PASSWORD@`, `TOKEN@` or `creds=FILE`,
///   and `replicas=N` (default 1).
/// - RabbitMQ: `amqp://` (port 5672) or `amqps://` (port 5671). These take `USER:PASSWORD@` (default `guest`), `/VHOST`
///   (default `/`), `heartbeat=SECONDS` (default 5) and `auth_mechanism=external`.
/// - Kafka: `kafka://` or `kafkas://`, with the default port 9092. These take `USER:PASSWORD@`, with `sasl=plain` (the
///   default), `scram-sha-256` or `scram-sha-512`.
/// - In memory: `memory://NAME`. Equal names share one broker within the process.
///
/// Each TLS scheme takes three PEM files, and reads them again for each new connection; Kafka does so after a rejected
/// certificate or an outage. `tls_ca` replaces the system's root certificates; on RabbitMQ it adds to them. `tls_cert`
/// and `tls_key` are for mutual TLS. Kafka uses OpenSSL, which needs the root certificate in `tls_ca`, not only an
/// intermediate one. The other backends use rustls; to use a provider other than ring, install it before you connect.
///
/// With a list of Flota brokers, this fails if none is reachable, or if any of them rejects the password or fails TLS.
/// With discovery, it listens for 1.2 s more to find every broker.
///
/// # Logging
///
/// Failed handlers, outages and gaps are `tracing` warnings. The warning about a lasting outage is repeated every 10 s,
/// except on a fleet, which has its own diagnostics. The other clients log each connection attempt; silence them with
/// the filter `async_nats=off,lapin=off,librdkafka=off`.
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
    /// RabbitMQ reserves the prefix `amq.`. On NATS and Kafka, `a.b` and `a_b` cannot both exist. The channel `a.b`
    /// stays on the broker as:
    ///
    /// - Fleet: the stream `stream:broadcast:a.b`.
    /// - NATS: the stream `a_b` with the subject `a.b`, created with Interest retention, file storage and the
    ///   [backlog](Options::backlog) as its message limit. An existing stream is never changed. It must have Interest
    ///   or Limits retention, and the channel as its only subject. A WorkQueue stream fails with
    ///   [`ErrorKind::Conflict`].
    /// - RabbitMQ: the durable fanout exchange `a.b-fanout`. Subscribers add `a.b-fanout-dropped` and
    ///   `a.b-fanout-marker`, with which they detect dropped messages and a deleted exchange.
    /// - Kafka: the topic `a.b`, created with one partition and the cluster's default replication and retention.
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
    /// It reconnects without limit, with a backoff from 50 ms to 2 s. The backends differ as follows:
    ///
    /// - Fleet: a subscriber buffers 1,024 messages, keeps no state on the brokers and catches up after a lost
    ///   connection. It gets a gap when a broker has trimmed or lost messages, is unreachable for longer than the
    ///   timeout, or leaves without a drain. A broker that joins late can deliver messages from up to a second before
    ///   this call.
    /// - NATS: a subscriber has an ephemeral, deliver-new pull consumer without acknowledgements, which the server
    ///   deletes 30 s after a `kill -9`. It buffers up to four pulls of 1,024 messages or 4 MiB. A lost connection or a
    ///   jump in the stream's sequence numbers is a gap.
    /// - RabbitMQ: a subscriber has its own connection and thread, and buffers 512 messages. It has two exclusive
    ///   auto-delete queues, for messages and for notices of dropped ones. A lost connection is a gap. If the queue is
    ///   longer than the [backlog](Options::backlog), or a policy drops a message from it, the subscriber starts with a
    ///   new queue and reports a gap. RabbitMQ drops the oldest messages of a queue that is about 10% over the backlog.
    /// - Kafka: a subscriber reads committed records from the end of every partition, and buffers about 2 MiB. It has
    ///   its own client, with a thread per broker, and never joins a group or commits an offset. Losing all brokers is a
    ///   gap, and so is a partition without a reachable leader for the [timeout](Options::timeout). So are new
    ///   partitions and a replaced topic, for which it checks every 5 s. If a quota holds a subscriber up for the
    ///   timeout, [`connected`](crate::Stats::connected) is `false`; 30 s more are a gap.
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
