use flota_core::config::Endpoint;
use flota_core::id::{BrokerId, ConnId, Id};
use flota_core::output::{BrokerChange, Unready, UnreadyReason};
use flota_core::reply::StreamId;
use flota_core::time::Now;

use super::*;
use crate::oracle::testing::NOTHING;
use crate::oracle::testing::{Bench, plan};
use crate::seen::Place;
use crate::world::broker_address;

/// A service with two ready brokers, on lines 0 and 1; messages 0 to 19 without a key; a lane takes four commands.
fn bench() -> Bench {
    bench_of(2, 20)
}

fn bench_of(brokers: u32, messages: u64) -> Bench {
    let mut plan = plan(1, brokers, messages);
    plan.knobs.pipeline = 4;
    let mut bench = Bench::new(plan, |plan| Box::new(Routing::new(plan)));
    bench.service(What::Born(1));
    for broker in 0..brokers {
        bench.service(What::Dialled {
            conn: ConnId::from_parts(broker, 0),
            line: Line(broker),
            to: Endpoint::Ip(broker_address(broker, false)),
        });
        tell(&mut bench, broker, BrokerChange::Announced);
        tell(&mut bench, broker, BrokerChange::Ready);
    }
    bench
}

fn tell(bench: &mut Bench, broker: u32, change: BrokerChange) {
    let address = Endpoint::Ip(broker_address(broker, false));
    bench.service(What::Fleet { id: BrokerId::from_parts(broker, 0), address, change });
}

fn full(bench: &mut Bench, broker: u32) {
    tell(bench, broker, BrokerChange::Unready(Unready { reason: UnreadyReason::Oom, detail: String::new() }));
}

fn send(bench: &mut Bench, item: u32, broker: u32) {
    bench.service(What::Submitted { item: Item(item), accepted: Ok(()) });
    bench.service(What::Wrote { line: Line(broker), command: Word::Add(Some(Item(item))), bytes: 100 });
}

fn answer(bench: &mut Bench, broker: u32) {
    bench.service(What::Replied(Line(broker)));
}

/// Answers a send and resolves it. Fairness is judged only while no message waits for a broker.
fn confirm(bench: &mut Bench, item: u32, broker: u32) {
    answer(bench, broker);
    let place = Place { broker: Some(broker), partition: 0, entry: StreamId::MIN };
    bench.service(What::Done { item: Item(item), result: Ok(place) });
    turn(bench);
}

fn turn(bench: &mut Bench) {
    bench.service(What::Turn { now: Now::default(), inputs: 1, time_passed: false, outputs: 0, wait: None });
}

#[test]
fn taking_turns_is_fair_and_favouring_one_is_not() {
    let mut fair = bench();
    for item in 0..10 {
        send(&mut fair, item, item % 2);
        confirm(&mut fair, item, item % 2);
    }
    assert_eq!(fair.violated(), NOTHING);
    let mut unfair = bench();
    send(&mut unfair, 0, 0);
    assert_eq!(unfair.violated(), NOTHING);
    send(&mut unfair, 1, 0);
    assert_eq!(unfair.violated(), [16]);
}

/// Broker 1 leaves a send unconfirmed for 20 ms and loses two turns. Uses messages 0 to 4.
fn after_lost_turns() -> Bench {
    let mut bench = bench();
    send(&mut bench, 0, 0);
    confirm(&mut bench, 0, 0);
    send(&mut bench, 1, 1);
    bench.at += 20_000;
    for item in 2..4 {
        send(&mut bench, item, 0);
        confirm(&mut bench, item, 0);
    }
    confirm(&mut bench, 1, 1);
    bench.at += 1_000;
    send(&mut bench, 4, 1);
    confirm(&mut bench, 4, 1);
    assert_eq!(bench.violated(), NOTHING);
    bench
}

#[test]
fn a_late_broker_may_lose_turns_only_until_it_catches_up() {
    let mut bench = after_lost_turns();
    for item in 5..8 {
        send(&mut bench, item, 0);
        confirm(&mut bench, item, 0);
    }
    assert_eq!(bench.violated(), [16]);
}

#[test]
fn lost_turns_may_be_made_up_after_the_fleet_changes() {
    for (mut bench, expected) in [(after_lost_turns(), &NOTHING[..]), (bench(), &[16])] {
        tell(&mut bench, 0, BrokerChange::Announced);
        (5..8).for_each(|item| send(&mut bench, item, 1));
        assert_eq!(bench.violated(), expected);
    }
}

#[test]
fn a_broker_must_not_skip_turns_for_its_run_after_the_fleet_has_shrunk() {
    let after_rounds = |rounds: u32| {
        let mut bench = bench_of(8, 60);
        (0..3).for_each(|item| send(&mut bench, item, 0));
        (0..3).for_each(|item| confirm(&mut bench, item, 0));
        full(&mut bench, 7);
        for item in 0..rounds * 6 {
            send(&mut bench, 3 + item, 1 + item % 6);
            confirm(&mut bench, 3 + item, 1 + item % 6);
        }
        bench.violated()
    };
    assert_eq!(after_rounds(1), NOTHING);
    assert_eq!(after_rounds(2), [16]);
}

#[test]
fn a_fleet_change_resets_the_fairness_count() {
    let mut bench = bench();
    send(&mut bench, 0, 0);
    tell(&mut bench, 1, BrokerChange::Withdrawn);
    send(&mut bench, 1, 0);
    tell(&mut bench, 1, BrokerChange::Announced);
    send(&mut bench, 2, 0);
    assert_eq!(bench.violated(), NOTHING);
}

#[test]
fn a_full_connection_ends_the_fairness_count() {
    let mut bench = bench();
    for item in 0..8 {
        send(&mut bench, item, item % 2);
    }
    (0..4).for_each(|_| answer(&mut bench, 0));
    for item in 8..11 {
        send(&mut bench, item, 0);
    }
    assert_eq!(bench.violated(), NOTHING);
    assert_eq!(bench.hits("a lane was at its limit"), 1);
}

#[test]
fn replies_of_the_same_turn_count_towards_a_full_connection() {
    let mut bench = bench();
    let other = |bench: &mut Bench| bench.service(What::Wrote { line: Line(1), command: Word::Other("GET"), bytes: 9 });
    send(&mut bench, 0, 0);
    confirm(&mut bench, 0, 0);
    (0..2).for_each(|_| other(&mut bench));
    answer(&mut bench, 1);
    (0..2).for_each(|_| other(&mut bench));
    send(&mut bench, 1, 0);
    assert_eq!(bench.violated(), NOTHING);
}

#[test]
fn an_unready_or_departed_broker_must_get_no_sends() {
    let closed = || BrokerChange::Unready(Unready { reason: UnreadyReason::Closed, detail: String::new() });
    for change in
        [closed(), BrokerChange::Withdrawn, BrokerChange::Expired { silent_ms: 6_001 }, BrokerChange::Forgotten]
    {
        let mut bench = bench();
        tell(&mut bench, 1, change);
        send(&mut bench, 0, 0);
        assert_eq!(bench.violated(), NOTHING);
        send(&mut bench, 1, 1);
        assert_eq!(bench.violated(), [17]);
    }
}

#[test]
fn a_full_broker_may_get_only_one_probe_per_interval() {
    let mut bench = bench();
    full(&mut bench, 1);
    bench.at += PROBE_US;
    send(&mut bench, 0, 1);
    assert_eq!(bench.violated(), NOTHING);
    bench.at += PROBE_US - TURN_US - 1;
    send(&mut bench, 1, 1);
    assert_eq!(bench.violated(), [17]);
}

#[test]
fn a_send_must_not_wait_while_a_broker_has_capacity() {
    let mut bench = bench();
    bench.service(What::Submitted { item: Item(0), accepted: Ok(()) });
    assert_eq!(bench.violated(), NOTHING);
    turn(&mut bench);
    assert_eq!(bench.violated(), [18]);
}

#[test]
fn a_send_may_wait_until_a_connection_has_drained_to_half() {
    let mut bench = bench();
    for item in 0..8 {
        send(&mut bench, item, item % 2);
    }
    bench.service(What::Submitted { item: Item(8), accepted: Ok(()) });
    turn(&mut bench);
    answer(&mut bench, 0);
    turn(&mut bench);
    assert_eq!(
        bench.violated(),
        NOTHING,
        "three of four are unanswered: a lane takes more once it has drained to half"
    );
    answer(&mut bench, 0);
    turn(&mut bench);
    assert_eq!(bench.violated(), [18]);
}

#[test]
fn sends_of_a_lost_connection_must_be_routed_again() {
    let mut bench = bench();
    send(&mut bench, 0, 0);
    bench.service(What::HungUp(Line(0)));
    tell(&mut bench, 0, BrokerChange::Unready(Unready { reason: UnreadyReason::Closed, detail: String::new() }));
    turn(&mut bench);
    assert_eq!(bench.violated(), [18]);
}

#[test]
fn a_draining_broker_must_get_no_sends() {
    let draining = || BrokerChange::Unready(Unready { reason: UnreadyReason::Draining, detail: String::new() });
    let mut told = bench();
    tell(&mut told, 0, draining());
    send(&mut told, 0, 1);
    assert!(told.violated().is_empty());
    send(&mut told, 1, 0);
    assert_eq!(told.violated(), [17]);
    let mut back = bench();
    tell(&mut back, 0, draining());
    tell(&mut back, 0, BrokerChange::Ready);
    send(&mut back, 0, 0);
    assert!(back.violated().is_empty());
}

#[test]
fn after_a_send_that_waited_for_a_registration_the_lowest_limit_applies_for_one_round() {
    let candidates = [0, 1].map(|broker| Candidate { broker, is_asked: false });
    for (has_waited, later_turns, may_be_skipped) in
        [(true, &[][..], true), (false, &[], false), (true, &[1, 0], false)]
    {
        let mut fairness = Fairness::default();
        [0, 0, 0, 1, 1, 1].into_iter().for_each(|broker| fairness.on_written(broker, 0));
        if has_waited {
            fairness.on_registration_written(0, 0);
            fairness.on_registration_ended(0, false, 0);
        }
        fairness.on_routed(0, &candidates, 0);
        fairness.on_released();
        later_turns.iter().for_each(|to| fairness.on_routed(*to, &candidates, 0));
        (0..2).for_each(|_| fairness.on_written(1, 0));
        fairness.restart_count();
        fairness.on_routed(0, &candidates, 0);
        assert_eq!(fairness.offered(1) == 1, may_be_skipped, "{has_waited} {later_turns:?}");
    }
}
