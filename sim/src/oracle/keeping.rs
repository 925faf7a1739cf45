//! Unacknowledged entries are not removed by trimming (47) or by deleting their consumer (36).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flota_core::reply::StreamId;
use flota_core::script::Script;

use super::consumer::is_recovering;
use super::{Oracle, Scene, Verdict};
use crate::broker::{Change, Why};
use crate::seen::{Host, Seen, What, Word};

/// Tracks the group registries of each broker.
#[derive(Default)]
pub(crate) struct Keeping {
    /// The groups that must receive every message, by broker and registry key.
    registered: BTreeMap<(u32, Bytes), BTreeSet<Bytes>>,
}

impl Oracle for Keeping {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let (Host::Broker(broker), What::Changed(change)) = (seen.host, &seen.what) else { return };
        match &**change {
            Change::Field { key, field, value } if is_registry(key) => {
                let groups = self.registered.entry((broker, key.clone())).or_default();
                if value.as_ref().is_some_and(|value| value.windows(6).any(|word| word == b" live ")) {
                    groups.insert(field.clone());
                } else {
                    groups.remove(field);
                }
            }
            Change::HashGone { key } => drop(self.registered.remove(&(broker, key.clone()))),
            Change::Removed { key, id, why: Why::Trimmed }
                if !is_recovering(scene.ledger, broker)
                    && scene.ledger.hands.running(broker) == Some(Word::Script(Script::Trim)) =>
            {
                self.trimmed(broker, key, *id, scene, verdict);
            }
            Change::ConsumerGone { key, group, consumer, pending: 1.. } if !is_recovering(scene.ledger, broker) => {
                verdict.fail(36, scene.at, Host::Broker(broker), || {
                    let [key, group, consumer] = [key, group, consumer].map(|name| String::from_utf8_lossy(name));
                    format!("{consumer} was deleted from group {group} of {key} while it had pending entries")
                });
            }
            _ => {}
        }
    }
}

impl Keeping {
    fn trimmed(&self, broker: u32, key: &Bytes, id: StreamId, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(stream) = scene.ledger.streams.get(&(broker, key.clone())) else { return };
        verdict.mark("a message that all had done with was trimmed");
        let registry = match (&stream.partition, &stream.retries_of) {
            (Some((topic, _)), None) => flota_core::key::groups(topic),
            // A retry stream belongs to one group, which already exists on it.
            _ => flota_core::key::nothing(),
        };
        let topic = stream.partition.as_ref().map(|(topic, _)| topic.as_str());
        let is_capped = topic.is_some_and(|topic| scene.plan.knobs.cap_of_named(topic).is_some());
        let registered = self.registered.get(&(broker, Bytes::copy_from_slice(registry.as_str().as_bytes())));
        let absent = registered.into_iter().flatten().find(|group| !stream.groups.contains_key(*group));
        let needs = stream.groups.iter().find(|(_, state)| id > state.last || state.pending.contains_key(&id));
        let (group, why) = match (absent, needs) {
            (Some(group), _) => (group, "is registered but not yet created on this stream"),
            // Invariant 35 covers the entries that a cap removes.
            (None, Some(_)) if is_capped => return,
            (None, Some((group, _))) => (group, "has not acknowledged it"),
            (None, None) => return,
        };
        verdict.fail(47, scene.at, Host::Broker(broker), || {
            let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
            format!("entry {id} of {key} was trimmed although group {group} {why}")
        });
    }
}

fn is_registry(key: &[u8]) -> bool {
    key.starts_with(b"streaming:mq:topic:") && key.ends_with(b":groups")
}
