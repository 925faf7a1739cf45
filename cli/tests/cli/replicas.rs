//! `flota send --replicas`.

use std::io::Write;
use std::process::Stdio;

use crate::support::{
    Redis, Running, broadcast_address, eventually, flota, free_tcp_port, free_udp_port, require_redis, run, stream_of,
};

/// A primary and its replica, once the replica is connected.
fn pair() -> (Redis, Redis) {
    let port = free_tcp_port();
    let primary = Redis::on_port(port, &["--repl-diskless-sync-delay", "0"]);
    let replica = Redis::with(&["--replicaof", "127.0.0.1", &port.to_string()]);
    eventually(|| primary.text(&["INFO", "replication"]), |info| info.contains("state=online"));
    (primary, replica)
}

#[test]
fn confirmed_lines_are_on_the_replica() {
    require_redis!();
    let (primary, replica) = pair();
    let args = ["send", "t", "--replicas", "1", "--json", "--broker", &primary.address()];
    assert_eq!(run(&args, &b"x\n".repeat(1_000)).succeeded().json()[0]["sent"], 1_000);
    assert_eq!(replica.text(&["XLEN", &stream_of("t")]), "1000");
}

#[test]
fn too_few_replicas_fail_the_send_and_store_nothing() {
    require_redis!();
    let (primary, _replica) = pair();
    let said = run(&["send", "t", "--replicas", "2", "--wait", "3", "--broker", &primary.address()], b"a\nb\n");
    assert_eq!(said.code(), 1);
    for part in [&primary.address(), "1 of 2 required replicas", "2 messages: not stored", "INFO replication"] {
        assert!(said.err.contains(part), "{said:?}");
    }
    assert_eq!(primary.text(&["XLEN", &stream_of("t")]), "0");
}

#[test]
fn a_replica_that_fails_later_leaves_the_message_ambiguous() {
    require_redis!();
    let (primary, replica) = pair();
    let mut command = flota(&["send", "t", "--replicas", "1", "--wait", "3", "--broker", &primary.address()]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(b"first\n").unwrap();
    eventually(|| replica.text(&["XLEN", &stream_of("t")]), |length| length == "1");
    drop(replica);
    input.write_all(b"second\n").unwrap();
    drop(input);
    let ended = child.wait_with_output().unwrap();
    let err = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(1), "{err}");
    assert!(err.contains("0 of 1 required replica") && err.contains("may have been stored"), "{err}");
    assert!(primary.text(&["XLEN", &stream_of("t")]).parse::<u64>().unwrap() <= 2, "no duplicates");
}

#[test]
fn a_server_without_wait_is_named() {
    let port = free_udp_port();
    let dev = Running::start(&["dev", "--json", "--brokers", "1", "--to", &broadcast_address(port)]);
    let listening = dev.until(|line| line["event"] == "listening");
    let said = run(&["send", "t", "x", "--replicas", "1", "--broker", listening["address"].as_str().unwrap()], b"");
    assert_eq!(said.code(), 1);
    assert!(said.err.contains("unknown command 'WAIT'") && said.err.contains("`flota dev` have none"), "{said:?}");
}

#[test]
fn an_invalid_count_is_a_usage_error() {
    let broker = format!("127.0.0.1:{}", free_tcp_port());
    for count in ["-1", "101", "1.5", "all", ""] {
        let said = run(&["send", "t", "x", "--replicas", count, "--broker", &broker], b"");
        assert!(said.code() == 2 && said.err.contains("--replicas"), "{said:?}");
    }
}
