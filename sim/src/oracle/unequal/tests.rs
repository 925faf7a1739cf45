//! Violations that no mutant causes.

use flota_core::config::Endpoint;
use flota_core::id::{ConnId, Id};

use super::*;
use crate::oracle::testing::{Bench, NOTHING, plan};
use crate::plan::{Consume, Takes};
use crate::seen::{Hand, Host, Item, Line, Mail, What};
use crate::world::broker_address;

/// Broker 0 answers 50 ms late from 2 s to 10 s, and messages are sent one at a time.
fn unequal() -> Unequal {
    Unequal { slowdowns: vec![Slowdown::new(0, 2_000, 10_000, SlowdownKind::Late(50_000))], window: Some(1) }
}

/// A bench whose service has a connection to each broker, with the broker's number.
fn connected(plan: Plan, oracle: impl FnOnce(&Plan) -> Box<dyn Oracle>) -> Bench {
    let mut bench = Bench::new(Plan { heal_at_ms: 20_000, ..plan }, oracle);
    for broker in 0..bench.plan.brokers.len() as u32 {
        let to = Endpoint::Ip(broker_address(broker, false));
        bench.service(What::Dialled { conn: ConnId::from_parts(broker, 0), line: Line(broker), to });
    }
    bench
}

fn send(bench: &mut Bench, broker: u32) {
    bench.service(What::Wrote { line: Line(broker), command: Word::Add(Some(Item(0))), bytes: 100 });
}

#[test]
fn sequential_sends_must_visit_every_broker() {
    for (brokers, expected) in [([0, 1, 2, 0, 1], &NOTHING[..]), ([0, 1, 2, 0, 2], &[70])] {
        let mut bench = connected(plan(1, 3, 1), |plan| Box::new(shares::Shares::new(&unequal(), plan)));
        brokers.into_iter().for_each(|broker| send(&mut bench, broker));
        assert_eq!(bench.violated(), expected);
    }
}

#[test]
fn a_recovered_broker_must_get_more_than_probes() {
    for (count, expected) in [(50, &NOTHING[..]), (7, &[70])] {
        let mut bench = connected(plan(1, 2, 1), |plan| Box::new(shares::Shares::new(&unequal(), plan)));
        bench.at = 13_000_000;
        (0..100).for_each(|n| send(&mut bench, u32::from(n >= count)));
        bench.at = 20_000_000;
        bench.service(What::Resumed);
        assert_eq!(bench.violated(), expected);
    }
}

#[test]
fn a_key_must_not_leave_a_slow_broker() {
    let mut plan = plan(1, 2, 1);
    plan.work[0].key = Some(7);
    let mut bench = connected(plan, |_| Box::new(keys::Keys::new(&unequal())));
    send(&mut bench, 0);
    bench.at = 5_000_000;
    send(&mut bench, 0);
    assert_eq!(bench.violated(), NOTHING);
    send(&mut bench, 1);
    assert_eq!(bench.violated(), [70]);
}

#[test]
fn a_slow_broker_must_not_be_starved() {
    let mut plan = plan(1, 2, 2);
    plan.services[0].takes.push(Takes { list: 0, in_flight: 4, handler_us: 1_000, at_most_once: false });
    let mut bench = connected(plan, |plan| Box::new(backlog::Backlog::new(&unequal(), plan)));
    bench.at = 3_000_000;
    for item in 0..2 {
        bench.broker(What::Executed { line: Line(0), command: Word::Add(Some(Item(item))), refused: None });
    }
    bench.at = 4_000_000;
    let mail = Mail { hand: Hand { life: 1, number: 0 }, taker: 0, item: Some(Item(0)), intact: true, broker: Some(0) };
    bench.service(What::Mail(Box::new(mail)));
    bench.at = 5_400_000;
    bench.service(What::Resumed);
    assert_eq!(bench.violated(), NOTHING);
    bench.at = 5_600_000;
    bench.service(What::Resumed);
    assert_eq!(bench.violated(), [71]);
}

#[test]
fn a_consumer_may_fall_to_one_message_per_round_trip_only_with_scarce_credit() {
    for (in_flight, every_us, expected) in [(3, 8_000, &NOTHING[..]), (3, 12_000, &[71]), (4, 8_000, &[71])] {
        let mut plan = plan(1, 2, 1);
        (plan.partitions, plan.network.latency_us, plan.network.jitter_us) = (1, 2_500, 0);
        plan.services[0].consumes.push(Consume { topic: 0, group: 0, in_flight, handler_us: 0, exclusive: None });
        let mut bench = connected(plan, |plan| Box::new(backlog::Backlog::new(&unequal(), plan)));
        let add = || What::Executed { line: Line(1), command: Word::Add(Some(Item(0))), refused: None };
        (0..5_000).for_each(|_| bench.see(Host::Broker(1), add()));
        while bench.at < 9_000_000 {
            bench.at += if bench.at < 2_000_000 { 1_000 } else { every_us };
            let mail = Mail {
                hand: Hand { life: 1, number: 0 },
                taker: 0,
                item: Some(Item(0)),
                intact: true,
                broker: Some(1),
            };
            bench.service(What::Mail(Box::new(mail)));
        }
        bench.end();
        assert_eq!(bench.violated(), expected, "{in_flight} credits, every {every_us} us");
    }
}
