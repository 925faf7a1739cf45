//! Reduces a failing plan to a small one that violates the same invariant.
//!
//! [`shrink`] repeats passes until one changes nothing. Each pass replaces randomness with constants, removes faults,
//! messages, hosts and subscriptions, and lowers numbers. The shrinker assumes nothing about the cause: it runs each
//! candidate and keeps it only if the same invariant is violated first. Hosts are identified by index, so removing one
//! renumbers those after it.

mod parts;
mod simpler;

use crate::plan::{ExtendedPlan, Plan};

/// Returns the smallest plan found that fails like `plan`, or `plan` itself if it passes.
///
/// `fails` runs a plan and returns the first violated invariant, if any. It is called hundreds of times.
#[must_use]
pub fn shrink(plan: Plan, mut fails: impl FnMut(&Plan) -> Option<u8>) -> Plan {
    let Some(target) = fails(&plan) else { return plan };
    let mut shrinker = Shrinker { best: plan, target, fails };
    for _ in 0..PASSES {
        let before = shrinker.best.clone();
        // Remove randomness first. A large plan has many ways to fail, so one is likely to survive, and later removals
        // then no longer shift the timing of everything else.
        shrinker.calmer();
        shrinker.shorten();
        shrinker.thin(|plan| &mut plan.faults);
        shrinker.thin(|plan| &mut plan.work);
        shrinker.fewer_hosts();
        shrinker.fewer_subscriptions();
        shrinker.plainer_hosts();
        shrinker.fewer_partitions();
        shrinker.plainer_work();
        shrinker.fewer_faults_elsewhere();
        shrinker.plainer_faults();
        if shrinker.best == before && !shrinker.smaller_with_longer_faults() && !shrinker.few_messages() {
            break;
        }
    }
    shrinker.best
}

/// Like [`shrink`], for a plan with extensions. Drops the extensions that the failure does not need first.
#[must_use]
pub fn shrink_extended(mut best: ExtendedPlan, mut fails: impl FnMut(&ExtendedPlan) -> Option<u8>) -> ExtendedPlan {
    let Some(target) = fails(&best) else { return best };
    let faults = best.extensions.permanent_faults.clone();
    let failovers = best.extensions.planned.as_ref().map(|planned| planned.failovers.clone()).unwrap_or_default();
    let mut attempt = |change: &dyn Fn(&mut ExtendedPlan)| {
        let mut candidate = best.clone();
        change(&mut candidate);
        if candidate != best && fails(&candidate) == Some(target) {
            best = candidate;
        }
    };
    attempt(&|plan| plan.extensions.default_prefetch = false);
    attempt(&|plan| plan.extensions.await_receipts = false);
    attempt(&|plan| plan.extensions.namespace = None);
    for fault in &faults {
        attempt(&|plan| plan.extensions.permanent_faults.retain(|other| other != fault));
    }
    for failover in &failovers {
        attempt(&|plan| {
            plan.extensions.planned.iter_mut().for_each(|of| of.failovers.retain(|other| other != failover))
        });
    }
    let ExtendedPlan { plan, extensions } = best;
    // Planned operations name their servers by index, and need their write logs and the time before the faults heal.
    let shape = |plan: &Plan| extensions.planned.is_some().then(|| (plan.brokers.clone(), plan.heal_at_ms));
    let kept = shape(&plan);
    let plan = shrink(plan, |plan| {
        (shape(plan) == kept).then(|| fails(&ExtendedPlan { plan: plan.clone(), extensions: extensions.clone() }))?
    });
    ExtendedPlan { plan, extensions }
}

/// More passes than any plan has needed. The limit ends the loop if two changes undo each other.
const PASSES: usize = 12;

struct Shrinker<F> {
    /// The smallest failing plan so far.
    best: Plan,
    /// The invariant that a candidate must violate first.
    target: u8,
    fails: F,
}

impl<F: FnMut(&Plan) -> Option<u8>> Shrinker<F> {
    /// Keeps a change if the plan still fails with it.
    fn attempt(&mut self, change: impl FnOnce(&mut Plan)) -> bool {
        let mut candidate = self.best.clone();
        change(&mut candidate);
        if candidate == self.best || (self.fails)(&candidate) != Some(self.target) {
            return false;
        }
        self.best = candidate;
        true
    }

    /// Tries to remove ranges of a list: all items, then halves, quarters and so on down to single items.
    fn thin<T>(&mut self, list: fn(&mut Plan) -> &mut Vec<T>) {
        let mut size = list(&mut self.best).len();
        while size > 0 {
            let mut end = list(&mut self.best).len();
            while end > 0 {
                let from = end.saturating_sub(size);
                self.attempt(|plan| drop(list(plan).drain(from..end)));
                end = from;
            }
            size /= 2;
        }
    }

    /// Bisects to the lowest value at which the plan still fails, to within a sixteenth.
    fn lower(&mut self, floor: u64, now: u64, set: impl Fn(&mut Plan, u64)) {
        if now <= floor || self.attempt(|plan| set(plan, floor)) {
            return;
        }
        let (mut holds, mut fails) = (floor, now);
        while fails - holds > 1.max(fails / 16) {
            let middle = holds + (fails - holds) / 2;
            if self.attempt(|plan| set(plan, middle)) {
                fails = middle;
            } else {
                holds = middle;
            }
        }
    }
}

#[cfg(test)]
mod tests;
