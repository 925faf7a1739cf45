//! The example service `orders`, run as a process against embedded brokers. The test plays the payment service.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use flota_sim::embedded::Fleet;
use flota_tokio::Client;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};

use crate::api::dead_letters;

/// The running service. Dropping it kills the process.
struct Orders {
    process: Child,
    lines: mpsc::UnboundedReceiver<String>,
    log: Vec<String>,
    /// Each call to the payment service, with the sender for its reply.
    charges: mpsc::UnboundedReceiver<(Value, oneshot::Sender<Result<Value, &'static str>>)>,
    client: Client,
    _fleet: Fleet,
}

impl Orders {
    async fn start() -> Self {
        let fleet = Fleet::start(2).unwrap();
        let client = fleet.client().await.unwrap();
        let (calls, charges) = mpsc::unbounded_channel();
        tokio::spawn(client.service("payments").serve_json(move |charge: Value, _| {
            let (reply, replied) = oneshot::channel();
            calls.send((charge, reply)).unwrap();
            async { replied.await.unwrap() }
        }));

        let brokers: Vec<String> = fleet.brokers().iter().map(|broker| broker.address().to_string()).collect();
        let mut process = Command::new(env!("CARGO_BIN_EXE_orders"))
            .env_clear()
            .env("FLOTA_BROKERS", brokers.join(","))
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap());
        let (sender, lines) = mpsc::unbounded_channel();
        std::thread::spawn(move || stdout.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        let mut orders = Self { process, lines, log: Vec::new(), charges, client, _fleet: fleet };
        orders.wait_for_line("waiting for orders").await;
        orders
    }

    async fn send(&self, id: u64, item: &str, quantity: u32) {
        self.client.topic("orders").send_json(&json!({"id": id, "item": item, "quantity": quantity})).await.unwrap();
    }

    /// Reads the log up to the next line that contains `text`, and returns that line.
    async fn wait_for_line(&mut self, text: &str) -> String {
        while let Some(line) = self.lines.recv().await {
            self.log.push(line.clone());
            if line.contains(text) {
                return line;
            }
        }
        panic!("the service exited without logging {text:?}: {:#?}", self.log);
    }

    fn signal(&self, name: &str) {
        let kill = format!("kill -{name} {}", self.process.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    }

    /// Checks that the service exits with status 0 and leaves no order behind.
    async fn assert_clean_exit(&mut self) {
        self.wait_for_line("stopped unfinished=0").await;
        assert_eq!(self.process.wait().unwrap().code(), Some(0));
        let groups = self.client.admin().groups("orders").await.unwrap();
        let group = groups.iter().find(|group| group.group == "fulfilment").unwrap();
        assert_eq!((group.pending, group.lag, group.retrying), (0, 0, 0), "{group:?}");
    }
}

impl Drop for Orders {
    fn drop(&mut self) {
        // Both fail harmlessly if the process has exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test]
async fn a_failed_payment_is_retried_and_reserves_stock_once() {
    let mut orders = Orders::start().await;
    orders.send(1, "apple", 4).await;
    for result in [Err("the bank is offline"), Ok(json!({"approved": true}))] {
        let (charge, reply) = orders.charges.recv().await.unwrap();
        assert_eq!(charge, json!({"order": 1, "cents": 200}));
        reply.send(result).unwrap();
    }
    assert!(orders.wait_for_line("the bank is offline").await.contains("charging the customer"));
    assert!(orders.wait_for_line("order completed").await.contains("id=1 attempt=2"));
    assert_eq!(orders.log.iter().filter(|line| line.contains("stock reserved left=96")).count(), 1);
    assert!(!orders.log.iter().any(|line| line.contains("left=92")), "{:#?}", orders.log);
    assert_eq!(orders.client.call("stock", "apple").await.unwrap().content.body, "96");

    orders.signal("INT");
    orders.assert_clean_exit().await;
}

#[tokio::test]
async fn invalid_and_declined_orders_are_dead_lettered_without_a_retry() {
    let mut orders = Orders::start().await;
    orders.client.topic("orders").send(r#"{"id":1}"#).await.unwrap();
    orders.send(2, "durian", 1).await;
    orders.send(3, "pear", 20).await;
    orders.charges.recv().await.unwrap().1.send(Ok(json!({"approved": false}))).unwrap();

    let letters = dead_letters(&orders.client, "orders", 3).await;
    for reason in ["missing field `item`", r#"reserving stock: unknown item "durian""#, "the payment was declined"] {
        assert!(letters.iter().any(|letter| letter.reason.contains(reason) && letter.attempts == 1), "{letters:#?}");
    }

    // The declined order returned its pears.
    orders.send(4, "pear", 20).await;
    assert_eq!(orders.charges.recv().await.unwrap().0, json!({"order": 4, "cents": 1600}));
}

#[tokio::test]
async fn sigterm_lets_the_order_in_progress_finish() {
    let mut orders = Orders::start().await;
    orders.send(1, "apple", 1).await;
    let (_, reply) = orders.charges.recv().await.unwrap();

    orders.signal("TERM");
    orders.wait_for_line("shutting down").await;
    reply.send(Ok(json!({"approved": true}))).unwrap();
    assert!(orders.wait_for_line("order completed").await.contains("id=1 attempt=1"));
    orders.assert_clean_exit().await;
}
