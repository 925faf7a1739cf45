//! Debounced sends with and without a key.

use flota_core::driver::app::Message;
use flota_sim::apps;

use super::{Log, SECOND, worker};

#[test]
fn only_messages_with_a_key_replace_each_other() {
    apps::test(async |client, env| {
        let (orders, log) = (client.topic("orders").debounce(SECOND * 5), Log::default());
        tokio::spawn(worker(client, env.clone(), log.clone(), SECOND));
        for version in 1..=3 {
            orders.send_json_with_key("cart", &version).await?;
            orders.send_json(&0).await?;
        }
        env.settle().await;
        assert_eq!(log.lines(), ["0", "0", "0", "3"]);
        Ok(())
    });
}

#[test]
fn a_send_without_a_key_warns_once_per_topic() {
    apps::test(async |client, _| {
        let mut diagnostics = client.diagnostics();
        let topic = |name| client.topic(name).debounce(SECOND);
        for _ in 0..2 {
            client.topic("plain").send("x").await?;
            topic("keyed").send_json_with_key("cart", &1).await?;
            topic("json").send_json(&1).await?;
            topic("header").send(Message::new("x").header("a", "b")).await?;
            topic("batch").send_all(["x", "y"]).await;
        }
        client.close(SECOND).await?;
        let mut warned = Vec::new();
        while let Some(diagnostic) = diagnostics.next().await {
            if diagnostic.code() == "debounce_without_key" {
                warned.extend(diagnostic.message().split(' ').nth(2).map(String::from));
            }
        }
        assert_eq!(warned, ["json", "header", "batch"]);
        Ok(())
    });
}
