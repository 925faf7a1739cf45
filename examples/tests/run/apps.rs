//! The example service `orders`, unchanged, in the simulator.

#[allow(dead_code, reason = "the simulator replaces its `main`")]
#[path = "../../src/bin/orders.rs"]
mod orders;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flota_sim::apps::{self, Apps};
use flota_tokio::{Client, HandlerResult};
use serde_json::{Value, json};

/// The payment provider's records: the amount of each order. It declines order 13.
type Charges = Arc<Mutex<BTreeMap<u64, u64>>>;

async fn payments(client: Client, charges: Charges) -> Result<(), flota_tokio::Error> {
    let charge = async |charge: Value, _| -> HandlerResult<Value> {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let (order, cents) = (charge["order"].as_u64().unwrap(), charge["cents"].as_u64().unwrap());
        if order != 13 {
            charges.lock().unwrap().insert(order, cents);
        }
        Ok(json!({"approved": order != 13}))
    };
    client.service("payments").serve_json(&charge).await
}

async fn order(client: &Client, id: u64, item: &str, quantity: u32) -> HandlerResult {
    client.topic("orders").send_json(&json!({"id": id, "item": item, "quantity": quantity})).await?;
    Ok(())
}

#[test]
fn an_order_without_stock_is_retried_and_then_dead_lettered() {
    apps::test(async |client, env| {
        tokio::spawn(orders::worker(&client).run_until(env.stopping()));
        order(&client, 1, "pear", 50).await?;
        env.settle().await;
        let dead = &env.dead_letters("orders")[0];
        assert_eq!((dead.attempts(), dead.reason()), (Some(5), Some("reserving stock: only 20 of \"pear\" in stock")));
        Ok(())
    });
}

fn shop(seed: u64) -> Apps {
    let charges = Charges::default();
    let charged = Arc::clone(&charges);
    Apps::new(seed)
        .brokers(3)
        .replicas()
        .service("orders", 2, |client, env| orders::worker(&client).run_until(env.stopping()))
        .service("payments", 2, |client, _| payments(client, charges))
        .chaos()
        .test(async move |client, env| {
            for id in 0..20 {
                order(&client, id, "apple", 2).await?;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            env.settle().await;
            let paid: BTreeMap<u64, u64> = (0..20).filter(|id| *id != 13).map(|id| (id, 100)).collect();
            assert_eq!(*charged.lock().unwrap(), paid);
            let dead: Vec<_> = env.dead_letters("orders").iter().map(|dead| dead.text().into_owned()).collect();
            assert_eq!(dead, [json!({"id": 13, "item": "apple", "quantity": 2}).to_string()]);
            Ok(())
        })
}

#[test]
fn every_approved_order_is_paid_under_random_faults() {
    apps::check(crate::seeds(30), shop).unwrap();
}
