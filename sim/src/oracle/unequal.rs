//! Oracles for brokers of unequal speed: the shares of sends and calls (70), and consumption (71).
//!
//! The oracles take the slowdowns from the plan, so they do not depend on how an engine measures its brokers. Their
//! bounds assume a reliable network and no other fault, as in the scenario `unequal`.

mod backlog;
mod capacity;
mod keys;
mod replies;
mod shares;
#[cfg(test)]
mod tests;

use super::routing::broker_of;
use super::track::News;
use super::{Oracle, Scene};
use crate::plan::{Plan, Slowdown, SlowdownKind, Unequal};
use crate::seen::Word;

/// A broker is *clearly slow* if each reply takes this much longer than on the other brokers, in microseconds.
const CLEARLY_SLOW_US: u64 = 25_000;
/// How long a service may take to notice a clearly slow broker, in milliseconds.
const NOTICE_MS: u64 = 1_500;

pub(super) fn oracles(unequal: &Unequal, plan: &Plan) -> Vec<Box<dyn Oracle>> {
    let mut unequal = unequal.clone();
    // Shrinking may have removed a broker.
    unequal.slowdowns.retain(|slow| (slow.broker as usize) < plan.brokers.len());
    vec![
        Box::new(shares::Shares::new(&unequal, plan)),
        Box::new(keys::Keys::new(&unequal)),
        Box::new(capacity::Capacity::new(&unequal)),
        Box::new(backlog::Backlog::new(&unequal, plan)),
        Box::new(replies::Replies::new(&unequal, plan)),
    ]
}

/// How long a broker may take to regain its share after a slowdown, in milliseconds. Commands queue on a capped broker,
/// so its latency can reach seconds, and a service may probe such a broker more rarely.
pub(crate) fn recovery_ms(kind: SlowdownKind) -> u64 {
    match kind {
        SlowdownKind::Late(_) => 3_000,
        SlowdownKind::Capped(_) => 12_000,
    }
}

/// The slowdowns that services must react to. There are none if most brokers are slow, because that is then the fleet's
/// normal speed.
fn clearly_slow(unequal: &Unequal, plan: &Plan) -> Vec<Slowdown> {
    let is_minority = unequal.slowdowns.len() * 2 <= plan.brokers.len();
    unequal.slowdowns.iter().filter(|slow| is_minority && slow.kind.delay_us() >= CLEARLY_SLOW_US).copied().collect()
}

/// The broker and the command, if the last observation was a write.
fn written(scene: &Scene<'_>) -> Option<(u32, Word)> {
    let News::Wrote(line, word) = scene.lines.news() else { return None };
    Some((broker_of(scene.lines.get(*line)?.to, scene.plan)?, *word))
}
