//! `flota demo` and `flota dev` on a machine without loopback broadcast, such as macOS.
//!
//! Each test runs itself again inside a new network namespace, so it can use the default discovery port.

#![cfg(target_os = "linux")]

use crate::isolation::in_namespace;
use crate::support::{Folder, Running, flota, run};

/// Normal Linux loopback.
const WITH_BROADCAST: &str = "ip link set lo up";
/// As on macOS: `127.0.0.1` is the only loopback address.
const ONE_ADDRESS: &str =
    "ip link set lo up && ip address del 127.0.0.1/8 dev lo && ip address add 127.0.0.1/32 dev lo";
/// `127.255.255.255` is an ordinary local address: a datagram sent there arrives, but at only one listener.
const NO_ROUTE: &str = "ip link set lo up && ip route del table local broadcast 127.255.255.255";

const NOTICE: &str = "loopback broadcast is unavailable";

/// Starts `flota dev` and returns it with the destination of its announcements.
fn dev(more: &[&str]) -> (Running, String) {
    let dev = Running::start(&[&["dev", "--json"], more].concat());
    let to = dev.until(|line| line["event"] == "announced")["to"].as_str().unwrap().to_string();
    (dev, to)
}

/// The value of `FLOTA_BROKERS` that `dev` tells the user to export.
fn exported(dev: &Running) -> String {
    let log: serde_json::Value = serde_json::from_str(&dev.until_said(NOTICE)).unwrap();
    log["log"]["message"].as_str().unwrap().split_once("export FLOTA_BROKERS=").unwrap().1.to_string()
}

fn stop(dev: Running) -> String {
    dev.signal("TERM");
    dev.ended().succeeded().err
}

/// Two consumers and a producer run at once, and both consumers get every message.
fn several_processes_work(brokers: Option<&str>) {
    let start = |args: &[&str]| {
        let mut command = flota(args);
        command.envs(brokers.map(|brokers| ("FLOTA_BROKERS", brokers)));
        Running::of(command)
    };
    // Otherwise the faster group would delete the messages before the other one exists.
    start(&["topic", "retain", "shared", "--forever"]).ended().succeeded();
    let consumers = ["a", "b"].map(|group| start(&["consume", "shared", "--group", group, "--max", "3"]));
    for body in ["1", "2", "3"] {
        start(&["send", "shared", body]).ended().succeeded();
    }
    for consumer in consumers {
        let mut bodies: Vec<_> = consumer.ended().succeeded().text().lines().map(String::from).collect();
        bodies.sort();
        assert_eq!(bodies, ["1", "2", "3"]);
    }
}

fn dev_falls_back() {
    let (first, to) = dev(&[]);
    assert_eq!(to, "127.0.0.1:63000");
    // One process at a time needs no setup.
    run(&["send", "orders"], b"4 apples\n").succeeded();
    assert_eq!(run(&["consume", "orders", "--group", "g", "--max", "1"], b"").succeeded().text(), "4 apples\n");

    let brokers = exported(&first);
    assert_eq!(brokers.split(',').count(), 3);
    several_processes_work(Some(&brokers));
    assert_eq!(stop(first).matches(NOTICE).count(), 1);

    let undiscovered = run(&["topics", "--wait", "100ms"], b"");
    assert!(undiscovered.code() == 1 && undiscovered.err.contains("FLOTA_BROKERS"), "{undiscovered:?}");
    assert_eq!(exported(&dev(&[]).0), brokers, "the exported addresses survive a restart");
}

#[test]
fn dev_falls_back_if_loopback_has_one_address() {
    in_namespace(ONE_ADDRESS, dev_falls_back);
}

#[test]
fn dev_falls_back_if_a_broadcast_reaches_only_one_listener() {
    in_namespace(NO_ROUTE, dev_falls_back);
}

#[test]
fn dev_broadcasts_where_it_can() {
    in_namespace(WITH_BROADCAST, || {
        let (dev, to) = dev(&[]);
        assert_eq!(to, "127.255.255.255:63000");
        several_processes_work(None);
        assert!(!stop(dev).contains(NOTICE));
    });
}

#[test]
fn dev_respects_an_explicit_destination() {
    in_namespace(ONE_ADDRESS, || {
        let (unicast, to) = dev(&["--to", "127.0.0.1:7000"]);
        assert_eq!(to, "127.0.0.1:7000");
        run(&["send", "orders", "x", "--discover", &to], b"").succeeded();
        assert!(!stop(unicast).contains(NOTICE));

        let (broadcast, to) = dev(&["--to", "127.255.255.255:7000"]);
        assert_eq!(to, "127.255.255.255:7000");
        run(&["send", "orders", "x", "--broker", &exported(&broadcast)], b"").succeeded();
    });
}

#[test]
fn the_demo_discovers_adds_and_expires_brokers_in_every_process() {
    in_namespace(ONE_ADDRESS, || {
        let folder = Folder::new();
        let keep = folder.path().to_str().unwrap();
        let demo = run(&["demo", "--json", "--embedded", "--messages", "3000", "--keep", keep], b"").succeeded();
        assert_eq!(demo.err.matches(NOTICE).count(), 1, "{demo:?}");
        let report = &demo.json()[0];
        assert_eq!((&report["handled"], &report["lost"]), (&3_000.into(), &0.into()), "{report}");
        for time in ["joined_ms", "evicted_ms", "returned_ms", "recovered_ms"] {
            assert!(report[time].is_u64(), "{time} in {report}");
        }
        // A worker that received no announcements would have handled nothing. Worker 4 replaced the killed one.
        let idle = |number: &u32| std::fs::read(folder.path().join(format!("worker-{number}.log"))).unwrap().is_empty();
        let killed = |number: &u32| demo.err.contains(&format!("worker {number} killed"));
        assert_eq!((1..=4).filter(|number| !killed(number)).find(idle), None);
    });
}
