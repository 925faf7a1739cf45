//! Fairness and limits per tenant, on real servers. The simulator checks their timing.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::Fleet;
use crate::support::{Folder, Redis, eventually, require_redis, stream_of};

const SLOW: &str = "consume t -g g --limit tenant --limit-rate 0.001 --limit-per key";

impl Fleet {
    fn send_for(&self, tenant: &str, count: usize) {
        let lines: String = (0..count).map(|number| format!("{tenant}{number}\n")).collect();
        self.feed(&format!("send t --key '{tenant}'"), &lines).succeeded();
    }

    fn group(&self) -> Value {
        self.run("groups t --json").json().pop().unwrap_or_default()
    }

    /// Leaves 299 messages of the tenant `a` waiting for their limit, and kills the worker.
    fn throttled() -> Self {
        let fleet = Self::new(1);
        fleet.send_for("a", 300);
        let _worker = fleet.start(SLOW);
        eventually(|| fleet.group(), |group| group["throttled"] == 299 && group["pending"] == 0);
        fleet
    }
}

#[test]
fn tenants_take_turns_and_a_lone_one_gets_the_rest() {
    require_redis!();
    let fleet = Fleet::new(1);
    [("a", 5), ("b", 2), ("c", 1)].into_iter().for_each(|(tenant, count)| fleet.send_for(tenant, count));
    let said = fleet.run("consume t -g g --fair key --in-flight 1 --max 8 --exec cat").succeeded();
    assert_eq!(said.text(), "a0b0c0a1b1a2a3a4");
}

#[test]
fn other_programs_name_tenants_in_a_field_or_in_json_headers() {
    require_redis!();
    let fleet = Fleet::new(1);
    for (field, value) in [("tenant", "a"), ("headers", r#"{"tenant":"b"}"#), ("other", "c")] {
        (0..2).for_each(|_| drop(fleet.0[0].ask(&["XADD", "events", "*", field, value])));
    }
    let said = fleet.run("consume --stream events -g g --from start --fair header:tenant --in-flight 1 --max 3 --json");
    assert_eq!(said.succeeded().json().iter().map(|of| of["body"].to_string()).collect::<BTreeSet<_>>().len(), 3);
}

#[test]
fn sorting_leaves_memory_for_producers_and_says_when_it_stops() {
    require_redis!();
    let fleet = Fleet::new(1);
    fleet.send_for("a", 30_000);
    fleet.0[0].ask(&["SETRANGE", "filler", "30000000", "x"]);
    let most = fleet.0[0].info("memory", "used_memory") + 2_500_000;
    fleet.0[0].ask(&["CONFIG", "SET", "maxmemory", &most.to_string()]);
    let worker = fleet.start(SLOW);
    worker.until_said("too full to sort");
    fleet.run("send other x").succeeded();
}

#[test]
fn a_throttled_tenant_is_listed_as_text_and_diagnosed() {
    require_redis!();
    let fleet = Fleet::new(1);
    fleet.send_for("\x1b[2J", 50);
    let _worker = fleet.start(SLOW);
    let group = eventually(|| fleet.group(), |group| group["throttled"] == 49 && group["pending"] == 0);
    assert_eq!(json!([group["lag"], group["backlog"], group["tenants"][0]["waiting"]]), json!([49, 49, 49]));
    let table = fleet.run("groups t").succeeded().text();
    assert!(table.contains("throttled") && !table.contains('\x1b') && !table.contains("@waiting"), "{table}");
    assert_eq!(fleet.findings("group_throttled").len(), 1);
    assert_eq!(fleet.run("jobs t --state waiting --limit 100 --json").succeeded().json().len(), 49);
}

#[test]
fn a_throttled_backlog_runs_after_any_change_of_the_settings() {
    require_redis!();
    for (flags, lost_key) in [
        ("", None),
        ("--limit tenant --limit-rate 1000 --limit-per key", None),
        ("--order key --fair header:other", None),
        ("--fair key", Some("streaming:mq:topic:t:tenants:g:all:queues")),
    ] {
        let fleet = Fleet::throttled();
        lost_key.into_iter().for_each(|key| assert_eq!(fleet.0[0].count(&["DEL", key]), 1));
        let messages =
            fleet.run(&format!("consume t -g g {flags} --max-deliveries 1 --max 299 --json")).succeeded().json();
        assert_eq!(messages.iter().map(|of| of["body"].to_string()).collect::<BTreeSet<_>>().len(), 299, "{flags}");
    }
}

#[test]
fn a_waiting_tenant_does_not_keep_the_handled_messages_of_others_in_memory() {
    require_redis!();
    let fleet = Fleet::new(1);
    let (mut server, stream) = (fleet.0[0].connect(), stream_of("t"));
    for number in 1..=500 {
        let tenant = if number <= 10 { 0 } else { number };
        server.ask(&["XADD", &stream, &format!("{number}-0"), "payload", "x", "key", &tenant.to_string()]);
    }
    let _worker = fleet.start(SLOW);
    // The last entry that was read stays too.
    eventually(|| fleet.0[0].count(&["XLEN", &stream]), |length| *length == 10);
    assert_eq!(fleet.group()["backlog"], 9);
}

#[test]
fn a_drain_moves_a_throttled_backlog() {
    require_redis!();
    let mut fleet = Fleet::throttled();
    fleet.0.push(Redis::start());
    let worker = fleet.start(SLOW);
    eventually(|| fleet.findings("group_throttled"), |findings| !findings.is_empty());
    fleet.run(&format!("drain {} --move", fleet.0[0].address())).succeeded();
    assert_eq!((fleet.0[0].pending("t", "g"), worker.lines().len()), (0, 0));
    eventually(|| fleet.group(), |group| group["throttled"] == 299);
}

#[test]
fn several_limits_hold_between_workers_that_share_one_broker() {
    require_redis!();
    let (servers, folder) = (Redis::several(7, &[]), Folder::new());
    let lock = format!("{}/$FLOTA_KEY", folder.path().display());
    let script = format!("mkdir {lock} || echo overlap; sleep 0.5; echo ran; rmdir {lock}");
    let limits = "--limit each --limit-per key --limit-concurrency-each 1 --limit all --limit-rate 1000";
    let command = |line: &str, servers: &[Redis]| {
        servers.iter().fold(line.to_string(), |line, server| format!("{line} --broker={}", server.address()))
    };
    let (cli, line) = (Fleet::new(0), format!("consume t -g g {limits} --concurrency 8 --exec '{script}'"));
    for (server, tenant) in [0, 6].into_iter().flat_map(|server| (0..6).map(move |tenant| (server, tenant))) {
        cli.feed(&command(&format!("send t --key {tenant}"), &servers[server..=server]), &"x\n".repeat(10)).succeeded();
    }
    let workers = [&servers[..4], &servers[3..]].map(|own| cli.start(&command(&line, own)));
    let lines = eventually(|| [workers[0].lines(), workers[1].lines()].concat(), |lines| lines.len() >= 120);
    assert!(lines.iter().all(|line| line == "ran"), "{lines:?}");
}

#[test]
fn schedulers_that_share_one_broker_send_each_tick_once() {
    require_redis!();
    let fleet = Fleet::new(7);
    let scheduler = |name: u32, own: &[Redis]| {
        let brokers: Vec<String> = own.iter().map(|server| format!("--broker={}", server.address())).collect();
        Fleet::new(0).start(&format!("recur t x --name {name} --every 500ms {}", brokers.join(" ")))
    };
    let _schedulers = [0, 1].map(|name| [scheduler(name, &fleet.0[..4]), scheduler(name, &fleet.0[3..])]);
    let messages = fleet.run("consume t -g g --max 16 --json").succeeded().json();
    assert_eq!(messages.iter().map(|of| of["id"].to_string()).collect::<BTreeSet<_>>().len(), 16);
}
