//! Detects the losses that RabbitMQ does not report: messages that a policy drops, and a deleted exchange.
//!
//! A subscriber's queue dead-letters to the exchange `NAME-fanout-dropped`, which routes to a second queue of the same
//! subscriber. Any message in that queue is the notice of a loss.
//!
//! The auto-delete exchange `NAME-fanout-marker` is bound to the channel's exchange, and so is deleted with it. Unlike a
//! repeated bind, looking for the marker writes nothing to the cluster's metadata. The subscriber that restores the marker
//! sends a notice to all others, which may not have seen it missing.

use futures_util::StreamExt;
use lapin::options::{
    BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, ExchangeBindOptions, ExchangeDeclareOptions,
    QueueBindOptions, QueueDeclareOptions,
};
use lapin::protocol::AMQPSoftError;
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::{BasicProperties, Channel, Connection, Consumer, ExchangeKind};

use super::{convert, soft_error};
use crate::Error;

/// The routing key of a notice for every subscriber. A dropped message has the name of one notice queue instead.
const ALL: &str = "all";
const DELETED: &str = "the RabbitMQ exchange was deleted";

pub(super) struct Losses {
    channel: Channel,
    notices: Consumer,
    dropped: ShortString,
    marker: ShortString,
}

impl Losses {
    /// Call this before the subscriber's queue is bound. Returns `None` if RabbitMQ refuses the exchanges or the queue.
    pub(super) async fn watch(connection: &Connection, exchange: &ShortString) -> Result<Option<Self>, Error> {
        use AMQPSoftError::{ACCESSREFUSED, PRECONDITIONFAILED};
        match Self::declare(connection, exchange).await {
            Ok(losses) => Ok(Some(losses)),
            Err(error) if matches!(soft_error(&error), Some(ACCESSREFUSED | PRECONDITIONFAILED)) => {
                tracing::warn!(
                    %error,
                    "messages that a RabbitMQ policy drops will be missed without a gap; grant the configure, write and \
                     read permissions on the exchanges {exchange}-dropped and {exchange}-marker"
                );
                Ok(None)
            }
            Err(error) => Err(convert(error)),
        }
    }

    /// Returns the arguments that make a queue report its drops. They take precedence over a policy.
    pub(super) fn queue_arguments(&self) -> FieldTable {
        dead_letter_to(&self.dropped, self.notices.queue().as_str())
    }

    /// Waits for a loss, and returns its cause. Cancel safe.
    pub(super) async fn next(&mut self) -> Error {
        match self.notices.next().await {
            Some(Ok(notice)) if notice.routing_key.as_str() == ALL => Error::unavailable(DELETED),
            Some(Ok(_)) => Error::unavailable(
                "RabbitMQ dropped messages from the subscriber's queue; see Options::backlog, and the policies with \
                 max-length, max-length-bytes or message-ttl",
            ),
            Some(Err(error)) => convert(error).context("RabbitMQ"),
            None => Error::unavailable("RabbitMQ cancelled the consumer"),
        }
    }

    /// Fails if one of the channel's exchanges was deleted.
    pub(super) async fn check(&self) -> Result<(), Error> {
        for exchange in [&self.marker, &self.dropped] {
            if !exists(&self.channel, exchange).await.map_err(convert)? {
                return Err(Error::unavailable(DELETED));
            }
        }
        Ok(())
    }

    async fn declare(connection: &Connection, exchange: &ShortString) -> lapin::Result<Self> {
        let dropped = ShortString::from(format!("{exchange}-dropped"));
        let marker = ShortString::from(format!("{exchange}-marker"));
        let (channel, none) = (connection.create_channel().await?, FieldTable::default);
        let durable = ExchangeDeclareOptions { durable: true, ..Default::default() };
        channel.exchange_declare(dropped.clone(), ExchangeKind::Direct, durable, none()).await?;

        // Surplus notices go to an unused key. That keeps them from a policy's dead-letter exchange, and makes RabbitMQ
        // check the write permission here.
        let mut arguments = dead_letter_to(&dropped, "");
        arguments.insert("x-max-length".into(), AMQPValue::LongLongInt(1));
        let options = QueueDeclareOptions { exclusive: true, auto_delete: true, ..Default::default() };
        let queue = channel.queue_declare(ShortString::default(), options, arguments).await?.name().clone();
        // The first notice is delivered at once, so no policy can drop it.
        channel.basic_qos(1, BasicQosOptions::default()).await?;
        let options = BasicConsumeOptions::default();
        let notices = channel.basic_consume(queue.clone(), ShortString::default(), options, none()).await?;

        if !exists(&connection.create_channel().await?, &marker).await? {
            let (options, properties) = (BasicPublishOptions::default(), BasicProperties::default());
            channel.basic_publish(dropped.clone(), ALL.into(), options, &[], properties).await?;
        }
        let options = ExchangeDeclareOptions { auto_delete: true, ..durable };
        channel.exchange_declare(marker.clone(), ExchangeKind::Direct, options, none()).await?;
        let options = ExchangeBindOptions::default();
        channel.exchange_bind(exchange.clone(), marker.clone(), ShortString::default(), options, none()).await?;
        for key in [queue.clone(), ALL.into()] {
            channel.queue_bind(queue.clone(), dropped.clone(), key, QueueBindOptions::default(), none()).await?;
        }
        Ok(Self { channel, notices, dropped, marker })
    }
}

fn dead_letter_to(exchange: &ShortString, routing_key: &str) -> FieldTable {
    let mut arguments = FieldTable::default();
    arguments.insert("x-dead-letter-exchange".into(), AMQPValue::LongString(exchange.as_str().into()));
    arguments.insert("x-dead-letter-routing-key".into(), AMQPValue::LongString(routing_key.into()));
    arguments
}

/// RabbitMQ closes `channel` if the exchange is missing.
async fn exists(channel: &Channel, exchange: &ShortString) -> lapin::Result<bool> {
    let passive = ExchangeDeclareOptions { passive: true, ..Default::default() };
    match channel.exchange_declare(exchange.clone(), ExchangeKind::Direct, passive, FieldTable::default()).await {
        Err(error) if matches!(soft_error(&error), Some(AMQPSoftError::NOTFOUND)) => Ok(false),
        result => result.map(|()| true),
    }
}
