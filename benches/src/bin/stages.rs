//! Repeats one stage of a message's path, so that `costs.sh` can count its instructions.
//!
//! `stages STAGE TIMES` prints the number of allocations. The setup is the same for any `TIMES` up to [`MOST`], so the
//! difference between two runs is the cost of the stage alone.

use std::hint::black_box;

use flota_benches::allocations::{CountingAllocator, count};
use flota_benches::announcements::{Listener, USUAL, jittered};
use flota_benches::world::{World, read_reply};
use flota_core::announce::parse;
use flota_core::command::{Ack, Command};
use flota_core::driver::resp::{Limits, Scan, Writer};
use flota_core::op::Verdict;
use flota_core::reply::{Reply, StreamId};
use flota_core::topic::TopicSpec;

/// The maximum `TIMES`. It is below a connection's limit of unanswered commands.
const MOST: usize = 10_000;
const ENTRIES: usize = 100;
/// The number of sends or replies that one driver turn processes.
const BURST: usize = 50;
const STORED: &[u8] = b"$15\r\n1700000000000-0\r\n";

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn main() {
    let mut args = std::env::args().skip(1);
    let (stage, times) = (args.next().unwrap_or_default(), args.next().and_then(|times| times.parse().ok()));
    let times: usize =
        times.filter(|times| *times <= MOST).expect("usage: stages STAGE TIMES (TIMES is at most 10000)");
    let ((), counted) = count(|| run(&stage, times));
    println!("{}", counted.allocations);
    // Exit without cleanup, which would be counted.
    std::process::exit(0);
}

fn run(stage: &str, times: usize) {
    match stage {
        "parse" => (0..times).for_each(|_| {
            black_box(parse(black_box(USUAL)).is_ok());
        }),
        "hear" => hear(times),
        "submit" => submit(times),
        "scan_stored" => scan_stored(times),
        "stored" => stored(times),
        "scan_entry" => scan_entries(times),
        "deliver" => deliver(times),
        "ack" => ack(times),
        other => panic!("unknown stage {other:?}"),
    }
}

/// Parses and handles announcements in a fleet of 1,000 brokers.
fn hear(times: usize) {
    let mut listener = Listener::hearing(1_000);
    let order = jittered(1_000);
    let mut turns = order.iter().cycle();
    (0..times).for_each(|_| {
        let broker = turns.next().expect("an endless order");
        black_box(listener.hear(*broker as usize));
    });
    std::mem::forget(listener);
}

/// Covers the path from `submit` to the encoded `XADD`.
fn submit(times: usize) {
    let (mut world, mut out) = filled();
    (0..times / BURST).for_each(|_| submit_burst(&mut world, &mut out));
    std::mem::forget(world);
}

/// Submits and encodes one burst, as one driver turn does.
fn submit_burst(world: &mut World, out: &mut Vec<u8>) {
    out.clear();
    world.burst(BURST, |command| encode(command, out));
    black_box(out);
}

/// A world with no sends in flight, whose buffers have already grown to their full size.
fn filled() -> (World, Vec<u8>) {
    let (mut world, mut out) = (World::new(1), Vec::new());
    (0..MOST / BURST).for_each(|_| submit_burst(&mut world, &mut out));
    assert_eq!(world.answer_burst(MOST), MOST);
    (world, out)
}

fn scan_stored(times: usize) {
    let wire = STORED.repeat(MOST);
    let mut scan = Scan::new(Limits::default());
    let mut rest = wire.as_slice();
    (0..times).for_each(|_| {
        let (reply, taken) = scan.poll(rest).expect("RESP").expect("a whole reply");
        rest = &rest[taken..];
        black_box(&reply);
    });
}

/// Covers the path from an `XADD` reply to the completed send.
fn stored(times: usize) {
    let (mut world, mut out) = filled();
    (0..MOST / BURST).for_each(|_| submit_burst(&mut world, &mut out));
    (0..times / BURST).for_each(|_| assert_eq!(world.answer_burst(BURST), BURST));
    std::mem::forget(world);
}

fn scan_entries(times: usize) {
    let wire = read_reply(ENTRIES);
    let mut scan = Scan::new(Limits::default());
    (0..times / ENTRIES).for_each(|_| {
        black_box(scan.poll(&wire).expect("RESP").expect("a whole reply"));
    });
}

/// Covers the path from a read reply through deliveries and verdicts to the acknowledgement.
fn deliver(times: usize) {
    let wire = read_reply(ENTRIES);
    let mut replies: Vec<Reply> = (0..MOST / ENTRIES)
        .map(|_| Scan::new(Limits::default()).poll(&wire).expect("RESP").expect("a whole reply").0)
        .collect();
    let mut world = World::subscribed(ENTRIES as u32);
    (0..times / ENTRIES).for_each(|_| {
        world.answer_read(replies.pop().expect("enough replies"));
        assert_eq!(world.settle_all(&Verdict::Done), ENTRIES);
    });
    std::mem::forget((world, replies));
}

/// Encodes entry ids into an `XACK`.
fn ack(times: usize) {
    let topic = TopicSpec::new("orders", 1).expect("a name");
    let ids = (0..ENTRIES as u64).map(|seq| StreamId { ms: 1_700_000_000_000, seq }).collect();
    let key = topic.partitions()[0].clone();
    let command = Command::Ack(Ack { key, group: "billing".into(), ids });
    let mut out = Vec::with_capacity(1 << 16);
    (0..times / ENTRIES).for_each(|_| {
        out.clear();
        encode(&command, &mut out);
        black_box(&out);
    });
}

fn encode(command: &Command, out: &mut Vec<u8>) {
    let mut writer = Writer::new(out);
    command.args(&mut writer);
    writer.finish();
}
