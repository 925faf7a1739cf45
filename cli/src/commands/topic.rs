//! `flota topic`: grows a topic, sets its retention or deletes it.

mod delete;

use flota_core::driver::{self, Admin, Discarded, Error};
use flota_core::op::Retention;
use serde::Serialize;

use crate::args::{GrowArgs, RetainArgs, TopicArgs, TopicCommand};
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet, interruptible};
use crate::loss::{Loss, counted};
use crate::output::{self, count};
use crate::partial::PartialAdmin;
use crate::unknown::warn_of_topic;

pub(crate) async fn run(args: &TopicArgs) -> Outcome {
    match &args.command {
        TopicCommand::Grow(args) => grow(args).await,
        TopicCommand::Delete(args) => delete::run(args).await,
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
        fleet.wait_for_all().await?;
        warn_of_topic(&fleet, &args.topic).await;
        let mut marked = PartialAdmin::new(&fleet);
        let (admin, topic) = (&marked.admin, &args.topic);
        let grown = async {
            let known = !admin.topics(Some(topic)).await?.is_empty();
            let mut grown = admin.grow(topic, args.partitions).await?;
            // An existing topic without a registered partition count has one partition.
            grown.from = grown.from.max(u32::from(known));
            Ok(grown)
        };
        let grown = grown.await;
        fleet.client.close(CLOSE).await?;
        let fail = |why: Error| Failure::new("topic_grow", format!("cannot grow topic {topic}: {why}"));
        let grown = grown.map_err(fail)?;
        let partitions = |number: u32| count(number.into(), "partition");
        if args.json {
            let brokers = grown.brokers.iter();
            let brokers = brokers.map(|(at, partitions)| Broker { address: at.to_string(), partitions: *partitions });
            marked.json(&Grown { topic, from: grown.from, to: args.partitions, brokers: brokers.collect() })?;
        } else if grown.from == args.partitions {
            output::line(&format!("topic {topic} already has {}", partitions(grown.from)))?;
        } else if grown.from == 0 {
            let has = partitions(args.partitions);
            output::line(&format!("created topic {topic} with {has}; it did not exist on any available broker"))?;
        } else {
            let (from, to) = (grown.from, args.partitions);
            let brokers = count(grown.brokers.len().try_into().unwrap_or(u64::MAX), "broker");
            output::line(&format!("topic {topic} grew from {from} to {to} partitions on {brokers}"))?;
        }
        marked.end_propagated(args.json)?;
        Ok(End::Done)
    })
    .await
}

#[derive(Serialize)]
struct Retained<'a> {
    topic: &'a str,
    retention: String,
    brokers: Vec<String>,
    removed: u64,
    dropped: u64,
    #[serde(flatten)]
    loss: Loss,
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
        fleet.wait_for_all().await?;
        warn_of_topic(&fleet, &args.topic).await;
        let mut marked = PartialAdmin::new(&fleet);
        let (admin, topic) = (&marked.admin, &args.topic);
        let verb = if args.retention().is_some() { "set" } else { "read" };
        let fail = |why| Failure::new("topic_retain", format!("cannot {verb} the retention of topic {topic}: {why}"));
        let Some(retention) = args.retention() else {
            let rules = admin.retention(topic).await;
            fleet.client.close(CLOSE).await?;
            for (address, rule) in rules.map_err(fail)? {
                let (address, stated) = (address.to_string(), rule.is_some());
                let retention = rule.unwrap_or_default().to_string();
                if args.json {
                    marked.json(&Rule { topic, address, retention, stated })?;
                } else {
                    let whose = if stated { "" } else { " (default)" };
                    output::line(&format!("{address} keeps messages {retention}{whose}"))?;
                }
            }
            marked.end_read(args.json)?;
            return Ok(End::Done);
        };
        if args.dry_run {
            let discarded = admin.preview_retain(topic, retention).await;
            fleet.client.close(CLOSE).await?;
            print_preview(&mut marked, args, retention, discarded.map_err(fail)?)?;
            return Ok(End::Done);
        }
        let retained = retain_counting(admin, topic, retention).await;
        fleet.client.close(CLOSE).await?;
        let (retained, loss) = retained.map_err(fail)?;
        let (removed, dropped) = (retained.removed, retained.dropped);
        if args.json {
            let brokers = retained.brokers.iter().map(ToString::to_string).collect();
            marked.json(&Retained { topic, retention: retention.to_string(), brokers, removed, dropped, loss })?;
        } else {
            let brokers = count(retained.brokers.len() as u64, "broker");
            output::line(&format!("topic {topic} now keeps messages {retention}; updated {brokers}"))?;
            output::line(&format!("removed {}, including {}", count(removed, "message"), loss.text()))?;
        }
        marked.end_propagated(args.json)?;
        Ok(End::Done)
    })
    .await
}

/// Sets the retention and counts the unprocessed messages that it deletes. The brokers' own count, `dropped`, is approximate
/// and leaves out partitions without groups.
async fn retain_counting(admin: &Admin, topic: &str, retention: Retention) -> Result<(driver::Retained, Loss), Error> {
    let preview = async || {
        if retention.has_cap() {
            counted(admin.preview_retain(topic, retention).await)
        } else {
            Some(Discarded::default())
        }
    };
    let before = preview().await;
    let retained = admin.retain(topic, retention).await?;
    let loss = match before.zip(preview().await) {
        Some((before, after)) => {
            let unprocessed = before.unprocessed.saturating_sub(after.unprocessed).min(retained.removed);
            Loss::exactly(unprocessed, false).lower_bound_if(before.is_lower_bound)
        }
        None => Loss::unknown(),
    };
    Ok((retained, loss))
}

fn print_preview(
    marked: &mut PartialAdmin,
    args: &RetainArgs,
    retention: Retention,
    discarded: Discarded,
) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Preview<'a> {
        topic: &'a str,
        retention: String,
        removed: u64,
        #[serde(flatten)]
        loss: Loss,
    }
    let (topic, removed, loss) = (&args.topic, discarded.messages, Loss::of(Some(discarded), true));
    if args.json {
        return marked.json(&Preview { topic, retention: retention.to_string(), removed, loss });
    }
    let at_least = if discarded.is_lower_bound { "at least " } else { "" };
    output::line(&format!("dry run: topic {topic} would keep messages {retention}"))?;
    output::line(&format!("this would remove {at_least}{}, including {}", count(removed, "message"), loss.text()))?;
    marked.end_read(false)
}
