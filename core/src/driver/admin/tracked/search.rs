//! Collects the [`Evidence`] of a job from the brokers.

use alloc::vec::Vec;

use bytes::Bytes;

use super::life_cycle::{Dedupe, Evidence, Place, Unsettled};
use super::tracking::Tracking;
use super::watch::stored;
use crate::driver::admin::{Broker, Scope, parse, word};
use crate::driver::client::Error;
use crate::driver::controls::{cancelled_positions, find_cancelled};
use crate::driver::settings::tasks;
use crate::key;
use crate::name::MessageId;
use crate::reply::{Reply, View};
use crate::script::Lua;
use crate::topic::record::Record;
use crate::topic::run::{Run, is_reusable};

/// A job in one group.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) topic: &'a str,
    pub(super) group: &'a str,
    pub(super) id: MessageId,
}

/// How much a search reads. Waiting retries have no index, and most have a record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    /// Records, scheduled messages and due retries. For a name also the partitions, which can hold a later run.
    Usual,
    /// For a job without a name, the few entries of each partition that were stored at about the time in its id.
    NearSend,
    /// The partitions for any job.
    Backlog,
    /// Also the retries that are due within five minutes, which include the sends that deduplication has postponed.
    NearRetries,
    AllRetries,
    /// Every run that needs a cancel mark of its own.
    Cancellation,
}

/// Where a search continues: a step, and the position within it.
type Cursor = (u64, Bytes);

impl Scope {
    pub(super) async fn search(&mut self, job: Subject<'_>, depth: Depth) -> Result<Evidence, Error> {
        let mut evidence = Evidence { is_reusable: is_reusable(job.id), ..Evidence::default() };
        if evidence.is_reusable || matches!(depth, Depth::Backlog | Depth::AllRetries) {
            self.await_resends().await?;
        }
        // A drain can move a message between the replies of two brokers, but not twice.
        for _ in 0..2 {
            self.each(|broker| broker.search(job, depth)).await?.into_iter().for_each(|found| evidence.merge(found));
            if !evidence.is_draining {
                break;
            }
        }
        if job.group == tasks::GROUP {
            evidence.keep_success();
        }
        if evidence.has_only_endings() {
            let all = self.each(Broker::registrations).await?.into_iter().flatten();
            let kept = all.filter(|of| of.topic == job.topic && of.group == job.group).filter_map(|of| of.keep_ms);
            evidence.expire_endings(kept.max().unwrap_or(u64::MAX));
        }
        if depth != Depth::Cancellation {
            self.read_marks(job, &mut evidence).await?;
        }
        Ok(Evidence { brokers: self.brokers().len(), ..evidence })
    }

    /// Fills in [`Evidence::cancelled`].
    async fn read_marks(&mut self, job: Subject<'_>, evidence: &mut Evidence) -> Result<(), Error> {
        if evidence.has_mark {
            let runs: Vec<Run> = evidence.runs().into_iter().collect();
            let call = &find_cancelled(job.topic, job.group, runs.iter().map(|run| (job.id, *run)));
            let ask = |broker: Broker| async move {
                broker.read(call.clone(), |reply| Some(cancelled_positions(reply))).await
            };
            evidence.cancelled.extend(self.each(ask).await?.into_iter().flatten().filter_map(|at| runs.get(at)));
        }
        Ok(())
    }
}

impl Broker {
    async fn search(self, job: Subject<'_>, depth: Depth) -> Result<Evidence, Error> {
        let keys = [key::partition(job.topic, 0), key::meta(job.topic)];
        let for_names = if is_reusable(job.id) { "all" } else { "none" };
        let (horizon, backlog) = match depth {
            Depth::Usual => (word(0), for_names),
            Depth::NearSend => (word(0), "near"),
            Depth::Backlog => (word(0), "all"),
            Depth::NearRetries => (word(300_000), "all"),
            Depth::AllRetries => (word(1u64 << 52), "all"),
            Depth::Cancellation => (word("all"), for_names),
        };
        let (mut evidence, mut cursor) = (Evidence::default(), Some(Cursor::default()));
        // Each call reads up to 2,000 further entries, until the end of the backlog.
        while let Some((step, position)) = cursor {
            let args =
                [word(job.topic), word(job.group), word(job.id), horizon.clone(), word(step), position, word(backlog)];
            let found;
            (cursor, found) = self.read(Lua::FindJob.call(&keys, args), page).await?;
            evidence.records.clear();
            evidence.stored.clear();
            evidence.merge(found);
        }
        Ok(evidence)
    }
}

fn page(reply: &Reply) -> Option<(Option<Cursor>, Evidence)> {
    let parts: Vec<View<'_>> = reply.view().items()?.collect();
    let &[step, position, now, record, run, endings, has_mark, handled, is_draining, messages, tracking, read] =
        &parts[..]
    else {
        return None;
    };
    let now_ms = parse::unsigned(now)?;
    let endings: Vec<Bytes> = endings.items()?.filter_map(View::slice).collect();
    let stored_endings = endings.iter().filter_map(|ending| stored(ending, ending));
    let endings = endings.iter().filter_map(|ending| Record::parse_ending(ending, now_ms));
    let evidence = Evidence {
        now_ms,
        records: endings.chain(Record::parse(&record.slice()?, run.as_bytes()?, now_ms)).collect(),
        stored: stored_endings.chain(stored(&record.slice()?, run.as_bytes()?)).collect(),
        messages: messages.items()?.map(unsettled).collect::<Option<_>>()?,
        dedupe: match handled.as_int()? {
            0 => Dedupe::None,
            ms => u64::try_from(ms).map_or(Dedupe::Locked, |for_ms| Dedupe::Handled { for_ms }),
        },
        has_mark: has_mark.as_int()? == 1,
        is_draining: is_draining.as_int()? == 1,
        tracking: match tracking.as_str()? {
            // A consumer of an older release leaves only its records.
            _ if !record.as_bytes()?.is_empty() => Tracking::On,
            "on" => Tracking::On,
            "off" => Tracking::Off,
            _ => Tracking::Unknown,
        },
        read_ms: parse::unsigned(read)?,
        ..Evidence::default()
    };
    Some((u64::try_from(step.as_int()?).ok().zip(position.slice()), evidence))
}

fn unsettled(message: View<'_>) -> Option<Unsettled> {
    let mut parts = message.items()?;
    let place = match parts.next()?.as_str()? {
        "scheduled" => Place::Scheduled,
        "pending" => Place::Pending,
        _ => Place::Unread,
    };
    let (run, due_in_ms) = (Run::parse(parts.next()?.as_str()?)?, parse::unsigned(parts.next()?)?);
    Some(Unsettled { place, run, due_in_ms, is_replay: parts.next()?.as_int()? == 1 })
}
