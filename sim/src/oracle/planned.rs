//! Planned operations: a drained broker can be deleted (74), and consumers do not notice that a message moved (75).

mod moved;
mod retired;

use super::copies::SLACK_US;
use super::{Oracle, Scene};
use crate::plan::{Chore, Planned, Trouble, Work};
use crate::seen::Item;

/// How long services need to reconnect after a fault or a failover, in microseconds.
const RECOVERY_US: u64 = 4_000_000;

pub(super) fn oracles(planned: &Planned, shutdown_drain_ms: Option<u64>) -> [Box<dyn Oracle>; 2] {
    [Box::new(retired::Retired::new(planned)), Box::new(moved::Moved::new(planned, shutdown_drain_ms))]
}

fn work<'a>(item: Item, scene: &Scene<'a>) -> Option<&'a Work> {
    scene.plan.work.get(item.0 as usize)
}

/// The drained brokers, each with the earliest start of its drain.
fn drains(scene: &Scene<'_>) -> impl Iterator<Item = (u32, u64)> {
    scene.plan.services.iter().flat_map(|service| &service.errands).filter_map(|errand| match errand.what {
        Chore::Empty { broker } => Some((broker, errand.from_ms * 1_000)),
        _ => None,
    })
}

fn first_drain(scene: &Scene<'_>) -> u64 {
    drains(scene).map(|(_, from)| from).min().unwrap_or(u64::MAX)
}

/// Whether a selected fault was active between two true times, or shortly before. An absent group is not a fault.
pub(super) fn has_fault(from: u64, until: u64, scene: &Scene<'_>, is_selected: impl Fn(&Trouble) -> bool) -> bool {
    scene.plan.faults.iter().filter(|fault| is_selected(&fault.what)).any(|fault| {
        let is_absence = matches!(fault.what, Trouble::ServiceCrash { .. } | Trouble::ServiceStop { .. })
            && fault.until_ms() >= scene.plan.heal_at_ms;
        !is_absence && fault.at_ms * 1_000 <= until + SLACK_US && from <= fault.until_ms() * 1_000 + RECOVERY_US
    })
}
