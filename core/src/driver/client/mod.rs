//! The client: what an application holds of a running driver.

pub(super) mod broadcast;
pub(super) mod group;
pub(super) mod job;
#[cfg(feature = "lists")]
pub(crate) mod list;
pub(super) mod run;
pub(super) mod service;
pub(super) mod topic;
#[cfg(feature = "serde")]
pub(super) mod typed;
pub(super) mod verdict;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use futures_core::Stream;

use super::admin;
#[cfg(feature = "lists")]
use super::client::list::Sender;
use super::inbox::{Credits, Handle, Inbox, Receipt, Submit, Ticket};
use super::message::{Completion, Events, FleetEvent, FleetView, Mailbox, Message, Queue, Source, Watcher};
use crate::announce::Guid;
use crate::call::{BadServiceName, CallError};
use crate::command::Command;
use crate::config::Endpoint;
use crate::id::BrokerId;
use crate::list::BadListName;
use crate::op::{Call, Op, OpError, Outcome, PartitionsDiffer, Prefetch, Reject, Send, Stored};
use crate::options::Options;
use crate::output::Unready;
use crate::reply::Reply;
use crate::rng::Seed;
use crate::stats::Stats;
use crate::sync::Arc;
use crate::time::Mono;
use crate::topic::BadName;

/// How long a driver goes on for what is under way when nobody has closed it: when its last handle is gone.
pub(super) const BACKGROUND_GRACE: Duration = Duration::from_secs(5);

/// A fleet of brokers, as an application holds it. Clones are the same client.
///
/// When the last clone is dropped, topics and subscriptions included, the driver finishes in the background what is
/// under way: it waits five seconds for it at most, and three more until brokers know what became of it.
/// [`close`](Self::close) waits for that and says what was left.
#[derive(Clone)]
pub struct Client {
    handle: Handle<Message, Completion>,
    fleet: Arc<FleetView>,
    admin: Arc<admin::Shared>,
    #[cfg(feature = "lists")]
    sender: Arc<Sender>,
}

impl Client {
    #[cfg_attr(not(feature = "lists"), allow(unused_variables, reason = "only list queues draw ids here"))]
    pub(super) fn new(options: &Options, seed: Seed) -> Self {
        let config = options.config();
        let credits = Credits {
            ops: config.limits.backlog_ops as usize,
            bytes: usize::try_from(config.limits.backlog_bytes).unwrap_or(usize::MAX),
        };
        Self {
            handle: Handle::new(&Inbox::new(credits)),
            fleet: Arc::new(FleetView::new()),
            admin: Arc::new(admin::Shared::new(options)),
            #[cfg(feature = "lists")]
            sender: Arc::new(Sender::new(config, seed)),
        }
    }

    /// Waits until a broker can be used, for as long as it takes.
    ///
    /// # Errors
    ///
    /// When the driver stops before that.
    pub async fn ready(&self) -> Result<(), Stopped> {
        self.until(|fleet| fleet.iter().any(|broker| broker.ready)).await
    }

    /// Waits until the fleet is as wanted; `wanted` is asked now and after every change.
    ///
    /// # Errors
    ///
    /// When the driver stops before that.
    pub async fn until(&self, wanted: impl Fn(&[BrokerInfo]) -> bool) -> Result<(), Stopped> {
        let mut watch = self.fleet.watch();
        if poll_fn(|cx| watch.poll_until(cx, &wanted)).await { Ok(()) } else { Err(Stopped) }
    }

    /// The members of the fleet as they were at its last change.
    #[must_use]
    pub fn fleet(&self) -> Arc<Vec<BrokerInfo>> {
        self.fleet.brokers()
    }

    /// Changes of the fleet and warnings, from now on.
    #[must_use]
    pub fn events(&self) -> FleetEvents {
        let events = Events::new();
        // A driver that is gone drops the watcher, which ends them.
        let _ = self.handle.push(Message::Watch(Watcher::new(&events)));
        FleetEvents(events)
    }

    /// The fleet and the engine's counters as they are at this moment.
    ///
    /// # Errors
    ///
    /// When the driver has stopped.
    pub async fn inspect(&self) -> Result<Inspection, Stopped> {
        match self.handle.push_with_ticket(Message::Inspect).await {
            Ok(Completion::Inspected(inspection)) => Ok(*inspection),
            _ => Err(Stopped),
        }
    }

    /// Stores a message, when a broker is there to take it. Submitted in the first poll, or when the backlog has room;
    /// dropped after that, the message takes its course.
    ///
    /// # Errors
    ///
    /// Why it is not known to be stored.
    pub async fn send(&self, send: Send) -> Result<Stored, Error> {
        stored(self.submit(Op::Send(send)).await.ok())
    }

    /// Runs a command on one broker: for administration. It is never repeated, and it must not block: it shares a
    /// connection with everything else that is said to that broker. A refusal of the server is an error here.
    ///
    /// For the same reason it must have exactly one answer and leave the connection as it is: `SUBSCRIBE`, `MONITOR`,
    /// `CLIENT REPLY`, `MULTI`, `SELECT` and their like are refused ([`Reject::NotOneAnswer`](crate::op::Reject)), and so is
    /// a command without words.
    ///
    /// In a namespace, pass keys without the prefix: see [`Call`].
    ///
    /// # Errors
    ///
    /// Whatever kept the command from being answered.
    pub async fn command(&self, broker: BrokerId, command: Command) -> Result<Reply, Error> {
        let answer = self.submit(Call { broker, command }.into()).await;
        match answer.map_or(Err(Error::Stopped), Completion::into_outcome)? {
            Outcome::Reply(reply) => Ok(reply),
            Outcome::Stored(_) => unreachable!("a call stores nothing"),
        }
    }

    /// The number of settlements that were still unconfirmed when their subscription ended, since the client started.
    /// Those messages may be delivered again. Releases are not counted.
    ///
    /// # Errors
    ///
    /// When the driver has stopped.
    pub async fn unconfirmed(&self) -> Result<u64, Stopped> {
        match self.handle.push_with_ticket(Message::Unconfirmed).await {
            Ok(Completion::Unconfirmed(count)) => Ok(count),
            _ => Err(Stopped),
        }
    }

    /// Closes the client. Consumers stop fetching and release prefetched messages; running handlers have `grace` to finish.
    ///
    /// Until the last message is settled, handlers can still send, push, publish and call. Services stop after the handlers
    /// of topics and lists, which may call them. Then new operations are refused, and those under way have the rest of
    /// `grace` plus 3 s.
    ///
    /// # Errors
    ///
    /// When the driver had stopped already.
    pub async fn close(self, grace: Duration) -> Result<CloseReport, Stopped> {
        match self.handle.push_with_ticket(|ticket| Message::Close { grace, ticket }).await {
            Ok(Completion::Closed(report)) => Ok(report),
            _ => Err(Stopped),
        }
    }

    // For the other handles.

    pub(crate) fn inbox(&self) -> &Arc<Mailbox> {
        &self.handle
    }

    #[cfg(feature = "lists")]
    pub(super) fn sender(&self) -> &Sender {
        &self.sender
    }

    pub(super) fn admin_shared(&self) -> &admin::Shared {
        &self.admin
    }

    pub(super) fn view(&self) -> &Arc<FleetView> {
        &self.fleet
    }

    /// Submits in its first poll, or when the backlog has room. Dropped after that, the operation takes its course.
    pub(crate) fn submit(&self, op: Op) -> Submit<'_, Message, Completion, impl FnOnce(Ticket) -> Message + use<>> {
        self.handle.submit(op.weight(), move |ticket| Message::Submit { op, ticket })
    }

    /// Subscribes; what arrives lies in the feed.
    pub(crate) async fn feed(&self, sub: impl Into<Source>, prefetch: Prefetch) -> Result<Feed, Error> {
        let (feed, answer) = self.open_feed(sub, prefetch);
        match answer.await {
            Ok(Completion::Subscribed) => Ok(feed),
            Ok(Completion::Rejected(why)) => Err(Error::Rejected(why)),
            _ => Err(Error::Stopped),
        }
    }

    /// The same without the wait: the answer tells whether there will be deliveries.
    pub(crate) fn open_feed(&self, sub: impl Into<Source>, prefetch: Prefetch) -> (Feed, Receipt<Message, Completion>) {
        // Made before the answer: whoever stops waiting for it has unsubscribed.
        let feed = Feed { queue: Queue::new(), client: self.clone(), stopped: false };
        let queue = Arc::clone(&feed.queue);
        let sub = Box::new(sub.into());
        let answer = self.handle.push_with_ticket(|ticket| Message::Subscribe { sub, prefetch, queue, ticket });
        (feed, answer)
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("brokers", &self.fleet().len()).finish_non_exhaustive()
    }
}

/// A subscription's end of its queue. Dropped, it unsubscribes and releases what is left.
#[derive(Debug)]
pub(crate) struct Feed {
    queue: Arc<Queue>,
    client: Client,
    stopped: bool,
}

impl Feed {
    pub(crate) fn queue(&self) -> &Arc<Queue> {
        &self.queue
    }

    /// Gives back what nobody has taken from the queue, waits at most `grace` for the verdicts on the rest, and
    /// resolves when nothing is in hand any more.
    pub(crate) async fn stop(mut self, grace: Duration) -> Result<(), Stopped> {
        match self.begin_stop(grace).await {
            Ok(Completion::Unsubscribed) => Ok(()),
            _ => Err(Stopped),
        }
    }

    /// The same without the wait.
    pub(crate) fn begin_stop(&mut self, grace: Duration) -> Receipt<Message, Completion> {
        self.stopped = true;
        let queue = Arc::clone(&self.queue);
        self.client.handle.push_with_ticket(|ticket| Message::Unsubscribe { queue, grace, ticket: Some(ticket) })
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        if !self.stopped {
            let queue = Arc::clone(&self.queue);
            // A driver that is gone has released everything.
            let _ = self.client.handle.push(Message::Unsubscribe { queue, grace: BACKGROUND_GRACE, ticket: None });
        }
    }
}

/// What came of a send or a push; no answer means that the driver has stopped.
pub(super) fn stored(answer: Option<Completion>) -> Result<Stored, Error> {
    match answer.map_or(Err(Error::Stopped), Completion::into_outcome)? {
        Outcome::Stored(stored) => Ok(stored),
        Outcome::Reply(_) => unreachable!("a send is answered by a place"),
    }
}

impl Completion {
    fn into_outcome(self) -> Result<Outcome, Error> {
        match self {
            Self::Op(result) => result.map_err(Error::Op),
            Self::Rejected(why) => Err(Error::Rejected(why)),
            _ => Err(Error::Stopped),
        }
    }
}

/// Changes of the fleet and warnings, as a stream. It ends with the driver.
#[derive(Debug)]
pub struct FleetEvents(Arc<Events>);

impl FleetEvents {
    /// The next one; `None` when the driver has stopped.
    pub async fn next(&mut self) -> Option<FleetEvent> {
        poll_fn(|cx| self.0.poll_next(cx)).await
    }
}

impl Stream for FleetEvents {
    type Item = FleetEvent;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<FleetEvent>> {
        self.0.poll_next(cx)
    }
}

/// One member of the fleet.
#[derive(Clone, Debug)]
pub struct BrokerInfo {
    /// Names it in [`Client::command`].
    pub id: BrokerId,
    /// Its newest GUID; none for a configured broker.
    pub guid: Option<Guid>,
    /// Where it is.
    pub address: Endpoint,
    /// Whether messages may be sent there.
    pub ready: bool,
    /// Why not, if that is known.
    pub unready: Option<Unready>,
    /// Whether it has left: it is read until it is empty.
    pub leaving: bool,
    /// How many announcements of it were accepted.
    pub announcements: u64,
    /// When it became a member, on the driver's clock.
    pub joined: Mono,
    /// Whether it was configured rather than announced.
    pub is_static: bool,
}

/// The state of a client at one moment.
#[derive(Clone, Debug)]
pub struct Inspection {
    /// The members of the fleet.
    pub fleet: Vec<BrokerInfo>,
    /// What the engine has done so far.
    pub stats: Stats,
    /// The announcement socket, if there is one.
    pub socket: Option<SocketInfo>,
    /// How often the driver was woken so far.
    pub turns: u64,
    /// When this was, on the driver's clock.
    pub at: Mono,
}

/// What the system says about the announcement socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SocketInfo {
    /// The receive buffer the system granted, in bytes as the system counts them.
    pub receive_buffer_bytes: usize,
    /// Datagrams it has dropped because that buffer was full; none where it does not say.
    pub dropped: Option<u64>,
}

/// What was left when a client had closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CloseReport {
    /// Work that did not finish after closing began: operations that failed or were refused, messages still being handled
    /// when the grace period ended, and settlements that their broker did not confirm.
    pub failed: u64,
}

/// Why something was not done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The topic's name is not a name; nothing happened.
    Name(BadName),
    /// A list queue's name is not one; nothing happened.
    ListName(BadListName),
    /// A service's name is not one; nothing happened.
    ServiceName(BadServiceName),
    /// It was refused at the door; nothing happened.
    Rejected(Reject),
    /// It was accepted and failed.
    Op(OpError),
    /// A call has no answer.
    Call(CallError),
    /// A value has no JSON, in its encoder's words; nothing happened.
    Encode(String),
    /// A topic would have fewer partitions than it has; nothing happened.
    Shrinks(Box<PartitionsDiffer>),
    /// What was to be changed has consumers; nothing happened.
    InUse(Box<InUse>),
    /// No broker that is ready knows the group; nothing happened.
    NoGroup {
        /// Of which topic.
        topic: String,
        /// Its name.
        group: String,
    },
    /// A broker that the call needs is not a member or not ready. A change of the whole fleet was applied to the others.
    NoSuchBroker(Endpoint),
    /// Every other broker is away or being emptied as well: messages would have nowhere to go.
    LastBroker(Endpoint),
    /// The broker is not being emptied any more: somebody put it back into use, or it has lost its data.
    NotDraining(Endpoint),
    /// No other broker has memory left for what is to be moved, of this topic.
    NoRoom(Arc<str>),
    /// The client was closed, or its driver is gone. What was under way may have happened.
    Stopped,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(why) => why.fmt(f),
            Self::ListName(why) => why.fmt(f),
            Self::ServiceName(why) => why.fmt(f),
            Self::Call(why) => why.fmt(f),
            Self::Rejected(why) => why.fmt(f),
            Self::Op(why) => why.fmt(f),
            Self::Encode(why) => write!(f, "the message's value cannot be written as JSON: {why}"),
            Self::Shrinks(why) => {
                let PartitionsDiffer { topic, broker, ours, theirs } = &**why;
                write!(f, "topic {topic} has {theirs} partitions on {broker} and does not shrink to {ours}")
            }
            Self::InUse(why) => why.fmt(f),
            Self::NoGroup { topic, group } => write!(f, "no broker that is ready knows a group {group} of {topic}"),
            Self::NoSuchBroker(broker) => write!(f, "broker {broker} is unavailable or not a member of the fleet"),
            Self::LastBroker(broker) => {
                write!(f, "{broker} is the last broker: messages would have nowhere to go; add another one first")
            }
            Self::NotDraining(broker) => {
                write!(f, "{broker} is in use again: somebody has said so, or it has lost its data")
            }
            Self::NoRoom(topic) => write!(f, "no other broker has memory left for messages of {topic}"),
            Self::Stopped => Stopped.fmt(f),
        }
    }
}

/// Who consumes a topic that was to be changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InUse {
    /// Which topic.
    pub topic: String,
    /// Group and name of each consumer.
    pub consumers: Vec<(String, String)>,
}

impl fmt::Display for InUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A line has room for so many.
        const NAMED: usize = 5;
        write!(f, "{} is being consumed by ", self.topic)?;
        for (n, (group, name)) in self.consumers.iter().take(NAMED).enumerate() {
            write!(f, "{}{name} (group {group})", if n > 0 { ", " } else { "" })?;
        }
        match self.consumers.len().saturating_sub(NAMED) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

impl core::error::Error for Error {}

/// The client was closed, or its driver is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stopped;

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the client was closed, or its driver is gone")
    }
}

impl core::error::Error for Stopped {}

impl From<Stopped> for Error {
    fn from(_: Stopped) -> Self {
        Self::Stopped
    }
}
