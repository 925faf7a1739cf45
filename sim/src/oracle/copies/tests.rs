use super::*;
use crate::oracle::consumer::tests::{ONE, consuming};
use crate::oracle::testing::Bench;
use crate::oracle::testing::NOTHING;

/// A group that one entry each of messages 1 and 2 is pending in; 2 expires after five seconds.
fn bench() -> Bench {
    let mut plan = consuming();
    plan.knobs.dedupe = true;
    plan.work[2].expires_ms = Some(5_000);
    let mut bench = Bench::new(plan, |_| Box::new(Copies::default()));
    bench.begin();
    for n in [1, 2] {
        bench.added(n);
        bench.pending(n, ONE, None, 0);
    }
    bench.execute(Word::Ack(1));
    bench
}

#[test]
fn a_message_acknowledged_without_delivery_must_duplicate_a_handled_one() {
    let mut copy = bench();
    copy.delivered(1, 7, 1, 1);
    copy.settled(1, 7, Given::Done);
    copy.acked(1);
    assert_eq!(copy.violated(), NOTHING);
    let mut lost = bench();
    lost.acked(1);
    assert_eq!(lost.violated(), [57]);
}

#[test]
fn duplicates_must_not_both_be_handled() {
    let mut bench = bench();
    for number in [7, 8] {
        bench.delivered(1, number, 1, 1);
        bench.settled(1, number, Given::Done);
        bench.answered(1, number, Settled::Ok);
    }
    assert_eq!(bench.violated(), [57]);
}

/// A handler that ends after its consumer has, and after somebody else has handled the message.
#[test]
fn a_fenced_delivery_does_not_count_as_a_handled_duplicate() {
    let mut bench = bench();
    for service in [0, 1] {
        bench.delivered(service, 7, 1, 1);
    }
    for (service, result) in [(1, Settled::Ok), (0, Settled::Fenced)] {
        bench.settled(service, 7, Given::Done);
        bench.answered(service, 7, result);
    }
    assert_eq!(bench.violated(), NOTHING);
    // The group has still done with it.
    bench.delivered(1, 8, 1, 1);
    bench.settled(1, 8, Given::Done);
    bench.answered(1, 8, Settled::Ok);
    assert_eq!(bench.violated(), [57]);
}

#[test]
fn a_message_must_be_skipped_after_its_expiry_and_not_before() {
    let mut early = bench();
    early.at += 4_000_000;
    early.acked(2);
    assert_eq!(early.violated(), [56]);
    let mut over = bench();
    over.at += 5_000_000;
    over.acked(2);
    assert_eq!((over.violated(), over.hits("a message expired")), (vec![], 1));
    let mut late = bench();
    late.at += 6_100_000;
    late.delivered(0, 1, 2, 1);
    assert_eq!(late.violated(), [56]);
}
