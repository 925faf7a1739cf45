//! Invariant 71: a slow broker does not delay the calls that other brokers carry, in the caller or in the server.

use std::collections::BTreeMap;

use super::{NOTICE_MS, clearly_slow};
use crate::oracle::{Oracle, Scene, Verdict};
use crate::plan::{Plan, Slowdown, Unequal};
use crate::seen::{Host, Seen, What};

/// The part of the calls that may be as late as the slow broker, in percent. It includes the probes.
const LATE_PERCENT: u64 = 8;
/// Fewer calls are not judged.
const LEAST_CALLS: u64 = 50;

pub(super) struct Replies {
    slow: Vec<Slowdown>,
    /// The start of each open call that is judged and the least delay of a slow broker then, by service and number.
    open: BTreeMap<(u32, u64), (u64, u64)>,
    ended: u64,
    late: u64,
}

impl Replies {
    pub(super) fn new(unequal: &Unequal, plan: &Plan) -> Self {
        Self { slow: clearly_slow(unequal, plan), open: BTreeMap::new(), ended: 0, late: 0 }
    }
}

impl Oracle for Replies {
    fn see(&mut self, seen: &Seen, _: &Scene<'_>, _: &mut Verdict) {
        match (seen.host, &seen.what) {
            (Host::Service(service), What::Called { number, .. }) => {
                let is_noticed = |slow: &&Slowdown| (slow.at_ms + NOTICE_MS..slow.until_ms).contains(&(seen.at / 1000));
                if let Some(delay_us) = self.slow.iter().filter(is_noticed).map(|slow| slow.kind.delay_us()).min() {
                    self.open.insert((service, *number), (seen.at, delay_us));
                }
            }
            (Host::Service(service), What::CallEnded { number, .. }) => {
                if let Some((at, delay_us)) = self.open.remove(&(service, *number)) {
                    self.ended += 1;
                    self.late += u64::from(seen.at - at >= delay_us);
                }
            }
            _ => {}
        }
    }

    fn end(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Self { ended, late, .. } = *self;
        if ended < LEAST_CALLS {
            return;
        }
        if late * 100 <= ended * LATE_PERCENT {
            return verdict.mark("calls were prompt beside a slow broker");
        }
        verdict.fail(71, scene.at, Host::World, || {
            format!("{late} of {ended} calls took as long as a slow broker's replies; the limit is {LATE_PERCENT}%")
        });
    }
}
