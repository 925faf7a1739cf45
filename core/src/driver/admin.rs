//! Administration of topics, groups, dead letters and brokers.
//!
//! Every call gets its brokers from `scope`. Brokers are queried concurrently, each with one command at a time.

mod coverage;
mod dead;
mod declared;
mod drain;
mod groups;
mod grow;
mod key_spaces;
mod keys;
mod letters;
mod namespaces;
mod paging;
mod parse;
mod preview;
mod queues;
mod remove;
mod retain;
mod scheduled;
mod scope;
mod tail;
#[cfg(all(test, not(loom)))]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use self::scope::{Access, Scope};
use super::client::{BrokerInfo, Client, Error};
use crate::command::{Arg, By, Command, Eval};
use crate::config::Endpoint;
use crate::key::{self, Key};
use crate::name::is_name;
use crate::op::OpError;
use crate::reply::{ErrorClass, Reply, StreamId};
use crate::script::Script;
use crate::sync::{Arc, Mutex};
use crate::topic::{BadName, MAX_PARTITIONS};

pub use coverage::Coverage;
pub use dead::{DeadLetter, DeadLetterPages, Sweep, Swept};
pub use drain::{Drain, DrainPreview, Drained, Left, LeftKind};
pub use groups::{ConsumerStatus, GroupChange, GroupState, GroupStatus};
pub use grow::Grown;
pub use key_spaces::KeySpace;
pub use letters::Letters;
pub use preview::Discarded;
pub use retain::Retained;
pub(super) use scope::Shared;
pub use tail::{Seen, Tail};

/// Entries read at a time.
const PAGE: usize = 100;
/// Bytes read at a time. A page may exceed this by one entry.
const PAGE_BYTES: usize = 1 << 20;
/// The most field names and values of one entry that a script is asked to write. Lua's `unpack` fails near 8,000.
const SCRIPT_VALUES: usize = 7_900;

/// Administration of a fleet, created by [`Client::admin`].
///
/// # Unavailable brokers
///
/// If no broker is ready, a call waits for `timing.send_init` and then fails with
/// [`NotSent::NoBroker`](crate::op::NotSent::NoBroker). Otherwise it runs on the available brokers, including those whose
/// memory is full. A broker that stops responding delays the result by `timing.response`. Missed brokers are listed by
/// [`take_coverage`](Self::take_coverage) and reported as a diagnostic:
///
/// | calls | result if a broker was missed | diagnostic |
/// | --- | --- | --- |
/// | reads | `Ok`, without that broker | `partial_result`, once per outage |
/// | group changes, `grow`, `retain` | `Ok`; services apply the change to the broker when it returns | `partial_change` |
/// | `delete_topic`, `cancel`, `replay`, `drop` | [`Error::NoSuchBroker`] after the others were changed, unless every requested id was found | `partial_change` |
#[derive(Clone, Debug)]
pub struct Admin {
    client: Client,
    coverage: Arc<Mutex<Coverage>>,
    allows_partial: bool,
}

impl Client {
    /// Returns a handle for inspecting and managing topics, consumer groups, dead letters and brokers.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin { client: self.clone(), coverage: Arc::new(Mutex::new(Coverage::default())), allows_partial: false }
    }
}

/// The state of a topic, summed over the available brokers. Returned by [`Admin::topics`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicReport {
    /// The topic's name.
    pub topic: String,
    /// The number of stored messages, processed or not.
    pub length: u64,
    /// The number of messages delivered but not yet settled, summed over the groups.
    pub pending: u64,
    /// The number of messages not yet delivered, summed over the groups. See [`Coverage::lag_is_lower_bound`].
    pub lag: u64,
    /// The number of dead letters.
    pub dead: u64,
    /// The number of scheduled messages that are not yet due.
    pub scheduled: u64,
    /// The topic's state on each broker, in fleet order.
    pub brokers: Vec<TopicOnBroker>,
}

/// The state of a topic on one broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicOnBroker {
    /// The broker's address.
    pub address: Endpoint,
    /// The number of dead letters.
    pub dead: u64,
    /// The number of scheduled messages that are not yet due.
    pub scheduled: u64,
    /// Whether the broker is [draining](Admin::drain).
    pub draining: bool,
    /// The topic's partitions on this broker, sorted by number.
    pub partitions: Vec<PartitionReport>,
}

/// The state of a partition on one broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionReport {
    /// The partition number.
    pub partition: u32,
    /// The number of stored messages, processed or not.
    pub length: u64,
    /// The partition's consumer groups, in the order of `XINFO GROUPS`.
    pub groups: Vec<GroupReport>,
}

/// The state of a consumer group in one partition on one broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReport {
    /// The group's name.
    pub group: String,
    /// The number of messages delivered but not yet settled, including retries.
    pub pending: u64,
    /// The number of retries that are not yet due.
    pub retrying: u64,
    /// The number of messages not yet delivered, including due retries. A lower bound if [`Coverage::lag_is_capped`].
    pub lag: u64,
    /// The consumer that holds the partition's lease, if the group uses leases.
    pub owner: Option<String>,
    /// The age of the group's oldest pending or undelivered message, in milliseconds by the broker's clock. `None` if
    /// there is no such message.
    pub oldest_ms: Option<u64>,
}

impl Admin {
    /// Returns the length, groups, pending count and lag of one topic, or of all topics for `None`, sorted by name. A
    /// topic that exists on no broker is omitted.
    ///
    /// # Errors
    ///
    /// When the name is invalid, [no broker is available](Admin#unavailable-brokers), or a broker refuses a command.
    pub async fn topics(&self, topic: Option<&str>) -> Result<Vec<TopicReport>, Error> {
        topic.map_or(Ok(()), check)?;
        let mut scope = self.scope(Access::Read).await?;
        Ok(TopicReport::merge(scope.each(|broker| self.topics_on(broker, topic)).await?))
    }

    async fn topics_on(&self, broker: Broker, topic: Option<&str>) -> Result<Vec<(String, TopicOnBroker)>, Error> {
        let now_ms = broker.read(Command::Time, parse::time).await?;
        let draining = broker.is_draining().await?;
        let mut topics = Vec::new();
        for (name, numbers) in self.partitions(&broker, topic).await? {
            let dead = broker.length(&key::dead_letters(&name)).await?;
            let scheduled = broker.scheduled(&name).await?;
            let mut partitions = Vec::new();
            let mut owners: BTreeMap<String, BTreeMap<u32, String>> = BTreeMap::new();
            for number in numbers {
                let mut partition = broker.partition(&name, number, now_ms).await?;
                for its in &mut partition.groups {
                    if !owners.contains_key(&its.group) {
                        owners.insert(its.group.clone(), broker.owners(&name, &its.group).await?);
                    }
                    its.owner = owners.get(&its.group).and_then(|all| all.get(&number)).cloned();
                }
                partitions.push(partition);
            }
            broker.add_declared(&name, &mut partitions).await?;
            let address = broker.info.address.clone();
            topics.push((name, TopicOnBroker { address, draining, dead, scheduled, partitions }));
        }
        Ok(topics)
    }

    async fn partitions(&self, broker: &Broker, topic: Option<&str>) -> Result<BTreeMap<String, BTreeSet<u32>>, Error> {
        let keys = match topic {
            // Other clients may use partitions that the topic's meta key does not count, so try every number.
            Some(topic) => {
                let streams: Vec<Key> = (0..MAX_PARTITIONS).map(|number| key::partition(topic, number)).collect();
                broker.existing(&streams, "stream").await?
            }
            None => broker.keys(&key::partition_pattern(None), "stream").await?,
        };
        let mut found: BTreeMap<String, BTreeSet<u32>> = BTreeMap::new();
        for (name, partition) in keys.iter().filter_map(|key| key::parse_partition(key)) {
            found.entry(name.into()).or_default().insert(partition);
        }
        for name in broker.topics_with_scheduled(topic).await? {
            found.entry(name).or_default();
        }
        Ok(found)
    }
}

impl TopicReport {
    /// Combines the brokers' reports into one per topic, sorted by name.
    fn merge(brokers: Vec<Vec<(String, TopicOnBroker)>>) -> Vec<Self> {
        let mut reports = BTreeMap::new();
        for (name, part) in brokers.into_iter().flatten() {
            let report = reports.entry(name).or_insert_with_key(|name| Self { topic: name.clone(), ..Self::default() });
            report.dead = report.dead.saturating_add(part.dead);
            report.scheduled = report.scheduled.saturating_add(part.scheduled);
            part.partitions.iter().for_each(|partition| report.add(partition));
            report.brokers.push(part);
        }
        reports.into_values().collect()
    }

    fn add(&mut self, partition: &PartitionReport) {
        self.length = self.length.saturating_add(partition.length);
        for group in &partition.groups {
            self.pending = self.pending.saturating_add(group.pending);
            self.lag = self.lag.saturating_add(group.lag);
        }
    }
}

fn check(topic: &str) -> Result<(), Error> {
    if is_name(topic) { Ok(()) } else { Err(Error::Name(BadName(topic.into()))) }
}

/// One broker, with the commands that admin calls run on it.
#[derive(Clone, Debug)]
struct Broker {
    admin: Admin,
    info: BrokerInfo,
}

impl Broker {
    /// Runs a command and parses its reply. Fails if `parse` returns `None`.
    async fn read<T>(&self, command: Command, parse: impl FnOnce(&Reply) -> Option<T>) -> Result<T, Error> {
        let reply = self.admin.client.command(self.info.id, command).await?;
        parse(&reply).ok_or_else(|| self.unexpected())
    }

    async fn eval<T>(
        &self,
        script: Script,
        keys: &[Key],
        args: Vec<Arg>,
        parse: impl FnOnce(&Reply) -> Option<T>,
    ) -> Result<T, Error> {
        self.read(Command::Eval(Eval { script, keys: keys.into(), args }.into(), By::Sha1), parse).await
    }

    fn unexpected(&self) -> Error {
        Error::Op(OpError::Unanswered(self.info.address.clone()))
    }

    /// `XLEN`. A key of the wrong type counts as empty, so that one stray key does not fail the whole topic listing.
    async fn length(&self, stream: &Key) -> Result<u64, Error> {
        match self.read(words(["XLEN", stream.as_str()]), parse::number).await {
            Err(Error::Op(OpError::Refused(why))) if why.error.class() == ErrorClass::WrongType => Ok(0),
            other => other,
        }
    }

    async fn partition(&self, topic: &str, partition: u32, now_ms: u64) -> Result<PartitionReport, Error> {
        let stream = key::partition(topic, partition);
        let length = self.length(&stream).await?;
        let mut groups = Vec::new();
        for group in self.read(words(["XINFO", "GROUPS", stream.as_str()]), parse::groups).await? {
            let lag = self.lag(&stream, length, &group).await?;
            let oldest = if group.pending > 0 { self.oldest_pending(&stream, &group.name).await? } else { None };
            let again = self.retries(topic, partition, &group.name).await?;
            if lag.capped || again.lag.capped {
                self.admin.coverage.lock().add_capped(topic, &group.name, &self.info.address, partition);
            }
            let oldest = oldest.into_iter().chain(lag.first).chain(again.oldest).min();
            let oldest_ms = oldest.map(|id| now_ms.saturating_sub(id.ms));
            groups.push(GroupReport {
                pending: group.pending.saturating_add(again.pending),
                retrying: again.waiting,
                lag: lag.entries.saturating_add(again.lag.entries),
                group: group.name,
                owner: None,
                oldest_ms,
            });
        }
        Ok(PartitionReport { partition, length, groups })
    }

    async fn oldest_pending(&self, stream: &Key, group: &str) -> Result<Option<StreamId>, Error> {
        self.read(words(["XPENDING", stream.as_str(), group]), parse::oldest_pending).await
    }

    /// Appends an entry with a plain `XADD`, which takes any number of fields. A new stream gets `group`, unless that is empty.
    async fn append_oversized(&self, stream: &Key, group: &str, fields: Vec<Bytes>) -> Result<(), Error> {
        self.eval(Script::Put, core::slice::from_ref(stream), [Arg::Text(group.into())].into(), parse::any).await?;
        self.read(on("XADD", stream, [word("*")].into_iter().chain(fields)), parse::any).await
    }
}

/// `EVAL` of a script that only admin calls use. They are short and not on a hot path, so the text is sent each time.
fn lua(text: &'static str, keys: &[Key], args: impl IntoIterator<Item = Bytes>) -> Command {
    let head = [word("EVAL"), Bytes::from_static(text.as_bytes()), word(keys.len())];
    Command::Raw(head.into_iter().chain(keys.iter().map(|key| word(key.as_str()))).chain(args).collect())
}

/// A command on one key, with binary arguments.
fn on(command: &str, key: &Key, args: impl IntoIterator<Item = Bytes>) -> Command {
    Command::Raw([command, key.as_str()].map(word).into_iter().chain(args).collect())
}

fn word(value: impl ToString) -> Bytes {
    value.to_string().into()
}

fn words<'a>(words: impl IntoIterator<Item = &'a str>) -> Command {
    Command::Raw(words.into_iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect())
}
