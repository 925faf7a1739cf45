//! The order of keys while the fleet scales: several producers, running groups, deploys, joins and drains.

mod ledger;
mod operator;
mod plan;
mod services;

use std::sync::Arc;
use std::time::Duration;

use flota_core::driver::app::{Client, HandlerResult, Job, Message, Options, Order};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::{Instant, sleep, sleep_until};

use self::ledger::{Entry, Ledger};
use self::plan::{Companion, Drain, How, Plan, Step};
use super::{SECOND, seeds};

/// Runs the plan, and then the oracles that every plan must pass and `judge`.
fn fleet(plan: Plan, judge: impl FnOnce(&Plan, &Ledger) + Send + 'static) -> Apps {
    let (plan, ledger) = (Arc::new(plan), Ledger::default());
    let has_namespace = plan.seed.is_multiple_of(3);
    let options = move |usual: Options| if has_namespace { usual.namespace("shop") } else { usual };
    let shared = (Arc::clone(&plan), ledger.clone());
    let (producer, worker, operator) = (shared.clone(), shared.clone(), shared);
    Apps::new(plan.seed)
        .brokers(plan.brokers)
        .spare_brokers(3)
        .options(options)
        .service("producer", 3, async move |client, env| services::produce(producer.0, producer.1, client, env).await)
        .service("worker", plan.workers, async move |client, env| services::work(worker.0, worker.1, client, env).await)
        .service("operator", 2, async move |client, env| operator::run(operator.0, operator.1, client, env).await)
        .test(async move |_, env| {
            play(&plan, &env).await;
            while !ledger.is_finished(&plan) {
                sleep(SECOND).await;
            }
            ledger.check_order(&plan);
            judge(&plan, &ledger);
            Ok(())
        })
}

async fn play(plan: &Plan, env: &Env) {
    let origin = Instant::now() - Duration::from_millis(services::now_ms(env));
    for &(at_ms, step) in &plan.steps {
        sleep_until(origin + Duration::from_millis(at_ms)).await;
        match step {
            Step::Join(broker) => env.start_broker(broker),
            Step::Crash(broker, down) => env.crash_broker(broker, down),
            Step::Deploy(worker) => env.stop("worker", worker, SECOND),
            Step::Kill(service, instance, down) => env.kill(service, instance, down),
        }
    }
    sleep_until(origin + Duration::from_millis(plan.end_ms + 1_000)).await;
}

/// Joins, and drains that overlap neither each other nor the join of their broker.
fn guaranteed(seed: u64) -> Apps {
    fleet(Plan::draw(seed), |plan, ledger| {
        ledger.check_no_reports_but_of_tenants(plan);
        ledger.check_joiners_have_keys(plan);
    })
}

fn overlapping(seed: u64) -> Apps {
    fleet(Plan::draw(seed).with_overlaps(), |_, _| {})
}

#[test]
fn keys_stay_in_order_through_joins_and_drains() {
    check(seeds(), guaranteed).unwrap();
}

#[test]
fn keys_stay_in_order_through_overlapping_drains_or_the_risk_is_reported() {
    check(seeds(), overlapping).unwrap();
}

/// A key goes from the draining broker to an old one, and from there to one that has joined meanwhile.
fn join_during_drain(seed: u64) -> Apps {
    let drain = Drain { at_ms: 20_000, broker: 0, how: How::Move };
    let plan = Plan { brokers: 2, drains: vec![drain], steps: vec![(27_000, Step::Join(2))], ..Plan::behind(seed) };
    fleet(plan, |_, ledger| ledger.check_no_reports())
}

#[test]
fn keys_stay_in_order_when_a_broker_joins_during_a_drain() {
    check(seeds(), join_during_drain).unwrap();
}

/// The worker dies with its deduplication locks, just before its messages are moved.
fn crash_before_move(seed: u64) -> Apps {
    let (drains, steps) =
        (vec![Drain { at_ms: 15_000, broker: 0, how: How::Move }], vec![(34_000, Step::Kill("worker", 0, SECOND))]);
    let plan =
        Plan { brokers: 2, workers: 1, has_controls: true, handler_ms: 3_000, drains, steps, ..Plan::behind(seed) };
    fleet(plan, |_, ledger| ledger.check_no_reports())
}

#[test]
fn a_moved_message_keeps_its_place_while_its_own_lock_expires() {
    check(0..2, crash_before_move).unwrap();
}

/// The backlog is moved to a retry stream. The worker stops when it has fetched both that and newer messages.
fn deploy_after_move(seed: u64) -> Apps {
    let drains = vec![Drain { at_ms: 15_000, broker: 0, how: How::Move }];
    let steps = vec![(41_000 + seed % 8 * 1_000, Step::Deploy(0))];
    let plan = Plan { brokers: 2, workers: 1, companion: Companion::Unordered, drains, steps, ..Plan::behind(seed) };
    fleet(Plan { in_flight: Some(1_000), ..plan }, |_, ledger| ledger.check_no_reports())
}

#[test]
fn a_moved_backlog_stays_ahead_when_its_partition_changes_hands() {
    check(seeds(), deploy_after_move).unwrap();
}

fn interrupted(seed: u64) -> Apps {
    let drains = vec![Drain { at_ms: 15_000, broker: 0, how: How::Interrupted }];
    fleet(Plan { brokers: 2, drains, ..Plan::behind(seed) }, |_, ledger| ledger.check_no_reports())
}

#[test]
fn keys_stay_in_order_through_a_drain_that_is_interrupted_and_repeated() {
    check(seeds(), interrupted).unwrap();
}

#[test]
fn a_group_that_keeps_up_is_not_held_by_a_drain() {
    let drains = vec![Drain { at_ms: 15_000, broker: 0, how: How::OnStop }];
    let plan = |seed| Plan { brokers: 2, drains: drains.clone(), handler_ms: 20, ..Plan::behind(seed) };
    check(0..3, |seed| fleet(plan(seed), |_, ledger| ledger.check_waits(14_000.., 2_000))).unwrap();
}

#[test]
fn an_unordered_exclusive_group_waits_neither_for_a_join_nor_for_a_drain() {
    let drains = vec![Drain { at_ms: 15_000, broker: 0, how: How::Move }];
    let plan = Plan { drains, steps: vec![(12_000, Step::Join(1))], is_ordered: false, ..Plan::behind(0) };
    fleet(Plan { handler_ms: 1_500, ..plan }, |_, ledger| ledger.check_waits(10_000.., 5_000)).run().unwrap();
}

/// The companion makes the drain copy the backlog to retry streams.
fn moved_backlog(seed: u64) -> Apps {
    let drains = vec![Drain { at_ms: 25_000, broker: 0, how: How::Move }];
    let plan =
        Plan { brokers: 2, workers: 1, partitions: 4, drains, companion: Companion::Unordered, ..Plan::behind(seed) };
    fleet(Plan { in_flight: Some(16), handler_ms: 3_000, ..plan }, |_, ledger| {
        ledger.check_partitions_take_turns(55_000, 30_000)
    })
}

/// A worker owns two partitions of one broker and one of another, and their backlog uses up its automatic `in_flight`.
fn unequal_shares(seed: u64) -> Apps {
    let (ledger, count) = (Ledger::default(), 3_000);
    let shared = ledger.clone();
    let worker = async move |client: Client, env: Env| {
        let handle = async |job: Job| {
            let number: usize = job.text()?.parse()?;
            shared.lock().messages[number].start(&job, 0, services::now_ms(&env));
            sleep(Duration::from_millis(env.random() % 1_000)).await;
            HandlerResult::Ok(())
        };
        client.topic("payments").partitions(3).group("ledger").order(Order::Key).concurrency(32).run(&handle).await
    };
    Apps::new(seed).brokers(2).service("worker", 2, worker).test(async move |client, env| {
        sleep(5 * SECOND).await;
        let entry = Entry { confirmed_ms: Some(services::now_ms(&env)), ..Entry::default() };
        ledger.lock().messages = vec![entry; count];
        let messages = (0..count).map(|number| Message::new(number.to_string()).key_str(&(number % 24).to_string()));
        assert!(client.topic("payments").partitions(3).send_all(messages).await.iter().all(Result::is_ok));
        env.settle().await;
        ledger.check_partitions_take_turns(0, 10_000);
        Ok(())
    })
}

#[test]
fn a_backlog_starves_no_other_partition() {
    check(0..2, moved_backlog).unwrap();
    check(0..2, unequal_shares).unwrap();
}

fn plain_drain(seed: u64) -> Apps {
    let drains = vec![Drain { at_ms: 15_000, broker: 0, how: How::Move }];
    fleet(Plan { brokers: 2, drains, handler_ms: 3_000, ..Plan::behind(seed) }, |_, ledger| {
        ledger.check_no_reports();
        ledger.check_pauses(30_000);
    })
}

/// The backlog on the target is larger than the worker's `in_flight`.
fn long_backlog(seed: u64) -> Apps {
    let drains = vec![Drain { at_ms: 30_000, broker: 0, how: How::Move }];
    let plan = Plan {
        brokers: 2,
        workers: 1,
        partitions: 1,
        in_flight: Some(96),
        drains,
        end_ms: 60_000,
        ..Plan::behind(seed)
    };
    fleet(Plan { handler_ms: 4_000, ..plan }, |_, ledger| ledger.check_pauses(60_000))
}

#[test]
fn a_moved_backlog_is_merged_with_that_of_its_target() {
    check(0..2, long_backlog).unwrap();
}

#[test]
fn a_drain_pauses_no_key_for_30_s() {
    check(0..2, plain_drain).unwrap();
}

#[test]
fn a_join_waits_for_an_older_broker_that_restarts() {
    let steps = vec![(15_000, Step::Join(1)), (28_000, Step::Crash(0, 3 * SECOND))];
    fleet(Plan { steps, ..Plan::behind(0) }, |_, ledger| ledger.check_no_reports()).run().unwrap();
}

#[test]
fn an_ordered_group_starts_at_once_on_a_client_that_knows_its_fleet() {
    let apps = Apps::new(0).brokers(2).test(async |client, _| {
        sleep(5 * SECOND).await;
        client.topic("payments").send("first").await?;
        let began = Instant::now();
        let mut consumer = client.topic("payments").group("ledger").order(Order::Key).subscribe().await?;
        assert!(consumer.next().await.is_some());
        assert!(began.elapsed() < SECOND / 2, "the first message came after {:?}", began.elapsed());
        Ok(())
    });
    apps.run().unwrap();
}

// ---- availability wins ----

/// The messages from `from_ms` on wait for a minute and their own backlog, but not until the fault ends. The risk is
/// reported with `text`.
fn gives_up(plan: Plan, from_ms: u64, text: &'static str) -> Apps {
    fleet(plan, move |_, ledger| {
        ledger.check_some_start_within(from_ms.., 95_000);
        ledger.check_reported(text);
    })
}

fn dead_older_broker(seed: u64) -> Apps {
    let steps = vec![(15_000, Step::Join(1)), (20_000, Step::Crash(0, 150 * SECOND))];
    gives_up(Plan { steps, ..Plan::behind(seed) }, 30_000, "which does not answer")
}

fn blocked_older_broker(seed: u64) -> Apps {
    let plan = Plan { steps: vec![(15_000, Step::Join(1))], partitions: 1, ..Plan::behind(seed) };
    gives_up(Plan { stuck_ms: Some(10_000), handler_ms: 20, ..plan }, 30_000, "which makes no progress")
}

#[test]
fn a_join_does_not_wait_for_ever_for_a_dead_or_blocked_broker() {
    check(0..2, dead_older_broker).unwrap();
    check(0..2, blocked_older_broker).unwrap();
}

#[test]
fn tenants_do_not_wait_for_ever_for_the_backlog_of_an_older_broker() {
    let plan = Plan { steps: vec![(25_000, Step::Join(1))], is_fair: true, handler_ms: 6_000, ..Plan::behind(0) };
    fleet(plan, |_, ledger| ledger.check_reported("other tenants would wait")).run().unwrap();
}

#[test]
fn the_hold_of_a_drain_that_has_died_expires() {
    let drains = vec![Drain { at_ms: 15_000, broker: 0, how: How::Move }];
    let steps = vec![(25_000, Step::Kill("operator", 0, 120 * SECOND))];
    gives_up(Plan { brokers: 2, drains, steps, ..Plan::behind(0) }, 22_000, "an interrupted drain").run().unwrap();
}

fn drain_without_move(seed: u64) -> Apps {
    let drains = vec![Drain { at_ms: 25_000, broker: 0, how: How::Wait }];
    fleet(Plan { brokers: 2, drains, handler_ms: 4_000, ..Plan::behind(seed) }, |_, _| {})
}

#[test]
fn a_drain_that_moves_nothing_reports_the_risk() {
    check(0..3, drain_without_move).unwrap();
}

/// Keys go from the first broker to the second, which is draining by the time that their backlog is moved.
fn two_drains(seed: u64) -> Apps {
    let drain = |at_ms, broker| Drain { at_ms, broker, how: How::Move };
    let plan = Plan { brokers: 3, drains: vec![drain(15_000, 0), drain(31_000, 1)], ..Plan::behind(seed) };
    fleet(plan, |_, ledger| ledger.check_reported("another broker is draining too"))
}

/// Only one of two groups has run since the join, so the backlog is copied to the retry streams of the other.
fn absent_since_join(seed: u64) -> Apps {
    let (steps, drains) = (vec![(12_000, Step::Join(1))], vec![Drain { at_ms: 30_000, broker: 1, how: How::Move }]);
    let plan = Plan { steps, drains, companion: Companion::Late, handler_ms: 20, end_ms: 60_000, ..Plan::behind(seed) };
    fleet(plan, |_, ledger| ledger.check_reported("a recent join"))
}

#[test]
fn a_drain_reports_an_overlap_with_another_drain_or_with_a_join() {
    check(0..2, two_drains).unwrap();
    check(0..2, absent_since_join).unwrap();
}

#[test]
fn producers_and_consumers_report_the_keys_of_a_failed_broker() {
    let plan = Plan { brokers: 2, steps: vec![(20_000, Step::Crash(0, 20 * SECOND))], ..Plan::behind(0) };
    let reports = ["away from this unavailable broker", "which was unavailable", "has unfinished messages"];
    fleet(plan, move |_, ledger| reports.into_iter().for_each(|text| ledger.check_reported(text))).run().unwrap();
}

#[cfg(feature = "mutants")]
mod mutants {
    use flota_core::mutant::Mutant;

    use super::super::controls::assert_caught;
    use super::*;

    const BROKEN: &str = "was not finished";

    /// Two brokers join at almost the same time, while producers and workers restart.
    fn busy_join(seed: u64) -> Apps {
        let mut steps = vec![(15_000, Step::Join(1)), (15_250, Step::Join(2))];
        steps.extend((0..3).map(|at| (28_000 + u64::from(at) * 1_300, Step::Kill("producer", at, SECOND))));
        steps.push((33_000 + seed % 10 * 100, Step::Deploy(0)));
        fleet(Plan { steps, workers: 1, handler_ms: 2_500, ..Plan::behind(seed) }, |_, ledger| {
            ledger.check_no_reports()
        })
    }

    fn plain_join(seed: u64) -> Apps {
        fleet(Plan { steps: vec![(15_000, Step::Join(1))], ..Plan::behind(seed) }, |_, ledger| {
            ledger.check_no_reports()
        })
    }

    #[test]
    fn each_rule_of_a_join_is_needed() {
        check(0..2, busy_join).unwrap();
        assert_caught(Mutant::SwitchOnDiscovery, busy_join, BROKEN);
        assert_caught(Mutant::SwitchWithoutPause, busy_join, BROKEN);
        assert_caught(Mutant::KeysBeforeDiscovery, busy_join, "order_at_risk");
        assert_caught(Mutant::GateSkipped, plain_join, BROKEN);
        assert_caught(Mutant::GateOpensEarly, plain_join, BROKEN);
        assert_caught(Mutant::GateTrustsFirstBroker, busy_join, BROKEN);
        assert_caught(Mutant::GateNeverOpens, blocked_older_broker, "waited");
        assert_caught(Mutant::GateOpensSilently, blocked_older_broker, BROKEN);
    }

    #[test]
    fn each_rule_of_a_drain_is_needed() {
        assert_caught(Mutant::OnlySourceHeld, plain_drain, "not held in time");
        assert_caught(Mutant::SourceNotHeld, plain_drain, "order_at_risk");
        assert_caught(Mutant::BacklogsUnmerged, long_backlog, "paused for");
        assert_caught(Mutant::OwnLockPostpones, crash_before_move, BROKEN);
        assert_caught(Mutant::TakeoverOvertakesRetries, deploy_after_move, BROKEN);
        assert_caught(Mutant::HoldKept, plain_drain, "an interrupted drain");
        assert_caught(Mutant::ReorderingForgotten, interrupted, BROKEN);
        assert_caught(Mutant::BacklogSkipsHome, join_during_drain, BROKEN);
        assert_caught(Mutant::OvertakingUnreported, drain_without_move, BROKEN);
        assert_caught(Mutant::OverlapUnreported, two_drains, BROKEN);
        assert_caught(Mutant::AbsentGroupUnreported, absent_since_join, BROKEN);
    }

    #[test]
    fn readers_must_share_their_credit() {
        assert_caught(Mutant::CatchUpHoardsCredit, moved_backlog, "was not read for");
        assert_caught(Mutant::NarrowReadHoardsCredit, unequal_shares, "was not read for");
    }
}
