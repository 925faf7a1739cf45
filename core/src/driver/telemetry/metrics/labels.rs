//! Label values, with a limit for the whole process. A recorder never forgets a series, so a value keeps its place.

use alloc::format;
use alloc::string::{String, ToString};
use core::sync::atomic::AtomicU64;
use core::sync::atomic::Ordering::Relaxed;

use metrics::Label;

use crate::config::Endpoint;
use crate::name::fnv1a;
use crate::text::label_value;

/// The most distinct values in each of the sets below.
const LIMIT: usize = 500;
/// Replaces the values beyond the limit. No name or address contains parentheses.
const OVERFLOW: &str = "(other)";

static PRODUCED_TOPICS: Admitted = Admitted::new();
static CALLED_SERVICES: Admitted = Admitted::new();
/// Pairs of topic and group.
static CONSUMERS: Admitted = Admitted::new();
/// Pairs of topic and task.
static TASKS: Admitted = Admitted::new();
static BROKERS: Admitted = Admitted::new();

/// A topic, channel, list queue or service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Destination<'a> {
    pub(super) kind: Kind,
    pub(super) name: &'a str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Topic,
    Channel,
    List,
    Service,
}

impl<'a> Destination<'a> {
    pub(super) fn topic(name: &'a str) -> Self {
        Self { kind: Kind::Topic, name }
    }

    pub(super) fn channel(name: &'a str) -> Self {
        Self { kind: Kind::Channel, name }
    }

    pub(super) fn list(name: &'a str) -> Self {
        Self { kind: Kind::List, name }
    }

    pub(super) fn service(name: &'a str) -> Self {
        Self { kind: Kind::Service, name }
    }

    /// The label of sends or calls to this destination.
    pub(super) fn sender_label(self) -> Label {
        match self.kind {
            Kind::Service => Label::new("service", CALLED_SERVICES.admit(self.name)),
            _ => Label::new("topic", PRODUCED_TOPICS.admit(&self.topic_value())),
        }
    }

    /// The labels of a consumer. Only the consumers of topics have a `group`.
    pub(super) fn consumer_labels(self, group: &str) -> [Label; 2] {
        let topic = self.topic_value();
        let is_admitted = CONSUMERS.has_room_for(&format!("{topic} {group}"));
        let (topic, group) = if is_admitted { (&*topic, group) } else { (OVERFLOW, OVERFLOW) };
        [Label::new("topic", label_value(topic)), Label::new("group", label_value(group))]
    }

    /// A topic's name has no colon, so the prefixes keep equal names of different kinds apart.
    fn topic_value(self) -> String {
        let prefix = match self.kind {
            Kind::Topic => "",
            Kind::Channel => "channel:",
            Kind::List => "list:",
            Kind::Service => "service:",
        };
        format!("{prefix}{}", self.name)
    }
}

pub(super) fn broker_label(address: &Endpoint) -> Label {
    Label::new("broker", BROKERS.admit(&address.to_string()))
}

/// The labels of a task, and whether they are its own.
pub(super) fn task_labels(topic: &str, task: &str) -> ([Label; 2], bool) {
    let is_admitted = TASKS.has_room_for(&format!("{topic} {task}"));
    let (topic, task) = if is_admitted { (topic, task) } else { (OVERFLOW, OVERFLOW) };
    ([Label::new("topic", label_value(topic)), Label::new("task", label_value(task))], is_admitted)
}

/// The hashes of the first [`LIMIT`] distinct values that the process used, followed by zeros.
///
/// It has no lock, which a forked process could find held for ever.
struct Admitted([AtomicU64; LIMIT]);

impl Admitted {
    const fn new() -> Self {
        Self([const { AtomicU64::new(0) }; LIMIT])
    }

    /// Returns `value` with its control characters escaped, or [`OVERFLOW`] if there is no room for it.
    fn admit(&self, value: &str) -> String {
        if self.has_room_for(value) { label_value(value) } else { OVERFLOW.into() }
    }

    fn has_room_for(&self, value: &str) -> bool {
        let hash = fnv1a(value.as_bytes()).max(1);
        self.0.iter().any(|slot| match slot.load(Relaxed) {
            0 => slot.compare_exchange(0, hash, Relaxed, Relaxed).err().is_none_or(|other| other == hash),
            other => other == hash,
        })
    }
}
