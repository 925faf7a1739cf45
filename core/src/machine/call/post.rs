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

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::server::{Held, Server, Task, tell};
use crate::call::envelope::Envelope;
use crate::call::{CHANNEL, REPLY_TTL, REQUEST_TTL, Service, minute};
use crate::command::list::OnList;
use crate::command::{Arg, By, Command, Eval};
use crate::effect::{Cx, Effect, Route, ServeTag};
use crate::id::{BrokerId, DeliveryId, Slab};
use crate::key::Key;
use crate::mutant::Mutant;
use crate::op::Settled;
use crate::output::{Delivery, Event, Warning};
use crate::reply::{Entries, ErrorClass, ErrorReply, Reply};
use crate::script::Script;
use crate::session::{Contact, Session};
use crate::time::{Mono, Wall};

/// The maximum number of requests in one read.
const MOST: u32 = 256;
/// The approximate maximum size of one read or one batch of replies.
const MOST_BYTES: usize = 1 << 20;
/// The maximum number of settlements in one command.
const EACH: usize = 64;
/// The maximum size of all in-flight requests. A broker requeues them in one step if this server dies.
const IN_HAND: usize = 16 << 20;
/// The interval between polls.
const LOOK: Duration = Duration::from_millis(250);
/// The interval between polls while there is no credit. They only record the heartbeat.
const SIGN_OF_LIFE: Duration = Duration::from_secs(1);
/// Other servers requeue this server's requests after so long without a heartbeat. The default call timeout is twice as
/// long.
const DEAD_AFTER: Duration = Duration::from_secs(5);
/// Older requests of a dead server are dropped, so that a request that crashes its servers does not circulate for ever.
/// This allows a minute of clock skew and 30 s for the request.
const PATIENCE: Duration = Duration::from_secs(90);
/// The backoff after an error reply. It is shorter for full memory, which may be freed soon.
const REST_FULL: Duration = Duration::from_millis(500);
const REST: Duration = Duration::from_secs(5);
/// A larger clock skew causes a warning. From one minute on, requests are not found.
const SKEW_MS: i64 = 30_000;

/// A served service's state on one broker.
#[derive(Debug)]
pub(super) struct Post {
    pub(super) broker: BrokerId,
    pub(super) session: Session,
    /// The name of this server's held list and heartbeat.
    name: Arc<str>,
    held: Key,
    /// Reads are paused after an error reply.
    pub(super) resting: bool,
    /// More requests are probably waiting, or there has been no poll yet.
    found: bool,
    /// The time of the last heartbeat.
    looked: Option<Mono>,
    /// The last poll found several requests.
    busy: bool,
    read: Option<Read>,
    lost: Lost,
    pub(super) words: Vec<Word>,
    /// Settlements that were sent and await a reply, by command serial. Replies can be out of order, because a script
    /// is sent again after `NOSCRIPT`.
    said: BTreeMap<u32, Vec<Word>>,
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
}

/// Whether the held list may contain requests that were never delivered, because a read got no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lost {
    Nothing,
    Perhaps,
    /// Those requests are being requeued.
    Mending,
}

/// A verdict that the broker has not confirmed yet.
#[derive(Debug)]
pub(super) struct Word {
    pub(super) what: What,
    pub(super) request: Bytes,
    /// Set if the application wants [`Event::Settled`].
    pub(super) told: Option<DeliveryId>,
}

/// How a request is settled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum What {
    /// Push this reply to this list.
    Answer(Key, Bytes),
    /// Requeue the request for another server.
    Back,
    /// Delete a request that cannot be answered.
    Drop,
}

impl Post {
    pub(super) fn new(broker: BrokerId, contact: &Contact, name: &Arc<str>, service: &Service) -> Self {
        let mut session = Session::new(contact);
        session.on_ready(contact);
        Self {
            broker,
            session,
            name: name.clone(),
            held: service.held(name),
            resting: false,
            found: true,
            looked: None,
            busy: false,
            read: None,
            lost: Lost::Nothing,
            words: Vec::new(),
            said: BTreeMap::new(),
            commands: 0,
            left: false,
        }
    }

    pub(super) fn on_ready(&mut self, contact: &Contact) {
        self.session.on_ready(contact);
        self.resting = false;
        self.found = true;
    }

    /// Handles a command that will get no reply. Returns the credit that it had reserved.
    pub(super) fn on_orphan(&mut self, asked: ServeTag, sent: bool) -> u32 {
        match asked {
            ServeTag::Requests => {
                let reserved = self.reserved();
                self.read = None;
                if sent {
                    self.lost = Lost::Perhaps;
                }
                return reserved;
            }
            // Repeating a settlement is harmless: the caller takes the first reply.
            ServeTag::Said(number) => self.words.extend(self.said.remove(&number).into_iter().flatten()),
            ServeTag::Mended => self.lost = Lost::Perhaps,
            // Other servers will notice the dead server too.
            ServeTag::Recovered => {}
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
        !self.found && self.owes_nothing()
    }

    /// Whether a stopping server has nothing more to send to this broker. If the broker is unavailable, other servers
    /// will requeue the held list.
    pub(super) fn has_left(&self) -> bool {
        let is_told = self.lost == Lost::Nothing && (self.left || self.looked.is_none());
        !self.session.is_ready() || (self.read.is_none() && self.owes_nothing() && is_told)
    }

    fn owes_nothing(&self) -> bool {
        self.words.is_empty() && self.said.is_empty()
    }

    /// The number of replies that the broker has not confirmed.
    pub(super) fn unconfirmed(&self) -> usize {
        self.words
            .iter()
            .chain(self.said.values().flatten())
            .filter(|word| matches!(word.what, What::Answer(..)))
            .count()
    }

    fn may_read(&self) -> bool {
        self.session.is_ready()
            && self.session.is_read_ready()
            && self.read.is_none()
            && !self.resting
            && self.lost == Lost::Nothing
    }

    /// Reports as lost the settlements that the application waits for.
    pub(super) fn stop_telling(self, cx: &mut Cx<'_>) {
        for word in self.words.into_iter().chain(self.said.into_values().flatten()) {
            tell(word.told, Settled::Lost("the broker left the fleet".into()), cx);
        }
    }

    fn send(&self, command: Command, route: Route, cx: &mut Cx<'_>) {
        cx.effect(Effect::Command { broker: self.broker, command, route });
    }

    /// The command that requeues a server's held list, except the requests in `kept`.
    fn recover(&self, why: &'static str, who: &str, kept: Vec<Arg>, service: &Service, now: Wall) -> Command {
        let keys = alloc::vec![service.holders(), service.held(who), service.requests(minute(now))];
        let mut args = alloc::vec![Arg::Word(why), Arg::Text(who.into()), ms(PATIENCE), ms(REQUEST_TTL)];
        args.extend(kept);
        Command::Eval(Eval { script: Script::CallRecover, keys, args }.into(), By::Sha1)
    }
}

fn ms(duration: Duration) -> Arg {
    Arg::Int(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX))
}

// ---- reading ----

impl Server {
    /// The available credit.
    fn free(&self) -> u32 {
        self.free_within(self.window.as_ref().map_or(u32::MAX, |window| window.limit(0)))
    }

    fn free_within(&self, limit: u32) -> u32 {
        if self.stop.is_some() || self.held_bytes >= IN_HAND {
            return 0;
        }
        self.credit.available(limit.min(self.spec.in_flight))
    }

    /// Sends a read to every broker that has none outstanding. A stopping server keeps sending heartbeats while it has
    /// requests in flight, so that other servers do not take them.
    pub(super) fn ask(&mut self, cx: &mut Cx<'_>) {
        if self.stop.is_some() && (self.credit.held() == 0 || cx.mutant(Mutant::SilentWhileStopping)) {
            return;
        }
        let mut hungry = self.posts.iter().filter(|post| post.may_read() && post.found).count();
        let (from, count) = (self.credit.next_broker(), self.posts.len());
        for at in (0..count).map(|n| (from + n) % count) {
            let free = self.free();
            let Some(post) = self.posts.get(at).filter(|post| post.may_read()) else { continue };
            if cx.mutant(Mutant::HeldForGood) && free > 0 {
                self.wait(at, cx);
                continue;
            }
            let due = post.looked.map(|looked| looked + if free == 0 { SIGN_OF_LIFE } else { LOOK });
            if due.is_none_or(|due| due <= cx.now.mono) || (post.found && free > 0) {
                let share = free / u32::try_from(hungry).unwrap_or(u32::MAX).max(1);
                self.take(at, share.clamp(u32::from(free > 0), MOST), cx);
                self.credit.rotate_past(at);
            } else if free > 0 {
                self.wait(at, cx);
            } else if let Some(due) = due {
                let task = Task::Look(post.broker);
                self.agenda.plan_only(due, task, cx);
            }
            hungry = hungry.saturating_sub(usize::from(self.posts.get(at).is_some_and(|post| post.found)));
        }
    }

    /// Polls for up to `most` requests, with a heartbeat if one is due.
    fn take(&mut self, at: usize, most: u32, cx: &mut Cx<'_>) {
        let Some(post) = self.posts.get_mut(at) else { return };
        let looks = post.looked.is_none_or(|looked| looked + LOOK <= cx.now.mono);
        let me = if looks { post.name.clone() } else { "".into() };
        if looks {
            post.looked = Some(cx.now.mono);
        }
        let service = &self.spec.service;
        let now = minute(cx.now.wall);
        let minutes = if cx.mutant(Mutant::OneMinuteServed) { now..=now } else { now - 2..=now + 1 };
        let keys = [post.held.clone(), service.holders()].into_iter().chain(minutes.map(|of| service.requests(of)));
        let args = alloc::vec![Arg::Text(me), most.into(), ms(DEAD_AFTER), ms(REQUEST_TTL), size(MOST_BYTES)];
        let eval = Eval { script: Script::CallTake, keys: keys.collect(), args };
        self.credit.reserve(most);
        self.read(at, Command::Eval(eval.into(), By::Sha1), Read::Takes(most), cx);
    }

    /// Waits for one request of this minute, until the next poll is due.
    fn wait(&mut self, at: usize, cx: &mut Cx<'_>) {
        let Some(post) = self.posts.get(at) else { return };
        let rest_of_minute = 60_000 - cx.now.wall.0.rem_euclid(60_000);
        let block_ms = rest_of_minute.min(i64::try_from(LOOK.as_millis()).unwrap_or(i64::MAX));
        let command = OnList::TakeLeft {
            from: self.spec.service.requests(minute(cx.now.wall)),
            to: post.held.clone(),
            block_ms: u32::try_from(block_ms).unwrap_or(1),
        };
        self.read(at, Command::List(command), Read::Waits, cx);
    }

    fn read(&mut self, at: usize, command: Command, read: Read, cx: &mut Cx<'_>) {
        let Some(post) = self.posts.get_mut(at) else { return };
        post.read = Some(read);
        let route = Route::Serve(self.id, ServeTag::Requests);
        cx.effect(Effect::ReaderCommand { sub: self.id, broker: post.broker, command, route });
    }

    /// Handles the reply to a read.
    pub(super) fn on_requests(&mut self, at: usize, reply: &Reply, hand: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        let Some(post) = self.posts.get_mut(at) else { return };
        let Some(read) = post.read.take() else { return };
        self.credit.unreserve(if let Read::Takes(most) = read { most } else { 0 });
        if let Reply::Error(error) = reply {
            return self.on_refused(at, error, cx);
        }
        let view = reply.view();
        let mut requests: Vec<Bytes> = match read {
            Read::Waits => view.slice().into_iter().collect(),
            Read::Takes(_) => view.items().into_iter().flatten().filter_map(|item| item.slice()).collect(),
        };
        if let Read::Takes(_) = read
            && !requests.is_empty()
        {
            // The first item of a poll's reply is the name of a dead server, or empty.
            let dead = requests.remove(0);
            if let Some(dead) = core::str::from_utf8(&dead).ok().filter(|dead| !dead.is_empty()) {
                let command = post.recover("dead", dead, Vec::new(), &self.spec.service, cx.now.wall);
                post.send(command, Route::Serve(self.id, ServeTag::Recovered), cx);
            }
        }
        // A poll costs the broker as much as a call, so a blocking read is normally followed by another one, and the
        // reply to the settlement says whether more requests wait. Under load, when the last poll found several, poll
        // again.
        post.found = !requests.is_empty() && (read != Read::Waits || post.found || post.busy);
        if read != Read::Waits {
            post.busy = requests.len() > 1;
        }
        *(if requests.is_empty() { &mut cx.stats.empty_reads } else { &mut cx.stats.reads }) += 1;
        for request in requests {
            self.hand_out(at, request, read == Read::Waits, hand, cx);
        }
    }

    /// Delivers one request. `fresh` means that a blocking read returned it, so the caller has just sent it.
    fn hand_out(&mut self, at: usize, request: Bytes, fresh: bool, hand: &mut Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        // Reserved credit holds even if the prefetch window has shrunk since.
        let free = if fresh { self.free() } else { self.free_within(u32::MAX) };
        let Some(post) = self.posts.get_mut(at) else { return };
        if self.stop.is_some() || free == 0 {
            return post.words.push(Word { what: What::Back, request, told: None });
        }
        let broker = post.broker;
        let envelope = Envelope::open(&request).unwrap_or_default();
        let answerable = |to: &alloc::string::String| to.starts_with(CHANNEL) && to.len() > CHANNEL.len();
        let (Some(reply_to), Some(body)) = (envelope.reply_to.filter(answerable), envelope.body) else {
            post.words.push(Word { what: What::Drop, request: request.clone(), told: None });
            let shown = request.get(..request.len().min(100)).unwrap_or_default().escape_ascii();
            return self.complain(format!("dropped a request without a valid reply_to list or body: {shown}"), cx);
        };
        let date = envelope.date.unwrap_or_default();
        let ahead_ms = date.0.saturating_sub(cx.now.wall.0);
        if fresh && envelope.date.is_some() && ahead_ms.saturating_abs() > SKEW_MS {
            let seconds = ahead_ms / 1_000;
            self.complain(
                format!("a caller's clock differs from this server's by {seconds} s; requests are lost beyond 60 s"),
                cx,
            );
        }
        let date = date.0.to_string();
        let content_type = envelope.content_type.as_deref().map(|of| ("content_type", of));
        let fields = [("payload", &*body), ("date", &*date)].into_iter().chain(content_type);
        let held = Held::new(self.id, broker, request, (reply_to.into(), envelope.id), cx.now.mono);
        self.credit.on_delivered();
        self.held_bytes += held.request.len();
        if let Some(window) = &mut self.window {
            window.on_fetched(held.request.len() as u64, cx.now.mono);
        }
        cx.stats.delivered += 1;
        cx.event(Event::Delivery(Delivery {
            delivery: hand.insert(held),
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
        let Some(post) = self.posts.get_mut(at) else { return };
        // A full server refuses a blocking move but runs the script, so use the script next.
        post.found = true;
        if class == ErrorClass::Unblocked {
            return;
        }
        post.resting = true;
        let broker = post.broker;
        if class != ErrorClass::Oom {
            let (broker, error) = (post.session.endpoint().clone(), error.text().into());
            let what = "reading requests";
            cx.event(Event::Warning(Warning::Refused { broker, what, error }.into()));
        }
        let rest = if class == ErrorClass::Oom { REST_FULL } else { REST };
        self.agenda.plan_only(cx.now.mono + rest, Task::Look(broker), cx);
    }

    pub(super) fn on_recovered(&mut self, at: usize) {
        if let Some(post) = self.posts.get_mut(at) {
            post.found = true;
        }
    }
}

// ---- settling ----

impl Server {
    /// Sends the queued settlements.
    pub(super) fn speak(&mut self, hand: &Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        for post in self.posts.iter_mut().filter(|post| post.session.is_ready()) {
            let mut words = core::mem::take(&mut post.words);
            while !words.is_empty() {
                let rest = words.split_off(at_once(&words));
                let said = core::mem::replace(&mut words, rest);
                post.commands = post.commands.wrapping_add(1);
                let command = answer(&post.held, &said, &self.spec.service, cx.now.wall);
                let (broker, route) = (post.broker, Route::Serve(self.id, ServeTag::Said(post.commands)));
                // Send the settlements and the next read in one write. A write costs the server as much as the commands
                // in it.
                cx.effect(if post.may_read() && self.stop.is_none() {
                    Effect::ReaderCommand { sub: self.id, broker, command, route }
                } else {
                    Effect::Command { broker, command, route }
                });
                post.said.insert(post.commands, said);
            }
            // Kill a hanging read first. It must not move a request to the held list after that list was requeued.
            if let Some(lost) =
                post.session.take_stale_client().filter(|lost| lost.is_of(post.session.identity().run_id()))
            {
                post.send(Command::Kill(lost.id), Route::Discard, cx);
            }
            let is_leaving = self.stop.is_some() && self.credit.held() == 0 && !post.left && post.owes_nothing();
            let leaves = is_leaving && post.read.is_none() && post.looked.is_some();
            if post.lost == Lost::Perhaps || (leaves && post.lost == Lost::Nothing) {
                post.lost = Lost::Mending;
                post.left = leaves;
                let ours = hand.iter().filter(|(_, held)| held.sub == self.id && held.broker == post.broker);
                let said = post.said.values().flatten().map(|word| short(&word.request));
                let kept = ours.map(|(_, held)| short(&held.request)).chain(said).collect();
                let why = if leaves { "left" } else { "lost" };
                let command = post.recover(why, &post.name, kept, &self.spec.service, cx.now.wall);
                post.send(command, Route::Serve(self.id, ServeTag::Mended), cx);
            }
        }
    }

    pub(super) fn on_said(&mut self, at: usize, number: u32, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(post) = self.posts.get_mut(at) else { return };
        let Some(words) = post.said.remove(&number) else { return };
        let result = match reply {
            // The error is temporary: queue the settlements again.
            Reply::Error(error) if error.class().is_transient() => return post.words.extend(words),
            Reply::Error(error) => {
                let (broker, error) = (post.session.endpoint().clone(), error.text().to_string());
                let what = "sending replies";
                cx.event(Event::Warning(Warning::Refused { broker, what, error: error.clone() }.into()));
                Settled::Lost(error)
            }
            reply => {
                post.found |= reply.view().as_int().is_some_and(|more| more > 0);
                Settled::Ok
            }
        };
        words.into_iter().for_each(|word| tell(word.told, result.clone(), cx));
    }

    /// Handles the reply to requeueing this server's undelivered requests.
    pub(super) fn on_mended(&mut self, at: usize, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(post) = self.posts.get_mut(at) else { return };
        post.found = true;
        // The error is temporary: try again.
        if matches!(reply, Reply::Error(error) if error.class().is_transient()) {
            (post.lost, post.left) = (Lost::Perhaps, false);
            return;
        }
        post.lost = Lost::Nothing;
        if let Reply::Error(error) = reply {
            let (broker, error) = (post.session.endpoint().clone(), error.text().into());
            let what = "requeueing requests after a lost read";
            cx.event(Event::Warning(Warning::Refused { broker, what, error }.into()));
        }
    }
}

/// How many of these settlements fit in one command. At least one does.
fn at_once(words: &[Word]) -> usize {
    let bytes =
        |word: &Word| word.request.len() + if let What::Answer(_, reply) = &word.what { reply.len() } else { 0 };
    let mut sum = 0;
    let fits = |word: &&Word| {
        sum += bytes(word);
        sum <= MOST_BYTES
    };
    words.iter().take(EACH).take_while(fits).count().max(1)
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
fn answer(held: &Key, words: &[Word], service: &Service, now: Wall) -> Command {
    let mut keys = alloc::vec![held.clone(), service.requests(minute(now))];
    let mut args = alloc::vec![ms(REPLY_TTL), ms(REQUEST_TTL)];
    for word in words {
        let (what, to, reply) = match &word.what {
            What::Answer(to, reply) => ("answer", to.clone(), reply.clone()),
            What::Back => ("back", held.clone(), Bytes::new()),
            What::Drop => ("drop", held.clone(), Bytes::new()),
        };
        keys.push(to);
        args.extend([Arg::Word(what), Arg::Bytes(word.request.clone()), Arg::Bytes(reply)]);
    }
    Command::Eval(Eval { script: Script::CallAnswer, keys, args }.into(), By::Sha1)
}
