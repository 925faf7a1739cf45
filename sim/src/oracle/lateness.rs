//! Short delays (73): a scheduled message reaches its partition soon after it is due.

use super::{Oracle, Scene, Verdict};
use crate::broker::Change;
use crate::seen::{Host, Seen, What};
use crate::world;

/// Measures from the time at which the producer accepted the message. Invariant 53 covers one that is never moved.
pub(crate) struct Lateness {
    limit_ms: u64,
}

impl Lateness {
    pub(crate) fn new(limit_ms: u64) -> Self {
        Self { limit_ms }
    }
}

impl Oracle for Lateness {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let (Host::Broker(_), What::Changed(change)) = (seen.host, &seen.what) else { return };
        let Change::Added { key, fields, .. } = &**change else { return };
        let is_partition = std::str::from_utf8(key).ok().and_then(flota_core::key::parse_partition).is_some();
        let Some(item) = world::item_in(fields).filter(|_| is_partition) else { return };
        let Some(delay_ms) = scene.plan.work.get(item.0 as usize).and_then(|work| work.delay_ms) else { return };
        let Some((accepted, _)) = scene.ledger.items.get(item.0 as usize).and_then(|state| state.accepted) else {
            return;
        };
        let late_ms = (seen.at.saturating_sub(accepted) / 1_000).saturating_sub(delay_ms);
        if late_ms > self.limit_ms {
            verdict.fail(73, seen.at, seen.host, || {
                format!(
                    "{item} had a delay of {delay_ms} ms and was {late_ms} ms late; the limit is {} ms",
                    self.limit_ms
                )
            });
        }
    }
}
