use flota_core::config::Endpoint;
use flota_core::id::{ConnId, Id};
use flota_core::key::STORE;
use flota_core::script::Script;

use super::super::consumer::tests::{ONE, OTHER, consuming};
use super::super::testing::Bench;
use super::*;
use crate::oracle::testing::NOTHING;
use crate::plan::{Fault, Order};
use crate::seen::{Line, Phase, Word};
use crate::world::broker_address;

fn bench() -> Bench {
    bench_of(consuming())
}

fn bench_of(mut plan: Plan) -> Bench {
    plan.faults = vec![Fault { at_ms: 0, for_ms: 60_000, what: Trouble::BrokerFull { broker: 0 } }];
    let mut bench = Bench::new(plan, |plan| Box::new(Progress::new(plan)));
    bench.begin();
    for line in 0..2 {
        let to = Endpoint::Ip(broker_address(0, false));
        bench.service(What::Dialled { conn: ConnId::from_parts(line, 0), line: Line(line), to });
        bench.service(What::Connected(Line(line)));
    }
    handshake(&mut bench, 0);
    bench
}

/// On the connection for commands.
fn handshake(bench: &mut Bench, line: u32) {
    bench.service(What::Wrote { line: Line(line), command: Word::Other("TIME"), bytes: 14 });
    bench.service(What::Sent(Line(line), 1));
    bench.service(What::Replied(Line(line)));
}

/// Time passes, and somebody looks.
fn wait(bench: &mut Bench, seconds: u64) {
    for _ in 0..seconds * 4 {
        bench.at += 250_000;
        bench.see(Host::World, What::Phase(Phase::Safety));
    }
}

/// Read by service 0, and the answer never came.
fn orphaned() -> Bench {
    let mut bench = bench();
    bench.added(1);
    bench.execute(Word::ReadGroup);
    bench.pending(1, ONE, None, 0);
    bench
}

#[test]
fn an_orphaned_pending_entry_must_be_claimed() {
    let mut bench = orphaned();
    wait(&mut bench, 6);
    assert_eq!(bench.violated(), NOTHING);
    wait(&mut bench, 3);
    assert_eq!(bench.violated(), [45]);
}

#[test]
fn a_consumer_with_credit_and_both_connections_must_read() {
    let idle = || {
        let mut bench = bench();
        bench.service(What::Wrote { line: Line(1), command: Word::ReadGroup, bytes: 100 });
        bench.service(What::Sent(Line(1), 1));
        bench.service(What::Replied(Line(1)));
        bench
    };
    let mut idler = idle();
    wait(&mut idler, 8);
    assert_eq!(idler.violated(), NOTHING);
    wait(&mut idler, 90);
    assert_eq!(idler.violated(), [29]);

    // Who waits out a backoff has nothing to claim with, and reads nothing that it could not.
    let mut cut = idle();
    cut.service(What::HungUp(Line(0)));
    wait(&mut cut, 90);
    assert_eq!(cut.violated(), NOTHING);
}

#[test]
fn an_in_flight_message_may_stay_pending_until_it_is_settled() {
    let mut bench = orphaned();
    bench.delivered(0, 1, 1, 1);
    wait(&mut bench, 60);
    assert_eq!(bench.violated(), NOTHING);
    bench.settled(0, 1, Given::Done);
    wait(&mut bench, 9);
    assert_eq!(bench.violated(), [45], "its acknowledgement must have come");
}

#[test]
fn only_a_last_attempt_may_wait_for_running_jobs_and_only_for_ten_seconds() {
    let violated = |fidelity, attempts_left: u64, is_job_running, seconds| {
        let plan = Plan { fidelity, ..consuming() };
        let deliveries = u64::from(plan.knobs.max_deliveries) - attempts_left;
        let mut bench = bench_of(plan);
        if is_job_running {
            bench.received(1);
        }
        bench.added(2);
        bench.pending_at(2, ONE, Some(OTHER), 30_000, deliveries);
        wait(&mut bench, seconds);
        bench.violated()
    };
    assert_eq!(violated(Fidelity::Full, 1, true, 16), NOTHING);
    assert_eq!(violated(Fidelity::Full, 1, true, 19), [45]);
    assert_eq!(violated(Fidelity::Full, 1, false, 9), [45]);
    assert_eq!(violated(Fidelity::Full, 2, true, 9), [45]);
    assert_eq!(violated(Fidelity::Fast, 1, true, 9), [45]);
}

/// Service 0 has acquired partition 0 on broker 0, where entry 2 is pending under its former owner.
fn taking_over(order: Order, brokers: usize) -> Bench {
    let mut plan = consuming();
    plan.brokers.resize(brokers, plan.brokers[0].clone());
    (plan.knobs.claim_idle_ms, plan.knobs.claim_period_ms) = (10_000, 500);
    let exclusive = Some(Exclusive { order, ..Exclusive::default() });
    plan.services.iter_mut().flat_map(|service| &mut service.consumes).for_each(|of| of.exclusive = exclusive);
    let mut bench = bench_of(plan);
    set_field(&mut bench, "streaming:mq:lease:t0:g0:own", "0", &[b"1 ", ONE].concat());
    bench.added(2);
    bench.pending(2, OTHER, None, 0);
    bench
}

fn set_field(bench: &mut Bench, key: &'static str, field: &'static str, value: &[u8]) {
    bench.change(Change::Field { key: key.into(), field: field.into(), value: Some(Bytes::copy_from_slice(value)) });
}

/// Service 0 loses a connection on which it has sent a claim.
fn lose_claim(bench: &mut Bench) {
    let to = Endpoint::Ip(broker_address(0, false));
    bench.service(What::Dialled { conn: ConnId::from_parts(2, 0), line: Line(2), to });
    bench.service(What::Wrote { line: Line(2), command: Word::Script(Script::Claim), bytes: 100 });
    bench.service(What::HungUp(Line(2)));
}

#[test]
fn only_an_ordered_partition_that_is_not_open_may_wait_for_another_broker() {
    let violated = |order, brokers, is_open| {
        let mut bench = taking_over(order, brokers);
        (0..).take(brokers).for_each(|broker| bench.see(Host::Broker(broker), What::Keeps(STORE.into())));
        if is_open {
            set_field(&mut bench, "streaming:mq:lease:t0:g0", "open 0", b"1");
        }
        wait(&mut bench, 40);
        bench.violated()
    };
    assert_eq!(violated(Order::Key, 2, false), NOTHING);
    assert_eq!(violated(Order::Key, 2, true), [45]);
    assert_eq!(violated(Order::Key, 1, false), [45]);
    assert_eq!(violated(Order::None, 2, false), [45]);
}

#[test]
fn only_an_ordered_partition_may_wait_behind_a_suspect_and_only_while_the_suspect_must() {
    let violated = |order, seconds| {
        let mut bench = taking_over(order, 1);
        bench.added(1);
        bench.pending_at(1, OTHER, None, 0, 2);
        lose_claim(&mut bench);
        wait(&mut bench, seconds);
        bench.violated()
    };
    assert_eq!(violated(Order::Key, 17), NOTHING);
    assert_eq!(violated(Order::Key, 21), [45]);
    assert_eq!(violated(Order::None, 17), [45]);
}

#[test]
fn only_a_suspect_may_wait_after_a_lost_claim_and_only_for_the_claim_time() {
    for (deliveries, seconds, violated) in [(2, 36, vec![]), (2, 39, vec![45]), (1, 9, vec![45])] {
        let mut bench = bench();
        bench.added(1);
        bench.pending_at(1, ONE, None, 0, deliveries);
        lose_claim(&mut bench);
        wait(&mut bench, seconds);
        assert_eq!(bench.violated(), violated, "{deliveries} deliveries, {seconds} s");
    }
}

#[test]
fn no_claim_is_required_without_connections_or_credit() {
    let mut alone = orphaned();
    alone.service(What::HungUp(Line(1)));
    wait(&mut alone, 60);
    assert_eq!(alone.violated(), NOTHING);
    // A second subscription reads on, and the connection for commands is not there.
    let mut readers = orphaned();
    let to = Endpoint::Ip(broker_address(0, false));
    readers.service(What::Dialled { conn: ConnId::from_parts(2, 0), line: Line(2), to });
    readers.service(What::Connected(Line(2)));
    readers.service(What::HungUp(Line(0)));
    wait(&mut readers, 60);
    assert_eq!(readers.violated(), NOTHING);
    let mut full = orphaned();
    full.delivered(0, 2, 2, 1);
    full.delivered(0, 3, 3, 1);
    wait(&mut full, 60);
    assert_eq!(full.violated(), NOTHING);
}

#[test]
fn a_broker_whose_memory_is_full_is_consumed_from() {
    let mut unread = bench();
    unread.added(1);
    unread.see(Host::World, What::FaultBegins(0));
    wait(&mut unread, 9);
    assert_eq!(unread.violated(), [48]);
    let mut unacknowledged = bench();
    unacknowledged.received(1);
    unacknowledged.see(Host::World, What::FaultBegins(0));
    unacknowledged.settled(0, 1, Given::Done);
    wait(&mut unacknowledged, 9);
    assert_eq!(unacknowledged.violated(), [48]);
}

#[test]
fn an_idle_consumer_must_have_a_read_outstanding() {
    let idle = |answered: bool| {
        let mut bench = bench();
        bench.service(What::Wrote { line: Line(1), command: Word::ReadGroup, bytes: 100 });
        bench.service(What::Sent(Line(1), 1));
        if answered {
            bench.service(What::Replied(Line(1)));
        }
        wait(&mut bench, 15);
        bench.violated()
    };
    assert_eq!(idle(false), NOTHING);
    assert_eq!(idle(true), [29]);
}
