//! The window of `send_all` while one broker withholds its replies.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use flota_tokio::config::{Config, Limits};
use flota_tokio::topic::Message;
use flota_tokio::{BrokerId, Error, Stored, Topic};
use tokio::task::JoinHandle;

use crate::support::{Redis, client_with, eventually, require_redis, stream, within};

/// Four brokers, of which the first answers no write until it is released.
struct Fleet {
    servers: Vec<Redis>,
    topic: Topic,
    held: BrokerId,
    /// A key of the first broker, and a key of another.
    held_key: String,
    free_key: String,
}

impl Fleet {
    async fn start(limits: Limits) -> Self {
        let servers = Redis::several(4, &[]);
        let mut config = Config::brokers(servers.iter().map(|server| server.address.to_string())).unwrap();
        // A timeout would move the held messages to other brokers.
        config.timing.response = Duration::from_secs(3_600);
        config.limits = limits;
        let client = client_with(config).await;
        let address = servers[0].address.to_string();
        let held = client.fleet().iter().find(|broker| broker.address.to_string() == address).unwrap().id;
        let topic = client.topic("t");
        let probes = within(topic.send_all((0..200).map(|n| Message::new("probe").key(n.to_string())))).await;
        let key = |is_held| probes.iter().position(|stored| (stored.as_ref().unwrap().broker == held) == is_held);
        let (held_key, free_key) = (key(true).unwrap().to_string(), key(false).unwrap().to_string());
        servers.iter().for_each(|server| _ = server.ask(&["XTRIM", &stream("t", 0), "MAXLEN", "0"]));
        servers[0].ask(&["CLIENT", "PAUSE", "3600000", "WRITE"]);
        Self { servers, topic, held, held_key, free_key }
    }

    /// Starts `send_all`, and returns the number of messages that it has taken so far.
    fn send(&self, messages: Vec<Message>) -> (Arc<AtomicUsize>, JoinHandle<Vec<Result<Stored, Error>>>) {
        let (topic, taken) = (self.topic.clone(), Arc::new(AtomicUsize::new(0)));
        let counter = Arc::clone(&taken);
        let messages = messages.into_iter().inspect(move |_| _ = counter.fetch_add(1, Ordering::SeqCst));
        (taken, tokio::spawn(async move { topic.send_all(messages).await }))
    }

    fn stored_on_others(&self) -> u64 {
        self.servers[1..].iter().map(|server| server.count(&["XLEN", &stream("t", 0)])).sum()
    }

    fn release(&self) {
        self.servers[0].ask(&["CLIENT", "UNPAUSE"]);
    }
}

#[tokio::test]
async fn later_messages_pass_a_held_one_and_results_keep_the_input_order() {
    const MESSAGES: usize = 5_000;
    require_redis!();
    let fleet = Fleet::start(Limits::default()).await;
    let is_held = |n: usize| n.is_multiple_of(100);
    let key = |n| if is_held(n) { fleet.held_key.clone() } else { fleet.free_key.clone() };
    let (_, sending) = fleet.send((0..MESSAGES).map(|n| Message::new(format!("#{n}")).key(key(n))).collect());
    eventually(|| fleet.stored_on_others(), |stored| *stored == 4_950).await;
    assert!(!sending.is_finished());

    fleet.release();
    let results = within(sending).await.unwrap();
    let on_held: Vec<bool> = results.into_iter().map(|stored| stored.unwrap().broker == fleet.held).collect();
    assert_eq!(on_held, (0..MESSAGES).map(is_held).collect::<Vec<_>>());
    for server in &fleet.servers {
        let entries = server.ask(&["XRANGE", &stream("t", 0), "-", "+"]);
        let numbers: Vec<usize> = entries.iter().filter_map(|field| field.strip_prefix('#')?.parse().ok()).collect();
        assert_eq!(numbers.len() as u64, server.count(&["XLEN", &stream("t", 0)]));
        assert!(numbers.is_sorted(), "a key's messages were reordered");
    }
}

#[tokio::test]
async fn the_window_grows_with_the_fleet_and_leaves_half_of_the_backlog() {
    require_redis!();
    let few_ops = Limits { backlog_ops: 100, ..Limits::default() };
    let few_bytes = Limits { backlog_bytes: 195_000, ..Limits::default() };
    for (limits, body_bytes, window) in [(Limits::default(), 1, 4 * 1024), (few_ops, 1, 50), (few_bytes, 10_000, 10)] {
        let fleet = Fleet::start(limits).await;
        let message = Message::new(vec![b'x'; body_bytes]).key(fleet.held_key.clone());
        let (taken, sending) = fleet.send(vec![message; 2 * window]);
        eventually(|| taken.load(Ordering::SeqCst), |taken| *taken >= window).await;
        within(fleet.topic.send(Message::new("other sender").key(fleet.free_key.clone()))).await.unwrap();
        assert_eq!(taken.load(Ordering::SeqCst), window);

        fleet.release();
        assert_eq!(within(sending).await.unwrap().iter().filter(|result| result.is_ok()).count(), 2 * window);
    }
}
