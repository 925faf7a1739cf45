//! `--post`: sends one message or request to an application over HTTP, and interprets the response.

mod application;
mod connector;
mod content_type;
mod losses;
mod response;
mod url;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flota_tokio::{Job, Payload, Request};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use tokio::sync::{RwLock, Semaphore};

use self::application::{Application, Fault, Reuse};
use self::content_type::ContentType;
use self::losses::{Consequence, Loss, Losses, Standing};
use self::response::Response;
use self::url::Url;
use crate::args::{ConsumeArgs, ServeArgs};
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
/// The `--max-deliveries` of a call, which fails as soon as a loss would use an attempt.
const CALL_DELIVERIES: u32 = 5;
/// A message that has waited this long for its turn needs a new token of its rate limit.
const STALE: Duration = Duration::from_millis(100);

/// The URL of `--post`, with its connections.
pub(crate) struct Post {
    application: Arc<Application>,
    content_type: ContentType,
    losses: Mutex<Losses>,
    repeat: Repeat,
    /// Admits one suspect at a time.
    suspects: Semaphore,
    /// An isolated suspect takes this lock for writing, so that it is the only request in flight.
    turn: RwLock<()>,
    /// Whether the latest request got a response.
    is_responding: AtomicBool,
    stop: StopRequest,
    has_results: bool,
}

/// How a request is repeated if its loss uses no attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repeat {
    /// Each loss makes a dead letter, so no request uses a connection that may be closing.
    Never,
    /// This worker keeps the message, so that it cannot crash the application of another.
    InPlace,
    /// The message is released. It must pass a rate limit again, or would hold up its partition after a restart.
    Redeliver,
}

/// One message or request, in the form in which it is posted.
struct Delivery<'a> {
    /// Builds the headers for each try, which is cheaper than keeping a copy.
    headers: &'a (dyn Fn() -> Result<HeaderMap, String> + Sync),
    body: Bytes,
    attempt: u32,
    /// The most bytes of the response body that are of use.
    limit: usize,
    hold: Duration,
}

/// Why a delivery has no response.
enum Unanswered {
    /// The message goes back to its broker without using an attempt.
    Released,
    /// The attempt has failed, for this reason.
    Failed(String),
    /// The message must not be posted again, for this reason.
    Exhausted(String),
}

impl Post {
    /// Prepares the requests of `flota consume`, and starts to watch the application.
    pub(crate) fn for_messages(url: &str, args: &ConsumeArgs) -> Result<Self, Failure> {
        let is_limited = args.rate.is_some() || !args.limit.limits.is_empty();
        let repeat = match args.max_deliveries {
            1 => Repeat::Never,
            _ if is_limited || (args.is_exclusive() && args.concurrency > 1) => Repeat::Redeliver,
            _ => Repeat::InPlace,
        };
        let post = Self::new(url, args.content_type.as_deref(), args.handler_timeout, args.concurrency)?;
        Ok(Self { losses: Losses::new(args.max_deliveries).into(), repeat, has_results: args.track.is_some(), ..post })
    }

    /// Prepares the requests of `flota serve`, and starts to watch the application.
    pub(crate) fn for_calls(url: &str, args: &ServeArgs) -> Result<Self, Failure> {
        Self::new(url, args.content_type.as_deref(), args.handler_timeout, args.concurrency)
    }

    /// Posts one message, and returns the verdict and the response's status. Cancelling closes the connection.
    pub(crate) async fn run(&self, job: &Job, broker: &str) -> (Verdict, Option<u16>) {
        let headers = &|| self.complete(headers_of(job, broker)?, job.body());
        let delivery = Delivery {
            headers,
            body: job.body_bytes(),
            attempt: job.attempt(),
            limit: RESULT_BYTES,
            hold: HOLD_MESSAGE,
        };
        let message = || hash((job.id(), job.body()));
        match self.deliver(&delivery, message).await {
            Ok(response) => {
                let verdict = response.verdict();
                if self.has_results && verdict == Verdict::Done {
                    // The result fits.
                    let _ = job.set_result(result_of(response.body().to_vec(), job.id()));
                }
                (verdict, Some(response.status()))
            }
            Err(Unanswered::Failed(reason)) => match self.losses().backoff(message(), job.attempt()) {
                Some(delay) => (Verdict::RetryAfter(reason, delay), None),
                None => (Verdict::Retry(reason), None),
            },
            Err(Unanswered::Exhausted(reason)) => (Verdict::Reject(reason), None),
            Err(Unanswered::Released) if self.stop.is_requested() => (Verdict::Unfinished, None),
            Err(Unanswered::Released) => (Verdict::Release, None),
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
        let delivery = Delivery { headers, body, attempt: 1, limit, hold: HOLD_REQUEST };
        match self.deliver(&delivery, || hash((request.sent_at(), request.bytes()))).await {
            Ok(response) => Some(response.into_reply(limit)),
            Err(Unanswered::Failed(reason) | Unanswered::Exhausted(reason)) => Some(Err(reason)),
            Err(Unanswered::Released) => None,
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

    fn new(url: &str, content_type: Option<&str>, timeout: Duration, concurrency: u32) -> Result<Self, Failure> {
        raise_file_limit(concurrency);
        Ok(Self {
            content_type: ContentType::parse(content_type)?,
            application: Application::start(Url::parse(url)?, timeout)?,
            losses: Losses::new(CALL_DELIVERIES).into(),
            repeat: Repeat::InPlace,
            suspects: Semaphore::new(1),
            turn: RwLock::default(),
            is_responding: AtomicBool::new(false),
            stop: StopRequest::watch()?,
            has_results: false,
        })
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

    /// Posts until there is a response, or [`Losses`] forbids a repeat. `message` hashes the body, so it is called only if
    /// there are losses.
    async fn deliver(&self, delivery: &Delivery<'_>, message: impl Fn() -> u64) -> Result<Response, Unanswered> {
        for _ in 0..TRIES {
            let has_losses = !self.losses().is_empty();
            let standing = if has_losses { self.losses().standing(message(), Instant::now()) } else { Standing::Clear };
            let result = self.send(delivery, standing).await.ok_or(Unanswered::Released)?;
            self.is_responding.store(result.is_ok(), Ordering::Relaxed);
            match result {
                Ok(response) => {
                    if standing != Standing::Clear {
                        self.losses().on_response(message());
                    }
                    return Ok(response);
                }
                Err(Fault::Failed(reason)) => return Err(Unanswered::Failed(reason)),
                Err(Fault::Lost(cause)) if self.repeat == Repeat::Never || !self.stop.is_requested() => {
                    Box::pin(self.on_loss(message(), delivery.attempt, &cause)).await?;
                }
                Err(Fault::Down) if standing != Standing::Clear => {}
                Err(_) => break,
            }
            tokio::select! {
                biased;
                _ = self.stop.is_requested_within(delivery.hold) => break,
                () = self.application.until(true) => if self.repeat == Repeat::Redeliver { break },
            }
        }
        Err(Unanswered::Released)
    }

    /// Waits for the message's turn, and posts it. `None` if it must be released instead.
    async fn send(&self, delivery: &Delivery<'_>, standing: Standing) -> Option<Result<Response, Fault>> {
        let admitted = (self.repeat == Repeat::Redeliver && !self.losses().is_empty()).then(Instant::now);
        let (is_suspect, is_isolated) = (standing >= Standing::Suspect, standing == Standing::Isolated);
        let _only_suspect = if is_suspect { self.suspects.acquire().await.ok() } else { None };
        let _shared = if is_isolated { None } else { Some(self.turn.read().await) };
        if admitted.is_some_and(|at| at.elapsed() > STALE) {
            return None;
        }
        let _alone = if is_isolated { Some(self.turn.write().await) } else { None };
        let is_once = self.repeat == Repeat::Never;
        let needs_probe = is_suspect || (is_once && !self.is_responding.load(Ordering::Relaxed));
        if needs_probe && Box::pin(self.application.probe(true)).await.is_err() {
            return Some(Err(Fault::Down));
        }
        let reuse = if standing == Standing::Clear && !is_once { Reuse::Yes } else { Reuse::No };
        Some(self.application.send(delivery, reuse).await)
    }

    /// Succeeds if the request may be repeated.
    async fn on_loss(&self, message: u64, attempt: u32, cause: &str) -> Result<(), Unanswered> {
        tracing::info!("a request was interrupted: {cause}");
        let went_down = self.application.probe(true).await.is_err();
        let closes = if self.repeat == Repeat::Never { "closed" } else { "keeps closing" };
        let reason = format!("the application {closes} the connection without a response: {cause}");
        match self.losses().on_loss(Loss { message, attempt, went_down }, Instant::now()) {
            Consequence::Repeat => Ok(()),
            Consequence::UseAttempt => Err(Unanswered::Failed(reason)),
            Consequence::DeadLetter => Err(Unanswered::Exhausted(reason)),
        }
    }

    fn losses(&self) -> MutexGuard<'_, Losses> {
        self.losses.lock().unwrap_or_else(PoisonError::into_inner)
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
