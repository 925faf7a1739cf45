//! Data written by the released build opens in this one, and the reverse for services that share a broker.
//!
//! `.ci/compat` builds the release and names it in `FLOTA_RELEASED_BIN`. Without that variable the tests are skipped.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};

use crate::signing::{KeyFile, announcer};
use crate::support::{Folder, Redis, Running, broadcast_address, eventually, free_udp_port};

const CURRENT: &str = env!("CARGO_BIN_EXE_flota");
const BODIES: [&str; 3] = ["first", "größe ✓ \"\\\t", ""];

fn released() -> Option<String> {
    let program = std::env::var("FLOTA_RELEASED_BIN").ok();
    if program.is_none() {
        flota_test_support::report_skip("FLOTA_RELEASED_BIN is not set; run .ci/compat");
    }
    program
}

#[test]
fn redis_data_of_the_release_opens_whole() {
    let Some(released) = released() else { return };
    let server = Redis::start();
    Cli(&released, &server.address()).write();
    Cli(CURRENT, &server.address()).verify();
}

#[test]
fn the_release_reads_data_written_by_this_build() {
    let Some(released) = released() else { return };
    let server = Redis::start();
    Cli(CURRENT, &server.address()).write();
    Cli(&released, &server.address()).verify();
}

#[test]
fn a_dev_log_of_the_release_opens_whole() {
    let Some(released) = released() else { return };
    let folder = Folder::new();
    let start = |program: &str| {
        let mut command = Command::new(program);
        command
            .args(["dev", "--json", "--brokers", "1", "--to", &broadcast_address(free_udp_port()), "--dir"])
            .arg(folder.path());
        let dev = Running::of(command);
        let address = dev.until(|line| line["event"] == "listening")["address"].as_str().unwrap().to_string();
        (dev, address)
    };
    let (old, address) = start(&released);
    Cli(&released, &address).write();
    old.signal("TERM");
    old.ended();
    let (_new, address) = start(CURRENT);
    Cli(CURRENT, &address).verify();
}

#[test]
fn the_release_reads_signed_announcements() {
    let Some(released) = released() else { return };
    let (server, port, keys) = (Redis::start(), free_udp_port(), KeyFile::new(&"ab".repeat(32)));
    let mut watch = Command::new(released);
    watch.args(["watch", "--json", "--name", "*", "--discover", &broadcast_address(port)]);
    let watch = Running::of(watch);
    // With this name, the signature takes the datagram beyond 255 bytes.
    let mut announcer = announcer(&server, port, &keys);
    announcer.args(["--name", &"n".repeat(180)]);
    let announcer = Running::of(announcer);
    watch.until(|line| line["event"] == "ready" && line["address"] == server.address());
    announcer.signal("TERM");
    watch.until(|line| line["event"] == "withdrawn");
}

#[test]
fn calls_work_between_the_builds() {
    let Some(released) = released() else { return };
    for (serving, calling) in [(&*released, CURRENT), (CURRENT, &*released)] {
        let server = Redis::start();
        let _service = Cli(serving, &server.address()).start("serve upper --exec", &["tr a-z A-Z"]);
        let answer = Cli(calling, &server.address()).start("call upper hello --timeout 25", &[]).ended().succeeded();
        assert_eq!(answer.text(), "HELLO\n");
    }
}

/// A build of `flota` and the address of its broker.
struct Cli<'a>(&'a str, &'a str);

impl Cli<'_> {
    /// Leaves messages in every stored state.
    fn write(&self) {
        for topic in ["backlog", "pending", "retry", "dead", "paused", "ordered --partitions 4", "delayed --delay 1"] {
            for body in BODIES {
                self.run(&format!("send {topic} --key k --header trace=a=b"), &[body]);
            }
        }
        self.run("send future --delay 100000 later", &[]);
        self.run("push mail", &[r#"{"n":1}"#]);
        self.run("push mail --delay 1", &[r#"{"n":2}"#]);
        self.run("topic retain backlog --max-len 777", &[]);
        self.start("consume dead -g g --max 3 --max-deliveries 1 --exec", &["exit 3"]).ended().succeeded();
        self.start("consume retry -g g --max 3 --exec", &["exit 3"]).ended().succeeded();
        self.run("consume paused -g g --max 1", &[]);
        self.run("groups pause paused g", &[]);
        // Dropping the consumer kills it, which leaves its entries pending. The command ends with its output pipe.
        let _consumer = self.start("consume pending -g g --in-flight 8 --exec", &["while echo >&2; do sleep 1; done"]);
        eventually(|| self.run("topics pending", &[]), |topics| topics[0]["pending"] == 3);
    }

    fn verify(&self) {
        let letters = self.run("dlq list dead", &[]);
        assert_whole(&letters, &BODIES);
        assert!(letters.iter().all(|letter| letter["reason"] == "exit status 3"), "{letters:?}");
        self.run("dlq replay dead --all", &[]);
        for topic in ["backlog", "pending", "retry", "dead", "delayed"] {
            assert_whole(&self.run(&format!("consume {topic} -g g --claim-after 3 --max 3"), &[]), &BODIES);
        }
        let ordered = self.run("consume ordered -g g --order key --max 3", &[]);
        assert_eq!(ordered.iter().map(|message| message["body"].clone()).collect::<Vec<_>>(), BODIES);

        assert_eq!(self.run("groups paused", &[])[0]["state"], "paused");
        self.run("groups resume paused g", &[]);
        assert_whole(&self.run("consume paused -g g --max 2", &[]), &BODIES[1..]);

        assert_eq!(self.run("topics future", &[])[0]["scheduled"], 1);
        assert!(self.run("topic retain backlog", &[])[0]["retention"].to_string().contains("777"));
        let mail: BTreeSet<_> =
            self.run("pop mail --max 2", &[]).iter().map(|mail| mail["body"]["n"].as_u64()).collect();
        assert_eq!(mail, [Some(1), Some(2)].into());
    }

    fn run(&self, words: &str, more: &[&str]) -> Vec<Value> {
        self.start(&format!("{words} --json"), more).ended().succeeded().json()
    }

    fn start(&self, words: &str, more: &[&str]) -> Running {
        let mut command = Command::new(self.0);
        command.args(words.split(' ')).args(more).args(["--broker", self.1]);
        Running::of(command)
    }
}

fn assert_whole(messages: &[Value], bodies: &[&str]) {
    assert_eq!(messages.len(), bodies.len(), "{messages:?}");
    for body in bodies {
        let message =
            messages.iter().find(|message| message["body"] == *body).unwrap_or_else(|| panic!("{messages:?}"));
        assert_eq!((&message["key"], &message["headers"]), (&json!("k"), &json!({"trace": "a=b"})));
    }
}
