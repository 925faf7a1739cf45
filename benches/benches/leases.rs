//! Measures partition leases: a renewal when nothing changes, and the validity check before each message.

use core::hint::black_box;
use core::time::Duration;
use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use flota_core::reply::{Reply, ReplyBuilder};
use flota_core::time::Mono;
use flota_core::topic::lease::{Contact, Lease, Scope, Terms, Want};

/// The cases, as (brokers, partitions per broker). A broker has at most 1,000 partitions per topic.
const GROUPS: [(usize, u32); 3] = [(1, 1), (1, 100), (10, 1_000)];

fn leases(c: &mut Criterion) {
    let mut group = c.benchmark_group("leases/tick");
    for (brokers, partitions) in GROUPS {
        let mut now = Mono(1_000_000);
        let mut leases: Vec<Lease> = (0..brokers).map(|_| holding(partitions, &mut now)).collect();
        let same = same();
        group.bench_function(BenchmarkId::from_parameter(brokers as u32 * partitions), |b| {
            b.iter(|| {
                // Advance until every tick is due, which is before any lease expires.
                now = leases.iter().filter_map(Lease::next_at).max().expect("a member that goes on").max(now);
                for lease in &mut leases {
                    lease.on_read(now);
                    tick(lease, now, &same);
                }
            });
        });
    }
    group.finish();
    let mut now = Mono(1_000_000);
    let lease = holding(1_000, &mut now);
    c.bench_function("leases/believed", |b| b.iter(|| black_box(&lease).believed(now, black_box(500))));
}

/// A member that holds all partitions.
fn holding(partitions: u32, now: &mut Mono) -> Lease {
    let scope = Scope { store: "store".into(), topic: "orders".into(), group: "billing".into() };
    let mut lease = Lease::new(Terms::new(scope.into(), "member".into(), partitions));
    lease.on_contact(*now, Contact { run: "run".into(), started_ms: 5_000, log_lost_ms: None });
    tick(&mut lease, *now, &full(partitions, 0));
    *now = lease.next_at().expect("a member that has joined");
    tick(&mut lease, *now, &full(partitions, partitions));
    assert_eq!(lease.held(), partitions as usize);
    lease
}

fn tick(lease: &mut Lease, now: Mono, answer: &Reply) {
    let Some(Want::Tick(eval)) = lease.poll(now) else { panic!("no tick is due") };
    black_box(eval);
    lease.on_reply(now, answer).expect("an answer to a tick");
    black_box(lease.take_changes());
}

const GENERATION: &[u8] = b"7";

fn full(partitions: u32, mine: u32) -> Reply {
    let mut build = ReplyBuilder::new();
    build.array(10).bulk(b"full").bulk(b"1700000000000").bulk(GENERATION).bulk(b"1000000");
    build.int(partitions.into()).int(partitions.into()).int(1).bulk(b"0").int(0).array(2 * mine);
    (0..mine).for_each(|partition| {
        build.int(partition.into()).int(i64::from(partition) + 1);
    });
    build.finish()
}

fn same() -> Reply {
    let mut build = ReplyBuilder::new();
    build.array(3).bulk(b"same").bulk(b"1700000000000").bulk(GENERATION);
    build.finish()
}

criterion_group! {
    name = benches;
    config = Criterion::default().warm_up_time(Duration::from_millis(300)).measurement_time(Duration::from_secs(1));
    targets = leases
}
criterion_main!(benches);
