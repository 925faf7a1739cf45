//! Cached listings of dead letters, scheduled messages, jobs and schedules.
//!
//! Viewers of one topic share a listing, and searches run on the cached copy. Only one listing is read at a time, with a
//! pause after it, so viewers of different topics cannot raise the load on the brokers beyond a fixed limit either.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use flota_core::driver::{Admin, DeadLetter, JobList, JobState, ListedSchedule, ScheduledMessage};
use flota_tokio::{Client, StreamId};
use tokio::time::{Instant, sleep_until, timeout};

use super::changes::missed;
use super::refusal::Refusal;
use crate::fleet::any_ready;

/// The most dead letters in one window.
const WINDOW: usize = 2_000;
/// A listing ends early after this many bytes.
const LISTING_BYTES: usize = 8 << 20;
/// The earliest scheduled messages that are listed.
const SCHEDULED: usize = 200;
/// The first jobs of a state that are listed.
pub(super) const JOBS: usize = 500;
/// The listings kept of each kind.
const CACHED: usize = 8;
/// A listing is reused for this long, even if the topic's count has changed.
const SHORTEST_REUSE: Duration = Duration::from_secs(2);
/// A listing is reused for this long if the topic's count is unchanged.
const LONGEST_REUSE: Duration = Duration::from_secs(15);
/// Up to [`LONGEST_REUSE`], a listing is reused for this many times as long as it took to read. A search for a task is slow.
const REUSE_PER_READ: u32 = 10;
/// The shortest pause between two reads. A read that took longer is followed by a pause of its own length.
const PAUSE: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(12);

/// Consecutive dead letters of a topic, newest first.
pub(super) struct Window {
    pub(super) letters: Vec<Searchable>,
    /// Where the next window starts, if there are older dead letters.
    pub(super) older: Option<StreamId>,
}

/// A dead letter, with its text in lower case.
pub(super) struct Searchable {
    pub(super) letter: DeadLetter,
    pub(super) text: String,
}

/// The jobs that a listing selects.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct JobFilter {
    pub(super) group: Option<String>,
    pub(super) task: Option<String>,
    pub(super) state: JobState,
}

/// A list from the available brokers.
pub(super) struct Partial<T> {
    pub(super) list: T,
    /// The brokers that could not be read.
    pub(super) missed: Vec<String>,
}

pub(super) struct Listings {
    reader: Arc<Reader>,
    dead: Arc<Cache<Window>>,
    scheduled: Arc<Cache<Vec<ScheduledMessage>>>,
    jobs: Arc<Cache<Partial<JobList>>>,
    schedules: Arc<Cache<Partial<Vec<ListedSchedule>>>>,
}

impl Listings {
    pub(super) fn new(client: &Client) -> Self {
        let reader = Reader { client: client.clone(), next_read: Instant::now().into() };
        Self {
            reader: Arc::new(reader),
            dead: Arc::new(Cache(Mutex::default())),
            scheduled: Arc::new(Cache(Mutex::default())),
            jobs: Arc::new(Cache(Mutex::default())),
            schedules: Arc::new(Cache(Mutex::default())),
        }
    }

    /// The window below `before`. `count` is the topic's number of dead letters in the latest reading.
    pub(super) async fn dead_letters(&self, topic: &str, before: Option<StreamId>, count: u64) -> Listing<Window> {
        let (key, topic) = (Key { topic: topic.into(), before, jobs: None }, topic.to_string());
        self.get(&self.dead, key, count, move |admin| read_window(admin, topic, before)).await
    }

    /// The earliest scheduled messages. `count` is the topic's number of them in the latest reading.
    pub(super) async fn scheduled(&self, topic: &str, count: u64) -> Listing<Vec<ScheduledMessage>> {
        let (key, topic) = (Key { topic: topic.into(), before: None, jobs: None }, topic.to_string());
        self.get(&self.scheduled, key, count, move |admin| read_scheduled(admin, topic)).await
    }

    /// The first jobs that match `filter`. Jobs replace each other while their count stays the same, so `taken_ms`, the
    /// time of the latest reading, stands in for the count.
    pub(super) async fn jobs(&self, topic: &str, filter: JobFilter, taken_ms: u64) -> Listing<Partial<JobList>> {
        let (key, topic) = (Key { topic: topic.into(), before: None, jobs: Some(filter.clone()) }, topic.to_string());
        let read = move |admin: Admin| async move {
            let JobFilter { group, task, state } = filter;
            let list = admin.jobs_of_task(&topic, group.as_deref(), task.as_deref(), state, JOBS).await?;
            Ok(Partial { list, missed: missed(&admin) })
        };
        self.get(&self.jobs, key, taken_ms, read).await
    }

    /// The schedules of all topics. `taken_ms` is as for [`jobs`](Self::jobs).
    pub(super) async fn schedules(&self, taken_ms: u64) -> Listing<Partial<Vec<ListedSchedule>>> {
        let read =
            |admin: Admin| async move { Ok(Partial { list: admin.schedules(None).await?, missed: missed(&admin) }) };
        self.get(&self.schedules, Key::default(), taken_ms, read).await
    }

    /// Discards the topic's listings after a change, including one that is being read.
    pub(super) async fn invalidate(&self, topic: &str) {
        let _turn = self.reader.next_read.lock().await;
        self.dead.entries().retain(|entry| entry.key.topic != topic);
        self.scheduled.entries().retain(|entry| entry.key.topic != topic);
        self.jobs.entries().retain(|entry| entry.key.topic != topic);
    }

    async fn get<T, F>(
        &self,
        cache: &Arc<Cache<T>>,
        key: Key,
        count: u64,
        read: impl FnOnce(Admin) -> F + Send + 'static,
    ) -> Listing<T>
    where
        T: Send + Sync + 'static,
        F: Future<Output = Result<T, Refusal>> + Send,
    {
        if let Some(listing) = cache.find(&key, count) {
            return listing;
        }
        let (reader, cache) = (Arc::clone(&self.reader), Arc::clone(cache));
        let (reply, listing) = tokio::sync::oneshot::channel();
        // In a task of its own, so that a viewer who disconnects does not waste a read that has begun.
        tokio::spawn(async move {
            let mut next_read = reader.next_read.lock().await;
            if reply.is_closed() {
                return;
            }
            let listing = match cache.find(&key, count) {
                Some(listing) => listing,
                None => {
                    sleep_until(*next_read).await;
                    let started = Instant::now();
                    let listing = reader.read(read).await;
                    let took = started.elapsed();
                    *next_read = Instant::now() + took.clamp(PAUSE, SHORTEST_REUSE);
                    cache.insert(Entry { key, count, read: Instant::now(), took, listing: listing.clone() });
                    listing
                }
            };
            let _ = reply.send(listing);
        });
        listing.await.unwrap_or_else(|_| Err(Refusal::unavailable("internal", "the listing was interrupted")))
    }
}

/// Failures are cached too, so that viewers do not repeat a failing read.
type Listing<T> = Result<Arc<T>, Refusal>;

struct Reader {
    client: Client,
    /// The earliest start of the next read. Its lock is held during a read.
    next_read: tokio::sync::Mutex<Instant>,
}

impl Reader {
    async fn read<T, F: Future<Output = Result<T, Refusal>>>(&self, read: impl FnOnce(Admin) -> F) -> Listing<T> {
        let late = |_| Refusal::unavailable("timeout", "the brokers did not answer in time");
        timeout(TIMEOUT, read(available_admin(&self.client)?)).await.map_err(late)?.map(Arc::new)
    }
}

/// An admin handle that skips unavailable brokers. Fails if no broker is ready, where an admin call would wait.
pub(super) fn available_admin(client: &Client) -> Result<Admin, Refusal> {
    if any_ready(&client.fleet()) {
        Ok(client.admin().allow_partial())
    } else {
        Err(Refusal::unavailable("no_broker", "no broker is reachable"))
    }
}

#[derive(Default, PartialEq, Eq)]
struct Key {
    topic: String,
    before: Option<StreamId>,
    jobs: Option<JobFilter>,
}

struct Entry<T> {
    key: Key,
    count: u64,
    read: Instant,
    took: Duration,
    listing: Listing<T>,
}

/// Oldest first.
struct Cache<T>(Mutex<VecDeque<Entry<T>>>);

impl<T> Cache<T> {
    fn find(&self, key: &Key, count: u64) -> Option<Listing<T>> {
        let entries = self.entries();
        let entry = entries.iter().find(|entry| entry.key == *key)?;
        let reuse = match entry.listing {
            Ok(_) if entry.count == count => LONGEST_REUSE,
            Ok(_) => (entry.took * REUSE_PER_READ).clamp(SHORTEST_REUSE, LONGEST_REUSE),
            Err(_) => SHORTEST_REUSE,
        };
        (entry.read.elapsed() < reuse).then(|| entry.listing.clone())
    }

    fn insert(&self, entry: Entry<T>) {
        let mut entries = self.entries();
        entries.retain(|old| old.key != entry.key && old.read.elapsed() < LONGEST_REUSE);
        if entries.len() == CACHED {
            entries.pop_front();
        }
        entries.push_back(entry);
    }

    fn entries(&self) -> MutexGuard<'_, VecDeque<Entry<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn read_window(admin: Admin, topic: String, before: Option<StreamId>) -> Result<Window, Refusal> {
    let mut newest = admin.newest_dead_letters(&topic, before).await?;
    let (mut letters, mut bytes) = (Vec::<Searchable>::new(), 0);
    while let Some(letter) = newest.next().await? {
        // Brokers can have equal entry ids. These stay in one window, because the next starts below its last id.
        let last = letters.last().map(|last| last.letter.entry);
        if (letters.len() >= WINDOW || bytes >= LISTING_BYTES) && last != Some(letter.entry) {
            return Ok(Window { letters, older: last });
        }
        let text = searchable_text(&letter);
        bytes += text.len();
        letters.push(Searchable { letter, text });
    }
    Ok(Window { letters, older: None })
}

async fn read_scheduled(admin: Admin, topic: String) -> Result<Vec<ScheduledMessage>, Refusal> {
    let size = |message: &ScheduledMessage| {
        let headers: usize = message.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        message.body.len() + message.key.as_ref().map_or(0, |key| key.len()) + headers
    };
    let mut selection = admin.earliest_scheduled(&topic, SCHEDULED).await?;
    let (mut messages, mut bytes) = (Vec::new(), 0);
    while bytes < LISTING_BYTES
        && let Some(page) = selection.next_page().await?
    {
        bytes += page.iter().map(size).sum::<usize>();
        messages.extend(page);
    }
    Ok(messages)
}

pub(super) fn searchable_text(letter: &DeadLetter) -> String {
    let mut parts = vec![letter.id.as_bytes(), letter.group.as_bytes(), letter.reason.as_bytes(), &letter.body];
    parts.extend(letter.key.as_deref());
    parts.extend(letter.headers.iter().flat_map(|(name, value)| [name.as_bytes(), value]));
    String::from_utf8_lossy(&parts.join(&b'\n')).to_lowercase()
}
