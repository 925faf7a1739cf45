//! `flota topics`: shows the length and lag of topics, channels and list queues.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::time::Duration;

use flota_core::driver::{Admin, Coverage, Error, GroupReport, PartitionReport, TopicOnBroker, TopicReport};
use flota_core::op::OpError;
use serde::Serialize;

use crate::args::TopicsArgs;
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::output::{self, Cell, Style, Table, ago, total};
use crate::partial::{PartialAdmin, lag_cell};

pub(crate) async fn run(args: &TopicsArgs) -> Outcome {
    interruptible(async {
        let fleet = Fleet::connect(&args.fleet).await?;
        fleet.wait_for_all().await?;
        let mut marked = PartialAdmin::new(&fleet);
        let found = read_all(&marked.admin, args).await;
        let coverage = marked.update();
        let found = found.map_err(|why| Failure::new("topics", format!("cannot list topics: {why}")))?;
        fleet.client.close(CLOSE).await?;
        if found.iter().any(|found| found.pending_is_estimate(&coverage)) && !args.json {
            tracing::warn!(
                "the pending count is an estimate from consumer heartbeats, because a broker has more than 20,000 keys; \
                 `flota topics` without a name scans all keys and counts exactly"
            );
        }
        if args.json {
            found.iter().try_for_each(|found| marked.json(&Topic::of(found, &coverage)))?;
        } else {
            output::styled(&human(args, &found, &coverage))?;
        }
        marked.end_read(args.json)?;
        Ok(End::Done)
    })
    .await
}

/// The kind of a message destination.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Topic,
    Channel,
    Queue,
}

struct Found {
    kind: Kind,
    report: TopicReport,
}

impl Found {
    fn pending_is_estimate(&self, coverage: &Coverage) -> bool {
        self.kind == Kind::Queue && coverage.pending_is_estimate(&self.report.topic)
    }

    fn lag_is_lower_bound(&self, coverage: &Coverage) -> bool {
        coverage.is_partial() || (self.kind == Kind::Topic && coverage.lag_is_lower_bound(&self.report.topic, None))
    }
}

/// Reads topics, then channels, then list queues. If a name is given and a topic has it, only that topic is returned.
async fn read_all(admin: &Admin, args: &TopicsArgs) -> Result<Vec<Found>, Error> {
    let name = args.topic.as_deref();
    let tagged = |kind, reports: Vec<TopicReport>| reports.into_iter().map(move |report| Found { kind, report });
    let mut found: Vec<Found> = match admin.topics(name).await {
        // A name with colons is invalid for a topic, but may belong to a list queue.
        Err(Error::Name(_)) => Vec::new(),
        topics => tagged(Kind::Topic, topics?).collect(),
    };
    if name.is_some() && !found.is_empty() {
        return Ok(found);
    }
    for (kind, others) in
        [(Kind::Channel, admin.channels(name).await), (Kind::Queue, admin.queues(&args.prefix, name).await)]
    {
        match others {
            Ok(others) => found.extend(tagged(kind, others)),
            Err(Error::Name(_) | Error::ListName(_)) if name.is_some() => {}
            // An ACL user with access to topics only still gets those.
            Err(why @ Error::Op(OpError::Refused(_))) => tracing::warn!("omitting channels or list queues: {why}"),
            Err(why) => return Err(why),
        }
    }
    Ok(found)
}

#[derive(Serialize)]
struct Topic<'a> {
    topic: &'a str,
    kind: Kind,
    length: u64,
    pending: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pending_is_estimate: bool,
    lag: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lag_is_lower_bound: bool,
    dead: u64,
    scheduled: u64,
    brokers: Vec<Broker<'a>>,
}

#[derive(Serialize)]
struct Broker<'a> {
    address: String,
    length: u64,
    pending: u64,
    lag: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lag_is_lower_bound: bool,
    dead: u64,
    scheduled: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    draining: bool,
    partitions: Vec<Partition<'a>>,
}

#[derive(Serialize)]
struct Partition<'a> {
    partition: u32,
    length: u64,
    groups: Vec<Group<'a>>,
}

#[derive(Serialize)]
struct Group<'a> {
    group: &'a str,
    pending: u64,
    lag: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lag_is_lower_bound: bool,
    retrying: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<&'a str>,
    oldest_ms: Option<u64>,
}

impl<'a> Topic<'a> {
    fn of(found: &'a Found, coverage: &Coverage) -> Self {
        let (Found { kind, report }, lag_is_lower_bound) = (found, found.lag_is_lower_bound(coverage));
        let &TopicReport { length, pending, lag, dead, scheduled, .. } = report;
        let brokers = report.brokers.iter().map(|broker| Broker::of(&report.topic, broker, coverage)).collect();
        Self {
            topic: &report.topic,
            kind: *kind,
            length,
            pending,
            pending_is_estimate: found.pending_is_estimate(coverage),
            lag,
            lag_is_lower_bound,
            dead,
            scheduled,
            brokers,
        }
    }
}

impl<'a> Broker<'a> {
    fn of(topic: &str, report: &'a TopicOnBroker, coverage: &Coverage) -> Self {
        let is_capped = |group: &str, partition| coverage.lag_is_capped(topic, group, &report.address, partition);
        let partitions: Vec<_> =
            report.partitions.iter().map(|partition| Partition::of(partition, is_capped)).collect();
        let groups = || partitions.iter().flat_map(|partition| &partition.groups);
        Self {
            address: report.address.to_string(),
            length: total(report.partitions.iter().map(|partition| partition.length)),
            pending: total(groups().map(|group| group.pending)),
            lag: total(groups().map(|group| group.lag)),
            lag_is_lower_bound: groups().any(|group| group.lag_is_lower_bound),
            dead: report.dead,
            scheduled: report.scheduled,
            draining: report.draining,
            partitions,
        }
    }
}

impl<'a> Partition<'a> {
    fn of(report: &'a PartitionReport, is_capped: impl Fn(&str, u32) -> bool) -> Self {
        let groups =
            report.groups.iter().map(|group| Group::of(group, is_capped(&group.group, report.partition))).collect();
        Self { partition: report.partition, length: report.length, groups }
    }
}

impl<'a> Group<'a> {
    fn of(report: &'a GroupReport, lag_is_lower_bound: bool) -> Self {
        let &GroupReport { pending, lag, retrying, oldest_ms, .. } = report;
        Self {
            group: &report.group,
            pending,
            lag,
            lag_is_lower_bound,
            retrying,
            owner: report.owner.as_deref(),
            oldest_ms,
        }
    }
}

fn human(args: &TopicsArgs, found: &[Found], coverage: &Coverage) -> String {
    let style = Style::for_stream(io::stdout().is_terminal());
    match (&args.topic, found) {
        (Some(topic), []) => format!("no topic, channel or list queue is named {topic}\n"),
        (None, []) => "no topics, channels or list queues found\n".to_string(),
        (Some(_), _) => {
            let tables = [totals(found, coverage), by_broker(found, coverage), parts(found, coverage)];
            tables.map(|table| table.render(style)).join("\n")
        }
        (None, _) => totals(found, coverage).render(style),
    }
}

fn totals(found: &[Found], coverage: &Coverage) -> Table {
    let mut table =
        Table::new(&["TOPIC", "KIND", "BROKERS", "GROUPS", "LENGTH", "PENDING", "LAG", "OLDEST", "SCHEDULED", "DEAD"]);
    for one @ Found { kind, report: topic } in found {
        let kind = match kind {
            Kind::Topic => "topic",
            Kind::Channel => "channel",
            Kind::Queue => "queue",
        };
        let partitions = || topic.brokers.iter().flat_map(|broker| &broker.partitions);
        let groups = || partitions().flat_map(|partition| &partition.groups);
        let names: BTreeSet<&str> = groups().map(|group| group.group.as_str()).collect();
        table.row(vec![
            Cell::text(&topic.topic),
            Cell::text(kind),
            Cell::number(topic.brokers.len()),
            Cell::number(names.len()),
            Cell::number(topic.length),
            Cell::number(topic.pending),
            lag_cell(topic.lag, one.lag_is_lower_bound(coverage)),
            age(groups().filter_map(|group| group.oldest_ms).max()),
            Cell::number(topic.scheduled),
            Cell::number(topic.dead),
        ]);
    }
    table
}

fn by_broker(found: &[Found], coverage: &Coverage) -> Table {
    let mut table = Table::new(&["BROKER", "LENGTH", "PENDING", "LAG", "OLDEST", "SCHEDULED", "DEAD"]);
    for report in found.iter().flat_map(|found| Topic::of(found, coverage).brokers) {
        let oldest =
            report.partitions.iter().flat_map(|partition| &partition.groups).filter_map(|group| group.oldest_ms);
        let Broker { length, pending, lag, dead, scheduled, .. } = report;
        let counts = [Cell::number(length), Cell::number(pending), lag_cell(lag, report.lag_is_lower_bound)];
        let rest = [age(oldest.max()), Cell::number(scheduled), Cell::number(dead)];
        table.row([Cell::text(&report.address)].into_iter().chain(counts).chain(rest).collect());
    }
    table
}

fn parts(found: &[Found], coverage: &Coverage) -> Table {
    let mut table =
        Table::new(&["BROKER", "PARTITION", "LENGTH", "GROUP", "PENDING", "LAG", "RETRYING", "OLDEST", "OWNER"]);
    for broker in found.iter().flat_map(|found| Topic::of(found, coverage).brokers) {
        let address = format!("{}{}", broker.address, if broker.draining { " (draining)" } else { "" });
        for partition in &broker.partitions {
            let here = || [Cell::text(&address), Cell::number(partition.partition), Cell::number(partition.length)];
            if partition.groups.is_empty() {
                let none = ["-"; 6].map(Cell::text);
                table.row(here().into_iter().chain(none).collect());
            }
            for group in &partition.groups {
                let counts = [
                    Cell::number(group.pending),
                    lag_cell(group.lag, group.lag_is_lower_bound),
                    Cell::number(group.retrying),
                ];
                let owner = Cell::text(group.owner.unwrap_or("-"));
                let rest = counts.into_iter().chain([age(group.oldest_ms), owner]);
                let name = if group.group.is_empty() { "-" } else { group.group };
                table.row(here().into_iter().chain([Cell::text(name)]).chain(rest).collect());
            }
        }
    }
    table
}

fn age(ms: Option<u64>) -> Cell {
    Cell::number(ms.map_or("-".to_string(), |ms| ago(Duration::from_millis(ms))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_broker_counts_is_added_up_without_an_overflow() {
        let most = u64::MAX / 2;
        let group = GroupReport {
            group: "g".into(),
            pending: most,
            retrying: most,
            lag: most,
            owner: None,
            oldest_ms: Some(u64::MAX),
        };
        let partition = PartitionReport { partition: 0, length: most, groups: vec![group; 3] };
        let address = "10.0.0.1:6379".parse().expect("an address");
        let broker =
            TopicOnBroker { address, dead: most, scheduled: most, draining: false, partitions: vec![partition; 3] };
        let coverage = Coverage::default();
        let Broker { length, pending, lag, .. } = Broker::of("t", &broker, &coverage);
        assert_eq!([length, pending, lag], [u64::MAX; 3]);
        let found =
            [Found { kind: Kind::Topic, report: TopicReport { brokers: vec![broker], ..TopicReport::default() } }];
        for table in [totals(&found, &coverage), by_broker(&found, &coverage), parts(&found, &coverage)] {
            assert!(!table.render(Style::for_stream(false)).is_empty());
        }
    }
}
