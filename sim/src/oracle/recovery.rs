//! The messages of a dead list consumer return to their queue in time, however large the keyspace is (30).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Oracle, Scene, Verdict};
use crate::broker::Change;
use crate::seen::{Host, Seen, What};

/// How long a lease key may last after it was created and all faults have healed, in microseconds: the 101 s that the
/// manual promises, and the time for a scan on a slow network.
const LIMIT_US: u64 = 130_000_000;

#[derive(Default)]
pub(crate) struct Recovering {
    /// When each lease key was created, by broker.
    leases: BTreeMap<(u32, Bytes), u64>,
}

impl Oracle for Recovering {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        match (seen.host, &seen.what) {
            (Host::Broker(broker), What::Forgot(_)) => self.leases.retain(|(of, _), _| *of != broker),
            (Host::Broker(broker), What::Changed(change)) => {
                let Change::Queue { key, messages } = &**change else { return };
                let name = String::from_utf8_lossy(key);
                if !messages.is_empty() && name.contains(":worker:") {
                    self.leases.entry((broker, key.clone())).or_insert(seen.at);
                } else if let Some(created) = self.leases.remove(&(broker, key.clone())) {
                    let age = seen.at.saturating_sub(created.max(scene.plan.heal_at_ms * 1_000));
                    if age > LIMIT_US {
                        verdict.fail(30, seen.at, seen.host, || {
                            format!("the lease {name} was requeued after {} s without faults", age / 1_000_000)
                        });
                    }
                }
            }
            _ => {}
        }
    }
}
