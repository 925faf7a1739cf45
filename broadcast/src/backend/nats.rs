//! NATS JetStream: a stream per channel, and an ephemeral pull consumer per subscriber.

use std::error::Error as _;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use async_nats::connection::State;
use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy, pull};
use async_nats::jetstream::context::{CreateStreamErrorKind, PublishErrorKind};
use async_nats::jetstream::stream::{self, ConsumerErrorKind, RetentionPolicy};
use async_nats::jetstream::{self, ErrorCode};
use async_nats::{Client, ConnectErrorKind, ConnectOptions, Request, Subject};
use bytes::Bytes;
use futures_util::StreamExt;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::tls::{self, TlsFiles};
use super::{Broadcast, Event, Fanout, Limits, Source, async_trait};
use crate::retry::within;
use crate::url::Url;
use crate::{Error, ErrorKind};

/// The server deletes a consumer that has not pulled for this long.
const INACTIVITY: Duration = Duration::from_secs(30);
/// The time between pings of the server, and between probes of a consumer.
const PROBE: Duration = Duration::from_secs(5);
/// How long the server holds a pull. The client repeats a lost pull 5 s later.
const PULL_EXPIRY: Duration = Duration::from_secs(10);
/// The size of one pull. The client sends the next one when half of it is consumed.
const PULL_MESSAGES: usize = 1_024;
const PULL_BYTES: usize = 4 << 20;

#[derive(Clone)]
pub(super) struct Nats {
    client: Client,
    jetstream: jetstream::Context,
    /// Changes whenever the connection is lost.
    disconnects: watch::Receiver<()>,
    /// The latest error on this connection. NATS reports a denied request there, and never answers the request.
    last_error: watch::Receiver<Option<(Instant, String)>>,
    timeout: Duration,
    /// The replicas of a new stream.
    replicas: usize,
}

impl Nats {
    pub(super) async fn open(mut url: Url, timeout: Duration) -> Result<Self, Error> {
        let files = TlsFiles::take(&mut url, &["tls"])?;
        let creds = url.take("creds")?;
        let replicas =
            url.take("replicas")?.map_or(Some(1), |count| count.parse().ok()).filter(|count| (1..=5).contains(count));
        let replicas = replicas.ok_or_else(|| Error::invalid_url("replicas must be a number from 1 to 5"))?;
        url.reject_others("creds, replicas, tls_ca, tls_cert and tls_key")?;
        let servers = url.servers(4222)?;
        servers.reject_path()?;
        let addresses = servers.addresses();

        // The server can demand TLS on a nats:// URL too.
        tls::install_provider();
        let mut options = ConnectOptions::new().name("flota-broadcast").ping_interval(PROBE);
        options = match (servers.user, servers.password) {
            (Some(user), Some(password)) => options.user_and_password(user, password),
            (Some(token), None) => options.token(token),
            (None, _) => options,
        };
        if let Some(file) = creds {
            options = options
                .credentials_file(&file)
                .await
                .map_err(|error| tls::unreadable("creds", file.as_ref(), error))?;
        }
        if let Some(files) = files {
            options = options.require_tls(true);
            if let Some(ca) = files.ca {
                options = options.add_root_certificates(ca);
            }
            if let Some((cert, key)) = files.identity {
                options = options.add_client_certificate(cert, key);
            }
        }
        let connected = within(timeout, Self::connect(options, &addresses, timeout, replicas)).await;
        connected.map_err(|error| error.context(format_args!("cannot connect to NATS at {}", addresses.join(", "))))
    }

    async fn connect(
        options: ConnectOptions,
        addresses: &[String],
        timeout: Duration,
        replicas: usize,
    ) -> Result<Self, Error> {
        let (disconnected, disconnects) = watch::channel(());
        let (failed, last_error) = watch::channel(None);
        let options = options.event_callback(move |event| {
            match event {
                async_nats::Event::Disconnected => disconnected.send_replace(()),
                async_nats::Event::Connected => drop(failed.send_replace(None)),
                async_nats::Event::ServerError(error) => {
                    drop(failed.send_replace(Some((Instant::now(), error.to_string()))))
                }
                async_nats::Event::ClientError(error) => {
                    drop(failed.send_replace(Some((Instant::now(), error.to_string()))))
                }
                _ => {}
            }
            async {}
        });
        // Leaves time for a second attempt after a lost reply.
        let reply_timeout = timeout / 2;
        let client =
            options.request_timeout(Some(reply_timeout)).connect(addresses).await.map_err(|error| {
                match error.kind() {
                    ConnectErrorKind::Authentication | ConnectErrorKind::AuthorizationViolation => {
                        Error::new(ErrorKind::Refused, error)
                    }
                    _ if tls::is_rejection(&error.to_string()) => Error::new(ErrorKind::Refused, error),
                    _ => Error::unavailable(error),
                }
            })?;
        let jetstream = jetstream::ContextBuilder::new().timeout(reply_timeout).build(client.clone());
        Ok(Self { client, jetstream, disconnects, last_error, timeout, replicas })
    }

    /// Fails during an outage. The client would queue the request, and send it long after its caller has given up.
    fn check_connected(&self) -> Result<(), Error> {
        match self.client.connection_state() {
            State::Connected => Ok(()),
            _ => Err(self.failure("not connected to NATS")),
        }
    }

    /// Explains a request without an answer by a recent error on the connection, if there is one.
    fn failure(&self, problem: impl Display) -> Error {
        match self.last_error.borrow().as_ref().filter(|(when, _)| when.elapsed() <= self.timeout) {
            Some((_, cause)) if cause.contains("Permissions Violation") => Error::new(ErrorKind::Refused, cause),
            Some((_, cause)) => Error::unavailable(format_args!("{problem} ({cause})")),
            None => Error::unavailable(problem),
        }
    }
}

#[async_trait]
impl Broadcast for Nats {
    async fn declare(&self, name: &str, limits: Limits) -> Result<Arc<dyn Fanout>, Error> {
        // A stream name cannot contain a dot.
        let (stream, subject) = (name.replace('.', "_"), name.into());
        let channel = NatsChannel { nats: self.clone(), stream, subject, limits };
        channel.declare_stream().await?;
        Ok(Arc::new(channel))
    }
}

struct NatsChannel {
    nats: Nats,
    stream: String,
    subject: Subject,
    limits: Limits,
}

impl NatsChannel {
    /// Creates the stream if it is missing. An existing stream is checked and never changed.
    async fn declare_stream(&self) -> Result<stream::Stream, Error> {
        self.nats.check_connected()?;
        let config = stream::Config {
            name: self.stream.clone(),
            subjects: vec![self.subject.to_string()],
            retention: RetentionPolicy::Interest,
            num_replicas: self.nats.replicas,
            max_messages: self.limits.backlog.into(),
            ..Default::default()
        };
        let stream = self.nats.jetstream.get_or_create_stream(config).await.map_err(|error| match error.kind() {
            CreateStreamErrorKind::JetStream(error) if error.error_code() == ErrorCode::STREAM_SUBJECT_OVERLAP => {
                let problem = format!("another NATS stream already captures the subject {}", self.subject);
                Error::new(ErrorKind::Conflict, problem + "; use another channel name")
            }
            CreateStreamErrorKind::JetStream(error) => convert(&error),
            CreateStreamErrorKind::JetStreamUnavailable => {
                self.nats.failure("JetStream does not answer; is it enabled (nats-server -js)?")
            }
            _ => self.nats.failure(error),
        })?;
        let config = &stream.cached_info().config;
        let conflict = if config.retention == RetentionPolicy::WorkQueue {
            "has WorkQueue retention, which gives each message to only one consumer, but broadcast needs Interest or Limits".into()
        } else if config.subjects != [self.subject.as_str()] {
            // With other subjects in the stream, a jump in its sequence numbers would not mean a gap.
            format!("captures the subjects {:?}, but broadcast needs only {:?}", config.subjects, self.subject.as_str())
        } else {
            return Ok(stream);
        };
        Err(Error::new(
            ErrorKind::Conflict,
            format_args!("NATS stream {:?} {conflict}; use another channel name", self.stream),
        ))
    }
}

#[async_trait]
impl Fanout for NatsChannel {
    async fn publish(&self, body: Bytes) -> Result<(), Error> {
        self.nats.check_connected()?;
        let published = async { self.nats.jetstream.publish(self.subject.clone(), body).await?.await };
        let Err(error) = published.await else { return Ok(()) };
        Err(match (error.kind(), error.source().and_then(|source| source.downcast_ref())) {
            (PublishErrorKind::MaxPayloadExceeded, _) => {
                let limit = self.nats.client.max_payload();
                Error::new(ErrorKind::TooLarge, format_args!("the NATS server's max_payload is {limit} bytes"))
            }
            (PublishErrorKind::StreamNotFound, _) => {
                Box::pin(self.declare_stream()).await?;
                self.nats.failure(error)
            }
            (_, Some(error)) => convert(error),
            _ => self.nats.failure(error),
        })
    }

    async fn subscribe(&self) -> Result<Box<dyn Source>, Error> {
        let mut disconnects = self.nats.disconnects.clone();
        disconnects.mark_unchanged();
        let stream = self.declare_stream().await?;
        let config = pull::Config {
            description: Some("flota-broadcast subscriber".into()),
            deliver_policy: DeliverPolicy::New,
            ack_policy: AckPolicy::None,
            inactive_threshold: INACTIVITY,
            memory_storage: true,
            ..Default::default()
        };
        let consumer = stream.create_consumer(config).await.map_err(|error| match error.kind() {
            ConsumerErrorKind::JetStream(error) => convert(&error),
            _ => self.nats.failure(error),
        })?;
        let (name, sequence) = (consumer.cached_info().name.clone(), consumer.cached_info().delivered.stream_sequence);
        // A message that is larger than a pull would never be delivered.
        let bytes = PULL_BYTES.max(self.nats.client.max_payload().saturating_mul(2));
        let pulls = consumer.stream().max_messages_per_batch(PULL_MESSAGES).max_bytes_per_batch(bytes);
        let messages = pulls.expires(PULL_EXPIRY).messages().await.map_err(|error| self.nats.failure(error))?;
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{}.{name}", self.stream);
        let probe = AbortOnDropHandle::new(tokio::spawn(probe(self.nats.clone(), subject, self.limits.timeout)));
        Ok(Box::new(Subscriber { stream, name, messages, sequence, after_gap: None, disconnects, probe }))
    }
}

/// Sends pulls that no message fits in, so the server answers each with a status. Returns once the consumer does not answer.
///
/// This keeps the consumer from expiring while a slow handler stops the real pulls. It also replaces the client's heartbeats,
/// which set a timer for every message.
async fn probe(nats: Nats, subject: String, timeout: Duration) -> Error {
    // Expires after 50 ms. With `no_wait`, the pull would stay unanswered if another pull took the last message first.
    const PULL: &str = r#"{"batch":1,"max_bytes":1,"expires":50000000}"#;
    loop {
        let began = Instant::now();
        tokio::time::sleep(PROBE).await;
        // The server does not answer for a deleted consumer, so waiting would only delay the new subscription.
        if began.elapsed() >= INACTIVITY {
            return Error::unavailable("the process was paused for so long that the NATS consumer expired");
        }
        let pull = Request::new().payload(PULL.into()).timeout(Some(timeout));
        if let Err(error) = nats.client.send_request(subject.clone(), pull).await {
            return nats.failure(format_args!("the NATS consumer does not answer: {error}"));
        }
    }
}

struct Subscriber {
    stream: stream::Stream,
    name: String,
    messages: pull::Stream,
    /// The stream sequence number of the latest message.
    sequence: u64,
    /// The message that revealed a gap. It is delivered after the gap.
    after_gap: Option<Bytes>,
    disconnects: watch::Receiver<()>,
    probe: AbortOnDropHandle<Error>,
}

#[async_trait]
impl Source for Subscriber {
    async fn next(&mut self) -> Result<Event, Error> {
        if let Some(body) = self.after_gap.take() {
            return Ok(Event::Message(body));
        }
        let message = tokio::select! {
            biased;
            Some(message) = self.messages.next() => message.map_err(|error| Error::unavailable(format_args!("NATS: {error}")))?,
            // Without acknowledgements, the server does not send again what the broken connection lost.
            _ = self.disconnects.changed() => return Err(Error::unavailable("the connection to NATS was lost")),
            failure = &mut self.probe => return Err(failure.unwrap_or_else(Error::unavailable)),
        };
        let sequence = message.info().map_err(Error::unavailable)?.stream_sequence;
        let previous = std::mem::replace(&mut self.sequence, sequence);
        if sequence.checked_sub(previous) == Some(1) {
            return Ok(Event::Message(message.message.payload));
        }
        self.after_gap = Some(message.message.payload);
        Ok(Event::Gap(format!(
            "NATS skipped from message {previous} to {sequence}; see the stream's limits and Options::backlog"
        )))
    }

    async fn close(self: Box<Self>) -> Result<(), Error> {
        let Self { stream, name, messages, probe, .. } = *self;
        drop((messages, probe));
        stream.delete_consumer(&name).await.map(drop).map_err(Error::unavailable)
    }
}

fn convert(error: &jetstream::Error) -> Error {
    let kind = match error.error_code() {
        ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM => ErrorKind::TooLarge,
        // Another service has just created or deleted the stream.
        ErrorCode::STREAM_NAME_EXIST | ErrorCode::STREAM_NOT_FOUND => ErrorKind::Unavailable,
        ErrorCode::STREAM_REPLICAS_NOT_SUPPORTED => ErrorKind::Refused,
        _ if error.code() >= 500 => ErrorKind::Unavailable,
        _ => ErrorKind::Refused,
    };
    Error::new(kind, format_args!("NATS: {error}"))
}
