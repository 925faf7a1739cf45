//! Consumers and producers on brokers that are dead, frozen, full or refuse reads.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::support::{Folder, Redis, Running, free_tcp_port, require_redis, run};

const READERS: [&[&str]; 4] =
    [&["consume", "t", "-g", "g"], &["consume", "t", "-g", "e", "--exec", "true"], &["pop", "t"], &["subscribe", "t"]];

#[test]
fn a_dead_broker_holds_no_command_slot_and_is_named_at_exit() {
    require_redis!();
    let (dying, healthy, folder) = (Redis::start(), Redis::start(), Folder::new());
    let (a, b, gate) = (dying.address(), healthy.address(), folder.path().join("gate"));
    run(&["send", "t", "x", "--broker", &a], b"").succeeded();
    let exec = format!("echo begun >&2; until [ -e {} ]; do sleep 0.05; done", gate.display());
    let more = ["--max", "11", "--handler-timeout", "600", "--exec", &exec, "--broker", &a, "--broker", &b];
    let worker = Running::start(&[READERS[0], &more].concat());
    worker.until_said("begun");
    drop(dying);
    std::fs::write(gate, "").unwrap();
    run(&["send", "t", "--broker", &b], &b"x\n".repeat(10)).succeeded();
    let said = worker.ended().succeeded();
    assert!(said.err.lines().any(|line| line.contains(&a) && line.contains("settlements_unconfirmed")), "{said:?}");
    assert_eq!(healthy.pending("t", "g"), 0);
}

#[test]
fn idle_fails_if_one_broker_cannot_be_read() {
    require_redis!();
    let (healthy, denying) = (Redis::start(), Redis::start());
    let deny = "ACL SETUSER default -xread -xreadgroup -blmove -lmove -brpoplpush -rpoplpush -brpop -rpop";
    assert_eq!(denying.text(&deny.split(' ').collect::<Vec<_>>()), "OK");
    for (faulty, cause) in
        [(denying.address(), "cannot read"), (format!("127.0.0.1:{}", free_tcp_port()), "the broker is unavailable")]
    {
        let more = ["--idle", "5", "-q", "--json", "--broker", &healthy.address(), "--broker", &faulty];
        for reader in READERS.map(|verb| Running::start(&[verb, &more].concat())) {
            let said = reader.ended();
            assert!(said.code() == 1 && said.err.contains("read_failed"), "{said:?}");
            assert!(said.err.contains(&format!("{faulty}: {cause}")), "{said:?}");
        }
    }
}

#[test]
fn idle_fails_on_a_frozen_broker() {
    require_redis!();
    let redis = Redis::start();
    let reader = Running::start(&["subscribe", "t", "-v", "--idle", "10", "--broker", &redis.address()]);
    reader.until_said("listening to");
    redis.text(&["CLIENT", "PAUSE", "3600000"]);
    assert_eq!(reader.ended_after(Duration::from_secs(10)).code(), 1);
}

#[test]
fn a_full_broker_is_named_and_every_line_before_the_stop_is_stored() {
    require_redis!();
    let input: String = (1..=6_000).map(|line| format!("line#{line}#{}\n", "x".repeat(1_000))).collect();
    for verb in ["send", "push", "publish"] {
        let redis = Redis::with(&["--maxmemory", "3mb"]);
        let at = ["--wait", "5", "-q", "--json", "--broker", &redis.address()];
        let said = run(&[&[verb, "t"], &at[..]].concat(), input.as_bytes());
        assert!(said.code() == 1 && said.err.contains("memory") && !said.err.contains("no broker"), "{said:?}");
        let stop = said.json()[0]["stopped_at_line"].as_u64().unwrap();
        let dump = |key| redis.text(&["XRANGE", key, "-", "+"]) + &redis.text(&["LRANGE", key, "0", "-1"]);
        let keys = redis.text(&["KEYS", "*"]);
        let data: String = keys.split(' ').map(dump).collect();
        let stored: BTreeSet<u64> = data.split('#').filter_map(|part| part.parse().ok()).collect();
        assert_eq!((1..).find(|line| !stored.contains(line)), Some(stop), "{verb}");

        redis.text(&["CONFIG", "SET", "maxmemory", "1"]);
        let call = run(&[&["call", "s", "x", "--timeout", "3"], &at[..]].concat(), b"");
        assert!(call.code() == 1 && call.err.contains("memory"), "{call:?}");
    }
}

#[test]
fn invalid_input_gives_its_line() {
    require_redis!();
    let redis = Redis::start();
    let push = ["push", "t", "--json", "--broker", &redis.address()];
    assert_eq!(run(&push, b"a\n\n\xff\nb\n").json()[0]["stopped_at_line"], 3);
    assert!(run(&push, b"a\n").succeeded().json()[0].get("stopped_at_line").is_none());
}
