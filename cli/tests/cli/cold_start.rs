//! A send before there is a broker.

use std::net::SocketAddr;

use crate::support::{Redis, announcement, broadcast, broadcast_address, free_udp_port, require_redis, run, stream_of};

#[test]
fn the_no_broker_error_names_the_listen_address_and_datagram_count() {
    let port = free_udp_port();
    let listen = format!("0.0.0.0:{port}");
    let said = run(&["send", "t", "x", "--discover", &listen, "--wait", "1"], b"");
    assert_eq!(said.code(), 1, "{said:?}");
    for what in ["no broker was ready after 1", &listen, "imq-broker", "received 0 datagrams", "flota announce"] {
        assert!(said.err.contains(what), "{what}: {said:?}");
    }
    let said = run(&["send", "t", "x", "--discover", &listen, "--wait", "1", "--json"], b"");
    assert_eq!(said.json()[0], serde_json::json!({"sent": 0, "failed": 1, "by_broker": {}}));
    let error: serde_json::Value = serde_json::from_str(&said.err).unwrap();
    assert_eq!(error["error"]["code"], "no_broker");
    assert!(error["error"]["hint"].is_string(), "{said:?}");
}

#[test]
fn the_no_broker_error_reports_the_actual_wait_time() {
    let closed = format!("127.0.0.1:{}", crate::support::free_tcp_port());
    for (args, least) in [
        (&["call", "shop", "x", "--timeout", "0.5"][..], 0.5),
        (&["call", "shop", "x", "--wait", "0.5"], 0.5),
        (&["consume", "t", "-g", "g", "--idle", "0.5"], 0.5),
        (&["pop", "mail", "--idle", "0.5"], 0.5),
        // Before it sends several it waits for more brokers than one.
        (&["send", "t", "--wait", "0.2"], 2.6),
    ] {
        let begun = std::time::Instant::now();
        let said = run(&[args, &["--broker", &closed]].concat(), b"x");
        let took = begun.elapsed().as_secs_f64();
        let seconds = said.err.split_once("no broker was ready after ").and_then(|(_, rest)| rest.split_once(" s\n"));
        let seconds: f64 = seconds.unwrap_or_else(|| panic!("{args:?} {said:?}")).0.parse().unwrap();
        assert!((least..took + 0.1).contains(&seconds) && took < 9.0, "{args:?} took {took}: {said:?}");
    }
}

#[test]
fn rejected_announcements_are_counted_by_reason() {
    let port = free_udp_port();
    let listen = format!("0.0.0.0:{port}");
    let watch = crate::support::Running::start(&["watch", "--json", "--discover", &listen]);
    let send = ["send", "t", "x", "--discover", &listen, "--wait", "2", "-v", "--allow", "10.0.0.0/8"];
    let send = crate::support::Running::start(&send);
    // Until both are known to listen: the first by what it says of it, the second as it logs it.
    let other = "blue\t2cc7c345-3569-44bb-b57a-b72d729d7012\tup\t10.0.0.1:6379\t1\tplain";
    let elsewhere: SocketAddr = ([127, 0, 0, 1], 1).into();
    let begun = std::time::Instant::now();
    while begun.elapsed().as_millis() < 1_500 {
        [other, "nonsense", &announcement(elsewhere, 1)].iter().for_each(|datagram| broadcast(port, datagram));
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    let refused = watch.until(|line| line["event"] == "refused" && line["reason"] == "OtherName");
    assert!(refused["count"].as_u64() >= Some(1) && refused["example"].as_str().unwrap().contains("blue"), "{refused}");
    watch.until(|line| line["event"] == "refused" && line["reason"] == "MissingField");
    let said = send.ended();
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
    let announcer = std::thread::spawn(move || {
        for _ in 0..15 {
            broadcast(port, &announcement(closed, 1));
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
    });
    let said = run(&["send", "t", "x", "--discover", &listen, "--wait", "1.5"], b"");
    announcer.join().unwrap();
    assert_eq!(said.code(), 1, "{said:?}");
    assert!(said.err.contains(&format!("{closed} is not ready: refused")), "{said:?}");
}

#[test]
fn a_send_waits_for_a_late_broker_and_is_stored_once() {
    require_redis!();
    let port = free_udp_port();
    let send =
        crate::support::Running::start(&["send", "t", "x", "--discover", &broadcast_address(port), "--wait", "30"]);
    let redis = Redis::start();
    let _announcer = crate::support::Running::start(&[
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
