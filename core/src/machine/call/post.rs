//! One service on one broker: taking requests in hand, answering them, and giving back what nobody answers.
//!
//! What is in hand lies in a list of its own there, the *held list*. Requests that lie in the lists of the last two, this and
//! the next minute are taken by a script, because the clocks of callers differ by up to a minute, and a request may have to wait
//! until its minute is over; the next one is waited for in this minute's list alone. The script also says that this server
//! lives: what the held list of one has that does not is given back by others.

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

/// The most requests that are taken at once.
const MOST: u32 = 256;
/// … and about the most bytes.
const MOST_BYTES: usize = 1 << 20;
/// Requests that one command answers, in as many bytes.
const EACH: usize = 64;
/// The most bytes of requests in hand: a broker gives all of them back in one step when their server dies.
const IN_HAND: usize = 16 << 20;
/// How often the lists of all these minutes are looked through.
const LOOK: Duration = Duration::from_millis(250);
/// The same while there is no room: to say that this server lives.
const SIGN_OF_LIFE: Duration = Duration::from_secs(1);
/// A server that has not said so for this long is dead to others. Its requests are late by that, and callers wait for ten
/// seconds usually.
const DEAD_AFTER: Duration = Duration::from_secs(5);
/// The oldest requests that are given back from a dead server, by their own dates: a minute for clocks that differ, and half
/// of one for the request itself. So a request that kills its servers does not go round for ever.
const PATIENCE: Duration = Duration::from_secs(90);
/// After a refusal, before it is asked again: memory may be free soon, other reasons last.
const REST_FULL: Duration = Duration::from_millis(500);
const REST: Duration = Duration::from_secs(5);
/// Clocks that differ by more than this are worth a word: from a minute on, requests are not found.
const SKEW_MS: i64 = 30_000;

/// What a server knows of one broker.
#[derive(Debug)]
pub(super) struct Post {
    pub(super) broker: BrokerId,
    pub(super) session: Session,
    /// What is in hand lies under this name there.
    name: Arc<str>,
    held: Key,
    /// It refused something, and is left alone for a moment.
    pub(super) resting: bool,
    /// There are more requests than the next one, or nobody has looked yet.
    found: bool,
    /// When it was last told that this server lives.
    looked: Option<Mono>,
    /// The last look found several requests.
    busy: bool,
    read: Option<Read>,
    lost: Lost,
    pub(super) words: Vec<Word>,
    /// What it was told and has not answered, by the number of the command: a script that the server had forgotten is
    /// answered late.
    said: BTreeMap<u32, Vec<Word>>,
    commands: u32,
    left: bool,
}

/// A question for requests, on the post's own connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Read {
    /// For as many as there are, and no more than that.
    Takes(u32),
    /// For the next one. Room is not reserved for that.
    Waits,
}

/// Whether requests may be held that nobody has seen, because a read had no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lost {
    Nothing,
    Perhaps,
    /// They are being given back.
    Mending,
}

/// What a broker is to hear of a request.
#[derive(Debug)]
pub(super) struct Word {
    pub(super) what: What,
    pub(super) request: Bytes,
    /// Who wants to know what came of it.
    pub(super) told: Option<DeliveryId>,
}

/// What is to become of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum What {
    /// This goes there.
    Answer(Key, Bytes),
    /// Another server is to have it.
    Back,
    /// Nobody can answer it.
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

    /// No answer will come. How much room that frees.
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
            // To say it again does no harm: the first answer counts.
            ServeTag::Said(number) => self.words.extend(self.said.remove(&number).into_iter().flatten()),
            ServeTag::Mended => self.lost = Lost::Perhaps,
            // Somebody else sees that server, too.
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

    /// Whether nothing is known to be left there, as of the last look.
    pub(super) fn is_drained(&self) -> bool {
        !self.found && self.owes_nothing()
    }

    /// Whether everything was said to the broker that a server which leaves has to say. If it is away, others will find what
    /// is held.
    pub(super) fn has_left(&self) -> bool {
        let is_told = self.lost == Lost::Nothing && (self.left || self.looked.is_none());
        !self.session.is_ready() || (self.read.is_none() && self.owes_nothing() && is_told)
    }

    fn owes_nothing(&self) -> bool {
        self.words.is_empty() && self.said.is_empty()
    }

    /// Answers that the broker has not confirmed.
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

    /// Nobody will hear what came of verdicts there.
    pub(super) fn stop_telling(self, cx: &mut Cx<'_>) {
        for word in self.words.into_iter().chain(self.said.into_values().flatten()) {
            tell(word.told, Settled::Lost("the broker left the fleet".into()), cx);
        }
    }

    fn send(&self, command: Command, route: Route, cx: &mut Cx<'_>) {
        cx.effect(Effect::Command { broker: self.broker, command, route });
    }

    /// Gives back what a holder has in its list, except what is `kept`.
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

// ---- asking ----

impl Server {
    /// How many more requests it may have in hand.
    fn free(&self) -> u32 {
        self.free_within(self.window.as_ref().map_or(u32::MAX, |window| window.limit(0)))
    }

    fn free_within(&self, limit: u32) -> u32 {
        if self.stop.is_some() || self.held_bytes >= IN_HAND {
            return 0;
        }
        self.credit.available(limit.min(self.spec.in_flight))
    }

    /// Asks every broker that is not asked already, as long as there is room. A server that stops goes on to say that it
    /// lives, for as long as it has requests in hand: or others would be given those.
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

    /// Takes what lies there. Says that this server lives, unless it has just done so.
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

    /// Waits for the next request of this minute, until it is time to look at all lists again.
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

    /// The answer to a question for requests.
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
            // A script that takes requests names a dead server first, or nobody.
            let dead = requests.remove(0);
            if let Some(dead) = core::str::from_utf8(&dead).ok().filter(|dead| !dead.is_empty()) {
                let command = post.recover("dead", dead, Vec::new(), &self.spec.service, cx.now.wall);
                post.send(command, Route::Serve(self.id, ServeTag::Recovered), cx);
            }
        }
        // One that was waited for comes alone, mostly: whether there are more is said when it is answered. Where several lay
        // together, the first of the next ones is not alone either.
        post.found = !requests.is_empty() && (read != Read::Waits || post.found || post.busy);
        if read != Read::Waits {
            post.busy = requests.len() > 1;
        }
        *(if requests.is_empty() { &mut cx.stats.empty_reads } else { &mut cx.stats.reads }) += 1;
        for request in requests {
            self.hand_out(at, request, read == Read::Waits, hand, cx);
        }
    }

    /// `fresh`: it was waited for, so it has just been sent.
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
        // A wait takes memory; to take what is there does not.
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

// ---- answering ----

impl Server {
    /// Tells brokers what they have not heard yet.
    pub(super) fn speak(&mut self, hand: &Slab<DeliveryId, Held>, cx: &mut Cx<'_>) {
        for post in self.posts.iter_mut().filter(|post| post.session.is_ready()) {
            let mut words = core::mem::take(&mut post.words);
            while !words.is_empty() {
                let rest = words.split_off(at_once(&words));
                let said = core::mem::replace(&mut words, rest);
                post.commands = post.commands.wrapping_add(1);
                let command = answer(&post.held, &said, &self.spec.service, cx.now.wall);
                let (broker, route) = (post.broker, Route::Serve(self.id, ServeTag::Said(post.commands)));
                // What is said before the next read leaves as one write with it.
                cx.effect(if post.may_read() && self.stop.is_none() {
                    Effect::ReaderCommand { sub: self.id, broker, command, route }
                } else {
                    Effect::Command { broker, command, route }
                });
                post.said.insert(post.commands, said);
            }
            // First of all: a read that hangs must not take anything after its list was looked through.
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
            // It refuses everything for now, and is told again when it does not.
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

    /// Everything that is held there is known again.
    pub(super) fn on_mended(&mut self, at: usize, reply: &Reply, cx: &mut Cx<'_>) {
        let Some(post) = self.posts.get_mut(at) else { return };
        post.found = true;
        // It refuses everything for now, and is told again when it does not.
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

/// How many of these words are said in one command: at least one.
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

/// By this a held list's owner names a request: a long one by its length, its beginning and its end.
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

/// Says what becomes of requests.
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
