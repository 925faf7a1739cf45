//! Exclusive partitions on real servers: who has which, and what becomes of messages when that changes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use flota_tokio::topic::Message;
use flota_tokio::{Client, Order, Retry, Subscription};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

use crate::support::{PATIENCE, Redis, client_of, eventually, require_redis, within};

const PARTITIONS: u32 = 12;
const TOPIC: &str = "ledger";
const GROUP: &str = "books";

/// A message as somebody handled it.
#[derive(Clone, Debug)]
struct Handled {
    broker: String,
    partition: u32,
    token: u64,
    key: String,
    number: u64,
}

/// What everybody has handled, in order.
type Book = Arc<Mutex<Vec<Handled>>>;

/// A process of the service, as far as anybody can tell from outside.
struct Member {
    client: Client,
    work: JoinHandle<Subscription>,
    stop: tokio::sync::oneshot::Sender<()>,
}

impl Member {
    async fn join(servers: &[Redis], book: &Book) -> Self {
        let client = client_of(servers).await;
        let group = client.topic(TOPIC).partitions(PARTITIONS).group(GROUP).partitioned();
        let mut jobs = within(group.subscribe()).await.unwrap();
        let (stop, mut stopped) = tokio::sync::oneshot::channel();
        let book = Arc::clone(book);
        let work = tokio::spawn(async move {
            loop {
                let job = tokio::select! {
                    job = jobs.next() => job.unwrap(),
                    _ = &mut stopped => return jobs,
                };
                let fence = job.fence().expect("an exclusive partition has a token");
                assert_eq!(fence.partition, job.partition());
                let (key, number) = std::str::from_utf8(job.body()).unwrap().split_once(' ').unwrap();
                book.lock().unwrap().push(Handled {
                    broker: fence.scope.store.to_string(),
                    partition: fence.partition,
                    token: fence.token.0,
                    key: key.to_string(),
                    number: number.parse().unwrap(),
                });
                job.done();
            }
        });
        Self { client, work, stop }
    }

    async fn leave(self) {
        self.stop.send(()).unwrap();
        let jobs = within(self.work).await.unwrap();
        within(jobs.close(PATIENCE)).await.unwrap();
        within(self.client.close(PATIENCE)).await.unwrap();
    }
}

/// How many partitions of a broker each member has, the most first.
fn shares(server: &Redis) -> Vec<usize> {
    let owners = server.ask(&["HVALS", &format!("streaming:mq:lease:{TOPIC}:{GROUP}:own")]);
    let mut shares: BTreeMap<String, usize> = BTreeMap::new();
    for owner in owners {
        *shares.entry(owner.split(' ').nth(1).unwrap().to_string()).or_default() += 1;
    }
    let mut shares: Vec<usize> = shares.into_values().collect();
    shares.sort_unstable_by(|one, other| other.cmp(one));
    shares
}

/// Waits until so many members share every broker's partitions as evenly as that goes.
async fn balanced(servers: &[Redis], members: usize) -> Duration {
    let begun = Instant::now();
    let all = PARTITIONS as usize;
    let even = |shares: &Vec<usize>| {
        shares.len() == members && shares.iter().sum::<usize>() == all && shares[0] - shares[members - 1] <= 1
    };
    eventually(|| servers.iter().map(shares).collect::<Vec<_>>(), |all| all.iter().all(even)).await;
    begun.elapsed()
}

#[tokio::test]
async fn members_come_and_go_under_load_and_nothing_is_lost_or_overtaken() {
    require_redis!();
    let servers = Redis::several(3, &[]);
    let book = Book::default();
    let sender = client_of(&servers).await;
    let (end, mut ended) = tokio::sync::oneshot::channel::<()>();
    let load = tokio::spawn(async move {
        let topic = sender.topic(TOPIC).partitions(PARTITIONS);
        let mut pace = tokio::time::interval(Duration::from_millis(20));
        // Catching up on missed ticks would starve the members on a slow machine.
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut sent = 0;
        while ended.try_recv().is_err() {
            pace.tick().await;
            // Each of 40 keys gets its next number.
            let messages = (0..40).map(|key| Message::new(format!("{key} {sent}")).key(format!("{key}")));
            for result in within(topic.send_all(messages)).await {
                result.unwrap();
            }
            sent += 1;
        }
        within(sender.close(PATIENCE)).await.unwrap();
        sent
    });

    let mut members = vec![Member::join(&servers, &book).await];
    println!("1 member has everything after {:?}", balanced(&servers, 1).await);
    for _ in 0..4 {
        members.push(Member::join(&servers, &book).await);
    }
    println!("5 members share after {:?}", balanced(&servers, 5).await);
    for member in members.drain(2..) {
        member.leave().await;
    }
    println!("2 members share after {:?}", balanced(&servers, 2).await);
    end.send(()).unwrap();
    let sent: u64 = within(load).await.unwrap();

    let all = usize::try_from(40 * sent).unwrap();
    // The members share this thread, so the poll must be cheap. The order check below finds any loss or duplicate.
    eventually(|| book.lock().unwrap().len(), |handled| *handled >= all).await;
    for member in members {
        member.leave().await;
    }
    let book = book.lock().unwrap();
    println!("{all} messages sent, {} handled", book.len());
    assert_eq!(book.len(), all, "everybody has left in order: none is handled twice");
    let mut newest: BTreeMap<(&str, u32), u64> = BTreeMap::new();
    let mut last: BTreeMap<&str, u64> = BTreeMap::new();
    for one in book.iter() {
        let newest = newest.entry((&one.broker, one.partition)).or_default();
        assert!(one.token >= *newest, "{one:?} was handled after a message with token {newest}");
        *newest = one.token;
        let next = last.entry(&one.key).or_default();
        assert_eq!(one.number, *next, "{one:?} is out of order");
        *next += 1;
    }
}

#[tokio::test]
async fn a_hundred_thousand_pending_messages_are_taken_over_in_short_steps() {
    const COUNT: usize = 100_000;
    require_redis!();
    let servers = Redis::several(1, &[]);
    let (server, client) = (&servers[0], client_of(&servers).await);
    let orders = client.topic("orders");
    let sent = orders.send_all((0..COUNT).map(|n| Message::new(n.to_string()))).await;
    assert!(sent.iter().all(Result::is_ok));
    // Somebody has read everything and is gone.
    let stream = crate::support::stream("orders", 0);
    server.ask(&["XGROUP", "CREATE", &stream, GROUP, "0"]);
    server.ask(&["XREADGROUP", "GROUP", GROUP, "gone.1", "COUNT", &COUNT.to_string(), "STREAMS", &stream, ">"]);
    let slow_us = crate::support::watch_for_slow(server, crate::support::calls(server, "xreadgroup").mean_us);

    let mut jobs = within(orders.group(GROUP).partitioned().in_flight(1_000).subscribe()).await.unwrap();
    let mut last = 0;
    for n in 0..COUNT {
        let job = within(jobs.next()).await.unwrap();
        assert!(job.entry().ms >= last, "message {n} is out of order");
        last = job.entry().ms;
        job.done();
    }
    let calls = crate::support::calls(server, "evalsha");
    assert!(calls.count >= COUNT as u64 / 100, "{calls:?}");
    crate::support::assert_all_short(server, &calls, slow_us);
}

#[tokio::test]
async fn the_next_owner_waits_for_the_rest_of_a_blocking_retry() {
    require_redis!();
    let (servers, delay) = (Redis::several(1, &[]), Duration::from_secs(8));
    let topic = client_of(&servers).await.topic("t");
    let group = topic.group("g").order(Order::Key).on_retry(Retry::Block);
    topic.send(Message::new("x").key("a")).await.unwrap();
    let mut first = group.subscribe().await.unwrap();
    let (job, failed_at) = (within(first.next()).await.unwrap(), Instant::now());
    job.retry_after("later", delay).await.unwrap();
    first.close(delay).await.unwrap();

    let mut second = group.subscribe().await.unwrap();
    assert_eq!(within(second.next()).await.unwrap().attempt(), 2);
    assert!(failed_at.elapsed() >= delay.mul_f64(0.99), "{:?}", failed_at.elapsed());
}
