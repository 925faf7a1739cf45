//! Measures RESP: encoding a command and decoding a reply.

use core::hint::black_box;
use core::time::Duration;
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use flota_benches::world::read_reply;
use flota_core::command::{Add, Command};
use flota_core::driver::resp::{Limits, Scan, Writer};
use flota_core::topic::TopicSpec;

fn encode(c: &mut Criterion) {
    let mut group = c.benchmark_group("resp/encode");
    let key = TopicSpec::new("orders", 1).expect("a name").partitions()[0].clone();
    for size in [64, 1_024, 16_384] {
        let body = vec![b'x'; size].into();
        let command = Command::Add(Add { key: key.clone(), body, id: [7; 16], extra: None, keep: None });
        let mut out = Vec::with_capacity(2 * size + 256);
        group.throughput(Throughput::Bytes(size as u64));
        group.bench_function(BenchmarkId::from_parameter(size), |b| {
            b.iter(|| {
                out.clear();
                let mut writer = Writer::new(&mut out);
                black_box(&command).args(&mut writer);
                writer.finish();
                black_box(&out);
            });
        });
    }
    group.finish();
}

fn decode(c: &mut Criterion) {
    let mut group = c.benchmark_group("resp/decode");
    let wires = [("stored", b"$15\r\n1700000000000-0\r\n".to_vec()), ("100 entries", read_reply(100))];
    for (name, wire) in wires {
        let mut scan = Scan::new(Limits::default());
        group.throughput(Throughput::Bytes(wire.len() as u64));
        group.bench_function(name, |b| b.iter(|| scan.poll(black_box(&wire)).expect("RESP").expect("a whole reply")));
    }
    group.finish();
}

criterion_group! {
    name = resp;
    config = Criterion::default().warm_up_time(Duration::from_millis(300)).measurement_time(Duration::from_secs(1));
    targets = encode, decode
}
criterion_main!(resp);
