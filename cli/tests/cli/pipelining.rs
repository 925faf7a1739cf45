//! `send`, `publish` and `push` while their input stays open and one broker withholds its replies.

use std::collections::BTreeSet;
use std::io::{Write, pipe};

use crate::support::{Redis, Running, eventually, flota, free_tcp_port, require_redis};

/// The numbers of the lines that the server has stored.
fn stored(redis: &Redis) -> BTreeSet<u64> {
    let dump = |key| redis.text(&["XRANGE", key, "-", "+"]) + &redis.text(&["LRANGE", key, "0", "-1"]);
    let data: String = redis.text(&["KEYS", "*"]).split(' ').map(dump).collect();
    data.split('#').filter_map(|part| part.parse().ok()).collect()
}

#[test]
fn later_lines_pass_a_held_broker_and_an_interrupt_names_the_first_missing_line() {
    require_redis!();
    for verb in ["send", "publish", "push"] {
        let (held, free) = (Redis::start(), Redis::start());
        let (input, mut lines) = pipe().unwrap();
        let args = [verb, "t", "--skip-blank", "--json", "--broker", &held.address(), "--broker", &free.address()];
        let sender = Running::reading(flota(&args), input);
        // Every second line is blank. A single line is sent without waiting for more.
        let mut numbers = (1..).step_by(2);
        let mut write = |count| numbers.by_ref().take(count).for_each(|n| writeln!(lines, "x#{n}#\n").unwrap());
        let mut written = 0;
        while stored(&held).is_empty() || stored(&free).is_empty() {
            write(1);
            written += 1;
            eventually(|| stored(&held).len() + stored(&free).len(), |all| *all == written);
        }

        held.text(&["CLIENT", "PAUSE", "3600000", "WRITE"]);
        write(700);
        eventually(|| stored(&free).len(), |count| *count >= 300);
        sender.signal("INT");
        let said = sender.ended();
        assert_eq!(said.code(), 130, "{said:?}");

        let summary = said.json().remove(0);
        let (sent, stop) = (summary["sent"].as_u64().unwrap(), summary["stopped_at_line"].as_u64().unwrap());
        let all = &stored(&held) | &stored(&free);
        assert!((1..stop).step_by(2).all(|line| all.contains(&line)), "{said:?}");
        assert!((300..=all.len() as u64).contains(&sent), "{said:?}");
        // None, if the client has timed out on the held broker and sent its lines to the other one.
        let later = sent - stop / 2;
        assert!(later == 0 || said.err.contains(&format!("-n +{stop}`, which duplicates {later} stored")), "{said:?}");
        assert!(later == 0 || said.err.contains("may be stored too"), "{said:?}");
    }
}

#[test]
fn a_failure_ends_the_command_while_its_input_stays_open() {
    let (input, mut lines) = pipe().unwrap();
    let nobody = format!("127.0.0.1:{}", free_tcp_port());
    let sender = Running::reading(flota(&["send", "t", "--wait", "1", "--json", "--broker", &nobody]), input);
    lines.write_all("x\n".repeat(1_000).as_bytes()).unwrap();
    let said = sender.ended();
    assert!(said.code() == 1 && said.err.contains("no_broker"), "{said:?}");
    assert!(said.err.contains("stopped at line 1: send the input again"), "{said:?}");
    let summary = said.json().remove(0);
    assert!(summary["stopped_at_line"] == 1 && summary["failed"].as_u64().unwrap() <= 256, "{said:?}");
}
