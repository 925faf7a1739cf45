//! Connections that end at the worst moment, and those that never end.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use flota_tokio::config::{Config, Timing};
use flota_tokio::op::{OpError, Policy, Settled};
use flota_tokio::{Client, Error};

use crate::support::{
    Connection, PATIENCE, Proxy, Redis, assert_timing, client_of, client_with, require_redis, stream, within,
};

/// What a consumer loses it looks for itself: nobody takes it over for being silent.
const NEVER: Duration = Duration::from_secs(3_600);

/// Eight messages appear at once: one read brings them all.
const EIGHT: &str = "for i = 0, 7 do redis.call('XADD', KEYS[1], '*', 'payload', ARGV[1] .. i .. ARGV[2], \
                     'id', '01900000-0000-7000-8000-' .. ARGV[1] .. i) end";

/// What follows the number of a message: nothing that could be told from the frame around it by its looks.
fn rest() -> String {
    "\r\n$11\r\n%1\r\n*-1\r\n:0\r\n".repeat(7)
}

async fn through(proxy: &Proxy) -> Client {
    let mut config = Config::brokers([proxy.address.to_string()]).unwrap();
    let (backoff_base, backoff_cap) = (Duration::from_millis(1), Duration::from_millis(2));
    config.timing = Timing { backoff_base, backoff_cap, ..Timing::default() };
    client_with(config).await
}

/// Cuts one reply at each of every fourth byte; how long a reply was.
async fn cut_at_every_fourth_byte(server: SocketAddr, mut wire: Connection, first: usize) -> usize {
    let proxy = Proxy::to(server);
    let client = through(&proxy).await;
    let topic = format!("cut{first}");
    // The automatic window shrinks to one message on a slow machine, and with it the reply.
    let group = client.topic(&topic).group("all").claim_after(NEVER).in_flight(256);
    let mut jobs = within(group.subscribe()).await.unwrap();
    let (stream, rest) = (stream(&topic, 0), rest());
    let (mut bytes, mut twice, mut all) = (usize::MAX, 0, BTreeSet::new());
    let mut at = first;
    while at <= bytes {
        let number = format!("{at:011}");
        proxy.cut_next_read(at);
        wire.ask(&["EVAL", EIGHT, "1", &stream, &number, &rest]);
        let mut missing: BTreeSet<_> = (0..8).map(|i| format!("{number}{i}{rest}").into_bytes()).collect();
        all.extend(missing.iter().cloned());
        while !missing.is_empty() {
            let job = within(jobs.next()).await.unwrap();
            assert!(all.contains(job.body()), "nobody sent {:?}", String::from_utf8_lossy(job.body()));
            twice += usize::from(!missing.remove(job.body()));
            drop(job.done());
        }
        let replies = proxy.replies();
        bytes = *replies.first().expect("a read brought them");
        at += 4;
    }
    let stats = within(client.inspect()).await.unwrap().stats;
    assert_eq!((stats.misshapen, stats.dead), (0, 0));
    println!(
        "replies of {bytes} bytes cut at {} places: {} messages, {twice} of them twice",
        (at - first) / 4,
        all.len()
    );
    bytes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_read_reply_cut_at_any_byte_loses_no_message_and_is_never_mismatched() {
    require_redis!();
    let server = Redis::start();
    let begun = Instant::now();
    let quarters =
        [0, 1, 2, 3].map(|first| tokio::spawn(cut_at_every_fourth_byte(server.address, server.connect(), first)));
    for quarter in quarters {
        let bytes = quarter.await.unwrap();
        assert!((1_800..3_000).contains(&bytes), "{bytes} bytes");
    }
    // Recovery by a timer, instead of on reconnect, would add up to more.
    assert_timing!(begun.elapsed() < 2 * PATIENCE, "{:?}", begun.elapsed());
}

/// Sends batches and cuts their answers at each of every fourth byte; how many sends had no answer.
async fn cut_sends(server: SocketAddr, mut wire: Connection, first: usize, policy: Policy) -> usize {
    const BATCH: usize = 32;
    const ANSWERS: usize = BATCH * "$15\r\n1700000000000-0\r\n".len();
    let proxy = Proxy::to(server);
    let client = through(&proxy).await;
    let name = format!("sends{first}");
    let topic = client.topic(&name).policy(policy);
    // Registers the topic, so that from here on there are answers to sends alone.
    within(topic.send("first")).await.unwrap();
    let (mut stored, mut unknown) = (BTreeMap::new(), 0);
    for at in (first..ANSWERS).step_by(4) {
        within(client.ready()).await.unwrap();
        proxy.cut_answers(at);
        let bodies: Vec<_> = (0..BATCH).map(|n| format!("{at} {n}")).collect();
        for (result, body) in within(topic.send_all(bodies.clone())).await.into_iter().zip(bodies) {
            match result {
                Ok(place) => drop(stored.insert(place.entry.to_string(), (body, place.id.to_string()))),
                Err(Error::Op(OpError::Ambiguous(_))) if policy == Policy::AtMostOnce => unknown += 1,
                Err(error) => panic!("{error}"),
            }
        }
        assert!(proxy.has_cut(), "{at}");
    }
    let words = wire.ask(&["XRANGE", &stream(&name, 0), "-", "+"]);
    let (mut there, mut ids) = (BTreeMap::new(), BTreeSet::new());
    for entry in words.chunks(5) {
        let field = |name: &str| entry[1..].chunks(2).find(|field| field[0] == name).unwrap()[1].clone();
        there.insert(&entry[0], (field("payload"), field("id")));
        ids.insert(field("id"));
    }
    for (entry, what) in &stored {
        assert_eq!(there.get(entry), Some(what), "the answer to another command was taken for this one's");
    }
    if policy == Policy::AtMostOnce {
        assert_eq!(ids.len(), there.len(), "none is stored twice");
    }
    println!("{policy:?}: {} stored, {unknown} unknown, {} twice", stored.len(), there.len() - ids.len());
    assert_eq!(within(client.inspect()).await.unwrap().stats.misshapen, 0);
    unknown
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn send_replies_cut_at_any_byte_are_never_mismatched() {
    require_redis!();
    let server = Redis::start();
    let policies = [Policy::AtLeastOnce, Policy::AtMostOnce, Policy::AtLeastOnce, Policy::AtMostOnce];
    let quarters: Vec<_> = policies
        .iter()
        .enumerate()
        .map(|(first, policy)| tokio::spawn(cut_sends(server.address, server.connect(), first, *policy)))
        .collect();
    for (quarter, policy) in quarters.into_iter().zip(policies) {
        assert_eq!(quarter.await.unwrap() > 0, policy == Policy::AtMostOnce);
    }
}

/// How long after its connections have gone silent a consumer gets a message that was sent then.
async fn silence(freeze: impl Fn(&Proxy)) -> Duration {
    let servers = Redis::several(1, &[]);
    let proxy = Proxy::to(servers[0].address);
    let (direct, client) = (client_of(&servers).await, through(&proxy).await);
    let group = client.topic("silence").group("all").claim_after(NEVER);
    let mut jobs = within(group.subscribe()).await.unwrap();
    let topic = direct.topic("silence");
    within(topic.send("before")).await.unwrap();
    // With nothing unanswered, nothing but the read itself can miss an answer.
    assert_eq!(within(within(jobs.next()).await.unwrap().done()).await, Ok(Settled::Ok));

    freeze(&proxy);
    let frozen = Instant::now();
    // The server hands it to the silent connection, which still waits for one.
    within(topic.send("into the silence")).await.unwrap();
    let job = within(jobs.next()).await.unwrap();
    let took = frozen.elapsed();
    assert_eq!(job.body(), b"into the silence");
    assert_eq!(within(job.done()).await, Ok(Settled::Ok));
    let settled = frozen.elapsed();
    within(topic.send("after")).await.unwrap();
    assert_eq!(within(jobs.next()).await.unwrap().body(), b"after");
    println!("what was sent into the silence came after {took:?} and was settled after {settled:?}");
    took
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_read_connection_is_dropped_when_its_reply_is_overdue() {
    require_redis!();
    let Timing { block, block_margin, .. } = Timing::default();
    let took = silence(Proxy::freeze_readers).await;
    assert_timing!(took <= block + block_margin + Duration::from_millis(500), "{took:?}");
}

/// What the lost read held is claimed by a command, so a silent command connection must be noticed too: a second after
/// a fresh connection has been answered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connections_are_dropped_once_a_new_one_gets_a_reply() {
    require_redis!();
    let Timing { block, block_margin, identity, .. } = Timing::default();
    let took = silence(Proxy::freeze).await;
    assert_timing!(took <= block + block_margin + identity + Duration::from_millis(500), "{took:?}");
}
