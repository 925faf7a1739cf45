//! Data written by a released build opens in this one and the reverse, and the two builds work together on shared brokers.
//!
//! `.ci/compat` builds the releases and lists them in `FLOTA_RELEASED_BINS`, separated by colons. Without that variable the
//! tests are skipped.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::signing::{KeyFile, announcer};
use crate::support::{Deadline, Folder, Redis, Running, broadcast_address, eventually, free_udp_port, report_skip};

const CURRENT: &str = env!("CARGO_BIN_EXE_flota");
/// The only release without namespaces and list heartbeats. The path of a release's program contains its commit.
const FIRST_RELEASE: &str = "8a26f97";
/// The first release with job controls. It snoozes the jobs of a throttled tenant, and does not tell runs apart.
const FIRST_WITH_CONTROLS: &str = "3b8c82b7";
const BODIES: [&str; 3] = ["first", "größe ✓ \"\\\t", ""];

#[test]
fn redis_data_of_a_release_opens_whole() {
    for_each_release(|released| hand_over(released, CURRENT));
}

#[test]
fn a_release_reads_data_written_by_this_build() {
    for_each_release(|released| hand_over(CURRENT, released));
}

#[test]
fn a_bootstrap_address_leads_to_the_brokers_of_a_release_that_keeps_a_roster() {
    for_each_release(|released| {
        if !Command::new(released).args(["roster", "--help"]).output().unwrap().status.success() {
            return;
        }
        let (servers, to) = (Redis::several(2, &[]), broadcast_address(free_udp_port()));
        let start = |args: &[&str]| {
            let mut command = Command::new(released);
            command.args(args);
            Running::of(command)
        };
        let _old = start(&["announce", "--redis", &servers[0].address(), "--to", &to]);
        let _new = crate::bootstrap::join(&servers[1], &servers[0], &["--to", &to]);
        eventually(|| start(&["roster", "--json", "--discover", &to]).ended().json().len(), |members| *members == 2);
        for server in &servers {
            eventually(|| crate::bootstrap::used(&server.address(), &[], &servers), |used| *used == [true, true]);
        }
    });
}

#[test]
fn a_dev_log_of_a_release_opens_whole() {
    for_each_release(|released| {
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
        let (old, address) = start(released);
        Cli::new(released, &address, None).write();
        old.signal("TERM");
        old.ended();
        let (_new, address) = start(CURRENT);
        Cli::new(CURRENT, &address, None).verify();
    });
}

#[test]
fn a_release_handles_the_messages_that_job_controls_leave() {
    for_each_release(|released| {
        let server = Redis::start();
        let [old, new] = [released, CURRENT].map(|program| Cli::new(program, &server.address(), None));
        for body in ["started", "throttled"] {
            new.run("send t --key k", &[body]);
        }
        let limited = new.start("consume t -g g --track 1h --limit key --limit-rate 0.001 --limit-per key", &[]);
        eventually(|| new.run("groups t", &[]), |all| all.iter().any(|of| of["throttled"] == 1 && of["pending"] == 0));
        drop(limited);
        for body in ["replaced", "debounced"] {
            new.run("send t --key d --debounce 10s", &[body]);
        }
        let messages = old.run("consume t -g g --claim-after 1 --max 2", &[]);
        let seen: BTreeSet<String> = messages.iter().map(|of| format!("{} {}", of["body"], of["attempt"])).collect();
        assert_eq!(seen, [r#""debounced" 1"#.to_string(), r#""throttled" 1"#.to_string()].into());
    });
}

#[test]
fn a_broken_worker_buries_no_backlog_beside_a_release() {
    for_each_release(|released| {
        let (server, folder) = (Redis::start(), Folder::new());
        let [old, new] = [released, CURRENT].map(|program| Cli::new(program, &server.address(), None));
        for _ in 0..12 {
            old.run("send t x", &[]);
        }
        let gate = folder.path().join("gate");
        let handler = format!("until [ -e '{}' ]; do sleep 0.1; echo >&2; done", gate.display());
        let healthy = old.start("consume t -g g --in-flight 1 --max 12 --exec", &[&handler]);
        eventually(|| old.run("topics t", &[]), |topics| topics[0]["pending"] == 1);
        let _broken = new.start("consume t -g g --in-flight 1 --exec", &["exit 1"]);
        // The other jobs end up released, or else as dead letters.
        eventually(|| new.run("topics t", &[]), |topics| topics[0]["pending"] == 12);
        File::create(gate).unwrap();
        healthy.ended().succeeded();
        assert_eq!(server.count(&["XLEN", "stream:topic:t:dlq"]), 0);
    });
}

#[test]
fn the_jobs_that_a_release_has_snoozed_for_their_tenant_still_run() {
    for_each_release(|released| {
        if !released.contains(FIRST_WITH_CONTROLS) {
            return;
        }
        let server = Redis::start();
        let [old, new] = [released, CURRENT].map(|program| Cli::new(program, &server.address(), None));
        for body in ["started", "snoozed"] {
            old.run("send t --key k", &[body]);
        }
        let consume = "consume t -g g --limit key --limit-rate 0.1 --limit-per key";
        let limited = old.start(consume, &[]);
        let state = || (server.count(&["EXISTS", "streaming:mq:retry:t:g"]), server.pending("t", "g"));
        eventually(state, |state| *state == (1, 0));
        drop(limited);
        let messages = new.run(&format!("{consume} --max 1"), &[]);
        assert_eq!((&messages[0]["body"], &messages[0]["attempt"]), (&json!("snoozed"), &json!(1)));
    });
}

#[test]
fn job_records_and_cancellations_work_between_the_builds() {
    for_each_release(|released| {
        if !Command::new(released).args(["job", "--help"]).output().unwrap().status.success() {
            return;
        }
        let server = Redis::start();
        let [old, new] = [released, CURRENT].map(|program| Cli::new(program, &server.address(), Some("shop")));
        for roles in 0..8 {
            let [producer, operator, worker] = [1, 2, 4].map(|bit| if roles & bit == 0 { &old } else { &new });
            let send = |name: &str, words: &str| {
                producer.run(&format!("send t{roles} --unique {name} {words}"), &[]);
                flota_tokio::MessageId::of(name.as_bytes()).to_string()
            };
            let cancelled = [send("a", "unwanted"), send("b", "unwanted --delay 1")];
            cancelled.iter().for_each(|id| drop(operator.run(&format!("job cancel t{roles} -g g"), &[id])));
            // Operators and workers that know runs can use a cancelled name again.
            let wanted =
                send(if roles >= 6 || !released.contains(FIRST_WITH_CONTROLS) { "a" } else { "c" }, "wanted --delay 1");
            let running = worker.start(&format!("consume t{roles} -g g --track 1h --exec cat"), &[]);
            eventually(|| new.run(&format!("job show t{roles} -g g"), &[&wanted]), |job| job[0]["result"] == "wanted");
            for reader in [&old, &new] {
                let show = |id| reader.run(&format!("job show t{roles} -g g"), &[id]).remove(0);
                assert_eq!(
                    (&show(&wanted)["state"], &show(&cancelled[1])["state"]),
                    (&"done".into(), &"cancelled".into())
                );
            }
            running.signal("TERM");
            assert!(!running.ended().text().contains("unwanted"), "{roles}");
        }
    });
}

#[test]
fn a_job_is_waiting_while_a_tracking_worker_of_a_release_runs() {
    for_each_release(|released| {
        if !Command::new(released).args(["job", "--help"]).output().unwrap().status.success() {
            return;
        }
        let server = Redis::start();
        let [old, new] = [released, CURRENT].map(|program| Cli::new(program, &server.address(), Some("shop")));
        let ids = [(); 2].map(|()| old.run("send t x --print-ids", &[])[0]["id"].as_str().unwrap().to_string());
        let _worker =
            old.start("consume t -g g --track 1h --in-flight 1 --exec", &["while echo >&2; do sleep 1; done"]);
        eventually(|| new.run("job show t -g g", &[&ids[1]]), |job| job[0]["state"] == "waiting");
    });
}

#[test]
fn a_release_reads_signed_announcements() {
    for_each_release(|released| {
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
    });
}

#[test]
fn calls_work_between_the_builds() {
    for_each_release(|released| {
        for namespace in namespaces(&[released]) {
            for (serving, calling) in [(released, CURRENT), (CURRENT, released)] {
                let server = Redis::start();
                let cli = |program| Cli::new(program, &server.address(), namespace);
                let _service = cli(serving).start("serve upper --exec", &["tr a-z A-Z"]);
                let answer = cli(calling).start("call upper hello --timeout 25", &[]).ended().succeeded();
                assert_eq!(answer.text(), "HELLO\n");
            }
        }
    });
}

#[test]
fn a_mixed_fleet_loses_no_message_of_a_topic() {
    for_each_release(|released| run_mixed_fleet(released, "send orders", "consume orders -g g"));
}

#[test]
fn a_mixed_fleet_loses_no_message_of_leased_partitions() {
    for_each_release(|released| {
        run_mixed_fleet(released, "send orders --partitions 4 --key k{round}", "consume orders -g g --order key");
    });
}

#[test]
fn the_workers_of_a_release_obey_the_hold_of_a_drain() {
    for_each_release(|released| {
        // Workers before the job controls do not read a moved backlog first.
        if Command::new(released).args(["job", "--help"]).output().unwrap().status.success() {
            crate::order::drain_under(&[released, CURRENT]);
        }
    });
}

#[test]
fn a_mixed_fleet_loses_no_message_of_a_list_queue() {
    for_each_release(|released| run_mixed_fleet(released, "push mail", "pop mail"));
}

#[test]
fn a_build_adopts_the_dead_list_consumer_of_the_other() {
    for_each_release(|released| {
        if released.contains(FIRST_RELEASE) {
            return;
        }
        for namespace in namespaces(&[released]) {
            for (dying, adopting) in [(released, CURRENT), (CURRENT, released)] {
                let server = Redis::start();
                let prefix = namespace.map(|name| format!("{name}:")).unwrap_or_default();
                let registry = format!("{prefix}streaming:mq:list:imq:mail:consumers");
                let body = kill_list_consumer(&Cli::new(dying, &server.address(), namespace), &server, &registry);
                let dead = expire_list_consumer(&server, &registry);

                let adopter = Cli::new(adopting, &server.address(), namespace).start("pop mail --json", &[]);
                adopter.until(|message| message["body"] == body);
                // The background scan could also find the message, but only an adoption deletes the heartbeat.
                eventually(|| list_consumers(&server, &registry), |ids| ids.len() == 1 && ids[0] != dead);
            }
        }
    });
}

#[test]
fn a_release_handles_a_retry_that_has_an_error_and_was_run_now() {
    for_each_release(|released| {
        let server = Redis::start();
        let [old, new] = [released, CURRENT].map(|program| Cli::new(program, &server.address(), None));
        let run = |words: &str| new.start(words, &[]).ended().succeeded();
        run("send t order");
        let failing = new.start("consume t -g g --exec", &["exit 1"]);
        let retries = || run("jobs t --state retrying --json").json();
        let retry = eventually(retries, |all| all.iter().any(|job| job["last_error"] == "exit status 1")).remove(0);
        failing.signal("TERM");
        failing.ended().succeeded();
        let snoozing = new.start("consume t -g g --snooze-exit 75 --snooze-for 1h --exec", &["exit 75"]);
        let in_an_hour = retry["stored_ms"].as_u64().map(|ms| ms + 3_600_000);
        eventually(retries, |all| all.iter().any(|job| job["due_ms"].as_u64() >= in_an_hour));
        drop(snoozing);
        let later = run("send t later --delay 1h --print-ids").text();

        let consumer = old.start("consume t -g g --json --max 2", &[]);
        run(&format!("jobs run t {} {}", retry["id"].as_str().unwrap(), later.trim()));
        let said = consumer.ended().succeeded();
        let bodies: BTreeSet<String> = said.json().iter().map(|job| job["body"].as_str().unwrap().into()).collect();
        assert!(bodies.iter().eq(["later", "order"]) && !said.text().contains("exit status"), "{said:?}");
    });
}

/// Runs `test` with the program of each release in turn.
fn for_each_release(test: impl Fn(&str)) {
    let Ok(programs) = std::env::var("FLOTA_RELEASED_BINS") else {
        return report_skip("FLOTA_RELEASED_BINS is not set; run .ci/compat");
    };
    for program in programs.split(':') {
        println!("release: {program}");
        test(program);
    }
}

/// The key spaces that all of `programs` support.
fn namespaces(programs: &[&str]) -> Vec<Option<&'static str>> {
    let is_supported = !programs.iter().any(|program| program.contains(FIRST_RELEASE));
    if is_supported { vec![None, Some("shop:prod")] } else { vec![None] }
}

/// All key spaces share one server, and are written before any is read.
fn hand_over(writer: &str, reader: &str) {
    let (server, namespaces) = (Redis::start(), namespaces(&[writer, reader]));
    for &namespace in &namespaces {
        Cli::new(writer, &server.address(), namespace).write();
    }
    for &namespace in &namespaces {
        Cli::new(reader, &server.address(), namespace).verify();
    }
}

/// Runs a producer and a consumer of each build at the same time on three brokers, until each consumer has received messages
/// of each producer. Then each consumer stops in turn and is replaced by the other build, as in an upgrade and a rollback.
fn run_mixed_fleet(released: &str, produce: &str, consume: &str) {
    for namespace in namespaces(&[released]) {
        let servers = Redis::several(3, &[]);
        let brokers: Vec<String> = servers.iter().map(Redis::address).collect();
        let builds = [released, CURRENT];
        let start_consumer = |program| Cli::new(program, &brokers.join(","), namespace).start(consume, &[]);
        let mut sent = BTreeSet::new();
        let mut rounds = 0..;
        let mut send_round = || {
            let round = rounds.next().unwrap();
            // A short-lived producer may use only one broker, so each broker also gets rounds of its own.
            let targets = brokers.get(round % 4).cloned().unwrap_or_else(|| brokers.join(","));
            let words = produce.replace("{round}", &round.to_string());
            sent.extend(send_together(builds.map(|program| Cli::new(program, &targets, namespace)), &words, round));
        };

        (0..4).for_each(|_| send_round());
        let consumers = builds.map(start_consumer);
        let mut deadline = Deadline::new();
        loop {
            (0..4).for_each(|_| send_round());
            let producers_seen = consumers.each_ref().map(|consumer| {
                let lines = consumer.lines();
                ["0-", "1-"].map(|producer| lines.iter().any(|line| line.trim_start_matches('"').starts_with(producer)))
            });
            if producers_seen == [[true; 2]; 2] {
                break;
            }
            deadline.observe(producers_seen);
        }

        let (mut received, mut replacements) = (Vec::new(), Vec::new());
        for (consumer, other_build) in consumers.into_iter().zip([CURRENT, released]) {
            consumer.signal("TERM");
            replacements.push(start_consumer(other_build));
            (0..4).for_each(|_| send_round());
            received.extend(consumer.ended().succeeded().text().lines().map(String::from));
        }
        let missing = || {
            let lines: Vec<String> =
                received.iter().cloned().chain(replacements.iter().flat_map(Running::lines)).collect();
            let bodies: BTreeSet<&str> = lines.iter().map(|line| line.trim_matches('"')).collect();
            sent.iter().filter(|body| !bodies.contains(body.as_str())).cloned().collect::<Vec<_>>()
        };
        eventually(missing, Vec::is_empty);
    }
}

/// Runs the producers at the same time, and returns the bodies that they sent: `PRODUCER-ROUND-NUMBER`.
fn send_together(producers: [Cli; 2], words: &str, round: usize) -> Vec<String> {
    let (folder, mut sent, mut running) = (Folder::new(), Vec::new(), Vec::new());
    for (index, producer) in producers.iter().enumerate() {
        let bodies: Vec<String> = (0..25).map(|number| format!("{index}-{round}-{number}")).collect();
        let input = folder.path().join(index.to_string());
        // List queues need JSON.
        fs::write(&input, bodies.iter().map(|body| json!(body).to_string() + "\n").collect::<String>()).unwrap();
        running.push(Running::reading(producer.command(words, &[]), File::open(input).unwrap()));
        sent.extend(bodies);
    }
    for producer in running {
        producer.ended().succeeded();
    }
    sent
}

/// Kills a consumer that has a heartbeat and one message in flight, and returns the body of the message.
fn kill_list_consumer(cli: &Cli, server: &Redis, registry: &str) -> String {
    // The body exceeds the buffer of the output pipe, so the consumer cannot finish printing it.
    let body = "x".repeat(100_000);
    cli.run("push mail", &[&json!(body).to_string()]);
    let mut consumer = cli.command("pop mail", &[]).stdout(Stdio::piped()).spawn().unwrap();
    eventually(|| (list_consumers(server, registry).len(), list_leases(server).len()), |counts| *counts == (1, 1));
    consumer.kill().unwrap();
    consumer.wait().unwrap();
    body
}

/// Moves the deadlines of the only consumer's heartbeat and lease into the past, which saves waiting 90 s. Returns its id.
fn expire_list_consumer(server: &Redis, registry: &str) -> String {
    let past = |deadline_ms: &str| deadline_ms.parse::<u64>().unwrap() - 120_000;
    let id = list_consumers(server, registry).remove(0);
    let heartbeat = server.text(&["HGET", registry, &id]);
    let (deadline, held) = heartbeat.split_once(' ').unwrap();
    server.ask(&["HSET", registry, &id, &format!("{} {held}", past(deadline))]);
    let lease = list_leases(server).remove(0);
    let (owner, deadline) = lease.rsplit_once(':').unwrap();
    server.ask(&["RENAME", &lease, &format!("{owner}:{}", past(deadline))]);
    id
}

/// The consumer ids in a registry, without its other fields.
fn list_consumers(server: &Redis, registry: &str) -> Vec<String> {
    server.ask(&["HKEYS", registry]).into_iter().filter(|field| field.len() == 16).collect()
}

fn list_leases(server: &Redis) -> Vec<String> {
    server.ask(&["KEYS", "*imq:mail:worker:*"])
}

/// A build of `flota`, and the brokers and namespace that it uses.
struct Cli {
    program: String,
    flags: Vec<String>,
}

impl Cli {
    fn new(program: &str, brokers: &str, namespace: Option<&str>) -> Self {
        let brokers = brokers.split(',').map(|broker| format!("--broker={broker}"));
        Self {
            program: program.into(),
            flags: brokers.chain(namespace.map(|name| format!("--namespace={name}"))).collect(),
        }
    }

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
        Running::of(self.command(words, more))
    }

    fn command(&self, words: &str, more: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(words.split(' ')).args(more).args(&self.flags);
        command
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
