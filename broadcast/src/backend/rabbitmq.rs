//! RabbitMQ: a fanout exchange per channel, and an exclusive queue per subscriber.

mod losses;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use futures_util::{FutureExt, StreamExt};
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions,
    ExchangeDeclareOptions, QueueBindOptions, QueueDeclareOptions,
};
use lapin::protocol::{AMQPErrorKind, AMQPHardError, AMQPSoftError};
use lapin::tcp::{OwnedIdentity, OwnedTLSConfig};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::uri::{AMQPScheme, AMQPUri};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties, Consumer, ExchangeKind};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tokio_util::task::AbortOnDropHandle;

use self::losses::Losses;
use super::slot::Slot;
use super::tls::{self, TlsFiles};
use super::{Broadcast, Event, Fanout, Limits, Source, async_trait};
use crate::retry::within;
use crate::url::Url;
use crate::{Error, ErrorKind};

/// The default heartbeat interval. Each side closes the connection after two silent intervals.
const HEARTBEAT_SECONDS: u16 = 5;
/// The unacknowledged messages that a subscriber buffers. Without acknowledgements, the server would send without limit.
const PREFETCH: u16 = 512;
/// The number of messages that one acknowledgement covers.
const ACK_BATCH: u32 = PREFETCH as u32 / 4;
/// The time between checks of a subscriber's queue and exchange.
const CHECK: Duration = Duration::from_secs(5);
/// The checks without a message after which a subscriber binds again, in case an operator has removed its binding. Each bind
/// is a write to the cluster's metadata.
const IDLE_CHECKS: u32 = 60;

const BLOCKED: &str = "RabbitMQ blocks publishers because of a memory or disk alarm";

#[derive(Clone)]
pub(super) struct RabbitMq(Arc<Cluster>);

struct Cluster {
    nodes: Vec<AMQPUri>,
    tls: Option<TlsFiles>,
    timeout: Duration,
    /// Shared by all publishers.
    connection: Slot<SharedConnection>,
}

struct SharedConnection {
    amqp: Connection,
    _alarms: AbortOnDropHandle<()>,
}

impl RabbitMq {
    pub(super) async fn open(mut url: Url, timeout: Duration) -> Result<Self, Error> {
        let tls = TlsFiles::take(&mut url, &["amqps"])?;
        let nodes = parse_nodes(url, if tls.is_some() { AMQPScheme::AMQPS } else { AMQPScheme::AMQP })?;
        let cluster = Cluster { nodes, tls, timeout, connection: Slot::new() };
        cluster.shared_connection().await?;
        Ok(Self(Arc::new(cluster)))
    }
}

/// Builds the URIs from their parts, because lapin's parser replaces an IPv6 host with `localhost`.
fn parse_nodes(mut url: Url, scheme: AMQPScheme) -> Result<Vec<AMQPUri>, Error> {
    let servers = url.servers(scheme.default_port())?;
    let mut uri = AMQPUri { scheme, ..AMQPUri::default() };
    let heartbeat = url.take("heartbeat")?.map_or(Ok(HEARTBEAT_SECONDS), |seconds| seconds.parse());
    uri.query.heartbeat = Some(heartbeat.map_err(|_| Error::invalid_url("heartbeat must be a number of seconds"))?);
    uri.query.auth_mechanism =
        url.take("auth_mechanism")?.map(|name| name.parse()).transpose().map_err(Error::invalid_url)?;
    url.reject_others("auth_mechanism, heartbeat, tls_ca, tls_cert and tls_key")?;
    if let Some(user) = servers.user {
        (uri.authority.userinfo.username, uri.authority.userinfo.password) =
            (user, servers.password.unwrap_or_default());
    }
    if servers.path.len() > 255 {
        return Err(Error::invalid_url("the virtual host is longer than 255 bytes"));
    } else if !servers.path.is_empty() {
        uri.vhost = servers.path;
    }
    let node = |(host, port): (String, u16)| {
        let mut uri = uri.clone();
        (uri.authority.host, uri.authority.port) = (host.trim_matches(['[', ']']).into(), port);
        uri
    };
    Ok(servers.hosts.into_iter().map(node).collect())
}

impl Cluster {
    async fn shared_connection(&self) -> Result<Arc<SharedConnection>, Error> {
        let open = || async {
            let amqp = self.connect().await?;
            // The publish that triggers the block only times out, so the cause is logged.
            let alarms = amqp.events_listener().for_each(|event| async {
                if let lapin::Event::ConnectionBlocked(reason) = event {
                    tracing::warn!(?reason, "{BLOCKED}");
                }
            });
            Ok(SharedConnection { amqp, _alarms: AbortOnDropHandle::new(tokio::spawn(alarms)) })
        };
        self.connection.get(|connection| connection.amqp.status().connected(), || open().boxed()).await
    }

    /// Tries each node once, starting at a random one.
    async fn connect(&self) -> Result<Connection, Error> {
        let share = self.timeout / u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
        let (mut kind, mut failures) = (ErrorKind::Unavailable, Vec::new());
        for uri in self.nodes.iter().cycle().skip(fastrand::usize(..self.nodes.len())).take(self.nodes.len()) {
            let properties = ConnectionProperties::default().with_connection_name("flota-broadcast".into());
            let builder = lapin::DefaultConnectionBuilder::new().map_err(convert)?.with_uri(uri.clone());
            let builder = builder.with_properties(properties).with_tls_config(self.tls_config()?);
            match within(share, async { builder.connect().await.map_err(convert) }).await {
                Ok(connection) => return Ok(connection),
                Err(error) => {
                    if error.kind() == ErrorKind::Refused {
                        kind = ErrorKind::Refused;
                    }
                    failures.push(format!("{}:{}: {error}", uri.authority.host, uri.authority.port));
                }
            }
        }
        Err(Error::new(kind, format_args!("cannot connect to RabbitMQ at {}", failures.join("; "))))
    }

    fn tls_config(&self) -> Result<OwnedTLSConfig, Error> {
        let read =
            |parameter, file: &Path| std::fs::read(file).map_err(|error| tls::unreadable(parameter, file, error));
        let mut config = OwnedTLSConfig::default();
        let Some(files) = &self.tls else { return Ok(config) };
        if let Some(ca) = &files.ca {
            config.cert_chain = Some(String::from_utf8_lossy(&read("tls_ca", ca)?).into());
        }
        if let Some((cert, key)) = &files.identity {
            config.identity = Some(OwnedIdentity::PKCS8 { pem: read("tls_cert", cert)?, key: read("tls_key", key)? });
        }
        Ok(config)
    }
}

#[async_trait]
impl Broadcast for RabbitMq {
    async fn declare(&self, name: &str, limits: Limits) -> Result<Arc<dyn Fanout>, Error> {
        let name = format!("{name}-fanout").into();
        let exchange = Exchange { cluster: Arc::clone(&self.0), name, limits, publisher: Slot::new() };
        exchange.publisher().await?;
        Ok(Arc::new(exchange))
    }
}

struct Exchange {
    cluster: Arc<Cluster>,
    name: ShortString,
    limits: Limits,
    publisher: Slot<Publisher>,
}

struct Publisher {
    connection: Arc<SharedConnection>,
    channel: Channel,
}

impl Exchange {
    async fn publisher(&self) -> Result<Arc<Publisher>, Error> {
        let open = || async {
            let connection = self.cluster.shared_connection().await?;
            let channel = self.declare_on(&connection.amqp).await?;
            channel.confirm_select(ConfirmSelectOptions::default()).await.map_err(convert)?;
            Ok(Publisher { connection, channel })
        };
        self.publisher.get(|publisher| publisher.channel.status().connected(), || open().boxed()).await
    }

    /// Opens an AMQP channel and declares the exchange. Both sides do this, so that either can start first.
    async fn declare_on(&self, connection: &Connection) -> Result<Channel, Error> {
        let channel = connection.create_channel().await.map_err(convert)?;
        let options = ExchangeDeclareOptions { durable: true, ..Default::default() };
        let declared =
            channel.exchange_declare(self.name.clone(), ExchangeKind::Fanout, options, FieldTable::default());
        declared.await.map_err(|error| match soft_error(&error) {
            Some(AMQPSoftError::PRECONDITIONFAILED) => {
                let problem =
                    format!("RabbitMQ exchange {:?} exists and is not a durable fanout exchange", self.name.as_str());
                Error::new(
                    ErrorKind::Conflict,
                    format_args!("{problem}; use another channel name, or delete it ({error})"),
                )
            }
            _ => convert(error),
        })?;
        Ok(channel)
    }
}

#[async_trait]
impl Fanout for Exchange {
    async fn publish(&self, body: Bytes) -> Result<(), Error> {
        let publisher = self.publisher().await?;
        if publisher.connection.amqp.status().blocked() {
            return Err(Error::unavailable(BLOCKED));
        }
        let (options, properties) = (BasicPublishOptions::default(), BasicProperties::default());
        let sent =
            publisher.channel.basic_publish(self.name.clone(), ShortString::default(), options, &body, properties);
        match async { sent.await?.await }.await {
            Ok(confirmation) if confirmation.is_ack() => Ok(()),
            Ok(_) => Err(Error::unavailable("RabbitMQ did not accept the message")),
            // An oversized message closes the AMQP channel, and every message in flight gets its error.
            Err(error) if error.to_string().contains(&format!("message size {} is larger", body.len())) => {
                Err(Error::new(ErrorKind::TooLarge, error))
            }
            Err(error) => Err(convert(error)),
        }
    }

    async fn subscribe(&self) -> Result<Box<dyn Source>, Error> {
        // A connection of its own: the queue ends with it, and an alarm that blocks publishers does not block it.
        let connection = self.cluster.connect().await?;
        let channel = self.declare_on(&connection).await?;
        let options = QueueDeclareOptions { exclusive: true, auto_delete: true, ..Default::default() };
        let losses = Losses::watch(&connection, &self.name).await?;
        let mut arguments = losses.as_ref().map(Losses::queue_arguments).unwrap_or_default();
        // With a policy of `reject-publish`, one slow subscriber would make publishers repeat messages to all others.
        arguments.insert("x-overflow".into(), AMQPValue::LongString("drop-head".into()));
        arguments.insert("x-max-length".into(), AMQPValue::LongLongInt(queue_limit(self.limits.backlog)));
        let queue =
            channel.queue_declare(ShortString::default(), options, arguments).await.map_err(convert)?.name().clone();
        channel.basic_qos(PREFETCH, BasicQosOptions::default()).await.map_err(convert)?;
        let options = BasicConsumeOptions::default();
        let consumer = channel.basic_consume(queue.clone(), ShortString::default(), options, FieldTable::default());
        let consumer = consumer.await.map_err(convert)?;
        let mut ticks = interval_at(Instant::now() + CHECK, CHECK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (exchange, limits) = (self.name.clone(), self.limits);
        let subscriber = Subscriber {
            connection,
            channel,
            consumer,
            losses,
            exchange,
            queue,
            limits,
            ticks,
            tag: 0,
            unacknowledged: 0,
            unchecked: 0,
            idle_checks: 0,
        };
        subscriber.bind().await?;
        Ok(Box::new(subscriber))
    }
}

/// The number of messages after which a subscriber checks the length of its queue.
fn check_interval(backlog: u32) -> u32 {
    backlog / 10
}

/// The length at which the queue drops its oldest message, so that a stuck subscriber cannot fill the server.
///
/// Without [`Losses`], nothing reports those drops. Between two checks, the queue shrinks by at most the check interval and
/// the prefetch. So if it has dropped anything, the next check finds it longer than `backlog`.
fn queue_limit(backlog: u32) -> i64 {
    i64::from(backlog) + i64::from(check_interval(backlog)) + i64::from(PREFETCH) + 1
}

struct Subscriber {
    connection: Connection,
    channel: Channel,
    consumer: Consumer,
    losses: Option<Losses>,
    exchange: ShortString,
    queue: ShortString,
    limits: Limits,
    ticks: Interval,
    /// The delivery tag of the latest message.
    tag: u64,
    /// Messages received since the last acknowledgement, and since the last check.
    unacknowledged: u32,
    unchecked: u32,
    /// Checks since the latest message or bind.
    idle_checks: u32,
}

impl Subscriber {
    async fn bind(&self) -> Result<(), Error> {
        let (queue, exchange, options) = (self.queue.clone(), self.exchange.clone(), QueueBindOptions::default());
        self.channel
            .queue_bind(queue, exchange, ShortString::default(), options, FieldTable::default())
            .await
            .map_err(convert)
    }

    async fn acknowledge(&mut self) -> Result<(), Error> {
        if std::mem::take(&mut self.unacknowledged) > 0 {
            self.channel.basic_ack(self.tag, BasicAckOptions { multiple: true }).await.map_err(convert)?;
        }
        Ok(())
    }

    async fn check_length(&mut self) -> Result<(), Error> {
        self.unchecked = 0;
        let passive = QueueDeclareOptions { passive: true, ..Default::default() };
        let queue =
            self.channel.queue_declare(self.queue.clone(), passive, FieldTable::default()).await.map_err(convert)?;
        match queue.message_count() {
            behind if behind <= self.limits.backlog => Ok(()),
            behind => Err(Error::unavailable(format_args!(
                "the subscriber fell {behind} messages behind; see Options::backlog"
            ))),
        }
    }

    async fn check(&mut self) -> Result<(), Error> {
        self.check_length().await?;
        // RabbitMQ closes a channel that leaves a message unacknowledged for too long.
        self.acknowledge().await?;
        // Deleting the exchange removes the binding without notice.
        if let Some(losses) = &self.losses {
            losses.check().await?;
        }
        self.idle_checks += 1;
        if self.losses.is_none() || self.idle_checks >= IDLE_CHECKS {
            self.idle_checks = 0;
            self.bind().await?;
        }
        Ok(())
    }
}

#[async_trait]
impl Source for Subscriber {
    async fn next(&mut self) -> Result<Event, Error> {
        if self.unchecked >= check_interval(self.limits.backlog) {
            Box::pin(within(self.limits.timeout, self.check_length())).await?;
        }
        if self.unacknowledged >= ACK_BATCH {
            Box::pin(within(self.limits.timeout, self.acknowledge())).await?;
        }
        loop {
            tokio::select! {
                biased;
                Some(loss) = OptionFuture::from(self.losses.as_mut().map(Losses::next)) => return Err(loss),
                _ = self.ticks.tick() => Box::pin(within(self.limits.timeout, self.check())).await?,
                delivery = self.consumer.next() => {
                    let delivery = delivery.ok_or_else(|| Error::unavailable("RabbitMQ cancelled the consumer"))?;
                    let delivery = delivery.map_err(|error| convert(error).context("RabbitMQ"))?;
                    self.tag = delivery.delivery_tag;
                    self.unacknowledged += 1;
                    self.unchecked += 1;
                    self.idle_checks = 0;
                    return Ok(Event::Message(delivery.data.into()));
                }
            }
        }
    }

    async fn close(self: Box<Self>) -> Result<(), Error> {
        self.connection.close(lapin::protocol::constants::REPLY_SUCCESS, "unsubscribed".into()).await.map_err(convert)
    }
}

fn protocol_error(error: &lapin::Error) -> Option<&AMQPErrorKind> {
    match error.kind() {
        lapin::ErrorKind::ProtocolError(error) => Some(error.kind()),
        _ => None,
    }
}

fn soft_error(error: &lapin::Error) -> Option<&AMQPSoftError> {
    match protocol_error(error)? {
        AMQPErrorKind::Soft(error) => Some(error),
        AMQPErrorKind::Hard(_) => None,
    }
}

fn convert(error: lapin::Error) -> Error {
    let denied = matches!(
        protocol_error(&error),
        Some(AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED) | AMQPErrorKind::Hard(AMQPHardError::NOTALLOWED))
    );
    let refused = denied || tls::is_rejection(&error.to_string());
    Error::new(if refused { ErrorKind::Refused } else { ErrorKind::Unavailable }, error)
}
