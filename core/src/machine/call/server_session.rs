//! One served service on one broker: reading requests, sending replies and requeueing unanswered requests.
//!
//! An in-flight request stays on the broker, in the server's *held list*, until it is answered. A popped request would
//! be lost with a crashed server, and its caller would wait in vain. The price is that a request may be handled twice;
//! the first reply counts.
//!
//! Requests are stored in one list per minute. A script polls the lists of the last two minutes, this minute and the
//! next, because callers' clocks may differ by up to a minute and a request may outlast its minute. A blocking move has
//! only one source, so between polls the server waits on this minute's list; callers whose clocks differ are served up
//! to [`POLL`] late.
//!
//! The polling script also records a heartbeat. Other servers requeue the held list of a server whose heartbeat has
//! stopped. The script keeps the held list non-empty and renews its time to live, because a blocking move would
//! otherwise recreate the list without one.
//!
//! Most polls would find nothing, so a server that has a current [census](super::census) makes cheaper checks instead.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::census::{Census, heartbeat};
use super::server::{Held, Server, Task, confirm_settlement};
use crate::call::envelope::{Body, Envelope};
use crate::call::{CHANNEL, REPLY_TTL, REQUEST_TTL, Service, minute};
use crate::command::list::OnList;
use crate::command::{Arg, Command, Eval};
use crate::effect::{Cx, Effect, Route, ServeTag};
use crate::id::{BrokerId, DeliveryId, Slab};
use crate::key::Key;
use crate::mutant::Mutant;
use crate::op::Settled;
use crate::output::{Delivery, Event, Warning};
use crate::reply::{Entries, ErrorClass, ErrorReply, Reply};
use crate::script::Script;
use crate::session::{Contact, Offer, Session, Share, Window};
use crate::time::{Mono, Wall};

/// The maximum number of requests in one read.
const MAX_BATCH: u32 = 256;
/// The approximate maximum size of one read or one batch of replies.
const MAX_BYTES: usize = 1 << 20;
/// The maximum number of settlements in one command.
const MAX_SETTLEMENTS: usize = 64;
/// The maximum size of all in-flight requests. A broker requeues them in one step if this server dies.
const MAX_HELD_BYTES: usize = 16 << 20;
/// The interval between polls.
pub(super) const POLL: Duration = Duration::from_millis(250);
/// The interval between polls while there is no credit. They only record the heartbeat.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(1);
/// Other servers requeue this server's requests after so long without a heartbeat. The default call timeout is twice as
/// long.
pub(super) const DEAD_AFTER: Duration = Duration::from_secs(5);
/// Older requests of a dead server are dropped, so that a request that crashes its servers does not circulate for ever.
/// This allows a minute of clock skew and 30 s for the request.
const MAX_REQUEST_AGE: Duration = Duration::from_secs(90);
/// The backoff after an error reply. It is shorter for full memory, which may be freed soon.
const BACKOFF_OOM: Duration = Duration::from_millis(500);
const BACKOFF: Duration = Duration::from_secs(5);
/// A larger clock skew causes a warning. From one minute on, requests are not found.
const SKEW_MS: i64 = 30_000;

/// A served service's state on one broker.
#[derive(Debug)]
pub(super) struct ServerSession {
    pub(super) broker: BrokerId,
    pub(super) session: Session,
    /// The name of this server's held list and heartbeat.
    pub(super) name: Arc<str>,
    held: Key,
    /// Reads are paused after an error reply.
    pub(super) backing_off: bool,
    /// More requests are probably waiting, or there has been no poll yet.
    pub(super) found: bool,
    /// The time of the last poll with a heartbeat.
    pub(super) last_heartbeat: Option<Mono>,
    pub(super) census: Census,
    /// The last poll found several requests.
    busy: bool,
    share: Share,
    read: Option<Read>,
    lost: Lost,
    pub(super) settlements: Vec<Settlement>,
    /// Settlements that were sent and await a reply, by command serial. Replies can be out of order, because a script
    /// is sent again after `NOSCRIPT`.
    unconfirmed: BTreeMap<u32, Vec<Settlement>>,
    commands: u32,
    left: bool,
}

/// An outstanding read on the read connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Read {
    /// A poll for up to this many requests.
    Takes(u32),
    /// A blocking read for one request, which reserves no credit.
    Waits,
    /// A check for requests, which takes none.
    Checks,
}

/// Whether the held list may contain requests that were never delivered, because a read got no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lost {
    Nothing,
    Perhaps,
    /// Those requests are being requeued.
    Requeueing,
}

/// A verdict that the broker has not confirmed yet.
#[derive(Debug)]
pub(super) struct Settlement {
    pub(super) action: Action,
    pub(super) request: Bytes,
    /// Set if the application wants [`Event::Settled`].
    pub(super) confirm: Option<DeliveryId>,
}

/// How a request is settled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Push this reply to this list.
    Answer(Key, Bytes),
    /// Requeue the request for another server.
    Release,
    /// Delete a request that cannot be answered.
    Drop,
}

impl ServerSession {
    pub(super) fn new(broker: BrokerId, contact: &Contact, name: &Arc<str>, service: &Service) -> Self {
        let mut session = Session::new(contact);
        session.on_ready(contact);
        Self {
            broker,
            session,
            name: name.clone(),
            held: service.held(name),
            backing_off: false,
            found: true,
            last_heartbeat: None,
            census: Census::default(),
            busy: false,
            share: Share::default(),
            read: None,
            lost: Lost::Nothing,
            settlements: Vec::new(),
            unconfirmed: BTreeMap::new(),
            commands: 0,
            left: false,
        }
    }

    pub(super) fn on_ready(&mut self, contact: &Contact) {
        self.session.on_ready(contact);
        self.backing_off = false;
        self.found = true;
        self.census.discard();
    }

    /// Handles a command that will get no reply. Returns the credit that it had reserved.
    pub(super) fn on_orphan(&mut self, tag: ServeTag, sent: bool) -> u32 {
        match tag {
            ServeTag::Requests => {
                let reserved = self.reserved();
                self.read = None;
                if sent {
                    self.lost = Lost::Perhaps;
                }
                return reserved;
            }
            // Repeating a settlement is harmless: the caller takes the first reply.
            ServeTag::Settle(number) => self.settlements.extend(self.unconfirmed.remove(&number).into_iter().flatten()),
            ServeTag::Requeued => self.lost = Lost::Perhaps,
            ServeTag::Check => self.read = None,
            ServeTag::Heartbeat => self.census.discard(),
            ServeTag::Census | ServeTag::Recovered => self.census.on_orphan(tag),
        }
        0
    }

    pub(super) fn is_reading(&self) -> bool {
        self.read.is_some()
    }

    pub(super) fn reserved(&self) -> u32 {
        if let Some(Read::Takes(most)) = self.read { most } else { 0 }
    }

    /// Whether no requests were left on the broker at the last poll.
    pub(super) fn is_drained(&self) -> bool {
        !self.found && self.is_flushed()
    }

    /// Whether a stopping server has nothing more to send to this broker. If the broker is unavailable, other servers
    /// will requeue the held list.
    pub(super) fn has_left(&self) -> bool {
        let is_clean = self.lost == Lost::Nothing && (self.left || self.last_heartbeat.is_none());
        !self.session.is_ready() || (self.read.is_none() && self.is_flushed() && is_clean)
    }

    fn is_flushed(&self) -> bool {
        self.settlements.is_empty() && self.unconfirmed.is_empty()
    }

    /// The number of replies that the broker has not confirmed.
    pub(super) fn unconfirmed(&self) -> usize {
        self.settlements
            .iter()
            .chain(self.unconfirmed.values().flatten())
            .filter(|settlement| matches!(settlement.action, Action::Answer(..)))
            .count()
    }

    fn may_read(&self) -> bool {
        self.session.is_ready()
            && self.session.is_read_ready()
            && self.read.is_none()
            && !self.backing_off
            && self.lost == Lost::Nothing
    }

    /// Reports as lost the settlements that the application waits for.
    pub(super) fn fail_confirmations(self, cx: &mut Cx<'_>) {
        for settlement in self.settlements.into_iter().chain(self.unconfirmed.into_values().flatten()) {
            confirm_settlement(settlement.confirm, Settled::Lost("the broker left the fleet".into()), cx);
        }
    }

    pub(super) fn send(&self, command: Command, route: Route, cx: &mut Cx<'_>) {
        cx.effect(Effect::Command { broker: self.broker, command, route });
    }

    /// The command that requeues a server's held list, except the requests in `kept`.
    pub(super) fn recover(
        &self,
        why: &'static str,
        who: &str,
        kept: Vec<Arg>,
        service: &Service,
        now: Wall,
    ) -> Command {
        let keys = alloc::vec![service.holders(), service.held(who), service.requests(minute(now))];
        let mut args = alloc::vec![Arg::Word(why), Arg::Text(who.into()), ms(MAX_REQUEST_AGE), ms(REQUEST_TTL)];
        args.extend(kept);
        Script::CallRecover.call(keys, args)
    }
}

fn ms(duration: Duration) -> Arg {
    Arg::Int(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX))
}

// ---- reading ----

impl Server {
    /// The available credit.
    fn available(&self) -> u32 {
        self.available_within(self.window.as_ref().map_or(u32::MAX, |window| window.limit(0)))
    }

    fn available_within(&self, limit: u32) -> u32 {
        if self.stop.is_some() || self.held_bytes >= MAX_HELD_BYTES {
            return 0;
        }
        self.credit.available(limit.min(self.spec.in_flight))
    }

    /// Sends a read to every broker that has none outstanding. A stopping server keeps sending heartbeats while it has
    /// requests in flight, so that other servers do not take them.
    pub(super) fn send_reads(&mut self, cx: &mut Cx<'_>) {
        if self.stop.is_some() && (self.credit.held() == 0 || cx.mutant(Mutant::SilentWhileStopping)) {
            return;
        }
        let mut with_backlog = self.sessions.iter().filter(|state| state.may_read() && state.found).count();
        let total = self.window.as_ref().map_or(u32::MAX, Window::expected_limit).min(self.spec.in_flight);
        let brokers = self.sessions.iter().filter(|state| state.session.is_read_ready()).count();
        let (from, count) = (self.credit.next_broker(), self.sessions.len());
        for at in (0..count).map(|n| (from + n) % count) {
            let available = self.available();
            let Some(state) = self.sessions.get(at).filter(|state| state.may_read()) else { continue };
            if cx.mutant(Mutant::HeldForGood) && available > 0 {
                self.wait(at, POLL, cx);
                continue;
            }
            let check = state.census.next_check(state.last_heartbeat, available > 0, cx.now.mono);
            let poll = state.last_heartbeat.map(|last| last + if available == 0 { HEARTBEAT } else { POLL });
            let due = check.or(poll);
            let is_due = due.is_none_or(|due| due <= cx.now.mono);
            if (is_due && check.is_none()) || (state.found && available > 0) {
                let size = state.share.read_size(Offer::new(total, available, brokers, with_backlog));
                self.take(at, size.min(MAX_BATCH), cx);
                self.credit.rotate_past(at);
            } else if is_due {
                self.check(at, cx);
            } else if available > 0 {
                // The broker counts whole milliseconds, and must not end the wait before the check is due.
                self.wait(at, check.map_or(POLL, |check| check.since(cx.now.mono) + Duration::from_millis(2)), cx);
            } else if let Some(due) = due {
                let task = Task::Poll(state.broker);
                self.agenda.plan_only(due, task, cx);
            }
            with_backlog =
                with_backlog.saturating_sub(usize::from(self.sessions.get(at).is_some_and(|state| state.found)));
        }
    }

    /// Polls for up to `most` requests, with a heartbeat if one is due.
    fn take(&mut self, at: usize, most: u32, cx: &mut Cx<'_>) {
        let Some(state) = self.sessions.get_mut(at) else { return };
        let is_heartbeat_due = state.last_heartbeat.is_none_or(|last_heartbeat| last_heartbeat + POLL <= cx.now.mono);
        let me = if is_heartbeat_due { state.name.clone() } else { "".into() };
        if is_heartbeat_due {
            state.last_heartbeat = Some(cx.now.mono);
        }
        let service = &self.spec.service;
        let keys = [state.held.clone(), service.holders()].into_iter().chain(request_lists(service, cx));
        let args = alloc::vec![Arg::Text(me), most.into(), ms(DEAD_AFTER), ms(REQUEST_TTL), size(MAX_BYTES)];
        let eval = Eval { script: Script::CallTake, keys: keys.collect(), args };
        self.credit.reserve(most);
        self.read(at, eval.into_command(), Read::Takes(most), cx);
    }

    /// Sends a heartbeat and looks for requests. Both use the read connection, so that the heartbeats end if it hangs
    /// with a request.
    fn check(&mut self, at: usize, cx: &mut Cx<'_>) {
        let Some(state) = self.sessions.get_mut(at) else { return };
        let deadline_ms = state.census.start_check(state.last_heartbeat, cx.now.mono, &mut self.phases);
        let (sub, broker, service) = (self.id, state.broker, &self.spec.service);
        if let Some(deadline_ms) = deadline_ms.filter(|_| !cx.mutant(Mutant::ChecksSilent)) {
            let command = heartbeat(service.holders().as_str(), deadline_ms, &state.name);
            cx.effect(Effect::ReaderCommand { sub, broker, command, route: Route::Serve(sub, ServeTag::Heartbeat) });
        }
        let lists: Vec<Key> = request_lists(service, cx).collect();
        let command = Command::words(core::iter::once("EXISTS").chain(lists.iter().map(Key::as_str)));
        state.read = Some(Read::Checks);
        cx.effect(Effect::ReaderCommand { sub, broker, command, route: Route::Serve(sub, ServeTag::Check) });
    }

    /// Handles the reply to the heartbeat of a check. It fails if this server was taken for dead, or the broker is full
    /// or has lost its data. A poll copes with all of these.
    pub(super) fn on_heartbeat(&mut self, at: usize, reply: &Reply) {
        if let Some(state) = self.sessions.get_mut(at).filter(|_| reply.view().as_int() != Some(1)) {
            state.census.discard();
        }
    }

    pub(super) fn on_checked(&mut self, at: usize, reply: &Reply, cx: &Cx<'_>) {
        let Some(state) = self.sessions.get_mut(at) else { return };
        state.read = None;
        match reply.view().as_int() {
            Some(lists) => state.found = lists > 0 && !cx.mutant(Mutant::ChecksFindNothing),
            None => state.census.discard(),
        }
    }

    /// Waits for one request of this minute, for at most `longest`.
    fn wait(&mut self, at: usize, longest: Duration, cx: &mut Cx<'_>) {
        let Some(state) = self.sessions.get(at) else { return };
        let rest_of_minute = 60_000 - cx.now.wall.0.rem_euclid(60_000);
        let block_ms = rest_of_minute.min(i64::try_from(longest.as_millis()).unwrap_or(i64::MAX));
        let command = OnList::TakeLeft {
            from: self.spec.service.requests(minute(cx.now.wall)),
            to: state.held.clone(),
            block_ms: u32::try_from(block_ms).unwrap_or(1),
        };
        self.read(at, Command::List(command), Read::Waits, cx);
    }

    fn read(&mut self, at: usize, command: Command, read: Read, cx: &mut Cx<'_>) {
        let Some(state) = self.sessions.get_mut(at) else { return };
        state.read = Some(read);
        state.share.on_read_sent(&self.credit);
        let route = Route::Serve(self.id, ServeTag::Requests);
        cx.effect(Effect::ReaderCommand { sub: self.id, broker: state.broker, command, route });
    }

    /// Handles the reply to a read.
    pub(super) fn on_requests(
        &mut self,
        at: usize,
        reply: &Reply,
        deliveries: &mut Slab<DeliveryId, Held>,
        cx: &mut Cx<'_>,
    ) {
        let Some(state) = self.sessions.get_mut(at) else { return };
        let Some(read) = state.read.take() else { return };
        self.credit.unreserve(if let Read::Takes(most) = read { most } else { 0 });
        if let Reply::Error(error) = reply {
            return self.on_refused(at, error, cx);
        }
        let view = reply.view();
        let mut requests: Vec<Bytes> = match read {
            Read::Waits => view.slice().into_iter().collect(),
            Read::Checks => Vec::new(),
            Read::Takes(_) => view.items().into_iter().flatten().filter_map(|item| item.slice()).collect(),
        };
        // The first item of a poll's reply is the name of a dead server, or empty.
        let dead = (read != Read::Waits && !requests.is_empty()).then(|| requests.remove(0));
        // A poll costs the broker as much as a call, so a blocking read is normally followed by another one, and the
        // reply to the settlement says whether more requests wait. Under load, when the last poll found several, poll
        // again.
        state.found = !requests.is_empty() && (read != Read::Waits || state.found || state.busy);
        if let Read::Takes(most) = read {
            state.busy = requests.len() > 1;
            state.share.on_read(requests.len(), most, 1, &mut self.credit);
        }
        self.take_over(at, dead.iter().filter_map(|dead| core::str::from_utf8(dead).ok()), cx);
        *(if requests.is_empty() { &mut cx.stats.empty_reads } else { &mut cx.stats.reads }) += 1;
        for request in requests {
            self.deliver(at, request, read == Read::Waits, deliveries, cx);
        }
    }

    /// Delivers one request. `fresh` means that a blocking read returned it, so the caller has just sent it.
    fn deliver(
        &mut self,
        at: usize,
        request: Bytes,
        fresh: bool,
        deliveries: &mut Slab<DeliveryId, Held>,
        cx: &mut Cx<'_>,
    ) {
        // Reserved credit holds even if the prefetch window has shrunk since.
        let available = if fresh { self.available() } else { self.available_within(u32::MAX) };
        let Some(state) = self.sessions.get_mut(at) else { return };
        if self.stop.is_some() || available == 0 {
            return state.settlements.push(Settlement { action: Action::Release, request, confirm: None });
        }
        let broker = state.broker;
        let envelope = Envelope::open(&request).unwrap_or_default();
        let answerable = |to: &alloc::string::String| to.starts_with(CHANNEL) && to.len() > CHANNEL.len();
        let body = envelope.body.and_then(|text| Body { text, is_base64: envelope.is_base64 }.decode());
        let (Some(reply_to), Some(body)) = (envelope.reply_to.filter(answerable), body) else {
            state.settlements.push(Settlement { action: Action::Drop, request: request.clone(), confirm: None });
            let shown = request.get(..request.len().min(100)).unwrap_or_default().escape_ascii();
            return self.warn(format!("dropped a request without a valid reply_to list or body: {shown}"), cx);
        };
        let date = envelope.date.unwrap_or_default();
        let ahead_ms = date.0.saturating_sub(cx.now.wall.0);
        if fresh && envelope.date.is_some() && ahead_ms.saturating_abs() > SKEW_MS {
            let seconds = ahead_ms / 1_000;
            self.warn(
                format!("a caller's clock differs from this server's by {seconds} s; requests are lost beyond 60 s"),
                cx,
            );
        }
        let date = date.0.to_string();
        let content_type = envelope.content_type.as_deref().map(|of| ("content_type", of));
        let fields = [("date", &*date)].into_iter().chain(content_type);
        // As headers, so that the trace context of a request is read like that of a message.
        let trace = [("h:traceparent", &envelope.traceparent), ("h:tracestate", &envelope.tracestate)];
        let fields = fields.chain(trace.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?))));
        let names: Vec<_> = envelope.headers.iter().map(|(name, _)| format!("h:{name}")).collect();
        let fields = fields.chain(names.iter().zip(&envelope.headers).map(|(name, (_, value))| (&**name, &**value)));
        let fields = [("payload", &*body)].into_iter().chain(fields.map(|(name, value)| (name, value.as_bytes())));
        let held = Held::new(self.id, broker, request, (reply_to.into(), envelope.id), cx.now.mono);
        self.credit.on_delivered();
        self.held_bytes += held.request.len();
        if let Some(window) = &mut self.window {
            window.on_fetched(held.request.len() as u64, cx.now.mono);
        }
        cx.stats.delivered += 1;
        cx.event(Event::Delivery(Delivery {
            delivery: deliveries.insert(held),
            sub: self.id,
            broker,
            partition: 0,
            retry: false,
            deliveries: 1,
            attempt: 1,
            fence: None,
            batch: Arc::new(Entries::of_fields(fields)),
            index: 0,
        }));
    }

    fn on_refused(&mut self, at: usize, error: &ErrorReply, cx: &mut Cx<'_>) {
        let class = error.class();
        let Some(state) = self.sessions.get_mut(at) else { return };
        // A full server refuses a blocking move but runs the script, so use the script next.
        state.found = true;
        if class == ErrorClass::Unblocked {
            return;
        }
        state.backing_off = true;
        let broker = state.broker;
        if class != ErrorClass::Oom {
            let (broker, error) = (state.session.endpoint().clone(), error.text().into());
            let what = "reading requests";
            cx.event(Event::Warning(Warning::Refused { broker, what, error }.into()));
        }
        let rest = if class == ErrorClass::Oom { BACKOFF_OOM } else { BACKOFF };
        self.agenda.plan_only(cx.now.mono + rest, Task::Poll(broker), cx);
    }
}

// ---- settling ----

impl Server {
    /// Sends the queued settlements.
    pub(super) fn send_settlements(&mut self, deliveries: &Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        for state in self.sessions.iter_mut().filter(|state| state.session.is_ready()) {
            let mut settlements = core::mem::take(&mut state.settlements);
            while !settlements.is_empty() {
                let rest = settlements.split_off(batch_len(&settlements));
                let unconfirmed = core::mem::replace(&mut settlements, rest);
                state.commands = state.commands.wrapping_add(1);
                let command = answer(&state.held, &unconfirmed, &self.spec.service, cx.now.wall);
                let (broker, route) = (state.broker, Route::Serve(self.id, ServeTag::Settle(state.commands)));
                // Send the settlements and the next read in one write. A write costs the server as much as the commands
                // in it.
                cx.effect(if state.may_read() && self.stop.is_none() {
                    Effect::ReaderCommand { sub: self.id, broker, command, route }
                } else {
                    Effect::Command { broker, command, route }
                });
                state.unconfirmed.insert(state.commands, unconfirmed);
            }
            // Kill a hanging read first. It must not move a request to the held list after that list was requeued.
            if let Some(lost) =
                state.session.take_stale_client().filter(|lost| lost.is_of(state.session.identity().run_id()))
            {
                state.send(Command::Kill(lost.id), Route::Discard, cx);
            }
            let is_leaving = self.stop.is_some() && self.credit.held() == 0 && !state.left && state.is_flushed();
            let leaves = is_leaving && state.read.is_none() && state.last_heartbeat.is_some();
            if state.lost == Lost::Perhaps || (leaves && state.lost == Lost::Nothing) {
                state.lost = Lost::Requeueing;
                state.left = leaves;
                let ours = deliveries.iter().filter(|(_, held)| held.sub == self.id && held.broker == state.broker);
                let unconfirmed = state.unconfirmed.values().flatten().map(|settlement| short(&settlement.request));
                let kept = ours.map(|(_, held)| short(&held.request)).chain(unconfirmed).collect();
                let why = if leaves { "left" } else { "lost" };
                let command = state.recover(why, &state.name, kept, &self.spec.service, cx.now.wall);
                state.send(command, Route::Serve(self.id, ServeTag::Requeued), cx);
            }
        }
    }

    pub(super) fn on_settled(&mut self, at: usize, number: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(state) = self.sessions.get_mut(at) else { return };
        let Some(settlements) = state.unconfirmed.remove(&number) else { return };
        let result = match reply {
            // The error is temporary: queue the settlements again.
            Reply::Error(error) if error.class().is_transient() => return state.settlements.extend(settlements),
            Reply::Error(error) => {
                let (broker, error) = (state.session.endpoint().clone(), error.text().to_string());
                let what = "sending replies";
                cx.event(Event::Warning(Warning::Refused { broker, what, error: error.clone() }.into()));
                Settled::Lost(error)
            }
            reply => {
                let waiting = reply.view().as_int().and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
                let released = settlements.iter().filter(|settlement| settlement.action == Action::Release).count();
                // A waiting server has probably taken the released requests, and a check is cheaper than a poll.
                state.found |= waiting > released || (waiting > 0 && !state.census.check_now());
                Settled::Ok
            }
        };
        settlements.into_iter().for_each(|settlement| confirm_settlement(settlement.confirm, result.clone(), cx));
    }

    /// Handles the reply to requeueing this server's undelivered requests.
    pub(super) fn on_requeued(&mut self, at: usize, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(state) = self.sessions.get_mut(at) else { return };
        state.found = true;
        // The error is temporary: try again.
        if matches!(reply, Reply::Error(error) if error.class().is_transient()) {
            (state.lost, state.left) = (Lost::Perhaps, false);
            return;
        }
        state.lost = Lost::Nothing;
        if let Reply::Error(error) = reply {
            let (broker, error) = (state.session.endpoint().clone(), error.text().into());
            let what = "requeueing requests after a lost read";
            cx.event(Event::Warning(Warning::Refused { broker, what, error }.into()));
        }
    }
}

/// The lists that may hold requests, oldest first.
fn request_lists<'a>(service: &'a Service, cx: &Cx<'_>) -> impl Iterator<Item = Key> + use<'a> {
    let now = minute(cx.now.wall);
    let minutes = if cx.mutant(Mutant::OneMinuteServed) { now..=now } else { now - 2..=now + 1 };
    minutes.map(|of| service.requests(of))
}

/// How many of these settlements fit in one command. At least one does.
fn batch_len(settlements: &[Settlement]) -> usize {
    let bytes = |settlement: &Settlement| {
        settlement.request.len() + if let Action::Answer(_, reply) = &settlement.action { reply.len() } else { 0 }
    };
    let mut sum = 0;
    let fits = |settlement: &&Settlement| {
        sum += bytes(settlement);
        sum <= MAX_BYTES
    };
    settlements.iter().take(MAX_SETTLEMENTS).take_while(fits).count().max(1)
}

/// Identifies a request in the held list: a short one by its bytes, a long one by its length, head and tail.
fn short(request: &Bytes) -> Arg {
    const WHOLE: usize = 256;
    if request.len() <= WHOLE {
        return Arg::Bytes(request.clone());
    }
    let (head, tail) = (request.get(..WHOLE / 2), request.get(request.len() - WHOLE / 2..));
    let parts = [format!("{}:", request.len()).as_bytes(), head.unwrap_or_default(), tail.unwrap_or_default()].concat();
    Arg::Bytes(parts.into())
}

fn size(bytes: usize) -> Arg {
    Arg::Int(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// The command that settles requests.
fn answer(held: &Key, settlements: &[Settlement], service: &Service, now: Wall) -> Command {
    let mut keys = alloc::vec![held.clone(), service.requests(minute(now))];
    let mut args = alloc::vec![ms(REPLY_TTL), ms(REQUEST_TTL)];
    for settlement in settlements {
        let (what, to, reply) = match &settlement.action {
            Action::Answer(to, reply) => ("answer", to.clone(), reply.clone()),
            Action::Release => ("back", held.clone(), Bytes::new()),
            Action::Drop => ("drop", held.clone(), Bytes::new()),
        };
        keys.push(to);
        args.extend([Arg::Word(what), Arg::Bytes(settlement.request.clone()), Arg::Bytes(reply)]);
    }
    Script::CallAnswer.call(keys, args)
}
