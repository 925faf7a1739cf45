//! Counting the messages of list queues, and clearing a queue.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

#[cfg(feature = "lists")]
use super::Access;
use super::keys::Scan;
use super::namespaces::Namespaces;
use super::pipeline::try_all;
use super::{Broker, parse, words};
#[cfg(feature = "lists")]
use crate::driver::List;
use crate::driver::client::Error;
use crate::list::{Holds, ListSpec, PAGES_PER_TURN, PREFIX, parse_list};
use crate::op::OpError;
use crate::reply::Reply;
use crate::time::Mono;

/// Queues, or keys of one queue, that are read at a time.
const IN_FLIGHT: usize = 16;
/// How long a monitor lists a queue that has no keys.
const KEEP_EMPTY: Duration = Duration::from_secs(3_600);
/// Empty queues are not kept beyond this number of queues, because `@imqueue/rpc` creates one per client.
const MAX_KEPT: usize = 1_000;

/// The list queues that a scan found on one broker.
#[derive(Debug, Default)]
pub(super) struct QueueKeys {
    prefix: String,
    queues: BTreeMap<String, ScannedQueue>,
}

#[derive(Debug, Default)]
struct ScannedQueue {
    leases: Vec<String>,
    rejected: Vec<String>,
    /// When a scan last found a key of the queue.
    seen: Option<Mono>,
}

/// The message counts on one broker, by queue name.
pub(super) type Here = BTreeMap<String, Lies>;

/// The message counts of one queue on one broker.
#[derive(Default)]
pub(super) struct Lies {
    pub(super) length: u64,
    pub(super) in_hand: u64,
    pub(super) scheduled: u64,
    pub(super) rejected: u64,
}

#[cfg(feature = "lists")]
impl List {
    /// Returns the number of queued messages on all ready brokers. In-flight and delayed messages are not counted.
    ///
    /// # Errors
    ///
    /// If [no broker is available](crate::driver::Admin#unavailable-brokers), or a broker refuses the command.
    pub async fn length(&self) -> Result<u64, Error> {
        let list = &self.spec()?;
        let length =
            |broker: Broker| async move { broker.read(words(["LLEN", list.queue().as_str()]), parse::number).await };
        Ok(self.client.admin().scope(Access::Read).await?.each(length).await?.into_iter().fold(0, u64::saturating_add))
    }

    /// Deletes the queued and delayed messages on all ready brokers. In-flight messages are kept.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if a broker was unavailable, after clearing the others; otherwise as for
    /// [`length`](Self::length).
    pub async fn clear(&self) -> Result<(), Error> {
        let list = &self.spec()?;
        let command = ["DEL", list.queue().as_str(), list.delayed().as_str()];
        let mut scope = self.client.admin().scope(Access::Change).await?;
        scope.each(|broker| async move { broker.read(words(command), parse::any).await }).await?;
        scope.require_all()
    }
}

impl Broker {
    /// The message counts of one list queue, at a cost that does not grow with the keyspace.
    pub(super) async fn queue(&self, prefix: &str, list: &ListSpec) -> Result<Here, Error> {
        let mut counts = Lies { in_hand: self.in_flight(prefix, list).await?, ..Lies::default() };
        for key in self.existing(&[list.queue().clone(), list.rejected()], "list").await? {
            let count = if key == list.queue().as_str() { &mut counts.length } else { &mut counts.rejected };
            *count = self.read(words(["LLEN", &key]), parse::number).await?;
        }
        for key in self.existing(&[list.delayed().clone()], "zset").await? {
            counts.scheduled = self.read(words(["ZCARD", &key]), parse::number).await?;
        }
        let exists = [counts.length, counts.in_hand, counts.scheduled, counts.rejected] != [0; 4];
        Ok(exists.then(|| (list.name().into(), counts)).into_iter().collect())
    }

    /// Counts the queue's lease keys. If the keyspace is too large for that, adds up the counts that Flota's consumers
    /// sent with their last heartbeats.
    async fn in_flight(&self, prefix: &str, list: &ListSpec) -> Result<u64, Error> {
        let pattern = list.lease_pattern();
        let (mut scan, mut leases) = (Scan::new(&pattern, Some("list")), BTreeSet::new());
        for _ in 0..PAGES_PER_TURN {
            let keys = scan.next(self).await?.unwrap_or_default();
            leases.extend(keys.into_iter().filter(|key| parse_list(key, prefix) == Some((list.name(), Holds::InHand))));
            if scan.is_done() {
                return Ok(leases.len() as u64);
            }
        }
        self.admin.coverage.lock().add_estimated(list.name());
        let held = |(_, entry): (&str, &str)| entry.split(' ').nth(1)?.parse().ok();
        let sum = |reply: &Reply| Some(parse::pairs(reply)?.into_iter().filter_map(held).fold(0, u64::saturating_add));
        let reported = match self.read(words(["HGETALL", list.registry().as_str()]), sum).await {
            // An ACL that forbids the registry must not hide the other counts.
            Err(Error::Op(OpError::Refused(_))) => 0,
            other => other?,
        };
        Ok(reported.max(leases.len() as u64))
    }

    /// Scans for the keys of all list queues under `prefix`.
    pub(super) async fn queue_keys(&self, prefix: &str) -> Result<QueueKeys, Error> {
        let mut found = QueueKeys { prefix: prefix.into(), queues: BTreeMap::new() };
        // No namespace starts with the default prefix.
        let others = if prefix != PREFIX { Namespaces::find(self).await? } else { Namespaces::default() };
        let is_own = |key: &String| !others.contain(key, &[prefix]);
        for key in self.keys(&format!("{prefix}:*:delayed"), "zset").await?.into_iter().filter(is_own) {
            let name = key.strip_prefix(prefix).and_then(|name| name.strip_prefix(':'));
            if let Some(name) = name.and_then(|name| name.strip_suffix(":delayed")) {
                found.queues.entry(name.into()).or_default();
            }
        }
        for key in self.keys(&format!("*{prefix}:*"), "list").await?.into_iter().filter(is_own) {
            let Some((name, holds)) = parse_list(&key, prefix) else { continue };
            let queue = found.queues.entry(name.into()).or_default();
            match holds {
                Holds::Waiting => {}
                Holds::InHand => queue.leases.push(key),
                Holds::Rejected => queue.rejected.push(key),
            }
        }
        Ok(found)
    }

    /// The message counts of the queues that a scan found.
    pub(super) async fn queues(&self, keys: &QueueKeys) -> Result<Here, Error> {
        let reads = keys.queues.iter().map(|(name, queue)| self.scanned_queue(&keys.prefix, name, queue)).collect();
        let counts = try_all(reads, IN_FLIGHT).await?;
        Ok(keys.queues.keys().cloned().zip(counts).collect())
    }

    async fn scanned_queue(&self, prefix: &str, name: &str, queue: &ScannedQueue) -> Result<Lies, Error> {
        Ok(Lies {
            length: self.total("LLEN", &[format!("{prefix}:{name}")]).await?,
            in_hand: self.total("LLEN", &queue.leases).await?,
            scheduled: self.total("ZCARD", &[format!("{prefix}:{name}:delayed")]).await?,
            rejected: self.total("LLEN", &queue.rejected).await?,
        })
    }

    async fn total(&self, command: &str, keys: &[String]) -> Result<u64, Error> {
        let reads = keys.iter().map(|key| self.size(command, key)).collect();
        Ok(try_all(reads, IN_FLIGHT).await?.into_iter().fold(0, u64::saturating_add))
    }
}

impl QueueKeys {
    /// Adds the queues that an earlier scan saw within [`KEEP_EMPTY`]. An empty queue has no keys, but its metrics
    /// should be zero rather than missing.
    pub(super) fn keep_recent(&mut self, earlier: Option<Self>, now: Mono) {
        self.queues.values_mut().for_each(|queue| queue.seen = Some(now));
        for (name, ScannedQueue { seen, .. }) in earlier.into_iter().flat_map(|earlier| earlier.queues) {
            if seen.is_some_and(|seen| now.since(seen) < KEEP_EMPTY) && self.queues.len() < MAX_KEPT {
                self.queues.entry(name).or_insert(ScannedQueue { seen, ..ScannedQueue::default() });
            }
        }
    }
}
