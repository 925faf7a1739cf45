//! Detects stalls in the effects and replies that pass through the engine, for all messaging patterns.

use alloc::format;
use alloc::string::{String, ToString};

use super::Engine;
use crate::diagnostic::{Diagnostic, remedy};
use crate::effect::{BroadcastTag, Effect, ListTag, Route, ServeTag, TopicTag};
use crate::id::{BrokerId, SubId};
use crate::machine::producer::SessionId;
use crate::machine::stalls::{Activity, Failure, Step};
use crate::output::Unready;
use crate::reply::{ErrorClass, Reply};
use crate::time::Mono;

impl Engine {
    /// The next diagnostic that has no [`Event`](crate::output::Event), such as a stall or a recovery. Call it after
    /// draining [`poll_output`](Self::poll_output), and convert the events with [`Diagnostic::from_event`].
    ///
    /// Polling is optional: the engine keeps the newest 1,024.
    #[inline]
    pub fn poll_diagnostic(&mut self) -> Option<Diagnostic> {
        self.diagnostics.pop()
    }

    /// The conditions that block sending, reading or announcing now, including those too recent to be reported.
    pub fn stalls(&self) -> impl Iterator<Item = &Diagnostic> {
        self.stalls.current()
    }

    /// Called with each effect before it is routed.
    #[inline]
    pub(super) fn monitor_effect(&mut self, effect: &Effect) {
        match *effect {
            // The server refuses commands. A lost connection arrives as `Effect::ConnectionFailed`.
            Effect::Unready(broker, ref why) if self.brokers.links.is_connected(broker) => {
                self.connection_failed(broker, None, why, self.now.mono)
            }
            Effect::Ready(broker) => {
                self.brokers.retirements.remove(broker);
                self.succeeded(Activity::Connect(broker), Step::Work);
            }
            Effect::Rejoined(broker) => drop(self.brokers.retirements.remove(broker)),
            Effect::ReaderReady { sub, broker, .. } => self.succeeded(Activity::Read(broker, sub), Step::Dial),
            Effect::Memory(broker, true) => self.memory_full(broker),
            Effect::Memory(broker, false) => self.succeeded(Activity::Store(broker), Step::Work),
            Effect::CloseReader { sub, broker } => {
                let (stalls, mut cx) = self.lend_stalls();
                stalls.cancel(Activity::Read(broker, sub), &mut cx);
            }
            _ => {}
        }
    }

    /// Called with each reply before it is routed.
    #[inline]
    pub(super) fn monitor_reply(&mut self, broker: BrokerId, route: Route, reply: &Reply) {
        if self.stalls.any() || matches!(reply, Reply::Error(_)) {
            self.monitor_read(broker, route, reply);
        }
    }

    /// Notices work that has no broker at all. A broker that is merely unavailable has its own warning.
    pub(super) fn monitor_fleet(&mut self) {
        if self
            .brokers
            .fleet
            .iter()
            .any(|(broker, member)| !member.is_leaving() && !self.brokers.draining.is_marked(broker))
        {
            return self.succeeded(Activity::Discover, Step::Work);
        }
        // A departed broker that may hold messages stays a member for minutes, even if it is unreachable.
        let is_empty = !self.brokers.fleet.iter().any(|(broker, _)| self.brokers.links.is_connected(broker));
        let sends = !(self.producer.is_idle() && self.caller.is_idle());
        let consumes = !(self.consumers.is_empty() && self.lists.is_empty() && self.servers.is_empty());
        let is_wanted = sends || (is_empty && (consumes || !self.broadcasts.is_empty()));
        // A client that finds no broker in the roster has a warning with the cause.
        let has_cause = is_empty && self.bootstrap.is_some();
        if !is_wanted || has_cause || self.stalls.is_stalled(Activity::Discover) {
            return;
        }
        let warning = match self.config.discovery.as_ref().filter(|_| is_empty) {
            Some(discovery) => {
                Diagnostic::warning("no_broker", format!("no broker is announced on udp {}", discovery.listen))
                    .with_remedy(remedy::NOT_ANNOUNCED)
            }
            None => Diagnostic::warning("no_broker", "cannot send: every broker is draining or has left the fleet")
                .with_remedy("add a broker, restart its announcer, or cancel a drain"),
        };
        self.failed(Activity::Discover, Step::Work, self.now.mono, warning);
    }

    /// The read connection of `sub`, or else the command connection, has made no progress after `since`.
    pub(super) fn connection_failed(&mut self, broker: BrokerId, sub: Option<SubId>, why: &Unready, since: Mono) {
        if self.brokers.departures.is_idle(broker) || self.check_retirement(broker, why) {
            return;
        }
        let cause = if why.detail.is_empty() { why.reason.to_string() } else { why.detail.clone() };
        let remedy = remedy::for_connection(why);
        if let Some(replicas) = sub.and_then(SubId::replicas) {
            return self.on_session_failed(SessionId { broker, replicas }, since, &cause, remedy);
        }
        if let Some(sub) = sub {
            return self.read_failed((broker, sub), Step::Dial, since, &cause, remedy);
        }
        if self.is_standing_by(broker, why) {
            return self.succeeded(Activity::Connect(broker), Step::Work);
        }
        let Some(address) = self.brokers.fleet.address(broker).cloned() else { return };
        let warning = match remedy::for_descriptors(&cause) {
            Some(_) => Diagnostic::warning(remedy::OUT_OF_DESCRIPTORS, format!("cannot connect: {cause}")),
            None => Diagnostic::warning("broker_unavailable", format!("the broker is unavailable: {cause}")),
        };
        self.failed(Activity::Connect(broker), Step::Dial, since, warning.with_broker(address).with_remedy(remedy));
    }

    fn memory_full(&mut self, broker: BrokerId) {
        let activity = Activity::Store(broker);
        let Some(address) = self.brokers.fleet.address(broker).filter(|_| !self.stalls.is_stalled(activity)) else {
            return;
        };
        let warning = Diagnostic::warning("memory_full", "cannot send: the broker's memory is full (OOM)")
            .with_broker(address.clone())
            .with_remedy(remedy::MEMORY);
        self.failed(activity, Step::Work, self.now.mono, warning);
    }

    #[cold]
    fn monitor_read(&mut self, broker: BrokerId, route: Route, reply: &Reply) {
        let Some((sub, step)) = read_step(route) else { return };
        let Reply::Error(error) = reply else { return self.succeeded(Activity::Read(broker, sub), step) };
        let is_stall = match error.class() {
            ErrorClass::NoPerm | ErrorClass::WrongType | ErrorClass::UnknownCommand | ErrorClass::Other => true,
            // A full broker refuses blocking list moves, but readers then poll.
            ErrorClass::Oom => step != Step::Work,
            // Readers repair a missing group, and errors about the server's state make the whole broker unready.
            _ => false,
        };
        if is_stall {
            self.read_failed((broker, sub), step, self.now.mono, error.text(), remedy::for_error(error.text()));
        }
    }

    fn read_failed(&mut self, (broker, sub): (BrokerId, SubId), step: Step, since: Mono, cause: &str, remedy: &str) {
        let Some(source) = self.source(broker, sub) else { return };
        let warning = Diagnostic::warning("read_stalled", format!("cannot read {source}: {cause}"))
            .with_broker(self.brokers.fleet.address(broker).cloned())
            .with_remedy(remedy);
        self.failed(Activity::Read(broker, sub), step, since, warning);
    }

    /// Names the source that a read connection reads. `None` if the connection is closed or not essential.
    fn source(&self, broker: BrokerId, sub: SubId) -> Option<String> {
        let connection = self.brokers.links.reader_name(broker, sub)?;
        Some(match (sub, crate::name::parse_reader_name(connection)) {
            // Without keyspace notifications, list consumers poll.
            (SubId::NOTIFICATIONS, _) => return None,
            (SubId::BROADCAST, _) => "broadcasts".into(),
            (SubId::CALLER, _) => "replies to calls".into(),
            _ if self.lists.has(sub) => format!("a list queue (connection {connection})"),
            (_, Some((_, topic, group))) if !self.servers.has(sub) => format!("topic {topic} for group {group}"),
            _ => format!("requests (connection {connection})"),
        })
    }

    pub(super) fn failed(&mut self, activity: Activity, step: Step, since: Mono, warning: Diagnostic) {
        let (stalls, mut cx) = self.lend_stalls();
        stalls.on_failure(activity, Failure { step, since, warning }, &mut cx);
    }

    pub(super) fn succeeded(&mut self, activity: Activity, step: Step) {
        if self.stalls.any() {
            let (stalls, mut cx) = self.lend_stalls();
            stalls.on_success(activity, step, &mut cx);
        }
    }
}

/// The subscription and step of a command that reading depends on.
fn read_step(route: Route) -> Option<(SubId, Step)> {
    Some(match route {
        Route::Consumer(sub, TopicTag::Ensure | TopicTag::Positions) => (sub, Step::Prepare),
        Route::Consumer(sub, TopicTag::Tick) => (sub, Step::Lease),
        Route::Consumer(sub, TopicTag::Read | TopicTag::Take { .. } | TopicTag::Watch | TopicTag::Follow)
        | Route::List(sub, ListTag::Read)
        | Route::Serve(sub, ServeTag::Requests) => (sub, Step::Work),
        Route::Replies => (SubId::CALLER, Step::Work),
        Route::Broadcast(BroadcastTag::Begin(_) | BroadcastTag::Inspect(_)) => (SubId::BROADCAST, Step::Prepare),
        Route::Broadcast(BroadcastTag::Read) => (SubId::BROADCAST, Step::Work),
        _ => return None,
    })
}
