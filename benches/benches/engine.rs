//! Measures the engine's work for a send and a delivery, without encoding or I/O.

use core::time::Duration;
use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use flota_benches::world::{World, read_reply};
use flota_core::driver::resp::{Limits, Scan};
use flota_core::op::Verdict;
use std::time::Instant;

const ENTRIES: u64 = 100;

/// Times one send, from the choice of its broker to the reply.
fn send(c: &mut Criterion) {
    let mut group = c.benchmark_group("engine/send");
    for brokers in [1, 10, 100, 1_000, 10_000, 100_000] {
        let mut world = World::new(brokers);
        group.bench_function(BenchmarkId::from_parameter(brokers), |b| b.iter(|| world.send_one()));
    }
    group.finish();
}

/// Times a whole batch: the read reply, its deliveries and verdicts, the acknowledgement and its reply.
fn delivery(c: &mut Criterion) {
    let mut group = c.benchmark_group("engine/deliveries");
    group.throughput(Throughput::Elements(ENTRIES));
    let mut world = World::subscribed(ENTRIES as u32);
    let wire = read_reply(ENTRIES as usize);
    group.bench_function(BenchmarkId::from_parameter(ENTRIES), |b| {
        b.iter_batched(
            || Scan::new(Limits::default()).poll(&wire).expect("RESP").expect("a whole reply").0,
            |reply| {
                world.answer_read(reply);
                world.settle_all(&Verdict::Done)
            },
            BatchSize::SmallInput,
        );
    });
    group.finish();
}

/// Times the read reply and the verdicts separately. The verdicts are either all `Done` or all `Retry`.
fn parts(c: &mut Criterion) {
    let verdicts = [("settle", Verdict::Done), ("retry", Verdict::Retry { reason: "busy".into(), after: None })];
    let wire = read_reply(ENTRIES as usize);
    let reply = || Scan::new(Limits::default()).poll(&wire).expect("RESP").expect("a whole reply").0;
    let mut group = c.benchmark_group("engine/parts");
    group.throughput(Throughput::Elements(ENTRIES));
    group.bench_function("read", |b| {
        let mut world = World::subscribed(ENTRIES as u32);
        b.iter_custom(|times| {
            let timed = (0..times).map(|_| {
                let (reply, began) = (reply(), Instant::now());
                world.answer_read(reply);
                let took = began.elapsed();
                world.settle_all(&Verdict::Done);
                took
            });
            timed.sum()
        });
    });
    for (name, verdict) in verdicts {
        group.bench_function(name, |b| {
            let mut world = World::subscribed(ENTRIES as u32);
            b.iter_custom(|times| {
                let timed = (0..times).map(|_| {
                    world.answer_read(reply());
                    let began = Instant::now();
                    world.settle_all(&verdict);
                    began.elapsed()
                });
                timed.sum()
            });
        });
    }
    group.finish();
}

/// Times one idle second: read timeouts, claim scans and checks for due messages.
fn idle(c: &mut Criterion) {
    let mut group = c.benchmark_group("engine/idle_second");
    for partitions in [1, 100, 1_000] {
        let mut world = World::subscribed_to(partitions, ENTRIES as u32);
        group
            .bench_function(BenchmarkId::from_parameter(partitions), |b| b.iter(|| world.pass(Duration::from_secs(1))));
    }
    group.finish();
}

criterion_group! {
    name = engine;
    config = Criterion::default().warm_up_time(Duration::from_millis(300)).measurement_time(Duration::from_secs(1));
    targets = send, delivery, parts, idle
}
criterion_main!(engine);
