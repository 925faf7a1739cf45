//! Shared limits.

use std::collections::BTreeSet;
use std::time::Duration;

use flota_core::driver::app::{Batch, Client, Group, HandlerResult, Job, Limit, Message, Order, Worker};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::sleep;

use super::super::{SECOND, seeds};
use super::{Change, Shared, assert_found, fill, fleet, now_ms, numbered};

#[derive(Default)]
struct Meter {
    /// The time, the body and the attempt of each start.
    starts: Vec<(u64, String, u32)>,
    running: u32,
    peak: u32,
}

impl Meter {
    /// The most starts in one second.
    fn busiest(&self, counts: impl Fn(&str) -> bool) -> usize {
        let times: Vec<u64> = self.starts.iter().filter(|(_, body, _)| counts(body)).map(|(at, ..)| *at).collect();
        (0..times.len()).map(|first| times[first..].partition_point(|at| *at < times[first] + 1_000)).max().unwrap_or(0)
    }

    fn bodies(&self) -> usize {
        self.starts.iter().map(|(_, body, _)| body).collect::<BTreeSet<_>>().len()
    }

    fn seconds(&self) -> f64 {
        (self.starts[self.starts.len() - 1].0 - self.starts[0].0) as f64 / 1_000.0
    }
}

/// Counts a handler until it returns or is dropped.
struct Running(Shared<Meter>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.with(|meter| meter.running -= 1);
    }
}

async fn work(job: Job, env: Env, meter: Shared<Meter>, takes: Duration) {
    meter.with(|meter| {
        meter.starts.push((now_ms(&env), job.text().unwrap().into(), job.attempt()));
        meter.running += 1;
        meter.peak = meter.peak.max(meter.running);
    });
    let _running = Running(meter);
    sleep(takes).await;
}

/// Five workers share a rate on one topic and permits on another. With the bug, each names the limits after itself.
fn limited(seed: u64, has_bug: bool) -> Apps {
    let (paced, bounded) = (Shared::<Meter>::new(), Shared::<Meter>::new());
    let meters = (paced.clone(), bounded.clone());
    let worker = async move |client: Client, env: Env| -> HandlerResult {
        let name = |kind| if has_bug { format!("{kind}-{}", env.instance()) } else { format!("{kind}-{seed}") };
        let calls = client.topic("calls").group("g").concurrency(4).limit(Limit::new(&name("api")).rate(20))?;
        let queries =
            client.topic("queries").group("g").concurrency(4).limit(Limit::new(&name("db")).concurrency(5))?;
        let takes = |most_ms: u64| Duration::from_millis(env.random() % most_ms);
        let calls = calls.run(|job| work(job, env.clone(), paced.clone(), takes(50)));
        let queries = queries.run(|job| work(job, env.clone(), bounded.clone(), takes(1_500)));
        Ok(Worker::new().with(calls).with(queries).run_until(env.stopping()).await?)
    };
    fleet(seed).service("worker", 5, worker).test(async move |client, env| {
        fill(&client, "calls", numbered(300)).await?;
        fill(&client, "queries", numbered(90)).await?;
        Change::make(seed, &env).await;
        env.stop("worker", 0, SECOND);
        env.settle().await;
        let (busiest, peak) = (meters.0.with(|of| of.busiest(|_| true)), meters.1.with(|of| of.peak));
        assert!(busiest <= 23 && peak <= 5, "a limit was exceeded: {busiest} starts in a second, {peak} handlers");
        assert!(busiest >= 19 && peak == 5, "a limit was not reached: {busiest} starts in a second, {peak} handlers");
        if !Change::loses_messages(seed) {
            assert_eq!((meters.0.with(|of| of.bodies()), meters.1.with(|of| of.bodies())), (300, 90));
        }
        Ok(())
    })
}

#[test]
fn no_limit_is_exceeded_while_the_fleet_changes() {
    check(seeds(), |seed| limited(seed, false)).unwrap();
}

#[test]
fn limits_that_are_not_shared_are_found() {
    assert_found(|seed| limited(seed, true), "a limit was exceeded");
}

/// The fleet changes while the holder of the only permit is paused, and so cannot tell a new record broker. It
/// `grows` by five brokers at once, or else makes the change of the seed.
fn held_permit(seed: u64, grows: bool) -> Apps {
    let meter = Shared::<Meter>::new();
    let seen = meter.clone();
    let worker = async move |client: Client, env: Env| -> HandlerResult {
        sleep(3 * SECOND * env.instance()).await;
        let group =
            client.topic("t").group("g").in_flight(1).limit(Limit::new(&format!("db-{seed}")).concurrency(1))?;
        Ok(group.run(|job| work(job, env.clone(), meter.clone(), 20 * SECOND)).await?)
    };
    fleet(seed).spare_brokers(5).service("worker", 2, worker).test(async move |client, env| {
        fill(&client, "t", numbered(6)).await?;
        sleep(5 * SECOND).await;
        env.pause("worker", 0, 9 * SECOND);
        if grows {
            (3..8).for_each(|broker| env.start_broker(broker));
        } else {
            Change::make(seed, &env).await;
        }
        sleep(10 * SECOND).await;
        assert_eq!(seen.with(|of| of.peak), 1, "a limit was exceeded");
        Ok(())
    })
}

#[test]
fn a_permit_holds_through_a_change_that_its_holder_misses() {
    let held_permit = |seed| held_permit(seed, false);
    check(seeds(), held_permit).unwrap();
    #[cfg(feature = "mutants")]
    super::assert_caught(flota_core::mutant::Mutant::OneRecordBroker, held_permit, "a limit was exceeded");
}

#[test]
fn a_permit_holds_while_many_brokers_join() {
    let held_permit = |seed| held_permit(seed, true);
    check(seeds(), held_permit).unwrap();
    #[cfg(feature = "mutants")]
    super::assert_caught(flota_core::mutant::Mutant::OtherViewsIgnored, held_permit, "a limit was exceeded");
}

/// Runs `workers` consumers whose handlers each take `takes`, beside `test`.
fn simulate(
    (workers, takes): (u32, Duration),
    configure: fn(Group) -> HandlerResult<Group>,
    test: impl AsyncFnOnce(Client, Env, Shared<Meter>) -> HandlerResult + Send + 'static,
) {
    let meter = Shared::<Meter>::new();
    let seen = meter.clone();
    let worker = async move |client: Client, env: Env| -> HandlerResult {
        Ok(configure(client.topic("t").group("g"))?.run(|job| work(job, env.clone(), meter.clone(), takes)).await?)
    };
    let apps = Apps::new(1).brokers(3).service("worker", workers, worker);
    apps.test(async move |client, env| test(client, env, seen).await).run().unwrap();
}

#[test]
fn spare_tokens_from_a_light_load_do_not_add_to_a_burst() {
    let configure = |group: Group| Ok(group.concurrency(8).limit(Limit::new("api").rate(400))?);
    simulate((5, Duration::ZERO), configure, async |client, env, meter| {
        sleep(5 * SECOND).await;
        for _ in 0..200 {
            fill(&client, "t", numbered(2)).await?;
            sleep(SECOND / 100).await;
        }
        assert!(meter.with(|of| of.starts.len()) >= 390, "the light load was held back");
        fill(&client, "t", numbered(1_000)).await?;
        env.settle().await;
        let busiest = meter.with(|of| of.busiest(|_| true));
        assert!((400..=441).contains(&busiest), "{busiest} starts in a second");
        Ok(())
    });
}

#[test]
fn a_message_that_waits_for_a_limit_uses_no_attempt_when_its_worker_crashes() {
    let configure = |group: Group| {
        Ok(group.max_deliveries(1).claim_after(SECOND).claim_period(SECOND).limit(Limit::new("api").rate(0.02))?)
    };
    simulate((2, Duration::ZERO), configure, async |client, env, meter| {
        fill(&client, "t", numbered(3)).await?;
        for crash in 0..8 {
            sleep(5 * SECOND).await;
            env.kill("worker", crash % 2, SECOND);
        }
        env.settle().await;
        assert_eq!(env.dead_letters("t").len(), 0);
        assert_eq!(meter.with(|of| of.starts.iter().map(|(.., attempt)| *attempt).collect::<Vec<_>>()), [1, 1, 1]);
        Ok(())
    });
}

#[test]
fn the_messages_of_a_key_behind_one_that_waits_for_a_limit_use_no_attempt_either() {
    fn ordered(group: Group, limit: Limit) -> HandlerResult<Group> {
        Ok(group.order(Order::Key).concurrency(4).max_deliveries(1).claim_after(SECOND).limit(limit.rate(0.02))?)
    }
    let shared: fn(Group) -> _ = |group| ordered(group, Limit::new("api"));
    for configure in [shared, |group| ordered(group, Limit::new("api").per_key())] {
        simulate((1, Duration::ZERO), configure, async |client, env, meter| {
            for number in 0..4 {
                client.topic("t").send(Message::new(number.to_string()).key("k")).await?;
                sleep(3 * SECOND).await;
            }
            env.kill("worker", 0, SECOND);
            env.settle().await;
            let starts = meter
                .with(|of| of.starts.iter().map(|(_, body, attempt)| format!("{body}:{attempt}")).collect::<Vec<_>>());
            assert_eq!(starts, ["0:1", "1:1", "2:1", "3:1"]);
            Ok(())
        });
    }
}

#[test]
fn a_crash_in_a_handler_that_had_waited_uses_an_attempt() {
    let configure = |group: Group| Ok(group.limit(Limit::new("db").concurrency(1))?);
    simulate((1, 10 * SECOND), configure, async |client, env, meter| {
        fill(&client, "t", numbered(3)).await?;
        sleep(15 * SECOND).await;
        env.kill("worker", 0, SECOND);
        env.settle().await;
        let mut attempts = meter.with(|of| of.starts.iter().map(|(.., attempt)| *attempt).collect::<Vec<_>>());
        attempts.sort_unstable();
        assert_eq!(attempts, [1, 1, 1, 2]);
        Ok(())
    });
}

#[test]
fn a_worker_that_is_cut_off_stops_its_handler_before_another_gets_the_permit() {
    let configure =
        |group: Group| Ok(group.concurrency(1).handler_timeout(600 * SECOND).limit(Limit::new("db").concurrency(1))?);
    simulate((2, 100 * SECOND), configure, async |client, env, meter| {
        fill(&client, "t", numbered(2)).await?;
        for instance in 0..2 {
            sleep(3 * SECOND).await;
            env.partition("worker", instance, 20 * SECOND);
            sleep(22 * SECOND).await;
        }
        env.settle().await;
        meter.with(|of| assert!(of.peak == 1 && of.starts.len() > 2, "{} at once: {:?}", of.peak, of.starts));
        Ok(())
    });
}

#[test]
fn workers_with_a_backlog_take_turns_at_a_permit() {
    let served = Shared::<BTreeSet<u32>>::new();
    let seen = served.clone();
    let worker = async move |client: Client, env: Env| -> HandlerResult {
        let group = client.topic(&format!("t{}", env.instance())).group("g").limit(Limit::new("db").concurrency(1))?;
        let handle = |_| {
            served.with(|served| served.insert(env.instance()));
            sleep(SECOND / 20)
        };
        Ok(group.run(handle).await?)
    };
    let apps = Apps::new(1).brokers(2).service("worker", 2, worker).test(async move |client, _| {
        fill(&client, "t0", numbered(500)).await?;
        sleep(2 * SECOND).await;
        fill(&client, "t1", numbered(1)).await?;
        sleep(3 * SECOND).await;
        assert_eq!(seen.with(|served| served.len()), 2);
        Ok(())
    });
    apps.run().unwrap();
}

/// One tenant has a backlog of 20 s, and the other's messages are behind it.
async fn assert_tenants_are_separate(client: Client, env: Env, meter: Shared<Meter>) -> HandlerResult {
    let message =
        |tenant: &str, number| Message::new(format!("{tenant} {number}")).key_str(tenant).header_str("tenant", tenant);
    fill(&client, "t", (0..100).map(|number| message("large", number))).await?;
    fill(&client, "t", (0..5).map(|number| message("small", number))).await?;
    sleep(3 * SECOND).await;
    assert_eq!(meter.with(|of| of.starts.iter().filter(|(_, body, _)| body.starts_with("small")).count()), 5);
    env.settle().await;
    meter.with(|of| {
        assert!(of.busiest(|body| body.starts_with("large")) <= 6 && of.seconds() < 22.0, "{:?}", of.starts);
        assert!(of.starts.len() == 105 && of.starts.iter().all(|(.., attempt)| *attempt == 1), "{:?}", of.starts);
    });
    Ok(())
}

#[test]
fn a_tenant_over_its_rate_does_not_block_the_others() {
    let configure = |group: Group| {
        Ok(group.limit(Limit::new("tenant").rate(5).per_header("tenant"))?.limit(Limit::new("api").rate(12))?)
    };
    simulate((3, Duration::ZERO), configure, assert_tenants_are_separate);
}

#[test]
fn a_rate_per_key_keeps_the_order_of_an_ordered_group() {
    let configure = |group: Group| Ok(group.order(Order::Key).limit(Limit::new("key").rate(5).per_key())?);
    simulate((1, Duration::ZERO), configure, async |client, env, meter| {
        sleep(5 * SECOND).await;
        assert_tenants_are_separate(client, env, meter.clone()).await?;
        let large = |(_, body, _): &(u64, String, u32)| body.strip_prefix("large ")?.parse::<u32>().ok();
        assert!(meter.with(|of| of.starts.iter().filter_map(large).eq(0..100)));
        Ok(())
    });
}

#[test]
fn keys_get_equal_shares_whatever_their_brokers() {
    simulate(
        (1, SECOND / 10),
        |group| Ok(group.concurrency(1).fair_by_key()),
        async |client, _, meter| {
            sleep(2 * SECOND).await;
            let messages =
                (0..280).map(|number| Message::new((number / 40).to_string()).key((number / 40).to_string()));
            fill(&client, "t", messages).await?;
            sleep(10 * SECOND).await;
            let share = |key: u32| {
                meter.with(|of| of.starts.iter().rev().take(70).filter(|of| of.1 == key.to_string()).count())
            };
            let shares: Vec<usize> = (0..7).map(share).collect();
            assert!(shares.iter().all(|share| (9..=11).contains(share)), "{shares:?}");
            Ok(())
        },
    );
}

#[test]
fn the_partitions_of_an_ordered_group_take_turns_at_the_permit_of_a_tenant() {
    let configure =
        |group: Group| Ok(group.order(Order::Key).limit(Limit::new("db").concurrency_each(1).per_header("x"))?);
    simulate((2, SECOND / 5), configure, async |client, _, meter| {
        sleep(2 * SECOND).await;
        fill(
            &client,
            "t",
            (0..1_200).map(|number| (number / 200).to_string()).map(|key| Message::new(key.clone()).key(key)),
        )
        .await?;
        sleep(30 * SECOND).await;
        meter.with(|of| assert!(of.bodies() > 1 && of.peak == 1, "{:?}", of.starts));
        Ok(())
    });
}

#[test]
fn a_message_that_expires_while_it_waits_is_not_started() {
    let configure = |group: Group| Ok(group.limit(Limit::new("api").rate(0.1))?);
    simulate((1, Duration::ZERO), configure, async |client, env, meter| {
        fill(&client, "t", numbered(2).map(|message| message.expires(5 * SECOND))).await?;
        env.settle().await;
        assert_eq!(meter.with(|of| of.starts.len()), 1);
        Ok(())
    });
}

#[test]
fn messages_that_wait_for_a_limit_hold_up_neither_a_drain_nor_a_pause() {
    let configure = |group: Group| Ok(group.limit(Limit::new("api").rate(0.01))?);
    simulate((6, Duration::ZERO), configure, async |client, env, meter| {
        fill(&client, "t", numbered(6)).await?;
        sleep(SECOND).await;
        env.drain(0);
        env.drain(1);
        sleep(95 * SECOND).await;
        assert_eq!(client.fleet().iter().filter(|broker| broker.ready).count(), 1);
        client.admin().pause_group("t", "g").await?;
        sleep(120 * SECOND).await;
        assert_eq!(meter.with(|of| of.starts.len()), 1);
        client.admin().resume_group("t", "g").await?;
        env.settle().await;
        meter.with(|of| assert!(of.starts.len() == 6 && of.bodies() == 6, "{:?}", of.starts));
        meter.with(|of| assert!(of.starts.iter().all(|(.., attempt)| *attempt == 1), "{:?}", of.starts));
        Ok(())
    });
}

#[test]
fn batches_loops_and_a_local_rate_obey_a_shared_rate() {
    let meter = Shared::<Meter>::new();
    let seen = meter.clone();
    let worker = async move |client: Client, env: Env| -> HandlerResult {
        let group = client.topic("t").group("g").limit(Limit::new("api").rate(20))?;
        let handle = |job| work(job, env.clone(), meter.clone(), Duration::ZERO);
        let all = async |batch: Batch| {
            for job in batch {
                handle(job).await;
            }
        };
        match env.instance() {
            0 => group.run_batch(3, Duration::ZERO, &all).await?,
            1 => group.rate(2)?.run(&handle).await?,
            _ => {
                let mut jobs = group.subscribe().await?;
                while let Some(job) = jobs.next().await {
                    meter.with(|meter| meter.starts.push((now_ms(&env), job.text().unwrap().into(), 1)));
                    job.done();
                }
            }
        }
        Ok(())
    };
    let apps = Apps::new(1).brokers(2).service("worker", 3, worker).test(async move |client, env| {
        fill(&client, "t", numbered(200)).await?;
        env.settle().await;
        seen.with(|of| {
            assert!(of.bodies() == 200 && of.busiest(|_| true) <= 22 && of.seconds() < 11.0, "{:?}", of.starts)
        });
        Ok(())
    });
    apps.run().unwrap();
}
