//! The scenario `lists`: producers and consumers of list queues, and their faults.

use super::faults::{self, sprinkle};
use crate::plan::{Fate, Knobs, Plan, Takes};
use crate::rng::Rng;

/// Sets up two queues. The first keeps each message until it is handled. The second is at-most-once, so a consumer that
/// crashes loses its messages.
pub(super) fn arrange(rng: &mut Rng, plan: &mut Plan) {
    // A consumer would not read a broker that its full fleet rejected.
    plan.knobs.fleet_max = Knobs::default().fleet_max;
    // Some handlers outlast the initial hold on their message, so the hold must be extended.
    plan.knobs.handler_timeout_ms = 200_000;
    for service in &mut plan.services {
        service.consumes.clear();
        for list in 0..2 {
            if rng.chance(700_000) {
                let (in_flight, handler_us) = *rng.pick(&[(1, 5_000), (3, 50_000), (16, 400_000), (64, 100)]);
                service.takes.push(Takes { list, in_flight, handler_us, at_most_once: list == 1 });
            }
        }
    }
    for list in 0..2 {
        let nobody = plan.services.iter().flat_map(|service| &service.takes).all(|takes| takes.list != list);
        if let Some(first) = plan.services.first_mut().filter(|_| nobody) {
            first.takes.push(Takes { list, in_flight: 8, handler_us: 1_000, at_most_once: list == 1 });
        }
    }
    plan.brokers.iter_mut().for_each(|broker| broker.notifies = rng.chance(500_000));
    // A consumer that resubscribes every few seconds would never finish a handler that takes minutes.
    let stays = plan.services.iter().all(|service| service.subscribe_loop_ms == 0);
    for work in &mut plan.work {
        work.list = true;
        (work.key, work.expires_ms) = (None, None);
        let longest = *rng.pick(&[1_000, 10_000]);
        work.delay_ms = rng.chance(200_000).then(|| rng.between(1, longest));
        work.fate = match rng.below(100) {
            0..10 => Fate::Retry(1),
            10..15 => Fate::Release,
            15..18 => Fate::Reject,
            18..20 if stays => Fate::Hold,
            _ => Fate::Done,
        };
    }
}

pub(super) fn faults(rng: &mut Rng, plan: &mut Plan) {
    sprinkle(
        rng,
        plan,
        &[faults::service_crash, faults::service_crash, faults::service_stop, faults::service_pause],
        10,
    );
    let brokers = [faults::broker_crash, faults::broker_stop, faults::broker_pause, faults::broker_full];
    sprinkle(rng, plan, &brokers, 6);
    sprinkle(rng, plan, &[faults::broker_drain], 1);
    sprinkle(rng, plan, &[faults::reset, faults::kill_clients, faults::partition, faults::script_flush], 10);
}
