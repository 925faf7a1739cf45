//! Invariant 67: a stream whose entries all groups have acknowledged becomes empty, without further traffic.
//!
//! Only whole streams are judged, because approximate trimming keeps every node that holds an unfinished entry.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::oracle::track::seconds;
use crate::oracle::{Scene, StreamState, Verdict};
use crate::seen::Host;

/// Acknowledged entries are kept for this long after they were stored, except in retry streams.
const RETENTION_US: u64 = 60_000_000;
/// The trim period of 15 s, and time for a restarted consumer to connect and get its leases.
const TRIM_US: u64 = 30_000_000;

#[derive(Default)]
pub(super) struct Freeing {
    /// The time since which each non-empty stream has been fully acknowledged, by broker and key.
    acknowledged: BTreeMap<(u32, Bytes), u64>,
}

impl Freeing {
    /// Returns whether all acknowledged streams are empty.
    pub(super) fn check(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) -> bool {
        let before = std::mem::take(&mut self.acknowledged);
        for (id @ (broker, key), stream) in &scene.ledger.streams {
            if stream.entries.is_empty() && before.contains_key(id) {
                verdict.mark("an acknowledged stream was emptied");
            }
            let Some(stored_at) = newest_if_acknowledged(stream).filter(|_| scene.ledger.stays_readable(*broker))
            else {
                continue;
            };
            let since = before.get(id).copied().unwrap_or(scene.at);
            self.acknowledged.insert(id.clone(), since);
            let kept_until = stored_at + if stream.retries_of.is_some() { 0 } else { RETENTION_US };
            if scene.at > since.max(kept_until).max(scene.plan.heal_at_ms * 1000) + TRIM_US {
                verdict.fail(67, scene.at, Host::Broker(*broker), || {
                    let (key, count, age) = (String::from_utf8_lossy(key), stream.entries.len(), scene.at - since);
                    format!("{key} still holds {count} entries that all groups acknowledged {} ago", seconds(age))
                });
            }
        }
        self.acknowledged.is_empty()
    }
}

/// The time at which the newest entry was stored, if every group has acknowledged all entries.
fn newest_if_acknowledged(stream: &StreamState) -> Option<u64> {
    let (id, entry) = stream.entries.last_key_value()?;
    let finished = stream.groups.values().all(|group| group.pending.is_empty() && group.last >= *id);
    (stream.partition.is_some() && !stream.groups.is_empty() && finished).then_some(entry.at)
}
