//! Deduplication across a deployment.

use std::time::Duration;

use flota_core::driver::app::{Client, HandlerResult, Job, Message, Options, Worker};
use flota_sim::apps::{Apps, Env, check};
use tokio::time::{Instant, sleep, sleep_until};

use super::{HOUR, Log, SECOND, seeds};

const ORDERS: u32 = 60;

fn fixed_brokers(mut options: Options) -> Options {
    let config = options.config_mut();
    config.discovery = None;
    config.brokers = (0..3).map(|broker| format!("10.1.0.{broker}:6379").parse().unwrap()).collect();
    options.namespace("shop")
}

/// Every order is sent again while the worker is down. The new process reaches one broker before the other two.
fn deployment(seed: u64) -> Apps {
    let handled = Log::default();
    let log = handled.clone();
    let worker = async move |client: Client, env: Env| {
        let log = log.clone();
        let handle = move |job: Job| {
            log.add(job.text().unwrap());
            std::future::ready(HandlerResult::Ok(()))
        };
        let group = client.topic("orders").group("billing").dedupe(HOUR);
        let group = if seed % 3 == 1 { group.fair_by_key() } else { group };
        let group = if seed % 2 == 1 { group.track(HOUR) } else { group };
        Worker::new().with(group.run(handle)).run_until(env.stopping()).await
    };
    Apps::new(seed).brokers(3).options(fixed_brokers).service("worker", 1, worker).test(async move |client, env| {
        let send_orders = async || {
            let orders = (0..ORDERS).map(|order| Message::new(order.to_string()).unique(order.to_string()));
            assert!(client.topic("orders").send_all(orders).await.iter().all(Result::is_ok));
        };
        sleep(2 * SECOND).await;
        send_orders().await;
        env.settle().await;
        sleep(SECOND).await;

        let start = Instant::now() + 5 * SECOND;
        env.kill("worker", 0, 5 * SECOND);
        send_orders().await;
        sleep_until(start - SECOND / 10).await;
        let (near, delay) = (env.random() % 3, Duration::from_millis(200 + env.random() % 500));
        for far in (0..3).filter(|broker| u64::from(*broker) != near) {
            env.partition_from("worker", 0, far, delay);
        }
        sleep(60 * SECOND).await;
        env.settle().await;

        for order in 0..ORDERS {
            let times = handled.count(&order.to_string());
            assert!(times == 1, "order {order} was handled {times} times");
        }
        Ok(())
    })
}

#[test]
fn a_new_worker_skips_duplicates_whose_records_are_on_brokers_that_connect_later() {
    check(seeds(), deployment).unwrap();
}

#[cfg(feature = "mutants")]
#[test]
fn a_worker_that_does_not_wait_for_connecting_brokers_is_caught() {
    let with_bug = |mut options: Options| {
        options.config_mut().mutant = Some(flota_core::mutant::Mutant::ConnectingUnasked);
        fixed_brokers(options)
    };
    let failure = check(0..8, |seed| deployment(seed).options(with_bug)).unwrap_err();
    assert!(failure.reason().contains("was handled 2 times"), "{failure}");
}
