//! Administration of topics, groups, dead letters and brokers.
//!
//! Every call gets its brokers from `scope`. Brokers are queried concurrently. Snapshots pipeline their commands.

mod adopted;
mod coverage;
mod dead;
mod doctor;
mod drain;
mod groups;
mod grow;
mod job_sources;
mod jobs;
mod key_spaces;
mod keys;
mod letters;
mod namespaces;
mod newest;
mod paging;
mod parse;
mod pipeline;
mod preview;
mod queues;
mod recurring;
mod remove;
mod reports;
mod retain;
mod roster;
mod run_now;
mod schedule_list;
mod scheduled;
mod scheduled_list;
mod scope;
mod snapshot;
mod tail;
mod task_names;
#[cfg(all(test, not(loom)))]
mod tests;
mod times;
mod tracked;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bytes::Bytes;

use self::scope::{Access, Scope};
use super::client::{BrokerInfo, Client, Error};
use super::controls::word;
use crate::command::{Arg, By, Command, Eval};
use crate::key::{self, Key};
use crate::op::OpError;
use crate::reply::{ErrorClass, Reply, StreamId};
use crate::script::Script;
use crate::sync::{Arc, Mutex};
use crate::topic::{BadName, MAX_PARTITIONS};

pub use coverage::Coverage;
pub use dead::{DeadLetter, DeadLetterPages, Sweep, Swept};
pub use doctor::{Doctor, Finding};
pub use drain::{Drain, DrainPreview, Drained, Left, LeftKind};
#[doc(hidden)]
pub use drain::{Fit, on_stop};
pub use groups::{ConsumerStatus, GroupChange, GroupState, GroupStatus};
pub use grow::Grown;
pub use jobs::{JobList, JobState, ListedJob};
pub use key_spaces::KeySpace;
pub use letters::Letters;
pub use newest::NewestDeadLetters;
pub use preview::Discarded;
pub(super) use recurring::{RECORD_LIFETIME, ScheduleRecord, read_schedule};
pub use reports::{GroupReport, PartitionReport, TopicOnBroker, TopicReport};
pub use retain::Retained;
pub use roster::{RosterEntry, RosterState};
#[doc(hidden)]
pub use schedule_list::ListedSchedule;
pub use scheduled_list::{ScheduledMessage, ScheduledSelection};
pub use snapshot::{
    BrokerSnapshot, BrokerState, Counts, GroupSnapshot, Monitor, PartitionGroupSnapshot, PartitionSnapshot,
    ShardSnapshot, Snapshot, TenantSnapshot, TopicKind, TopicSnapshot,
};
pub use tail::{Seen, Tail};
pub use tracked::{Cancellation, JobStatus};

/// Entries read at a time.
const PAGE: usize = 100;
/// Bytes read at a time. A page may exceed this by one entry.
const PAGE_BYTES: usize = 1 << 20;
/// The most field names and values of one entry that a script is asked to write. Lua's `unpack` fails near 8,000.
const SCRIPT_VALUES: usize = 7_900;

/// Administration of a fleet, created by [`Client::admin`].
///
/// # Cost
///
/// A call about one topic or channel visits only the keys of that name. One about a list queue also searches up to
/// 20,000 other keys on each broker. Listing all topics, taking a snapshot, deleting a topic or group, and draining
/// visit all keys, in `SCAN` calls of 1,000. Dead letters, tails and drains read pages of at most 1 MiB plus one entry.
///
/// Lag is counted on the broker, up to 2,000 entries or 1 MiB on each side of the group's position. If both counts
/// reach that cap, the figure from `XINFO GROUPS` is used. If that is missing or contradicts the counts, the lag is a
/// lower bound.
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
/// | `delete_topic`, `cancel`, `retry_now`, `replay`, `drop` | [`Error::NoSuchBroker`] after the others were changed, unless every requested id was found | `partial_change` |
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

fn check(topic: &str) -> Result<(), Error> {
    if key::is_topic(topic) { Ok(()) } else { Err(Error::Name(BadName(topic.into()))) }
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

    async fn now_ms(&self) -> Result<u64, Error> {
        self.read(Command::Time, parse::time).await
    }

    /// The partitions of a topic that have a stream here.
    async fn partitions(&self, topic: &str) -> Result<BTreeSet<u32>, Error> {
        // Other clients may use partitions that the topic's meta key does not count, so try every number.
        let streams: Vec<Key> = (0..MAX_PARTITIONS).map(|number| key::partition(topic, number)).collect();
        let found = self.existing(&streams, "stream").await?;
        Ok(found.iter().filter_map(|key| Some(key::parse_partition(key)?.1)).collect())
    }

    async fn groups(&self, stream: &Key) -> Result<Vec<parse::Group>, Error> {
        self.read(words(["XINFO", "GROUPS", stream.as_str()]), parse::groups).await
    }

    async fn length(&self, stream: &Key) -> Result<u64, Error> {
        self.size("XLEN", stream.as_str()).await
    }

    /// `XLEN`, `LLEN` or `ZCARD`. A key of the wrong type counts as empty, so that one stray key does not fail a listing.
    async fn size(&self, command: &str, key: &str) -> Result<u64, Error> {
        match self.read(words([command, key]), parse::number).await {
            Err(Error::Op(OpError::Refused(why))) if why.error.class() == ErrorClass::WrongType => Ok(0),
            other => other,
        }
    }

    async fn oldest_pending(&self, stream: &Key, group: &str) -> Result<Option<StreamId>, Error> {
        self.read(words(["XPENDING", stream.as_str(), group]), parse::oldest_pending).await
    }

    /// Appends an entry with a plain `XADD`, which takes any number of fields. A new stream gets `group`, unless that is empty.
    async fn append_oversized(&self, stream: &Key, group: &str, fields: Vec<Bytes>) -> Result<StreamId, Error> {
        self.eval(Script::Put, core::slice::from_ref(stream), [Arg::Text(group.into())].into(), parse::any).await?;
        self.read(on("XADD", stream, [word("*")].into_iter().chain(fields)), |reply| parse::id(reply.view())).await
    }
}

/// A command on one key, with binary arguments.
fn on(command: &str, key: &Key, args: impl IntoIterator<Item = Bytes>) -> Command {
    Command::Raw([command, key.as_str()].map(word).into_iter().chain(args).collect())
}

fn words<'a>(words: impl IntoIterator<Item = &'a str>) -> Command {
    Command::words(words)
}
