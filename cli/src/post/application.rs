//! The connections to the application, and whether it is up.
//!
//! A probe only opens a connection, because an application may take any request for a message.

use std::error::Error;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tower_service::Service;

use super::Delivery;
use super::connector::Connector;
use super::response::Response;
use super::url::Url;
use crate::error::Failure;
use crate::exec::Timeouts;
use crate::monitoring;
use crate::output::one_line;

const CONNECT: Duration = Duration::from_secs(5);
/// gunicorn closes an idle connection after 2 s, and Node, uvicorn and Apache after 5 s.
const KEEP_ALIVE: Duration = Duration::from_millis(1_500);
/// The time between two probes while the application is down.
const PROBE_DOWN: Duration = Duration::from_millis(250);
/// With `--metrics`, the time between two probes while there is no request.
const PROBE_IDLE: Duration = Duration::from_secs(1);
/// A TCP proxy such as Docker's accepts a connection to an application that is down, and closes it within this time.
const STAYS_OPEN: Duration = Duration::from_millis(100);

pub(super) struct Application {
    url: Url,
    timeout: Duration,
    connector: Connector,
    reusing: Client<Connector, Full<Bytes>>,
    fresh: Client<Connector, Full<Bytes>>,
    state: watch::Sender<State>,
    was_reached: AtomicBool,
    in_flight: AtomicUsize,
    timeouts: Mutex<Timeouts>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Unknown,
    Up,
    Unreachable,
    /// Connections are accepted and closed at once.
    Closing,
}

/// Whether a request may use a connection that was kept alive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reuse {
    Yes,
    No,
}

/// Why a request has no complete response.
pub(super) enum Fault {
    /// The request was not sent.
    Down,
    /// The connection broke, or did not carry HTTP.
    Lost(String),
    /// The request timed out, or its headers do not fit into HTTP.
    Failed(String),
}

impl Application {
    pub(super) fn start(url: Url, timeout: Duration) -> Result<Arc<Self>, Failure> {
        // A host that does not answer must show as down before the request's timeout uses an attempt.
        let connector = Connector::new(&url, CONNECT.min(timeout / 2))?;
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(KEEP_ALIVE).http1_title_case_headers(true);
        let reusing = builder.build(connector.clone());
        let fresh = builder.pool_max_idle_per_host(0).build(connector.clone());
        let application = Arc::new(Self {
            url,
            timeout,
            connector,
            reusing,
            fresh,
            state: watch::Sender::new(State::Unknown),
            was_reached: AtomicBool::new(false),
            in_flight: AtomicUsize::new(0),
            timeouts: Mutex::default(),
        });
        monitoring::on_obstacle(Some("application_down: the application has not been reached yet".into()));
        drop(tokio::spawn(Arc::clone(&application).watch()));
        Ok(application)
    }

    pub(super) async fn send(&self, delivery: &Delivery<'_>, reuse: Reuse) -> Result<Response, Fault> {
        let mut request = Request::new(Full::new(delivery.body.clone()));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.url.uri();
        *request.headers_mut() = (delivery.headers)().map_err(Fault::Failed)?;
        self.url.add_headers(request.headers_mut());
        // hyper omits the length of an empty body, which some servers refuse.
        request.headers_mut().insert(hyper::header::CONTENT_LENGTH, delivery.body.len().into());
        let _counted = InFlight::count(&self.in_flight);
        let exchange = async {
            match if reuse == Reuse::Yes { &self.reusing } else { &self.fresh }.request(request).await {
                Ok(response) => Response::read(response, delivery.limit).await.map_err(|it| Fault::Lost(cause(&it))),
                Err(error) if error.is_connect() => {
                    self.set(State::Unreachable, &cause(&error));
                    Err(Fault::Down)
                }
                Err(error) => Err(Fault::Lost(cause(&error))),
            }
        };
        let result = timeout(self.timeout, exchange).await;
        monitoring::on_handler_ended(result.is_err(), self.timeout);
        result.unwrap_or_else(|_| {
            self.timeouts
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .record("request(s) were aborted", self.timeout);
            Err(Fault::Failed(format!("no complete response after {} s", self.timeout.as_secs_f64())))
        })
    }

    /// Waits until the application is known to be up, or known to be down.
    pub(super) async fn until(&self, is_up: bool) {
        let is_wanted = |state: &State| *state != State::Unknown && (*state == State::Up) == is_up;
        // `self` keeps the sender alive, so this cannot fail.
        let _ = self.state.subscribe().wait_for(is_wanted).await;
    }

    pub(super) fn was_reached(&self) -> bool {
        self.was_reached.load(Ordering::Relaxed)
    }

    /// Fails if the application is down now.
    pub(super) async fn check(&self) -> Result<(), Failure> {
        self.probe(self.state() == State::Closing).await.map_err(|cause| {
            Failure::new("application_down", format!("cannot reach {}: {cause}", self.url.origin()))
                .hint("start the application, or correct --post; the messages stay queued")
        })
    }

    /// Opens a connection, records the result, and returns the cause of a failure.
    pub(super) async fn probe(&self, must_stay_open: bool) -> Result<(), String> {
        let (state, cause) = match timeout(CONNECT, self.connector.clone().call(self.url.uri())).await {
            Ok(Ok(stream)) => {
                if must_stay_open && timeout(STAYS_OPEN, TokioIo::new(stream).read(&mut [0])).await.is_ok() {
                    (State::Closing, "connections are closed as soon as they open".into())
                } else {
                    (State::Up, String::new())
                }
            }
            Ok(Err(error)) => (State::Unreachable, cause(&*error)),
            Err(_) => (State::Unreachable, format!("no connection after {CONNECT:?}")),
        };
        self.set(state, &cause);
        if state == State::Up { Ok(()) } else { Err(cause) }
    }

    /// Probes at the start, while the application is down, and while readiness is reported and no request shows it.
    async fn watch(self: Arc<Self>) {
        let mut probed = Instant::now();
        loop {
            let is_idle = self.in_flight.load(Ordering::Relaxed) == 0 && probed.elapsed() >= PROBE_IDLE;
            if self.state() != State::Up || (is_idle && monitoring::is_on()) {
                let _ = self.probe(self.state() == State::Closing).await;
                probed = Instant::now();
            }
            sleep(PROBE_DOWN).await;
        }
    }

    fn state(&self) -> State {
        *self.state.borrow()
    }

    fn set(&self, state: State, cause: &str) {
        // Reporting under the channel's lock keeps the log and the probes in the order of the states.
        self.state.send_if_modified(|current| {
            let (before, origin) = (std::mem::replace(current, state), self.url.origin());
            let was_down = matches!(before, State::Unreachable | State::Closing);
            let problem = (state != State::Up).then(|| format!("cannot reach {origin}: {cause}"));
            match &problem {
                Some(problem) if !was_down => {
                    tracing::warn!(code = "application_down", "{problem}; no work is taken until it is up")
                }
                None if was_down => tracing::warn!(code = "recovered", "{origin} accepts connections"),
                _ => {}
            }
            self.was_reached.fetch_or(problem.is_none(), Ordering::Relaxed);
            monitoring::on_obstacle(problem.map(|problem| format!("application_down: {problem}")));
            before != state
        });
    }
}

/// Counts a request until it ends or is cancelled.
struct InFlight<'a>(&'a AtomicUsize);

impl<'a> InFlight<'a> {
    fn count(requests: &'a AtomicUsize) -> Self {
        requests.fetch_add(1, Ordering::Relaxed);
        Self(requests)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The innermost error. The outer ones name only hyper's stage.
fn cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    one_line(&error.to_string())
}
