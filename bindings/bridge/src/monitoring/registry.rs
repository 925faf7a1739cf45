//! A recorder of atomic values. Unlike the command's exporter, it needs no upkeep, and its values can be summed.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use flota_core::driver::probes::BUCKETS;
use metrics::{Counter, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit};

use super::series::{Kind, Series};
use crate::lock;

#[derive(Default)]
pub(crate) struct Registry {
    descriptions: Mutex<HashMap<KeyName, SharedString>>,
    counters: Table<AtomicU64>,
    /// The bits of floats.
    gauges: Table<AtomicU64>,
    histograms: Table<Buckets>,
}

/// By name and the text of the labels.
type Table<T> = Mutex<HashMap<(String, String), Arc<T>>>;

#[derive(Default)]
struct Buckets {
    counts: [AtomicU64; BUCKETS.len() + 1],
    /// The bits of a float.
    sum: AtomicU64,
}

impl Registry {
    pub(super) fn series(&self) -> Series {
        let (mut series, descriptions) = (Series::default(), lock(&self.descriptions).clone());
        let mut add = |(name, labels): &(String, String), kind, values: &[f64]| {
            series.add(name, kind, descriptions.get(name.as_str()).map_or("", |help| help), labels, values);
        };
        let whole = |value: &AtomicU64| value.load(Ordering::Relaxed) as f64;
        let float = |bits: &AtomicU64| f64::from_bits(bits.load(Ordering::Relaxed));
        entries(&self.counters).iter().for_each(|(key, count)| add(key, Kind::Counter, &[whole(count)]));
        entries(&self.gauges).iter().for_each(|(key, value)| add(key, Kind::Gauge, &[float(value)]));
        for (key, buckets) in &entries(&self.histograms) {
            let values: Vec<_> = buckets.counts.iter().map(whole).chain([float(&buckets.sum)]).collect();
            add(key, Kind::Histogram, &values);
        }
        series
    }
}

impl Recorder for Registry {
    fn describe_counter(&self, name: KeyName, _: Option<Unit>, description: SharedString) {
        lock(&self.descriptions).insert(name, description);
    }

    fn describe_gauge(&self, name: KeyName, _: Option<Unit>, description: SharedString) {
        lock(&self.descriptions).insert(name, description);
    }

    fn describe_histogram(&self, name: KeyName, _: Option<Unit>, description: SharedString) {
        lock(&self.descriptions).insert(name, description);
    }

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(register::<AtomicU64>(&self.counters, key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(register::<AtomicU64>(&self.gauges, key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(register::<Buckets>(&self.histograms, key))
    }
}

impl HistogramFn for Buckets {
    fn record(&self, seconds: f64) {
        self.counts[BUCKETS.partition_point(|bound| *bound < seconds)].fetch_add(1, Ordering::Relaxed);
        GaugeFn::increment(&self.sum, seconds);
    }
}

/// The client has already escaped the control characters in a label.
fn register<T: Default>(table: &Table<T>, key: &Key) -> Arc<T> {
    let quote = |value: &str| value.replace('\\', r"\\").replace('"', "\\\"");
    let labels: Vec<_> = key.labels().map(|label| format!("{}=\"{}\"", label.key(), quote(label.value()))).collect();
    Arc::clone(lock(table).entry((key.name().into(), labels.join(","))).or_default())
}

/// A copy, so that a scrape does not keep a client's thread from registering a series.
fn entries<T>(table: &Table<T>) -> HashMap<(String, String), Arc<T>> {
    lock(table).clone()
}
