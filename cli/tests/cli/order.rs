//! The order of keys while brokers join and leave.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::Range;
use std::process::Command;

use crate::bootstrap::join;
use crate::support::{Folder, Redis, Running, create_group, eventually, require_redis, run};

const CURRENT: &str = env!("CARGO_BIN_EXE_flota");
const KEYS: u32 = 6;

#[test]
fn a_group_reads_a_new_broker_only_after_the_backlog_of_the_old_one() {
    require_redis!();
    let (old, new, ledger) = (Redis::start(), Redis::start(), Ledger::new());
    // The store of an older release is older than any other.
    old.ask(&["SET", "streaming:mq:store", "00000000-0000-0000-0000-000000000001"]);
    let (_first, fleet) = (join(&old, &old, &[]), ["--bootstrap", &old.address()].map(String::from));
    send(&fleet, 0..20, 0..2);
    let worker = ledger.worker(CURRENT, &fleet, "until [ -e \"$0/go\" ]; do sleep 0.1; done");
    let _second = join(&new, &old, &[]);
    let is_used = |round: &u32| {
        send(&fleet, 0..20, *round..round + 1);
        (0..2).any(|partition| new.count(&["XLEN", &format!("stream:topic:t:p:{partition}")]) > 0)
    };
    let sent = (2..500).find(is_used).expect("the new broker gets keys") + 1;
    eventually(|| new.count(&["HLEN", "streaming:mq:lease:t:g:own"]), |owned| *owned == 2);
    ledger.finish(worker, 20, sent);
}

#[test]
fn the_wait_for_a_join_or_a_drain_is_not_idle_time() {
    require_redis!();
    let (old, new) = (Redis::start(), Redis::start());
    old.ask(&["SET", "streaming:mq:store", "00000000-0000-0000-0000-000000000001"]);
    let [first, second] = [&old, &new].map(|server| ["--broker", &server.address()].map(String::from));
    let consume = "consume t -g g --order key --idle 3s".split(' ').map(String::from);
    let consume: Vec<String> = consume.chain(first).chain(second.clone()).collect();
    send(&second, 0..1, 0..1);
    assert_eq!(run(&words(&consume), b"").succeeded().out, b"0 0\n");

    hold(&new, 8);
    send(&second, 0..1, 1..2);
    let said = run(&words(&consume), b"").succeeded();
    assert_eq!(said.out, b"0 1\n", "{said:?}");
}

#[test]
fn the_doctor_names_a_held_group() {
    require_redis!();
    let (servers, ledger) = (Redis::several(2, &[]), Ledger::new());
    let fleet = [0, 1].map(|at| ["--broker", &servers[at].address()].map(String::from)).concat();
    send(&fleet[..2], 0..1, 0..1);
    let worker = ledger.worker(CURRENT, &fleet, "until [ -e \"$0/go\" ]; do sleep 0.1; done");
    eventually(|| ledger.lines().len(), |started| *started == 1);
    let drain = Running::start(&[&["drain", &servers[0].address()], &words(&fleet)[..]].concat());
    eventually(|| servers[0].count(&["EXISTS", "streaming:mq:draining"]), |marks| *marks == 1);
    drop(drain);
    let is_named = || run(&[&["doctor"], &words(&fleet)[..]].concat(), b"").text().contains("a drain holds group");
    assert!(!is_named());
    hold(&servers[1], 3_600);
    eventually(is_named, |is_named| *is_named);
    ledger.finish(worker, 1, 1);
}

/// Adds the placeholders of a drain.
fn hold(server: &Redis, seconds: u64) {
    let until_ms = ((server.count(&["TIME"]) + seconds) * 1_000).to_string();
    for member in ["@hold store 1", "@hold store 2"] {
        server.ask(&["ZADD", "streaming:mq:lease:t:g:members", &until_ms, member]);
        server.ask(&["ZADD", "streaming:mq:lease:t:g:rank", "-1", member]);
    }
}

#[test]
fn a_drain_moves_the_backlog_of_a_running_group_ahead_of_newer_messages() {
    require_redis!();
    drain_under(&[CURRENT]);
}

/// Drains a broker while workers of the `programs` are behind. A second group makes the drain copy the backlog for one.
pub(crate) fn drain_under(programs: &[&str]) {
    let (servers, ledger) = (Redis::several(2, &[]), Ledger::new());
    let [source, target] = [0, 1].map(|at| ["--broker", &servers[at].address()].map(String::from));
    let fleet = [source.clone(), target.clone()].concat();
    // The stores are equally old. Otherwise a worker of a release could name the target, and the source would count as new.
    for (number, server) in servers.iter().enumerate() {
        server.ask(&["SET", "streaming:mq:store", &format!("00000000-0000-0000-0000-00000000000{number}")]);
    }
    create_group(&[&servers[0]], "t", "g");
    send(&source, 0..KEYS, 0..80);
    run(&["consume", "t", "-g", "audit", "--max", &(KEYS * 80).to_string(), &source[0], &source[1]], b"").succeeded();
    let mut workers: Vec<_> =
        programs.iter().map(|of| ledger.worker(of, &fleet, "[ -e \"$0/go\" ] || sleep 2")).collect();
    let ranked = || servers.iter().map(|of| of.count(&["ZCARD", "streaming:mq:lease:t:g:rank"])).min();
    eventually(
        || (ranked(), ledger.lines().len()),
        |(ranked, lines)| *ranked == Some(programs.len() as u64) && *lines > 6,
    );

    let drain = Running::start(&[&["drain", &servers[0].address(), "--move", "--json"], &words(&fleet)[..]].concat());
    eventually(|| servers[0].count(&["EXISTS", "streaming:mq:draining"]), |marks| *marks == 1);
    // These producers have no wait, so only a hold from before the mark keeps the order.
    send(&target, 0..KEYS, 80..85);
    let said = drain.ended().succeeded();
    assert!(said.json().last().unwrap()["moved"].as_u64() > Some(0) && !said.err.contains("order_at_risk"), "{said:?}");
    ledger.finish(workers.pop().unwrap(), KEYS, 85);
}

fn send(fleet: &[String], keys: Range<u32>, numbers: Range<u32>) {
    for key in keys {
        let lines: String = numbers.clone().map(|number| format!("{key} {number}\n")).collect();
        let send = ["send", "t", "--partitions", "2", "--key", &format!("account-{key}")];
        run(&[&send, &words(fleet)[..]].concat(), lines.as_bytes()).succeeded();
    }
}

fn words(fleet: &[String]) -> Vec<&str> {
    fleet.iter().map(String::as_str).collect()
}

/// The jobs that workers have started, in order.
struct Ledger(Folder);

impl Ledger {
    fn new() -> Self {
        Self(Folder::new())
    }

    /// Each job runs `wait`, in which `$0` is the folder.
    fn worker(&self, program: &str, fleet: &[String], wait: &str) -> Running {
        let handler =
            format!("read job; echo $job >> \"$0/log\"; {wait}").replace("$0", &self.0.path().display().to_string());
        let mut command = Command::new(program);
        command.args("consume t -g g --order key --block-retries --concurrency 40 --handler-timeout 3600".split(' '));
        command.args(fleet).args(["--exec", &handler]);
        Running::of(command)
    }

    fn lines(&self) -> Vec<String> {
        let (log, mut seen) = (fs::read_to_string(self.0.path().join("log")).unwrap_or_default(), BTreeSet::new());
        log.lines().filter(|line| seen.insert(*line)).map(String::from).collect()
    }

    /// Lets the jobs run quickly, and checks that each of the `keys` has its `count` messages in order.
    fn finish(&self, worker: Running, keys: u32, count: u32) {
        File::create(self.0.path().join("go")).unwrap();
        let lines = eventually(|| self.lines(), |lines| lines.len() == (keys * count) as usize);
        for key in 0..keys {
            let numbers: Vec<u32> =
                lines.iter().filter_map(|line| line.strip_prefix(&format!("{key} "))?.parse().ok()).collect();
            assert!(numbers.is_sorted(), "key {key}: {numbers:?}");
        }
        worker.signal("TERM");
        let said = worker.ended().succeeded();
        assert!(!said.err.contains("order_at_risk"), "{said:?}");
    }
}
