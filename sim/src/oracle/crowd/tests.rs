use flota_core::config::Endpoint;
use flota_core::id::{ConnId, Id};

use super::cost::Cost;
use super::waiting::Waiting;
use crate::oracle::consumer::tests::{ONE, OTHER, consuming};
use crate::oracle::testing::{Bench, NOTHING};
use crate::plan::{Crowd, Work};
use crate::seen::{Host, Item, Line, Phase, What, Word};
use crate::world::broker_address;

/// The violations of two workers on one broker, with 100 messages and these commands in two periods of 10 s.
fn cost(idle: u64, steady: u64) -> Vec<u8> {
    let mut plan = consuming();
    (plan.work, plan.heal_at_ms) = (vec![Work::default(); 100], 30_000);
    let crowd = Crowd { idle_ms: 10_000..20_000, steady_ms: 20_000..30_000 };
    let mut bench = Bench::new(plan, |_| Box::new(Cost::new(&crowd)));
    bench.at = 15_000_000;
    bench.cost(idle);
    bench.at = 25_000_000;
    bench.cost(steady);
    (0..100).for_each(|item| bench.service(What::Submitted { item: Item(item), accepted: Ok(()) }));
    bench.at = 30_000_000;
    bench.see(Host::World, What::Phase(Phase::Liveness));
    bench.violated()
}

#[test]
fn idle_commands_are_limited_for_the_group_and_each_worker() {
    assert_eq!(cost(190, 190), NOTHING);
    assert_eq!(cost(191, 191), [76]);
}

#[test]
fn a_message_costs_at_most_15_commands_above_idle() {
    assert_eq!(cost(100, 1_600), NOTHING);
    assert_eq!(cost(100, 1_601), [76]);
}

/// Two workers with two credits each, of which only service 0 is connected.
fn waiting() -> Bench {
    let mut bench = Bench::new(consuming(), |plan| Box::new(Waiting::new(plan)));
    bench.begin();
    for line in 0..2 {
        let to = Endpoint::Ip(broker_address(0, false));
        bench.service(What::Dialled { conn: ConnId::from_parts(line, 0), line: Line(line), to });
        if line == 0 {
            bench.service(What::Wrote { line: Line(line), command: Word::Other("TIME"), bytes: 14 });
        }
        bench.service(What::Connected(Line(line)));
    }
    bench
}

/// The violations if a new entry is read after `ms`.
fn read_after(mut bench: Bench, ms: u64) -> Vec<u8> {
    bench.added(3);
    bench.at += ms * 1_000;
    bench.pending(3, ONE, None, 0);
    bench.violated()
}

#[test]
fn a_message_waits_only_round_trips_beside_an_idle_worker() {
    assert_eq!(read_after(waiting(), 10), NOTHING);
    assert_eq!(read_after(waiting(), 20), [77]);
}

#[test]
fn a_message_may_wait_while_no_worker_has_credit() {
    let mut bench = waiting();
    (1..=2).for_each(|entry| bench.received(entry));
    assert_eq!(read_after(bench, 60_000), NOTHING);
}

#[test]
fn a_crash_excuses_a_bounded_wait_for_a_bounded_time() {
    let crashed = |ago_ms: u64| {
        let mut bench = waiting();
        bench.see(Host::Service(1), What::Died(1));
        bench.at += ago_ms * 1_000;
        bench
    };
    assert_eq!(read_after(crashed(0), 4_000), NOTHING);
    assert_eq!(read_after(crashed(0), 4_001), [77]);
    assert_eq!(read_after(crashed(6_000), 20), [77]);
}

#[test]
fn a_dead_workers_entry_is_claimed_within_one_scan() {
    let claimed_after = |ms: u64| {
        let mut bench = waiting();
        bench.added(1);
        bench.pending(1, OTHER, None, 0);
        bench.see(Host::Service(1), What::Died(1));
        bench.at += ms * 1_000;
        bench.pending_at(1, ONE, Some(OTHER), ms as i64, 2);
        bench.violated()
    };
    assert_eq!(claimed_after(36_000), NOTHING);
    assert_eq!(claimed_after(36_100), [77]);
}

#[test]
fn a_released_entry_may_wait_for_one_members_check_while_most_workers_are_frozen() {
    for (is_frozen, ms, violated) in [(true, 2_050, &NOTHING[..]), (true, 2_051, &[77]), (false, 1_001, &[77])] {
        let mut bench = waiting();
        if is_frozen {
            bench.see(Host::Service(1), What::Paused);
        }
        bench.at += 6_000_000;
        bench.added(1);
        bench.pending(1, ONE, None, 0);
        bench.pending(1, b"@free", Some(ONE), 0);
        bench.at += ms * 1_000;
        bench.pending_at(1, ONE, Some(b"@free"), ms as i64, 2);
        assert_eq!(bench.violated(), violated, "{is_frozen} {ms}");
    }
}
