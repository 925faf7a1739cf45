//! Invariant 70: equal brokers get equal shares of unkeyed sends and calls. A clearly slow broker gets a small share,
//! is still probed, and regains its share after it recovers.
//!
//! Requests that are written in one command count once.

use std::collections::{BTreeSet, VecDeque};

use flota_core::router::apart;
use flota_core::script::Script;

use super::{NOTICE_MS, clearly_slow, recovery_ms, written};
use crate::oracle::track::seconds;
use crate::oracle::{Oracle, Scene, Verdict};
use crate::plan::{Plan, SlowdownKind, Unequal};
use crate::seen::{Host, Seen, Word};

/// A period is judged only if an equal share is at least this many operations.
const LEAST_SHARE: u64 = 20;
/// A window of at most this many messages keeps the runs of a large fleet short.
const SHORT_RUN: u32 = 16;
/// A late broker must get a probe in a period of this length, in microseconds.
const PROBED_US: u64 = 3_000_000;

pub(super) struct Shares {
    /// The periods that have not ended yet.
    periods: Vec<Period>,
    /// Until this time, services send one message at a time to equal brokers.
    sequential_until: u64,
    /// The brokers of each service's latest sequential sends, oldest first.
    latest: Vec<VecDeque<u32>>,
}

struct Period {
    from: u64,
    until: u64,
    expect: Expect,
    /// How far a broker may lag because the period ended before its next run.
    run_lag: u64,
    /// The unkeyed sends and calls, by service and broker.
    counts: Vec<Vec<u64>>,
    /// The services and brokers between which any send or call passed. A keyed message serves as a probe too.
    used: BTreeSet<(u32, u32)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Expect {
    /// No broker has been slow yet.
    Equal,
    /// This broker is clearly slow.
    Small(u32, SlowdownKind),
    /// All brokers have had time to recover.
    Regained,
}

impl Shares {
    pub(super) fn new(unequal: &Unequal, plan: &Plan) -> Self {
        // Runs reach their full length only under a load with a large window.
        let has_full_runs = unequal.window.is_some_and(|window| window > SHORT_RUN);
        let run_lag = if has_full_runs { apart(plan.brokers.len()) - 1 } else { apart(plan.brokers.len()) / 4 };
        let period = |from_ms: u64, until_ms: u64, expect| Period {
            from: from_ms * 1000,
            until: until_ms.min(plan.heal_at_ms) * 1000,
            expect,
            run_lag,
            counts: vec![vec![0; plan.brokers.len()]; plan.services.len()],
            used: BTreeSet::new(),
        };
        let first_ms = unequal.slowdowns.iter().map(|slow| slow.at_ms).min().unwrap_or(plan.heal_at_ms);
        let recovered_ms = unequal.slowdowns.iter().map(|slow| slow.until_ms + recovery_ms(slow.kind)).max();
        let mut periods = vec![period(plan.warm_up_ms, first_ms, Expect::Equal)];
        for slow in clearly_slow(unequal, plan) {
            periods.push(period(slow.at_ms + NOTICE_MS, slow.until_ms, Expect::Small(slow.broker, slow.kind)));
        }
        periods.extend(recovered_ms.map(|from_ms| period(from_ms, plan.heal_at_ms, Expect::Regained)));
        Self {
            periods,
            sequential_until: if unequal.window == Some(1) { first_ms * 1000 } else { 0 },
            latest: vec![VecDeque::new(); plan.services.len()],
        }
    }

    /// Checks that a sequential send does not return to a broker before all others have had their turn.
    fn rotates(&mut self, service: u32, broker: u32, scene: &Scene<'_>, verdict: &mut Verdict) {
        let Some(latest) = self.latest.get_mut(service as usize) else { return };
        if latest.contains(&broker) {
            verdict.fail(70, scene.at, Host::Service(service), || {
                format!("sequential sends went to the equal brokers {latest:?} and then to broker {broker} again")
            });
        }
        latest.push_back(broker);
        if latest.len() >= scene.plan.brokers.len() {
            latest.pop_front();
            verdict.mark("sequential sends rotated");
        }
    }
}

impl Oracle for Shares {
    fn see(&mut self, seen: &Seen, scene: &Scene<'_>, verdict: &mut Verdict) {
        for period in self.periods.extract_if(.., |period| period.until <= seen.at) {
            for (counts, service) in period.counts.iter().zip(0u32..) {
                if let Err(text) = period.judge(service, counts, verdict) {
                    let (from, until) = (seconds(period.from), seconds(period.until));
                    verdict.fail(70, seen.at, Host::Service(service), || {
                        format!("{text}: from {from} to {until}, the brokers got {counts:?} unkeyed sends and calls")
                    });
                }
            }
        }
        let (Host::Service(service), Some((broker, word))) = (seen.host, written(scene)) else { return };
        let is_unkeyed = match word {
            Word::Add(Some(item)) => scene.plan.work.get(item.0 as usize).is_some_and(|work| work.key.is_none()),
            Word::Script(Script::CallAsk) => true,
            _ => return,
        };
        if is_unkeyed && matches!(word, Word::Add(_)) && seen.at < self.sequential_until {
            self.rotates(service, broker, scene, verdict);
        }
        for period in self.periods.iter_mut().filter(|period| period.from <= seen.at) {
            period.counts[service as usize][broker as usize] += u64::from(is_unkeyed);
            period.used.insert((service, broker));
        }
    }
}

impl Period {
    fn judge(&self, service: u32, counts: &[u64], verdict: &mut Verdict) -> Result<(), String> {
        let share = counts.iter().sum::<u64>().checked_div(counts.len() as u64).unwrap_or(0);
        if share < LEAST_SHARE {
            return Ok(());
        }
        if let Expect::Small(broker, kind) = self.expect {
            let count = counts[broker as usize];
            if count > share / 4 {
                return Err(format!("broker {broker} is slow but got more than a quarter of an equal share"));
            }
            let is_probed = self.used.contains(&(service, broker));
            if !is_probed && matches!(kind, SlowdownKind::Late(_)) && self.until - self.from >= PROBED_US {
                return Err(format!("broker {broker} is slow and was not probed"));
            }
            verdict.mark("a slow broker got a small share");
            return Ok(());
        }
        let least = (share * 3 / 4).saturating_sub(self.run_lag);
        if let Some(broker) = counts.iter().position(|count| *count < least) {
            let state = if self.expect == Expect::Equal { "is as fast as the others" } else { "has recovered" };
            return Err(format!("broker {broker} {state} but got less than its share"));
        }
        if self.expect == Expect::Regained {
            verdict.mark("a recovered broker regained its share");
        }
        Ok(())
    }
}
