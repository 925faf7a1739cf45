//! What may be said about a message when it is sent, and about messages when they are consumed.

use std::thread;
use std::time::{Duration, Instant};

use crate::support::{Redis, require_redis, run};

fn at<'a>(servers: &'a [String], args: &[&'a str]) -> Vec<&'a str> {
    args.iter().copied().chain(servers.iter().flat_map(|server| ["--broker", server])).collect()
}

#[test]
fn all_producers_send_a_key_to_the_same_broker() {
    require_redis!();
    let servers = [Redis::start(), Redis::start(), Redis::start()];
    let addresses: Vec<String> = servers.iter().map(Redis::address).collect();
    for (topic, strict) in [("t", None), ("strict", Some("--strict"))] {
        for _ in 0..8 {
            let args: Vec<&str> = ["send", topic, "x", "--key", "customer-42"].into_iter().chain(strict).collect();
            run(&at(&addresses, &args), b"").succeeded();
        }
        let mut lengths = servers.each_ref().map(|server| server.text(&["XLEN", &format!("stream:topic:{topic}:p:0")]));
        lengths.sort();
        assert_eq!(lengths, ["0", "0", "8"], "{topic}");
    }
}

#[test]
fn strict_placement_needs_a_fixed_fleet() {
    let said = run(&["send", "t", "x", "--key", "k", "--strict", "--discover"], b"");
    assert_ne!(said.code(), 0);
    assert!(said.err.contains("placement") && said.err.contains("fixed fleet"), "{said:?}");
}

#[test]
fn consume_skips_expired_and_duplicate_messages() {
    require_redis!();
    let servers = [Redis::start(), Redis::start()];
    let addresses: Vec<String> = servers.iter().map(Redis::address).collect();
    // Long enough to connect, because a message that has already expired is not sent.
    run(&at(&addresses, &["send", "t", "too late", "--expires", "5"]), b"").succeeded();
    let expired = Instant::now() + Duration::from_secs(5);
    for _ in 0..3 {
        run(&at(&addresses, &["send", "t", "request 17", "--unique", "17"]), b"").succeeded();
    }
    run(&at(&addresses, &["send", "t"]), b"last\nlast\n").succeeded();
    thread::sleep(expired.saturating_duration_since(Instant::now()));
    let args = ["consume", "t", "-g", "g", "--dedupe", "1h", "--max", "3", "--idle", "20"];
    let said = run(&at(&addresses, &args), b"").succeeded().text();
    let mut lines: Vec<&str> = said.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["last", "last", "request 17"]);
}
