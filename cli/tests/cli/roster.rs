//! The roster: how announcers keep it, and what one-shot commands do with it. `deploy/tests/test_verdict.py` covers verdicts.

use std::thread;

use serde_json::Value;

use crate::support::{Redis, Running, broadcast_address, eventually, free_udp_port, require_redis, run, stream_of};

const ROSTER: &str = "streaming:mq:roster";

/// Two servers, each with an announcer.
struct Fleet {
    servers: Vec<Redis>,
    announcers: Vec<Running>,
    to: String,
}

impl Fleet {
    fn start(flags: [&[&str]; 2]) -> Self {
        let (servers, to) = (Redis::several(2, &[]), broadcast_address(free_udp_port()));
        let announce = |(server, flags): (&Redis, &[&str])| {
            let address = server.address();
            Running::start(&[&["announce", "--redis", &address, "--advertise", &address, "--to", &to], flags].concat())
        };
        Self { announcers: servers.iter().zip(flags).map(announce).collect(), servers, to }
    }

    /// The entries on the first server, without their times.
    fn stored(&self) -> Vec<String> {
        let entries = self.servers[0].ask(&["HVALS", ROSTER]);
        entries.iter().filter_map(|entry| Some(entry.split_once(' ')?.1.into())).collect()
    }

    fn until_stored(&self, state: &str, rest: &str) {
        let entry = format!("{state} {} {rest}", self.servers[1].address());
        eventually(|| self.stored(), |entries| entries.iter().any(|it| it.starts_with(&entry)));
    }

    fn run(&self, args: &[&str]) -> crate::support::Said {
        run(&[args, &["--discover", &self.to, "--wait=30"]].concat(), b"")
    }

    fn states(&self) -> Vec<Value> {
        self.run(&["roster", "--json"]).succeeded().json().iter().map(|line| line["state"].clone()).collect()
    }
}

#[test]
fn a_dead_broker_is_named_with_its_messages_and_blocks_no_send() {
    require_redis!();
    let mut fleet = Fleet::start([&[], &[]]);
    let dead = fleet.servers[1].address();
    run(&["send", "orders", "--broker", &dead], b"a\nb\nc\n").succeeded();
    fleet.until_stored("member", "1000 3 3 in orders");
    fleet.servers[1].kill();
    fleet.announcers[1].until_said("not announcing");

    fleet.run(&["send", "orders", "d"]).succeeded();
    let warning = fleet.run(&["topics"]).succeeded().err;
    assert!(warning.contains(&dead) && warning.contains("3 unprocessed messages"), "{warning}");
    let doctor = fleet.run(&["doctor", "--json"]);
    assert!(doctor.code() == 1 && doctor.text().contains("it held 3 in orders"), "{doctor:?}");
    // A list may name only some brokers on purpose.
    let partial = run(&["doctor", "--json", "--broker", &fleet.servers[0].address()], b"").succeeded().text();
    assert!(partial.contains(&dead) && partial.contains("held 3 unprocessed messages"), "{partial}");

    assert_eq!(fleet.run(&["roster", "remove", &fleet.servers[0].address()]).code(), 1, "it is available");
    fleet.run(&["roster", "remove", &dead]).succeeded();
    assert_eq!(fleet.states(), ["ready"]);
}

#[test]
fn an_empty_broker_leaves_when_its_announcer_stops() {
    require_redis!();
    let mut fleet = Fleet::start([&[], &[]]);
    fleet.until_stored("member", "");
    let announcer = fleet.announcers.remove(1);
    announcer.signal("TERM");
    announcer.ended().succeeded();
    fleet.until_stored("left", "");
    assert_eq!(fleet.run(&["topics"]).succeeded().log(), "");
}

#[test]
fn a_server_that_restarts_without_its_data_replaces_its_empty_predecessor() {
    require_redis!();
    let mut fleet = Fleet::start([&[], &[]]);
    // Other announcers do not read the first server's copy until it names that server, and then only at their next write.
    eventually(|| fleet.stored(), |entries| entries.len() == 2);
    fleet.servers[1].kill();
    fleet.servers[1].start_again();
    fleet.until_stored("left", "");
    fleet.until_stored("member", "");
}

#[test]
fn commands_wait_for_a_member_with_a_long_interval() {
    require_redis!();
    let fleet = Fleet::start([&[], &["--interval=6s"]]);
    run(&["send", "rare", "x", "--broker", &fleet.servers[1].address()], b"").succeeded();
    fleet.until_stored("member", "6000 1");
    for _ in 0..2 {
        assert!(fleet.run(&["topics"]).succeeded().text().contains("rare"));
    }
}

#[test]
fn single_sends_use_every_broker() {
    require_redis!();
    let fleet = Fleet::start([&[], &[]]);
    fleet.until_stored("member", "");
    let discover = format!("--discover={}", fleet.to);
    // They all hear the same broker first.
    thread::scope(|scope| {
        (0..24).for_each(|_| drop(scope.spawn(|| run(&["send", "orders", "x", &discover], b"").succeeded())));
    });
    let counts: Vec<u64> = fleet.servers.iter().map(|server| server.count(&["XLEN", &stream_of("orders")])).collect();
    assert!(counts.iter().all(|count| *count > 0), "{counts:?}");
}

#[test]
fn an_operator_adds_a_broker_whose_announcer_keeps_no_roster() {
    require_redis!();
    let fleet = Fleet::start([&[], &["--no-roster"]]);
    fleet.servers[0].text(&["HSET", ROSTER, "from-a-later-release", "1 unknown"]);
    eventually(|| fleet.states(), |states| states.len() == 1);
    assert!(fleet.run(&["doctor"]).text().contains("--expect-brokers"));
    fleet.servers[1].text(&["CONFIG", "SET", "maxmemory", "1"]);
    assert!(fleet.run(&["doctor"]).text().contains("--expect-brokers"), "a full broker needs an entry too");
    fleet.servers[1].text(&["CONFIG", "SET", "maxmemory", "0"]);
    fleet.run(&["roster", "add", &fleet.servers[1].address()]).succeeded();
    assert_eq!(fleet.states(), ["ready", "ready"]);
    assert!(!fleet.run(&["doctor"]).text().contains("--expect-brokers"));
    assert_eq!(fleet.run(&["roster", "add", "127.0.0.1:1"]).code(), 1);
}
