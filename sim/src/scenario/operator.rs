//! The scenario `operator`: an operator drains a broker, pauses groups and replays dead letters, and sometimes crashes.

use super::faults::{self, sprinkle};
use crate::plan::{Chore, Errand, Fate, Fault, Fidelity, Knobs, Persistence, Plan, Trouble};
use crate::rng::Rng;

/// Makes the last service the operator. The service before it stays down for so long that a drain stops waiting for its
/// group.
pub(super) fn arrange(rng: &mut Rng, plan: &mut Plan) {
    // The admin operations are in the client, which only full fidelity runs.
    plan.fidelity = Fidelity::Full;
    plan.knobs.fleet_max = Knobs::default().fleet_max;
    // With a smaller buffer, a large message could be in transit for longer than the operator waits for it.
    plan.network.send_buffer = plan.network.send_buffer.max(4_096);
    for broker in &mut plan.brokers {
        broker.from_ms = broker.from_ms.min(500);
        broker.persistence = Persistence::Always;
    }
    let operator = plan.services.len() - 1;
    for (service, index) in plan.services.iter_mut().zip(0usize..) {
        service.from_ms = service.from_ms.min(500);
        service.subscribe_loop_ms = 0;
        let is_away = index + 1 == operator;
        if is_away && service.consumes.is_empty() {
            service.consumes = super::consumes(rng);
        }
        for consume in &mut service.consumes {
            consume.group = u8::from(is_away);
        }
    }
    let (from, until) = (plan.warm_up_ms, plan.heal_at_ms);
    let mut errands = vec![Chore::Empty { broker: rng.below(plan.brokers.len() as u64) as u32 }];
    for _ in 0..rng.between(1, 4) {
        let topic = rng.below(2) as u8;
        let pause = Chore::Pause { topic, group: rng.below(2) as u8, for_ms: rng.between(5_000, 30_000) };
        errands.push(if rng.chance(500_000) { pause } else { Chore::Replay { topic } });
    }
    let errands = errands.into_iter().map(|what| Errand { from_ms: from + rng.below((until - from) / 2), what });
    let mut errands: Vec<Errand> = errands.collect();
    errands.sort_by_key(|errand| errand.from_ms);
    if let Some(service) = plan.services.last_mut() {
        service.consumes.clear();
        service.errands = errands;
    }
    for work in &mut plan.work {
        work.service = rng.below(operator as u64) as u32;
        work.fate = match rng.below(100) {
            0..10 => Fate::Retry(1),
            10..15 => Fate::Release,
            15..25 => Fate::Reject,
            _ => Fate::Done,
        };
    }
}

pub(super) fn faults(rng: &mut Rng, plan: &mut Plan) {
    let operator = plan.services.len() as u32 - 1;
    let (from, span) = (plan.warm_up_ms, plan.heal_at_ms - plan.warm_up_ms);
    // Longer than it takes for its consumers to count as dead.
    let what = Trouble::ServiceCrash { service: operator - 1, machine: false };
    plan.faults.push(Fault { at_ms: from + rng.below(span / 4), for_ms: rng.between(40_000, 90_000), what });
    for _ in 0..rng.between(1, 12) {
        let at_ms = from + rng.below(span);
        let broker = rng.below(plan.brokers.len() as u64) as u32;
        let what = match rng.below(4) {
            0 => Trouble::Reset { service: operator, broker },
            1 => Trouble::BrokerFull { broker },
            _ => Trouble::ServiceCrash { service: operator, machine: rng.chance(200_000) },
        };
        plan.faults.push(Fault { at_ms, for_ms: rng.between(100, 5_000), what });
    }
    sprinkle(rng, plan, &[faults::broker_crash, faults::broker_stop, faults::script_flush, faults::kill_clients], 4);
}
