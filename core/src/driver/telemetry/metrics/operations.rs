//! The series of sends and calls, by destination.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::{mem, slice};

use hashbrown::HashTable;
use metrics::{Counter, Histogram, Label};

use super::labels::{Destination, Kind};
use super::sampler::Sampler;
use super::series::{self, CALL_DURATION, CALLS_FAILED, CALLS_SUCCEEDED, PRODUCED, SEND_DURATION, SEND_FAILED};
use crate::name::fnv1a;
use crate::time::Mono;
use crate::topic::TopicSpec;

/// The cache is emptied at this size, because an application may use any number of names.
const MAX_CACHED: usize = 4_096;

/// The series and the start time of a send or call in progress.
#[derive(Clone, Copy)]
pub(crate) struct Started {
    series: usize,
    at: Mono,
}

impl Started {
    pub(super) const UNCOUNTED: Self = Self { series: usize::MAX, at: Mono(0) };
}

#[derive(Default)]
pub(super) struct Operations {
    series: Vec<Series>,
    /// Indexes into `series`. Destinations beyond the label limit share one.
    by_label: BTreeMap<Label, usize>,
    /// The destinations used recently, so that a send formats no label and takes no lock.
    cache: Vec<Cached>,
    /// Indexes into `cache`.
    by_name: HashTable<usize>,
    /// The topic of the last send, which most sends repeat, and its series.
    last_topic: Option<(Arc<TopicSpec>, usize)>,
}

struct Cached {
    kind: Kind,
    name: Box<str>,
    series: usize,
}

/// Dropping it flushes the counts.
struct Series {
    successes: u64,
    failures: u64,
    sampler: Sampler,
    succeeded: Counter,
    failed: Counter,
    duration: Histogram,
}

impl Operations {
    #[inline]
    pub(super) fn start_send(&mut self, topic: &Arc<TopicSpec>, now: Mono) -> Started {
        let series = match &self.last_topic {
            Some((last, series)) if Arc::ptr_eq(last, topic) => *series,
            _ => self.look_up_topic(topic),
        };
        Started { series, at: now }
    }

    pub(super) fn start(&mut self, destination: Destination<'_>, now: Mono) -> Started {
        Started { series: self.look_up(destination), at: now }
    }

    #[inline]
    pub(super) fn finish(&mut self, started: Started, succeeded: bool, now: Mono) {
        let Some(series) = self.series.get_mut(started.series) else { return };
        *(if succeeded { &mut series.successes } else { &mut series.failures }) += 1;
        if let Some(rank) = series.sampler.draw() {
            series.sampler.record(rank, now.since(started.at));
        }
    }

    pub(super) fn flush(&mut self) {
        self.series.iter_mut().for_each(Series::flush);
    }

    pub(super) fn is_sampling(&self) -> bool {
        self.series.iter().any(|series| series.sampler.is_sampling())
    }

    #[inline(never)]
    fn look_up_topic(&mut self, topic: &Arc<TopicSpec>) -> usize {
        let kind = if topic.keeps().is_some() { Kind::Channel } else { Kind::Topic };
        let series = self.look_up(Destination { kind, name: topic.name() });
        self.last_topic = Some((Arc::clone(topic), series));
        series
    }

    fn look_up(&mut self, destination: Destination<'_>) -> usize {
        let hash = fnv1a(destination.name.as_bytes());
        if let Some(found) = self.by_name.find(hash, |at| self.cache[*at].destination() == destination) {
            return self.cache[*found].series;
        }
        let series = *self.by_label.entry(destination.sender_label()).or_insert_with_key(|label| {
            self.series.push(Series::new(destination.kind, label));
            self.series.len() - 1
        });
        if self.cache.len() == MAX_CACHED {
            self.cache.clear();
            self.by_name.clear();
        }
        self.cache.push(Cached { kind: destination.kind, name: destination.name.into(), series });
        self.by_name.insert_unique(hash, self.cache.len() - 1, |at| fnv1a(self.cache[*at].name.as_bytes()));
        series
    }
}

impl Cached {
    fn destination(&self) -> Destination<'_> {
        Destination { kind: self.kind, name: &self.name }
    }
}

impl Series {
    fn new(kind: Kind, label: &Label) -> Self {
        let (succeeded, failed, duration) = match kind {
            Kind::Service => (CALLS_SUCCEEDED, CALLS_FAILED, CALL_DURATION),
            Kind::Topic | Kind::Channel | Kind::List => (PRODUCED, SEND_FAILED, SEND_DURATION),
        };
        let labels = slice::from_ref(label);
        Self {
            successes: 0,
            failures: 0,
            sampler: Sampler::default(),
            succeeded: succeeded.counter(labels),
            failed: failed.counter(labels),
            duration: duration.histogram(labels),
        }
    }

    fn flush(&mut self) {
        if self.successes + self.failures > 0 || self.sampler.is_sampling() {
            self.sampler.take().for_each(|seconds| self.duration.record(seconds));
            series::add(&self.succeeded, mem::take(&mut self.successes));
            series::add(&self.failed, mem::take(&mut self.failures));
        }
    }
}

impl Drop for Series {
    fn drop(&mut self) {
        self.flush();
    }
}
