//! A send before there is a broker.

use std::io::{Write, pipe};
use std::net::SocketAddr;

use crate::support::{
    Redis, Running, Said, announcement, assert_timing, broadcast, broadcast_address, flota, free_udp_port, repeating,
    require_redis, run, stream_of,
};

/// The seconds in "no broker was ready after 1.5 s".
fn reported_wait(said: &Said) -> f64 {
    let seconds = said.err.split_once("no broker was ready after ").and_then(|(_, rest)| rest.split_once(" s\n"));
    seconds.unwrap_or_else(|| panic!("{said:?}")).0.parse().unwrap()
}

#[test]
fn the_no_broker_error_names_the_listen_address_and_datagram_count() {
    let port = free_udp_port();
    let listen = format!("0.0.0.0:{port}");
    let said = run(&["send", "t", "x", "--discover", &listen, "--wait", "1"], b"");
    assert_eq!(said.code(), 1, "{said:?}");
    for what in [&listen, "imq-broker", "received 0 datagrams", "flota announce"] {
        assert!(said.err.contains(what), "{what}: {said:?}");
    }
    assert!(reported_wait(&said) >= 1.0, "{said:?}");
    assert_timing!(reported_wait(&said) < 2.0, "{said:?}");
    let said = run(&["send", "t", "x", "--discover", &listen, "--wait", "1", "--json"], b"");
    assert_eq!(said.json()[0], serde_json::json!({"sent": 0, "failed": 1, "by_broker": {}}));
    let error: serde_json::Value = serde_json::from_str(&said.err).unwrap();
    assert_eq!(error["error"]["code"], "no_broker");
    assert!(error["error"]["hint"].is_string(), "{said:?}");
}

#[test]
fn the_no_broker_error_reports_the_actual_wait_time() {
    let closed = format!("127.0.0.1:{}", crate::support::free_tcp_port());
    // The other limit is an hour, so a command that exits has used the short one.
    for (args, least) in [
        (&["call", "shop", "x", "--timeout", "0.5", "--wait", "1h"][..], 0.5),
        (&["call", "shop", "x", "--wait", "0.5", "--timeout", "1h"], 0.5),
        (&["consume", "t", "-g", "g", "--idle", "0.5", "--wait", "1h"], 0.5),
        (&["pop", "mail", "--idle", "0.5", "--wait", "1h"], 0.5),
        // Before it sends standard input, the command waits for discovery.
        (&["send", "t", "--wait", "0.2"], 2.6),
    ] {
        let (input, mut writer) = pipe().unwrap();
        writer.write_all(b"x").unwrap();
        drop(writer);
        let begun = std::time::Instant::now();
        let said = Running::reading(flota(&[args, &["--broker", &closed]].concat()), input).ended();
        let took = begun.elapsed().as_secs_f64();
        assert!((least..took + 0.1).contains(&reported_wait(&said)), "{args:?} took {took}: {said:?}");
        assert_timing!(took < 9.0, "{args:?} took {took}: {said:?}");
    }
}

#[test]
fn rejected_announcements_are_counted_by_reason() {
    let port = free_udp_port();
    let listen = format!("0.0.0.0:{port}");
    let watch = Running::start(&["watch", "--json", "--discover", &listen]);
    let send = ["send", "t", "x", "--discover", &listen, "--wait", "3", "-v", "--allow", "10.0.0.0/8"];
    let send = Running::start(&send);
    let other = "blue\t2cc7c345-3569-44bb-b57a-b72d729d7012\tup\t10.0.0.1:6379\t1\tplain";
    let elsewhere: SocketAddr = ([127, 0, 0, 1], 1).into();
    let datagrams = [other, "nonsense", &announcement(elsewhere, 1)];
    let send_all = || datagrams.iter().for_each(|datagram| broadcast(port, datagram));
    let (refused, said) = repeating(send_all, || {
        watch.until(|line| line["event"] == "refused" && line["reason"] == "MissingField");
        (watch.until(|line| line["event"] == "refused" && line["reason"] == "OtherName"), send.ended())
    });
    assert!(refused["count"].as_u64() >= Some(1) && refused["example"].as_str().unwrap().contains("blue"), "{refused}");
    assert_eq!(said.code(), 1, "{said:?}");
    for what in ["MissingField", "with another fleet name", "with an address that is not allowed", "--name"] {
        assert!(said.err.contains(what), "{what}: {said:?}");
    }
}

#[test]
fn the_no_broker_error_names_unready_brokers() {
    let port = free_udp_port();
    let listen = broadcast_address(port);
    let closed: SocketAddr = ([127, 0, 0, 1], crate::support::free_tcp_port()).into();
    let send = || run(&["send", "t", "x", "--discover", &listen, "--wait", "3"], b"");
    let said = repeating(|| broadcast(port, &announcement(closed, 1)), send);
    assert_eq!(said.code(), 1, "{said:?}");
    assert!(said.err.contains(&format!("{closed} is not ready: refused")), "{said:?}");
}

#[test]
fn a_send_waits_for_a_late_broker_and_is_stored_once() {
    require_redis!();
    let port = free_udp_port();
    let send = Running::start(&["send", "t", "x", "--discover", &broadcast_address(port), "--wait", "1h"]);
    let redis = Redis::start();
    let _announcer = Running::start(&[
        "announce",
        "--redis",
        &redis.address(),
        "--advertise",
        &redis.address(),
        "--interval",
        "0.2",
        "--to",
        &broadcast_address(port),
    ]);
    let said = send.ended().succeeded();
    assert_eq!(said.text(), format!("sent 1 message: 1 to {}\n", redis.address()));
    assert_eq!(redis.text(&["XLEN", &stream_of("t")]), "1");
}
