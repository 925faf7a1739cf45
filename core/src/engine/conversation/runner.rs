//! What the lines of a conversation mean: each is an input to an engine, and each output is a line.

mod show;
mod tests;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::time::Duration;

use super::literal;
use crate::call::{Ask, Serve, Service};
use crate::command::Command;
use crate::config::{Config, Credentials, Placement};
use crate::engine::watched::{START, Watched, Wire};
use crate::id::{BrokerId, CallId, ConnId, DeliveryId, ListenerId, OpId, SubId};
use crate::list::{ListSpec, ListSub, PREFIX, Push};
use crate::name::MessageId;
use crate::op::{Call, Listen, Mode, Op, Order, Retention, Retry, Send, Start, Sub, Verdict};
use crate::output::{Closed, ClosedReason, Output};
use crate::script::{Lua, Script};
use crate::send::Policy;
use crate::time::{Mono, Wall};
use crate::topic::{Message, TopicSpec, When};

/// Says the lines of one conversation to an engine, and writes down what it answers.
#[derive(Default)]
pub(super) struct Runner {
    config: Option<Config>,
    seed: u64,
    watched: Option<Watched>,
    brokers: Names<BrokerId>,
    conns: Names<ConnId>,
    ops: Names<OpId>,
    calls: Names<CallId>,
    subs: Names<SubId>,
    deliveries: Names<DeliveryId>,
    listeners: Names<ListenerId>,
    messages: Vec<String>,
    /// The run id last stated for each address: the default of later handshakes there.
    run_ids: BTreeMap<crate::config::Endpoint, String>,
    topics: BTreeMap<String, Arc<TopicSpec>>,
    /// Questions after what is due are shown, and answered by the conversation.
    due_shown: bool,
    /// Stalls are reported, and reads of drain receipts are shown.
    stalls_shown: bool,
    /// Scans for streams to trim on a full broker are shown, and answered by the conversation.
    reclaim_shown: bool,
    /// Reads of the turn record are shown, and answered by the conversation.
    turns_shown: bool,
}

impl Runner {
    /// Says one line and returns the answer.
    pub(super) fn say(&mut self, line: &str) -> Vec<String> {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        if verb == "config" {
            self.configure(rest);
            return Vec::new();
        }
        if verb == "times" {
            let (times, line) = rest.split_once(' ').expect("a number and a line");
            return (0..times.parse().expect("a number")).flat_map(|_: u32| self.say(line)).collect();
        }
        let mut lines = self.begin();
        let mut outputs = self.input(verb, rest.trim(), &mut lines);
        let only_polled = !outputs.is_empty() && outputs.iter().all(is_idle_poll);
        self.answer_routine(&mut outputs);
        if verb == "wait" && only_polled && outputs.is_empty() {
            return self.say(line);
        }
        for output in outputs {
            let shown = self.show(&output);
            lines.push(shown);
        }
        lines
    }

    /// Answers and hides the routine commands that a conversation is not about.
    fn answer_routine(&mut self, outputs: &mut Vec<Output>) {
        let (due_shown, reclaim_shown, turns_shown) = (self.due_shown, self.reclaim_shown, self.turns_shown);
        let receipts_shown = self.stalls_shown;
        let answer = |command: &Command| {
            let due = (!due_shown && is_due(command)).then_some("[[:-1 []] [:-1 []] [] \"1 live 0\"]");
            let due = due.or(is_list_leave(command).then_some("_")).or(is_enlisting(command).then_some(":1"));
            let due = due.or((!turns_shown && is_turn_check(command)).then_some("_"));
            let due = due.or((!due_shown && !turns_shown && is_probe(command)).then_some(":0"));
            let due = due.or((!receipts_shown && is_receipt_read(command)).then_some("_"));
            due.or((!reclaim_shown && is_stream_scan(command)).then_some("[\"0\" []]"))
        };
        let asked = |(conn, wire): (&ConnId, &Wire)| Some((*conn, answer(wire.unanswered.front()?)?));
        while let Some((conn, reply)) = self.watched().wires.iter().find_map(asked) {
            outputs.extend(self.watched().reply(conn, literal::reply(reply)));
        }
        outputs.retain(|output| !matches!(output, Output::Send { command, .. } if answer(command).is_some()));
    }

    fn begin(&mut self) -> Vec<String> {
        if self.watched.is_some() {
            return Vec::new();
        }
        let mut config = self.config.take().unwrap_or_else(Config::discover);
        config.service.get_or_insert_with(|| "svc".into());
        let options = crate::options::Options::new(config);
        // `wait` must not stop at the timer of stalls that are not shown.
        let options = if self.stalls_shown { options } else { options.stall_after(Duration::MAX) };
        let (mut watched, first) = Watched::new(options, self.seed);
        watched.engine.skip_store_rechecks();
        self.watched = Some(watched);
        first.iter().map(|output| self.show(output)).collect()
    }

    fn watched(&mut self) -> &mut Watched {
        self.watched.as_mut().expect("begun")
    }

    fn input(&mut self, verb: &str, rest: &str, lines: &mut Vec<String>) -> Vec<Output> {
        let (first, more) = rest.split_once(' ').unwrap_or((rest, ""));
        let more = more.trim();
        match verb {
            "begin" => Vec::new(),
            "at" | "clock" => {
                let at = START.mono + duration(rest);
                let watched = self.watched();
                watched.now.wall.0 += i64::try_from(at.since(watched.now.mono).as_millis()).unwrap_or(0);
                watched.now.mono = at;
                if verb == "at" { watched.timeout() } else { Vec::new() }
            }
            "wait" => {
                let watched = self.watched();
                let is_report = watched.engine.timers.next_what() == Some(crate::effect::Timer::SendReports);
                watched.now.mono = watched.wait.expect("the engine waits for a time");
                let outputs = watched.timeout();
                if is_report && outputs.is_empty() { self.input(verb, rest, lines) } else { outputs }
            }
            "warnings" => {
                let all = core::iter::from_fn(|| self.watched().engine.poll_diagnostic());
                let warnings = all.filter(|it| it.level() > crate::diagnostic::Level::Info);
                lines.extend(warnings.map(|it| format!("{} {it}", it.code())));
                Vec::new()
            }
            "datagram" => {
                let from = format!("{first}:63000").parse().expect("an address");
                self.watched().datagram(from, &datagram(more))
            }
            "destinations" => self.watched().destinations(rest.split(' ').map(|to| to.parse().expect(to)).collect()),
            "password" => self.watched().credentials(Credentials { user: "app".into(), password: rest.into() }),
            "connected" => {
                let conn = self.conns.find(rest);
                self.watched().connected(conn)
            }
            "sent" => {
                let conn = self.conns.find(first);
                self.watched().sent(conn, more.parse().expect("how many"))
            }
            "reply" => {
                let conn = self.conns.find(first);
                self.watched().reply(conn, literal::reply(more))
            }
            "closed" => {
                let conn = self.conns.find(first);
                self.watched().closed(conn, closed(more))
            }
            "handshake" => self.handshake(first, more),
            "send" => self.send(first, more, lines),
            "call" => {
                let broker = self.brokers.find(first);
                let words = more.split_terminator(' ').map(|word| word.to_string().into());
                let words: Vec<bytes::Bytes> = words.collect();
                self.submit(Op::from(Call { broker, command: Command::Raw(words.into()) }), lines)
            }
            "cancel" => {
                let op = self.ops.find(rest);
                let (result, outputs) = self.watched().cancel(op);
                note_stale(result, lines);
                outputs
            }
            "subscribe" => self.subscribe(first, more, lines),
            "push" => self.push(first, more, lines),
            "pop" => self.pop(first, more, lines),
            "ask" => self.ask(first, more, lines),
            "serve" => self.serve(first, more, lines),
            "started" => {
                let delivery = self.deliveries.find(rest);
                let (result, outputs) = self.watched().started(delivery);
                note_stale(result, lines);
                outputs
            }
            "settle" => {
                let delivery = self.deliveries.find(first);
                let (more, tell) = more.strip_suffix(" tell").map_or((more, false), |more| (more, true));
                let (result, outputs) = self.watched().settle(delivery, verdict(more), tell);
                note_stale(result, lines);
                outputs
            }
            "snooze" => {
                let delivery = self.deliveries.find(first);
                let (result, outputs) = self.watched().snooze(delivery, duration(more));
                note_stale(result, lines);
                outputs
            }
            "all-started" => {
                let sub = self.subs.find(first);
                self.watched().all_started(sub)
            }
            "unsubscribe" => {
                let sub = self.subs.find(first);
                let (result, outputs) = self.watched().unsubscribe(sub, duration(more));
                note_stale(result, lines);
                outputs
            }
            "listen" => self.listen(first, more, lines),
            "unlisten" => {
                let listener = self.listeners.find(rest);
                let (result, outputs) = self.watched().unlisten(listener);
                note_stale(result, lines);
                outputs
            }
            "taken" => {
                let listener = self.listeners.find(first);
                self.watched().taken(listener, more.parse().expect("how many"))
            }
            "shutdown" => self.watched().shutdown(duration(rest)),
            other => panic!("nobody can say {other:?}"),
        }
    }

    fn configure(&mut self, text: &str) {
        let mut config = Config::discover();
        for word in text.split_whitespace() {
            let (name, value) = word.split_once('=').unwrap_or((word, ""));
            let timing = &mut config.timing;
            match name {
                "brokers" => {
                    config = Config { discovery: None, ..Config::brokers(value.split(',')).expect("addresses") }
                }
                "announce" => {
                    config.announce = Some(crate::config::Announce {
                        name: "fleet".into(),
                        advertise: value.parse().expect("an address"),
                        interval: Duration::from_secs(1),
                        to: Vec::new(),
                        transport: crate::announce::Transport::Plain,
                    });
                }
                "strict" => config.placement = Placement::Strict,
                "stalls" => self.stalls_shown = value == "shown",
                "due" => self.due_shown = value == "shown",
                "reclaim" => self.reclaim_shown = value == "shown",
                "turns" => self.turns_shown = value == "shown",
                "seed" => self.seed = value.parse().expect("a number"),
                "login" => {
                    let (user, password) = value.split_once(':').expect("USER:PASSWORD");
                    config.credentials = Some(Arc::new(Credentials { user: user.into(), password: password.into() }));
                }
                "pipeline" => config.limits.pipeline = value.parse().expect("a number"),
                "backlog" => config.limits.backlog_ops = value.parse().expect("a number"),
                "backlog_bytes" => config.limits.backlog_bytes = value.parse().expect("a number"),
                "body" => config.limits.body_bytes = value.parse().expect("a number"),
                "block" => timing.block = duration(value),
                "response" => timing.response = duration(value),
                "idle_ping" => timing.idle_ping = duration(value),
                "backoff_base" => timing.backoff_base = duration(value),
                "send_init" => timing.send_init = duration(value),
                "drain" => timing.drain = duration(value),
                "forget" => timing.forget = duration(value),
                other => panic!("no such setting: {other:?}"),
            }
        }
        self.config = Some(config);
    }

    /// Plays the usual answers; what the engine says besides the handshake is the answer of this line.
    fn handshake(&mut self, name: &str, facts: &str) -> Vec<Output> {
        let conn = self.conns.find(name);
        let fact =
            |wanted: &str| facts.split_whitespace().find_map(|fact| fact.strip_prefix(wanted)?.strip_prefix('='));
        let to = self.watched().wires.get(&conn).map(|wire| wire.to.clone());
        self.run_ids.extend(to.clone().zip(fact("run").map(String::from)));
        let run = to.and_then(|to| self.run_ids.get(&to)).map(|run| format!("run={run}")).unwrap_or_default();
        let mut rest = self.watched().connected(conn);
        while let Some(wire) = self.watched().wires.get(&conn) {
            let Some(command) = wire.unanswered.front() else { break };
            let reply = match command {
                Command::Hello(_) => "{server redis proto :3}".into(),
                Command::ClientId => format!(":{}", fact("client").unwrap_or("7")),
                Command::Info => format!("info {run} {facts}"),
                Command::NameStore(_) => "_".into(),
                Command::ReadStore => format!("\"{}\"", fact("store").unwrap_or("store-0")),
                Command::Time => "[1700000000 000000]".into(),
                Command::Ping => "+PONG".into(),
                _ if kills_predecessor(command) || checks_capability(command) => ":0".into(),
                _ => break,
            };
            let sent = wire.unreported;
            rest.extend(self.watched().sent(conn, sent));
            rest.extend(self.watched().reply(conn, literal::reply(&reply)));
        }
        rest.retain(
            |output| !matches!(output, Output::Send { conn: on, command } if *on == conn && is_handshake(command)),
        );
        rest
    }

    fn send(&mut self, topic: &str, text: &str, lines: &mut Vec<String>) -> Vec<Output> {
        let (_, text) = text.split_once('"').expect("a body in quotes");
        let (body, options) = text.split_once('"').expect("a body in quotes");
        let mut send = Send {
            topic: self.topic(topic, 1),
            message: Message::new(body.to_string()),
            policy: Policy::AtLeastOnce,
            wait: None,
        };
        for word in options.split_whitespace() {
            let (name, value) = word.split_once('=').unwrap_or((word, ""));
            match name {
                "once" => send.policy = Policy::AtMostOnce,
                "wait" => send.wait = Some(duration(value)),
                "delay" => send.message = send.message.delay(duration(value)),
                "at" => send.message = send.message.at(Wall(value.parse().expect("milliseconds"))),
                "expires" => send.message = send.message.expires(duration(value)),
                "expires_at" => {
                    send.message = send.message.expires_at(Wall(value.parse().expect("milliseconds")));
                }
                "key" => send.message = send.message.key(value.to_string()),
                "partitions" => send.topic = self.topic(topic, value.parse().expect("a number")),
                "debounce" => send.topic = send.topic.debounced(duration(value)),
                "replicas" => send.topic = send.topic.replicated(value.parse().expect("a number")),
                "retain" => send.topic = send.topic.retaining(retention(value)),
                other => panic!("no such option of send: {other:?}"),
            }
        }
        self.submit(Op::Send(send), lines)
    }

    fn push(&mut self, list: &str, text: &str, lines: &mut Vec<String>) -> Vec<Output> {
        let (_, text) = text.split_once('"').expect("a body in quotes");
        let (body, options) = text.split_once('"').expect("a body in quotes");
        let mut push = Push {
            list: ListSpec::new(PREFIX, list).expect("a name"),
            id: MessageId::of(body.as_bytes()),
            body: body.to_string().into(),
            when: When::Now,
            policy: Policy::AtLeastOnce,
            wait: None,
        };
        for word in options.split_whitespace() {
            match word.split_once('=').unwrap_or((word, "")) {
                ("once", _) => push.policy = Policy::AtMostOnce,
                ("wait", value) => push.wait = Some(duration(value)),
                ("delay", value) => push.when = When::After(duration(value)),
                (other, _) => panic!("no such option of push: {other:?}"),
            }
        }
        self.submit(push.into(), lines)
    }

    fn pop(&mut self, list: &str, options: &str, lines: &mut Vec<String>) -> Vec<Output> {
        let mut sub = ListSub::new(ListSpec::new(PREFIX, list).expect("a name"), "pid:7:host:h");
        for word in options.split_whitespace() {
            match word.split_once('=').unwrap_or((word, "")) {
                ("in_flight", value) => sub.in_flight = value.parse().expect("a number"),
                ("plain", _) => sub.safe = false,
                ("handler_timeout", value) => sub.handler_timeout = duration(value),
                (other, _) => panic!("no such option of pop: {other:?}"),
            }
        }
        let (result, outputs) = self.watched().subscribe_list(sub);
        match result {
            Ok(sub) => {
                self.subs.name(sub);
            }
            Err(rejected) => lines.push(format!("rejected {:?}", rejected.why)),
        }
        outputs
    }

    fn ask(&mut self, service: &str, text: &str, lines: &mut Vec<String>) -> Vec<Output> {
        let (_, text) = text.split_once('"').expect("a body in quotes");
        let (body, options) = text.split_once('"').expect("a body in quotes");
        let service = Service::new(service).expect("a name");
        let mut ask = Ask { service, content: body.into(), timeout: Duration::from_secs(10), own_channel: false };
        for word in options.split_whitespace() {
            match word.split_once('=').unwrap_or((word, "")) {
                ("own", _) => ask.own_channel = true,
                ("timeout", value) => ask.timeout = duration(value),
                (other, _) => panic!("no such option of ask: {other:?}"),
            }
        }
        let (result, outputs) = self.watched().ask(ask);
        match result {
            Ok(call) => {
                self.calls.name(call);
            }
            Err(rejected) => lines.push(format!("rejected {:?}", rejected.why)),
        }
        outputs
    }

    fn serve(&mut self, service: &str, options: &str, lines: &mut Vec<String>) -> Vec<Output> {
        let mut serve = Serve::new(Service::new(service).expect("a name"));
        for word in options.split_whitespace() {
            match word.split_once('=').unwrap_or((word, "")) {
                ("in_flight", value) => serve.in_flight = value.parse().expect("a number"),
                (other, _) => panic!("no such option of serve: {other:?}"),
            }
        }
        let (result, outputs) = self.watched().serve(serve);
        match result {
            Ok(sub) => {
                self.subs.name(sub);
            }
            Err(rejected) => lines.push(format!("rejected {:?}", rejected.why)),
        }
        outputs
    }

    fn submit(&mut self, op: Op, lines: &mut Vec<String>) -> Vec<Output> {
        let (result, outputs) = self.watched().submit(op);
        match result {
            Ok(op) => {
                self.ops.name(op);
            }
            Err(rejected) => lines.push(format!("rejected {:?}", rejected.why)),
        }
        outputs
    }

    fn topic(&mut self, name: &str, partitions: u32) -> Arc<TopicSpec> {
        let spec = || match name.strip_prefix('#') {
            Some(channel) => TopicSpec::channel(channel, 10_000).expect("a name"),
            None => TopicSpec::new(name, partitions).expect("a name"),
        };
        let known = self.topics.entry(name.into()).or_insert_with(spec);
        if known.partitions().len() < partitions as usize {
            *known = spec();
        }
        known.clone()
    }

    fn subscribe(&mut self, topic: &str, text: &str, lines: &mut Vec<String>) -> Vec<Output> {
        let (group, options) = text.split_once(' ').unwrap_or((text, ""));
        let mut sub = Sub::new(self.topic(topic, 1), group);
        for word in options.split_whitespace() {
            let (name, value) = word.split_once('=').unwrap_or((word, ""));
            match name {
                "in_flight" => sub.in_flight = value.parse().expect("a number"),
                "partitions" => sub.topic = self.topic(topic, value.parse().expect("a number")),
                "retain" => sub.topic = sub.topic.retaining(retention(value)),
                "partitioned" => sub.mode = Mode::Partitioned,
                "order" if value == "key" => sub.order = Order::Key,
                "order" => sub.order = Order::Partition,
                "blocks" => sub.retry = Retry::Block,
                "per_key" => sub.per_key = Some(value.parse().expect("a number")),
                "limit" => sub.max_deliveries = value.parse().expect("a number"),
                "dedupe" => sub.dedupe = Some(duration(value)),
                "from_now" => sub.start = Start::Now,
                "claim_idle" => sub.claim_idle = duration(value),
                "claim_period" => sub.claim_period = duration(value),
                "handler_timeout" => sub.handler_timeout = duration(value),
                other => panic!("no such option of subscribe: {other:?}"),
            }
        }
        let (result, outputs) = self.watched().subscribe(sub);
        match result {
            Ok(sub) => {
                self.subs.name(sub);
            }
            Err(rejected) => lines.push(format!("rejected {:?}", rejected.why)),
        }
        outputs
    }

    fn listen(&mut self, channel: &str, options: &str, lines: &mut Vec<String>) -> Vec<Output> {
        let mut listen = Listen { channel: self.topic(channel, 1), most: None };
        for word in options.split_whitespace() {
            match word.split_once('=') {
                Some(("most", value)) => listen.most = Some(value.parse().expect("a number")),
                _ => panic!("no such option of listen: {word:?}"),
            }
        }
        let (result, outputs) = self.watched().listen(listen);
        match result {
            Ok(listener) => {
                self.listeners.name(listener);
            }
            Err(rejected) => lines.push(format!("rejected {:?}", rejected.why)),
        }
        outputs
    }

    /// Shuts the engine down: whatever state a conversation leaves it in, it answers everything and stops.
    pub(super) fn finish(&mut self) {
        self.begin();
        let watched = self.watched();
        watched.shutdown(Duration::ZERO);
        for _ in 0..1_000 {
            let Some(at) = watched.wait.filter(|_| !watched.stopped) else { break };
            watched.now.mono = at;
            watched.timeout();
        }
        assert!(watched.stopped, "it does not stop");
        assert!(watched.open.is_empty() && watched.subs.is_empty(), "stopped without answering everything");
        let from = "10.0.0.9:63000".parse().expect("an address");
        assert!(watched.datagram(from, &datagram("up A 10.9.9.9:6379 1")).is_empty());
    }

    // ---- showing ----

    pub(super) fn wait(&self) -> String {
        let wait = self.watched.as_ref().and_then(|watched| watched.wait);
        wait.map_or("none".into(), time)
    }
}

/// Numbers things in order of appearance.
struct Names<T>(Vec<T>);

impl<T> Default for Names<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: PartialEq + Copy + Debug> Names<T> {
    fn name(&mut self, thing: T) -> usize {
        self.0.iter().position(|known| *known == thing).unwrap_or_else(|| {
            self.0.push(thing);
            self.0.len() - 1
        })
    }

    /// The thing of a name like `c3`.
    fn find(&self, name: &str) -> T {
        let n: usize = name.get(1..).and_then(|n| n.parse().ok()).unwrap_or_else(|| panic!("no name: {name:?}"));
        *self.0.get(n).unwrap_or_else(|| panic!("{name} has not appeared yet"))
    }
}

/// The part of a consumer's name that no other process has.
const PROCESS: &str = "svc.0000000000000001";

/// The name that a server knows for one as it is written in a conversation.
pub(super) fn real_name(name: &str) -> String {
    name.strip_prefix("me.").map_or(name.into(), |n| format!("{PROCESS}.{n}"))
}

fn note_stale(result: Result<(), crate::op::Stale>, lines: &mut Vec<String>) {
    if result.is_err() {
        lines.push("stale".into());
    }
}

fn is_due(command: &Command) -> bool {
    matches!(command, Command::Eval(eval, _) if eval.script == Script::Due)
}

/// A read of the turn record, a probe, or a poll for due messages that checks no retry streams. If it is hidden, `wait` continues.
fn is_idle_poll(output: &Output) -> bool {
    let Output::Send { command, .. } = output else { return false };
    is_turn_check(command)
        || is_probe(command)
        || matches!(command, Command::Eval(eval, _) if is_due(command) && eval.keys.len() == 3)
}

fn is_turn_check(command: &Command) -> bool {
    matches!(command, Command::Raw(words) if matches!(&**words, [get, key] if get == "GET" && key.ends_with(b":turn")))
}

fn is_probe(command: &Command) -> bool {
    matches!(command, Command::Raw(words) if matches!(&**words, [exists, key, ..] if exists == "EXISTS" && key.ends_with(b":turn")))
}

fn is_receipt_read(command: &Command) -> bool {
    matches!(command, Command::Raw(words) if words.get(1).is_some_and(|key| key.ends_with(b"streaming:mq:roster")))
}

fn is_list_leave(command: &Command) -> bool {
    matches!(command, Command::Raw(words) if words.get(6).is_some_and(|word| word == "leave"))
}

fn is_enlisting(command: &Command) -> bool {
    matches!(command, Command::Raw(words) if words.get(1).is_some_and(|word| word == "CREATECONSUMER"))
}

fn is_stream_scan(command: &Command) -> bool {
    let is_pattern = |word: &bytes::Bytes| *word == crate::key::partition_pattern(None);
    matches!(command, Command::Raw(words) if words.get(3).is_some_and(is_pattern))
}

fn is_handshake(command: &Command) -> bool {
    matches!(
        command,
        Command::Hello(_)
            | Command::ClientId
            | Command::Info
            | Command::NameStore(_)
            | Command::ReadStore
            | Command::Time
            | Command::Ping
    ) || kills_predecessor(command)
        || checks_capability(command)
}

fn checks_capability(command: &Command) -> bool {
    matches!(command.lua(), Some((Lua::CheckScripts, _)))
}

/// Whether this is the `CLIENT KILL` that ends a handshake. Consumers send theirs as [`Command::Kill`].
fn kills_predecessor(command: &Command) -> bool {
    matches!(command, Command::Raw(words) if words.get(1).is_some_and(|word| word == "KILL"))
}

fn closed(text: &str) -> Closed {
    let (reason, detail) = text.split_once(' ').unwrap_or((text, ""));
    let reason = match reason {
        "refused" => ClosedReason::Refused,
        "unresolved" => ClosedReason::Unresolved,
        "tls" => ClosedReason::Tls,
        "protocol" => ClosedReason::Protocol,
        "eof" => ClosedReason::Eof,
        "io" => ClosedReason::Io,
        other => panic!("nothing closes with {other:?}"),
    };
    Closed { reason, detail: detail.into() }
}

/// `up A 10.0.0.1:6379 1` or `down A 10.0.0.1:6379`, as it goes over the wire.
fn datagram(text: &str) -> Vec<u8> {
    let words: Vec<String> = text
        .split_whitespace()
        .map(|word| match word.as_bytes() {
            [letter @ b'A'..=b'F'] => {
                let digits = |n| char::from(*letter).to_string().repeat(n);
                format!("{}-{}-{}-{}-{}", digits(8), digits(4), digits(4), digits(4), digits(12))
            }
            _ => word.into(),
        })
        .collect();
    match words.as_slice() {
        [status, guid, rest @ ..] => format!("imq-broker\t{guid}\t{status}\t{}", rest.join("\t")).into_bytes(),
        _ => text.as_bytes().to_vec(),
    }
}

fn verdict(text: &str) -> Verdict {
    let (verb, rest) = text.split_once(' ').unwrap_or((text, ""));
    match verb {
        "done" => Verdict::Done,
        "answer" => Verdict::Answer(rest.into()),
        "retry" => Verdict::Retry { reason: "failed".into(), after: rest.strip_prefix("after=").map(duration) },
        "reject" => Verdict::Reject { reason: rest.into() },
        "release" => Verdict::Release { started: rest == "started" },
        other => panic!("no verdict: {other:?}"),
    }
}

/// `acked`, and the most that is kept: `acked,100,60s`, `100,60s`, `60s`.
fn retention(text: &str) -> Retention {
    let rule = if text.starts_with("acked") { Retention::acked() } else { Retention::forever() };
    text.split(',').filter(|word| *word != "acked").fold(rule, |rule, cap| match cap.parse() {
        Ok(messages) => rule.and_max_len(messages),
        Err(_) => rule.and_max_age(duration(cap)),
    })
}

/// `2s`, `1.5s` or `200ms`, to the microsecond.
fn duration(text: &str) -> Duration {
    if text == "ever" {
        return Duration::MAX;
    }
    let (number, scale) = match text.strip_suffix("ms") {
        Some(number) => (number, 1_000),
        None => (text.strip_suffix('s').unwrap_or_else(|| panic!("no duration: {text:?}")), 1_000_000),
    };
    let (whole, part) = number.split_once('.').unwrap_or((number, ""));
    let part = format!("{part:0<6}");
    let number = |text: &str| text.parse::<u64>().unwrap_or_else(|_| panic!("no number: {text:?}"));
    Duration::from_micros(number(whole) * scale + number(&part) * scale / 1_000_000)
}

fn time(at: Mono) -> String {
    let us = at.since(START.mono).as_micros();
    let text = format!("{}.{:06}", us / 1_000_000, us % 1_000_000);
    format!("{}s", text.trim_end_matches('0').trim_end_matches('.'))
}

#[test]
fn durations_are_parsed_and_formatted() {
    for (text, us) in [("2s", 2_000_000), ("1.5s", 1_500_000), ("200ms", 200_000), ("0.000001s", 1)] {
        assert_eq!(duration(text), Duration::from_micros(us));
    }
    assert_eq!(time(START.mono + duration("1.05s")), "1.05s");
    assert_eq!(time(START.mono + duration("20s")), "20s");
}
