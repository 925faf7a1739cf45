//! Request and reply: calling and serving a service.

use alloc::boxed::Box;
use alloc::string::String;
use core::fmt::{self, Display};
use core::future::{Future, poll_fn};
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use super::group::Plan;
use super::job::{Job, Origin, Receipt};
use super::run::capacity::{Bounds, Handlers};
use super::run::spawned::on_threads;
use super::run::{Cooperative, Each, Run, Spawned, Stopping, cooperative};
use super::verdict::failed;
use super::{Client, Error};
use crate::call::{self, Answer, Ask, BadServiceName, CallError, Content, Failed, Payload, Serve, envelope};
use crate::driver::message::{Completion, ToDriver};
use crate::driver::source::Source;
use crate::id::BrokerId;
use crate::op::{RejectReason, Verdict};
use crate::sync::Arc;
use crate::time::Wall;
use crate::topic::Trace;

/// A named request/reply service. Created by [`Client::service`], and cheap to clone.
///
/// Any number of processes can [`serve`](Self::serve) it, and each [`call`](Self::call) reaches one of them through one
/// of the brokers. Requests and replies are text. [`call_bytes`](Self::call_bytes) exchanges bytes and headers, and
/// `call_json` and `serve_json` (feature `serde`) exchange JSON values.
///
/// ```
/// # use flota_core::driver::{Client, Error, Request};
/// // In one or more server processes:
/// # async fn server(client: Client) -> Result<(), Error> {
/// client.service("upper").serve(|request: Request| async move { request.body().to_uppercase() }).await?;
/// # Ok(())
/// # }
///
/// // In the caller:
/// # async fn caller(client: Client) -> Result<(), Error> {
/// let answer = client.service("upper").call("hello").await?;
/// assert_eq!(answer.content.body, "HELLO");
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a service handle does nothing until you use `call` or `serve`"]
pub struct Service {
    client: Client,
    name: Arc<str>,
    spec: Result<Arc<call::Service>, BadServiceName>,
    timeout: Duration,
    own_channels: bool,
    accepts_binary: bool,
    handlers: Handlers,
}

impl Client {
    /// Returns a handle to the service `name`. With an invalid name, operations fail with [`Error::ServiceName`].
    pub fn service(&self, name: &str) -> Service {
        Service {
            client: self.clone(),
            name: name.into(),
            spec: call::Service::new(name),
            timeout: Duration::from_secs(10),
            own_channels: false,
            accepts_binary: false,
            handlers: Handlers::default(),
        }
    }

    /// Calls a service and waits up to 10 s for the reply. This is shorthand for [`Service::call`] with default
    /// settings.
    ///
    /// # Errors
    ///
    /// As for [`Service::call`].
    pub async fn call(&self, service: &str, request: impl Into<Content>) -> Result<Answer, Error> {
        self.service(service).call(request).await
    }
}

impl Service {
    /// Sets how long a call waits for its reply, including the wait for a broker. Default: 10 s.
    ///
    /// If the client's backlog is full, a call first waits up to the same time for room.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Uses a separate reply list for each call, so that servers of other systems can reply.
    ///
    /// By default, calls share a reply list, which makes thousands of concurrent calls cheap. That requires a server
    /// that echoes the request's `id` field, as Flota's servers do.
    pub fn compatible(mut self) -> Self {
        self.own_channels = true;
        self
    }

    /// Passes requests that are not UTF-8 to the handler, which reads them with [`Request::bytes`]. By default their
    /// callers get an error, because [`Request::body`] would be empty.
    pub fn accept_binary(mut self) -> Self {
        self.accepts_binary = true;
        self
    }

    /// Sets the maximum number of requests that are fetched but not yet answered; they are also limited to about 16
    /// MiB. By default the limit adapts to `concurrency`, like [`Group::in_flight`](crate::driver::Group::in_flight).
    pub fn in_flight(mut self, requests: u32) -> Self {
        self.handlers.in_flight = Some(requests);
        self
    }

    /// Sets how many handlers run at once, at least 1. Default: `in_flight` if set, otherwise 256.
    pub fn concurrency(mut self, handlers: u32) -> Self {
        self.handlers.concurrency = Some(handlers);
        self
    }

    /// Sets how long a handler may run before it is cancelled and the caller receives an error. Default: 25 s.
    pub fn handler_timeout(mut self, timeout: Duration) -> Self {
        self.handlers.timeout = Some(timeout);
        self
    }

    /// Sets how long running handlers may continue after [`Stopper::stop`](crate::driver::Stopper::stop). Default: 10
    /// s.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.handlers.grace = Some(grace);
        self
    }

    /// Sends a request and waits for the reply. `request` is a `&str`, a `String` or a [`Content`].
    ///
    /// A request that may have been stored is never sent again: it may have been handled, and only the caller knows
    /// whether repeating it is safe. Dropping the future does not cancel a submitted request; its reply is discarded.
    ///
    /// # Errors
    ///
    /// - [`Error::Call`] if the call timed out, the server reported an error or replied with binary data, or the
    ///   broker was unavailable or lost.
    /// - [`Error::ServiceName`] or [`Error::Rejected`] if the name is invalid, the request is too large or the backlog
    ///   stayed full.
    /// - [`Error::Stopped`] if the client is closed.
    pub async fn call(&self, request: impl Into<Content>) -> Result<Answer, Error> {
        let Answer { content, server, think_time } = self.ask(request.into()).await?;
        match envelope::to_text(content) {
            Ok(content) => Ok(Answer { content, server, think_time }),
            Err(error) => Err(Error::Call(CallError::Failed(Failed { server, error }.into()))),
        }
    }

    /// Like [`call`](Self::call), for a request and a reply with any bytes and headers.
    ///
    /// The server must [accept binary requests](Self::accept_binary). One of an earlier release ignores headers, and drops a
    /// binary request with a warning, so that the call times out.
    ///
    /// ```
    /// # use flota_core::call::Payload;
    /// # use flota_core::driver::{Client, Error};
    /// # async fn example(client: Client, photo: Vec<u8>) -> Result<(), Error> {
    /// let thumbnail = client.service("resize").call_bytes(Payload::new(photo).with_header("width", "64")).await?;
    /// println!("{} bytes", thumbnail.body().len());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`call`](Self::call).
    pub async fn call_bytes(&self, request: impl Into<Payload>) -> Result<Payload, Error> {
        self.ask(request.into().into()).await.map(Payload::from)
    }

    async fn ask(&self, content: Content) -> Result<Answer, Error> {
        let service = self.spec.clone().map_err(Error::ServiceName)?;
        let ask = Ask { service, content, timeout: self.timeout, own_channel: self.own_channels };
        let weight = ask.content.body.len();
        let (span, trace) = self.client.spans.as_ref().map(|spans| spans.call(&self.name)).unwrap_or_default();
        let inbox = self.client.inbox();
        let mut submit = inbox.submit(weight, move |ticket| ToDriver::Ask { ask: ask.into(), trace, ticket });
        let mut backlog_timer = None;
        let completion = poll_fn(|cx| {
            let completion = Pin::new(&mut submit).poll(cx);
            if completion.is_pending() && submit.is_in_line() {
                let backlog_timer = backlog_timer.get_or_insert_with(|| inbox.timer(self.timeout));
                return Pin::new(backlog_timer).poll(cx).map(|_| Ok(Completion::Rejected(RejectReason::BacklogFull)));
            }
            completion
        });
        span.finish_call(match completion.await {
            Ok(Completion::Answered(result)) => result.map_err(Error::Call),
            Ok(Completion::Rejected(why)) => Err(Error::Rejected(why)),
            _ => Err(Error::Stopped),
        })
    }

    /// Returns a runner that replies to each request with the result of `handler`; see [`IntoAnswer`]. If the handler
    /// returns an error, panics or times out, the caller receives an error with the reason.
    ///
    /// Servers share the requests, and each request goes to one of them. If that server is unresponsive for 5 s,
    /// another one handles the request too, and the first reply wins.
    ///
    /// A broker wakes one waiting server per request, so the cost of a call barely depends on the number of servers or
    /// brokers. An idle server costs each broker about 15 commands a second, and fewer than 5 from 60 servers on. Every
    /// server watches for dead ones, so a takeover is as prompt after most servers have died.
    ///
    /// The runner continues until you [stop](Run::stopper) it or close the client. Prefetched requests then go to other
    /// servers.
    pub fn serve<H, F>(&self, mut handler: H) -> Run<Each<impl FnMut(Job) -> Answering<F> + use<H, F>>, Answering<F>>
    where
        H: FnMut(Request) -> F,
        F: Future<Output: IntoAnswer>,
    {
        let accepts_binary = self.accepts_binary;
        let start = move |job: Job| Answering(Request::admit(job, accepts_binary).map(&mut handler).map(Box::pin));
        Run::new(self.plan(Handlers::for_run), Each(start))
    }

    /// Like [`serve`](Self::serve), for a plain function that computes or blocks; see
    /// [`Group::run_blocking`](crate::driver::Group::run_blocking).
    pub fn serve_blocking<H, R>(&self, handler: H) -> Run<Each<impl FnMut(Job) -> Spawned + use<H, R>>, Spawned>
    where
        H: Fn(Request) -> R + Send + Sync + 'static,
        R: IntoAnswer,
    {
        let accepts_binary = self.accepts_binary;
        on_threads(self.plan(|handlers| handlers.for_threads(&self.client)), move |job| {
            Request::admit(job, accepts_binary).map_or_else(not_text, |request| handler(request).into_answer())
        })
    }

    /// Like [`serve`](Self::serve), for a handler that is asked to stop instead of being dropped; see
    /// [`Group::run_cooperative`](crate::driver::Group::run_cooperative).
    #[allow(clippy::type_complexity, reason = "an alias cannot name the closure")]
    pub fn serve_cooperative<H, F>(
        &self,
        mut handler: H,
    ) -> Run<Each<impl FnMut(Job) -> Cooperative<Answering<F>> + use<H, F>>, Cooperative<Answering<F>>>
    where
        H: FnMut(Request, Stopping) -> F,
        F: Future<Output: IntoAnswer>,
    {
        let accepts_binary = self.accepts_binary;
        cooperative::runner(self.plan(Handlers::for_run), move |job, stopping| {
            Answering(Request::admit(job, accepts_binary).map(|request| Box::pin(handler(request, stopping))))
        })
    }

    pub(super) fn plan(&self, bounds: impl FnOnce(Handlers) -> Bounds) -> Plan {
        let bounds = bounds(self.handlers);
        let handler_timeout = self.handlers.timeout.unwrap_or(Duration::from_secs(25));
        let serve = |service| Serve { service, in_flight: bounds.in_flight, handler_timeout };
        let source = self.spec.clone().map(serve).map(Source::Service).map_err(Error::ServiceName);
        self.handlers.plan(&self.client, source, bounds, Origin::new(self.client.inbox(), &self.name, "".into()))
    }
}

/// A type that a service handler can return: a `String`, a [`Content`], a [`Payload`], or a `Result` of one of them.
///
/// The caller receives an error's text as [`CallError::Failed`].
pub trait IntoAnswer {
    /// Converts the handler's result into a verdict on the request.
    fn into_answer(self) -> Verdict;
}

impl IntoAnswer for String {
    fn into_answer(self) -> Verdict {
        Verdict::Answer(self.into())
    }
}

impl IntoAnswer for Content {
    fn into_answer(self) -> Verdict {
        Verdict::Answer(self)
    }
}

impl IntoAnswer for Payload {
    fn into_answer(self) -> Verdict {
        Verdict::Answer(self.into())
    }
}

impl<T: Into<Content>, E: Display + 'static> IntoAnswer for Result<T, E> {
    fn into_answer(self) -> Verdict {
        self.map_or_else(|error| failed(&error), |answer| Verdict::Answer(answer.into()))
    }
}

/// The future of one [`Service::serve`] handler. It appears only in that method's return type.
#[derive(Debug)]
pub struct Answering<F>(Option<Pin<Box<F>>>);

impl<F: Future<Output: IntoAnswer>> Future for Answering<F> {
    type Output = Verdict;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Verdict> {
        match &mut self.0 {
            Some(handler) => handler.as_mut().poll(cx).map(IntoAnswer::into_answer),
            None => Poll::Ready(not_text()),
        }
    }
}

fn not_text() -> Verdict {
    Verdict::Reject { reason: "the request is not UTF-8, and this server accepts only text".into() }
}

/// A request passed to a [`Service::serve`] handler.
#[must_use = "the caller is waiting for a reply"]
pub struct Request(Job);

impl Request {
    pub(super) fn new(job: Job) -> Self {
        Self(job)
    }

    /// Returns `None` if the handler cannot read the request.
    fn admit(job: Job, accepts_binary: bool) -> Option<Self> {
        (accepts_binary || job.text().is_ok()).then(|| Self::new(job))
    }

    /// Returns the service's name.
    #[must_use]
    pub fn service(&self) -> &str {
        self.0.topic()
    }

    /// Returns the request's body as text. It is empty for a [binary request](Service::accept_binary).
    #[must_use]
    pub fn body(&self) -> &str {
        self.0.text().unwrap_or_default()
    }

    /// Returns the request's body as bytes.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        self.0.body()
    }

    /// Returns the names and values of the headers, in order. They include the [trace context](Self::trace).
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.headers().filter_map(|(name, value)| Some((name, core::str::from_utf8(value).ok()?)))
    }

    /// Returns the value of the first header with this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.0.header_str(name)
    }

    /// Returns the body's media type, such as `application/json`, if the caller set one.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        core::str::from_utf8(self.0.field(b"content_type")?).ok()
    }

    /// Returns the caller's W3C trace context, if it sent one; see [`Options::propagator`](crate::options::Options::propagator).
    #[must_use]
    pub fn trace(&self) -> Option<Trace> {
        self.0.trace()
    }

    /// Returns when the request was sent, by the caller's clock, if the caller gave a time.
    #[must_use]
    pub fn sent_at(&self) -> Option<Wall> {
        core::str::from_utf8(self.0.field(b"date")?).ok()?.parse().ok().filter(|ms| *ms != 0).map(Wall)
    }

    /// Returns the broker that carried the request. [`Client::fleet`] has its address.
    #[must_use]
    pub fn broker(&self) -> BrokerId {
        self.0.broker()
    }

    /// Leaves the request to another server because this one cannot handle any now, as
    /// [`Job::release_and_pause`] does for a message. Pauses last at most 2 s. The handler's result is then ignored.
    pub fn release_and_pause(self, reason: impl AsRef<str>) -> Receipt {
        self.0.release_and_pause(reason)
    }
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").field("service", &self.0.topic()).field("body", &self.body()).finish_non_exhaustive()
    }
}
