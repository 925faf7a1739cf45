//! The recent rates and backlogs of the fleet, its brokers and its topics, for charts.

use std::collections::{BTreeMap, VecDeque};

use flota_core::driver::{GroupSnapshot, Snapshot, TopicKind, TopicSnapshot};
use flota_tokio::Endpoint;
use serde_json::{Value, json};

use super::verdict::States;
use crate::output::total;

/// The points per series: ten minutes at the default interval, and 12 MB for 1,000 topics.
pub(super) const POINTS: usize = 300;
/// Averages cover this period, so that bursts do not make them flicker.
const AVERAGE_MS: u64 = 10_000;

/// A series is deleted when its broker or topic is no longer in the snapshot.
#[derive(Default)]
pub(super) struct History {
    fleet: Series,
    brokers: BTreeMap<Endpoint, Series>,
    topics: BTreeMap<TopicKind, BTreeMap<String, TopicHistory>>,
    /// The states at the last reading.
    states: States,
}

impl History {
    pub(super) fn record(&mut self, snapshot: &Snapshot, states: States) {
        let at_ms = snapshot.taken_ms;
        self.states = states;
        self.fleet.push(Point::of(at_ms, &snapshot.topics));
        let mut brokers = std::mem::take(&mut self.brokers);
        for broker in &snapshot.brokers {
            // A broker that returned without its data is listed twice. The member comes first.
            self.brokers.entry(broker.address.clone()).or_insert_with(|| {
                let mut series = brokers.remove(&broker.address).unwrap_or_default();
                let sent = broker.send_rate.filter(|_| broker.state.was_read()).map(|rate| rate as f32);
                series.push(Point {
                    at_ms,
                    sent,
                    lag: broker.counts.lag,
                    pending: broker.counts.pending,
                    consumed: None,
                });
                series
            });
        }
        let mut topics = std::mem::take(&mut self.topics);
        for topic in &snapshot.topics {
            let known = topics.get_mut(&topic.kind).and_then(|topics| topics.remove_entry(&topic.name));
            let (name, mut history) = known.unwrap_or_else(|| (topic.name.clone(), TopicHistory::default()));
            history.record(at_ms, topic);
            self.topics.entry(topic.kind).or_default().insert(name, history);
        }
    }

    pub(super) fn fleet(&self) -> &Series {
        &self.fleet
    }

    pub(super) fn broker(&self, address: &Endpoint) -> &Series {
        self.brokers.get(address).unwrap_or(&EMPTY)
    }

    pub(super) fn topic(&self, topic: &TopicSnapshot) -> &Series {
        self.find(topic).map_or(&EMPTY, |history| &history.series)
    }

    /// The recent average of messages that a group has settled per second.
    pub(super) fn consume_rate(&self, topic: &TopicSnapshot, group: &GroupSnapshot) -> Option<f64> {
        self.find(topic)?.groups.get(&group.name)?.consume_rate()
    }

    pub(super) fn states(&self) -> &States {
        &self.states
    }

    fn find(&self, topic: &TopicSnapshot) -> Option<&TopicHistory> {
        self.topics.get(&topic.kind)?.get(&topic.name)
    }
}

#[derive(Default)]
struct TopicHistory {
    series: Series,
    /// Only the points that an average needs.
    groups: BTreeMap<String, Series>,
}

impl TopicHistory {
    fn record(&mut self, at_ms: u64, topic: &TopicSnapshot) {
        self.series.push(Point::of(at_ms, std::slice::from_ref(topic)));
        let mut known = std::mem::take(&mut self.groups);
        for group in &topic.groups {
            let mut history = known.remove(&group.name).unwrap_or_default();
            let points = &mut history.0;
            points.push_back(Point { at_ms, consumed: group.consume_rate.map(|rate| rate as f32), ..Point::default() });
            while points.get(1).is_some_and(|second| at_ms.abs_diff(second.at_ms) >= AVERAGE_MS) {
                points.pop_front();
            }
            self.groups.insert(group.name.clone(), history);
        }
    }
}

/// Points in time order.
#[derive(Default)]
pub(super) struct Series(VecDeque<Point>);

static EMPTY: Series = Series(VecDeque::new());

impl Series {
    fn push(&mut self, point: Point) {
        if self.0.len() == POINTS {
            self.0.pop_front();
        } else if self.0.len() == self.0.capacity() {
            // Doubling would allocate far more than `POINTS`.
            self.0.reserve_exact(POINTS / 10);
        }
        self.0.push_back(point);
    }

    /// The recent average of messages stored per second.
    pub(super) fn send_rate(&self) -> Option<f64> {
        self.average(|point| point.sent)
    }

    /// The recent average of messages settled per second.
    pub(super) fn consume_rate(&self) -> Option<f64> {
        self.average(|point| point.consumed)
    }

    /// Weights each rate by the time since the previous point. `None` if the latest point has no rate.
    fn average(&self, rate: impl Fn(&Point) -> Option<f32>) -> Option<f64> {
        let last = self.0.back().filter(|last| rate(last).is_some())?;
        let (mut messages, mut time) = (0.0, 0.0);
        let pairs = self.0.iter().rev().zip(self.0.iter().rev().skip(1));
        for (point, previous) in pairs.take_while(|(point, _)| last.at_ms.abs_diff(point.at_ms) < AVERAGE_MS) {
            if let Some(rate) = rate(point) {
                let weight = point.at_ms.saturating_sub(previous.at_ms) as f64;
                (messages, time) = (messages + f64::from(rate) * weight, time + weight);
            }
        }
        (time > 0.0).then(|| rounded(messages / time))
    }

    /// The last `count` points, with one array per figure.
    pub(super) fn to_json(&self, count: usize) -> Value {
        let points = || self.0.iter().skip(self.0.len().saturating_sub(count));
        let rates = |rate: fn(&Point) -> Option<f32>| -> Value {
            points().map(|point| rate(point).map(|rate| rounded(rate.into()))).collect()
        };
        let counts = |count: fn(&Point) -> u64| -> Value { points().map(count).collect() };
        json!({
            "at_ms": counts(|point| point.at_ms),
            "sent": rates(|point| point.sent),
            "consumed": rates(|point| point.consumed),
            "lag": counts(|point| point.lag),
            "pending": counts(|point| point.pending),
        })
    }
}

#[derive(Default)]
struct Point {
    at_ms: u64,
    sent: Option<f32>,
    consumed: Option<f32>,
    lag: u64,
    pending: u64,
}

impl Point {
    fn of(at_ms: u64, topics: &[TopicSnapshot]) -> Self {
        let groups = topics.iter().flat_map(|topic| &topic.groups);
        Self {
            at_ms,
            sent: sum(topics.iter().map(|topic| topic.send_rate)),
            consumed: sum(groups.map(|group| group.consume_rate)),
            lag: total(topics.iter().map(|topic| topic.counts.lag)),
            pending: total(topics.iter().map(|topic| topic.counts.pending)),
        }
    }
}

/// The sum of the known rates, or `None` if none is known.
fn sum(rates: impl Iterator<Item = Option<f64>>) -> Option<f32> {
    rates.flatten().reduce(|sum, rate| sum + rate).map(|sum| sum as f32)
}

fn rounded(rate: f64) -> f64 {
    (rate * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(points: impl IntoIterator<Item = (u64, Option<f32>)>) -> Series {
        let mut series = Series::default();
        for (at_ms, sent) in points {
            series.push(Point { at_ms, sent, consumed: None, lag: 0, pending: 0 });
        }
        series
    }

    #[test]
    fn a_series_keeps_only_the_latest_points() {
        let series = series((0..1_000).map(|at_ms| (at_ms, None)));
        assert_eq!(series.to_json(usize::MAX)["at_ms"], (700..1_000).collect::<Value>());
        assert_eq!(series.0.capacity(), POINTS);
    }

    #[test]
    fn the_average_weights_recent_rates_by_time() {
        let points = [(0, None), (1_000, Some(900.0)), (20_000, None), (23_000, Some(10.0)), (24_000, Some(50.0))];
        assert_eq!(series(points).send_rate(), Some(20.0));
        assert_eq!(series([(0, None), (1_000, Some(5.0)), (2_000, None)]).send_rate(), None);
    }
}
