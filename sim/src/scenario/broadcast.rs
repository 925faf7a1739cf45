//! The scenario `broadcast`: publishers, subscribers and their faults.

use super::faults::{self, sprinkle};
use crate::plan::{Fault, Knobs, Listens, Persistence, Plan, Trouble};
use crate::rng::Rng;

/// Sets up two channels, with bursts that a slow subscriber cannot keep up with.
pub(super) fn arrange(rng: &mut Rng, plan: &mut Plan) {
    // A subscriber would not read a broker that its full fleet rejected.
    plan.knobs.fleet_max = Knobs::default().fleet_max;
    plan.knobs.keep = *rng.pick(&[100, 100, 10_000]);
    for service in &mut plan.services {
        service.consumes.clear();
        for channel in 0..2 {
            if rng.chance(700_000) {
                let (most, takes_us) = *rng.pick(&[(1_000, 0), (1_000, 1_000), (20, 5_000), (1, 200)]);
                service.listens.push(Listens { channel, most, takes_us });
            }
        }
    }
    // Enough messages for the cap to trim unread ones.
    let more = plan.work.clone();
    plan.work.extend(more.iter().cycle().take(1_500 - more.len()).cloned());
    let bursts = rng.between(3, 10);
    let span = plan.heal_at_ms - 500;
    for work in &mut plan.work {
        work.broadcast = true;
        (work.delay_ms, work.expires_ms) = (None, None);
        work.bytes = work.bytes.min(300);
        if rng.chance(800_000) {
            work.at_ms = 500 + span * rng.below(bursts) / bursts + rng.below(100);
        }
    }
    plan.work.sort_by_key(|work| work.at_ms);
}

pub(super) fn faults(rng: &mut Rng, plan: &mut Plan) {
    let brokers = [faults::broker_crash, faults::broker_crash, faults::broker_stop, faults::broker_pause];
    sprinkle(rng, plan, &brokers, 8);
    let links = [faults::reset, faults::kill_clients, faults::partition, faults::readdressed, faults::announcer_down];
    sprinkle(rng, plan, &links, 12);
    sprinkle(rng, plan, &[faults::service_pause, faults::service_crash, faults::service_stop], 4);
    if rng.chance(200_000) {
        sprinkle(rng, plan, &[faults::flush_all], 2);
    }
    back_in_time(rng, plan);
}

/// Crashes a broker's machine and restarts it without its last writes and with its clock behind, so that it reuses
/// entry ids that subscribers have read.
fn back_in_time(rng: &mut Rng, plan: &mut Plan) {
    if !rng.chance(500_000) {
        return;
    }
    let broker = rng.below(plan.brokers.len() as u64) as u32;
    plan.brokers[broker as usize].persistence = Persistence::EverySecond;
    let at_ms = plan.warm_up_ms + rng.below(plan.heal_at_ms - plan.warm_up_ms);
    let for_ms = rng.between(500, 3_000);
    plan.faults.push(Fault { at_ms, for_ms, what: Trouble::BrokerCrash { broker, machine: true } });
    let by_ms = -(rng.between(1_000, 60_000) as i64);
    plan.faults.push(Fault { at_ms: at_ms + 1, for_ms: 1, what: Trouble::BrokerStep { broker, by_ms } });
}
