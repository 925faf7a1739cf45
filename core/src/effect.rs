//! Communication between state machines. Each receives a [`Cx`] and emits [`Effect`]s, and the engine routes them until
//! none are left.
//!
//! Effects are a closed enum of plain data, so a machine needs no reference to another and can be tested alone.

mod lineage;
mod replica;
mod route;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::time::Duration;

pub(crate) use self::lineage::Lineage;
pub(crate) use self::replica::Replica;
pub(crate) use self::route::{
    BroadcastTag, DuplicateTag, ListTag, Own, ReplicatedTag, RosterTag, Route, ServeTag, TopicTag,
};
use crate::command::Command;
use crate::config::{Config, Endpoint};
use crate::diagnostic::Diagnostic;
use crate::id::{BrokerId, ConnId, OpId, SubId};
use crate::mutant::Mutant;
use crate::output::{Event, Output, Unready};
use crate::reply::Reply;
use crate::stats::Stats;
use crate::time::{Mono, Now};
use crate::timers::Timers;

/// The shared engine state that a machine may use.
pub(crate) struct Cx<'a> {
    pub(crate) now: Now,
    pub(crate) config: &'a Config,
    pub(crate) timers: &'a mut Timers<Timer>,
    pub(crate) out: &'a mut VecDeque<Output>,
    pub(crate) effects: &'a mut VecDeque<Effect>,
    pub(crate) stats: &'a mut Stats,
}

impl Cx<'_> {
    pub(crate) fn event(&mut self, event: Event) {
        self.out.push_back(Output::Event(event));
    }

    pub(crate) fn effect(&mut self, effect: Effect) {
        self.effects.push_back(effect);
    }

    /// Reports a condition that has no [`Event`].
    pub(crate) fn report(&mut self, diagnostic: Diagnostic) {
        self.effect(Effect::Report(diagnostic.into()));
    }

    /// Whether this mutant is enabled.
    #[inline(always)]
    pub(crate) fn mutant(&self, mutant: Mutant) -> bool {
        self.config.is_mutant(mutant)
    }
}

/// A notification or request from one machine to others.
#[derive(Debug)]
pub(crate) enum Effect {
    /// A broker joined the fleet: connect to it.
    Joined(BrokerId),
    /// A departed member is announced again.
    Rejoined(BrokerId),
    /// A new announcer vouches for an unready member, or its messages need renewing: connect now, without waiting for the backoff.
    RedialEarly(BrokerId),
    /// A member left. It gets no more sends, but is still read.
    Left(BrokerId),
    /// A member's address has a new announcer: check whether the server process is still the same.
    AskIdentity(BrokerId),
    /// The result of that check. `false` means that the process is not known to be the same.
    Identity(BrokerId, bool),
    /// A member moved to another of its addresses: connect there.
    Moved(BrokerId),
    /// Drop all state of a departed member.
    Forget(BrokerId),
    /// Another process answers at a member's address.
    Restarted(BrokerId),
    /// A broker that has completed its handshake and is held may become ready or be refused now.
    Review(BrokerId),
    /// A broker's command connection has logged in: decide whether its server is admitted.
    LoggedIn(BrokerId),
    /// A broker may have lost its data: read its store id again.
    CheckStore(BrokerId),
    /// A broker became ready.
    Ready(BrokerId),
    /// A broker became unready.
    Unready(BrokerId, Unready),
    /// The broker is a replica or a replaced primary. [`Effect::Unready`] follows.
    Replica(BrokerId, Box<Replica>),
    /// Whether a broker's command connection can accept more commands.
    Room(BrokerId, bool),
    /// Whether the limit of messages that wait for a topic's registration on this broker is reached.
    Crowded(BrokerId, bool),
    /// A read connection is open. `pushes` says whether it supports RESP3 pushes.
    ReaderReady { sub: SubId, broker: BrokerId, pushes: bool },
    /// A server sent a push message.
    Pushed { broker: BrokerId, what: Reply },
    /// A read connection was lost. `client` identifies it for `CLIENT KILL`.
    ReaderLost { sub: SubId, broker: BrokerId, client: Option<Client> },
    /// Open a read connection with this client name.
    OpenReader { sub: SubId, broker: BrokerId, name: Arc<str> },
    /// Close a read connection.
    CloseReader { sub: SubId, broker: BrokerId },
    /// Send on a broker's command connection.
    Command { broker: BrokerId, command: Command, route: Route },
    /// Send on a subscription's read connection.
    ReaderCommand { sub: SubId, broker: BrokerId, command: Command, route: Route },
    /// Wake a blocked read.
    Unblock { sub: SubId, broker: BrokerId },
    /// A command will get no reply. `sent` says whether it was written to the socket.
    Orphan { broker: BrokerId, route: Route, sent: bool },
    /// The link sends an operation's script again after `NOSCRIPT`, behind the commands that followed it.
    Repeated(OpId),
    /// Whether the broker refused the last send because its memory is full.
    Memory(BrokerId, bool),
    /// Whether the broker is marked as draining.
    Draining(BrokerId, bool),
    /// A decision about a broker whose store id is not unique.
    Duplicate(BrokerId, Finding),
    /// The standing of an address in the roster has changed.
    Listed(Box<(Endpoint, Standing)>),
    /// Send a command on a short connection to this address, or close that connection.
    Visit(Box<(Endpoint, Option<Command>)>),
    /// The reply to that command, or why the connection has failed.
    Visited(Box<(Endpoint, Result<Reply, Unready>)>),
    /// A subscription has ended.
    Ended(SubId),
    /// The read connection of `sub`, or else the command connection, failed. It made no progress after `since`.
    ConnectionFailed { broker: BrokerId, sub: Option<SubId>, why: Box<Unready>, since: Mono },
    /// Queue a diagnostic for the application.
    Report(Box<Diagnostic>),
}

/// What the roster makes of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Member,
    /// It is read like a departed member, even if it has never been a member.
    ReadOnly,
    Withdrawn,
    /// It is listed, but has not answered for this long.
    Expired(Duration),
}

/// A connection's `CLIENT ID`. Each server process counts from 1, so the id is valid only with its run id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Client {
    pub(crate) run: Box<str>,
    pub(crate) id: i64,
}

impl Client {
    /// Whether the connection is known to belong to this server process. It never is if the run id is unknown.
    pub(crate) fn is_of(&self, run: &str) -> bool {
        is_same_process(&self.run, run)
    }
}

/// Whether two run ids are known to identify one server process. They are empty where `INFO` is forbidden.
pub(crate) fn is_same_process(run: &str, other: &str) -> bool {
    !run.is_empty() && run == other
}

/// A reply and its route. Replies are the most frequent input, so the engine routes them directly and not as effects.
#[derive(Debug)]
pub(crate) struct Answered {
    pub(crate) broker: BrokerId,
    pub(crate) route: Route,
    pub(crate) reply: Reply,
}

/// The purpose of a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    /// A member's earliest GUID or alternative address expires.
    Liveness(BrokerId),
    /// Report refused announcements.
    AdmissionReport,
    /// A connection's handshake, reply or idle deadline.
    Conn(ConnId),
    /// A broker's next connection attempt, readiness poll or switch to an alternative address.
    Link(BrokerId),
    /// A read connection's next connection attempt.
    ReaderDial(BrokerId, SubId),
    /// Check whether a departed broker can be forgotten.
    Departure(BrokerId),
    /// Probe a broker whose memory was full.
    Memory(BrokerId),
    /// Move a broker's keys to other brokers, or back.
    Home(BrokerId),
    /// Check whether a broker is still draining.
    Draining(BrokerId),
    /// The oldest waiting operation times out.
    Backlog,
    /// A `WAIT` that reported too few replicas is repeated.
    Replication,
    /// The producer reads a broker's replication offsets, or stops waiting for its successor.
    Journal(BrokerId),
    /// The producer reports repeated and possibly lost sends.
    SendReports,
    /// The producer evicts the topics and channels that it no longer sends to.
    IdleTopics,
    /// A topic subscription renews its in-flight messages.
    Renew(SubId),
    /// A topic subscription looks for the messages of dead consumers.
    Claim(SubId),
    /// A topic subscription's oldest running handler times out.
    Handler(SubId),
    /// A topic subscription's next scheduled task.
    Agenda(SubId),
    /// A topic subscription's shutdown advances to its next phase.
    Stop(SubId),
    /// A list subscription's next scheduled task.
    List(SubId),
    /// The earliest call deadline, or the end of the caller's backoff.
    Calls,
    /// A served service's next scheduled task.
    Serve(SubId),
    /// The end of the listeners' backoff after an error reply.
    Broadcast(BrokerId),
    /// Brokers with equal store ids are checked.
    Duplicates,
    /// The next exchange of the roster, or the expiry of a listed broker.
    Roster,
    /// The next announcement.
    Announce,
    /// The end of the shutdown's grace period.
    Shutdown,
    /// A stall or a recovery is due to be reported.
    Stalls,
}

/// A decision that other machines must apply.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Finding {
    /// Whether the broker is excluded from sends.
    Standby(bool),
    /// Another live server has the broker's store id.
    Cloned,
    /// The broker is the same server as this one.
    SameServer(BrokerId),
}
