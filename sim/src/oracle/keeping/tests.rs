use super::super::consumer::tests::{ONE, STREAM, consuming, entry};
use super::super::testing::{Bench, NOTHING};
use super::*;

fn bench() -> Bench {
    let mut bench = Bench::new(consuming(), |_| Box::new(Keeping::default()));
    bench.begin();
    bench
}

fn trimmed(bench: &mut Bench, n: u64) {
    bench.execute(Word::Script(Script::Trim));
    bench.change(Change::Removed { key: Bytes::from_static(STREAM), id: entry(n), why: Why::Trimmed });
}

fn register(bench: &mut Bench, group: &'static [u8]) {
    let key = Bytes::from_static(b"streaming:mq:topic:t0:groups");
    let value = Some(Bytes::from_static(b"1 live 0"));
    bench.change(Change::Field { key, field: Bytes::from_static(group), value });
}

#[test]
fn only_entries_acknowledged_by_all_groups_may_be_trimmed() {
    let mut bench = bench();
    register(&mut bench, b"g0");
    bench.received(1);
    bench.acked(1);
    trimmed(&mut bench, 1);
    assert_eq!(bench.violated(), NOTHING);
    bench.received(2);
    trimmed(&mut bench, 2);
    assert_eq!(bench.violated(), [47], "it is pending");
}

#[test]
fn an_unread_entry_must_not_be_trimmed() {
    let mut bench = bench();
    bench.added(1);
    trimmed(&mut bench, 1);
    assert_eq!(bench.violated(), [47]);
}

#[test]
fn nothing_is_trimmed_while_a_registered_group_is_absent() {
    let mut bench = bench();
    register(&mut bench, b"g0");
    register(&mut bench, b"g7");
    bench.received(1);
    bench.acked(1);
    trimmed(&mut bench, 1);
    assert_eq!(bench.violated(), [47]);
}

#[test]
fn a_consumer_with_pending_entries_must_not_be_deleted() {
    let gone = |pending| {
        let mut bench = bench();
        let (key, group) = (Bytes::from_static(STREAM), Bytes::from_static(b"g0"));
        bench.change(Change::ConsumerGone { key, group, consumer: Bytes::from_static(ONE), pending });
        bench.violated()
    };
    assert_eq!(gone(0), NOTHING);
    assert_eq!(gone(1), [36]);
}
