//! Broadcast, calls and list queues on three brokers that join, leave, crash and come back, under load all the while.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use flota_tokio::{CallError, Client, Error, Mail, Request, connect};

use crate::support::{Announcer, Redis, discovery, free_udp_port, require_redis, within};

/// What is done between two changes of the fleet, at least.
const EACH: usize = 300;
/// So much is under way at a time.
const AT_ONCE: usize = 8;

/// Three servers that keep what they have answered; the last one joins later.
struct Fleet {
    servers: Vec<Redis>,
    announcers: Vec<Announcer>,
    port: u16,
}

impl Fleet {
    fn start() -> Self {
        let servers = Redis::several(3, &["--appendonly", "yes", "--appendfsync", "always"]);
        let mut fleet = Self { servers, announcers: Vec::new(), port: free_udp_port() };
        fleet.announce(0);
        fleet.announce(1);
        fleet
    }

    fn announce(&mut self, server: usize) {
        let at = self.servers[server].address;
        self.announcers.push(Announcer::start(at, self.port, server as u32 + 1, Duration::from_secs(1)));
    }

    /// A client that has found two brokers.
    async fn client(&self) -> Client {
        let client = connect(discovery(self.port)).await.unwrap();
        in_use(&client, 2).await;
        client
    }

    /// Does something again and again, each time with another number, while the fleet changes in every way. How often.
    async fn changes<F>(mut self, client: &Client, act: impl Fn(usize) -> F + Clone + Send + 'static) -> (usize, Self)
    where
        F: Future<Output = ()> + Send,
    {
        let (next, done, stop) = (AtomicUsize::new(0), AtomicUsize::new(0), AtomicBool::new(false));
        let state = Arc::new((next, done, stop));
        let acting = [(); AT_ONCE].map(|()| {
            let (state, act) = (Arc::clone(&state), act.clone());
            tokio::spawn(async move {
                while !state.2.load(Ordering::Relaxed) {
                    act(state.0.fetch_add(1, Ordering::Relaxed)).await;
                    state.1.fetch_add(1, Ordering::Relaxed);
                }
            })
        });
        let goes_on = async || {
            let until = state.1.load(Ordering::Relaxed) + EACH;
            crate::support::eventually(|| state.1.load(Ordering::Relaxed), |done| *done >= until).await;
        };
        goes_on().await;
        self.announce(2);
        in_use(client, 3).await;
        goes_on().await;
        self.announcers.remove(0).down();
        in_use(client, 2).await;
        goes_on().await;
        self.announce(0);
        in_use(client, 3).await;
        goes_on().await;
        self.servers[1].kill();
        in_use(client, 2).await;
        goes_on().await;
        self.servers[1].start_again();
        in_use(client, 3).await;
        goes_on().await;
        state.2.store(true, Ordering::Relaxed);
        for task in acting {
            within(task).await.unwrap();
        }
        (state.0.load(Ordering::Relaxed), self)
    }
}

async fn in_use(client: &Client, brokers: usize) {
    let used = client.until(|fleet| fleet.iter().filter(|broker| broker.ready && !broker.leaving).count() == brokers);
    within(used).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listener_receives_every_message_once_while_the_fleet_changes() {
    require_redis!();
    let fleet = Fleet::start();
    let (publisher, client) = (fleet.client().await, fleet.client().await);
    let mut listener = within(client.subscribe("news")).await.unwrap();
    let news = publisher.broadcast("news");
    let publish = move |n: usize| {
        let news = news.clone();
        async move {
            within(news.publish(n.to_string())).await.unwrap();
        }
    };
    let (published, _fleet) = fleet.changes(&publisher, publish).await;
    let mut heard = vec![false; published];
    for _ in 0..published {
        let message = within(listener.next()).await.unwrap();
        let n: usize = std::str::from_utf8(message.body()).unwrap().parse().unwrap();
        assert!(!std::mem::replace(&mut heard[n], true), "{n} is heard twice");
    }
    assert_eq!(listener.gaps(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_is_answered_or_ends_with_its_broker() {
    require_redis!();
    let fleet = Fleet::start();
    let (caller, first, second) = (fleet.client().await, fleet.client().await, fleet.client().await);
    let echo = |request: Request| async move { request.body().to_string() };
    let _serving = [&first, &second].map(|client| tokio::spawn(client.service("echo").serve(echo)));
    let lost = Arc::new(AtomicUsize::new(0));
    let call = {
        let (caller, lost) = (caller.clone(), Arc::clone(&lost));
        move |n: usize| {
            let (caller, lost) = (caller.clone(), Arc::clone(&lost));
            async move {
                match within(caller.call("echo", n.to_string())).await {
                    Ok(answer) => assert_eq!(answer.content.body, n.to_string()),
                    Err(Error::Call(CallError::Ambiguous(_))) => drop(lost.fetch_add(1, Ordering::Relaxed)),
                    Err(why) => panic!("call {n}: {why}"),
                }
            }
        }
    };
    let (calls, _fleet) = fleet.changes(&caller, call).await;
    let lost = lost.load(Ordering::Relaxed);
    assert!(lost <= AT_ONCE, "{lost} of {calls} calls ended with one broker");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_message_of_a_list_queue_is_handled() {
    require_redis!();
    let fleet = Fleet::start();
    let (sender, first, second) = (fleet.client().await, fleet.client().await, fleet.client().await);
    let (handled, mut done) = tokio::sync::mpsc::unbounded_channel();
    let _running = [&first, &second].map(|client| {
        let handled = handled.clone();
        let handle = move |mail: Mail| {
            // The test may have seen enough.
            let _ = handled.send(mail.json::<usize>().unwrap());
            async { Ok::<_, std::io::Error>(()) }
        };
        tokio::spawn(client.list("Mail:client").run(handle))
    });
    let list = sender.list("Mail:client");
    let push = move |n: usize| {
        let list = list.clone();
        async move {
            within(list.push(&n)).await.unwrap();
        }
    };
    let (pushed, _fleet) = fleet.changes(&sender, push).await;
    let mut times: BTreeMap<usize, usize> = BTreeMap::new();
    while times.len() < pushed {
        *times.entry(within(done.recv()).await.unwrap()).or_default() += 1;
    }
    // Twice only what was under way when a server died: its push, or the word that it was done.
    let twice = times.values().filter(|times| **times > 1).count();
    println!("{pushed} pushed, {twice} handled more than once");
}
