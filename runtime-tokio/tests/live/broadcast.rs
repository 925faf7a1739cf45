//! Broadcast on real servers: whoever listens hears everything, once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flota_tokio::config::Config;
use flota_tokio::output::Gap;
use flota_tokio::{Client, FleetEvent, FleetEvents, Listener, Message, Overflow, connect};

use crate::support::{Redis, announce, client_of, discovery, free_udp_port, require_redis, within};

const MESSAGES: usize = 200_000;
const LISTENERS: usize = 10;

/// One publisher, ten listeners and three brokers, one of which dies as a process dies and comes back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_listeners_receive_two_hundred_thousand_messages_once() {
    require_redis!();
    let mut servers = Redis::several(3, &["--appendonly", "yes", "--appendfsync", "always"]);
    let mut listening = Vec::new();
    for _ in 0..LISTENERS {
        let client = client_of(&servers).await;
        let listener = within(client.subscribe("news")).await.unwrap();
        listening.push(tokio::spawn(hear_all(client, listener)));
    }
    let publisher = client_of(&servers).await;
    let news = publisher.broadcast("news").keep(MESSAGES as u32);
    let publishing = tokio::spawn(async move {
        let begun = Instant::now();
        for part in 0..MESSAGES / 1_000 {
            let bodies = (part * 1_000..(part + 1) * 1_000).map(|n| Message::new(format!("{n:064}")));
            let results = news.publish_all(bodies).await;
            assert!(results.iter().all(Result::is_ok), "{:?}", results.iter().find(|result| result.is_err()));
        }
        begun.elapsed()
    });
    // In the middle of it, as the server itself says.
    crate::support::eventually(|| servers[0].count(&["XLEN", "stream:broadcast:news"]), |len| *len > 20_000).await;
    tokio::task::block_in_place(|| {
        servers[0].kill();
        servers[0].start_again();
    });
    let published = publishing.await.unwrap();
    let mut slowest = Duration::ZERO;
    for listener in listening {
        slowest = slowest.max(listener.await.unwrap());
    }
    let rate = |times: usize, took: Duration| (times * MESSAGES) as f64 / took.as_secs_f64();
    println!(
        "{MESSAGES} messages of 64 bytes, one of three brokers killed and restarted meanwhile: published in {published:.2?} \
         ({:.0}/s), heard by each of {LISTENERS} within {slowest:.2?} ({:.0}/s together)",
        rate(1, published),
        rate(LISTENERS, slowest),
    );
}

/// Hears every message once, those of each broker in their order. How long that took from the first on.
async fn hear_all(client: Client, mut listener: Listener) -> Duration {
    let mut heard = vec![false; MESSAGES];
    let mut last = BTreeMap::new();
    let mut begun = None;
    for _ in 0..MESSAGES {
        let message = within(listener.next()).await.unwrap();
        begun.get_or_insert_with(Instant::now);
        let n: usize = std::str::from_utf8(message.body()).unwrap().parse().unwrap();
        assert!(!std::mem::replace(&mut heard[n], true), "{n} is heard twice");
        let before = last.insert(message.broker(), message.entry());
        assert!(before < Some(message.entry()), "{:?} after {before:?} on {:?}", message.entry(), message.broker());
    }
    assert_eq!((listener.gaps(), listener.dropped()), (0, 0));
    drop(client);
    begun.unwrap().elapsed()
}

#[tokio::test]
async fn messages_published_during_a_disconnect_are_received() {
    require_redis!();
    let servers = Redis::several(1, &[]);
    let client = client_of(&servers).await;
    let mut listener = within(client.subscribe("news")).await.unwrap();
    for n in 0..3 {
        // Also before anything was heard.
        servers[0].ask(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
        let body = n.to_string();
        servers[0].ask(&["XADD", "stream:broadcast:news", "*", "payload", &body]);
        assert_eq!(within(listener.next()).await.unwrap().body(), body.as_bytes());
    }
}

#[tokio::test]
async fn a_broker_discovered_late_is_read_from_its_first_message() {
    require_redis!();
    let servers = Redis::several(2, &[]);
    let port = free_udp_port();
    announce(servers[0].address, port);
    let client = connect(discovery(port)).await.unwrap();
    announce(servers[0].address, port);
    within(client.ready()).await.unwrap();
    let mut listener = within(client.subscribe("news")).await.unwrap();
    let publisher = client_of(&servers[1..]).await;
    within(publisher.publish("news", "early")).await.unwrap();
    announce(servers[1].address, port);
    assert_eq!(within(listener.next()).await.unwrap().body(), b"early");
}

/// How many messages the events say were missed by a listener that says how many gaps there were.
async fn missed(events: &mut FleetEvents, gaps: u64) -> u64 {
    let mut missed = 0;
    for _ in 0..gaps {
        missed += loop {
            if let FleetEvent::Gap(gap) = within(events.next()).await.unwrap() {
                let Gap { count, forgotten, .. } = &*gap;
                assert!(!forgotten, "{gap}");
                break count.unwrap();
            }
        };
    }
    missed
}

#[tokio::test]
async fn a_slow_listener_is_notified_of_missed_messages() {
    require_redis!();
    const ALL: u64 = 5_000;
    let servers = Redis::several(1, &[]);
    let client = client_of(&servers).await;
    let mut events = client.events();
    let news = client.broadcast("news").keep(1_000).buffer(100);
    let mut slow = within(news.subscribe()).await.unwrap();
    let mut latest = within(news.clone().overflow(Overflow::DropOldest).subscribe()).await.unwrap();
    within(news.publish_all((0..ALL).map(|n| n.to_string()))).await;
    let last = (ALL - 1).to_string();
    let mut heard = 0;
    while within(slow.next()).await.unwrap().body() != last.as_bytes() {
        heard += 1;
    }
    let gaps = slow.gaps();
    assert!(gaps > 0, "it heard {heard}");
    assert_eq!(heard + 1 + missed(&mut events, gaps).await, ALL);
    // The other one has the last hundred.
    let first: u64 = std::str::from_utf8(within(latest.next()).await.unwrap().body()).unwrap().parse().unwrap();
    assert_eq!((first, latest.dropped(), latest.gaps()), (ALL - 100, ALL - 100, 0));
    assert_eq!(latest.lag(), 99);
}

#[tokio::test]
async fn a_listener_leaves_no_state_on_the_broker() {
    require_redis!();
    let servers = Redis::several(1, &[]);
    let addresses = [servers[0].address.to_string()];
    let client = connect(Config::brokers(addresses).unwrap()).await.unwrap();
    within(client.ready()).await.unwrap();
    let listens = || servers[0].ask(&["CLIENT", "LIST"])[0].contains(":broadcast ");
    let listener = within(client.subscribe("news")).await.unwrap();
    crate::support::eventually(listens, |listens| *listens).await;
    assert_eq!(servers[0].ask(&["KEYS", "*"]), ["streaming:mq:store"]);
    drop(listener);
    crate::support::eventually(listens, |listens| !*listens).await;
    within(client.publish("news", "to nobody")).await.unwrap();
    let mut keys = servers[0].ask(&["KEYS", "*"]);
    keys.sort();
    assert_eq!(keys, ["stream:broadcast:news", "streaming:mq:store"]);
    assert_eq!(servers[0].ask(&["XINFO", "GROUPS", "stream:broadcast:news"]), Vec::<String>::new());
}

#[tokio::test]
async fn many_channels_share_one_connection_per_broker() {
    require_redis!();
    const CHANNELS: usize = 50;
    let servers = Redis::several(2, &[]);
    let client = client_of(&servers).await;
    let names: Vec<String> = (0..CHANNELS).map(|n| format!("news-{n}")).collect();
    let mut listeners = Vec::new();
    for name in &names {
        listeners.push(within(client.subscribe(name)).await.unwrap());
    }
    for name in names.iter().chain(&names) {
        within(client.publish(name, name.clone())).await.unwrap();
    }
    for (listener, name) in listeners.iter_mut().zip(&names) {
        for _ in 0..2 {
            assert_eq!(within(listener.next()).await.unwrap().body(), name.as_bytes());
        }
    }
    for server in &servers {
        assert_eq!(server.ask(&["CLIENT", "LIST"])[0].matches(":broadcast ").count(), 1);
    }
}

/// Whatever a broker still has when it is back: with an older copy, or with nothing at all, it is heard from there.
#[tokio::test(flavor = "multi_thread")]
async fn a_listener_continues_after_a_broker_restarts_with_data_loss() {
    require_redis!();
    let mut servers = Redis::several(1, &[]);
    let client = client_of(&servers).await;
    let mut listener = within(client.subscribe("news")).await.unwrap();
    let publish = async |body: &'static str| within(client.publish("news", body)).await.unwrap();
    let mut hear = async || String::from_utf8(within(listener.next()).await.unwrap().body().to_vec()).unwrap();
    for copy in [true, false] {
        publish("copied").await;
        assert_eq!(hear().await, "copied");
        if !copy {
            servers[0].ask(&["FLUSHALL"]);
        }
        servers[0].ask(&["SAVE"]);
        publish("forgotten").await;
        assert_eq!(hear().await, "forgotten");
        tokio::task::block_in_place(|| {
            servers[0].kill();
            servers[0].start_again();
        });
        let left = u64::from(copy);
        assert_eq!(servers[0].count(&["XLEN", "stream:broadcast:news"]), left);
        publish("new").await;
        assert_eq!(hear().await, "new");
    }
}
