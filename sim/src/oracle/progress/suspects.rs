//! Tracks when a service may not claim a suspect, because it runs only one at a time over all its topics.

use std::collections::BTreeMap;

use flota_core::script::Script;

use crate::oracle::hands::HandState;
use crate::oracle::quiet::Quiet;
use crate::oracle::routing::broker_of;
use crate::oracle::track::{News, Wire};
use crate::oracle::{Scene, Verdict};
use crate::seen::{Given, Host, Seen, What, Word};

#[derive(Default)]
pub(super) struct Suspects {
    /// The time until which each service may have a suspect.
    until: BTreeMap<u32, u64>,
}

impl Suspects {
    pub(super) fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Host::Service(service) = seen.host else { return };
        let knobs = &scene.plan.knobs;
        match (&seen.what, scene.lines.news()) {
            (What::Died(_), _) => drop(self.until.remove(&service)),
            // A suspect stays with its consumer during the delay of a blocking retry.
            (What::Settled { hand, verdict: Given::Retry, .. }, _) => {
                let blocks = |hand: &HandState| {
                    scene.ledger.owners.mode_of(&hand.spot.key, hand.group).is_some_and(|of| of.block)
                };
                if scene.ledger.hands.hand(service, *hand).is_some_and(|hand| hand.deliveries > 1 && blocks(hand)) {
                    self.extend(service, seen.at + knobs.retry_cap_ms * 1000);
                }
            }
            (_, News::Gone(wire))
                if verdict.exempts(has_claim(wire), "exempt from 45: a lost claim may have a suspect") =>
            {
                self.extend(service, seen.at + knobs.claim_idle_ms * 1000);
            }
            _ => {}
        }
    }

    /// Notes the suspects that are `in_flight`, and the claims whose replies a fault delays.
    pub(super) fn look(&mut self, in_flight: &[&HandState], quiet: &Quiet, scene: &Scene<'_>) {
        in_flight.iter().for_each(|hand| self.extend(hand.who.service, scene.at));
        for (who, _) in scene.ledger.hands.open() {
            let is_disturbed = |broker| quiet.since(who.service, broker, scene.at, scene.plan, |_| false) == scene.at;
            let is_delayed = |wire: &Wire| has_claim(wire) && broker_of(wire.to, scene.plan).is_some_and(is_disturbed);
            if scene.lines.of(who.service).any(is_delayed) {
                self.extend(who.service, scene.at);
            }
        }
    }

    /// Returns the last time, up to `now`, at which the service may have had a suspect.
    pub(super) fn last_at(&self, service: u32, now: u64) -> u64 {
        self.until.get(&service).map_or(0, |until| now.min(*until))
    }

    fn extend(&mut self, service: u32, until: u64) {
        let known = self.until.entry(service).or_default();
        *known = until.max(*known);
    }
}

fn has_claim(wire: &Wire) -> bool {
    wire.unanswered.iter().any(|word| matches!(word, Word::Script(Script::Claim)))
}
