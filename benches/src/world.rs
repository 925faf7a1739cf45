//! Engines prepared for measurement, with scripted broker replies.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flota_core::command::{Arg, Command};
use flota_core::config::{Config, Endpoint};
use flota_core::engine::{Engine, Incarnation};
use flota_core::id::{ConnId, DeliveryId, Id};
use flota_core::op::{Op, Policy, Send, Sub, Verdict};
use flota_core::output::{Event, Output};
use flota_core::reply::{Reply, ReplyBuilder};
use flota_core::rng::Seed;
use flota_core::script::{Lua, Script};
use flota_core::time::{Mono, Now, Wall};
use flota_core::topic::{Message, TopicSpec};

/// The start time of every measurement, on both clocks.
pub const START: Now = Now { mono: Mono(3_600_000_000), wall: Wall(1_700_000_000_000) };

/// An engine whose brokers are ready.
#[derive(Debug)]
pub struct World {
    /// The engine under test.
    pub engine: Engine,
    /// The simulated time.
    pub now: Now,
    topic: Arc<TopicSpec>,
    body: Bytes,
    /// The unanswered commands, with the time at which each was sent.
    open: VecDeque<(ConnId, Command, Mono)>,
    /// The engine's next deadline.
    wakes: Option<Mono>,
    deliveries: Vec<DeliveryId>,
    bursts: Bursts,
    /// The server behind each connection.
    servers: BTreeMap<ConnId, Endpoint>,
}

/// Tracks the burst sends that await replies, in order.
#[derive(Debug, Default)]
struct Bursts {
    conn: Option<ConnId>,
    sent: u64,
    answered: u64,
    /// Replies to other commands sent during bursts, such as an occasional trim, each with the number of sends before
    /// it.
    others: VecDeque<(u64, Reply)>,
}

impl World {
    /// An engine with `brokers` configured, ready brokers, and one topic registered on each.
    #[must_use]
    pub fn new(brokers: usize) -> Self {
        Self::with_partitions(brokers, 1)
    }

    fn with_partitions(brokers: usize, partitions: u32) -> Self {
        let addresses = (0..brokers).map(|n| format!("10.{}.{}.{}:6379", n / 62_500, n / 250 % 250, n % 250));
        let mut config = Config::brokers(addresses).expect("addresses");
        config.limits.brokers = config.limits.brokers.max(brokers as u32);
        let engine = Engine::new(config, Incarnation(1), Seed::from_u64(7), START).expect("a valid configuration");
        let mut world = Self {
            engine,
            now: START,
            topic: TopicSpec::new("orders", partitions).expect("a name"),
            body: Bytes::from(vec![b'x'; 64]),
            open: VecDeque::new(),
            wakes: None,
            deliveries: Vec::new(),
            bursts: Bursts::default(),
            servers: BTreeMap::new(),
        };
        world.settle();
        (0..2 * brokers).for_each(|_| world.send_one());
        world
    }

    /// An engine with one broker and a subscription whose first read is pending.
    #[must_use]
    pub fn subscribed(in_flight: u32) -> Self {
        Self::subscribed_to(1, in_flight)
    }

    /// Like [`subscribed`](Self::subscribed), for a topic with `partitions` partitions.
    #[must_use]
    pub fn subscribed_to(partitions: u32, in_flight: u32) -> Self {
        let mut world = Self::with_partitions(1, partitions);
        let sub = Sub { in_flight, ..Sub::new(world.topic.clone(), "billing") };
        world.engine.subscribe(world.now, sub).expect("a subscription");
        world.settle();
        world
    }

    /// Submits a message of 64 bytes.
    ///
    /// # Panics
    ///
    /// If the engine refuses the send.
    pub fn submit(&mut self) {
        let message = Message::new(self.body.clone());
        let send = Send { topic: self.topic.clone(), message, policy: Policy::AtLeastOnce, wait: None };
        self.engine.submit(self.now, Op::Send(send)).expect("room for a send");
    }

    /// The next command and its connection. Only events may precede it.
    ///
    /// # Panics
    ///
    /// If the engine has no command to send.
    pub fn command(&mut self) -> (ConnId, Command) {
        loop {
            match self.engine.poll_output() {
                // A driver calls `handle_sent` once per write. Here each reply shows that its command was sent.
                Output::Send { conn, command } => return (conn, command),
                Output::Event(Event::Delivery(delivery)) => self.deliveries.push(delivery.delivery),
                Output::Event(_) => {}
                other => panic!("a command is expected, not {other:?}"),
            }
        }
    }

    /// Passes a reply to the engine, drains the outputs and returns the number of events.
    pub fn answer(&mut self, conn: ConnId, reply: Reply) -> usize {
        self.engine.handle_reply(self.now, conn, reply);
        self.events()
    }

    /// Submits `sends` messages, as one driver turn does, and calls `on_command` with each resulting command.
    ///
    /// # Panics
    ///
    /// If the engine refuses a send, or outputs anything but commands.
    pub fn burst(&mut self, sends: usize, mut on_command: impl FnMut(&Command)) {
        (0..sends).for_each(|_| self.submit());
        loop {
            match self.engine.poll_output() {
                Output::Wait(_) => return,
                Output::Send { conn, command } => {
                    on_command(&command);
                    self.bursts.conn = Some(conn);
                    if matches!(command, Command::Add(_)) {
                        self.bursts.sent += 1;
                    } else {
                        self.bursts
                            .others
                            .push_back((self.bursts.sent, usual_answer(conn, &self.servers[&conn], &command)));
                    }
                }
                other => panic!("commands are expected, not {other:?}"),
            }
        }
    }

    /// Replies to the next `sends` burst sends and to the commands between them. Returns the number of events.
    ///
    /// # Panics
    ///
    /// If no burst was submitted.
    pub fn answer_burst(&mut self, sends: usize) -> usize {
        let conn = self.bursts.conn.expect("a burst before its answers");
        for _ in 0..sends {
            while self.bursts.others.front().is_some_and(|(after, _)| *after == self.bursts.answered) {
                let (_, reply) = self.bursts.others.pop_front().expect("it is there");
                self.engine.handle_reply(self.now, conn, reply);
            }
            self.engine.handle_reply(self.now, conn, Reply::bulk(b"1700000000000-0"));
            self.bursts.answered += 1;
        }
        self.events()
    }

    /// Runs one send from submission to completion.
    ///
    /// # Panics
    ///
    /// If the reply does not complete the send.
    pub fn send_one(&mut self) {
        self.submit();
        let (conn, command) = loop {
            match self.command() {
                (conn, command @ Command::Add(_)) => break (conn, command),
                (conn, command) => self.play(conn, command),
            }
        };
        drop(command);
        assert!(self.answer(conn, Reply::bulk(b"1700000000000-0")) > 0, "a send is done when it is answered");
        // Reply to the occasional trim, or unanswered commands would eventually fill the connection.
        if !self.open.is_empty() {
            self.settle();
        }
    }

    /// Passes `reply` to the pending read.
    ///
    /// # Panics
    ///
    /// If no read is pending.
    pub fn answer_read(&mut self, reply: Reply) {
        let at = self.open.iter().position(|(_, command, _)| matches!(command, Command::ReadGroup(_)));
        let (conn, ..) = self.open.remove(at.expect("a read under way")).expect("found there");
        self.engine.handle_reply(self.now, conn, reply);
        self.events();
    }

    /// Settles all deliveries in flight with `verdict` in one burst, and replies to the resulting commands. Returns the
    /// number of deliveries.
    ///
    /// # Panics
    ///
    /// If a delivery is stale.
    pub fn settle_all(&mut self, verdict: &Verdict) -> usize {
        let mut deliveries = std::mem::take(&mut self.deliveries);
        for delivery in &deliveries {
            self.engine.started(self.now, *delivery).expect("a fresh delivery");
            self.engine.settle(self.now, *delivery, verdict.clone(), false).expect("a delivery in hand");
        }
        let settled = deliveries.len();
        deliveries.clear();
        self.deliveries = deliveries;
        self.settle();
        settled
    }

    /// Replies to commands until only blocking reads are pending.
    pub fn settle(&mut self) {
        loop {
            self.events();
            let Some(at) = self.open.iter().position(|(_, command, _)| blocks(command).is_none()) else { return };
            let (conn, command, _) = self.open.remove(at).expect("found there");
            self.play(conn, command);
        }
    }

    /// Advances time by `span` without any messages, so that only the engine's periodic work runs.
    pub fn pass(&mut self, span: Duration) {
        let until = self.now.mono + span;
        loop {
            self.settle();
            let ends = |(at, (_, command, since)): (usize, &(_, Command, Mono))| Some((*since + blocks(command)?, at));
            let read = self.open.iter().enumerate().filter_map(ends);
            let read = read.min();
            let next = read.map(|(ends, _)| ends).into_iter().chain(self.wakes).min();
            let Some(next) = next.filter(|next| *next <= until) else { break };
            self.pass_to(next);
            match read {
                Some((ends, at)) if ends == next => {
                    let (conn, ..) = self.open.remove(at).expect("found there");
                    self.engine.handle_reply(self.now, conn, Reply::Nil);
                }
                _ => self.engine.handle_timeout(self.now),
            }
        }
        self.pass_to(until);
    }

    /// Advances both clocks.
    fn pass_to(&mut self, at: Mono) {
        let passed = at.since(START.mono).as_millis() as i64;
        self.now = Now { mono: at, wall: Wall(START.wall.0 + passed) };
    }

    /// Drains the engine's outputs and returns the number of events.
    fn events(&mut self) -> usize {
        let mut events = 0;
        loop {
            match self.engine.poll_output() {
                Output::Wait(until) => {
                    self.wakes = until;
                    return events;
                }
                Output::Dial { conn, to } => {
                    self.servers.insert(conn, to);
                    self.engine.handle_connected(self.now, conn);
                }
                Output::Send { conn, command } => self.open.push_back((conn, command, self.now.mono)),
                Output::Event(event) => {
                    events += 1;
                    if let Event::Delivery(delivery) = event {
                        self.deliveries.push(delivery.delivery);
                    }
                }
                Output::Hangup(_) | Output::Datagram { .. } => {}
            }
        }
    }

    fn play(&mut self, conn: ConnId, command: Command) {
        let reply = usual_answer(conn, &self.servers[&conn], &command);
        self.engine.handle_reply(self.now, conn, reply);
    }
}

/// The block time of a read, or `None` for other commands.
fn blocks(command: &Command) -> Option<Duration> {
    let block_ms = match command {
        Command::ReadGroup(read) => read.block_ms.unwrap_or(0),
        Command::Read(read) => read.block_ms,
        _ => return None,
    };
    Some(Duration::from_millis(block_ms.into()))
}

/// The reply of a healthy broker to `command`.
fn usual_answer(conn: ConnId, server: &Endpoint, command: &Command) -> Reply {
    let mut build = ReplyBuilder::new();
    match command {
        Command::Hello(_) => build.map(1).bulk(b"proto").int(3),
        Command::ClientId => build.int(i64::from(conn.index()) + 1),
        Command::Info => {
            build.bulk(format!("run_id:run-{server}\r\nredis_version:7.2.0\r\nrole:master\r\nloading:0\r\n").as_bytes())
        }
        Command::NameStore(_) => build.nil(),
        Command::ReadStore => build.bulk(format!("store-{server}").as_bytes()),
        Command::Time => build.array(2).bulk(b"1700000000").bulk(b"0"),
        Command::Ping => build.status("PONG"),
        Command::Add(_) => build.bulk(b"1700000000000-0"),
        // The broker is not draining.
        Command::Raw(words) if words.first().is_some_and(|word| **word == *b"EXISTS") => build.int(0),
        // The handshake's script runs.
        Command::Raw(words) if words.get(3).is_some_and(|key| key.ends_with(b"streaming:mq:store")) => build.int(0),
        Command::Ack(ack) => build.int(ack.ids.len() as i64),
        Command::Consumers(..) => build.array(0),
        Command::Eval(eval, _) if eval.script == Script::Ensure => {
            let groups = eval.args.get(2..).unwrap_or_default();
            let Some(Arg::Int(partitions)) = eval.args.first() else {
                panic!("the ensure script has no partition count")
            };
            build.array(4).int(*partitions).int(1).array(groups.len() as u32);
            for arg in groups {
                match arg {
                    Arg::Text(text) => build.bulk(text.as_bytes()),
                    Arg::Bytes(bytes) => build.bulk(bytes),
                    _ => build.bulk(b"1 live 0"),
                };
            }
            build.int(1)
        }
        Command::Eval(eval, _) if eval.script == Script::Retry => {
            let Some(Arg::Int(retried)) = eval.args.get(4) else { panic!("the retry script has no entry count") };
            build.array(*retried as u32);
            for _ in 0..*retried {
                build.bulk(b"1700000001000");
            }
            &mut build
        }
        Command::Eval(eval, _) if eval.script == Script::Due => {
            // No retries or scheduled messages are waiting.
            build.array(4);
            build.array(2).int(-1).array(0);
            build.array(2).int(-1).array(0).array(0).bulk(b"1 live 0")
        }
        // Nothing was trimmed.
        Command::Eval(eval, _) if eval.script == Script::Trim => {
            build.array(5).bulk(b"ok").int(0).int(0).bulk(b"").bulk(b"0 1 -1 -1")
        }
        // There is nothing to claim.
        Command::Eval(eval, _) if eval.script == Script::Claim => build.array(4).bulk(b"").array(0).array(0).array(0),
        Command::Eval(eval, _) if eval.script == Script::Reap => build.int(0),
        // The streams are empty.
        Command::Raw(words) if Lua::run_by(words) == Some(Lua::Positions) => {
            let streams = words.len() as u32 - 4;
            (0..streams).fold(build.array(streams), |build, _| build.array(2).bulk(b"0-0").int(0))
        }
        Command::Raw(words) if words.first().is_some_and(|word| **word == *b"XGROUP") => build.int(1),
        // The check for topic growth finds no stored partition count.
        Command::Raw(words) if words.first().is_some_and(|word| **word == *b"HMGET") => build.array(2).nil().nil(),
        other => panic!("no scripted reply for {other:?}"),
    };
    build.finish()
}

/// The RESP bytes of a read reply with `entries` messages of 64 bytes.
#[must_use]
pub fn read_reply(entries: usize) -> Vec<u8> {
    let key = "stream:topic:orders:p:0";
    let mut wire = format!("%1\r\n${}\r\n{key}\r\n*{entries}\r\n", key.len()).into_bytes();
    for entry in 0..entries {
        let id = format!("1700000000000-{entry}");
        let body = "x".repeat(64);
        let message = "018bcfe5-6800-7abc-8def-0123456789ab";
        let text = format!(
            "*2\r\n${}\r\n{id}\r\n*4\r\n$7\r\npayload\r\n$64\r\n{body}\r\n$2\r\nid\r\n$36\r\n{message}\r\n",
            id.len()
        );
        wire.extend_from_slice(text.as_bytes());
    }
    wire
}
