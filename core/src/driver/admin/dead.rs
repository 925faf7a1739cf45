//! Listing, replaying and deleting dead letters.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::letters::Search;
use super::scope::is_outage;
use super::{Access, Admin, Broker, Letters, PAGE, SCRIPT_VALUES, on, parse, words};
use crate::command::Arg;
use crate::config::Endpoint;
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::name::is_name;
use crate::op::{OpError, Refused};
use crate::reply::{Entries, ErrorReply, StreamId, Writer};
use crate::script::{Lua, Script};
use crate::topic::{run, stored};

/// A message that a consumer group rejected or failed to process, stored in the topic's dead-letter stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// The message id, as accepted by [`Letters::ids`]. If the message has no id, this is its entry id.
    pub id: String,
    /// The entry id in the broker's dead-letter stream.
    pub entry: StreamId,
    /// The broker that stores the dead letter.
    pub broker: Endpoint,
    /// The partition that the message came from.
    pub partition: u32,
    /// The group that dead-lettered the message. Empty if the Java library redis-streaming did.
    pub group: String,
    /// The body, as [`Job::body`](crate::driver::Job::body) returns it.
    pub body: Bytes,
    /// The message key, if any.
    pub key: Option<Bytes>,
    /// The header names and values, in the order sent. Headers whose name is not UTF-8 are omitted.
    pub headers: Vec<(String, Bytes)>,
    /// Why the message was dead-lettered: usually the error of its last handler.
    pub reason: String,
    /// The delivery count of the message's last stream entry. A retry creates a new entry, with a new count.
    pub deliveries: u32,
    /// The number of deliveries to the group, including retries, since the message was sent or last replayed.
    pub attempts: u32,
    /// When the message was first stored, in Unix milliseconds by the broker's clock.
    pub first_ms: u64,
    /// When the message was dead-lettered, in Unix milliseconds by the broker's clock.
    pub dead_ms: u64,
}

/// The progress or final result of replaying or deleting dead letters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Swept {
    /// The number of dead letters replayed or deleted.
    pub done: u64,
    /// The number of selected dead letters that another client removed first.
    pub gone: u64,
    /// The number of dead letters examined, whether or not they matched the filter.
    pub seen: u64,
    /// The total number of dead letters when the operation began.
    pub of: u64,
    /// The requested ids that matched no dead letter. Filled in by the last step.
    pub unknown: Vec<String>,
}

impl Admin {
    /// Returns the topic's dead letters that match `letters`, broker by broker and oldest first. This loads all of them
    /// into memory; [`dead_letter_pages`](Self::dead_letter_pages) does not.
    ///
    /// # Errors
    ///
    /// When the name is invalid, [no broker is available](Admin#unavailable-brokers), or a broker refuses a command.
    pub async fn dead_letters(&self, topic: &str, letters: Letters) -> Result<Vec<DeadLetter>, Error> {
        let mut pages = self.dead_letter_pages(topic, letters)?;
        let mut found = Vec::new();
        while let Some(page) = pages.next().await? {
            found.extend(page);
        }
        Ok(found)
    }

    /// Reads the topic's dead letters that match `letters`, one page at a time.
    ///
    /// # Errors
    ///
    /// When the name is invalid.
    pub fn dead_letter_pages(&self, topic: &str, letters: Letters) -> Result<DeadLetterPages, Error> {
        Ok(DeadLetterPages(Search::new(self, topic, letters, Access::Read)?))
    }

    /// Redelivers the dead letters that match `letters`, and resets their attempt counts.
    ///
    /// Each message goes to the retry stream of its original partition and group, so groups that already processed it
    /// do not receive it again. A message that several groups dead-lettered has one dead letter per group. A dead
    /// letter of the Java library redis-streaming names no group, so it returns to its partition, where every group gets it.
    ///
    /// Each dead letter is moved atomically, so concurrent replays do not duplicate it and an interrupted replay can be
    /// repeated. The exception is an entry with more than 3,950 fields: it is copied and deleted in two steps, so an
    /// interruption can duplicate it.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if selected dead letters may remain on an unavailable broker, and as
    /// [`dead_letters`](Self::dead_letters). An entry in an unknown format stays, and is reported as refused after the
    /// others. Those replayed before the error stay replayed.
    pub async fn replay(&self, topic: &str, letters: Letters) -> Result<Swept, Error> {
        self.replaying(topic, letters).await?.finish().await
    }

    /// Like [`replay`](Self::replay), but returns a [`Sweep`], so that the caller can limit the rate or report
    /// progress.
    ///
    /// # Errors
    ///
    /// As [`dead_letters`](Self::dead_letters).
    pub async fn replaying(&self, topic: &str, letters: Letters) -> Result<Sweep, Error> {
        Sweep::begin(self, topic, letters, Action::Replay).await
    }

    /// Permanently deletes the dead letters that match `letters`.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if selected dead letters may remain on an unavailable broker, and as
    /// [`dead_letters`](Self::dead_letters). Those deleted before the error stay deleted.
    pub async fn drop(&self, topic: &str, letters: Letters) -> Result<Swept, Error> {
        self.dropping(topic, letters).await?.finish().await
    }

    /// Like [`drop`](Self::drop), but returns a [`Sweep`], so that the caller can limit the rate or report progress.
    ///
    /// # Errors
    ///
    /// As [`dead_letters`](Self::dead_letters).
    pub async fn dropping(&self, topic: &str, letters: Letters) -> Result<Sweep, Error> {
        Sweep::begin(self, topic, letters, Action::Drop).await
    }
}

/// A paged listing of dead letters. Created by [`Admin::dead_letter_pages`].
#[derive(Debug)]
pub struct DeadLetterPages(Search);

impl DeadLetterPages {
    /// The next page: at most 100 dead letters, and at most 1 MiB plus one dead letter. A page may be empty. Returns `None`
    /// after the last available broker.
    ///
    /// # Errors
    ///
    /// When no broker is available, or a broker refuses a command.
    pub async fn next(&mut self) -> Result<Option<Vec<DeadLetter>>, Error> {
        let Some(page) = self.0.next().await? else { return Ok(None) };
        let Some(broker) = self.0.broker() else { return Ok(None) };
        let letter = |at: &usize| DeadLetter::read(&page.entries, *at, &broker.info.address, page.now_ms);
        Ok(Some(page.places.iter().map(letter).collect()))
    }

    /// The requested ids that have matched no dead letter so far.
    #[must_use]
    pub fn unknown(&self) -> Vec<String> {
        self.0.unknown()
    }
}

/// A replay or deletion of dead letters in progress. Created by [`Admin::replaying`] and [`Admin::dropping`].
///
/// The caller drives it with [`step`](Self::step), and so sets the pace and can report progress. Dropping it stops the
/// operation; completed steps stay in effect.
///
/// If a primary has lost all its replicas, the client's first sweep waits 2.5 s for a successor. A later failover can undo
/// the last steps, whose messages are then dead letters again.
#[derive(Debug)]
pub struct Sweep {
    search: Search,
    action: Action,
    /// Selected dead letters that are not yet processed, all from one broker.
    found: VecDeque<Found>,
    so_far: Swept,
    /// The refusal of an oversized or unknown dead letter, returned after all others have been replayed.
    refused: Option<Error>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Replay,
    Drop,
}

#[derive(Debug)]
struct Found {
    entry: StreamId,
    partition: u32,
    group: String,
    /// Whether the entry has too many fields for the replay script.
    is_wide: bool,
}

impl Sweep {
    async fn begin(admin: &Admin, topic: &str, letters: Letters, action: Action) -> Result<Self, Error> {
        let mut search = Search::new(admin, topic, letters, Access::Change)?;
        let so_far = Swept { of: search.count().await?, ..Swept::default() };
        Ok(Self { search, action, found: VecDeque::new(), so_far, refused: None })
    }

    /// Replays or deletes up to `most` dead letters, where `most` is clamped to 1..=100. Returns whether more may
    /// remain.
    ///
    /// # Errors
    ///
    /// When a broker refuses a command. The last step fails with [`Error::NoSuchBroker`] if selected dead letters may
    /// remain on an unavailable broker. [`so_far`](Self::so_far) stays valid after an error.
    pub async fn step(&mut self, most: usize) -> Result<bool, Error> {
        if self.found.is_empty() {
            let Some(page) = self.search.next().await? else {
                self.so_far.unknown = self.search.unknown();
                self.search.require_all()?;
                return self.refused.clone().map_or(Ok(false), Err);
            };
            self.so_far.seen = self.search.seen;
            let found = |at: &usize| Found {
                entry: page.entries.id(*at),
                partition: partition(&page.entries, *at),
                group: text(&page.entries, *at, b"dead-group"),
                is_wide: 2 * page.entries.fields(*at).count() > SCRIPT_VALUES,
            };
            let (usable, unknown): (Vec<usize>, Vec<usize>) =
                page.places.iter().partition(|at| self.action == Action::Drop || has_known_format(&page.entries, **at));
            self.found.extend(usable.iter().map(found));
            if let (Some(at), Some(broker)) = (unknown.first(), self.search.broker()) {
                self.refused = Some(broker.unknown_format(page.entries.id(*at)));
            }
        }
        if let Err(error) = self.apply(most).await {
            self.search.skip_broker(error)?;
            self.found.clear();
        }
        Ok(true)
    }

    async fn apply(&mut self, most: usize) -> Result<(), Error> {
        let most = most.clamp(1, PAGE).min(self.found.len());
        let Some(broker) = self.search.broker().filter(|_| most > 0) else { return Ok(()) };
        let topic = self.search.topic();
        match (self.action, self.found.front()) {
            (Action::Replay, Some(letter)) if letter.is_wide => {
                match broker.replay_wide(topic, letter).await {
                    Ok(true) => self.so_far.done += 1,
                    Ok(false) => self.so_far.gone += 1,
                    Err(error) if is_outage(&error) => return Err(error),
                    Err(error) => self.refused = Some(error),
                }
                self.found.pop_front();
            }
            (Action::Replay, _) => {
                let mut by_target: BTreeMap<(u32, String), Vec<StreamId>> = BTreeMap::new();
                for letter in self.found.iter().take(most).take_while(|letter| !letter.is_wide) {
                    by_target.entry((letter.partition, letter.group.clone())).or_default().push(letter.entry);
                }
                for ((partition, group), entries) in by_target {
                    for (answer, entry) in broker.replay(topic, partition, &group, &entries).await?.iter().zip(&entries)
                    {
                        match answer.as_str() {
                            "gone" => self.so_far.gone += 1,
                            "other" => self.refused = Some(broker.unknown_format(*entry)),
                            _ => self.so_far.done += 1,
                        }
                    }
                    // Removed only after success, so that the next step retries a refused batch.
                    self.found.retain(|letter| !entries.contains(&letter.entry));
                }
            }
            (Action::Drop, _) => {
                let entries: Vec<StreamId> = self.found.iter().take(most).map(|letter| letter.entry).collect();
                let dropped = if self.found.iter().take(most).any(|letter| letter.group.is_empty()) {
                    let script = Lua::DeleteEntries.call(&[key::dead_letters(topic)], entries.iter().map(super::word));
                    broker.read(script, parse::number).await?
                } else {
                    broker.delete(topic, &entries).await?
                };
                self.found.drain(..most);
                self.so_far.done = self.so_far.done.saturating_add(dropped);
                self.so_far.gone += (entries.len() as u64).saturating_sub(dropped);
            }
        }
        Ok(())
    }

    /// The progress so far.
    #[must_use]
    pub fn so_far(&self) -> &Swept {
        &self.so_far
    }

    /// Runs all remaining steps without pausing, and returns the result.
    ///
    /// # Errors
    ///
    /// As [`step`](Self::step).
    pub async fn finish(mut self) -> Result<Swept, Error> {
        while self.step(PAGE).await? {}
        Ok(self.so_far)
    }
}

impl Broker {
    /// Runs the replay script on at most one page of entries.
    async fn replay(
        &self,
        topic: &str,
        partition: u32,
        group: &str,
        entries: &[StreamId],
    ) -> Result<Vec<String>, Error> {
        let (target, group) = self.destination(topic, partition, group).await?;
        let mut args = alloc::vec![Arg::Text(group.into()), Arg::from(partition)];
        args.extend(entries.iter().map(|id| Arg::Id(*id)));
        args.push(Arg::Text(alloc::format!("run {}", self.admin.begin_runs(entries.len()).await?).into()));
        let keys = [key::dead_letters(topic), target];
        self.eval(Script::Replay, &keys, args, parse::replayed).await
    }

    /// Does the work of the replay script with plain commands. Returns false if the dead letter is gone.
    async fn replay_wide(&self, topic: &str, letter: &Found) -> Result<bool, Error> {
        let id = letter.entry.to_string();
        let found = self.read(words(["XRANGE", key::dead_letters(topic).as_str(), &id, &id]), parse::range).await?;
        if found.is_empty() {
            return Ok(false);
        }
        let (target, group) = self.destination(topic, letter.partition, &letter.group).await?;
        let mut fields = replayed_fields(&found);
        if !group.is_empty() && found.field(0, b"id").is_some() {
            fields.splice(2..2, [run::REPLAYED.into(), super::word(self.admin.begin_runs(1).await?)]);
        }
        self.append_oversized(&target, group, fields).await?;
        self.delete(topic, &[letter.entry]).await.map(|_| true)
    }

    async fn delete(&self, topic: &str, entries: &[StreamId]) -> Result<u64, Error> {
        self.read(on("XDEL", &key::dead_letters(topic), entries.iter().map(super::word)), parse::number).await
    }

    /// The stream and group that a dead letter returns to. Without a valid group it goes to a partition, for all groups.
    async fn destination<'a>(&self, topic: &str, partition: u32, group: &'a str) -> Result<(Key, &'a str), Error> {
        if is_name(group) {
            return Ok((key::retry_stream(topic, partition, group), group));
        }
        // Another program may have named a partition that no consumer reads.
        Ok((key::partition(topic, partition % self.count(topic).await?.used().max(1)), ""))
    }

    fn unknown_format(&self, entry: StreamId) -> Error {
        let text = alloc::format!(
            "entry {entry} stays, because it is not a dead letter of Flota or of Java's redis-streaming with StringCodec; \
             replay it with the program that wrote it, or drop it"
        );
        let refused = Refused { broker: self.info.address.clone(), error: ErrorReply::new(text.as_bytes()) };
        Error::Op(OpError::Refused(refused.into()))
    }
}

/// Redisson's default codec writes even the field names in binary.
fn has_known_format(entries: &Entries, at: usize) -> bool {
    entries.field(at, b"dead-partition").is_some() || !entries.is_foreign(at)
}

/// The fields of the first entry as `scripts/replay.lua` writes them.
fn replayed_fields(entries: &Entries) -> Vec<Bytes> {
    // The Java layout's fields describe the dead letter if they follow `dead-group`.
    let sent = entries.fields(0).enumerate();
    let first = sent.clone().find(|(_, (name, _))| *name == b"dead-group").map_or(usize::MAX, |(at, _)| at);
    let is_java = |name: &[u8]| matches!(name, b"originalTopic" | b"partitionId" | b"originalMessageId");
    let sent = sent.filter(|(at, (name, _))| *at < first || !is_java(name)).map(|(_, field)| field);
    let kept = sent.filter(|(name, _)| !matches!(*name, b"attempt" | b"expires") && !name.starts_with(b"dead-"));
    let origin = entries.field(0, b"dead-origin").map(|origin| (&b"origin"[..], origin));
    let fields = [(&b"attempt"[..], &b"1"[..])].into_iter().chain(kept).chain(origin);
    fields.flat_map(|(name, value)| [name, value]).map(Bytes::copy_from_slice).collect()
}

impl DeadLetter {
    pub(super) fn read(entries: &Entries, at: usize, broker: &Endpoint, now_ms: u64) -> Self {
        Self {
            id: id(entries, at),
            entry: entries.id(at),
            broker: broker.clone(),
            partition: partition(entries, at),
            group: text(entries, at, b"dead-group"),
            body: entries.body_bytes(at, Writer::Flota),
            key: entries.field_slice(at, b"key"),
            headers: headers(entries, at),
            reason: text(entries, at, b"dead-reason"),
            deliveries: number(entries, at, b"dead-deliveries"),
            attempts: number(entries, at, b"dead-attempts"),
            first_ms: stored::stored_ms(entries, at, Writer::Flota, now_ms),
            dead_ms: stored::dead_ms(entries.id(at), entries.field(at, b"dead-ms"), now_ms),
        }
    }
}

pub(super) fn headers(entries: &Entries, at: usize) -> Vec<(String, Bytes)> {
    entries.headers(at).map(|(name, value)| (name.into(), Bytes::copy_from_slice(value))).collect()
}

pub(super) fn id(entries: &Entries, at: usize) -> String {
    entries.field(at, b"id").map_or_else(|| entries.id(at).to_string(), |id| String::from_utf8_lossy(id).into())
}

pub(super) fn partition(entries: &Entries, at: usize) -> u32 {
    let is_own = entries.field(at, b"dead-partition").is_some();
    number(entries, at, if is_own { b"dead-partition" } else { b"partitionId" })
}

pub(super) fn text(entries: &Entries, at: usize, name: &[u8]) -> String {
    String::from_utf8_lossy(entries.field(at, name).unwrap_or_default()).into()
}

/// A numeric field, or zero if the field is missing or not a number.
fn number(entries: &Entries, at: usize, name: &[u8]) -> u32 {
    let digits = entries.field(at, name).and_then(|digits| core::str::from_utf8(digits).ok());
    digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}
