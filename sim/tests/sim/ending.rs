//! A run ends when its work is done, and does not idle until its time limit.

use flota_sim::plan::{BrokerPlan, Consume, Fate, Fault, Fidelity, Knobs, ServicePlan, Trouble, Work};
use flota_sim::{Plan, World};

#[test]
fn a_handler_that_hangs_beyond_its_subscription_does_not_prolong_the_run() {
    for fidelity in [Fidelity::Fast, Fidelity::Full] {
        let consumer = Consume { topic: 0, group: 0, in_flight: 1, handler_us: 100, exclusive: None };
        let plan = Plan {
            fidelity,
            knobs: Knobs { handler_timeout_ms: 10_000, max_deliveries: 1, ..Knobs::default() },
            brokers: vec![BrokerPlan::default()],
            services: vec![ServicePlan {
                consumes: vec![consumer],
                subscribe_loop_ms: 2_000,
                ..ServicePlan::default()
            }],
            work: vec![Work { at_ms: 3_000, fate: Fate::Hang, ..Work::default() }],
            warm_up_ms: 3_000,
            heal_at_ms: 10_000,
            ..Plan::default()
        };
        let report = World::new(plan).run();
        assert!(report.is_ok(), "{fidelity:?}: {:?}", report.violations);
        assert!(report.simulated_us < 60_000_000, "{fidelity:?}: the run took {} us", report.simulated_us);
    }
}

#[test]
fn a_service_that_crashes_while_paused_sends_its_later_messages() {
    for fidelity in [Fidelity::Fast, Fidelity::Full] {
        let consumer = Consume { topic: 0, group: 0, in_flight: 1, handler_us: 100, exclusive: None };
        let plan = Plan {
            fidelity,
            brokers: vec![BrokerPlan::default()],
            services: vec![ServicePlan { consumes: vec![consumer], ..ServicePlan::default() }],
            work: [4_000, 9_000].map(|at_ms| Work { at_ms, ..Work::default() }).into(),
            faults: vec![
                Fault { at_ms: 3_000, for_ms: 3_000, what: Trouble::ServicePause { service: 0 } },
                Fault { at_ms: 5_000, for_ms: 1_000, what: Trouble::ServiceCrash { service: 0, machine: false } },
            ],
            warm_up_ms: 3_000,
            heal_at_ms: 10_000,
            ..Plan::default()
        };
        let report = World::new(plan).run();
        assert!(report.is_ok(), "{fidelity:?}: {:?}", report.violations);
        assert_eq!(report.outcomes[1].handled, [0].into(), "{fidelity:?}: {:?}", report.outcomes);
    }
}
