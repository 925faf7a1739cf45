//! `--post`: sends one message or request to an application over HTTP, and interprets the response.

mod application;
mod connector;
mod content_type;
mod losses;
mod response;
mod url;

use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use flota_tokio::{Job, Payload, Request};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use tokio::sync::RwLock;

use self::application::{Application, Fault, Reuse};
use self::content_type::ContentType;
use self::losses::{Losses, Standing};
use self::response::Response;
use self::url::Url;
use crate::error::Failure;
use crate::exec::{RESULT_BYTES, hash, raise_file_limit, result_of};
use crate::http_headers::{self, KEY, encode};
use crate::input::body_limit;
use crate::signal::StopRequest;
use crate::verdict::Verdict;

/// How long an interrupted message waits for the application's restart. Without this, a message that crashes its
/// application would move on at once, and crash that of every other worker.
const HOLD_MESSAGE: Duration = Duration::from_secs(10);
/// The same for a request, whose caller waits.
const HOLD_REQUEST: Duration = Duration::from_secs(3);
/// The most requests and waits of one delivery, for an application that keeps going up and down.
const TRIES: usize = 16;

/// The URL of `--post`, with its connections.
pub(crate) struct Post {
    application: Arc<Application>,
    content_type: ContentType,
    losses: Losses,
    /// A suspect takes this lock for writing, so that it is the only request in flight.
    turn: RwLock<()>,
    stop: StopRequest,
    has_results: bool,
}

/// One message or request, in the form in which it is posted.
struct Delivery<'a> {
    /// Builds the headers for each try, which is cheaper than keeping a copy.
    headers: &'a (dyn Fn() -> Result<HeaderMap, String> + Sync),
    body: Bytes,
    /// The most bytes of the response body that are of use.
    limit: usize,
    hold: Duration,
}

/// Why a delivery has no response.
enum Unanswered {
    /// The application is down, or the worker is stopping.
    Down,
    /// The message is at fault, for this reason.
    Failed(String),
}

impl Post {
    /// Prepares up to `concurrency` requests at once, and starts to watch the application.
    pub(crate) fn new(
        url: &str,
        content_type: Option<&str>,
        timeout: Duration,
        concurrency: u32,
    ) -> Result<Self, Failure> {
        raise_file_limit(concurrency);
        let application = Application::start(Url::parse(url)?, timeout)?;
        let (losses, turn) = (Losses::default(), RwLock::default());
        Ok(Self {
            application,
            content_type: ContentType::parse(content_type)?,
            losses,
            turn,
            stop: StopRequest::watch()?,
            has_results: false,
        })
    }

    /// Makes the body of each successful response the result of its job.
    pub(crate) fn with_results(self) -> Self {
        Self { has_results: true, ..self }
    }

    /// Posts one message, and returns the verdict and the response's status. Cancelling closes the connection.
    pub(crate) async fn run(&self, job: &Job, broker: &str) -> (Verdict, Option<u16>) {
        let headers = &|| self.complete(headers_of(job, broker)?, job.body());
        let delivery = Delivery { headers, body: job.body_bytes(), limit: RESULT_BYTES, hold: HOLD_MESSAGE };
        match self.deliver(&delivery, || hash((job.id(), job.body()))).await {
            Ok(response) => {
                let verdict = response.verdict();
                if self.has_results && verdict == Verdict::Done {
                    // The result fits.
                    let _ = job.set_result(result_of(response.body().to_vec(), job.id()));
                }
                (verdict, Some(response.status()))
            }
            Err(Unanswered::Failed(reason)) => (Verdict::Retry(reason), None),
            Err(Unanswered::Down) if self.stop.is_requested() => (Verdict::Unfinished, None),
            Err(Unanswered::Down) => (Verdict::Release, None),
        }
    }

    /// Posts one request, and returns the reply or the error for its caller. `None` if the application is down.
    pub(crate) async fn answer(&self, request: &Request) -> Option<Result<Payload, String>> {
        let headers = &|| {
            let mut headers = HeaderMap::new();
            headers.insert("flota-service", encode(request.service().as_bytes()));
            http_headers::write_call(&mut headers, request.content_type(), request.headers())?;
            self.complete(headers, request.bytes())
        };
        let (body, limit) = (Bytes::copy_from_slice(request.bytes()), body_limit() as usize);
        let delivery = Delivery { headers, body, limit, hold: HOLD_REQUEST };
        match self.deliver(&delivery, || hash((request.sent_at(), request.bytes()))).await {
            Ok(response) => Some(response.into_reply(limit)),
            Err(Unanswered::Failed(reason)) => Some(Err(reason)),
            Err(Unanswered::Down) => None,
        }
    }

    /// Waits until the application is known to be down.
    pub(crate) async fn until_down(&self) {
        self.application.until(false).await;
    }

    /// Waits until the application accepts connections. Fails if it has not for `patience`.
    pub(crate) async fn until_up(&self, patience: Option<Duration>) -> Result<(), Failure> {
        let up = tokio::time::timeout(patience.unwrap_or(Duration::MAX), self.application.until(true));
        if up.await.is_ok() { Ok(()) } else { self.application.check().await }
    }

    /// Fails if the application has never been reachable.
    pub(crate) async fn check_reached(&self) -> Result<(), Failure> {
        if self.application.was_reached() { Ok(()) } else { self.application.check().await }
    }

    /// Adds the headers without which web frameworks would miss a part of the message.
    fn complete(&self, mut headers: HeaderMap, body: &[u8]) -> Result<HeaderMap, String> {
        static WARNING: Once = Once::new();
        http_headers::default_content_type(&mut headers, || self.content_type.of(body))?;
        if !http_headers::add_second_spellings(&mut headers) {
            WARNING.call_once(|| {
                tracing::warn!(
                    code = "http_mismatch",
                    "a message's headers are too large to repeat the names that have `_` with %5F, so gunicorn would drop \
                     them; use `-` in header names"
                );
            });
        }
        Ok(headers)
    }

    /// Repeats the request while its connection is lost, until the message itself must be the cause. `message` identifies it.
    async fn deliver(&self, delivery: &Delivery<'_>, message: impl Fn() -> u64) -> Result<Response, Unanswered> {
        let mut standing = self.losses.standing(&message);
        for _ in 0..TRIES {
            match self.send(delivery, standing).await {
                Ok(response) => {
                    if standing != Standing::Clear {
                        self.losses.forget(message());
                    }
                    return Ok(response);
                }
                Err(Fault::Failed(reason)) => return Err(Unanswered::Failed(reason)),
                Err(_) if self.stop.is_requested() => break,
                Err(Fault::Lost(cause)) => {
                    tracing::info!("a request was interrupted: {cause}");
                    standing = self.losses.record(message());
                    if standing == Standing::Blamed {
                        let reason =
                            format!("the application keeps closing the connection without a response: {cause}");
                        return Err(Unanswered::Failed(reason));
                    }
                }
                Err(Fault::Down) if standing == Standing::Clear => break,
                Err(Fault::Down) => tokio::select! {
                    () = self.application.until(true) => {}
                    _ = self.stop.is_requested_within(delivery.hold) => break,
                },
            }
        }
        Err(Unanswered::Down)
    }

    async fn send(&self, delivery: &Delivery<'_>, standing: Standing) -> Result<Response, Fault> {
        if standing >= Standing::Suspect {
            let _alone = self.turn.write().await;
            self.application.probe(true).await.map_err(|_| Fault::Down)?;
            return self.application.send(delivery, Reuse::No).await;
        }
        let _shared = self.turn.read().await;
        self.application.send(delivery, if standing == Standing::Clear { Reuse::Yes } else { Reuse::No }).await
    }
}

fn headers_of(job: &Job, broker: &str) -> Result<HeaderMap, String> {
    const ID: HeaderName = HeaderName::from_static("flota-id");
    const ENTRY: HeaderName = HeaderName::from_static("flota-entry");
    const TOPIC: HeaderName = HeaderName::from_static("flota-topic");
    const GROUP: HeaderName = HeaderName::from_static("flota-group");
    const BROKER: HeaderName = HeaderName::from_static("flota-broker");
    const PARTITION: HeaderName = HeaderName::from_static("flota-partition");
    const ATTEMPT: HeaderName = HeaderName::from_static("flota-attempt");
    const FENCE: HeaderName = HeaderName::from_static("flota-fence");
    let mut headers = HeaderMap::with_capacity(16);
    // Other programs may write entries without an id.
    if !job.id().is_empty() {
        headers.insert(ID, encode(job.id().as_bytes()));
    }
    headers.insert(ENTRY, encode(job.entry().to_string().as_bytes()));
    headers.insert(TOPIC, encode(job.topic().as_bytes()));
    headers.insert(GROUP, encode(job.group().as_bytes()));
    headers.insert(BROKER, encode(broker.as_bytes()));
    headers.insert(PARTITION, job.partition().into());
    headers.insert(ATTEMPT, job.attempt().into());
    headers.extend(job.key().map(|key| (KEY, encode(key))));
    headers.extend(job.fence().map(|fence| (FENCE, HeaderValue::from(fence.token.0))));
    http_headers::write(&mut headers, job.headers()).map(|()| headers)
}
