//! Scheduled messages (53): each waits on the broker that it was sent to, is moved once when it is due, and is never
//! lost.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use flota_core::key::parse_partition;
use flota_core::script::Script;

use super::consumer::is_recovering;
use super::ledger::{field, is_scheduled};
use super::{Oracle, Scene, Verdict};
use crate::broker::{Change, msgpack};
use crate::plan::{Plan, Trouble};
use crate::seen::{Host, Item, Seen, What, Word};
use crate::world;

pub(crate) struct Scheduling {
    /// Each broker's clock offset from simulated time, in milliseconds.
    clocks: Vec<i64>,
    /// The scheduled messages, by broker, bucket and message id. Kept after the move, because a crash may undo the
    /// move.
    put: BTreeMap<(u32, Bytes, Bytes), Put>,
    /// The ids of the messages that the running script has moved, by broker.
    moved: BTreeMap<u32, Vec<Bytes>>,
}

/// A message that is or was scheduled.
#[derive(Clone, Copy, Debug)]
struct Put {
    /// The simulated time at which it was stored, in microseconds.
    at: u64,
    /// The broker's clock offset at that time.
    clock_ms: i64,
    /// The minimum remaining delay at that time, in milliseconds.
    delay_ms: i64,
}

/// How much faster than simulated time a process's clock may run, in percent.
const DRIFT: u64 = 2;

impl Scheduling {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            clocks: plan.brokers.iter().map(|broker| broker.offset_ms).collect(),
            put: BTreeMap::new(),
            moved: BTreeMap::new(),
        }
    }
}

impl Oracle for Scheduling {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        match (seen.host, &seen.what) {
            (Host::World, What::FaultBegins(fault)) => {
                if let Some(Trouble::BrokerStep { broker, by_ms }) =
                    scene.plan.faults.get(*fault as usize).map(|fault| &fault.what)
                    && let Some(clock) = self.clocks.get_mut(*broker as usize)
                {
                    *clock += by_ms;
                }
            }
            (Host::Broker(broker), What::Forgot(_)) => {
                if let Some(original) = scene.ledger.original_of(broker) {
                    let inherited = self.put.clone().into_iter().filter(|((of, ..), _)| *of == original);
                    self.put.extend(inherited.map(|((_, key, id), put)| ((broker, key, id), put)));
                }
            }
            (Host::Broker(broker), What::Executed { .. }) => drop(self.moved.remove(&broker)),
            (Host::Broker(broker), What::Changed(change)) if !is_recovering(scene.ledger, broker) => match &**change {
                Change::Added { key, fields, .. } => self.added(broker, key, fields, scene, verdict),
                Change::Field { key, field, value } if is_scheduled(key) => match value {
                    Some(packed) => self.put(broker, key, field, packed, scene),
                    None => self.taken_out(broker, key, field, scene, verdict),
                },
                _ => {}
            },
            _ => {}
        }
    }

    fn late(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        for ((broker, bucket), items) in scene.ledger.waiting.iter().filter(|((_, bucket), _)| is_scheduled(bucket)) {
            for id in items.keys() {
                let Some(put) = self.put.get(&(*broker, bucket.clone(), id.clone())) else { continue };
                let elapsed = self.elapsed_ms(*broker, put, scene.at);
                if elapsed > put.delay_ms {
                    verdict.fail(53, scene.at, Host::Broker(*broker), || {
                        let (due, bucket) = (put.delay_ms, String::from_utf8_lossy(bucket));
                        format!(
                            "a message in {bucket} was due after {due} ms, but has not been moved after {elapsed} ms"
                        )
                    });
                }
            }
        }
    }
}

impl Scheduling {
    fn elapsed_ms(&self, broker: u32, since: &Put, at: u64) -> i64 {
        let clock = self.clocks.get(broker as usize).copied().unwrap_or(0);
        i64::try_from((at - since.at) / 1000).unwrap_or(i64::MAX) + clock - since.clock_ms
    }

    fn put(&mut self, broker: u32, bucket: &Bytes, id: &Bytes, packed: &Bytes, scene: &Scene<'_>) {
        let Some(item) = msgpack::texts(packed).and_then(|fields| world::item_in(&fields)) else { return };
        let accepted = scene.ledger.items.get(item.0 as usize).and_then(|state| state.accepted);
        let waited_us = accepted.map_or(0, |(at, _)| scene.at.saturating_sub(at)) * (100 + DRIFT) / 100;
        let waited = i64::try_from(waited_us / 1000).unwrap_or(i64::MAX);
        let delay_ms = delay_ms(item, scene).saturating_sub(waited).max(0);
        let clock_ms = self.clocks.get(broker as usize).copied().unwrap_or(0);
        self.put.insert((broker, bucket.clone(), id.clone()), Put { at: scene.at, clock_ms, delay_ms });
    }

    /// Checks that a delayed message is not added to its partition early.
    fn added(&mut self, broker: u32, key: &Bytes, fields: &[Bytes], scene: &Scene<'_>, verdict: &mut Verdict) {
        let host = Host::Broker(broker);
        let Some(item) = world::item_in(fields) else { return };
        if std::str::from_utf8(key).ok().and_then(parse_partition).is_none() || delay_ms(item, scene) == 0 {
            return;
        }
        // Invariant 52 covers a retry that is added to a partition.
        if field(fields, b"attempt").is_some() {
            return;
        }
        if scene.ledger.hands.running(broker) != Some(Word::Script(Script::Move)) {
            return verdict.fail(53, scene.at, host, || {
                format!("{item} was stored immediately despite its delay of {} ms", delay_ms(item, scene))
            });
        }
        let Some(id) = field(fields, b"id") else { return };
        let waits = scene.ledger.waiting.iter().filter(|((of, bucket), _)| *of == broker && is_scheduled(bucket));
        let found = waits.filter(|(_, items)| items.contains_key(id)).map(|((_, bucket), _)| bucket).next();
        let again = self.moved.get(&broker).is_some_and(|moved| moved.contains(id));
        let put = found.and_then(|bucket| self.put.get(&(broker, bucket.clone(), id.clone())).copied());
        let Some(put) = put.filter(|_| !again) else {
            return verdict.fail(53, scene.at, host, || {
                format!("{item} was moved to its partition, but it was not scheduled or was already moved")
            });
        };
        self.moved.entry(broker).or_default().push(id.clone());
        let elapsed = self.elapsed_ms(broker, &put, scene.at);
        // The producer, the server and this oracle each round down to whole milliseconds.
        if elapsed + 3 < put.delay_ms {
            return verdict.fail(53, scene.at, host, || {
                format!("{item} was moved after {elapsed} ms of server time; it was due after {} ms", put.delay_ms)
            });
        }
        verdict.mark("scheduled message due and moved");
    }

    /// Checks that a message that leaves its bucket is added to its partition by the same script.
    fn taken_out(&self, broker: u32, bucket: &Bytes, id: &Bytes, scene: &Scene<'_>, verdict: &mut Verdict) {
        if !self.moved.get(&broker).is_some_and(|moved| moved.contains(id)) {
            verdict.fail(53, scene.at, Host::Broker(broker), || {
                let (id, bucket) = (String::from_utf8_lossy(id), String::from_utf8_lossy(bucket));
                format!("{id} is lost: it was removed from {bucket} but not added to its partition")
            });
        }
    }
}

fn delay_ms(item: Item, scene: &Scene<'_>) -> i64 {
    let work = scene.plan.work.get(item.0 as usize);
    work.and_then(|work| i64::try_from(work.delay_ms?).ok()).unwrap_or(0)
}
