use flota_core::config::Endpoint;
use flota_core::id::{BrokerId, ConnId, Id};
use flota_core::output::{BrokerChange, Unready, UnreadyReason};
use flota_core::reply::StreamId;

use super::*;
use crate::oracle::testing::NOTHING;
use crate::oracle::testing::{Bench, plan};
use crate::seen::{Line, Place};
use crate::world::broker_address;

/// A service with two ready brokers, on lines 0 and 1; messages 0 to 9 have one key.
fn bench(strict: bool) -> Bench {
    let mut plan = plan(1, 2, 10);
    plan.knobs.strict = strict;
    plan.work.iter_mut().for_each(|work| work.key = Some(1));
    let mut bench = Bench::new(plan, |plan| Box::new(Ordering::new(plan)));
    bench.service(What::Born(1));
    for broker in 0..2 {
        let to = Endpoint::Ip(broker_address(broker, false));
        bench.service(What::Dialled { conn: ConnId::from_parts(broker, 0), line: Line(broker), to });
        tell(&mut bench, broker, BrokerChange::Announced);
        tell(&mut bench, broker, BrokerChange::Ready);
    }
    bench.at += 60_000_000;
    (0..10).for_each(|item| bench.service(What::Submitted { item: Item(item), accepted: Ok(()) }));
    bench
}

fn tell(bench: &mut Bench, broker: u32, change: BrokerChange) {
    let address = Endpoint::Ip(broker_address(broker, false));
    bench.service(What::Fleet { id: BrokerId::from_parts(broker, 0), address, change });
}

fn unready() -> BrokerChange {
    BrokerChange::Unready(Unready { reason: UnreadyReason::Closed, detail: String::new() })
}

fn write(bench: &mut Bench, item: u32, broker: u32) {
    bench.service(What::Wrote { line: Line(broker), command: Word::Add(Some(Item(item))), bytes: 100 });
}

fn execute(bench: &mut Bench, item: u32, broker: u32, refused: Option<&str>) {
    let refused = refused.map(str::to_string);
    let what = What::Executed { line: Line(broker), command: Word::Add(Some(Item(item))), refused };
    bench.see(Host::Broker(broker), what);
}

#[test]
fn messages_of_a_key_must_be_stored_in_send_order_on_each_broker() {
    let mut bench = bench(false);
    for (item, broker) in [(0, 0), (1, 0), (0, 0), (1, 1), (2, 0), (3, 1)] {
        execute(&mut bench, item, broker, None);
    }
    assert_eq!(bench.violated(), NOTHING);
    execute(&mut bench, 2, 1, None);
    assert_eq!(bench.violated(), [54]);
}

#[test]
fn a_refused_send_may_be_overtaken_unless_placement_is_strict() {
    for (strict, violated) in [(false, vec![]), (true, vec![54])] {
        let mut bench = bench(strict);
        execute(&mut bench, 0, 0, Some("BUSY"));
        execute(&mut bench, 1, 0, None);
        execute(&mut bench, 0, 0, None);
        assert_eq!(bench.violated(), violated);
    }
}

#[test]
fn a_send_that_is_already_resolved_may_be_stored_late() {
    let mut bench = bench(true);
    execute(&mut bench, 1, 0, None);
    let place = Place { broker: Some(0), partition: 0, entry: StreamId { ms: 1, seq: 0 } };
    bench.service(What::Done { item: Item(0), result: Ok(place) });
    execute(&mut bench, 0, 0, None);
    assert_eq!(bench.violated(), NOTHING);
}

#[test]
fn a_strict_key_must_stay_on_one_broker() {
    let mut bench = bench(true);
    execute(&mut bench, 0, 0, None);
    execute(&mut bench, 1, 1, None);
    assert_eq!(bench.violated(), [54]);
}

#[test]
fn a_key_must_not_leave_its_unready_broker_too_early() {
    for (after_us, violated) in [(5_900_000, vec![55]), (6_000_000, vec![])] {
        let mut bench = bench(false);
        write(&mut bench, 0, 0);
        tell(&mut bench, 0, unready());
        bench.at += after_us;
        write(&mut bench, 1, 1);
        assert_eq!(bench.violated(), violated);
        assert_eq!(bench.hits("a key moved to another broker"), 1);
    }
}

#[test]
fn a_key_may_move_to_a_newly_ready_broker() {
    let mut bench = bench(false);
    tell(&mut bench, 1, unready());
    write(&mut bench, 0, 0);
    tell(&mut bench, 1, BrokerChange::Ready);
    tell(&mut bench, 0, unready());
    write(&mut bench, 1, 1);
    assert_eq!(bench.violated(), NOTHING);
}

#[test]
fn a_key_may_move_to_a_broker_that_joined_while_its_last_send_was_queued() {
    for (placed_later, violated) in [(false, vec![]), (true, vec![55])] {
        let mut bench = bench(false);
        tell(&mut bench, 1, unready());
        tell(&mut bench, 1, BrokerChange::Ready);
        bench.at += 7_000_000;
        if placed_later {
            tell(&mut bench, 0, unready());
            tell(&mut bench, 0, BrokerChange::Ready);
        }
        write(&mut bench, 0, 0);
        tell(&mut bench, 0, unready());
        write(&mut bench, 1, 1);
        assert_eq!(bench.violated(), violated);
    }
}

#[test]
fn a_key_may_move_to_a_store_that_had_no_keys_at_its_last_send() {
    for (after_us, is_lost, violated) in [
        (9_000_000, false, vec![]),
        (9_000_000, true, vec![]),
        (11_000_000, false, vec![55]),
        (11_000_000, true, vec![55]),
    ] {
        let mut bench = bench(false);
        bench.see(Host::Broker(1), What::Keeps(STORE.into()));
        if is_lost {
            bench.see(Host::Broker(1), What::Forgot(u64::MAX));
        }
        bench.at += after_us;
        tell(&mut bench, 0, unready());
        tell(&mut bench, 0, BrokerChange::Ready);
        write(&mut bench, 0, 0);
        tell(&mut bench, 0, unready());
        write(&mut bench, 1, 1);
        assert_eq!(bench.violated(), violated);
    }
}

#[test]
fn a_key_may_leave_a_broker_that_restarted_without_its_store_id() {
    for (lost_commands, violated) in [(1, vec![55]), (u64::MAX, vec![])] {
        let mut bench = bench(false);
        bench.see(Host::Broker(0), What::Keeps(STORE.into()));
        bench.at += 10_000_000;
        write(&mut bench, 0, 0);
        tell(&mut bench, 0, unready());
        bench.see(Host::Broker(0), What::Forgot(lost_commands));
        bench.see(Host::Broker(0), What::Up(2));
        write(&mut bench, 1, 1);
        assert_eq!(bench.violated(), violated);
    }
}
