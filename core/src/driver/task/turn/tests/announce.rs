//! The queue of outgoing announcements.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{Ipv4Addr, SocketAddr};
use core::time::Duration;

use super::{Bench, bench, poll};
use crate::announce::Transport;
use crate::config::{Announce, Config};
use crate::driver::client::{Client, Stopped};

fn pods() -> Vec<SocketAddr> {
    (0..2_000).map(|number| (Ipv4Addr::from(0x0a01_0000 + number), 63000).into()).collect()
}

fn announcing() -> (Bench, Client) {
    let announce = Announce {
        name: "fleet".into(),
        advertise: "10.0.0.1:6379".parse().unwrap(),
        interval: Duration::from_secs(1),
        to: Vec::new(),
        transport: Transport::Plain,
    };
    let (mut bench, client) = bench(Config { announce: Some(announce), ..Config::brokers(["10.0.0.1:6379"]).unwrap() });
    bench.settle();
    client.set_announce_destinations(pods()).unwrap();
    bench.settle();
    assert_eq!(take_sent(&bench, "up"), pods());
    (bench, client)
}

/// Returns the destinations of the datagrams sent since the last call, which must all have this status.
fn take_sent(bench: &Bench, status: &str) -> Vec<SocketAddr> {
    let sent = core::mem::take(&mut bench.world.state().sent);
    for (_, payload) in &sent {
        assert_eq!(String::from_utf8_lossy(payload).split('\t').nth(2), Some(status));
    }
    sent.into_iter().map(|(to, _)| to).collect()
}

#[test]
fn every_destination_gets_three_downs_before_close_returns() {
    let (mut bench, client) = announcing();
    let mut closed = Box::pin(client.clone().close(Duration::from_secs(2)));
    assert!(poll(&mut closed).is_pending());
    bench.settle();
    assert!(poll(&mut closed).is_ready());
    assert_eq!(take_sent(&bench, "down"), pods().repeat(3));
    drop(bench);
    assert_eq!(client.set_announce_destinations(pods()), Err(Stopped));
}

#[test]
fn a_blocked_socket_keeps_only_the_latest_datagram_for_each_destination() {
    let (mut bench, _client) = announcing();
    bench.world.state().is_send_blocked = true;
    for _ in 0..3 {
        bench.world.advance(Duration::from_secs(1));
        bench.settle();
    }
    assert_eq!(take_sent(&bench, "up"), []);
    bench.world.state().is_send_blocked = false;
    bench.settle();
    assert_eq!(take_sent(&bench, "up"), pods());
}
