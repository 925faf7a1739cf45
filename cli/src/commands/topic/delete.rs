//! `flota topic delete`: deletes a topic and counts the messages that go with it.

use std::collections::BTreeMap;

use flota_core::driver::{Coverage, Error, GroupReport, PartitionReport, TopicReport};
use flota_core::key::adopted_stream;
use serde::Serialize;

use crate::args::DeleteArgs;
use crate::commands::groups::refused;
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::loss::{Loss, check_groups, counted};
use crate::output::{self, count, total};
use crate::partial::{PartialAdmin, at_least};
use crate::unknown::warn_of_topic;

pub(super) async fn run(args: &DeleteArgs) -> Outcome {
    interruptible(async {
        let fleet = Fleet::connect(&args.fleet).await?;
        fleet.wait_for_all().await?;
        warn_of_topic(&fleet, &args.topic).await;
        let mut marked = PartialAdmin::new(&fleet);
        warn_if_channel(&fleet, &args.topic).await;
        let done = if args.dry_run {
            dry_run(&mut marked, args).await
        } else if args.yes {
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

async fn remove(marked: &mut PartialAdmin, args: &DeleteArgs) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Deleted<'a> {
        topic: &'a str,
        brokers: Vec<Keys>,
        #[serde(flatten)]
        counts: Option<Counts>,
        #[serde(flatten)]
        loss: Loss,
    }
    #[derive(Serialize)]
    struct Keys {
        address: String,
        keys: u64,
    }
    let topic = &args.topic;
    let contents = counted(Contents::read(marked, topic).await);
    let loss = contents.as_ref().map_or(Loss::unknown(), |contents| contents.loss(false));
    let deleted = marked.admin.delete_topic(topic, args.force).await;
    let deleted = deleted.map_err(|why| refused(&format!("delete topic {topic}"), &why))?;
    if args.json {
        let brokers = deleted.iter().map(|(address, keys)| Keys { address: address.to_string(), keys: *keys });
        let counts = contents.as_ref().map(Contents::counts);
        return marked.json(&Deleted { topic, brokers: brokers.collect(), counts, loss });
    }
    let had = deleted.iter().filter(|(_, keys)| *keys > 0).count();
    let dead =
        contents.map_or(String::new(), |contents| format!(" and {}", count(contents.report.dead, "dead letter")));
    let lost = format!("with {}{dead}", loss.text());
    match had {
        0 => output::line(&format!("topic {topic} did not exist on any available broker")),
        _ => output::line(&format!("deleted topic {topic} on {}, {lost}{}", count(had as u64, "broker"), kept(topic))),
    }
}

/// The end of a sentence about the deletion of an adopted stream's topic.
fn kept(topic: &str) -> String {
    adopted_stream(topic).map_or(String::new(), |key| {
        format!("; the stream {key:?} keeps its entries and groups, but drains no longer wait for it")
    })
}

async fn dry_run(marked: &mut PartialAdmin, args: &DeleteArgs) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Preview<'a> {
        topic: &'a str,
        #[serde(flatten)]
        counts: Counts,
        #[serde(flatten)]
        loss: Loss,
    }
    let topic = &args.topic;
    check_groups(marked, topic, None, args.force).await?;
    let contents = Contents::read(marked, topic).await.map_err(|why| refused(&format!("read topic {topic}"), &why))?;
    let loss = contents.loss(true);
    if args.json {
        return marked.json(&Preview { topic, counts: contents.counts(), loss });
    }
    output::line(&format!(
        "dry run: topic {topic} would be deleted on {}, with {}{}",
        contents.brokers(),
        loss.text(),
        kept(topic)
    ))?;
    contents.details().iter().try_for_each(|detail| output::line(&format!("  {}", output::one_line(detail))))?;
    marked.end_read(false)
}

/// The usage error for a missing `--yes`, with the contents of the topic.
async fn would_delete(marked: &mut PartialAdmin, topic: &str) -> Result<Failure, Failure> {
    let contents = Contents::read(marked, topic).await.map_err(|why| refused(&format!("read topic {topic}"), &why))?;
    if contents.report.brokers.is_empty() {
        return Ok(Failure::usage(format!("topic {topic} has no messages on any available broker"))
            .hint("add --yes to delete any remaining keys of the topic"));
    }
    let failure = Failure::usage(format!("this would delete topic {topic} on {}{}", contents.brokers(), kept(topic)));
    Ok(contents
        .details()
        .into_iter()
        .fold(failure, Failure::detail)
        .hint("add --yes to confirm; the deletion cannot be undone"))
}

/// The messages of a topic on the available brokers.
struct Contents {
    report: TopicReport,
    coverage: Coverage,
}

#[derive(Serialize)]
struct Counts {
    length: u64,
    scheduled: u64,
    dead: u64,
}

impl Contents {
    async fn read(marked: &mut PartialAdmin, topic: &str) -> Result<Self, Error> {
        let mut report = marked.admin.topics(Some(topic)).await?.pop().unwrap_or_default();
        if adopted_stream(topic).is_some() {
            // Only Flota's own keys are deleted.
            report.length = 0;
            for partition in report.brokers.iter_mut().flat_map(|broker| &mut broker.partitions) {
                partition.length = 0;
                partition.groups.iter_mut().for_each(|group| (group.pending, group.lag) = (0, 0));
            }
        }
        Ok(Self { report, coverage: marked.update() })
    }

    fn counts(&self) -> Counts {
        let TopicReport { length, scheduled, dead, .. } = self.report;
        Counts { length, scheduled, dead }
    }

    /// The scheduled messages, plus the largest backlog of each partition, so that several groups count a message once.
    fn loss(&self, dry_run: bool) -> Loss {
        let largest =
            |partition: &PartitionReport| partition.groups.iter().map(backlog).max().unwrap_or(partition.length);
        let unprocessed = total(self.partitions().map(largest).chain([self.report.scheduled]));
        // The count of an adopted stream omits the retries that are due.
        let topic = &self.report.topic;
        let is_lower_bound = self.coverage.lag_is_lower_bound(topic, None) || adopted_stream(topic).is_some();
        Loss::exactly(unprocessed, dry_run).lower_bound_if(is_lower_bound)
    }

    fn brokers(&self) -> String {
        count(self.report.brokers.len() as u64, "broker")
    }

    /// One line of totals, and one line for each group.
    fn details(&self) -> Vec<String> {
        let mut unfinished: BTreeMap<&str, u64> = BTreeMap::new();
        for group in self.partitions().flat_map(|partition| &partition.groups) {
            let left = unfinished.entry(&group.group).or_default();
            *left = total([*left, backlog(group)]);
        }
        let Counts { length, scheduled, dead } = self.counts();
        if adopted_stream(&self.report.topic).is_some() {
            return vec![format!("its retries and {}", count(dead, "dead letter"))];
        }
        let parts = [(length, "message"), (scheduled, "scheduled message"), (dead, "dead letter")];
        let groups = unfinished.iter().map(|(group, left)| match left {
            0 => format!("group {group}: no unprocessed messages"),
            left => format!(
                "group {group}: {} unprocessed",
                at_least(*left, self.coverage.lag_is_lower_bound(&self.report.topic, Some(group)))
            ),
        });
        [parts.map(|(number, what)| count(number, what)).join(", ")].into_iter().chain(groups).collect()
    }

    fn partitions(&self) -> impl Iterator<Item = &PartitionReport> {
        self.report.brokers.iter().flat_map(|broker| &broker.partitions)
    }
}

fn backlog(group: &GroupReport) -> u64 {
    total([group.pending, group.lag, group.retrying])
}
