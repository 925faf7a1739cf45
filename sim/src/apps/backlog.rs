//! Finds the unfinished messages in the brokers' data. `docs/wire.md` describes the keys.

use bytes::Bytes;
use flota_core::key;
use flota_core::reply::StreamId;

use super::Sent;
use crate::broker::{Db, Object, ServerTime, Stream};
use crate::clock::EPOCH_MS;
use crate::world::hosting::Hosting;

/// The work that is left. Messages without a consumer group or list consumer are not work, nor are those of a paused group.
#[derive(Default)]
pub(super) struct Backlog {
    /// Describes a message that is in flight, or could be delivered now.
    pub(super) ready: Option<String>,
    /// The true time at which the first retry or scheduled message is due, in microseconds.
    pub(super) due: Option<u64>,
}

impl Backlog {
    pub(super) fn of(world: &Hosting) -> Self {
        let mut backlog = Self::default();
        let (prefix, at) = (world.key_prefix(), ServerTime(EPOCH_MS as u64 * 1_000 + world.now()));
        for (broker, db) in world.stores() {
            let data = Data { db, prefix: &prefix, at };
            for (key, item) in db.live(at) {
                let Some(key) = std::str::from_utf8(key).ok().and_then(|key| key.strip_prefix(&prefix)) else {
                    continue;
                };
                if let Some(what) = data.ready(key, &item.object) {
                    backlog.ready.get_or_insert_with(|| format!("{what} on broker {broker}"));
                }
                backlog.due = backlog.due.into_iter().chain(data.due(key, &item.object)).min();
            }
        }
        backlog
    }
}

/// One broker's data.
struct Data<'a> {
    db: &'a Db,
    /// The namespace, which the keys that are passed to methods lack.
    prefix: &'a str,
    at: ServerTime,
}

impl Data<'_> {
    fn ready(&self, key: &str, object: &Object) -> Option<String> {
        match object {
            Object::Stream(stream) => {
                let topic = key::parse_partition(key).map(|(topic, _)| topic);
                // The partition of an adopted stream is only a marker.
                let adopted = topic.and_then(key::adopted_stream).and_then(|key| self.db.peek(key.as_bytes(), self.at));
                let adopted = adopted.map(|item| &item.object);
                let stream = if let Some(Object::Stream(adopted)) = adopted { adopted } else { stream };
                self.unfinished(topic.or(key::parse_retry_stream(key).map(|(topic, ..)| topic))?, stream)
            }
            // An empty string keeps a server's list of requests in place.
            Object::List(requests) if key.starts_with("req:") && !requests.iter().all(Bytes::is_empty) => {
                Some(format!("a request in {key} has no reply"))
            }
            Object::List(_) if key.contains(":worker:") || self.has_list_consumers(key) => {
                Some(format!("a message in the list {key} is not acknowledged"))
            }
            _ => None,
        }
    }

    fn unfinished(&self, topic: &str, stream: &Stream) -> Option<String> {
        stream.groups().iter().find_map(|(name, group)| {
            let name = String::from_utf8_lossy(name);
            let unread = || stream.range(group.last(), StreamId::MAX).map(|(id, _)| id).find(|id| *id > group.last());
            let (id, verb) = match group.pending().keys().next() {
                Some(id) => (*id, "acknowledged"),
                None => (unread()?, "read"),
            };
            let body = stream.entry(id).map_or_else(|| id.to_string(), |fields| Sent::new(fields).quoted());
            self.is_active(topic, Some(&name)).then(|| format!("group {name} has not {verb} {body} in {topic}"))
        })
    }

    fn due(&self, key: &str, object: &Object) -> Option<u64> {
        let Object::Zset(waiting) = object else { return None };
        let has_consumers = match key.split(':').collect::<Vec<_>>()[..] {
            ["streaming", "mq", "delay", topic, _partition] => self.is_active(topic, None),
            ["streaming", "mq", "retry", topic, group, _partition] => self.is_active(topic, Some(group)),
            _ => self.has_list_consumers(key.strip_suffix(":delayed")?),
        };
        let (_, due_ms) = waiting.iter().next().filter(|_| has_consumers)?;
        Some(((due_ms as i64).saturating_sub(EPOCH_MS).max(0) as u64).saturating_mul(1_000))
    }

    /// Whether this group of a topic, or any, exists and is not paused.
    fn is_active(&self, topic: &str, group: Option<&str>) -> bool {
        let Some(Object::Hash(groups)) = self.get(key::groups(topic).as_str()) else { return false };
        groups.iter().filter(|(name, _)| group.is_none_or(|group| *name == group)).any(|(_, entry)| {
            let entry = String::from_utf8_lossy(entry);
            let turns = entry.split(' ').nth(3).and_then(|turns| turns.parse::<u64>().ok()).unwrap_or(0);
            entry.contains(" live ") && turns.is_multiple_of(2)
        })
    }

    fn has_list_consumers(&self, queue: &str) -> bool {
        self.get(&format!("streaming:mq:list:{queue}:consumers")).is_some()
    }

    fn get(&self, key: &str) -> Option<&Object> {
        self.db.peek(format!("{}{key}", self.prefix).as_bytes(), self.at).map(|item| &item.object)
    }
}
