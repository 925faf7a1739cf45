//! Consumers whose output stalls or closes, and the processes that `--exec` starts.

mod trouble;

use std::cell::RefCell;
use std::io::{BufRead, BufReader, read_to_string};
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::{Folder, Redis, Running, eventually, flota, has_redis, run, wait_until_broken};

const CONSUME: &[&str] = &["consume", "t", "-g", "g"];

/// A broker, and a working directory for commands.
struct Setup {
    redis: Redis,
    folder: Folder,
}

impl Setup {
    /// With `messages` in both the topic and the list `t`.
    fn new(messages: usize) -> Option<Self> {
        let setup = has_redis().then(|| Self { redis: Redis::start(), folder: Folder::new() })?;
        for verb in ["send", "push"] {
            run(&[verb, "t", "--broker", &setup.redis.address()], &b"x\n".repeat(messages)).succeeded();
        }
        Some(setup)
    }

    fn start(&self, verb: &[&str], more: &[&str]) -> Unread {
        self.start_with_output(verb, more, Stdio::piped())
    }

    fn start_with_output(&self, verb: &[&str], more: &[&str], output: impl Into<Stdio>) -> Unread {
        let mut command = flota(verb);
        command.args(more).args(["--broker", &self.redis.address()]).current_dir(self.folder.path());
        Unread(command.stdin(Stdio::null()).stdout(output).stderr(Stdio::piped()).spawn().unwrap())
    }

    fn wait_for_lines(&self, file: &str, count: usize) -> String {
        let read = || std::fs::read_to_string(self.folder.path().join(file)).unwrap_or_default();
        eventually(read, |text| text.lines().count() == count)
    }
}

/// A process whose output is read only when the test does so.
struct Unread(Child);

impl Unread {
    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    /// The exit status and standard error.
    fn ended(mut self) -> (Option<i32>, String) {
        let child = RefCell::new(&mut self.0);
        let status = eventually(|| child.borrow_mut().try_wait().unwrap(), Option::is_some).unwrap();
        (status.code(), self.0.stderr.take().map(|log| read_to_string(log).unwrap()).unwrap_or_default())
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn assert_killed(pids: &str) {
    let alive =
        |pid: &&str| std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "));
    eventually(|| pids.split_whitespace().filter(alive).count(), |alive| *alive == 0);
}

#[test]
fn a_stalled_reader_costs_no_delivery_and_no_output() {
    let Some(setup) = Setup::new(3) else { return };
    let workers = ["1", "2"].map(|fd| {
        let exec = format!("echo >> begun; seq 60000 >&{fd}");
        let more = ["--concurrency", "3", "--max", "3", "--handler-timeout", "8", "--claim-after", "5", "-q"];
        setup.start(&["consume", "t", "-g", fd, "--exec", &exec], &more)
    });
    setup.wait_for_lines("begun", 6);
    // The rivals wait for longer than both the timeout and the claim time.
    let rival = |group| setup.start(&["consume", "t", "-g", group], &["--claim-after", "5", "--idle", "13"]);
    for mut rival in ["1", "2"].map(rival) {
        assert_eq!(read_to_string(rival.0.stdout.take().unwrap()).unwrap(), "");
    }
    let [mut out, mut err] = workers;
    assert_eq!(BufReader::new(out.0.stdout.take().unwrap()).lines().count(), 180_000);
    assert_eq!(BufReader::new(err.0.stderr.take().unwrap()).lines().count(), 180_000);
    assert_eq!([out.ended().0, err.ended().0], [Some(0); 2]);
}

#[test]
fn a_server_answers_while_its_log_is_stalled() {
    let Some(setup) = Setup::new(0) else { return };
    let _server = setup.start(&["serve", "s"], &["--exec", "seq 400000 >&2; cat"]);
    for _ in 0..3 {
        let call = run(&["call", "s", "hi", "--timeout", "30", "--broker", &setup.redis.address()], b"");
        assert_eq!(call.succeeded().text(), "hi\n");
    }
}

#[test]
fn a_server_logs_a_failed_command_once() {
    let Some(setup) = Setup::new(0) else { return };
    let server = setup.start(&["serve", "s"], &["--exec", "exit 7"]);
    assert_eq!(run(&["call", "s", "hi", "--timeout", "30", "--broker", &setup.redis.address()], b"").code(), 1);
    server.signal(Signal::TERM);
    let (_, log) = server.ended();
    assert_eq!(log.matches("exit status 7").count(), 1, "{log}");
}

#[test]
fn a_signal_stops_a_consumer_with_stalled_output_and_keeps_the_message() {
    let Some(setup) = Setup::new(0) else { return };
    let address = setup.redis.address();
    run(&["send", "t", "-", "--broker", &address], &vec![b'x'; 1 << 20]).succeeded();
    for more in [&[][..], &["--exec", "cat", "--handler-timeout", "5"]] {
        let worker = setup.start(CONSUME, more);
        eventually(|| rustix::io::ioctl_fionread(worker.0.stdout.as_ref().unwrap()).unwrap(), |bytes| *bytes > 0);
        worker.signal(Signal::TERM);
        assert_eq!(worker.ended().0, Some(0));
    }
    let next = Running::start(&[CONSUME, &["--json", "--broker", &address]].concat());
    assert_eq!(next.until(|_| true)["attempt"], 1);
}

#[test]
fn a_closed_output_stops_the_worker_without_dead_letters() {
    let Some(setup) = Setup::new(5) else { return };
    let exec = "echo >> begun; until [ -e closed ]; do sleep 0.05; done; echo result";
    let (reader, output) = std::io::pipe().unwrap();
    let more = ["--max-deliveries", "1", "--handler-timeout", "1h", "--exec", exec];
    let worker = setup.start_with_output(CONSUME, &more, output.try_clone().unwrap());
    setup.wait_for_lines("begun", 1);
    drop(reader);
    wait_until_broken(&output);
    std::fs::write(setup.folder.path().join("closed"), "").unwrap();
    let (code, log) = worker.ended();
    assert!(code == Some(1) && log.contains("cannot write to standard output"), "{code:?} {log}");
    assert_eq!(setup.redis.text(&["XLEN", "stream:topic:t:dlq"]), "0");
    assert_eq!(setup.start(CONSUME, &["--max", "5", "--exec", "true"]).ended().0, Some(0));
}

#[test]
#[cfg(target_os = "linux")]
fn messages_left_in_a_closed_pipe_are_counted() {
    let Some(setup) = Setup::new(10) else { return };
    for verb in [CONSUME, &["pop", "t"]] {
        let mut consumer = setup.start(verb, &[]);
        let pipe = consumer.0.stdout.take().unwrap();
        eventually(|| rustix::io::ioctl_fionread(&pipe).unwrap(), |bytes| *bytes == 20);
        BufReader::with_capacity(2, pipe).lines().take(3).for_each(drop);
        let (_, log) = consumer.ended();
        assert!(log.contains("7 of 10 acknowledged messages unread"), "{log}");
    }
}

/// Starts a child, an orphaned grandchild, and a grandchild in another process group.
const FAMILY: &str =
    "echo $$ >> pids; (sleep 60 & echo $! >> pids); timeout 60 sh -c 'echo $$ >> pids; exec sleep 60'; :";

#[test]
fn descendants_die_with_the_worker() {
    for verb in [CONSUME, &["serve", "s"]] {
        let Some(setup) = Setup::new(1) else { return };
        let worker = setup.start(verb, &["--exec", FAMILY, "--handler-timeout", "1h"]);
        let _caller = setup.start(&["call", "s", "hi"], &["--timeout", "30"]);
        let pids = setup.wait_for_lines("pids", 3);
        worker.signal(Signal::KILL);
        assert_killed(&pids);
    }
}

#[test]
fn descendants_die_when_the_command_times_out_or_exits() {
    for (exec, count) in [(FAMILY, 3), ("sleep 60 & echo $! >> pids", 1)] {
        let Some(setup) = Setup::new(1) else { return };
        let _worker = setup.start(CONSUME, &["--exec", exec, "--handler-timeout", "8", "--max-deliveries", "1"]);
        assert_killed(&setup.wait_for_lines("pids", count));
    }
}

#[test]
fn in_flight_follows_concurrency() {
    for concurrency in [1, 70] {
        let Some(setup) = Setup::new(100) else { return };
        let exec = "echo >> begun; exec sleep 3600";
        let more = ["--concurrency", &concurrency.to_string(), "--handler-timeout", "1h", "--exec", exec];
        let _worker = setup.start(CONSUME, &more);
        setup.wait_for_lines("begun", concurrency);
        assert_eq!(setup.redis.pending("t", "g"), concurrency as u64);
    }
}
