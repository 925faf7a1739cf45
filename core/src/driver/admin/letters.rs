//! The dead-letter filter, and the paged search that applies it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::dead::{id, partition, text};
use super::task_names::task_in;
use super::times::Cut;
use super::{Access, Admin, Broker, PAGE, Scope, check, parse, words};
use crate::config::Endpoint;
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::position::Moment;
use crate::reply::{Entries, StreamId};

/// A filter that selects dead letters of a topic.
///
/// Start with [`all`](Self::all), [`ids`](Self::ids) or [`entries`](Self::entries). Each method adds a condition, and
/// a dead letter must meet all of them.
///
/// ```
/// # use std::time::Duration;
/// # use flota_core::driver::{Letters, Moment};
/// let recent = Letters::all().group("billing").reason("timeout").since(Moment::Ago(Duration::from_secs(3_600)));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Letters {
    ids: Option<BTreeSet<String>>,
    entries: Option<BTreeMap<Endpoint, BTreeSet<StreamId>>>,
    group: Option<String>,
    task: Option<String>,
    reason: Option<String>,
    partition: Option<u32>,
    since: Option<Moment>,
    before: Option<Moment>,
}

impl Letters {
    /// Selects every dead letter that exists when the operation starts.
    #[must_use]
    pub fn all() -> Self {
        Self::default()
    }

    /// Selects the dead letters with these message ids, on any broker.
    #[must_use]
    pub fn ids(ids: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { ids: Some(ids.into_iter().map(Into::into).collect()), ..Self::default() }
    }

    /// Selects exactly these dead letters, each named by its [`broker`](super::DeadLetter::broker) and
    /// [`entry`](super::DeadLetter::entry). A message id is less precise: it has one dead letter per group that failed.
    #[must_use]
    pub fn entries(entries: impl IntoIterator<Item = (Endpoint, StreamId)>) -> Self {
        let mut by_broker: BTreeMap<Endpoint, BTreeSet<StreamId>> = BTreeMap::new();
        for (broker, entry) in entries {
            by_broker.entry(broker).or_default().insert(entry);
        }
        Self { entries: Some(by_broker), ..Self::default() }
    }

    /// Selects only the dead letters of this consumer group.
    #[must_use]
    pub fn group(self, group: impl Into<String>) -> Self {
        Self { group: Some(group.into()), ..self }
    }

    /// Selects only the dead letters of this task, which the header `flota-task` names.
    #[must_use]
    pub fn task(self, name: impl Into<String>) -> Self {
        Self { task: Some(name.into()), ..self }
    }

    /// Selects only dead letters whose reason contains `part`. The match is case-sensitive.
    #[must_use]
    pub fn reason(self, part: impl Into<String>) -> Self {
        Self { reason: Some(part.into()), ..self }
    }

    /// Selects only dead letters from this partition.
    #[must_use]
    pub fn partition(self, partition: u32) -> Self {
        Self { partition: Some(partition), ..self }
    }

    /// Selects only messages that were dead-lettered at or after `moment`.
    #[must_use]
    pub fn since(self, moment: Moment) -> Self {
        Self { since: Some(moment), ..self }
    }

    /// Selects only messages that were dead-lettered before `moment`.
    #[must_use]
    pub fn before(self, moment: Moment) -> Self {
        Self { before: Some(moment), ..self }
    }

    /// Whether the filter allows this entry of this broker.
    fn has_entry(&self, broker: Option<&Broker>, entry: StreamId) -> bool {
        self.entries.as_ref().is_none_or(|entries| {
            broker.and_then(|broker| entries.get(&broker.info.address)).is_some_and(|ids| ids.contains(&entry))
        })
    }

    /// Whether an entry matches. [`Walk`] applies the time range.
    fn mean(&self, page: &Entries, at: usize, id: &str) -> bool {
        self.ids.as_ref().is_none_or(|ids| ids.contains(id))
            && self.partition.is_none_or(|wanted| partition(page, at) == wanted)
            && self.group.as_ref().is_none_or(|group| text(page, at, b"dead-group") == *group)
            && self.task.as_ref().is_none_or(|name| task_in(page.headers(at)).is_some_and(|task| task == *name))
            && self.reason.as_ref().is_none_or(|part| text(page, at, b"dead-reason").contains(part.as_str()))
    }
}

impl Moment {
    /// Converts to Unix milliseconds, given the current time `now_ms`.
    pub(super) fn on(self, now_ms: u64) -> u64 {
        match self {
            Self::Ago(time) => now_ms.saturating_sub(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            Self::At(wall) => u64::try_from(wall.0).unwrap_or(0),
        }
    }
}

/// Pages through the dead letters of each broker in turn.
#[derive(Debug)]
pub(super) struct Search {
    topic: String,
    letters: Letters,
    admin: Admin,
    access: Access,
    /// Set by the first read, which may have to wait for a broker.
    scope: Option<Scope>,
    /// The index in `scope` of the broker being read.
    current: usize,
    walk: Option<Walk>,
    /// Whether a broker failed partway through its dead letters.
    interrupted: bool,
    met: BTreeSet<String>,
    /// The number of dead letters examined.
    pub(super) seen: u64,
}

/// A page of dead letters, and the indices of those that match the filter.
pub(super) struct Page {
    pub(super) entries: Entries,
    pub(super) places: Vec<usize>,
    /// A time of the broker at which all the entries existed.
    pub(super) now_ms: u64,
}

impl Search {
    pub(super) fn new(admin: &Admin, topic: &str, letters: Letters, access: Access) -> Result<Self, Error> {
        check(topic)?;
        let (admin, topic) = (admin.clone(), topic.into());
        Ok(Self {
            topic,
            letters,
            admin,
            access,
            scope: None,
            current: 0,
            walk: None,
            interrupted: false,
            met: BTreeSet::new(),
            seen: 0,
        })
    }

    pub(super) fn topic(&self) -> &str {
        &self.topic
    }

    /// The broker that the last page came from.
    pub(super) fn broker(&self) -> Option<&Broker> {
        self.scope.as_ref()?.brokers().get(self.current)
    }

    async fn scope(&mut self) -> Result<&mut Scope, Error> {
        match &mut self.scope {
            Some(scope) => Ok(scope),
            none => Ok(none.insert(self.admin.scope(self.access).await?)),
        }
    }

    /// The number of dead letters, ignoring the filter. Must be called before the first page.
    pub(super) async fn count(&mut self) -> Result<u64, Error> {
        if self.access == Access::Change && self.scope().await?.await_failovers(1).await? {
            self.scope = None;
        }
        let stream = &key::dead_letters(&self.topic);
        let lengths = self.scope().await?.each(|broker| async move { broker.length(stream).await }).await?;
        Ok(lengths.into_iter().fold(0, u64::saturating_add))
    }

    /// The next page, or `None` after the last broker. After an error or a cancellation the next call resumes.
    pub(super) async fn next(&mut self) -> Result<Option<Page>, Error> {
        if self.scope.is_none() {
            // Finds all unresponsive brokers within one timeout.
            self.count().await?;
        }
        while let Some(broker) = self.broker().cloned() {
            match self.read(&broker).await {
                Ok(Some(entries)) => {
                    self.seen += entries.len() as u64;
                    let places = self.meant(&entries);
                    let now_ms = self.walk.as_ref().map_or(0, |walk| walk.now_ms);
                    return Ok(Some(Page { entries, places, now_ms }));
                }
                Ok(None) => (self.walk, self.current) = (None, self.current + 1),
                Err(error) => self.skip_broker(error)?,
            }
        }
        Ok(None)
    }

    async fn read(&mut self, broker: &Broker) -> Result<Option<Entries>, Error> {
        let walk = match &mut self.walk {
            Some(walk) => walk,
            none => none.insert(Walk::begin(broker, &self.topic, &self.letters).await?),
        };
        walk.next(broker).await
    }

    /// Continues with the next broker if `error` is an outage of the current one, and returns the error otherwise.
    pub(super) fn skip_broker(&mut self, error: Error) -> Result<(), Error> {
        let Some(scope) = &mut self.scope else { return Err(error) };
        scope.exclude(self.current, error)?;
        self.interrupted |= self.walk.take().is_some();
        Ok(())
    }

    /// Fails if selected dead letters may remain on an unavailable broker.
    pub(super) fn require_all(&self) -> Result<(), Error> {
        let found_all = self.letters.ids.is_some() && self.unknown().is_empty() && !self.interrupted;
        self.scope.as_ref().filter(|_| !found_all).map_or(Ok(()), Scope::require_all)
    }

    fn meant(&mut self, page: &Entries) -> Vec<usize> {
        let mut places = Vec::new();
        for at in 0..page.len() {
            let id = id(page, at);
            if self.letters.has_entry(self.broker(), page.id(at)) && self.letters.mean(page, at, &id) {
                places.push(at);
                if self.letters.ids.is_some() {
                    self.met.insert(id);
                }
            }
        }
        places
    }

    /// The requested ids that have matched no dead letter so far.
    pub(super) fn unknown(&self) -> Vec<String> {
        self.letters.ids.iter().flatten().filter(|id| !self.met.contains(*id)).cloned().collect()
    }
}

/// A cursor over one broker's dead letters. It ends at the entry that was newest when it began, so a replayed message
/// that is dead-lettered again is not visited twice.
#[derive(Debug)]
struct Walk {
    stream: Key,
    after: Option<StreamId>,
    /// The last entry id to read, or `None` once the cursor is exhausted.
    until: Option<StreamId>,
    /// The broker's time when the cursor began.
    now_ms: u64,
}

impl Walk {
    async fn begin(broker: &Broker, topic: &str, letters: &Letters) -> Result<Self, Error> {
        let stream = key::dead_letters(topic);
        let newest = words(["XREVRANGE", stream.as_str(), "+", "-", "COUNT", "1"]);
        let newest = broker.read(newest, parse::range).await?;
        let mut until = (!newest.is_empty()).then(|| newest.id(0));
        let (mut after, now_ms) = (None, broker.now_ms().await?);
        if let Some(since) = letters.since {
            after = Some(broker.last_before(&stream, since.on(now_ms), Cut::Filter).await?);
        }
        if let Some(before) = letters.before {
            until = until.min(Some(broker.last_before(&stream, before.on(now_ms), Cut::Filter).await?));
        }
        if let Some(entries) = &letters.entries {
            let ids = entries.get(&broker.info.address);
            after = after.max(ids.and_then(BTreeSet::first).map(|first| predecessor(*first)));
            // `None` is the smaller value, so a broker without selected entries is not read.
            until = until.min(ids.and_then(BTreeSet::last).copied());
        }
        Ok(Self { stream, after, until, now_ms })
    }

    async fn next(&mut self, broker: &Broker) -> Result<Option<Entries>, Error> {
        let Some(until) = self.until else { return Ok(None) };
        let page = broker.range(&self.stream, self.after.unwrap_or(StreamId::MIN), until, PAGE).await?;
        (self.after, self.until) = (page.last(), page.more.then_some(until));
        Ok(self.after.map(|_| page.entries))
    }
}

/// The greatest id below `id`, or `0-0`, which no entry has.
pub(super) fn predecessor(id: StreamId) -> StreamId {
    match (id.ms.checked_sub(1), id.seq.checked_sub(1)) {
        (_, Some(seq)) => StreamId { ms: id.ms, seq },
        (Some(ms), None) => StreamId { ms, seq: u64::MAX },
        (None, None) => StreamId::MIN,
    }
}
