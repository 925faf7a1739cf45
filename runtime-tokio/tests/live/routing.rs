//! Load-aware routing with a real broker whose replies are delayed.

use std::time::Duration;

use flota_tokio::topic::Message;
use flota_tokio::{BrokerId, Config, Diagnostic, Diagnostics, Topic};

use crate::support::{Proxy, Redis, client_with, require_redis, within};

/// Sends one message after another until a diagnostic with `code` arrives.
async fn send_until(topic: &Topic, diagnostics: &mut Diagnostics, code: &str) -> Diagnostic {
    let sending = async {
        loop {
            topic.send("x").await.unwrap();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let reported = async {
        loop {
            let diagnostic = diagnostics.next().await.unwrap();
            if diagnostic.code() == code {
                return diagnostic;
            }
        }
    };
    within(async {
        tokio::select! {
            never = sending => never,
            diagnostic = reported => diagnostic,
        }
    })
    .await
}

/// How many of 60 sequential sends go to `broker`.
async fn share(topic: &Topic, broker: BrokerId) -> usize {
    let mut count = 0;
    for _ in 0..60 {
        count += usize::from(within(topic.send("x")).await.unwrap().broker == broker);
    }
    count
}

async fn homes(topic: &Topic) -> Vec<BrokerId> {
    let results = within(topic.send_all((0..60).map(|key| Message::new("x").key(key.to_string())))).await;
    results.into_iter().map(|stored| stored.unwrap().broker).collect()
}

#[tokio::test]
async fn a_slow_broker_is_reported_keeps_its_keys_and_regains_its_share() {
    require_redis!();
    let servers = Redis::several(3, &[]);
    let proxy = Proxy::to(servers[0].address);
    let addresses = [proxy.address, servers[1].address, servers[2].address].map(|address| address.to_string());
    let client = client_with(Config::brokers(addresses.clone()).unwrap()).await;
    let slow = client.fleet().iter().find(|broker| broker.address.to_string() == addresses[0]).unwrap().id;
    let (topic, mut diagnostics) = (client.topic("t"), client.diagnostics());
    assert_eq!(share(&topic, slow).await, 20);
    let before = homes(&topic).await;
    assert!(before.contains(&slow));

    proxy.delay_replies(Duration::from_millis(250));
    let warning = send_until(&topic, &mut diagnostics, "broker_slow").await;
    assert_eq!(warning.broker().unwrap().to_string(), addresses[0]);
    assert!(share(&topic, slow).await <= 2, "only probes go to the slow broker");
    assert_eq!(homes(&topic).await, before);

    proxy.delay_replies(Duration::ZERO);
    let recovery = send_until(&topic, &mut diagnostics, "broker_fast_again").await;
    assert_eq!(recovery.broker(), warning.broker());
    // The last send of `send_until` may still be unconfirmed, which can cost its broker a turn.
    assert!(share(&topic, slow).await.abs_diff(20) <= 1);
}
