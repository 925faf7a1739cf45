use bytes::Bytes;

use super::super::consumer::tests::{DEAD, STREAM, consuming, entry, fields};
use super::super::testing::{Bench, NOTHING};
use super::*;
use crate::plan::{Errand, Fault};
use crate::seen::{Line, Place, Word};

/// The operator's service, and its connection to broker 0.
const OPERATOR: Host = Host::Service(2);
const ITS: Line = Line(9);

/// Two services consume; a third one is an operator that empties broker 0.
fn bench() -> Bench {
    let mut plan = consuming();
    let errands = vec![Errand { from_ms: 0, what: Chore::Empty { broker: 0 } }];
    let operator = crate::plan::ServicePlan { consumes: Vec::new(), errands, ..plan.services[0].clone() };
    plan.services.push(operator);
    let mut bench = Bench::new(plan, |_| Box::new(Operating::default()));
    bench.begin();
    bench.see(OPERATOR, What::Born(1));
    let (conn, to) = (flota_core::id::Id::from_parts(0, 0), crate::world::broker_address(0, false).into());
    bench.see(OPERATOR, What::Dialled { conn, line: ITS, to });
    bench
}

fn stored(bench: &mut Bench, n: u64) {
    let item = Item(n as u32);
    bench.service(What::Submitted { item, accepted: Ok(()) });
    bench.added(n);
    bench.service(What::Done { item, result: Ok(Place { broker: Some(0), partition: 0, entry: entry(n) }) });
}

fn moved_here(bench: &mut Bench, n: u64) {
    bench.broker(What::Executed { line: ITS, command: Word::Other("other"), refused: None });
    bench.change(Change::Added { key: Bytes::from_static(STREAM), id: entry(n), fields: fields(1) });
}

#[test]
fn a_stored_message_must_eventually_be_handled_or_dead_lettered() {
    let mut bench = bench();
    stored(&mut bench, 1);
    bench.delivered(0, 1, 1, 1);
    bench.settled(0, 1, Given::Done);
    stored(&mut bench, 2);
    bench.change(Change::Added { key: Bytes::from_static(DEAD), id: entry(7), fields: fields(2) });
    bench.end();
    assert_eq!(bench.violated(), NOTHING);
    stored(&mut bench, 3);
    bench.end();
    assert_eq!(bench.violated(), [62]);
}

#[test]
fn a_group_is_not_owed_what_others_acknowledged_on_a_full_broker_before_it_arrived() {
    let violated = |is_full: bool, is_acked: bool, arrives_first: bool| {
        let mut bench = bench();
        bench.plan.services[1].consumes[0].group = 1;
        bench.plan.faults.extend(is_full.then_some(Fault {
            at_ms: 0,
            for_ms: 9_000,
            what: Trouble::BrokerFull { broker: 0 },
        }));
        let arrive = |bench: &mut Bench| {
            bench.change(Change::Group {
                key: Bytes::from_static(STREAM),
                group: "g1".into(),
                at: Some(StreamId::MIN),
            });
        };
        if arrives_first {
            arrive(&mut bench);
        }
        stored(&mut bench, 1);
        bench.delivered(0, 1, 1, 1);
        bench.settled(0, 1, Given::Done);
        if is_acked {
            bench.acked(1);
        }
        bench.at += 1_000;
        arrive(&mut bench);
        bench.end();
        bench.violated()
    };
    assert_eq!(violated(true, true, false), NOTHING);
    for violated in [violated(false, true, false), violated(true, false, false), violated(true, true, true)] {
        assert_eq!(violated, [62]);
    }
}

#[test]
fn a_move_may_duplicate_one_page_plus_one_per_interruption() {
    let mut bench = bench();
    (0..100).for_each(|n| moved_here(&mut bench, n));
    assert_eq!(bench.violated(), NOTHING);
    bench.see(OPERATOR, What::HungUp(ITS));
    (100..200).for_each(|n| moved_here(&mut bench, n));
    assert_eq!(bench.violated(), NOTHING);
    moved_here(&mut bench, 200);
    assert_eq!(bench.violated(), [62]);
}

#[test]
fn a_moved_message_must_be_copied_before_it_is_acknowledged() {
    for is_elsewhere in [true, false] {
        let mut bench = bench();
        stored(&mut bench, 1);
        if is_elsewhere {
            moved_here(&mut bench, 2);
        }
        bench.broker(What::Executed { line: ITS, command: Word::Other("other"), refused: None });
        bench.acked(1);
        assert_eq!(bench.violated().is_empty(), is_elsewhere, "{:?}", bench.violated());
    }
}

#[test]
fn a_drained_broker_must_be_empty_and_get_no_messages() {
    let mut empty = bench();
    empty.see(OPERATOR, What::Operated(Operated::Emptied(0)));
    assert_eq!(empty.violated(), NOTHING);
    empty.added(1);
    assert_eq!(empty.violated(), [63]);

    let mut left = bench();
    left.added(1);
    left.see(OPERATOR, What::Operated(Operated::Emptied(0)));
    assert_eq!(left.violated(), [63]);

    let mut never = bench();
    never.late();
    assert_eq!(never.violated(), [63]);
}

#[test]
fn a_paused_group_must_get_no_deliveries_once_the_pause_has_propagated() {
    let after = |ms: u64| {
        let mut bench = bench();
        bench.see(OPERATOR, What::Operated(Operated::Paused(0, 0)));
        bench.at += ms * 1_000;
        bench.delivered(0, 1, 1, 1);
        bench.violated()
    };
    assert_eq!(after(100), NOTHING);
    assert_eq!(after(60_000), [64]);
}
