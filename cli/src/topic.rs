//! `flota topic`: changes of a topic.

use std::collections::BTreeMap;

use flota_core::driver::Error;
use serde::Serialize;

use crate::args::{DeleteArgs, GrowArgs, RetainArgs, TopicArgs, TopicCommand};
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::groups::refused;
use crate::output::{self, count, total};
use crate::partial::{Marked, at_least};

pub(crate) async fn run(args: &TopicArgs) -> Outcome {
    match &args.command {
        TopicCommand::Grow(args) => grow(args).await,
        TopicCommand::Delete(args) => delete(args).await,
        TopicCommand::Retain(args) => retain(args).await,
    }
}

#[derive(Serialize)]
struct Grown<'a> {
    topic: &'a str,
    from: u32,
    to: u32,
    brokers: Vec<Broker>,
}

#[derive(Serialize)]
struct Broker {
    address: String,
    partitions: u32,
}

async fn grow(args: &GrowArgs) -> Outcome {
    interruptible(async {
        let fleet = Fleet::connect(&args.fleet).await?;
        fleet.settled().await?;
        let mut marked = Marked::new(&fleet);
        let (admin, topic) = (&marked.admin, &args.topic);
        let grown = async {
            let known = !admin.topics(Some(topic)).await?.is_empty();
            let mut grown = admin.grow(topic, args.partitions).await?;
            // One that nobody has given a number has one partition.
            grown.from = grown.from.max(u32::from(known));
            Ok(grown)
        };
        let grown = grown.await;
        fleet.client.close(CLOSE).await?;
        let fail = |why: Error| Failure::new("topic_grow", format!("cannot let {topic} grow: {why}"));
        let grown = grown.map_err(fail)?;
        let partitions = |number: u32| count(number.into(), "partition");
        if args.json {
            let brokers = grown.brokers.iter();
            let brokers = brokers.map(|(at, partitions)| Broker { address: at.to_string(), partitions: *partitions });
            marked.json(&Grown { topic, from: grown.from, to: args.partitions, brokers: brokers.collect() })?;
        } else if grown.from == args.partitions {
            output::line(&format!("{topic} has {} already", partitions(grown.from)))?;
        } else if grown.from == 0 {
            let has = partitions(args.partitions);
            output::line(&format!("no broker that is ready knew {topic}: it is new, and has {has}"))?;
        } else {
            let (from, to) = (grown.from, args.partitions);
            let brokers = count(grown.brokers.len().try_into().unwrap_or(u64::MAX), "broker");
            output::line(&format!("{topic} has grown from {from} to {to} partitions on {brokers}"))?;
        }
        marked.end_propagated(args.json)?;
        Ok(End::Done)
    })
    .await
}

async fn delete(args: &DeleteArgs) -> Outcome {
    interruptible(async {
        let fleet = Fleet::connect(&args.fleet).await?;
        fleet.settled().await?;
        let mut marked = Marked::new(&fleet);
        warn_if_channel(&fleet, &args.topic).await;
        let done = if args.yes {
            remove(&mut marked, args).await.and_then(|()| marked.require_all())
        } else {
            Err(would_delete(&mut marked, &args.topic).await?)
        };
        fleet.client.close(CLOSE).await?;
        done.map(|()| End::Done)
    })
    .await
}

/// `flota topics` lists channels too, so an operator may expect `topic delete` to free their memory.
async fn warn_if_channel(fleet: &Fleet, name: &str) {
    // Only a hint: a user without access to channels can still delete a topic.
    if fleet.client.admin().allow_partial().channels(Some(name)).await.is_ok_and(|channels| !channels.is_empty()) {
        let stream = flota_core::key::broadcast(name);
        tracing::warn!("this command does not delete the channel {name}; run `DEL {}` on each broker", stream.as_str());
    }
}

async fn remove(marked: &mut Marked, args: &DeleteArgs) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Deleted<'a> {
        topic: &'a str,
        brokers: Vec<Keys>,
    }
    #[derive(Serialize)]
    struct Keys {
        address: String,
        keys: u64,
    }
    let topic = &args.topic;
    let deleted = marked.admin.delete_topic(topic, args.force).await;
    let deleted = deleted.map_err(|why| refused(&format!("delete {topic}"), &why))?;
    if args.json {
        let brokers = deleted.iter().map(|(address, keys)| Keys { address: address.to_string(), keys: *keys });
        return marked.json(&Deleted { topic, brokers: brokers.collect() });
    }
    let had = deleted.iter().filter(|(_, keys)| *keys > 0).count();
    match had {
        0 => output::line(&format!("no broker had anything of {topic}")),
        1 => output::line(&format!("{topic} is deleted on the one broker that had it")),
        _ => output::line(&format!("{topic} is deleted on {had} brokers")),
    }
}

/// What would go: wrong usage, until it is said that it shall.
async fn would_delete(marked: &mut Marked, topic: &str) -> Result<Failure, Failure> {
    let reports = marked.admin.topics(Some(topic)).await;
    let reports = reports.map_err(|why| refused(&format!("look at {topic}"), &why))?;
    let Some(report) = reports.first() else {
        return Ok(Failure::usage(format!("no broker that is ready has messages of {topic}"))
            .hint("with --yes whatever else is left of it is deleted"));
    };
    let coverage = marked.update();
    let mut unfinished: BTreeMap<&str, u64> = BTreeMap::new();
    let partitions = report.brokers.iter().flat_map(|broker| &broker.partitions);
    for group in partitions.flat_map(|partition| &partition.groups) {
        let left = unfinished.entry(&group.group).or_default();
        *left = total([*left, group.pending, group.lag, group.retrying]);
    }
    let brokers = u64::try_from(report.brokers.len()).unwrap_or(u64::MAX);
    let parts = [(report.length, "message"), (report.scheduled, "scheduled message"), (report.dead, "dead letter")];
    let failure = Failure::usage(format!("this would delete {topic} on {}", count(brokers, "broker")))
        .detail(parts.map(|(number, what)| count(number, what)).join(", "));
    let groups = unfinished.iter().map(|(group, left)| match left {
        0 => format!("group {group}, which has finished all of them"),
        left => format!(
            "group {group}, which has {} yet to finish",
            at_least(*left, coverage.lag_is_lower_bound(topic, Some(group)))
        ),
    });
    Ok(groups.fold(failure, Failure::detail).hint("add --yes to delete all of it for good"))
}

#[derive(Serialize)]
struct Retained<'a> {
    topic: &'a str,
    retention: String,
    brokers: Vec<String>,
    removed: u64,
    dropped: u64,
}

#[derive(Serialize)]
struct Rule<'a> {
    topic: &'a str,
    address: String,
    retention: String,
    stated: bool,
}

async fn retain(args: &RetainArgs) -> Outcome {
    interruptible(async {
        let fleet = Fleet::connect(&args.fleet).await?;
        fleet.settled().await?;
        let mut marked = Marked::new(&fleet);
        let (admin, topic) = (&marked.admin, &args.topic);
        let fail = |why| Failure::new("topic_retain", format!("cannot see to the retention of {topic}: {why}"));
        let Some(retention) = args.retention() else {
            let rules = admin.retention(topic).await;
            fleet.client.close(CLOSE).await?;
            for (address, rule) in rules.map_err(fail)? {
                let (address, stated) = (address.to_string(), rule.is_some());
                let retention = rule.unwrap_or_default().to_string();
                if args.json {
                    marked.json(&Rule { topic, address, retention, stated })?;
                } else {
                    let whose = if stated { "" } else { " (nobody has said anything)" };
                    output::line(&format!("{address}: {retention}{whose}"))?;
                }
            }
            marked.end_read(args.json)?;
            return Ok(End::Done);
        };
        let retained = admin.retain(topic, retention).await;
        fleet.client.close(CLOSE).await?;
        let retained = retained.map_err(fail)?;
        let (removed, dropped) = (retained.removed, retained.dropped);
        if args.json {
            let brokers = retained.brokers.iter().map(ToString::to_string).collect();
            marked.json(&Retained { topic, retention: retention.to_string(), brokers, removed, dropped })?;
        } else {
            let brokers = retained.brokers.len();
            output::line(&format!("{topic} keeps its messages {retention}; {brokers} brokers were told"))?;
            output::line(&format!(
                "{removed} messages were removed, {dropped} of them before their groups had handled them"
            ))?;
        }
        marked.end_propagated(args.json)?;
        Ok(End::Done)
    })
    .await
}
