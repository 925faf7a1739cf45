//! How machines talk: each gets a [`Cx`] and leaves [`Effect`]s; the engine routes them until there are none.

mod route;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;

pub(crate) use self::route::{BroadcastTag, DuplicateTag, ListTag, Own, Route, ServeTag, TopicTag};
use crate::command::Command;
use crate::config::Config;
use crate::diagnostic::Diagnostic;
use crate::id::{BrokerId, ConnId, SubId};
use crate::mutant::Mutant;
use crate::output::{Event, Output, Unready};
use crate::reply::Reply;
use crate::stats::Stats;
use crate::time::{Mono, Now};
use crate::timers::Timers;

/// What a machine may touch besides itself.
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

    /// Whether this fault is planted.
    #[inline(always)]
    pub(crate) fn mutant(&self, mutant: Mutant) -> bool {
        self.config.is_mutant(mutant)
    }
}

/// What one machine wants from another.
#[derive(Debug)]
pub(crate) enum Effect {
    /// The fleet has a member: connect to it.
    Joined(BrokerId),
    /// A departed member is announced again.
    Rejoined(BrokerId),
    /// A member that cannot be used is announced by somebody who was not heard before: try it now.
    Hurry(BrokerId),
    /// A member left: no sends there; what it holds is still read.
    Left(BrokerId),
    /// A member's address has an announcer that was not there before: is it still the same process?
    AskIdentity(BrokerId),
    /// The answer: the same process, or not known to be.
    Identity(BrokerId, bool),
    /// A member moved to another of its addresses: dial that.
    Moved(BrokerId),
    /// A departed member is done with.
    Forget(BrokerId),
    /// Another process answers at a member's address.
    Restarted(BrokerId),
    /// A broker can be used; whether its data set is the one it had before.
    Ready(BrokerId),
    /// A broker cannot be used.
    Unready(BrokerId, Unready),
    /// A broker's command lane has room again, or none.
    Room(BrokerId, bool),
    /// As many messages as may wait for a broker's word on their topic; or not any more.
    Crowded(BrokerId, bool),
    /// A connection for blocking reads is open; whether the server can push something there.
    ReaderReady { sub: SubId, broker: BrokerId, pushes: bool },
    /// A server has said something that is no answer.
    Pushed { broker: BrokerId, what: Reply },
    /// A connection for blocking reads is gone; the server's name for it, to make sure of it.
    ReaderLost { sub: SubId, broker: BrokerId, client: Option<Client> },
    /// Open a connection for blocking reads, under this name.
    OpenReader { sub: SubId, broker: BrokerId, name: Arc<str> },
    /// Close it.
    CloseReader { sub: SubId, broker: BrokerId },
    /// Send on a broker's command lane.
    Command { broker: BrokerId, command: Command, route: Route },
    /// Send on a subscription's own connection to a broker.
    ReaderCommand { sub: SubId, broker: BrokerId, command: Command, route: Route },
    /// Wake a blocked read.
    Unblock { sub: SubId, broker: BrokerId },
    /// No answer will come; whether the command had been written.
    Orphan { broker: BrokerId, route: Route, sent: bool },
    /// A send was refused for lack of memory; or went through again.
    Memory(BrokerId, bool),
    /// A broker is marked as one that is being emptied, or not any more.
    Draining(BrokerId, bool),
    /// A decision about a broker whose store id is not unique.
    Duplicate(BrokerId, Finding),
    /// A subscription has ended.
    Ended(SubId),
    /// The read connection of `sub`, or else the command connection, failed. It made no progress after `since`.
    ConnectionFailed { broker: BrokerId, sub: Option<SubId>, why: Box<Unready>, since: Mono },
    /// Queue a diagnostic for the application.
    Report(Box<Diagnostic>),
}

/// A server's name for one of our connections. Every server process counts from 1: under another run id the same number
/// is somebody else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Client {
    pub(crate) run: Box<str>,
    pub(crate) id: i64,
}

impl Client {
    /// Whether it is known to be a connection of this server process. One that does not say its run id is nobody's.
    pub(crate) fn is_of(&self, run: &str) -> bool {
        is_same_process(&self.run, run)
    }
}

/// Whether two run ids are known to be of one server process. Where `INFO` is forbidden they are empty.
pub(crate) fn is_same_process(run: &str, other: &str) -> bool {
    !run.is_empty() && run == other
}

/// A broker's answer, and whose it is. No effect: it is what happens most, and the engine hands it on at once.
#[derive(Debug)]
pub(crate) struct Answered {
    pub(crate) broker: BrokerId,
    pub(crate) route: Route,
    pub(crate) reply: Reply,
}

/// What a timer is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    /// A member's earliest GUID or alternative lapses.
    Liveness(BrokerId),
    /// Not-admitted datagrams are reported.
    AdmissionReport,
    /// A connection's handshake, reply, or silence.
    Conn(ConnId),
    /// A broker's next dial, gentle poll, or alternative address.
    Link(BrokerId),
    /// A reader's next dial.
    ReaderDial(BrokerId, SubId),
    /// A departed broker is looked at.
    Departure(BrokerId),
    /// A full broker is tried.
    Memory(BrokerId),
    /// A broker's keys go to others, or come back.
    Home(BrokerId),
    /// A broker that is being emptied is asked whether it still is.
    Draining(BrokerId),
    /// The oldest waiting operation gives up.
    Backlog,
    /// A subscription renews what it holds.
    Renew(SubId),
    /// It looks for dead consumers.
    Claim(SubId),
    /// Its oldest running handler is overdue.
    Handler(SubId),
    /// It does something at a time of its own.
    Agenda(SubId),
    /// Its stop is enforced.
    Stop(SubId),
    /// A consumer of a list queue does something at a time of its own.
    List(SubId),
    /// The first call gives up.
    Calls,
    /// A server of requests does something at a time of its own.
    Serve(SubId),
    /// Listeners ask a broker again that refused.
    Broadcast(BrokerId),
    /// Brokers with equal store ids are checked.
    Duplicates,
    /// The next announcement.
    Announce,
    /// The end of the shutdown's grace.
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
