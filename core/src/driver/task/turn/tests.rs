#![allow(clippy::unwrap_used, reason = "a test")]

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::future::Future;
use core::pin::{Pin, pin};
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::io;

use super::{Driver, Setup, YieldPolicy};
use crate::config::Config;
use crate::driver::client::{Client, Error, Stopped};
use crate::driver::message::{Completion, ToDriver};
use crate::driver::testing::fake::{FakeNet, FakeStream, Wakes, answer};
use crate::engine::Incarnation;
use crate::op::{OpError, Send, Settled, Stored, Sub, Verdict};
use crate::rng::Seed;
use crate::send::Policy;
use crate::topic::{Message, TopicSpec};

mod announce;
mod late;

/// A driver in a world of its own, and who plays the servers.
struct Bench {
    driver: Driver<FakeNet>,
    world: FakeNet,
    wakes: Arc<Wakes>,
    waker: Waker,
    /// Ids of entries that the next read finds. Reads that find none stay unanswered.
    entries: Vec<&'static str>,
}

fn bench(config: Config) -> (Bench, Client) {
    let world = FakeNet::new();
    let setup = Setup {
        config,
        net: world.clone(),
        socket: Some(world.clone()),
        gauge: None,
        alarm: world.clone(),
        incarnation: Incarnation(7),
        seed: Seed::from_u64(1),
    };
    let (driver, client) = Driver::new(setup).unwrap();
    let (wakes, waker) = Wakes::new();
    (Bench { driver, world, wakes, waker, entries: Vec::new() }, client)
}

/// One broker, ready for messages.
fn ready() -> (Bench, Client) {
    let (mut bench, client) = bench(Config::brokers(["10.0.0.1:6379"]).unwrap());
    bench.settle();
    assert!(client.fleet()[0].ready, "{:?}", client.fleet());
    (bench, client)
}

impl Bench {
    /// One turn.
    fn turn(&mut self) -> Poll<()> {
        self.wakes.take();
        Pin::new(&mut self.driver).poll(&mut Context::from_waker(&self.waker))
    }

    /// Turns until the driver sleeps and the servers have answered everything.
    fn settle(&mut self) {
        for _ in 0..1_000 {
            if self.turn().is_ready() {
                return;
            }
            self.world.wires().iter().for_each(|wire| serve(wire, &mut self.entries));
            if self.wakes.take() == 0 {
                return;
            }
        }
        panic!("the driver does not come to rest");
    }

    fn wire(&self) -> FakeStream {
        self.world.wires().last().unwrap().clone()
    }
}

fn serve(wire: &FakeStream, entries: &mut Vec<&'static str>) {
    for command in wire.commands() {
        let said = match command[0].as_str() {
            "XREADGROUP" if entries.is_empty() => continue,
            "XREADGROUP" => found(&command, &core::mem::take(entries)),
            _ => answer(&wire.ends().to, &command),
        };
        wire.reply(said);
    }
}

fn found(command: &[String], entries: &[&str]) -> String {
    let key = command.iter().skip_while(|word| *word != "STREAMS").nth(1).unwrap();
    let mut said = format!("%1\r\n+{key}\r\n*{}\r\n", entries.len());
    for id in entries {
        said += &format!("*2\r\n$3\r\n{id}\r\n*2\r\n$7\r\npayload\r\n$4\r\nbody\r\n");
    }
    said
}

fn message(policy: Policy) -> Send {
    let topic = TopicSpec::new("t", 1).unwrap();
    Send { topic, message: Message::new("body"), policy, wait: None }
}

fn poll<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
}

/// A send that has been polled once: it lies in the inbox.
fn sending(client: &Client, policy: Policy) -> Pin<Box<dyn Future<Output = Result<Stored, Error>> + '_>> {
    let mut sent = Box::pin(client.send(message(policy)));
    assert!(poll(&mut sent).is_pending());
    sent
}

/// One that has been sent a message: its broker knows the topic.
fn acquainted() -> (Bench, Client) {
    let (mut bench, client) = ready();
    let first = sending(&client, Policy::AtLeastOnce);
    bench.settle();
    drop(first);
    (bench, client)
}

#[test]
fn a_message_goes_out_and_its_answer_comes_back() {
    let (mut bench, client) = ready();
    let mut sent = sending(&client, Policy::AtLeastOnce);
    bench.settle();
    match poll(&mut sent) {
        Poll::Ready(Ok(stored)) => assert_eq!(stored.entry.ms, 1),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_lone_message_is_written_at_once() {
    let (mut bench, client) = acquainted();
    let mut sent = sending(&client, Policy::AtLeastOnce);
    bench.settle();
    assert!(poll(&mut sent).is_ready());

    let before = bench.wire().ends().written.len();
    let _sent = sending(&client, Policy::AtLeastOnce);
    assert!(bench.turn().is_pending());
    assert_eq!(bench.wire().ends().written.len(), before + 1);
}

#[test]
fn the_driver_yields_to_batch_several_messages_into_one_write() {
    let (mut bench, client) = acquainted();
    let _one = sending(&client, Policy::AtLeastOnce);
    let _two = sending(&client, Policy::AtLeastOnce);
    let before = bench.wire().ends().written.len();
    assert!(bench.turn().is_pending());
    assert_eq!(bench.wakes.take(), 1, "it yields, so it wakes itself");
    assert_eq!(bench.wire().ends().written.len(), before, "before its first write");
    let _three = sending(&client, Policy::AtLeastOnce);
    assert!(bench.turn().is_pending());
    assert_eq!(bench.wire().ends().written.len(), before + 1);
    let adds = bench.wire().commands().iter().filter(|command| command[0] == "XADD").count();
    assert_eq!(adds, 3);
}

#[test]
fn writes_to_a_busy_broker_wait_for_its_replies_only_in_a_large_fleet() {
    for (brokers, waits) in [(7, false), (8, true)] {
        let (mut bench, client) = bench(Config::brokers((1..=brokers).map(|n| format!("10.0.0.{n}:6379"))).unwrap());
        bench.settle();
        let writes = |bench: &Bench| bench.world.wires().iter().map(|wire| wire.ends().written.len()).sum::<usize>();
        // One by one they go round, and everybody knows the topic then.
        for _ in 0..brokers {
            let mut one = sending(&client, Policy::AtLeastOnce);
            bench.settle();
            assert!(poll(&mut one).is_ready());
        }
        let _many: Vec<_> = (0..32 * brokers).map(|_| sending(&client, Policy::AtLeastOnce)).collect();
        (0..2).for_each(|_| assert!(bench.turn().is_pending()));
        let before = writes(&bench);
        let mut last = sending(&client, Policy::AtLeastOnce);
        (0..2).for_each(|_| assert!(bench.turn().is_pending()));
        assert_eq!(writes(&bench) == before, waits, "{brokers} brokers");
        bench.settle();
        assert!(poll(&mut last).is_ready());
    }
}

#[test]
fn a_burst_of_sends_to_an_idle_broker_is_written_in_two_halves() {
    for (unanswered, burst, writes) in [(0, 32, 2), (0, 31, 1), (1, 32, 1)] {
        let (mut bench, client) = acquainted();
        let send = |count| (0..count).map(|_| sending(&client, Policy::AtLeastOnce)).collect::<Vec<_>>();
        let _earlier = send(unanswered);
        (0..2).for_each(|_| assert!(bench.turn().is_pending()));
        let before = bench.wire().ends().written.len();
        let mut sends = send(burst);
        (0..2).for_each(|_| assert!(bench.turn().is_pending()));
        assert_eq!(bench.wire().ends().written.len() - before, writes, "{burst} sends behind {unanswered}");
        bench.settle();
        assert!(sends.iter_mut().all(|sent| matches!(poll(sent), Poll::Ready(Ok(_)))));
    }
}

#[test]
fn senders_share_a_write_although_an_acknowledgement_is_written_before_they_run() {
    let mut yield_policy = YieldPolicy::default();
    assert!(!yield_policy.yields(1), "the acknowledgement, which waits for the reply to the previous one");
    yield_policy.completed(32);
    yield_policy.wrote();
    assert!(yield_policy.yields(1), "31 more are about to send");
    assert!(!yield_policy.yields(0), "they did not");
    yield_policy.wrote();
    assert!(!yield_policy.yields(1), "a lone sender");
}

#[test]
fn a_fast_producer_trims_a_topic_without_a_limit_less_often() {
    let (mut bench, client) = acquainted();
    let mut trims = 0;
    for _ in 0..120 {
        let _sends: Vec<_> = (0..100).map(|_| sending(&client, Policy::AtLeastOnce)).collect();
        (0..2).for_each(|_| assert!(bench.turn().is_pending()));
        let wire = bench.wire();
        for command in wire.commands() {
            trims += usize::from(command[0].starts_with("EVAL"));
            let reply = answer(&wire.ends().to, &command);
            wire.reply(reply);
        }
        bench.settle();
    }
    assert_eq!(trims, 2, "after 1,000 messages and after 11,000, while the clock stands still");
}

#[test]
fn pace_yields_once_and_only_when_busy() {
    let mut yield_policy = YieldPolicy::default();
    assert!(!yield_policy.yields(1), "a lone sender");
    yield_policy.wrote();
    yield_policy.completed(1);
    assert!(!yield_policy.yields(1), "a lone sender again");
    yield_policy.wrote();
    yield_policy.completed(64);
    assert!(yield_policy.yields(1), "64 are about to send");
    assert!(!yield_policy.yields(63), "once");
    yield_policy.wrote();
    assert!(yield_policy.yields(1), "64 were here last time");
    assert!(!yield_policy.yields(0));
    yield_policy.wrote();
    assert!(!yield_policy.yields(0), "nothing was taken");
}

#[test]
fn a_send_written_before_the_connection_closes_is_ambiguous() {
    let (mut bench, client) = acquainted();
    let wire = bench.wire();
    let mut sent = sending(&client, Policy::AtMostOnce);
    // Within one turn the command is accepted whole and the connection ends.
    wire.end();
    bench.world.state().refuse = Some(io::ErrorKind::ConnectionRefused);
    assert!(bench.turn().is_pending());
    assert!(matches!(poll(&mut sent), Poll::Ready(Err(Error::Op(OpError::Ambiguous(_))))), "it may have happened");
}

#[test]
fn a_partly_written_send_is_routed_again() {
    let (mut bench, client) = ready();
    let wire = bench.wire();
    wire.ends().write_limits.extend([10]);
    wire.ends().blocked = true;
    let mut sent = sending(&client, Policy::AtMostOnce);
    assert!(bench.turn().is_pending());
    wire.end();
    bench.settle();
    assert!(poll(&mut sent).is_pending(), "it waits for a broker");
    bench.world.advance_to_alarm();
    for _ in 0..10 {
        bench.settle();
        if let Poll::Ready(result) = poll(&mut sent) {
            assert!(result.is_ok(), "{result:?}");
            return;
        }
        bench.world.advance_to_alarm();
    }
    panic!("it was not placed again");
}

#[test]
fn a_send_without_a_broker_fails_at_its_deadline() {
    let (mut bench, client) = bench(Config::brokers(["10.0.0.1:6379"]).unwrap());
    bench.world.state().refuse = Some(io::ErrorKind::ConnectionRefused);
    let mut sent = sending(&client, Policy::AtLeastOnce);
    bench.settle();
    for _ in 0..100 {
        assert_eq!(bench.wakes.take(), 0);
        bench.world.advance_to_alarm();
        bench.settle();
        if let Poll::Ready(result) = poll(&mut sent) {
            assert!(matches!(result, Err(Error::Op(OpError::NotSent(_)))), "{result:?}");
            return;
        }
    }
    panic!("it waits for ever");
}

#[test]
fn buffered_replies_are_read_before_timers_fire() {
    let (mut bench, client) = ready();
    let mut sent = sending(&client, Policy::AtLeastOnce);
    assert!(bench.turn().is_pending() && bench.turn().is_pending());
    let wire = bench.wire();
    // The process was suspended for much longer than an answer may take, and the answers lie in the socket.
    bench.world.advance(Duration::from_secs(60));
    serve(&wire, &mut bench.entries);
    bench.settle();
    assert!(matches!(poll(&mut sent), Poll::Ready(Ok(_))));
    assert_eq!(bench.world.wires().len(), 1, "dialled again");
}

#[test]
fn a_reply_may_take_long_while_more_of_it_arrives() {
    let (mut bench, client) = ready();
    let mut first = sending(&client, Policy::AtLeastOnce);
    bench.settle();
    assert!(poll(&mut first).is_ready());
    let mut sent = sending(&client, Policy::AtLeastOnce);
    assert!(bench.turn().is_pending() && bench.turn().is_pending());
    let wire = bench.wire();
    assert_eq!(wire.commands().len(), 1);
    for byte in b"$3\r\n1-1" {
        bench.world.advance(Duration::from_secs(4));
        wire.reply([*byte]);
        bench.settle();
    }
    wire.reply("\r\n");
    bench.settle();
    assert!(matches!(poll(&mut sent), Poll::Ready(Ok(_))));
    assert_eq!(bench.world.wires().len(), 1, "dialled again");
}

#[test]
fn a_partial_reply_is_read_before_timers_fire() {
    let (mut bench, client) = acquainted();
    let mut sent = sending(&client, Policy::AtLeastOnce);
    assert!(bench.turn().is_pending());
    let wire = bench.wire();
    assert_eq!(wire.commands().len(), 1);
    bench.world.advance(Duration::from_secs(60));
    wire.reply("$3\r\n1-");
    bench.settle();
    wire.reply("1\r\n");
    bench.settle();
    assert!(matches!(poll(&mut sent), Poll::Ready(Ok(_))));
    assert_eq!(bench.world.wires().len(), 1, "dialled again");
}

#[test]
fn a_partial_reply_does_not_keep_a_dead_connection_open() {
    let (mut bench, client) = acquainted();
    let sent = sending(&client, Policy::AtLeastOnce);
    assert!(bench.turn().is_pending());
    let wire = bench.wire();
    assert_eq!(wire.commands().len(), 1);
    wire.reply("$3\r\n1-");
    // The driver is late each time, and looks at the line before time passes.
    for _ in 0..10 {
        bench.settle();
        bench.world.advance(Duration::from_secs(2));
    }
    bench.settle();
    assert_eq!(bench.world.wires().len(), 2, "a frozen server is trusted");
    drop(sent);
}

/// One subscription whose read is out, and a message for it that arrives alone.
fn delivered_alone(meanwhile: impl FnOnce(&Client)) -> (Bench, Client) {
    let (mut bench, client) = ready();
    let mut fed =
        Box::pin(client.feed(Sub::new(TopicSpec::new("t", 1).unwrap(), "g"), crate::op::Prefetch::eager(64), None));
    assert!(poll(&mut fed).is_pending());
    bench.settle();
    let Poll::Ready(Ok(feed)) = poll(&mut fed) else { panic!("not subscribed") };
    let words = ["XREADGROUP", "STREAMS", "stream:topic:t:p:0"].map(String::from);
    bench.wire().reply(found(&words, &["1-1"]));
    meanwhile(&client);
    assert!(bench.turn().is_pending());
    assert!(feed.queue().poll_next(&mut Context::from_waker(Waker::noop())).is_ready(), "it was handed over");
    core::mem::forget(feed);
    bench.wakes.take();
    drop(fed);
    (bench, client)
}

#[test]
fn the_driver_stays_wakeable_while_a_lone_message_is_handled() {
    // The driver lets the handler run first, and that may take long.
    for busy in [false, true] {
        let (bench, client) = delivered_alone(|client| {
            if busy {
                drop(client.inbox().push_with_ticket(ToDriver::Inspect));
            }
        });
        let _sent = sending(&client, Policy::AtLeastOnce);
        assert_eq!(bench.wakes.take(), 1, "a message does not wake the driver, busy: {busy}");
    }
    let (bench, _client) = delivered_alone(|_| {});
    bench.wire().reply("+");
    assert_eq!(bench.wakes.take(), 1, "an answer does not wake the driver");
}

#[test]
fn a_non_resp_server_is_not_ready() {
    let (mut bench, client) = bench(Config::brokers(["10.0.0.1:6379"]).unwrap());
    assert!(bench.turn().is_pending());
    bench.wire().reply("HTTP/1.1 400 Bad Request\r\n\r\n");
    bench.settle();
    let fleet = client.fleet();
    assert!(!fleet[0].ready);
    let why = fleet[0].unready.clone().unwrap();
    assert!(why.detail.contains("HTTP"), "{why:?}");
}

#[test]
fn a_dropped_driver_resolves_every_waiter() {
    let (mut bench, client) = bench(Config::brokers(["10.0.0.1:6379"]).unwrap());
    let mut events = client.events();
    let mut taken = sending(&client, Policy::AtLeastOnce);
    let mut fed =
        Box::pin(client.feed(Sub::new(TopicSpec::new("t", 1).unwrap(), "g"), crate::op::Prefetch::eager(64), None));
    assert!(poll(&mut fed).is_pending());
    // The first one yields.
    assert!(bench.turn().is_pending() && bench.turn().is_pending());
    let Poll::Ready(Ok(feed)) = poll(&mut fed) else { panic!("not subscribed") };
    let mut untaken = sending(&client, Policy::AtLeastOnce);
    let mut late_events = client.events();
    let mut until_ready = Box::pin(client.ready());
    assert!(poll(&mut until_ready).is_pending());

    drop(bench.driver);
    assert!(matches!(poll(&mut taken), Poll::Ready(Err(Error::Stopped))));
    assert!(matches!(poll(&mut untaken), Poll::Ready(Err(Error::Stopped))));
    assert_eq!(poll(&mut until_ready), Poll::Ready(Err(Stopped)));
    assert!(matches!(feed.queue().poll_next(&mut Context::from_waker(Waker::noop())), Poll::Ready(None)));
    assert!(matches!(poll(&mut pin!(late_events.next())), Poll::Ready(None)));
    let rest = core::iter::from_fn(|| match poll(&mut pin!(events.next())) {
        Poll::Ready(event) => event,
        Poll::Pending => panic!("the events do not end"),
    });
    drop(rest.collect::<Vec<_>>());
    assert!(matches!(poll(&mut sending_after(&client)), Poll::Ready(Err(Error::Stopped))));
}

fn sending_after(client: &Client) -> Pin<Box<dyn Future<Output = Result<Stored, Error>> + '_>> {
    Box::pin(client.send(message(Policy::AtLeastOnce)))
}

#[test]
fn closing_answers_and_ends_the_driver() {
    let (mut bench, client) = ready();
    let other = client.clone();
    let mut sent = sending(&other, Policy::AtLeastOnce);
    let mut closed = Box::pin(client.close(Duration::from_secs(1)));
    assert!(poll(&mut closed).is_pending());
    bench.settle();
    assert!(matches!(poll(&mut sent), Poll::Ready(Ok(_))), "what was under way is finished");
    match poll(&mut closed) {
        Poll::Ready(Ok(report)) => assert_eq!(report.failed, 0),
        other => panic!("{other:?}"),
    }
    drop(bench.driver);
    assert!(matches!(poll(&mut sending_after(&other)), Poll::Ready(Err(Error::Stopped))));
}

#[test]
fn without_handles_the_driver_ends_by_itself() {
    let (mut bench, client) = ready();
    drop(client);
    assert_eq!(bench.wakes.take(), 1, "the last handle wakes it");
    for _ in 0..100 {
        if bench.turn().is_ready() {
            return;
        }
        bench.world.wires().iter().for_each(|wire| serve(wire, &mut bench.entries));
        if bench.wakes.take() == 0 {
            bench.world.advance_to_alarm();
        }
    }
    panic!("it goes on");
}

/// What was done to entries, in order of its arrival: the command's name, or the script's that gives back.
fn settled(wire: &FakeStream) -> Vec<String> {
    let ends = wire.ends();
    let all = String::from_utf8_lossy(&ends.written.concat()).into_owned();
    let mut found: Vec<(usize, String)> = Vec::new();
    for (what, mark) in [("ack", "XACK"), ("release", "'XCLAIM', KEYS[1], ARGV[1], '@free'")] {
        found.extend(all.match_indices(mark).map(|(at, _)| (at, what.into())));
    }
    found.sort();
    found.into_iter().map(|(_, what)| what).collect()
}

#[test]
fn undelivered_messages_are_released_when_a_subscription_ends() {
    let (mut bench, client) = ready();
    let command_wire = bench.wire();
    bench.entries = ["1-1", "1-2", "1-3"].into();
    let mut fed =
        Box::pin(client.feed(Sub::new(TopicSpec::new("t", 1).unwrap(), "g"), crate::op::Prefetch::eager(64), None));
    assert!(poll(&mut fed).is_pending());
    bench.settle();
    let Poll::Ready(Ok(feed)) = poll(&mut fed) else { panic!("not subscribed") };
    let mut cx = Context::from_waker(Waker::noop());
    let Poll::Ready(Some(delivery)) = feed.queue().poll_next(&mut cx) else { panic!("nothing delivered") };
    assert_eq!(delivery.entry().seq, 1);

    let done = || crate::driver::message::Decision::Verdict(Verdict::Done);
    let settle = |ticket| ToDriver::Settle {
        delivery: delivery.delivery,
        decision: done(),
        in_runner: None,
        ticket: Some(ticket),
    };
    let mut receipt = client.inbox().push_with_ticket(settle);
    assert!(poll(&mut receipt).is_pending());
    bench.settle();
    assert!(matches!(poll(&mut receipt), Poll::Ready(Ok(Completion::Settled(Settled::Ok)))));
    let mut again = client.inbox().push_with_ticket(settle);
    bench.settle();
    assert!(matches!(poll(&mut again), Poll::Ready(Ok(Completion::Settled(Settled::Fenced)))), "it is settled already");

    let queue = Arc::clone(feed.queue());
    let mut stopped = Box::pin(feed.stop(Duration::from_secs(1)));
    assert!(poll(&mut stopped).is_pending());
    for _ in 0..10 {
        bench.settle();
        if poll(&mut stopped) == Poll::Ready(Ok(())) {
            assert_eq!(settled(&command_wire), ["ack", "release"]);
            assert!(matches!(queue.poll_next(&mut cx), Poll::Ready(None)));
            return;
        }
        bench.world.advance_to_alarm();
    }
    panic!("the subscription does not end");
}

#[test]
fn verdicts_whose_receipts_were_dropped_share_an_acknowledgement() {
    let (mut bench, client) = ready();
    let wire = bench.wire();
    bench.entries = ["1-1", "1-2", "1-3"].into();
    let group = client.topic("t").group("g");
    let mut joining = Box::pin(group.subscribe());
    assert!(joining.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    bench.settle();
    let Poll::Ready(Ok(mut jobs)) = poll(&mut joining) else { panic!("not subscribed") };
    let mut next = || match poll(&mut pin!(jobs.next())) {
        Poll::Ready(Some(job)) => job,
        other => panic!("{other:?}"),
    };
    let (one, two, three) = (next(), next(), next());
    drop(one.done());
    let mut receipt = two.done();
    drop(three.done());
    bench.settle();
    assert_eq!(settled(&wire), ["ack", "ack"], "one for two, one for who waits for it");
    assert_eq!(poll(&mut receipt), Poll::Ready(Ok(Settled::Ok)));
}

#[test]
fn a_timer_is_answered_when_its_time_is_over() {
    let (mut bench, client) = ready();
    let late = Duration::from_millis(700);
    let mut late = client.inbox().push_with_ticket(|ticket| ToDriver::WakeAt { after: late, ticket });
    let soon = Duration::from_millis(300);
    let mut soon = client.inbox().push_with_ticket(|ticket| ToDriver::WakeAt { after: soon, ticket });
    bench.settle();
    bench.world.advance(Duration::from_millis(299));
    bench.settle();
    assert!(poll(&mut soon).is_pending());
    bench.world.advance_to_alarm();
    bench.settle();
    assert!(matches!(poll(&mut soon), Poll::Ready(Ok(Completion::Timer(_)))));
    assert!(poll(&mut late).is_pending());
    bench.world.advance_to_alarm();
    bench.settle();
    assert!(matches!(poll(&mut late), Poll::Ready(Ok(Completion::Timer(_)))));
}

#[test]
fn inspect_returns_the_fleet_and_statistics() {
    let (mut bench, client) = ready();
    let mut looked = Box::pin(client.inspect());
    assert!(poll(&mut looked).is_pending());
    bench.settle();
    match poll(&mut looked) {
        Poll::Ready(Ok(inspection)) => {
            assert_eq!(inspection.fleet.len(), 1);
            assert!(inspection.stats.commands > 0);
        }
        other => panic!("{other:?}"),
    }
}
