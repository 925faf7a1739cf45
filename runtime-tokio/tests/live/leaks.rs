//! Whatever is dropped, and at whatever point: no task, socket, connection, consumer or key is left of it.

use std::collections::BTreeSet;
use std::fs;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use flota_test_support::is_own_process;
use flota_tokio::{Client, Request};
use tokio::runtime::Handle;

use crate::support::{Redis, client_of, eventually, require_redis, stream, within};

/// What there is of clients, in this process and on a server.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Left {
    tasks: usize,
    files: usize,
    connections: usize,
    consumers: BTreeSet<String>,
    /// Those that do not go away by themselves.
    keys: BTreeSet<String>,
}

impl Left {
    fn of(server: &Redis) -> Self {
        // Before there is a connection to ask by.
        let files = fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
        let tasks = Handle::current().metrics().num_alive_tasks();
        let mut wire = server.connect();
        let connections = wire.ask(&["CLIENT", "LIST"])[0].lines().count() - 1;
        let mut keys: BTreeSet<String> = wire.ask(&["KEYS", "*"]).into_iter().collect();
        // Those where messages lie that nobody has handled are there while there are any.
        keys.retain(|key| key != "imq:leaks" && !key.contains(":retry:") && wire.ask(&["PTTL", key]) == ["-1"]);
        let consumers = if keys.contains(&stream("leaks", 0)) {
            let consumers = wire.ask(&["XINFO", "CONSUMERS", &stream("leaks", 0), "all"]);
            let names = consumers.windows(2).filter(|pair| pair[0] == "name").map(|pair| pair[1].clone());
            // What was given back lies with nobody, who has this name.
            names.filter(|name| name != "@free").collect()
        } else {
            BTreeSet::new()
        };
        Self { tasks, files, connections, consumers, keys }
    }
}

/// Counts the open files of the whole process, so it runs alone.
#[tokio::test]
async fn dropping_a_future_at_any_point_leaks_nothing() {
    require_redis!(is_own_process("leaks::dropping_a_future_at_any_point_leaks_nothing"));
    let server = Redis::start();
    drop_everywhere(&server, consume).await;
    drop_everywhere(&server, listen).await;
    drop_everywhere(&server, call).await;
    #[cfg(feature = "lists")]
    drop_everywhere(&server, pop).await;
}

/// Does it once as a whole, and then drops it one step later each time, until it gets to its end.
async fn drop_everywhere(server: &Redis, life: impl AsyncFn(Client)) {
    let servers = std::slice::from_ref(server);
    within(async { life(client_of(servers).await).await }).await;
    let usual = eventually(|| Left::of(server), |left| left.tasks == 0 && left.connections == 0).await;
    assert_eq!(usual.consumers, BTreeSet::new());
    for steps in 1.. {
        let ended = within(drop_after(steps, async { life(client_of(servers).await).await })).await;
        eventually(|| (steps, Left::of(server)), |(_, left)| *left == usual).await;
        if ended {
            println!("nothing was left after each of {steps} steps");
            return;
        }
    }
}

/// Drops a future after so many steps: when it waits, and when it is woken and has not yet looked why. Says whether it had
/// come to its end.
async fn drop_after(mut steps: usize, future: impl Future<Output = ()>) -> bool {
    let mut future = pin!(future);
    poll_fn(|cx| {
        for woken in [true, false] {
            if woken && future.as_mut().poll(cx).is_ready() {
                return Poll::Ready(true);
            }
            steps -= 1;
            if steps == 0 {
                return Poll::Ready(false);
            }
        }
        Poll::Pending
    })
    .await
}

/// Has tickets, deliveries and receipts in hand, some of which it drops itself.
async fn consume(client: Client) {
    let topic = client.topic("leaks");
    let mut jobs = topic.group("all").subscribe().await.unwrap();
    for result in topic.send_all((0..4).map(|n| n.to_string())).await {
        result.unwrap();
    }
    let (first, second, third) = (jobs.next().await.unwrap(), jobs.next().await.unwrap(), jobs.next().await.unwrap());
    first.done().await.unwrap();
    drop(second.done());
    drop(third);
    jobs.next().await.unwrap().release().await.unwrap();
    jobs.close(Duration::from_secs(5)).await.unwrap();
    client.close(Duration::from_secs(5)).await.unwrap();
}

async fn listen(client: Client) {
    let mut news = client.subscribe("leaks").await.unwrap();
    client.publish("leaks", "hello").await.unwrap();
    assert_eq!(news.next().await.unwrap().body(), b"hello");
}

async fn call(client: Client) {
    // A driver without a client waits for the answers to its calls, as long as these do.
    let service = client.service("leaks").timeout(Duration::from_secs(1));
    let serving = service.serve(async |request: Request| Ok::<_, String>(request.body().to_uppercase()));
    let stopper = serving.stopper();
    let calling = async {
        // A busy machine may take longer.
        let _ = service.call("hello").await;
        stopper.stop();
    };
    let (served, ()) = tokio::join!(serving, calling);
    served.unwrap();
}

#[cfg(feature = "lists")]
async fn pop(client: Client) {
    let list = client.list("leaks");
    list.push("hello").await.unwrap();
    let mut mails = list.subscribe().await.unwrap();
    mails.next().await.unwrap().done().await.unwrap();
    drop(mails.next());
    mails.close(Duration::from_secs(5)).await.unwrap();
}
