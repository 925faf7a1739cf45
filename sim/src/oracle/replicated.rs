//! Replicated sends: invariant 72.
//!
//! The oracle does not read `WAIT` or the replica's position. It compares what a broker held before a failover with what
//! it holds afterwards, and checks that no copy which a producer reported as confirmed is missing.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flota_core::diagnostic::Diagnostic;
use flota_core::reply::StreamId;

use super::ledger::is_scheduled;
use super::{Oracle, Scene, Verdict};
use crate::broker::{Change, msgpack};
use crate::seen::{Host, Item, Line, Seen, What, Word};
use crate::world;

/// One stored copy of a message: its broker, and its entry id or `0-0` if it is scheduled.
type Copy = (u32, Item, StreamId);

const SCHEDULED: StreamId = StreamId { ms: 0, seq: 0 };

#[derive(Default)]
pub(super) struct Replicated {
    /// The copies that the brokers hold, by broker, key, and entry id or hash field.
    held: BTreeMap<(u32, Bytes, Bytes), Copy>,
    /// Copies that a broker held when it failed, and that its successor has not shown yet.
    doubtful: BTreeSet<Copy>,
    lost: BTreeSet<Copy>,
    /// Copies that were trimmed or became due. A scheduled message can be stored again after that.
    removed: BTreeSet<Copy>,
    confirmed: BTreeSet<Copy>,
    /// The connections on which each message was stored.
    written: BTreeSet<(Line, Item)>,
    /// The connections on which a marker was refused. Without it, `WAIT` does not cover a message that was already scheduled.
    unmarked: BTreeSet<Line>,
}

impl Oracle for Replicated {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let is_replicated = |item: Item| scene.ledger.is_replicated(item, scene.plan);
        match (seen.host, &seen.what) {
            (Host::Service(_), What::Done { item, result: Ok(place) }) if is_replicated(*item) => {
                verdict.mark("a replicated send was confirmed");
                self.confirmed.extend(place.broker.map(|broker| (broker, *item, place.entry)));
                self.check(seen, verdict);
            }
            (Host::Broker(_), What::Executed { line, command: Word::Add(Some(item)), refused: None })
                if is_replicated(*item) && !self.written.insert((*line, *item)) =>
            {
                let is_scheduled = scene.plan.work.get(item.0 as usize).is_some_and(|work| work.delay_ms.is_some());
                if !verdict
                    .exempts(is_scheduled && self.unmarked.contains(line), "exempt from 72: a marker was refused")
                {
                    verdict.fail(72, seen.at, seen.host, || {
                        format!(
                            "{item} was stored twice through connection {}; another WAIT would have sufficed",
                            line.0
                        )
                    });
                }
            }
            (Host::Broker(_), What::Executed { line, command: Word::Other("WriteProbe"), refused: Some(_) }) => {
                self.unmarked.insert(*line);
            }
            (Host::Broker(broker), What::Forgot(_)) => {
                self.doubtful.extend(self.held.values().filter(|copy| copy.0 == broker));
                self.held.retain(|_, copy| copy.0 != broker);
            }
            (Host::Broker(broker), What::Changed(change)) => self.changed(broker, change),
            (Host::Broker(broker), What::Up(_)) => {
                for copy in self.doubtful.iter().filter(|copy| copy.0 == broker) {
                    verdict.mark("a failover lost a message that was not confirmed");
                    self.lost.insert(*copy);
                }
                self.doubtful.retain(|copy| copy.0 != broker);
                self.check(seen, verdict);
            }
            _ => {}
        }
    }
}

impl Replicated {
    fn changed(&mut self, broker: u32, change: &Change) {
        let (key, place, stored) = match change {
            Change::Added { key, id, fields } if is_partition(key) => {
                (key, id.to_string().into(), world::item_in(fields).map(|item| (broker, item, *id)))
            }
            Change::Removed { key, id, .. } => (key, id.to_string().into(), None),
            Change::Field { key, field, value } if is_scheduled(key) => {
                let item = value.as_ref().and_then(|packed| world::item_in(&msgpack::texts(packed)?));
                (key, field.clone(), item.map(|item| (broker, item, SCHEDULED)))
            }
            _ => return,
        };
        match stored {
            Some(copy) => {
                self.held.insert((broker, key.clone(), place), copy);
                self.doubtful.remove(&copy);
                self.lost.remove(&copy);
            }
            None => self.removed.extend(self.held.remove(&(broker, key.clone(), place))),
        }
    }

    fn check(&self, seen: &Seen, verdict: &mut Verdict) {
        let is_broken = |copy: &&Copy| self.confirmed.contains(copy) && !self.removed.contains(copy);
        if let Some((broker, item, entry)) = self.lost.iter().find(is_broken) {
            verdict.fail(72, seen.at, seen.host, || {
                format!("{item} was confirmed as replicated ({entry} on broker {broker}), but a failover lost it")
            });
        }
    }
}

pub(super) fn on_diagnostic(diagnostic: &Diagnostic, verdict: &mut Verdict) {
    if diagnostic.code() == "replicas_missing" {
        verdict.mark("missing replicas were reported");
    }
}

fn is_partition(key: &[u8]) -> bool {
    std::str::from_utf8(key).ok().and_then(flota_core::key::parse_partition).is_some()
}
