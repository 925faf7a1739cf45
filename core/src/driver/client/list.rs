//! List queues as an application holds them: what services with `@imqueue/core` take and send. With the feature `lists`.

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
use super::run::capacity::{Capacity, Jobs};
use super::run::{Each, Run};
use super::verdict::IntoVerdict;
use super::{Client, Error, Stopped, stored};
use crate::config::Config;
use crate::driver::message::Source;
use crate::key::Key;
use crate::list::{BadListName, ListSpec, ListSub, PREFIX, Push};
use crate::name::MessageId;
use crate::op::{Op, Stored};
use crate::rng::{Purpose, Rng, Seed};
use crate::send::Policy;
use crate::sync::{Arc, Mutex};
use crate::topic::When;

/// What all list queues of a client share.
#[derive(Debug)]
pub(crate) struct Sender {
    /// Who writes, as long as nobody says otherwise.
    service: Arc<str>,
    ids: Mutex<Rng>,
}

impl Sender {
    pub(crate) fn new(config: &Config, seed: Seed) -> Self {
        let service = config.service.as_deref().unwrap_or("flota").into();
        Self { service, ids: Mutex::new(Rng::new(seed, Purpose::ListIds)) }
    }

    /// A random UUID, as the other clients draw them.
    fn id(&self) -> MessageId {
        let mut random = [0; 16];
        self.ids.lock().fill(&mut random);
        MessageId(*uuid::Builder::from_random_bytes(random).as_uuid().as_bytes())
    }
}

/// A list queue over the whole fleet, the one that services with `@imqueue/core` have under this name. Made by
/// [`Client::list`]; cheap to clone.
///
/// ```
/// # use flota_core::driver::{Client, Error, Mail};
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # struct Letter { to: String }
/// # async fn deliver(_: Letter) -> Result<(), std::io::Error> { Ok(()) }
/// # async fn example(client: Client) -> Result<(), Error> {
/// let letters = client.list("letters");
/// letters.push(&Letter { to: "Ada".into() }).await?;
/// letters.run(|mail: Mail| async move {
///     deliver(mail.json()?).await?; // a retry
///     Ok::<_, Box<dyn std::error::Error + Send + Sync>>(())
/// }).await?;
/// # Ok(())
/// # }
/// ```
///
/// Each message is handled by one consumer, at least once: while it is in hand it stays on its broker. Messages of one
/// sender come in order only as long as one broker has them all.
#[derive(Clone, Debug)]
#[must_use = "it does nothing by itself"]
pub struct List {
    client: Client,
    name: Arc<str>,
    spec: Result<Arc<ListSpec>, BadListName>,
    from: Arc<str>,
    owner: Option<Arc<str>>,
    gzip: bool,
    safe: bool,
    policy: Policy,
    wait: Option<Duration>,
    capacity: Capacity,
    handler_timeout: Option<Duration>,
    retry_after: Option<Duration>,
    grace: Duration,
}

impl Client {
    /// The list queue of this name. A name that cannot be one is said when the queue is used.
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
            capacity: Capacity::default(),
            handler_timeout: None,
            retry_after: None,
            grace: Duration::from_secs(10),
        }
    }
}

impl List {
    /// What the other clients have as `prefix`. Default `imq`.
    pub fn prefix(mut self, prefix: &str) -> Self {
        self.spec = ListSpec::new(prefix, &self.name);
        self
    }

    /// The queue that consumers are to answer to. Default: the name of this service.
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

    /// Compresses what is pushed, as the other clients do with `useGzip`: both sides must say so, because they do not see by
    /// a message whether it is compressed. Flota does.
    pub fn gzip(mut self) -> Self {
        self.gzip = true;
        self
    }

    /// Takes messages out of their queue when they are read, as the other clients do without `safeDelivery`. It saves the
    /// broker half of its work, and whoever dies takes with it what it had in hand and what was on its way.
    pub fn at_most_once(mut self) -> Self {
        self.safe = false;
        self
    }

    /// What a push does when it may or may not have been stored. Default: it is stored again.
    pub fn policy(mut self, policy: Policy) -> Self {
        self.policy = policy;
        self
    }

    /// How long a push may wait for a broker. Default `Timing::send_init`.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// The most messages fetched and not yet settled. By default it follows `concurrency`, as
    /// [`Group::in_flight`](crate::driver::Group::in_flight) does.
    pub fn in_flight(mut self, messages: u32) -> Self {
        self.capacity.in_flight = Some(messages);
        self
    }

    /// Stops prefetching when the messages in flight have this size. Default 32 MiB. Handlers that were asked for, by
    /// `concurrency` or by a runner's `in_flight`, get their messages regardless.
    pub fn prefetch_bytes(mut self, bytes: u64) -> Self {
        self.capacity.bytes = Some(bytes);
        self
    }

    /// The most handlers at once, with the defaults of [`Group::concurrency`](crate::driver::Group::concurrency).
    pub fn concurrency(mut self, handlers: u32) -> Self {
        self.capacity.concurrency = Some(handlers);
        self
    }

    /// How long a handler of the runner may take before it is dropped and its message retried. Default 25 s.
    pub fn handler_timeout(mut self, timeout: Duration) -> Self {
        self.handler_timeout = Some(timeout);
        self
    }

    /// When a message comes again whose handler failed. Default 1 s.
    pub fn retry_after(mut self, delay: Duration) -> Self {
        self.retry_after = Some(delay);
        self
    }

    /// How long running handlers may go on when the runner is stopped. Default 10 s.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Stores a message on one broker. The other clients expect an object.
    ///
    /// # Errors
    ///
    /// Why it is not known to be stored; [`Error::Encode`] if the value has no JSON.
    pub async fn push<T: Serialize + ?Sized>(&self, message: &T) -> Result<Stored, Error> {
        self.push_when(message, When::Now).await
    }

    /// Stores a message that is to come after a while, or at a time of its broker's clock.
    ///
    /// As long as somebody consumes the queue it is late by a second at most, and only if it was to wait for less than that.
    ///
    /// # Errors
    ///
    /// As [`push`](Self::push).
    pub async fn push_when<T: Serialize + ?Sized>(&self, message: &T, when: When) -> Result<Stored, Error> {
        stored(self.client.submit(self.op(message, when)?).await.ok())
    }

    /// Stores many messages, in order, and says of each, in order, what came of it (see
    /// [`Topic::send_all`](crate::driver::Topic::send_all)).
    pub async fn push_all<I>(&self, messages: I, when: When) -> Vec<Result<Stored, Error>>
    where
        I: IntoIterator,
        I::Item: Serialize,
    {
        let ops = messages.into_iter().map(|message| self.op(&message, when));
        self.client.store_all(ops).await
    }

    fn op<T: Serialize + ?Sized>(&self, message: &T, when: When) -> Result<Op, Error> {
        let (list, id) = (self.spec()?, self.client.sender().id());
        let body = envelope::seal(id, &self.from, message, self.gzip);
        let body = body.map_err(|error| Error::Encode(error.to_string()))?;
        Ok(Push { list, id, body, when, policy: self.policy, wait: self.wait }.into())
    }

    /// Takes messages for a loop of your own.
    ///
    /// # Errors
    ///
    /// When the queue has no valid name, too many subscriptions exist, or the client was closed.
    pub async fn subscribe(&self) -> Result<Mails, Error> {
        let bounds = self.capacity.of_stream();
        let source = self.sub(bounds.in_flight)?.into();
        Ok(Mails { jobs: Jobs::open(&self.client, source, bounds, self.origin()).await? })
    }

    /// Handles every message with `handler`, as many at a time as [`concurrency`](Self::concurrency) says. Its result is the
    /// verdict, as with [`Group::run`](crate::driver::Group::run); what is rejected is put aside.
    pub fn run<H, F>(&self, mut handler: H) -> Run<Each<impl FnMut(Job) -> F + use<H, F>>, F>
    where
        H: FnMut(Mail) -> F,
        F: Future<Output: IntoVerdict>,
    {
        let bounds = self.capacity.of_run();
        let plan = Plan {
            client: self.client.clone(),
            source: self.sub(bounds.in_flight).map(Source::List),
            bounds,
            grace: self.grace,
            origin: self.origin(),
        };
        Run::new(plan, Each(move |job: Job| handler(Mail::new(job))))
    }

    /// How many messages lie in it, on all brokers that are ready; those in hand and those that wait for their time are not
    /// counted.
    ///
    /// # Errors
    ///
    /// When [no broker is available](crate::driver::Admin#unavailable-brokers), or a broker refuses the command.
    pub async fn length(&self) -> Result<u64, Error> {
        let list = self.spec()?;
        self.client.admin().queue_length(&list).await
    }

    /// Removes what lies in it and what waits for its time, on all brokers that are ready. What is in hand stays.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if a broker was unavailable, after clearing the others, and as [`length`](Self::length).
    pub async fn clear(&self) -> Result<(), Error> {
        let list = self.spec()?;
        self.client.admin().clear_queue(&list).await
    }

    /// The key of the list where each broker has messages that were rejected: whoever wants to see them asks for it.
    ///
    /// # Errors
    ///
    /// When the queue has no valid name.
    pub fn rejected(&self) -> Result<Key, Error> {
        Ok(self.spec()?.rejected())
    }

    fn spec(&self) -> Result<Arc<ListSpec>, Error> {
        self.spec.clone().map_err(Error::ListName)
    }

    fn sub(&self, in_flight: u32) -> Result<ListSub, Error> {
        let mut sub = ListSub::new(self.spec()?, &self.owner.clone().unwrap_or_else(|| owner().into()));
        sub.in_flight = in_flight;
        sub.safe = self.safe;
        sub.handler_timeout = self.handler_timeout.unwrap_or(sub.handler_timeout);
        sub.retry_after = self.retry_after.unwrap_or(sub.retry_after);
        Ok(sub)
    }

    fn origin(&self) -> Arc<Origin> {
        Arc::new(Origin { inbox: Arc::clone(self.client.inbox()), topic: Arc::clone(&self.name), group: "".into() })
    }
}

/// This process, as the other clients write it into names. They take it apart at colons.
fn owner() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").ok().or_else(|| std::env::var("HOSTNAME").ok());
    let plain = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-') { c } else { '-' };
    let host: String = host.as_deref().unwrap_or("localhost").trim().chars().map(plain).take(64).collect();
    format!("pid:{}:host:{host}", std::process::id())
}

/// The messages of a list queue as they come: a [`Stream`], or a loop around [`next`](Self::next).
///
/// Dropped, it gives back what was not taken from it, and for the rest there are five seconds to settle it.
/// [`close`](Self::close) waits for that.
#[must_use = "dropped, it takes nothing any more"]
pub struct Mails {
    jobs: Jobs,
}

impl Mails {
    /// The next message; `None` when the client was closed.
    pub async fn next(&mut self) -> Option<Mail> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Ends: what was not taken is given back at once, what was taken can be settled for as long as `grace`. Resolves when
    /// nothing is in hand any more and the brokers have heard it.
    ///
    /// # Errors
    ///
    /// When the client was closed meanwhile: it has given back everything.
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
