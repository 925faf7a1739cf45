//! The capability trait that a backend implements, and the backends that can be created without a URL.
//!
//! A backend only moves bytes. This crate adds the name and size checks, timeouts, retries, the delivery loop and
//! reconnection. To add one, implement [`Broadcast`], [`Fanout`] and [`Source`] with [`macro@async_trait`], and pass it to
//! [`Broker::new`](crate::Broker::new). Return [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) for failures that
//! may pass: the call is then repeated, and must reconnect if needed. Any call can be cancelled by a timeout.

#[cfg(feature = "fleet")]
mod fleet;
#[cfg(feature = "kafka")]
mod kafka;
mod memory;
#[cfg(feature = "nats")]
mod nats;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;
#[cfg(any(feature = "kafka", feature = "rabbitmq"))]
mod slot;
#[cfg(any(feature = "fleet", feature = "kafka", feature = "nats", feature = "rabbitmq"))]
mod tls;

use std::sync::Arc;
use std::time::Duration;

pub use async_trait::async_trait;
use bytes::Bytes;

#[cfg(feature = "fleet")]
pub use self::fleet::Fleet;
pub use self::memory::Memory;
use crate::Error;
use crate::url::Url;

/// The capability to broadcast: to give each subscriber its own ephemeral subscription, which the broker removes by itself
/// when the subscriber dies.
///
/// Do not implement this for a broker without such subscriptions. On Amazon SQS, for example, each subscriber would need a
/// queue, and a killed process would leave that queue behind.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not support broadcast",
    label = "this backend does not implement `Broadcast`",
    note = "broadcast needs ephemeral subscriptions, which the broker removes when a subscriber dies; Amazon SQS has none",
    note = "use a Flota fleet, NATS, RabbitMQ or Kafka through `flota_broadcast::connect`, or `backend::Memory` in tests"
)]
#[async_trait]
pub trait Broadcast: Send + Sync + 'static {
    /// Creates the channel's resources on the broker if they are missing. `name` is already validated.
    async fn declare(&self, name: &str, limits: Limits) -> Result<Arc<dyn Fanout>, Error>;
}

/// A declared channel of a backend.
#[async_trait]
pub trait Fanout: Send + Sync + 'static {
    /// Sends one message, and returns once the broker has confirmed it.
    async fn publish(&self, body: Bytes) -> Result<(), Error>;

    /// Creates a subscription that receives only new messages, and returns once it is live. Called again after an outage.
    async fn subscribe(&self) -> Result<Box<dyn Source>, Error>;
}

/// One live subscription of a backend.
#[async_trait]
pub trait Source: Send + 'static {
    /// Waits for the next event. An error ends this source: the delivery loop subscribes again and reports a gap.
    ///
    /// This is not called while the handler is busy, and the source must buffer a bounded amount meanwhile. After a
    /// cancelled call, only `close` is called.
    async fn next(&mut self) -> Result<Event, Error>;

    /// Removes the subscription from the broker.
    async fn close(self: Box<Self>) -> Result<(), Error>;
}

/// An event from a [`Source`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    /// The body of the next message.
    Message(Bytes),
    /// Messages may have been missed, for the given cause. The source continues.
    Gap(String),
    /// The connection is down, or the broker holds messages back. The source keeps its position and recovers by itself.
    Interrupted(Error),
    /// The connection is back after [`Interrupted`](Self::Interrupted).
    Resumed,
}

/// The [`Options`](crate::Options) that concern a backend.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// How long the broker may take to answer.
    pub timeout: Duration,
    /// How many messages the broker keeps for a slow subscriber.
    pub backlog: u32,
}

/// Connects to the backend that the URL's scheme selects.
#[allow(unreachable_patterns, unused_variables, reason = "depends on the enabled features")]
pub(crate) async fn open(url: Url, timeout: Duration) -> Result<Arc<dyn Broadcast>, Error> {
    let disabled = |feature: &str| {
        Error::invalid_url(format_args!("{}:// needs the cargo feature {feature:?} of flota-broadcast", url.scheme()))
    };
    Ok(match url.scheme() {
        "memory" => Arc::new(Memory::open(&url)?),
        #[cfg(feature = "fleet")]
        "redis" | "rediss" | "valkey" | "valkeys" | "flota" => Arc::new(Fleet::open(url, timeout).await?),
        #[cfg(feature = "nats")]
        "nats" | "tls" => Arc::new(nats::Nats::open(url, timeout).await.map_err(suggest_scheme)?),
        #[cfg(feature = "rabbitmq")]
        "amqp" | "amqps" => Arc::new(rabbitmq::RabbitMq::open(url, timeout).await.map_err(suggest_scheme)?),
        #[cfg(feature = "kafka")]
        "kafka" | "kafkas" => Arc::new(kafka::Kafka::open(url, timeout).await.map_err(suggest_scheme)?),
        "redis" | "rediss" | "valkey" | "valkeys" | "flota" => return Err(disabled("fleet")),
        "nats" | "tls" => return Err(disabled("nats")),
        "amqp" | "amqps" => return Err(disabled("rabbitmq")),
        "kafka" | "kafkas" => return Err(disabled("kafka")),
        "sqs" => {
            return Err(Error::invalid_url("Amazon SQS cannot broadcast, because it has no ephemeral subscriptions"));
        }
        other => {
            let known = "redis, rediss, valkey, valkeys, flota, nats, tls, amqp, amqps, kafka, kafkas or memory";
            return Err(Error::invalid_url(format_args!("unknown scheme {other:?}; use {known}")));
        }
    })
}

/// Adds a hint to a failed handshake. The clients' errors are cryptic when the server speaks another protocol.
#[cfg(any(feature = "kafka", feature = "nats", feature = "rabbitmq"))]
fn suggest_scheme(error: Error) -> Error {
    let text = error.to_string();
    let is_unreachable =
        ["refused", "lookup", "resolve", "unreachable", "No route"].iter().any(|cause| text.contains(cause));
    if error.kind() != crate::ErrorKind::Unavailable || is_unreachable {
        return error;
    }
    Error::unavailable(format_args!("{text}; check that the URL's scheme matches this port's protocol and use of TLS"))
}
