//! Random faults find three planted bugs, and no fault in the corrected services.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use flota_core::driver::app::{Client, HandlerResult, Job, Message, Order};
use flota_sim::apps::{Apps, check};
use tokio::time::sleep;

use super::{Log, SECOND, seeds, send_orders};

const ORDERS: u32 = 20;

/// Two instances of `service` must log each order exactly once, in a namespace, with drains and failovers.
fn each_order_once(seed: u64, service: impl AsyncFn(Client, Log) -> HandlerResult + Clone + Send + 'static) -> Apps {
    let log = Log::default();
    let effects = log.clone();
    let apps = Apps::new(seed).brokers(3).replicas().options(|options| options.namespace("shop")).chaos();
    apps.service("billing", 2, async move |client, _| service(client, log).await).test(async move |client, env| {
        send_orders(&client, ORDERS).await?;
        env.settle().await;
        for order in (0..ORDERS).map(|order| format!("order {order}")) {
            assert_eq!(effects.count(&order), 1, "effects of {order}");
        }
        Ok(())
    })
}

fn add_once(log: &Log, order: &str) {
    if log.count(order) == 0 {
        log.add(order);
    }
}

pub(super) fn charging(seed: u64, is_idempotent: bool) -> Apps {
    each_order_once(seed, async move |client, log| {
        let charge = async |job: Job| -> HandlerResult {
            if is_idempotent {
                add_once(&log, job.text()?)
            } else {
                log.add(job.text()?)
            }
            Ok(())
        };
        Ok(client.topic("orders").group("billing").run(&charge).await?)
    })
}

fn shipping(seed: u64, acknowledges_first: bool) -> Apps {
    each_order_once(seed, async move |client, log| {
        let mut jobs = client.topic("orders").group("shipping").subscribe().await?;
        while let Some(job) = jobs.next().await {
            let order = job.text()?.to_string();
            let ship = async {
                sleep(SECOND / 100).await;
                add_once(&log, &order);
            };
            if acknowledges_first {
                drop(job.done());
                ship.await;
            } else {
                ship.await;
                drop(job.done());
            }
        }
        Ok(())
    })
}

/// A database row, with the highest fencing token that has accessed it.
#[derive(Default)]
struct Account {
    deposits: BTreeSet<String>,
    token: u64,
}

/// Reads the account, adds the deposit, and writes the account back.
async fn book(job: Job, account: Arc<Mutex<Account>>, is_fenced: bool) -> HandlerResult {
    let token = job.fence().ok_or("the group is exclusive")?.token.0;
    let access = || {
        let mut account = account.lock().unwrap();
        account.token = account.token.max(token);
        if is_fenced && account.token > token { Err("a newer owner has the account") } else { Ok(account) }
    };
    let mut deposits = access()?.deposits.clone();
    deposits.insert(job.text()?.to_string());
    sleep(SECOND / 100).await;
    access()?.deposits = deposits;
    Ok(())
}

fn booking(seed: u64, is_fenced: bool) -> Apps {
    let account = Arc::<Mutex<Account>>::default();
    let booked = Arc::clone(&account);
    let ledger = move |client: Client, _| {
        let account = Arc::clone(&account);
        let group = client.topic("deposits").group("ledger").order(Order::Key);
        group.run(move |job| book(job, Arc::clone(&account), is_fenced))
    };
    // With one broker, the key never moves, so all tokens are comparable.
    Apps::new(seed).service("ledger", 2, ledger).chaos().test(async move |client, env| {
        for deposit in 0..ORDERS {
            client.topic("deposits").send(Message::new(format!("deposit {deposit}")).key_str("account")).await?;
            sleep(SECOND / 10).await;
        }
        env.settle().await;
        assert_eq!(booked.lock().unwrap().deposits.len(), ORDERS as usize, "a deposit was overwritten");
        Ok(())
    })
}

/// Asserts that each of two ranges of 50 seeds finds the bug, with a report that contains `parts`.
#[track_caller]
fn assert_found(build: fn(u64) -> Apps, parts: &[&str]) {
    for first in [0, 1_000] {
        let failure = check(first..first + 50, build).expect_err("the planted bug");
        println!("found with seed number {}: {failure}", failure.seed() - first + 1);
        assert!(parts.iter().all(|part| failure.to_string().contains(part)), "{failure}");
    }
}

#[test]
fn an_effect_that_is_not_idempotent_is_found() {
    assert_found(|seed| charging(seed, false), &["left: 2", "smallest set of faults (1 of"]);
}

#[test]
fn an_acknowledgement_before_the_effect_is_found() {
    assert_found(|seed| shipping(seed, true), &["left: 0", "smallest set of faults (1 of", "acknowledges `order"]);
}

#[test]
fn a_write_without_fencing_is_found() {
    assert_found(|seed| booking(seed, false), &["a deposit was overwritten", "is paused for", "claims `deposit"]);
}

#[test]
fn an_idempotent_effect_passes() {
    check(seeds(), |seed| charging(seed, true)).unwrap();
}

#[test]
fn an_acknowledgement_after_the_effect_passes() {
    check(seeds(), |seed| shipping(seed, false)).unwrap();
}

#[test]
fn a_fenced_write_passes() {
    check(seeds(), |seed| booking(seed, true)).unwrap();
}
