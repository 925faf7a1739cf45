use flota_core::reply::StreamId;

use super::super::consumer::tests::{ONE, OTHER, STREAM, consuming, entry};
use super::super::testing::{Bench, NOTHING};
use super::*;
use crate::seen::{Delivered, Item};

const TOKEN: u64 = 100;

/// Two members of a group with exclusive partitions; the first owns the only one.
fn bench(mode: Exclusive) -> Bench {
    let mut plan = consuming();
    plan.services.iter_mut().flat_map(|service| &mut service.consumes).for_each(|of| of.exclusive = Some(mode));
    plan.work.iter_mut().for_each(|work| work.key = Some(1));
    let mut bench = Bench::new(plan, |_| Box::new(Owning::default()));
    bench.begin();
    own(&mut bench, ONE, TOKEN);
    bench
}

fn by_key() -> Exclusive {
    Exclusive { order: Order::Key, ..Exclusive::default() }
}

fn own(bench: &mut Bench, who: &[u8], token: u64) {
    bench.execute(Word::Script(Script::Tick));
    let key = Bytes::from_static(b"streaming:mq:lease:t0:g0:own");
    let value = Some([format!("{token} ").as_bytes(), who].concat().into());
    bench.change(Change::Field { key, field: Bytes::from_static(b"0"), value });
}

/// An entry that was read by service 0.
fn read(bench: &mut Bench, n: u64) {
    bench.added(n);
    bench.execute(Word::ReadGroup);
    bench.pending(n, ONE, None, 0);
}

fn deliver(bench: &mut Bench, number: u64, n: u64, deliveries: u32, token: u64) {
    let delivered = Delivered {
        hand: Hand { life: 1, number },
        sub: 0,
        item: Some(Item(n as u32)),
        intact: true,
        broker: Some(0),
        partition: 0,
        retry: false,
        entry: entry(n),
        deliveries,
        attempt: deliveries,
        token: Some(token),
    };
    bench.see(Host::Service(0), What::Delivered(Box::new(delivered)));
}

fn answered(bench: &mut Bench, number: u64, result: Settled) {
    bench.see(Host::Service(0), What::Answered { hand: Hand { life: 1, number }, result });
}

#[test]
fn messages_of_one_key_must_be_delivered_one_at_a_time() {
    let mut bench = bench(by_key());
    [1, 2].iter().for_each(|n| read(&mut bench, *n));
    deliver(&mut bench, 0, 1, 1, TOKEN);
    bench.settled(0, 0, Given::Done);
    deliver(&mut bench, 1, 2, 1, TOKEN);
    assert_eq!(bench.violated(), NOTHING);
    bench.added(3);
    deliver(&mut bench, 2, 3, 1, TOKEN);
    assert_eq!(bench.violated(), [22], "the one before it is in hand");
}

#[test]
fn out_of_order_delivery_is_a_violation() {
    let mut bench = bench(Exclusive::default());
    [1, 2].iter().for_each(|n| read(&mut bench, *n));
    deliver(&mut bench, 0, 2, 1, TOKEN);
    deliver(&mut bench, 1, 1, 1, TOKEN);
    assert_eq!(bench.violated(), [22]);
}

#[test]
fn a_blocking_retry_must_not_be_overtaken() {
    let passes = |block| {
        let mut bench = bench(Exclusive { block, ..by_key() });
        [1, 2].iter().for_each(|n| read(&mut bench, *n));
        deliver(&mut bench, 0, 1, 1, TOKEN);
        bench.settled(0, 0, Given::Retry);
        deliver(&mut bench, 1, 2, 1, TOKEN);
        bench.violated()
    };
    assert_eq!(passes(false), NOTHING);
    assert_eq!(passes(true), [22]);
}

#[test]
fn an_acknowledgement_under_a_stale_token_is_a_violation() {
    let acknowledge = |owner: &'static [u8], token| {
        let mut bench = bench(by_key());
        read(&mut bench, 1);
        deliver(&mut bench, 0, 1, 1, TOKEN);
        bench.settled(0, 0, Given::Done);
        own(&mut bench, owner, token);
        bench.execute(Word::Script(Script::Ack));
        bench.acked(1);
        bench.violated()
    };
    assert_eq!(acknowledge(ONE, TOKEN), NOTHING);
    assert_eq!(acknowledge(ONE, TOKEN + 1), [25]);
    assert_eq!(acknowledge(OTHER, TOKEN + 1), [25]);
}

#[test]
fn a_settlement_without_effect_must_be_reported_as_fenced() {
    let tell = |result| {
        let mut bench = bench(by_key());
        read(&mut bench, 1);
        deliver(&mut bench, 0, 1, 1, TOKEN);
        bench.settled(0, 0, Given::Done);
        answered(&mut bench, 0, result);
        bench.violated()
    };
    assert_eq!(tell(Settled::Fenced), NOTHING);
    assert_eq!(tell(Settled::Ok), [25]);
}

#[test]
fn only_the_owner_claims() {
    let claim = |to| {
        let mut bench = bench(by_key());
        bench.added(1);
        bench.execute(Word::Script(Script::Claim));
        bench.pending_at(1, to, Some(b"s1.0000000100000007.1"), 0, 2);
        bench.violated()
    };
    assert_eq!(claim(ONE), NOTHING);
    assert_eq!(claim(OTHER), [26]);
}

#[test]
fn tokens_must_not_decrease_unless_the_broker_lost_data() {
    let back = |forgot| {
        let mut bench = bench(Exclusive::default());
        [1, 2].iter().for_each(|n| read(&mut bench, *n));
        deliver(&mut bench, 0, 1, 1, TOKEN);
        if forgot {
            bench.broker(What::Forgot(1));
            bench.broker(What::Up(2));
        }
        deliver(&mut bench, 1, 2, 1, TOKEN - 1);
        bench.violated()
    };
    assert_eq!(back(false), [46]);
    assert_eq!(back(true), NOTHING);
}

#[test]
fn a_retry_stream_maps_to_its_partition() {
    let owners = |stream: &[u8]| partition_of(stream);
    assert_eq!(owners(STREAM), Some((0, 0)));
    assert_eq!(owners(b"stream:topic:t3:p:7:retry:g1"), Some((3, 7)));
    assert_eq!(owners(b"stream:topic:t3:dlq"), None);
    assert_eq!(entry(0), StreamId::MIN);
}
