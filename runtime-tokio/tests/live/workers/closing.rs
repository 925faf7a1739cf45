//! Operations that have begun before `Client::close` get its grace period.

use std::task::{Context, Waker};

use flota_tokio::{Client, Config, Message, connect};
use tokio::task::JoinHandle;

use crate::support::{PATIENCE, Redis, client_of, require_redis, within};

/// A client that has yet to connect. Its driver runs when the test first waits.
async fn new_client(server: &Redis) -> Client {
    connect(Config::brokers([server.address.to_string()]).unwrap()).await.unwrap()
}

/// Submits an operation without letting the driver run.
fn begin<T: Send + 'static>(operation: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let mut operation = Box::pin(operation);
    assert!(operation.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    tokio::spawn(operation)
}

#[tokio::test]
async fn a_new_client_finishes_every_kind_of_outstanding_operation() {
    require_redis!();
    let servers = [Redis::start()];
    tokio::spawn(client_of(&servers).await.service("echo").serve(|_| async { String::from("ok") }));
    let client = new_client(&servers[0]).await;
    let operation = |n: u32| {
        let client = client.clone();
        begin(async move {
            match n % 5 {
                0 => client.topic("t").send("x").await.map(drop),
                1 => client.topic("t").send(Message::new("x").key("k")).await.map(drop),
                2 => client.list("l").push("x").await.map(drop),
                3 => client.broadcast("b").publish("x").await.map(drop),
                _ => client.service("echo").timeout(PATIENCE).call("x").await.map(drop),
            }
        })
    };
    let operations: Vec<_> = (0..2_500).map(operation).collect();
    assert_eq!(within(client.close(2 * PATIENCE)).await.unwrap().failed, 0);
    for operation in operations {
        within(operation).await.unwrap().unwrap();
    }
    assert_eq!(servers[0].count(&["XLEN", "stream:topic:t:p:0"]), 1_000);
}

#[tokio::test]
async fn a_batch_that_is_larger_than_its_window_is_stored_whole() {
    require_redis!();
    let server = Redis::start();
    let client = new_client(&server).await;
    let topic = client.topic("t");
    let batch = begin(async move { topic.send_all(vec![String::from("x"); 1_000]).await });
    assert_eq!(within(client.close(2 * PATIENCE)).await.unwrap().failed, 0);
    assert!(within(batch).await.unwrap().iter().all(Result::is_ok));
    assert_eq!(server.count(&["XLEN", "stream:topic:t:p:0"]), 1_000);
}
