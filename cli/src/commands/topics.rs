//! `flota topics`: shows the length and lag of topics, channels and list queues.

use std::io::{self, IsTerminal};
use std::time::Duration;

use flota_core::driver::{
    Admin, Counts, Coverage, Error, PartitionGroupSnapshot, PartitionSnapshot, ShardSnapshot, TopicKind, TopicSnapshot,
};
use flota_core::op::OpError;
use serde::Serialize;

use crate::args::TopicsArgs;
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::output::{self, Cell, Style, Table, ago};
use crate::partial::{PartialAdmin, lag_cell};
use crate::suggest;
use crate::unknown;

pub(crate) async fn run(args: &TopicsArgs) -> Outcome {
    interruptible(async {
        let fleet = Fleet::connect(&args.fleet).await?;
        fleet.wait_for_all().await?;
        let mut marked = PartialAdmin::new(&fleet);
        let found = read_all(&marked.admin, args).await;
        let coverage = marked.update();
        let found = found.map_err(|why| Failure::new("topics", format!("cannot list topics: {why}")))?;
        if let Some(name) = args.topic.as_deref().filter(|_| found.is_empty()) {
            unknown::warn_of_any_kind(&fleet, &args.prefix, name).await;
        }
        if found.is_empty() && args.topic.is_none() {
            unknown::warn_of_other_namespaces(&fleet).await;
        }
        fleet.client.close(CLOSE).await?;
        if found.iter().any(|topic| pending_is_estimate(topic, &coverage)) && !args.json {
            tracing::warn!(
                "the pending count is an estimate from consumer heartbeats, because a broker has more than 20,000 keys; \
                 {} without a name scans all keys and counts exactly",
                suggest::command("topics", &[])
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

fn pending_is_estimate(topic: &TopicSnapshot, coverage: &Coverage) -> bool {
    topic.kind == TopicKind::Queue && coverage.pending_is_estimate(&topic.name)
}

fn lag_is_lower_bound(topic: &TopicSnapshot, coverage: &Coverage) -> bool {
    coverage.is_partial() || topic.groups.iter().any(|group| group.lag_is_lower_bound)
}

/// Reads topics, then channels, then list queues. If a name is given and a topic has it, only that topic is returned.
async fn read_all(admin: &Admin, args: &TopicsArgs) -> Result<Vec<TopicSnapshot>, Error> {
    let name = args.topic.as_deref();
    let mut found = match admin.topic_snapshots(name).await {
        // A name with colons is invalid for a topic, but may belong to a list queue.
        Err(Error::Name(_)) => Vec::new(),
        topics => topics?,
    };
    found.retain(|topic| !topic.shards.is_empty());
    if name.is_some() && !found.is_empty() {
        return Ok(found);
    }
    for others in [admin.channel_snapshots(name).await, admin.queue_snapshots(&args.prefix, name).await] {
        match others {
            Ok(others) => found.extend(others),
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
    kind: &'static str,
    length: u64,
    pending: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pending_is_estimate: bool,
    lag: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lag_is_lower_bound: bool,
    dead: u64,
    scheduled: u64,
    overdue: u64,
    unprocessed: u64,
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
    overdue: u64,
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
    fn of(topic: &'a TopicSnapshot, coverage: &Coverage) -> Self {
        let Counts { length, pending, lag, dead, scheduled, overdue, unprocessed, .. } = topic.counts;
        Self {
            topic: &topic.name,
            kind: topic.kind.as_str(),
            length,
            pending,
            pending_is_estimate: pending_is_estimate(topic, coverage),
            lag,
            lag_is_lower_bound: lag_is_lower_bound(topic, coverage),
            dead,
            scheduled,
            overdue,
            unprocessed,
            brokers: topic.shards.iter().map(Broker::of).collect(),
        }
    }
}

impl<'a> Broker<'a> {
    fn of(shard: &'a ShardSnapshot) -> Self {
        let Counts { length, pending, lag, dead, scheduled, overdue, .. } = shard.counts;
        let mut groups = shard.partitions.iter().flat_map(|partition| &partition.groups);
        Self {
            address: shard.broker.to_string(),
            length,
            pending,
            lag,
            lag_is_lower_bound: groups.any(|group| group.lag_is_lower_bound),
            dead,
            scheduled,
            overdue,
            draining: shard.draining,
            partitions: shard.partitions.iter().map(Partition::of).collect(),
        }
    }
}

impl<'a> Partition<'a> {
    fn of(part: &'a PartitionSnapshot) -> Self {
        Self { partition: part.partition, length: part.length, groups: part.groups.iter().map(Group::of).collect() }
    }
}

impl<'a> Group<'a> {
    fn of(part: &'a PartitionGroupSnapshot) -> Self {
        let &PartitionGroupSnapshot { pending, lag, lag_is_lower_bound, retrying, oldest_ms, .. } = part;
        Self { group: &part.group, pending, lag, lag_is_lower_bound, retrying, owner: part.owner.as_deref(), oldest_ms }
    }
}

fn human(args: &TopicsArgs, found: &[TopicSnapshot], coverage: &Coverage) -> String {
    let style = Style::for_stream(io::stdout().is_terminal());
    match (&args.topic, found) {
        (Some(topic), []) => format!("no topic, channel or list queue is named {topic}\n"),
        (None, []) => "no topics, channels or list queues found\n".to_string(),
        (Some(_), _) => {
            let tables = [totals(found, coverage), by_broker(found), parts(found)];
            tables.map(|table| table.render(style)).join("\n")
        }
        (None, _) => totals(found, coverage).render(style),
    }
}

fn totals(found: &[TopicSnapshot], coverage: &Coverage) -> Table {
    let mut table = Table::new(&[
        "TOPIC",
        "KIND",
        "BROKERS",
        "GROUPS",
        "LENGTH",
        "PENDING",
        "LAG",
        "OLDEST",
        "SCHEDULED",
        "DEAD",
        "OVERDUE",
    ]);
    for topic in found {
        table.row(vec![
            Cell::text(&topic.name),
            Cell::text(topic.kind.as_str()),
            Cell::number(topic.shards.len()),
            Cell::number(topic.groups.len()),
            Cell::number(topic.counts.length),
            Cell::number(topic.counts.pending),
            lag_cell(topic.counts.lag, lag_is_lower_bound(topic, coverage)),
            age(topic.oldest_ms()),
            Cell::number(topic.counts.scheduled),
            Cell::number(topic.counts.dead),
            Cell::number(topic.counts.overdue),
        ]);
    }
    table
}

fn by_broker(found: &[TopicSnapshot]) -> Table {
    let mut table = Table::new(&["BROKER", "LENGTH", "PENDING", "LAG", "OLDEST", "SCHEDULED", "DEAD", "OVERDUE"]);
    for report in found.iter().flat_map(|topic| &topic.shards).map(Broker::of) {
        let oldest =
            report.partitions.iter().flat_map(|partition| &partition.groups).filter_map(|group| group.oldest_ms);
        let Broker { length, pending, lag, dead, scheduled, overdue, .. } = report;
        let counts = [Cell::number(length), Cell::number(pending), lag_cell(lag, report.lag_is_lower_bound)];
        let rest = [age(oldest.max()), Cell::number(scheduled), Cell::number(dead), Cell::number(overdue)];
        table.row([Cell::text(&report.address)].into_iter().chain(counts).chain(rest).collect());
    }
    table
}

fn parts(found: &[TopicSnapshot]) -> Table {
    let mut table =
        Table::new(&["BROKER", "PARTITION", "LENGTH", "GROUP", "PENDING", "LAG", "RETRYING", "OLDEST", "OWNER"]);
    for broker in found.iter().flat_map(|topic| &topic.shards).map(Broker::of) {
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
