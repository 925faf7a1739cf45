//! The values of metrics at one time: their sums, and their text.

use std::collections::BTreeMap;
use std::fmt::Write;

use flota_core::driver::probes::{BUCKETS, Report};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// The metrics by name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Series(BTreeMap<String, Metric>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Metric {
    kind: Kind,
    help: String,
    /// By the text of the labels. A histogram has the count of each bucket, the count above them, and the sum.
    values: BTreeMap<String, Vec<f64>>,
}

impl Series {
    pub(super) fn add(&mut self, name: &str, kind: Kind, help: &str, labels: &str, values: &[f64]) {
        let metric = Metric { kind, help: help.into(), values: BTreeMap::new() };
        let sums = self.0.entry(name.into()).or_insert(metric).values.entry(labels.into()).or_default();
        sums.resize(sums.len().max(values.len()), 0.0);
        sums.iter_mut().zip(values).for_each(|(sum, value)| *sum += value);
    }

    /// Adds the series of another process. Its gauges count only if it `is_live`.
    pub(super) fn add_all(&mut self, other: &Self, is_live: bool) {
        for (name, Metric { kind, help, values }) in &other.0 {
            for (labels, values) in values.iter().filter(|_| is_live || *kind != Kind::Gauge) {
                self.add(name, *kind, help, labels, values);
            }
        }
    }

    /// Returns the text format of Prometheus, with the gauges of the probes.
    pub(crate) fn render(mut self, health: &Report) -> String {
        for (name, help, value) in health.gauges() {
            self.add(name, Kind::Gauge, help, "", &[value as f64]);
        }
        let mut text = String::new();
        for (name, Metric { kind, help, values }) in &self.0 {
            let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {}", format!("{kind:?}").to_lowercase());
            for (labels, values) in values {
                match (kind, values.as_slice()) {
                    (Kind::Histogram, [counts @ .., sum]) => write_histogram(&mut text, name, labels, counts, *sum),
                    (_, [value]) => write_sample(&mut text, name, labels, *value),
                    _ => {}
                }
            }
        }
        text
    }
}

fn write_histogram(text: &mut String, name: &str, labels: &str, counts: &[f64], sum: f64) {
    let bounds = BUCKETS.iter().map(f64::to_string).chain(["+Inf".into()]);
    let separator = if labels.is_empty() { "" } else { "," };
    let mut total = 0.0;
    for (bound, count) in bounds.zip(counts) {
        total += count;
        write_sample(text, &format!("{name}_bucket"), &format!("{labels}{separator}le=\"{bound}\""), total);
    }
    write_sample(text, &format!("{name}_sum"), labels, sum);
    write_sample(text, &format!("{name}_count"), labels, total);
}

fn write_sample(text: &mut String, name: &str, labels: &str, value: f64) {
    let _ = match labels {
        "" => writeln!(text, "{name} {value}"),
        _ => writeln!(text, "{name}{{{labels}}} {value}"),
    };
}
