//! List queues that interoperate with `@imqueue/core` (feature `lists`).

pub(crate) mod envelope;
mod mail;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::future::{Future, poll_fn};
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use futures_core::Stream;
use serde::Serialize;

pub use self::mail::Mail;
use super::group::Plan;
use super::job::{Job, Origin};
use super::run::capacity::{Bounds, Handlers, Jobs};
use super::run::spawned::on_threads;
use super::run::{Each, Run, Spawned};
use super::sends::Sends;
use super::verdict::IntoVerdict;
use super::{Client, Error, Stopped, stored};
use crate::config::Config;
use crate::driver::source::Source;
use crate::key::Key;
use crate::list::{BadListName, ListSpec, ListSub, PREFIX, Push};
use crate::name::MessageId;
use crate::op::{Op, Stored};
use crate::rng::{Purpose, Rng, Seed};
use crate::send::Policy;
use crate::sync::{Arc, Mutex};
use crate::topic::When;

/// State shared by all list queue handles of a client.
#[derive(Debug)]
pub(crate) struct Sender {
    /// The default `from` field of pushed messages.
    service: Arc<str>,
    ids: Mutex<Rng>,
}

impl Sender {
    pub(crate) fn new(config: &Config, seed: Seed) -> Self {
        let service = config.service.as_deref().unwrap_or("flota").into();
        Self { service, ids: Mutex::new(Rng::new(seed, Purpose::ListIds)) }
    }

    /// Generates a random UUID, as `@imqueue/core` does.
    fn id(&self) -> MessageId {
        let mut random = [0; 16];
        self.ids.lock().fill(&mut random);
        MessageId(*uuid::Builder::from_random_bytes(random).as_uuid().as_bytes())
    }
}

/// A work queue on Redis lists, compatible with the Node.js library `@imqueue/core`. Created by [`Client::list`], and
/// cheap to clone.
///
/// ```
/// # use flota_core::driver::{Client, Error, HandlerResult, Mail};
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # struct Email { to: String }
/// # async fn deliver(_: Email) -> Result<(), std::io::Error> { Ok(()) }
/// async fn handle(mail: Mail) -> HandlerResult {
///     deliver(mail.json()?).await?;
///     Ok(())
/// }
///
/// # async fn example(client: Client) -> Result<(), Error> {
/// let emails = client.list("emails");
/// emails.push(&Email { to: "ada@example.com".into() }).await?;
/// emails.run(handle).await?;
/// # Ok(())
/// # }
/// ```
///
/// Each message is delivered to one consumer, at least once. It stays on its broker while it is in flight, so a
/// consumer that dies loses nothing. One producer's messages arrive in order only if they are all stored on the same
/// broker.
///
/// # Recovery
///
/// A message in flight has a key of its own, which only `SCAN` can find. Consumers scan all keys only after one of them
/// has died or lost its connection. Otherwise the consumers of a queue together read 20,000 keys every 10 s on each
/// broker.
///
/// - The messages of a dead Flota consumer return within 101 s. The scan starts 30 to 40 s after its last heartbeat, so
///   it adds time only if it takes more than 50 s. After a broker starts or returns, consumers first get up to 35 s to
///   renew their leases.
/// - `@imqueue/core` workers and older Flota versions send no heartbeats. Their messages return after their deadline,
///   plus up to 10 s for every 20,000 keys of the broker. Those clients run their own scans, so this applies only when
///   none of them is left. They also recover the messages of Flota consumers.
///
/// # Many consumers
///
/// A broker wakes one waiting consumer per message, so the cost of a message barely depends on the number of consumers
/// or brokers. One consumer per broker moves the delayed messages, and each of the others looks for an overdue one once
/// a second. An idle consumer costs each broker about 2 commands a second.
#[derive(Clone, Debug)]
#[must_use = "a list handle does nothing until you call `push`, `run` or `subscribe`"]
pub struct List {
    pub(in crate::driver) client: Client,
    name: Arc<str>,
    spec: Result<Arc<ListSpec>, BadListName>,
    from: Arc<str>,
    owner: Option<Arc<str>>,
    gzip: bool,
    safe: bool,
    policy: Policy,
    wait: Option<Duration>,
    handlers: Handlers,
    retry_after: Option<Duration>,
}

impl Client {
    /// Returns a handle to the list queue `name`. With an invalid name, operations fail with [`Error::ListName`].
    pub fn list(&self, name: &str) -> List {
        List {
            client: self.clone(),
            name: name.into(),
            spec: ListSpec::new(PREFIX, name),
            from: Arc::clone(&self.sender().service),
            owner: None,
            gzip: false,
            safe: true,
            policy: Policy::default(),
            wait: None,
            handlers: Handlers::default(),
            retry_after: None,
        }
    }
}

impl List {
    /// Sets the key prefix, like the `prefix` option of `@imqueue/core`. Default: `imq`.
    pub fn prefix(mut self, prefix: &str) -> Self {
        self.spec = ListSpec::new(prefix, &self.name);
        self
    }

    /// Sets the `from` field of pushed messages: the queue that consumers should reply to. Default: the configured
    /// service name, or `flota`.
    pub fn from(mut self, queue: &str) -> Self {
        self.from = queue.into();
        self
    }

    /// Replaces `pid:PID:host:HOST` in key and connection names, so that simulated runs are repeatable.
    #[doc(hidden)]
    pub fn owner(mut self, owner: &str) -> Self {
        self.owner = Some(owner.into());
        self
    }

    /// Compresses pushed messages, like the `useGzip` option of `@imqueue/core`.
    ///
    /// An `@imqueue/core` consumer must use the same setting as the producer. Flota's consumers detect compression.
    pub fn gzip(mut self) -> Self {
        self.gzip = true;
        self
    }

    /// Removes messages from the broker when they are read, like `@imqueue/core` without `safeDelivery`.
    ///
    /// This halves the broker's work, but a consumer that dies loses its in-flight messages and those being sent to it.
    pub fn at_most_once(mut self) -> Self {
        self.safe = false;
        self
    }

    /// Sets what happens if the connection is lost before the broker confirms a push. Default: [`Policy::AtLeastOnce`],
    /// which pushes the message again.
    pub fn policy(mut self, policy: Policy) -> Self {
        self.policy = policy;
        self
    }

    /// Sets how long a push waits for a ready broker. Default: `timing.send_init` in the configuration, normally 30 s.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// Sets the maximum number of messages that are fetched but not yet settled. By default the limit adapts to
    /// `concurrency`, like [`Group::in_flight`](crate::driver::Group::in_flight).
    pub fn in_flight(mut self, messages: u32) -> Self {
        self.handlers.in_flight = Some(messages);
        self
    }

    /// Stops prefetching when the messages in flight total this many bytes. Default: 32 MiB.
    ///
    /// Handlers that you requested explicitly, with `concurrency` or a runner's `in_flight`, get their messages
    /// regardless.
    pub fn prefetch_bytes(mut self, bytes: u64) -> Self {
        self.handlers.bytes = Some(bytes);
        self
    }

    /// Sets how many handlers run at once. The defaults are those of
    /// [`Group::concurrency`](crate::driver::Group::concurrency).
    pub fn concurrency(mut self, handlers: u32) -> Self {
        self.handlers.concurrency = Some(handlers);
        self
    }

    /// Sets how long a handler may run before it is cancelled and its message is retried. Default: 25 s.
    pub fn handler_timeout(mut self, timeout: Duration) -> Self {
        self.handlers.timeout = Some(timeout);
        self
    }

    /// Sets the delay before a failed message is delivered again. There is no limit on retries. Default: 1 s.
    pub fn retry_after(mut self, delay: Duration) -> Self {
        self.retry_after = Some(delay);
        self
    }

    /// Sets how long running handlers may continue after [`Stopper::stop`](crate::driver::Stopper::stop). Default: 10
    /// s.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.handlers.grace = Some(grace);
        self
    }

    /// Pushes `message` as JSON, and waits until a broker has stored it. `@imqueue/core` consumers expect a JSON
    /// object.
    ///
    /// # Errors
    ///
    /// [`Error::Encode`] if `message` cannot be serialized, [`Error::ListName`] if the queue name is invalid; otherwise
    /// as for [`Topic::send`](crate::driver::Topic::send).
    pub async fn push<T: Serialize + ?Sized>(&self, message: &T) -> Result<Stored, Error> {
        self.push_when(message, When::Now).await
    }

    /// Pushes a message for delivery after a delay, or at a time on the broker's clock.
    ///
    /// While the queue has a consumer, the message arrives on time. If the delay is under 1 s, it may be up to 1 s
    /// late. The delay starts when the broker stores the message, so equal delays keep their order on that broker.
    ///
    /// # Errors
    ///
    /// As for [`push`](Self::push).
    pub async fn push_when<T: Serialize + ?Sized>(&self, message: &T, when: When) -> Result<Stored, Error> {
        let (submit, span) = self.client.submit_send(self.op(message, when)?);
        span.finish_send(stored(submit.await.ok()))
    }

    /// Pushes the messages in order, and returns their results in the same order; see
    /// [`Topic::send_all`](crate::driver::Topic::send_all).
    pub async fn push_all<I>(&self, messages: I, when: When) -> Vec<Result<Stored, Error>>
    where
        I: IntoIterator,
        I::Item: Serialize,
    {
        let ops = messages.into_iter().map(|message| self.op(&message, when));
        self.client.store_all(ops, false).await
    }

    /// Pushes a stream of tagged messages in order, and returns each result as soon as it is known; see
    /// [`Topic::send_stream`](crate::driver::Topic::send_stream).
    pub fn push_stream<'a, T, M: Serialize>(
        &self,
        messages: impl Stream<Item = (T, M)> + Send + 'a,
        when: When,
    ) -> Sends<'a, T> {
        let list = self.clone();
        Sends::new(&self.client, messages, move |message: M| list.op(&message, when))
    }

    fn op<T: Serialize + ?Sized>(&self, message: &T, when: When) -> Result<Op, Error> {
        let (list, id) = (self.spec()?, self.client.sender().id());
        let body = envelope::encode(id, &self.from, message, self.gzip);
        let body = body.map_err(|error| Error::Encode(error.to_string()))?;
        Ok(Push { list, id, body, when, policy: self.policy, wait: self.wait }.into())
    }

    /// Returns a stream of messages, which you settle yourself.
    ///
    /// # Errors
    ///
    /// If the queue name is invalid, the client has too many subscriptions, or the client is closed.
    pub async fn subscribe(&self) -> Result<Mails, Error> {
        let bounds = self.handlers.for_stream();
        let source = self.sub(bounds.in_flight)?.into();
        Ok(Mails { jobs: Jobs::open(&self.client, source, bounds, self.origin()).await? })
    }

    /// Returns a runner that calls `handler` for each message, up to [`concurrency`](Self::concurrency) at once.
    ///
    /// The handler's result settles the message, as in [`Group::run`](crate::driver::Group::run). A rejected message
    /// moves to the [`rejected`](Self::rejected) list.
    pub fn run<H, F>(&self, mut handler: H) -> Run<Each<impl FnMut(Job) -> F + use<H, F>>, F>
    where
        H: FnMut(Mail) -> F,
        F: Future<Output: IntoVerdict>,
    {
        Run::new(self.plan(self.handlers.for_run()), Each(move |job: Job| handler(Mail::new(job))))
    }

    /// Like [`run`](Self::run), for a plain function that computes or blocks; see
    /// [`Group::run_blocking`](crate::driver::Group::run_blocking).
    pub fn run_blocking<H, R>(&self, handler: H) -> Run<Each<impl FnMut(Job) -> Spawned + use<H, R>>, Spawned>
    where
        H: Fn(Mail) -> R + Send + Sync + 'static,
        R: IntoVerdict,
    {
        on_threads(self.plan(self.handlers.for_threads(&self.client)), move |job| {
            handler(Mail::new(job)).into_verdict()
        })
    }

    fn plan(&self, bounds: Bounds) -> Plan {
        self.handlers.plan(&self.client, self.sub(bounds.in_flight).map(Source::List), bounds, self.origin())
    }

    /// Returns the key of the Redis list that holds rejected messages on each broker. Only Flota uses this list,
    /// because `@imqueue/core` has no dead letters.
    ///
    /// # Errors
    ///
    /// [`Error::ListName`] if the queue name is invalid.
    pub fn rejected(&self) -> Result<Key, Error> {
        Ok(self.spec()?.rejected())
    }

    pub(in crate::driver) fn spec(&self) -> Result<Arc<ListSpec>, Error> {
        self.spec.clone().map_err(Error::ListName)
    }

    fn sub(&self, in_flight: u32) -> Result<ListSub, Error> {
        let mut sub = ListSub::new(self.spec()?, &self.owner.clone().unwrap_or_else(|| owner().into()));
        sub.in_flight = in_flight;
        sub.safe = self.safe;
        sub.handler_timeout = self.handlers.timeout.unwrap_or(sub.handler_timeout);
        sub.retry_after = self.retry_after.unwrap_or(sub.retry_after);
        Ok(sub)
    }

    fn origin(&self) -> Arc<Origin> {
        Origin::new(self.client.inbox(), &self.name, "".into())
    }
}

/// Identifies this process in the format of `@imqueue/core`, which splits names at colons.
fn owner() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").ok().or_else(|| std::env::var("HOSTNAME").ok());
    let plain = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-') { c } else { '-' };
    let host: String = host.as_deref().unwrap_or("localhost").trim().chars().map(plain).take(64).collect();
    format!("pid:{}:host:{host}", std::process::id())
}

/// A [`Stream`] of the messages of a list queue. Created by [`List::subscribe`].
///
/// Dropping it releases prefetched messages immediately, and you have 5 s to settle those that you hold. Use
/// [`close`](Self::close) to wait for that.
#[must_use = "dropping the stream stops consuming"]
pub struct Mails {
    jobs: Jobs,
}

impl Mails {
    /// Waits for the next message. Returns `None` when the client is closed.
    pub async fn next(&mut self) -> Option<Mail> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Stops consuming. Prefetched messages are released immediately, and you have `grace` to settle those that you
    /// hold. Resolves when no message is in flight and the settlements have been flushed to the brokers.
    ///
    /// # Errors
    ///
    /// [`Stopped`] if the client was closed meanwhile, which releases all messages.
    pub async fn close(self, grace: Duration) -> Result<(), Stopped> {
        self.jobs.feed.stop(grace).await
    }
}

impl fmt::Debug for Mails {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mails").field("list", &self.jobs.origin.topic).finish_non_exhaustive()
    }
}

impl Stream for Mails {
    type Item = Mail;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Mail>> {
        self.jobs.poll_next(cx).map(|next| next.map(Mail::new))
    }
}
