//! Services as an application holds them: calling them, and serving them.

use alloc::boxed::Box;
use alloc::string::String;
use core::fmt::{self, Display};
use core::future::{Future, poll_fn};
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use super::group::Plan;
use super::job::{Job, Origin};
use super::run::capacity::Capacity;
use super::run::{Each, Run};
use super::verdict::failed;
use super::{Client, Error};
use crate::call::{self, Answer, Ask, BadServiceName, Content, Serve};
use crate::driver::message::{Completion, Message, Source};
use crate::id::BrokerId;
use crate::op::{Reject, Verdict};
use crate::sync::Arc;

/// A service over the whole fleet: whoever serves it answers, through whichever broker. Made by [`Client::service`]; cheap to
/// clone.
///
/// ```
/// # use flota_core::driver::{Client, Error, Request};
/// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// // In one process, or in many that share the load:
/// let echo = client.service("echo").serve(|request: Request| async move {
///     Ok::<_, std::io::Error>(request.body().to_uppercase())
/// });
/// # drop(echo);
/// // In another one:
/// let answer = client.call("echo", "hello").await?;
/// println!("{} by {}", answer.content.body, answer.server);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "it does nothing by itself"]
pub struct Service {
    client: Client,
    name: Arc<str>,
    spec: Result<Arc<call::Service>, BadServiceName>,
    timeout: Duration,
    own_channels: bool,
    capacity: Capacity,
    handler_timeout: Duration,
    grace: Duration,
}

impl Client {
    /// The service of this name. A name that cannot be one is said when the service is used.
    pub fn service(&self, name: &str) -> Service {
        Service {
            client: self.clone(),
            name: name.into(),
            spec: call::Service::new(name),
            timeout: Duration::from_secs(10),
            own_channels: false,
            capacity: Capacity::default(),
            handler_timeout: Duration::from_secs(25),
            grace: Duration::from_secs(10),
        }
    }

    /// Calls a service and waits up to ten seconds for the answer: [`Service::call`] of [`service`](Self::service), where
    /// there is more to say.
    ///
    /// # Errors
    ///
    /// Why there is no answer; [`Error::Call`] has the details.
    pub async fn call(&self, service: &str, request: impl Into<Content>) -> Result<Answer, Error> {
        self.service(service).call(request).await
    }
}

impl Service {
    /// How long a call waits for its answer, the wait for a broker included. Default 10 s. Where so much is under way that
    /// a call has to wait for room first, it does so for that long at most.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Calls servers of other systems, too: each answer comes to a list of its own. Without it a server must repeat the
    /// field `id` of a request, as Flota's do, and thousands of calls at once cost no more than one by one.
    pub fn compatible(mut self) -> Self {
        self.own_channels = true;
        self
    }

    /// The most requests fetched and not yet answered, within about 16 MiB. By default it follows `concurrency`, as
    /// [`Group::in_flight`](crate::driver::Group::in_flight) does.
    pub fn in_flight(mut self, requests: u32) -> Self {
        self.capacity.in_flight = Some(requests);
        self
    }

    /// The most handlers at once; at least 1. Default: `in_flight` if that is set, else 256.
    pub fn concurrency(mut self, handlers: u32) -> Self {
        self.capacity.concurrency = Some(handlers);
        self
    }

    /// How long a handler may take before it is dropped and the caller is told that it failed. Default 25 s.
    pub fn handler_timeout(mut self, timeout: Duration) -> Self {
        self.handler_timeout = timeout;
        self
    }

    /// How long running handlers may go on when the server is stopped. Default 10 s.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Sends a request and waits for its answer. It is never repeated.
    ///
    /// Dropped, it takes its course, and its answer goes nowhere.
    ///
    /// # Errors
    ///
    /// Why there is no answer; [`Error::Call`] has the details, a failure that the server reports among them.
    pub async fn call(&self, request: impl Into<Content>) -> Result<Answer, Error> {
        let service = self.spec.clone().map_err(Error::ServiceName)?;
        let ask = Ask { service, content: request.into(), timeout: self.timeout, own_channel: self.own_channels };
        let weight = ask.content.body.len();
        let inbox = self.client.inbox();
        let mut submit = inbox.submit(weight, move |ticket| Message::Ask { ask: ask.into(), ticket });
        let mut patience = None;
        let ended = poll_fn(|cx| {
            let ended = Pin::new(&mut submit).poll(cx);
            if ended.is_pending() && submit.is_in_line() {
                let after = self.timeout;
                let wake = |ticket| Message::WakeAt { after, ticket };
                let patience = patience.get_or_insert_with(|| inbox.push_with_ticket(wake));
                return Pin::new(patience).poll(cx).map(|_| Ok(Completion::Rejected(Reject::BacklogFull)));
            }
            ended
        });
        match ended.await {
            Ok(Completion::Answered(result)) => result.map_err(Error::Call),
            Ok(Completion::Rejected(why)) => Err(Error::Rejected(why)),
            _ => Err(Error::Stopped),
        }
    }

    /// Answers every request with what `handler` returns: a text, or a [`Content`] that says what sort of text it is. An
    /// error, a panic and a handler that takes too long are the answer that it failed.
    ///
    /// Any number of servers share the requests. Each is handled by one of them; by another one as well if the first falls
    /// silent for five seconds, and then the first answer counts. It goes on until [`Run::stopper`] ends it or the client is
    /// closed: requests that no handler has begun on go to other servers.
    pub fn serve<H, F>(&self, mut handler: H) -> Run<Each<impl FnMut(Job) -> Answering<F> + use<H, F>>, Answering<F>>
    where
        H: FnMut(Request) -> F,
        F: Future<Output: IntoAnswer>,
    {
        Run::new(self.plan(), Each(move |job: Job| Answering(Box::pin(handler(Request::new(job))))))
    }

    pub(super) fn plan(&self) -> Plan {
        let bounds = self.capacity.of_run();
        let serve = |service| Serve { service, in_flight: bounds.in_flight, handler_timeout: self.handler_timeout };
        let (inbox, topic) = (Arc::clone(self.client.inbox()), Arc::clone(&self.name));
        Plan {
            client: self.client.clone(),
            source: self.spec.clone().map(serve).map(Source::Service).map_err(Error::ServiceName),
            bounds,
            grace: self.grace,
            origin: Arc::new(Origin { inbox, topic, group: "".into() }),
        }
    }
}

/// What a handler of a service may return: a text, a [`Content`], or a `Result` with one of them; its error is the answer that
/// the server failed, with the error's text.
pub trait IntoAnswer {
    /// The verdict on the request that it stands for.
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

impl<T: Into<Content>, E: Display + 'static> IntoAnswer for Result<T, E> {
    fn into_answer(self) -> Verdict {
        self.map_or_else(|error| failed(&error), |answer| Verdict::Answer(answer.into()))
    }
}

/// A handler of [`Service::serve`].
#[derive(Debug)]
pub struct Answering<F>(Pin<Box<F>>);

impl<F: Future<Output: IntoAnswer>> Future for Answering<F> {
    type Output = Verdict;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Verdict> {
        self.0.as_mut().poll(cx).map(IntoAnswer::into_answer)
    }
}

/// A request to a service that is served here.
#[must_use = "somebody waits for the answer"]
pub struct Request(Job);

impl Request {
    pub(super) fn new(job: Job) -> Self {
        Self(job)
    }

    /// The service's name.
    #[must_use]
    pub fn service(&self) -> &str {
        self.0.topic()
    }

    /// What was asked.
    #[must_use]
    pub fn body(&self) -> &str {
        // It comes out of a text.
        core::str::from_utf8(self.0.body()).unwrap_or_default()
    }

    /// What sort of text that is, as `application/json`, if its caller says so.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        core::str::from_utf8(self.0.field(b"content_type")?).ok()
    }

    /// The broker that it came through; [`Client::fleet`] knows its address.
    #[must_use]
    pub fn broker(&self) -> BrokerId {
        self.0.broker()
    }
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").field("service", &self.0.topic()).field("body", &self.body()).finish_non_exhaustive()
    }
}
