//! The subscriptions of `flota consume`: one for its topic, and one for each `--also`.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use flota_core::driver::TaskOptions;
use flota_core::key::adopted_stream;
use flota_core::op::{Order, Retry, Start};
use flota_tokio::{Group, InvalidSetting, Job, Pool, Subscription, Topic};
use futures_util::Stream;
use futures_util::future::{join_all, select_all};

use crate::args::{ConsumeArgs, From, OrderBy, Per};
use crate::error::Failure;
use crate::fleet::Fleet;
use crate::print_loop::{PREFETCH, max_within};
use crate::unknown::{warn_of_new_name, warn_of_topic};

const CLAIM_PERIOD: Duration = Duration::from_secs(5);

/// At least one subscription. Several share a pool, which decides whose job comes next.
pub(super) struct Topics(Vec<Subscription>);

impl Topics {
    /// Joins the group, and warns if that creates a topic or a group whose name looks misspelt.
    pub(super) async fn subscribe(fleet: &Fleet, args: &ConsumeArgs) -> Result<Self, Failure> {
        let groups = groups(fleet, args).await?;
        fleet.wait_for_first().await?;
        join_all(groups.iter().map(|(topic, _)| warn_of_new_name(fleet, topic, Some(&args.group)))).await;
        Self::join(groups, args).await
    }

    /// Joins the group again after [`close`](Self::close).
    pub(super) async fn resubscribe(fleet: &Fleet, args: &ConsumeArgs) -> Result<Self, Failure> {
        Self::join(groups(fleet, args).await?, args).await
    }

    async fn join(groups: Vec<(&str, Group)>, args: &ConsumeArgs) -> Result<Self, Failure> {
        let mut subscriptions = Vec::new();
        for (topic, group) in groups {
            subscriptions.push(group.subscribe().await.map_err(|why| {
                Failure::new("subscribe", format!("cannot consume topic {topic} as group {}: {why}", args.group))
            })?);
        }
        Ok(Self(subscriptions))
    }

    /// Waits until one of the subscriptions may take a job.
    pub(super) async fn ready(&mut self) {
        match &mut self.0[..] {
            [only] => only.ready().await,
            all => drop(select_all(all.iter_mut().map(|jobs| Box::pin(jobs.ready()))).await),
        }
    }

    /// `None` when the client is closed.
    pub(super) async fn next(&mut self) -> Option<Job> {
        poll_fn(|cx| {
            self.0.iter_mut().map(|jobs| Pin::new(jobs).poll_next(cx)).find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.0.iter().any(Subscription::has_waiting)
    }

    pub(super) async fn close(self, grace: Duration) {
        // An error means that the client has stopped, which releases all messages.
        join_all(self.0.into_iter().map(|jobs| jobs.close(grace))).await;
    }
}

/// Each topic with its group.
async fn groups<'a>(fleet: &Fleet, args: &'a ConsumeArgs) -> Result<Vec<(&'a str, Group)>, Failure> {
    let priorities = &args.priorities;
    let pool =
        if priorities.strict_priority { Pool::strict(args.concurrency) } else { Pool::weighted(args.concurrency) };
    let invalid = |why: InvalidSetting| Failure::usage(why.to_string());
    let also = priorities.also.iter().map(|(topic, weight)| (topic.as_str(), *weight));
    let topics: Vec<_> = [(args.source.topic(), priorities.weight)].into_iter().chain(also).collect();
    let mut groups = Vec::new();
    for (at, (topic, weight)) in topics.iter().enumerate() {
        if topics[..at].iter().any(|(earlier, _)| earlier == topic) {
            return Err(Failure::usage(format!("topic {topic} is named twice; give each topic one weight")));
        }
        let group = group(open(fleet, topic, args).await?.group(&args.group), args)?;
        let group = args.limit.limits.iter().cloned().try_fold(group, Group::limit).map_err(invalid)?;
        groups.push((*topic, if topics.len() > 1 { group.pool(&pool, *weight).map_err(invalid)? } else { group }));
    }
    Ok(groups)
}

async fn open(fleet: &Fleet, topic: &str, args: &ConsumeArgs) -> Result<Topic, Failure> {
    let Some(key) = adopted_stream(topic) else { return Ok(fleet.client.topic(topic)) };
    if args.dedupe.is_some() {
        return Err(Failure::usage("--dedupe needs Flota's message ids, which the entries of --stream do not have"));
    }
    if args.track.is_some() {
        tracing::warn!("--track records only the entries of {key:?} that have a UUID in the field id");
    }
    // Subscribing creates the stream, which would hide a typing error. The consumer itself reports missing brokers.
    if fleet.wait_for_announced().await.is_ok() {
        warn_of_topic(fleet, topic).await;
    }
    let stream = fleet.client.stream(&key);
    Ok(match args.body_field.as_ref().filter(|_| topic == args.source.topic()) {
        Some(name) => super::body_field::check(&fleet.client, topic, name).await.map(|()| stream.body_field(name))?,
        None => stream,
    })
}

fn group(group: Group, args: &ConsumeArgs) -> Result<Group, Failure> {
    let start = match args.from {
        From::Start => Start::Oldest,
        From::Now => Start::Now,
    };
    let (retry_base, retry_cap) = (args.retry_delay, args.retry_max_delay);
    if retry_base.zip(retry_cap).is_some_and(|(base, cap)| cap < base) {
        return Err(Failure::usage("--retry-max-delay must not be shorter than --retry-delay"));
    }
    let group = group
        .task_defaults(TaskOptions { retry_base, retry_cap, ..TaskOptions::default() })
        .start(start)
        .concurrency(args.concurrency)
        .max_deliveries(args.max_deliveries)
        .on_retry(if args.block_retries { Retry::Block } else { Retry::Requeue });
    let group = match args.claim_after {
        // Scan at least once per `--claim-after`, or a short value would have no effect.
        Some(silence) => group.claim_after(silence).claim_period(silence.min(CLAIM_PERIOD)),
        None => group,
    };
    let group = in_flight(args).map_or(group.clone(), |limit| group.in_flight(limit));
    let group = if args.partitioned { group.partitioned() } else { group };
    let group = match args.order {
        Some(OrderBy::Key) => group.order(Order::Key),
        Some(OrderBy::Partition) => group.order(Order::Partition),
        None => group,
    };
    let group = match &args.limit.fair {
        Some(_) if matches!(args.order, Some(OrderBy::Partition)) => {
            return Err(Failure::usage("--fair cannot change the order of --order partition; use --order key"));
        }
        Some(Per::Key) => group.fair_by_key(),
        Some(Per::Header(name)) => group.fair_by_header(name).map_err(|why| Failure::usage(why.to_string()))?,
        None => group,
    };
    let group = args.dedupe.map_or(group.clone(), |window| group.dedupe(window));
    let group = args.track.map_or(group.clone(), |keep| group.track(keep));
    match args.rate {
        Some(rate) => group.rate(rate).map_err(|why| Failure::usage(why.to_string())),
        None => Ok(group),
    }
}

/// The fixed limit on messages in flight. Without one, prefetch adapts to the concurrency and speed of the consumer.
fn in_flight(args: &ConsumeArgs) -> Option<u32> {
    match args.in_flight {
        Some(limit) => Some(max_within(args.max, limit).unwrap_or(limit)),
        None => max_within(args.max, if args.has_handler() { args.concurrency } else { PREFETCH }),
    }
}
