use super::super::testing::{Bench, NOTHING, plan};
use super::*;
use crate::plan::Takes;
use crate::seen::{Hand, Word};

const QUEUE: &[u8] = b"imq:l0:client";
const HELD: &[u8] = b"imq:l0:client:worker:u:pid:1:host:s0:1";

/// Two services take from list 0; message 1 is to wait for two seconds.
fn bench(at_most_once: bool) -> Bench {
    let mut plan = plan(2, 1, 3);
    plan.work.iter_mut().for_each(|work| work.list = true);
    plan.work[1].delay_ms = Some(2_000);
    for service in &mut plan.services {
        service.takes.push(Takes { list: 0, in_flight: 1, handler_us: 1, at_most_once });
    }
    let mut bench = Bench::new(plan, |_| Box::new(Queueing::default()));
    for n in 0..3 {
        bench.service(What::Submitted { item: Item(n), accepted: Ok(()) });
    }
    bench
}

fn executes(bench: &mut Bench, command: Word) {
    bench.broker(What::Executed { line: Line(0), command, refused: None });
}

fn lies(bench: &mut Bench, key: &[u8], items: &[u32]) {
    let body = |n: &u32| world::body(Item(*n), &bench.plan.work[*n as usize]);
    let messages = items.iter().map(body).collect();
    bench.change(Change::Queue { key: Bytes::copy_from_slice(key), messages });
}

fn push(bench: &mut Bench, item: u32) {
    executes(bench, Word::Add(Some(Item(item))));
    lies(bench, QUEUE, &[item]);
}

fn takes(bench: &mut Bench, service: u32, item: u32) {
    executes(bench, Word::Other("list"));
    lies(bench, QUEUE, &[]);
    lies(bench, HELD, &[item]);
    let hand = Hand { life: 1, number: u64::from(item) };
    let mail = Mail { hand, taker: 0, item: Some(Item(item)), intact: true, broker: Some(0) };
    bench.see(Host::Service(service), What::Mail(Box::new(mail)));
}

fn is_done(bench: &mut Bench, item: u32) {
    bench.service(What::Parted { hand: Hand { life: 1, number: u64::from(item) }, verdict: Given::Done });
}

#[test]
fn only_a_handled_or_at_most_once_message_may_be_removed() {
    for (done, at_most_once, expected) in [(true, false, vec![]), (false, false, vec![30]), (false, true, vec![])] {
        let mut bench = bench(at_most_once);
        push(&mut bench, 0);
        takes(&mut bench, 0, 0);
        if done {
            is_done(&mut bench, 0);
        }
        executes(&mut bench, Word::Other("list"));
        lies(&mut bench, HELD, &[]);
        bench.end();
        assert_eq!(bench.violated(), expected, "done: {done}, at most once: {at_most_once}");
    }
}

#[test]
fn a_message_must_not_have_more_copies_than_pushes() {
    for stores in 1..=2 {
        let mut bench = bench(false);
        push(&mut bench, 0);
        takes(&mut bench, 0, 0);
        if stores == 2 {
            push(&mut bench, 0);
        } else {
            executes(&mut bench, Word::Other("list"));
            lies(&mut bench, QUEUE, &[0]);
        }
        executes(&mut bench, Word::Other("list"));
        assert_eq!(bench.violated(), if stores == 1 { vec![30] } else { vec![] }, "{stores}");
    }
}

#[test]
fn only_an_at_most_once_consumer_may_add_a_copy_after_a_crash_has_undone_its_read() {
    for (at_most_once, crash, expected) in [(true, true, &NOTHING[..]), (true, false, &[30]), (false, true, &[30])] {
        let mut bench = bench(at_most_once);
        push(&mut bench, 0);
        takes(&mut bench, 0, 0);
        executes(&mut bench, Word::Other("list"));
        if crash {
            bench.broker(What::Forgot(1));
            lies(&mut bench, HELD, &[0]);
            bench.broker(What::Up(2));
        }
        executes(&mut bench, Word::Other("list"));
        lies(&mut bench, QUEUE, &[0]);
        executes(&mut bench, Word::Other("list"));
        assert_eq!(bench.violated(), expected, "at most once: {at_most_once}, crash: {crash}");
    }
}

#[test]
fn an_in_flight_message_is_not_delivered_to_another_consumer() {
    let mut bench = bench(false);
    push(&mut bench, 0);
    takes(&mut bench, 0, 0);
    bench.at += 60_000_000;
    takes(&mut bench, 1, 0);
    assert_eq!(bench.violated(), [60]);
}

#[test]
fn an_in_flight_message_may_be_redelivered_after_a_long_fault() {
    let mut bench = bench(false);
    push(&mut bench, 0);
    takes(&mut bench, 0, 0);
    bench.at += 1_000_000;
    bench.see(Host::World, What::FaultBegins(0));
    bench.at += 60_000_000;
    takes(&mut bench, 1, 0);
    assert_eq!(bench.violated(), NOTHING);
}

#[test]
fn a_delayed_message_must_not_be_delivered_early() {
    for (after_us, expected) in [(1_900_000, vec![61]), (2_000_000, vec![])] {
        let mut bench = bench(false);
        push(&mut bench, 1);
        bench.at += after_us;
        takes(&mut bench, 0, 1);
        assert_eq!(bench.violated(), expected, "{after_us}");
    }
}

#[test]
fn a_message_left_in_another_queue_is_a_violation() {
    let mut bench = bench(false);
    push(&mut bench, 0);
    executes(&mut bench, Word::Other("list"));
    lies(&mut bench, QUEUE, &[]);
    lies(&mut bench, b"imq:l0:client:delayed", &[0]);
    bench.late();
    assert_eq!(bench.violated(), [30]);
}
