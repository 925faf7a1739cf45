//! Anything may happen in any order: datagrams, answers right and wrong, cuts, partial reports, operations, verdicts.
//!
//! Besides the contract (see [`super::watched`]): each answer reaches whoever asked, because every answer here says what it
//! answers; no verdict reaches a broker that was not given; every receipt is answered. And when the world calms down, the
//! engine does everything it is for: all operations are done, and every subscription reads every broker.
//!
//! What happens is drawn here, and written as bytes by a fuzzer (`fuzz/fuzz_targets/engine.rs`), which finds orders that
//! nobody draws. The numbers of cases suit a debug build on a busy machine; a fuzzer tries thousands a second.

mod act;
#[cfg(all(test, feature = "mutants"))]
mod planted;
mod server;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use self::act::Act;
use self::server::{Served, Server};
use super::watched::Watched;
use crate::call::{Ask, Serve, Service};
use crate::command::{Arg, Command};
use crate::config::Config;
use crate::id::{CallId, ConnId, DeliveryId, ListenerId, OpId};
use crate::list::{ListSpec, ListSub, PREFIX, Push};
use crate::name::MessageId;
use crate::op::{Call, Listen, Mode, Op, Order, Outcome, Retry, Send, Sub, Verdict};
use crate::output::{Closed, ClosedReason, Delivery, Event, Output};
use crate::reply::{Reply, StreamId};
use crate::script::Script;
use crate::send::Policy;
use crate::topic::{Message, TopicSpec, When};

/// Of messages of list queues.
const NO_ENTRY: StreamId = StreamId { ms: 0, seq: 0 };

/// What was decided about an entry, and so what may be said to its broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Done,
    Retry,
    Reject,
    Release,
}

struct World {
    watched: Watched,
    servers: Vec<Server>,
    served: Served,
    tags: BTreeMap<OpId, String>,
    /// What was asked in each call.
    asked: BTreeMap<CallId, String>,
    deliveries: BTreeMap<DeliveryId, StreamId>,
    fates: BTreeMap<StreamId, Vec<Fate>>,
    told: Vec<DeliveryId>,
    /// Connections that have ended.
    gone: Vec<ConnId>,
}

impl World {
    fn new(seed: u64) -> Self {
        Self::with_config(seed, Config::discover())
    }

    fn with_config(seed: u64, mut config: Config) -> Self {
        config.limits.pipeline = 6;
        config.limits.backlog_ops = 16;
        config.limits.backlog_bytes = 48;
        config.limits.subscriptions = 4;
        config.timing.drain = Duration::from_secs(5);
        config.timing.forget = Duration::from_secs(20);
        let (watched, first) = Watched::new(config, seed);
        let mut world = Self {
            watched,
            servers: (0..3).map(Server::new).collect(),
            served: Served::default(),
            tags: BTreeMap::new(),
            asked: BTreeMap::new(),
            deliveries: BTreeMap::new(),
            fates: BTreeMap::new(),
            told: Vec::new(),
            gone: Vec::new(),
        };
        world.hear(&first);
        world
    }

    fn act(&mut self, act: Act) {
        match act {
            Act::Announce { server, guid, up } => self.announce(server, guid, up),
            Act::Connect(pick) => {
                if let Some(conn) = self.conn(pick, |connected, _| !connected) {
                    let outputs = self.watched.connected(conn);
                    self.hear(&outputs);
                }
            }
            Act::Refuse(pick) => {
                if let Some(conn) = self.conn(pick, |connected, _| !connected) {
                    self.close(conn, ClosedReason::Refused);
                }
            }
            Act::Sent(pick, n) => {
                if let Some(conn) = self.conn(pick, |connected, _| connected) {
                    let n = self.watched.wires.get(&conn).map_or(0, |wire| wire.unreported.min(n));
                    let outputs = self.watched.sent(conn, n);
                    self.hear(&outputs);
                }
            }
            Act::Partial(pick) => {
                if let Some(conn) = self.conn(pick, |connected, _| connected) {
                    let outputs = self.watched.partial(conn);
                    self.hear(&outputs);
                }
            }
            Act::Answer(pick, roll) => {
                if let Some(conn) = self.conn(pick, |_, asked| asked) {
                    self.answer(conn, roll);
                }
            }
            Act::Damage(pick, roll) => {
                if let Some(conn) = self.conn(pick, |_, asked| asked).filter(|conn| !self.is_raw(*conn)) {
                    let reply = self.right_answer(conn, roll).map(|reply| server::damaged(&reply, roll));
                    self.reply(conn, reply);
                }
            }
            Act::Wrong(pick, roll) => {
                if let Some(conn) = self.conn(pick, |connected, _| connected).filter(|conn| !self.is_raw(*conn)) {
                    self.reply(conn, Some(server::wrong(roll)));
                }
            }
            Act::Cut(pick) => {
                if let Some(conn) = self.conn(pick, |connected, _| connected) {
                    self.close(conn, ClosedReason::Eof);
                }
            }
            Act::Late(pick, roll) => {
                if let Some(conn) = pick.checked_rem(self.gone.len()).map(|at| self.gone[at]) {
                    let outputs = match roll % 4 {
                        0 => self.watched.connected(conn),
                        1 => self.watched.sent(conn, 1),
                        2 => self.watched.reply(conn, server::wrong(roll / 4)),
                        _ => self.watched.closed(conn, Closed { reason: ClosedReason::Eof, detail: String::new() }),
                    };
                    assert!(outputs.is_empty(), "{conn:?} is gone, and causes {outputs:?}");
                }
            }
            Act::Restart(server, same_data) => self.restart(server, same_data),
            Act::Pass(ms) => self.pass(Duration::from_millis(ms)),
            Act::Due => {
                if let Some(due) = self.watched.wait {
                    self.watched.now.mono = due;
                    self.pass(Duration::ZERO);
                }
            }
            Act::Send { .. } | Act::Push { .. } | Act::Ask { .. } | Act::Call(_) | Act::Cancel(_) => self.operate(act),
            Act::Subscribe { .. }
            | Act::Pop { .. }
            | Act::Serve { .. }
            | Act::Unsubscribe(..)
            | Act::Started(_)
            | Act::Settle(..) => self.consume(act),
            Act::Listen { channel, most } => {
                let channel = TopicSpec::channel(["news", "alarms"][channel], 100).expect("a name");
                let (_, outputs) = self.watched.listen(Listen { channel, most });
                self.hear(&outputs);
            }
            Act::Taken(pick) => {
                if let Some(listener) = self.listener(pick) {
                    self.take(listener);
                }
            }
            Act::Unlisten(pick) => {
                if let Some(listener) = self.listener(pick) {
                    let (result, outputs) = self.watched.unlisten(listener);
                    assert_eq!(result, Ok(()));
                    self.hear(&outputs);
                }
            }
        }
    }

    /// An administrator's command may be answered with anything.
    fn is_raw(&self, conn: ConnId) -> bool {
        matches!(self.watched.wires[&conn].unanswered.front(), Some(Command::Raw(_)))
    }

    fn listener(&self, pick: usize) -> Option<ListenerId> {
        let all: Vec<ListenerId> = self.watched.listeners.keys().copied().collect();
        pick.checked_rem(all.len()).map(|at| all[at])
    }

    fn take(&mut self, listener: ListenerId) {
        let untaken = self.watched.listeners[&listener].untaken;
        let outputs = self.watched.taken(listener, untaken as u32);
        self.hear(&outputs);
    }

    fn announce(&mut self, server: usize, guid: usize, up: bool) {
        let from = format!("10.0.0.{}:9", server + 1).parse().expect("an address");
        let guid = guid + 3 * server;
        let status = if up { "up" } else { "down" };
        let text =
            format!("imq-broker\t00000000-0000-4000-8000-00000000000{guid}\t{status}\t10.0.0.{}:6379\t5", server + 1);
        let outputs = self.watched.datagram(from, text.as_bytes());
        self.hear(&outputs);
    }

    fn operate(&mut self, act: Act) {
        match act {
            Act::Send { key, once, wait_ms, partitions } => {
                let message = match key {
                    Some(key) => Message::new("body").key(alloc::vec![key]),
                    None => Message::new("body"),
                };
                // Derived, because another draw would change the meaning of the saved fuzz inputs.
                let replicas = wait_ms.map_or(0, |ms| ms as u32 % 3);
                let op = Op::Send(Send {
                    topic: TopicSpec::new("orders", partitions).expect("a name").replicated(replicas),
                    message,
                    policy: if once { Policy::AtMostOnce } else { Policy::AtLeastOnce },
                    wait: wait_ms.map(Duration::from_millis),
                });
                let (_, outputs) = self.watched.submit(op);
                self.hear(&outputs);
            }
            Act::Push { once, delay_ms } => {
                let op = Op::from(Push {
                    list: ListSpec::new(PREFIX, "mail").expect("a name"),
                    id: MessageId::of(b"mail"),
                    body: "body".into(),
                    when: delay_ms.map_or(When::Now, |ms| When::After(Duration::from_millis(ms))),
                    policy: if once { Policy::AtMostOnce } else { Policy::AtLeastOnce },
                    wait: None,
                });
                let (_, outputs) = self.watched.submit(op);
                self.hear(&outputs);
            }
            Act::Ask { own_channel, timeout_ms } => {
                let body = format!("call-{}", self.asked.len());
                let (service, timeout) = (Service::new("sum").expect("a name"), Duration::from_millis(timeout_ms));
                let ask = Ask { service, content: (&*body).into(), timeout, own_channel };
                let (result, outputs) = self.watched.ask(ask);
                if let Ok(call) = result {
                    self.asked.insert(call, body);
                }
                self.hear(&outputs);
            }
            Act::Call(server) => {
                let address = self.servers[server].address.clone();
                let broker =
                    self.watched.engine.fleet().find(|broker| *broker.address == address).map(|broker| broker.id);
                let Some(broker) = broker else { return };
                let tag = format!("tag-{}", self.tags.len());
                let command = Command::Raw(alloc::vec!["ECHO".into(), tag.clone().into()].into());
                let (result, outputs) = self.watched.submit(Op::from(Call { broker, command }));
                if let Ok(op) = result {
                    self.tags.insert(op, tag);
                }
                self.hear(&outputs);
            }
            Act::Cancel(pick) => {
                let open: Vec<OpId> = self.watched.open.iter().copied().collect();
                if let Some(op) = pick.checked_rem(open.len()).map(|at| open[at]) {
                    let (result, outputs) = self.watched.cancel(op);
                    assert!(result.is_ok() && !self.watched.open.contains(&op), "cancelling answers at once");
                    self.hear(&outputs);
                }
            }
            _ => unreachable!("no operation"),
        }
    }

    fn consume(&mut self, act: Act) {
        let hand: Vec<DeliveryId> = self.watched.hand.keys().copied().collect();
        match act {
            Act::Subscribe { in_flight, partitions, exclusive } => {
                let mut sub = Sub::new(TopicSpec::new("orders", partitions).expect("a name"), "billing");
                sub.in_flight = in_flight;
                if exclusive {
                    sub.mode = Mode::Partitioned;
                    sub.order = [Order::None, Order::Key, Order::Partition][in_flight as usize % 3];
                    sub.retry = if in_flight.is_multiple_of(2) { Retry::Block } else { Retry::Requeue };
                }
                sub.claim_period = Duration::from_secs(1);
                sub.claim_idle = Duration::from_secs(6);
                sub.handler_timeout = Duration::from_secs(1);
                let (_, outputs) = self.watched.subscribe(sub);
                self.hear(&outputs);
            }
            Act::Pop { in_flight, safe } => {
                let mut sub = ListSub::new(ListSpec::new(PREFIX, "mail").expect("a name"), "pid:1:host:h");
                (sub.in_flight, sub.safe, sub.handler_timeout) = (in_flight, safe, Duration::from_secs(1));
                let (_, outputs) = self.watched.subscribe_list(sub);
                self.hear(&outputs);
            }
            Act::Serve { in_flight } => {
                let mut serve = Serve::new(Service::new("sum").expect("a name"));
                (serve.in_flight, serve.handler_timeout) = (in_flight, Duration::from_secs(1));
                let (_, outputs) = self.watched.serve(serve);
                self.hear(&outputs);
            }
            Act::Unsubscribe(pick, grace) => {
                let subs: Vec<_> = self.watched.subs.keys().copied().collect();
                if let Some(sub) = pick.checked_rem(subs.len()).map(|at| subs[at]) {
                    let (_, outputs) = self.watched.unsubscribe(sub, Duration::from_millis(grace));
                    self.hear(&outputs);
                }
            }
            Act::Started(pick) => {
                if let Some(delivery) = pick.checked_rem(hand.len()).map(|at| hand[at]) {
                    let (_, outputs) = self.watched.started(delivery);
                    self.hear(&outputs);
                }
            }
            Act::Settle(pick, verdict, confirm) => {
                if let Some(delivery) = pick.checked_rem(hand.len()).map(|at| hand[at]) {
                    self.settle(delivery, verdict, confirm);
                }
            }
            _ => unreachable!("no consumption"),
        }
    }

    fn settle(&mut self, delivery: DeliveryId, roll: u32, confirm: bool) {
        let reason = "because".into();
        let (verdict, fate) = match roll % 8 {
            0 => (Verdict::Retry { reason, after: Some(Duration::from_millis(u64::from(roll % 500))) }, Fate::Retry),
            1 => (Verdict::Reject { reason }, Fate::Reject),
            2 => (Verdict::Release { started: roll.is_multiple_of(3) }, Fate::Release),
            _ => (Verdict::Done, Fate::Done),
        };
        let entry = self.deliveries[&delivery];
        // Before the call: its outputs are checked against it.
        self.fates.entry(entry).or_default().push(fate);
        if confirm {
            self.told.push(delivery);
        }
        let (result, outputs) = self.watched.settle(delivery, verdict, confirm);
        if result.is_err() {
            self.told.retain(|told| *told != delivery);
        }
        self.hear(&outputs);
    }

    fn answer(&mut self, conn: ConnId, roll: u32) {
        let reply = self.right_answer(conn, roll);
        self.reply(conn, reply);
    }

    /// What its server answers to what was asked first on a connection.
    fn right_answer(&mut self, conn: ConnId, roll: u32) -> Option<Reply> {
        let wire = self.watched.wires.get(&conn)?;
        let command = wire.unanswered.front()?;
        let server = self.servers.iter_mut().find(|server| server.address == wire.to)?;
        Some(server.answer(command, roll, &mut self.served))
    }

    fn reply(&mut self, conn: ConnId, reply: Option<Reply>) {
        if let Some(reply) = reply {
            let outputs = self.watched.reply(conn, reply);
            self.hear(&outputs);
        }
    }

    /// The process ends and another begins; what it had may be gone.
    fn restart(&mut self, server: usize, same_data: bool) {
        let server = &mut self.servers[server];
        server.restart(same_data);
        let address = server.address.clone();
        let conns: Vec<ConnId> =
            self.watched.wires.iter().filter(|(_, wire)| wire.to == address).map(|(conn, _)| *conn).collect();
        for conn in conns {
            if self.watched.wires.contains_key(&conn) {
                self.close(conn, ClosedReason::Io);
            }
        }
    }

    fn close(&mut self, conn: ConnId, reason: ClosedReason) {
        let outputs = self.watched.closed(conn, Closed { reason, detail: "cut".to_string() });
        self.gone.push(conn);
        self.hear(&outputs);
    }

    fn pass(&mut self, time: Duration) {
        self.watched.now.mono = self.watched.now.mono + time;
        let outputs = self.watched.timeout();
        self.hear(&outputs);
    }

    fn conn(&self, pick: usize, fits: impl Fn(bool, bool) -> bool) -> Option<ConnId> {
        let wires = self.watched.wires.iter();
        let fitting: Vec<ConnId> = wires
            .filter(|(_, wire)| fits(wire.connected, !wire.unanswered.is_empty()))
            .map(|(conn, _)| *conn)
            .collect();
        pick.checked_rem(fitting.len()).map(|at| fitting[at])
    }

    // ---- the checks ----

    fn hear(&mut self, outputs: &[Output]) {
        for output in outputs {
            match output {
                Output::Event(Event::Done { op, result: Ok(outcome) }) => match outcome {
                    // A list queue names no entries.
                    Outcome::Stored(stored) if stored.entry == NO_ENTRY => {}
                    Outcome::Stored(stored) => {
                        assert_eq!(
                            self.served.stored.get(&stored.entry),
                            Some(&stored.id.0),
                            "another message's answer"
                        );
                    }
                    Outcome::Reply(reply) => {
                        let expected = self.tags.get(op).map(String::as_bytes);
                        assert!(reply.view().as_bytes() == expected, "{op:?} got {:?}, another's answer", reply.view());
                    }
                },
                Output::Event(Event::Answered { call, result: Ok(answer) }) => {
                    let asked = self.asked.get(call);
                    assert_eq!(asked, Some(&answer.content.body), "{call:?} has another's answer");
                }
                Output::Event(Event::Delivery(delivery)) => self.check_delivery(delivery),
                Output::Event(Event::Settled { delivery, .. }) => {
                    let at = self.told.iter().position(|told| told == delivery);
                    self.told.remove(at.unwrap_or_else(|| panic!("{delivery:?} is told twice, or to nobody")));
                }
                Output::Send { command, .. } => self.check_verdicts(command),
                Output::Hangup(conn) => self.gone.push(*conn),
                _ => {}
            }
        }
    }

    /// What is delivered is what a server gave, where it gave it.
    fn check_delivery(&mut self, delivery: &Delivery) {
        let entry = delivery.entry();
        let field = |at, name: &[u8]| delivery.batch.field(at, name).filter(|value| !server::is_damage(value));
        if let Some((partition, body)) = self.served.entries.get(&entry) {
            assert_eq!(delivery.partition, *partition, "{entry} of another partition");
            let is = field(delivery.index as usize, b"payload");
            assert!(is.is_none_or(|is| is == body.as_bytes()), "{entry} has another's body: {is:?}");
        } else {
            assert_eq!(entry, NO_ENTRY, "nobody gave this entry");
            let (request, item) = (field(0, b"payload"), field(delivery.index as usize, b""));
            assert!(request.is_none_or(|body| body.starts_with(b"ask-")), "{request:?} was not asked");
            assert!(item.is_none_or(|body| body.starts_with(b"item-")), "{item:?} was in no list");
        }
        self.deliveries.insert(delivery.delivery, entry);
    }

    /// Nothing is said about an entry that was not decided.
    fn check_verdicts(&self, command: &Command) {
        let has = |id: &StreamId, fates: &[Fate]| {
            let decided = self.fates.get(id);
            let fits = decided.is_some_and(|decided| decided.iter().any(|fate| fates.contains(fate)));
            assert!(fits, "{id} was decided as {decided:?}, and now {command:?}");
        };
        match command {
            Command::Ack(ack) => ack.ids.iter().for_each(|id| has(id, &[Fate::Done])),
            Command::Eval(eval, _) => {
                let ids = eval.args.iter().filter_map(|arg| if let Arg::Id(id) = arg { Some(id) } else { None });
                match eval.script {
                    Script::Ack => ids.for_each(|id| has(id, &[Fate::Done])),
                    Script::Retry => ids.for_each(|id| has(id, &[Fate::Retry])),
                    Script::Dead => ids.for_each(|id| has(id, &[Fate::Reject, Fate::Retry])),
                    _ => {}
                }
            }
            _ => {}
        }
    }

    // ---- the calm ----

    /// Every broker is announced and answers at once; every message is handled.
    fn calm(&mut self) {
        // Longer than the longest rest after a refusal: that of a key of another type.
        let end = self.watched.now.mono + Duration::from_secs(90);
        while self.watched.now.mono < end {
            (0..3).for_each(|server| self.announce(server, 0, true));
            self.settle_down();
            // Reads that wait on the server come to their end.
            let blocked: Vec<ConnId> = self.waiting().collect();
            for conn in blocked {
                self.answer(conn, server::CALM);
            }
            self.settle_down();
            let until = self.watched.now.mono + Duration::from_millis(500);
            self.watched.now.mono = self.watched.wait.map_or(until, |due| due.min(until));
            self.pass(Duration::ZERO);
        }
        self.settle_down();
    }

    fn settle_down(&mut self) {
        for _ in 0..2_000 {
            let dialled = self.conn(0, |connected, _| !connected);
            let asked = self
                .watched
                .wires
                .iter()
                .find(|(_, wire)| wire.unanswered.front().is_some_and(|c| c.block_ms().is_none()));
            let held = self.watched.hand.keys().next().copied();
            let heard = self.watched.listeners.iter().find(|(_, ears)| ears.untaken > 0).map(|(listener, _)| *listener);
            match (dialled, asked.map(|(conn, _)| *conn), held, heard) {
                (Some(conn), _, _, _) => {
                    let outputs = self.watched.connected(conn);
                    self.hear(&outputs);
                }
                (None, Some(conn), _, _) => self.answer(conn, server::CALM),
                (None, None, Some(delivery), _) => self.settle(delivery, 7, true),
                (None, None, None, Some(listener)) => self.take(listener),
                (None, None, None, None) => return,
            }
        }
        let asked: Vec<_> = self.watched.wires.iter().map(|(conn, wire)| (conn, wire.unanswered.front())).collect();
        panic!("it never comes to rest, and asks {asked:?}: {:?}", self.watched.engine.consumers);
    }

    fn waiting(&self) -> impl Iterator<Item = ConnId> + '_ {
        let blocks = |command: &Command| command.block_ms().is_some();
        self.watched
            .wires
            .iter()
            .filter(move |(_, wire)| wire.unanswered.front().is_some_and(blocks))
            .map(|(conn, _)| *conn)
    }

    fn check_calm(&self) {
        assert!(self.watched.open.is_empty(), "{:?} are still not done", self.watched.open);
        assert!(self.watched.calls.is_empty(), "{:?} have not ended", self.watched.calls);
        assert!(self.told.is_empty(), "{:?} were never told", self.told);
        assert!(self.watched.engine.fleet().all(|broker| broker.ready), "not every broker is ready");
        for server in &self.servers {
            let on = |conn: &ConnId| self.watched.wires.get(conn).is_some_and(|wire| wire.to == server.address);
            let readers = self.waiting().filter(on).count();
            // All channels are read together.
            let reads = self.watched.subs.len() + usize::from(!self.watched.listeners.is_empty());
            let engine = &self.watched.engine;
            let state = || (&engine.lists, &engine.servers, &engine.broadcasts, &engine.consumers);
            assert!(readers == reads, "{readers} of {reads} reads wait on {}: {:?}", server.address, state());
        }
    }

    fn end(&mut self) {
        let outputs = self.watched.shutdown(Duration::from_secs(1));
        self.hear(&outputs);
        for _ in 0..10_000 {
            if self.watched.stopped {
                break;
            }
            self.watched.now.mono = self.watched.wait.expect("it waits for its end");
            self.pass(Duration::ZERO);
        }
        assert!(self.watched.stopped, "it does not stop");
        assert!(self.told.is_empty(), "{:?} were never told", self.told);
    }
}

/// Lets happen what the bytes mean; the first one is the seed. Whether everything works again afterwards is left to the
/// tests: a fuzzer would spend its time on that.
#[cfg(all(feature = "lists", not(loom)))]
pub fn check(input: &[u8]) {
    if let Some((seed, acts)) = input.split_first() {
        run(u64::from(*seed), Act::all(acts), false);
    }
}

fn run(seed: u64, acts: Vec<Act>, calm: bool) {
    let mut world = World::new(seed);
    for act in acts {
        world.act(act);
    }
    if calm {
        world.calm();
        world.check_calm();
    }
    world.end();
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec as list;
    use proptest::prelude::*;

    fn act() -> impl Strategy<Value = Act> {
        any::<[u8; act::BYTES]>().prop_map(Act::of)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn the_engine_contract_holds_for_any_inputs(seed: u64, acts in list(act(), 1..400)) {
            run(seed, acts, false);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn the_engine_recovers_after_any_inputs(seed: u64, acts in list(act(), 1..300)) {
            run(seed, acts, true);
        }
    }
}
