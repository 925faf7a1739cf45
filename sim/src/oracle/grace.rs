//! Invariant 79: a shutdown ends no accepted send before its grace period is over.

use std::collections::BTreeMap;

use flota_core::op::{NotSent, OpError};

use super::track::{mono_us, seconds};
use super::{Oracle, Scene, Verdict};
use crate::plan::Fidelity;
use crate::seen::{Host, Seen, What};

#[derive(Default)]
pub(super) struct Grace {
    /// The earliest end of each stopping process's grace period, by its own clock.
    ends: BTreeMap<u32, u64>,
}

impl Oracle for Grace {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Host::Service(service) = seen.host else { return };
        let now = || mono_us(scene.plan, service, seen.at);
        let left = self.ends.get(&service).map_or(0, |end| end.saturating_sub(now()));
        match &seen.what {
            What::Born(_) => drop(self.ends.remove(&service)),
            What::Stopping { grace_us } => drop(self.ends.insert(service, now() + grace_us)),
            _ if left == 0 => {}
            What::Done { result: Ok(_), .. } => verdict.mark("a send was stored during a shutdown"),
            What::Done { item, result: Err(OpError::NotSent(NotSent::Stopping)) } if !may_hold_back(scene) => {
                verdict.fail(79, seen.at, seen.host, || {
                    format!("the shutdown failed {item} with {} of its grace period left", seconds(left))
                });
            }
            _ => {}
        }
    }
}

/// Whether a client may have sends that wait for room in its backlog. It has not accepted them, which is not observable.
fn may_hold_back(scene: &Scene<'_>) -> bool {
    scene.plan.fidelity == Fidelity::Full && (scene.plan.knobs.backlog_ops as usize) < scene.plan.work.len()
}
