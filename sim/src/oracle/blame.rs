//! Only a message's own failures use its attempts (78).

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use flota_core::output::BrokerChange;

use super::{Oracle, Scene, Verdict};
use crate::broker::Change;
use crate::plan::{Fault, Trouble, Workers};
use crate::seen::{Given, Host, Item, Seen, What};
use crate::world;

/// Assumes that every message is good, except those that crash every worker.
pub(super) struct Blame {
    trouble: Workers,
    /// The services that have reported a broker as not ready.
    have_noticed: BTreeSet<u32>,
}

impl Blame {
    pub(super) fn new(trouble: Workers) -> Self {
        Self { trouble, have_noticed: BTreeSet::new() }
    }

    /// Whether the running command is from a worker whose connection has outlasted a freeze of the broker. To that worker,
    /// the freeze is a pause of the message's owner.
    fn has_missed_freeze(&self, broker: u32, scene: &Scene<'_>) -> bool {
        let by = scene.ledger.hands.running_for(broker).and_then(|line| scene.lines.service_of(line));
        let is_freeze = |fault: &Fault| fault.what == Trouble::BrokerPause { broker } && fault.at_ms * 1_000 < scene.at;
        by.is_some_and(|by| !self.have_noticed.contains(&by)) && scene.plan.faults.iter().any(is_freeze)
    }
}

impl Oracle for Blame {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let hands = &scene.ledger.hands;
        match (seen.host, &seen.what) {
            (Host::Service(service), What::Fleet { change: BrokerChange::Unready(_), .. }) => {
                self.have_noticed.insert(service);
            }
            (Host::Broker(broker), What::Changed(change)) => {
                let Change::Added { fields, .. } = &**change else { return };
                let Some(item) = world::item_in(fields).filter(|item| is_dead(*item, scene)) else { return };
                if is_poison(item, scene) {
                    return verdict.mark("a message that crashes every worker was dead-lettered");
                }
                if verdict.exempts(self.has_missed_freeze(broker, scene), "exempt from 78: a freeze went unnoticed") {
                    return;
                }
                verdict.fail(78, seen.at, seen.host, || {
                    let deliveries = hands.iter().filter(|hand| hand.item == Some(item)).count();
                    format!("{item} was dead-lettered after {deliveries} deliveries, although a healthy worker can handle it")
                });
            }
            (Host::Service(service), What::Settled { hand, verdict: Given::Done, live: true }) => {
                let Some(done) = hands.hand(service, *hand) else { return };
                let is_repeat = || hands.iter().any(|hand| hand.item == done.item && hand.at < done.at);
                let began_before = |fault: &Fault| done.at < fault.at_ms * 1_000;
                let spans_outage =
                    scene.plan.faults.iter().any(|of| began_before(of) && of.until_ms() * 1_000 < seen.at);
                match self.trouble {
                    Workers::Broken if is_repeat() => {
                        verdict.mark("a healthy worker finished what a broken one failed")
                    }
                    Workers::Restarts if is_repeat() => verdict.mark("a job that a stop interrupted was finished"),
                    Workers::Outage if spans_outage => verdict.mark("a job ran through an outage"),
                    _ => {}
                }
            }
            _ => {}
        }
    }

    fn end(&mut self, scene: &Scene<'_>, verdict: &mut Verdict) {
        for (state, item) in scene.ledger.items.iter().zip((0u32..).map(Item)) {
            let is_stored = matches!(state.done, Some((_, Ok(_)))) && !state.forgotten;
            if is_stored && is_poison(item, scene) && !is_dead(item, scene) {
                verdict
                    .fail(78, scene.at, Host::World, || format!("{item} crashes every worker, but is no dead letter"));
            }
        }
    }
}

fn is_poison(item: Item, scene: &Scene<'_>) -> bool {
    scene.plan.work.get(item.0 as usize).is_some_and(|work| work.fate == Workers::POISON)
}

fn is_dead(item: Item, scene: &Scene<'_>) -> bool {
    scene.ledger.items.get(item.0 as usize).is_some_and(|state| state.dead > 0)
}
