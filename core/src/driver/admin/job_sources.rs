//! The streams and retry buckets that hold a topic's jobs on one broker, and reading a page of one.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::scope::refusal;
use super::{Broker, JobState, ListedJob, PAGE_BYTES, parse, word, words};
use crate::config::Endpoint;
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::name::is_name;
use crate::reply::{EntriesBuilder, ErrorClass, Reply, StreamId, View, Writer};
use crate::script::Lua;
use crate::topic::stored;

/// The most bytes of a body or a key.
const VALUE_BYTES: usize = 4 << 10;

/// A cursor over one kind of jobs of one group, in one stream or retry bucket.
pub(super) struct JobSource {
    kind: Kind,
    keys: Vec<Key>,
    writer: Writer,
    group: Option<String>,
    partition: u32,
    /// As in `scripts/jobs_page.lua`.
    cursor: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Unread,
    Released,
    Running,
    Retry,
}

/// Consecutive jobs of a source, each with its rank: its entry id, or its due time in that form.
#[derive(Default)]
pub(super) struct Page {
    pub(super) jobs: Vec<(StreamId, ListedJob)>,
    /// The rank of the last job that the broker examined.
    pub(super) last: StreamId,
    /// The bytes that the broker examined.
    pub(super) bytes: u64,
}

impl Broker {
    /// The sources of the jobs in `state`, of one group or of all groups.
    pub(super) async fn job_sources(
        &self,
        topic: &str,
        only: Option<&str>,
        state: JobState,
    ) -> Result<Vec<JobSource>, Error> {
        let (mut sources, mut partitions_of) = (Vec::new(), BTreeMap::<String, BTreeSet<u32>>::new());
        for partition in self.partitions(topic).await? {
            let stream = key::partition(topic, partition);
            let groups = self.groups(&stream).await?;
            if groups.is_empty() && only.is_none() && state == JobState::Waiting {
                let (keys, cursor) = ([stream.clone()].into(), "-".into());
                sources.push(JobSource {
                    kind: Kind::Unread,
                    keys,
                    writer: Writer::Sender,
                    group: None,
                    partition,
                    cursor,
                });
            }
            for group in groups.into_iter().filter(|group| only.is_none_or(|only| only == group.name)) {
                sources.extend(JobSource::of_stream(&stream, Writer::Sender, partition, &group, state));
                partitions_of.entry(group.name).or_default().insert(partition);
            }
        }
        // A group with another kind of name is not Flota's, and has no retries.
        for (name, partitions) in partitions_of.into_iter().filter(|(name, _)| is_name(name)) {
            if state == JobState::Retrying {
                let index = words(["ZRANGE", key::retry_index(topic, &name).as_str(), "0", "-1"]);
                let waiting = self.read(index, parse::partitions).await?;
                sources.extend(waiting.into_iter().map(|partition| JobSource::of_bucket(topic, partition, &name)));
                continue;
            }
            let streams: Vec<Key> = partitions.iter().map(|number| key::retry_stream(topic, *number, &name)).collect();
            let existing = self.existing(&streams, "stream").await?;
            for (stream, partition) in streams.iter().zip(partitions).filter(|(it, _)| existing.contains(it.as_str())) {
                for group in self.groups(stream).await?.iter().filter(|group| group.name == name) {
                    sources.extend(JobSource::of_stream(stream, Writer::Flota, partition, group, state));
                }
            }
        }
        Ok(sources)
    }
}

impl JobSource {
    fn of_stream(stream: &Key, writer: Writer, partition: u32, group: &parse::Group, state: JobState) -> Vec<Self> {
        let kinds: &[Kind] = match (state, group.pending > 0) {
            (JobState::Waiting, true) => &[Kind::Released, Kind::Unread],
            (JobState::Waiting, false) => &[Kind::Unread],
            (JobState::Running, true) => &[Kind::Running],
            _ => &[],
        };
        let source = |&kind: &Kind| {
            let cursor = if kind == Kind::Unread { format!("({}", group.last) } else { "-".into() };
            Self { kind, keys: [stream.clone()].into(), writer, group: Some(group.name.clone()), partition, cursor }
        };
        kinds.iter().map(source).collect()
    }

    fn of_bucket(topic: &str, partition: u32, group: &str) -> Self {
        let bucket = key::retry_bucket(topic, partition, group);
        let (keys, cursor) = ([bucket.items, bucket.bodies].into(), "-inf ".into());
        Self { kind: Kind::Retry, keys, writer: Writer::Flota, group: Some(group.into()), partition, cursor }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.cursor.is_empty()
    }

    /// Examines up to `count` jobs, and at most 1 MiB plus one job. Returns those of `task`, if given, that have one of
    /// `ids`, if there are any.
    pub(super) async fn read(
        &mut self,
        broker: &Broker,
        count: usize,
        task: Option<&str>,
        ids: &[String],
    ) -> Result<Page, Error> {
        let kind = match self.kind {
            Kind::Unread => "unread",
            Kind::Released => "released",
            Kind::Running => "running",
            Kind::Retry => "retry",
        };
        let is_copy = if self.writer == Writer::Flota { "1" } else { "0" };
        let place = [kind, self.group.as_deref().unwrap_or_default(), is_copy, &self.cursor].map(word);
        let args = place.into_iter().chain([count, PAGE_BYTES, VALUE_BYTES].map(word));
        let args = args.chain([word(task.unwrap_or_default())]).chain(ids.iter().map(word));
        let read =
            broker.read(Lua::JobsPage.call(&self.keys, args), |reply| self.parse_page(reply, &broker.info.address));
        let (cursor, page) = match read.await {
            // The group was deleted meanwhile.
            Err(error) if refusal(&error) == Some(ErrorClass::NoGroup) => Default::default(),
            other => other?,
        };
        self.cursor = cursor;
        Ok(page)
    }

    fn parse_page(&self, reply: &Reply, broker: &Endpoint) -> Option<(String, Page)> {
        let parts: Vec<View<'_>> = reply.view().items()?.collect();
        let [now_ms, cursor, last, bytes, jobs] = parts[..] else { return None };
        let now_ms = parse::unsigned(now_ms)?;
        let jobs = jobs.items()?.map(|job| self.parse_job(job, broker, now_ms)).collect::<Option<_>>()?;
        Some((cursor.as_str()?.into(), Page { jobs, last: parse::id(last)?, bytes: parse::unsigned(bytes)? }))
    }

    fn parse_job(&self, job: View<'_>, broker: &Endpoint, now_ms: u64) -> Option<(StreamId, ListedJob)> {
        let parts: Vec<View<'_>> = job.items()?.collect();
        let [rank, fields, size, id, item, consumer, idle_ms, deliveries, task] = parts[..] else { return None };
        let mut entries = EntriesBuilder::new();
        entries.entry(rank, 0, fields).ok()?;
        let (mut entries, is_running) = (entries.finish(), self.kind == Kind::Running);
        if self.keys.iter().any(Key::is_adopted) {
            entries.set_adopted(0);
        }
        let added = |name| entries.field(0, name).filter(|_| self.writer == Writer::Flota).map(text);
        let first_attempt: u32 = added(b"attempt").and_then(|number| number.parse().ok()).unwrap_or(1);
        let deliveries = u32::try_from(deliveries.as_int()?).unwrap_or(u32::MAX);
        let (failed_on, last_error) = added(b"dead-last-error").and_then(|it| failure(&it, first_attempt)).unzip();
        let body = entries.body(0, self.writer);
        let body_size = parse::unsigned(size)?.max(body.len() as u64);
        let job = ListedJob {
            id: text(id.as_bytes()?),
            group: self.group.clone(),
            broker: broker.clone(),
            partition: self.partition,
            attempt: first_attempt.saturating_add(deliveries.saturating_sub(is_running.into())),
            worker: if is_running { Some(text(consumer.as_bytes()?)) } else { failed_on },
            last_error,
            stored_ms: stored::stored_ms(&entries, 0, self.writer, now_ms),
            active_ms: is_running.then_some(now_ms.saturating_sub(parse::unsigned(idle_ms)?)),
            due_ms: (self.kind == Kind::Retry).then_some(entries.id(0).ms),
            body: Bytes::copy_from_slice(if body_size > VALUE_BYTES as u64 { start_of(body) } else { body }),
            body_size,
            key: entries.field(0, b"key").map(Bytes::copy_from_slice),
            task: text(task.as_bytes()?),
            item: text(item.as_bytes()?),
        };
        Some((entries.id(0), job))
    }
}

/// The consumer and the error in `ATTEMPT CONSUMER ERROR`, unless a later attempt has failed without storing its own.
fn failure(field: &str, attempt: u32) -> Option<(String, String)> {
    let (consumer, error) = field.strip_prefix(&format!("{attempt} "))?.split_once(' ')?;
    Some((consumer.into(), error.into()))
}

/// The first [`VALUE_BYTES`], without a final part of a character, which would make text look binary.
fn start_of(body: &[u8]) -> &[u8] {
    let start = &body[..body.len().min(VALUE_BYTES)];
    match core::str::from_utf8(start) {
        Err(error) if error.error_len().is_none() => &start[..error.valid_up_to()],
        _ => start,
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into()
}
