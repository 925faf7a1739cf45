//! The calling side of request-reply.
//!
//! A call waits for a usable broker, is stored there, and receives its reply through the same broker. A request that
//! was certainly not stored is sent to another broker. One that may have been stored is never repeated: if its broker
//! is lost, the call fails immediately with [`CallError::Ambiguous`], because the application can decide what to do
//! better than a timeout can.

#![allow(clippy::result_large_err, reason = "a refusal gives the argument back; it is rare, and costs one move")]

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::caller_session::{CallerSession, Placed};
use crate::call::envelope::{self, Envelope};
use crate::call::{Answer, Ask, CHANNEL, CallError, Failed, REQUEST_TTL, minute};
use crate::command::{Arg, Command};
use crate::config::Endpoint;
use crate::effect::{Cx, Effect, Route, Timer};
use crate::id::{BrokerId, CallId, Id, Slab, SubId, Table};
use crate::key::Key;
use crate::mutant::Mutant;
use crate::op::{RejectReason, Rejected};
use crate::output::{Event, Warning};
use crate::reply::{ErrorClass, ErrorReply, Reply};
use crate::rng::{Purpose, Rng, Seed};
use crate::script::Script;
use crate::send::{NotSent, Refused};
use crate::session::Balancer;
use crate::time::Mono;
use crate::timers::{TimerSlot, Timers};
use crate::topic::Trace;

/// The backoff before replies are read again after an error reply.
const BACKOFF: Duration = Duration::from_secs(1);
/// Time for the first read connection to a broker to open before calls prefer other brokers.
const CONNECT: Duration = Duration::from_millis(500);
/// How many stale ids the waiting queue may hold, beyond twice the number of calls, before it is compacted.
const COMPACT_SLACK: usize = 64;

/// All open calls of this process.
#[derive(Debug)]
pub(crate) struct Caller {
    calls: Slab<CallId, Call>,
    /// Calls that wait for a broker. It may contain stale ids.
    waiting: VecDeque<CallId>,
    /// The total size of all request bodies.
    bytes: u64,
    deadlines: BTreeSet<(Mono, CallId)>,
    timer: TimerSlot,
    sessions: Table<BrokerId, CallerSession>,
    /// Brokers with requests that are not sent yet.
    placed: Vec<BrokerId>,
    /// Requests that were sent and are not confirmed as stored, by command serial.
    unconfirmed: BTreeMap<u32, Vec<CallId>>,
    commands: u32,
    /// The rotation of calls. If it were shared with sends, an application that alternates calls and sends could direct
    /// all calls to one broker. A call counts as load until it is stored, because the rest is the responder's time.
    balancer: Balancer,
    /// Brokers that may need a read for replies, and whether replies may already be waiting there.
    dirty: Vec<(BrokerId, bool)>,
    /// Generates unguessable names for reply lists.
    names: Rng,
    connection: Arc<str>,
    stopping: bool,
}

#[derive(Debug)]
struct Call {
    ask: Ask,
    deadline: Mono,
    /// The broker that has the request.
    broker: Option<BrokerId>,
    channel: Option<Key>,
    /// The last temporary refusal. It becomes the call's error if no other broker accepts the request in time.
    refused: Option<Box<Refused>>,
    trace: Option<Box<Trace>>,
}

impl Caller {
    /// `client_name` is the name of the process's command connections.
    pub(crate) fn new(seed: Seed, client_name: &str, timers: &mut Timers<Timer>) -> Self {
        Self {
            calls: Slab::new(),
            waiting: VecDeque::new(),
            bytes: 0,
            deadlines: BTreeSet::new(),
            timer: timers.register(Timer::Calls),
            sessions: Table::default(),
            placed: Vec::new(),
            unconfirmed: BTreeMap::new(),
            commands: 0,
            balancer: Balancer::new("calls"),
            dirty: Vec::new(),
            names: Rng::new(seed, Purpose::Channels),
            connection: format!("{client_name}:calls").into(),
            stopping: false,
        }
    }

    pub(crate) fn submit(&mut self, ask: Ask, cx: &mut Cx<'_>) -> Result<CallId, Rejected<Ask>> {
        let (limits, bytes) = (&cx.config.limits, ask.content.body.len() as u64);
        let is_full = self.calls.len() >= limits.backlog_ops as usize
            || (self.bytes + bytes > limits.backlog_bytes && !self.calls.is_empty());
        let why = if self.stopping {
            Some(RejectReason::Stopping)
        } else if envelope::size(&ask.content) > limits.body_bytes as usize {
            Some(RejectReason::BodyTooLarge(limits.body_bytes))
        } else if is_full {
            Some(RejectReason::BacklogFull)
        } else {
            None
        };
        if let Some(why) = why {
            return Err(Rejected { why, given: ask });
        }
        let deadline = cx.now.mono + ask.timeout;
        let id = self.calls.insert(Call { ask, deadline, broker: None, channel: None, refused: None, trace: None });
        self.bytes += bytes;
        self.deadlines.insert((deadline, id));
        cx.timers.arm_no_later(self.timer, deadline);
        // Finished calls pile up behind one that waits long, so remove them periodically.
        if self.waiting.len() > 2 * self.calls.len() + COMPACT_SLACK {
            self.waiting.retain(|id| self.calls.get(*id).is_some_and(|call| call.broker.is_none()));
        }
        self.waiting.push_back(id);
        cx.stats.calls += 1;
        Ok(id)
    }

    /// Sets the trace context of a call that has not been placed yet.
    #[cfg(feature = "std")]
    pub(crate) fn set_trace(&mut self, id: CallId, trace: Box<Trace>) {
        if let Some(call) = self.calls.get_mut(id) {
            call.trace = Some(trace);
        }
    }

    /// Whether a call waits for a broker.
    pub(crate) fn has_waiting(&mut self) -> bool {
        while let Some(id) = self.waiting.front() {
            if self.calls.get(*id).is_some_and(|call| call.broker.is_none()) {
                return true;
            }
            self.waiting.pop_front();
        }
        false
    }

    /// Chooses the broker for the next call. It is an unreadable one only if all are.
    pub(crate) fn pick(&mut self, available: &[BrokerId], cx: &Cx<'_>) -> Option<BrokerId> {
        let sessions = &self.sessions;
        let is_unreadable = |broker| sessions.get(broker).is_some_and(|session| session.is_unreadable(cx.now.mono));
        self.balancer.pick_avoiding(available, is_unreadable, cx)
    }

    /// Assigns the first waiting call to a broker. [`send`](Self::send) sends its request in a batch.
    pub(crate) fn place(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(id) = self.waiting.pop_front() else { return };
        let (Some(call), Some(session)) = (self.calls.get_mut(id), self.sessions.get_mut(broker)) else { return };
        if !core::mem::replace(&mut session.opened, true) {
            session.connect_by = cx.now.mono + CONNECT;
            cx.effect(Effect::OpenReader { sub: SubId::CALLER, broker, name: self.connection.clone() });
        }
        let name = envelope::id_text(id.index(), id.generation());
        let request = |reply_to: &Key| {
            let id = if call.ask.own_channel { None } else { Some(&*name) };
            envelope::request(cx.now.wall, reply_to.as_str(), id, &call.ask.content, call.trace.as_deref())
        };
        let request = if call.ask.own_channel {
            let channel = channel(&mut self.names);
            session.add_channel(channel.clone(), id);
            let request = request(&channel);
            call.channel = Some(channel);
            request
        } else {
            request(&session.inbox)
        };
        call.broker = Some(broker);
        session.calls += 1;
        self.balancer.on_assigned(broker, cx.now.mono);
        if session.placed.is_empty() {
            self.placed.push(broker);
        }
        let list = call.ask.service.requests(minute(cx.now.wall));
        session.placed.push(Placed { call: id, list, request });
        if session.has_enough() {
            self.send_from(broker, cx);
        }
    }

    /// Sends the assigned requests, with one command per broker and service. Under load, one script per request would
    /// be most of the broker's cost of a call.
    pub(crate) fn send(&mut self, cx: &mut Cx<'_>) {
        while let Some(broker) = self.placed.pop() {
            self.send_from(broker, cx);
        }
    }

    fn send_from(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(session) = self.sessions.get_mut(broker) else { return };
        let mut placed = core::mem::take(&mut session.placed);
        // With no other call open, send the requests and the read for their replies in one write. A write costs the
        // server as much as the commands in it.
        let goes_ahead = session.calls as usize == placed.len() && session.is_free();
        while let Some(list) = placed.first().map(|first| first.list.clone()) {
            let (these, others) = placed.into_iter().partition(|placed| placed.list == list);
            placed = others;
            self.commands = self.commands.wrapping_add(1);
            self.unconfirmed.insert(self.commands, these.iter().map(|placed: &Placed| placed.call).collect());
            let (command, route) = (put(list, these, REQUEST_TTL), Route::Ask(self.commands));
            cx.effect(if goes_ahead {
                Effect::ReaderCommand { sub: SubId::CALLER, broker, command, route }
            } else {
                Effect::Command { broker, command, route }
            });
        }
        self.dirty.push((broker, false));
    }

    /// Handles the broker's reply to a batch of requests.
    pub(crate) fn on_stored(&mut self, command: u32, broker: BrokerId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(calls) = self.unconfirmed.remove(&command) else { return };
        if let Reply::Error(error) = reply {
            self.balancer.on_failed(broker, count(&calls));
            calls.into_iter().for_each(|id| self.on_refused(id, broker, error, cx));
        } else if let Some(change) = self.balancer.on_confirmed(broker, count(&calls), cx.now.mono) {
            cx.report(change.with_broker(self.sessions.get(broker).map(|session| session.at.clone())));
        }
    }

    fn on_refused(&mut self, id: CallId, broker: BrokerId, error: &ErrorReply, cx: &mut Cx<'_>) {
        let Some(call) = self.calls.get_mut(id).filter(|call| call.broker == Some(broker)) else { return };
        let class = error.class();
        let at = self.sessions.get(broker).map(|session| session.at.clone());
        let refused = at.map(|broker| Box::new(Refused { broker, error: ErrorReply::clone(error) }));
        if class == ErrorClass::Oom {
            cx.effect(Effect::Memory(broker, true));
        }
        if class == ErrorClass::Oom || class.is_transient() {
            call.refused = refused;
            self.place_again(id);
        } else if let Some(refused) = refused {
            self.finish(id, Err(CallError::Refused(refused)), cx);
        }
    }

    /// Handles a batch of requests that will get no reply. `sent` says whether it was written to the socket.
    pub(crate) fn on_orphan(&mut self, command: u32, broker: BrokerId, sent: bool, cx: &mut Cx<'_>) {
        let Some(calls) = self.unconfirmed.remove(&command) else { return };
        self.balancer.on_failed(broker, count(&calls));
        for id in calls {
            if self.calls.get(id).is_none_or(|call| call.broker != Some(broker)) {
                continue;
            }
            if sent {
                self.fail_ambiguous(id, cx);
            } else {
                self.place_again(id);
            }
        }
    }

    /// Handles the result of a read for replies.
    pub(crate) fn on_replies(&mut self, broker: BrokerId, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(session) = self.sessions.get_mut(broker) else { return };
        let took = session.end_read();
        let items = || reply.view().items().into_iter().flatten();
        let (mut found, mut longest) = (false, 0);
        if let Reply::Error(error) = reply
            && error.class() != ErrorClass::Unblocked
        {
            // Back off: an immediate retry would fail in the same way.
            let until = cx.now.mono + BACKOFF;
            session.backoff_until = Some(until);
            cx.timers.arm_no_later(self.timer, until);
            let (broker, error) = (session.at.clone(), error.text().into());
            let what = "reading replies";
            return cx.event(Event::Warning(Warning::Refused { broker, what, error }.into()));
        }
        // `BLPOP` returns the name of the list before the reply.
        let channel = if took { None } else { items().next().and_then(|list| session.caller_at(list.as_bytes()?)) };
        for bytes in items().skip(usize::from(!took)).filter_map(|item| item.as_bytes()) {
            (found, longest) = (true, longest.max(bytes.len()));
            self.on_reply(channel, broker, bytes, cx);
        }
        if let Some(session) = self.sessions.get_mut(broker).filter(|_| found) {
            session.note_longest(longest);
        }
        self.dirty.push((broker, found));
    }

    fn on_reply(&mut self, channel: Option<CallId>, broker: BrokerId, bytes: &[u8], cx: &mut Cx<'_>) {
        let reply = Envelope::open(bytes);
        let id = || reply.as_ref()?.id.as_deref();
        let named = || envelope::parse_id(id()?).map(|(index, generation)| Id::from_parts(index, generation));
        let named = if cx.mutant(Mutant::AnswerToAnyCall) { self.calls.keys().next() } else { named() };
        let call = channel.or(named).filter(|id| self.calls.get(*id).is_some_and(|call| call.broker == Some(broker)));
        let Some(call) = call else {
            // The call has already ended.
            cx.stats.late_answers += 1;
            return;
        };
        let Some(mut reply) = reply else {
            // The call has its own reply list, and no other reply will arrive there.
            let at = self.sessions.get(broker).map(|session| session.at.clone());
            return at.into_iter().for_each(|at| self.finish(call, Err(CallError::Unreadable(at)), cx));
        };
        let Some(request) = self.calls.get(call).map(|call| &call.ask.content) else { return };
        let server = reply.server_id.take().unwrap_or_default();
        let think_time = reply.think_time.and_then(|ms| u64::try_from(ms).ok()).map(Duration::from_millis);
        let result = match reply.into_result(request) {
            Ok(content) => Ok(Answer { content, server, think_time }),
            Err(error) => Err(CallError::Failed(Failed { server, error }.into())),
        };
        self.finish(call, result, cx);
    }

    /// Handles a read that will get no reply. A lost connection is reported separately.
    pub(crate) fn on_unread(&mut self, broker: BrokerId) {
        if let Some(session) = self.sessions.get_mut(broker) {
            session.lose_read();
            self.dirty.push((broker, false));
        }
    }

    // ---- broker events ----

    pub(crate) fn on_broker_ready(&mut self, broker: BrokerId, at: Endpoint) {
        match self.sessions.get_mut(broker) {
            Some(session) => session.at = at,
            None => drop(self.sessions.insert(broker, CallerSession::new(at, channel(&mut self.names)))),
        }
    }

    pub(crate) fn on_reader_ready(&mut self, broker: BrokerId) {
        if let Some(session) = self.sessions.get_mut(broker) {
            session.read_up = true;
            self.dirty.push((broker, false));
        }
    }

    /// Handles the loss of the read connection, which may have taken replies with it. Later calls get a new inbox,
    /// because the server may not have noticed the loss and would deliver the next reply to the dead connection.
    pub(crate) fn on_reader_lost(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(session) = self.sessions.get_mut(broker) {
            session.read_up = false;
            session.connect_by = cx.now.mono;
            session.inbox = channel(&mut self.names);
            self.on_broker_unready(broker, cx);
        }
    }

    /// Fails all calls on this broker immediately.
    pub(crate) fn on_broker_unready(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if self.sessions.get(broker).is_none_or(|session| session.calls == 0) {
            return;
        }
        let there = |(id, call): (CallId, &Call)| (call.broker == Some(broker)).then_some(id);
        let there: Vec<CallId> = self.calls.iter().filter_map(there).collect();
        there.into_iter().for_each(|id| self.fail_ambiguous(id, cx));
    }

    pub(crate) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.on_broker_unready(broker, cx);
        self.sessions.remove(broker);
    }

    /// Whether no call waits for a reply from the broker.
    pub(crate) fn is_drained(&self, broker: BrokerId) -> bool {
        self.sessions.get(broker).is_none_or(|session| session.calls == 0)
    }

    // ---- timers ----

    pub(crate) fn on_timer(&mut self, cx: &mut Cx<'_>) {
        for (broker, session) in self.sessions.iter_mut() {
            match session.backoff_until {
                Some(until) if until <= cx.now.mono => {
                    session.backoff_until = None;
                    self.dirty.push((broker, false));
                }
                Some(until) => {
                    cx.timers.arm_no_later(self.timer, until);
                }
                None => {}
            }
        }
        while let Some((at, id)) = self.deadlines.first().copied() {
            if at > cx.now.mono {
                cx.timers.arm_no_later(self.timer, at);
                return;
            }
            // Remove the deadline first, so that the loop always ends.
            self.deadlines.pop_first();
            let Some(call) = self.calls.get_mut(id) else { continue };
            let error = match (call.broker, call.refused.take()) {
                (Some(broker), _) => self.sessions.get(broker).map(|session| CallError::Timeout(session.at.clone())),
                (None, refused) => refused.map(CallError::Refused),
            };
            self.finish(id, Err(error.unwrap_or(CallError::NotSent(NotSent::NoBroker))), cx);
        }
    }

    // ---- flush ----

    pub(crate) fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Starts reads for replies on the brokers that have open calls.
    pub(crate) fn flush(&mut self, cx: &mut Cx<'_>) {
        while let Some((broker, more)) = self.dirty.pop() {
            if let Some(session) = self.sessions.get_mut(broker) {
                session.listen(broker, more, cx);
            }
        }
    }

    // ---- shutdown ----

    /// Refuses new calls. Accepted ones go on as before.
    pub(crate) fn close(&mut self) {
        self.stopping = true;
    }

    /// Fails the calls that wait for a broker. Calls that were sent may still get a reply.
    pub(crate) fn end_grace(&mut self, cx: &mut Cx<'_>) {
        while self.has_waiting() {
            if let Some(id) = self.waiting.pop_front() {
                self.finish(id, Err(CallError::NotSent(NotSent::Stopping)), cx);
            }
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }

    /// Fails all open calls at the end of the shutdown.
    pub(crate) fn abandon(&mut self, cx: &mut Cx<'_>) {
        let open: Vec<CallId> = self.calls.keys().collect();
        open.into_iter().for_each(|id| self.fail_ambiguous(id, cx));
    }

    // ---- helpers ----

    fn place_again(&mut self, id: CallId) {
        self.unassign(id);
        self.waiting.push_front(id);
    }

    /// Fails a call as ambiguous, or as not sent if it has no broker.
    fn fail_ambiguous(&mut self, id: CallId, cx: &mut Cx<'_>) {
        let broker = self.calls.get(id).and_then(|call| call.broker);
        let at = broker.and_then(|broker| self.sessions.get(broker)).map(|session| session.at.clone());
        let error = at.map_or(CallError::NotSent(NotSent::Stopping), CallError::Ambiguous);
        self.finish(id, Err(error), cx);
    }

    fn finish(&mut self, id: CallId, result: Result<Answer, CallError>, cx: &mut Cx<'_>) {
        self.unassign(id);
        let Some(call) = self.calls.remove(id) else { return };
        self.bytes -= call.ask.content.body.len() as u64;
        self.deadlines.remove(&(call.deadline, id));
        cx.stats.calls_ended += 1;
        cx.event(Event::Answered { call: id, result });
    }

    /// Removes a call from its broker's session.
    fn unassign(&mut self, id: CallId) {
        let Some(call) = self.calls.get_mut(id) else { return };
        let (broker, channel) = (call.broker.take(), call.channel.take());
        if let Some(session) = broker.and_then(|broker| self.sessions.get_mut(broker)) {
            session.calls -= 1;
            channel.iter().for_each(|channel| session.remove_channel(channel));
        }
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn sessions(&self) -> impl Iterator<Item = (BrokerId, &CallerSession)> {
        self.sessions.iter()
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn calls_at(&self, broker: BrokerId) -> usize {
        self.calls.iter().filter(|(_, call)| call.broker == Some(broker)).count()
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn owns_timer(&self, slot: TimerSlot) -> bool {
        self.timer == slot
    }
}

fn count(calls: &[CallId]) -> u32 {
    u32::try_from(calls.len()).unwrap_or(u32::MAX)
}

/// A new name for a reply list.
fn channel(names: &mut Rng) -> Key {
    let mut random = [0; 16];
    names.fill(&mut random);
    format!("{CHANNEL}{}", uuid::Builder::from_random_bytes(random).as_uuid().hyphenated()).into()
}

/// The command that pushes requests to a list and sets its time to live.
fn put(list: Key, requests: Vec<Placed>, ttl: Duration) -> Command {
    let ttl = Arg::Int(i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX));
    let args = requests.into_iter().map(|placed| Arg::Bytes(placed.request)).chain([ttl]).collect();
    Script::CallAsk.call(alloc::vec![list], args)
}
