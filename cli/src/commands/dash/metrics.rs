//! The fleet-wide metrics, in Prometheus's text format. `docs/metrics.md` lists them.
//!
//! The text is built from each snapshot rather than through a recorder, so the series of a deleted topic end with it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};

use flota_core::driver::{
    BrokerSnapshot, BrokerState, Finding, GroupSnapshot, GroupState, Snapshot, TopicKind, TopicSnapshot,
};

/// The most topics, and the most groups, that get series. Those with the most unprocessed messages are kept.
const MAX_TOPICS: usize = 2_000;
const MAX_GROUPS: usize = 5_000;
/// Longer names get no series. Only other programs can create them.
const MAX_NAME_BYTES: usize = 256;

const STATES: [BrokerState; 5] =
    [BrokerState::Ready, BrokerState::Draining, BrokerState::Full, BrokerState::Unavailable, BrokerState::Vanished];

/// A gauge's name and help, and its value for one item. `None` omits the sample.
type Gauge<T> = (&'static str, &'static str, fn(&T) -> Option<f64>);

const BROKER_GAUGES: &[Gauge<BrokerSnapshot>] = &[
    ("flota_broker_memory_used_bytes", "Memory that counts towards maxmemory.", |it| it.used_memory.and_then(count)),
    ("flota_broker_memory_limit_bytes", "The broker's maxmemory.", |it| it.max_memory.and_then(count)),
    ("flota_broker_latency_seconds", "The shortest of three round trips.", |it| Some(it.latency?.as_secs_f64())),
    ("flota_broker_clock_offset_seconds", "The broker's clock minus the dashboard's clock.", |it| {
        Some(it.clock_offset_ms? as f64 / 1e3)
    }),
    ("flota_broker_length", "Stored messages, processed or not.", |it| count(it.counts.length)),
    ("flota_broker_unprocessed", "Messages that would be lost with the broker.", |it| count(it.counts.unprocessed)),
    ("flota_broker_send_rate", "Messages stored per second.", |it| it.send_rate),
];

const TOPIC_GAUGES: &[Gauge<TopicSnapshot>] = &[
    ("flota_topic_length", "Stored messages, processed or not.", |it| count(it.counts.length)),
    (
        "flota_topic_unprocessed",
        "Messages that some group has not settled, scheduled messages and dead letters.",
        |it| count(it.counts.unprocessed),
    ),
    ("flota_topic_scheduled", "Scheduled messages, including overdue ones.", |it| count(it.counts.scheduled)),
    ("flota_topic_overdue", "Scheduled messages that are due and wait for a consumer.", |it| count(it.counts.overdue)),
    ("flota_topic_dead_letters", "Stored dead letters.", |it| count(it.counts.dead)),
    ("flota_topic_stranded", "Unprocessed messages last seen on unavailable or vanished brokers.", |it| {
        count(it.stranded)
    }),
    ("flota_topic_send_rate", "Messages stored per second.", |it| it.send_rate),
];

const GROUP_GAUGES: &[Gauge<GroupSnapshot>] = &[
    ("flota_group_lag", "Messages not yet delivered to the group.", |it| count(it.lag)),
    ("flota_group_lag_is_lower_bound", "1 if counting was capped or a broker was not read.", |it| {
        flag(it.lag_is_lower_bound)
    }),
    ("flota_group_pending", "Messages delivered but not yet settled.", |it| count(it.pending)),
    ("flota_group_retrying", "Retries that wait for their delay.", |it| count(it.retrying)),
    ("flota_group_backlog", "Lag, pending messages, due retries and overdue scheduled messages.", |it| {
        count(it.backlog)
    }),
    ("flota_group_throttled", "The part of the lag that waits for a limit.", |it| count(it.throttled)),
    ("flota_group_oldest_age_seconds", "Age of the oldest pending or undelivered message; 0 if there is none.", |it| {
        has_details(it).then(|| it.oldest_ms.unwrap_or(0) as f64 / 1e3)
    }),
    ("flota_group_consumers", "Consumers that are connected or were just active.", |it| {
        has_details(it).then(|| it.consumers.iter().filter(|consumer| consumer.is_active()).count() as f64)
    }),
    ("flota_group_paused", "1 if the group is paused.", |it| flag(it.state == GroupState::Paused)),
    ("flota_group_consume_rate", "Messages settled per second.", |it| it.consume_rate),
];

pub(super) fn render(snapshot: &Snapshot, findings: &[Finding]) -> String {
    let mut page = Page::default();
    page.single("flota_snapshot_timestamp_seconds", "When the brokers were read.", snapshot.taken_ms as f64 / 1e3);
    page.single("flota_snapshot_duration_seconds", "How long reading the brokers took.", snapshot.took.as_secs_f64());
    page.single("flota_snapshot_partial", "1 if the totals omit a broker.", u8::from(snapshot.is_partial()));
    page.brokers(&snapshot.brokers);
    page.topics(&snapshot.topics);
    page.findings(findings);
    page.0
}

#[derive(Default)]
struct Page(String);

impl Page {
    fn brokers(&mut self, brokers: &[BrokerSnapshot]) {
        let in_state = |state: BrokerState| brokers.iter().filter(move |broker| broker.state == state);
        let counts = STATES.map(|state| (label("state", state.as_str()), in_state(state).count()));
        self.family("flota_fleet_brokers", "Brokers by state.", counts);

        // A server that returned without its data shares its address with the vanished store.
        let mut by_address: BTreeMap<String, Vec<&BrokerSnapshot>> = BTreeMap::new();
        for broker in brokers {
            by_address.entry(label("broker", &broker.address.to_string())).or_default().push(broker);
        }
        let states = by_address.iter().flat_map(|(address, all)| {
            let is_in = |state| u8::from(all.iter().any(|broker| broker.state == state));
            STATES.map(|state| (format!("{address},{}", label("state", state.as_str())), is_in(state)))
        });
        self.family("flota_broker_state", "1 for the state that the broker is in.", states);
        let stranded = by_address.iter().map(|(address, all)| {
            let unread = all.iter().filter(|broker| !broker.state.was_read());
            (address, unread.map(|broker| broker.counts.unprocessed).fold(0, u64::saturating_add))
        });
        self.family(
            "flota_broker_stranded",
            "Unprocessed messages last seen on a broker that cannot be read.",
            stranded,
        );
        let read = by_address
            .iter()
            .filter_map(|(address, all)| Some((address.clone(), *all.iter().find(|broker| broker.state.was_read())?)));
        self.gauges(BROKER_GAUGES, &read.collect::<Vec<_>>());
    }

    fn topics(&mut self, all: &[TopicSnapshot]) {
        let named = all.iter().filter(|topic| topic.name.len() <= MAX_NAME_BYTES);
        let mut topics: Vec<_> = named.map(|topic| (topic_label(topic), topic)).collect();
        keep_largest(&mut topics, MAX_TOPICS, |topic| topic.counts.unprocessed.saturating_add(topic.stranded));
        let mut groups = Vec::new();
        for (labels, topic) in &topics {
            let named = topic.groups.iter().filter(|group| group.name.len() <= MAX_NAME_BYTES);
            groups.extend(named.map(|group| (format!("{labels},{}", label("group", &group.name)), group)));
        }
        keep_largest(&mut groups, MAX_GROUPS, |group| group.backlog);
        let all_groups: usize = all.iter().map(|topic| topic.groups.len()).sum();
        let omitted = [("topic", all.len() - topics.len()), ("group", all_groups - groups.len())];
        let omitted = omitted.map(|(kind, count)| (label("kind", kind), count));
        self.family("flota_snapshot_omitted", "Topics and groups that have no series because of the limits.", omitted);
        self.gauges(TOPIC_GAUGES, &topics);
        self.gauges(GROUP_GAUGES, &groups);
    }

    /// The doctor limits the number of findings per code, which bounds these series.
    fn findings(&mut self, findings: &[Finding]) {
        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        for finding in findings {
            let (level, broker) = (finding.level().to_string(), finding.broker().map(ToString::to_string));
            let labels = [
                ("code", Some(finding.code())),
                ("level", Some(level.as_str())),
                ("broker", broker.as_deref()),
                ("topic", finding.topic()),
                ("group", finding.group()),
            ];
            let labels = labels.into_iter().filter_map(|(name, value)| Some((name, value?)));
            let labels = labels.filter(|(_, value)| value.len() <= MAX_NAME_BYTES);
            *counts.entry(labels.map(|(name, value)| label(name, value)).collect::<Vec<_>>().join(",")).or_default() +=
                1;
        }
        self.family("flota_doctor_findings", "Current findings of `flota doctor`.", counts);
    }

    fn gauges<T>(&mut self, gauges: &[Gauge<T>], items: &[(String, &T)]) {
        for (name, help, value) in gauges {
            self.family(name, help, items.iter().filter_map(|(labels, item)| Some((labels, value(item)?))));
        }
    }

    fn single(&mut self, name: &str, help: &str, value: impl Display) {
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}");
    }

    fn family(&mut self, name: &str, help: &str, samples: impl IntoIterator<Item = (impl Display, impl Display)>) {
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} gauge");
        for (labels, value) in samples {
            let _ = writeln!(self.0, "{name}{{{labels}}} {value}");
        }
    }
}

/// Keeps the `limit` largest items. Equal items keep their order, so idle topics do not take turns.
fn keep_largest<T>(items: &mut Vec<(String, &T)>, limit: usize, size: impl Fn(&T) -> u64) {
    if items.len() > limit {
        items.sort_by_key(|(_, item)| Reverse(size(item)));
        items.truncate(limit);
    }
}

/// Channels and list queues get the prefixes of the library's metrics, so that the two can be joined.
fn topic_label(topic: &TopicSnapshot) -> String {
    let prefix = match topic.kind {
        TopicKind::Channel => "channel:",
        TopicKind::Queue => "list:",
        _ => "",
    };
    label("topic", &format!("{prefix}{}", topic.name))
}

/// Whether consumers and ages are known. They are not for the unnamed group of a list queue.
fn has_details(group: &GroupSnapshot) -> bool {
    !group.name.is_empty()
}

fn label(name: &str, value: &str) -> String {
    format!("{name}=\"{}\"", flota_core::text::label_value(value).replace('\\', "\\\\").replace('"', "\\\""))
}

fn count(value: u64) -> Option<f64> {
    Some(value as f64)
}

fn flag(value: bool) -> Option<f64> {
    Some(u8::from(value).into())
}
