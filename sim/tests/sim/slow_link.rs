//! Partial writes of a large command postpone the response timeout, with the engine alone and with the driver.

use flota_sim::plan::{BrokerPlan, Consume, Fidelity, Knobs, Network, ServicePlan, Work};
use flota_sim::{Plan, World};

#[test]
fn a_message_is_delivered_although_writing_it_outlasts_the_response_timeout() {
    for fidelity in [Fidelity::Fast, Fidelity::Full] {
        let consumer = Consume { topic: 0, group: 0, in_flight: 1, handler_us: 100, exclusive: None };
        let plan = Plan {
            fidelity,
            knobs: Knobs { response_ms: 1_500, ..Knobs::default() },
            // At most 300 bytes per 5 ms, so writing the message takes over 3 s.
            network: Network { latency_us: 5_000, send_buffer: 300, ..Network::default() },
            brokers: vec![BrokerPlan::default()],
            services: vec![ServicePlan::default(), ServicePlan { consumes: vec![consumer], ..ServicePlan::default() }],
            work: vec![Work { at_ms: 3_000, bytes: 200_000, ..Work::default() }],
            warm_up_ms: 3_000,
            heal_at_ms: 10_000,
            ..Plan::default()
        };
        let report = World::new(plan).run();
        assert!(report.is_ok(), "{fidelity:?}: {:?}", report.violations);
        assert_eq!(report.outcomes[0].handled, [0].into(), "{fidelity:?}: {:?}", report.outcomes);
    }
}
