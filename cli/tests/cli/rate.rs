//! `flota consume --rate`.

use std::time::{Duration, Instant};

use crate::support::{Redis, Running, eventually, require_redis, run};

const MODES: [&[&str]; 2] = [&[], &["--exec", "cat; echo", "--concurrency", "4"]];

fn consume<'a>(broker: &'a str, group: &'a str, flags: &[&'a str], mode: &[&'a str]) -> Vec<&'a str> {
    [&["consume", "t", "-g", group, "--broker", broker], flags, mode].concat()
}

#[test]
fn waiting_for_the_rate_is_not_idle_time() {
    require_redis!();
    let redis = Redis::start();
    let broker = redis.address();
    run(&["send", "t", "--broker", &broker], b"1\n2\n").succeeded();
    let begun = Instant::now();
    let start = |(group, mode)| Running::start(&consume(&broker, group, &["--rate", "0.2", "--idle", "4s"], mode));
    let consumers: Vec<Running> = ["print", "exec"].into_iter().zip(MODES).map(start).collect();
    for consumer in &consumers {
        eventually(|| consumer.lines().len(), |printed| *printed == 2);
        assert!(begun.elapsed() >= Duration::from_secs(5));
    }
    for consumer in consumers {
        assert_eq!(consumer.ended().succeeded().text(), "1\n2\n");
    }
}

#[test]
fn a_waiting_consumer_holds_no_message_and_stops_on_a_signal() {
    require_redis!();
    let redis = Redis::start();
    let broker = redis.address();
    run(&["send", "t", "--broker", &broker], b"1\n2\n3\n4\n").succeeded();
    for (group, mode) in ["print", "exec"].into_iter().zip(MODES) {
        let limited = Running::start(&consume(&broker, group, &["--rate", "0.001", "--in-flight", "50"], mode));
        eventually(|| (limited.lines().len(), redis.pending("t", group)), |state| *state == (1, 0));
        assert_eq!(run(&consume(&broker, group, &["--max", "3"], &[]), b"").succeeded().text(), "2\n3\n4\n");
        limited.signal("TERM");
        assert_eq!(limited.ended().succeeded().text(), "1\n");
    }
}

#[test]
fn invalid_rates_are_usage_errors() {
    for rate in ["0", "-1", "-0.5", "nan", "inf", "1e999", "1e-9", "fast", ""] {
        let said = run(&consume("127.0.0.1:1", "g", &["--rate", rate], &[]), b"");
        assert!(said.code() == 2 && said.err.contains("messages per second"), "{rate}: {said:?}");
    }
}
