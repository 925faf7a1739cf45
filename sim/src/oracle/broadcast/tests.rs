use bytes::Bytes;
use flota_core::reply::StreamId;

use super::super::testing::{Bench, NOTHING, plan};
use super::*;
use crate::broker::{Change, Why};
use crate::plan::Listens;
use crate::seen::{Item, Missed};
use crate::world;

const KEY: &[u8] = b"stream:broadcast:c0";

/// A service that listens to the channel 0.
fn bench() -> Bench {
    let mut plan = plan(1, 2, 4);
    plan.work.iter_mut().for_each(|work| work.broadcast = true);
    plan.services[0].listens = vec![Listens { channel: 0, most: 100, takes_us: 0 }];
    let mut bench = Bench::new(plan, |_| Box::new(Broadcasting::default()));
    bench.service(What::Born(1));
    bench.service(What::Listening(0));
    bench
}

fn id(n: u32) -> StreamId {
    StreamId { ms: u64::from(n) + 1, seq: 0 }
}

fn stored(bench: &mut Bench, broker: u32, n: u32) {
    bench.at += 1;
    let body = world::body(Item(n), &bench.plan.work[n as usize]);
    let fields = vec![Bytes::from_static(b"payload"), body];
    let added = Change::Added { key: Bytes::from_static(KEY), id: id(n), fields };
    bench.see(Host::Broker(broker), What::Changed(Box::new(added)));
}

fn trimmed(bench: &mut Bench, n: u32) {
    bench.change(Change::Removed { key: Bytes::from_static(KEY), id: id(n), why: Why::Trimmed });
}

fn heard(bench: &mut Bench, broker: u32, n: u32) {
    let heard = Broadcast { ear: 0, item: Some(Item(n)), intact: true, broker: Some(broker), entry: id(n) };
    bench.service(What::Broadcast(Box::new(heard)));
}

fn missed(bench: &mut Bench, after: StreamId, before: StreamId) {
    let (broker, before) = (Some(0), Some(before));
    let missed = Missed { ear: 0, broker, after, before, count: None, forgotten: false };
    bench.service(What::Missed(Box::new(missed)));
}

#[test]
fn a_stored_broadcast_must_eventually_be_received() {
    let mut bench = bench();
    (0..2).for_each(|n| stored(&mut bench, 0, n));
    heard(&mut bench, 0, 0);
    bench.late();
    assert_eq!(bench.violated(), [31]);
}

#[test]
fn a_broadcast_published_while_not_listening_need_not_be_received() {
    let mut bench = bench();
    bench.service(What::Unlistening(0));
    stored(&mut bench, 0, 0);
    bench.at += 1;
    bench.service(What::Listening(0));
    stored(&mut bench, 0, 1);
    heard(&mut bench, 0, 1);
    bench.late();
    assert_eq!(bench.violated(), NOTHING);
}

#[test]
fn a_broadcast_must_be_received_once_despite_duplicates() {
    let mut bench = bench();
    (0..2).for_each(|broker| stored(&mut bench, broker, 0));
    heard(&mut bench, 0, 0);
    bench.late();
    assert_eq!(bench.violated(), NOTHING);
    heard(&mut bench, 1, 0);
    assert_eq!(bench.violated(), [58]);
}

#[test]
fn broadcasts_of_one_broker_must_be_received_in_order() {
    let mut bench = bench();
    (0..3).for_each(|n| stored(&mut bench, 0, n));
    stored(&mut bench, 1, 3);
    for (broker, n) in [(0, 0), (1, 3), (0, 2)] {
        heard(&mut bench, broker, n);
    }
    assert_eq!(bench.violated(), NOTHING);
    heard(&mut bench, 0, 1);
    assert_eq!(bench.violated(), [58]);
}

#[test]
fn broadcasts_trimmed_unread_must_be_reported_as_missed() {
    for told in [false, true] {
        let mut bench = bench();
        (0..4).for_each(|n| stored(&mut bench, 0, n));
        (0..3).for_each(|n| trimmed(&mut bench, n));
        heard(&mut bench, 0, 0);
        heard(&mut bench, 0, 3);
        if told {
            missed(&mut bench, id(0), id(3));
        }
        bench.late();
        assert_eq!(bench.violated(), if told { NOTHING.to_vec() } else { vec![59] });
    }
}

#[test]
fn a_trim_needs_no_report_if_a_crash_has_undone_it() {
    // The broker's file has the entry 0, from before the trim, or the entry 3, from after it.
    for (survivor, violated) in [(0, NOTHING.to_vec()), (3, vec![59])] {
        let mut bench = bench();
        (0..4).for_each(|n| stored(&mut bench, 0, n));
        heard(&mut bench, 0, 0);
        (0..3).for_each(|n| trimmed(&mut bench, n));
        bench.see(Host::Broker(0), What::Forgot(1));
        bench.change(Change::StreamGone { key: Bytes::from_static(KEY) });
        stored(&mut bench, 0, survivor);
        if survivor == 3 {
            heard(&mut bench, 0, 3);
        }
        bench.late();
        assert_eq!(bench.violated(), violated);
    }
}

#[test]
fn a_trim_needs_no_report_if_the_stream_was_deleted_before_the_next_read() {
    for (is_deleted, has_read_on, violated) in [(true, false, &NOTHING[..]), (true, true, &[59]), (false, false, &[59])]
    {
        let mut bench = bench();
        (0..2).for_each(|n| stored(&mut bench, 0, n));
        trimmed(&mut bench, 0);
        if has_read_on {
            heard(&mut bench, 0, 1);
        }
        if is_deleted {
            bench.change(Change::StreamGone { key: Bytes::from_static(KEY) });
        }
        bench.late();
        bench.see(Host::World, What::Phase(Phase::Quiesce));
        assert_eq!(bench.violated(), violated, "{is_deleted} {has_read_on}");
        assert_eq!(bench.hits("exempt from 59: FLUSHALL erased a trim"), u64::from(violated.is_empty()));
    }
}

#[test]
fn only_a_reissued_id_that_the_subscriber_has_read_past_may_be_missed() {
    for (old, is_past, violated) in [(1, true, &NOTHING[..]), (1, false, &[31]), (0, true, &[31])] {
        let mut bench = bench();
        stored(&mut bench, 0, old);
        heard(&mut bench, 0, old);
        bench.change(Change::StreamGone { key: Bytes::from_static(KEY) });
        stored(&mut bench, 0, 1 - old);
        if is_past {
            stored(&mut bench, 0, 2);
            heard(&mut bench, 0, 2);
        }
        bench.late();
        bench.see(Host::World, What::Phase(Phase::Quiesce));
        assert_eq!(bench.violated(), violated, "{old} {is_past}");
        assert_eq!(bench.hits("exempt from 31: an id was reissued after FLUSHALL"), u64::from(violated.is_empty()));
    }
}

#[test]
fn only_a_reissued_id_may_be_received_out_of_order() {
    for (old, violated) in [(1, &NOTHING[..]), (0, &[58])] {
        let mut bench = bench();
        stored(&mut bench, 0, old);
        heard(&mut bench, 0, old);
        bench.change(Change::StreamGone { key: Bytes::from_static(KEY) });
        stored(&mut bench, 0, 1 - old);
        stored(&mut bench, 0, 2);
        heard(&mut bench, 0, 2);
        heard(&mut bench, 0, 1 - old);
        assert_eq!(bench.violated(), violated, "{old}");
        assert_eq!(bench.hits("exempt from 58: an id was reissued after FLUSHALL"), u64::from(violated.is_empty()));
    }
}

#[test]
fn a_channel_does_not_outgrow_its_cap_by_more_than_a_node() {
    let mut bench = bench();
    bench.plan.knobs.keep = 0;
    (0..200).for_each(|_| stored(&mut bench, 0, 0));
    trimmed(&mut bench, 0);
    stored(&mut bench, 0, 0);
    assert_eq!(bench.violated(), NOTHING);
    stored(&mut bench, 0, 0);
    assert_eq!(bench.violated(), [35]);
}
