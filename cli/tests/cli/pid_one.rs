//! `consume --exec` and `serve --exec` as PID 1 of a new PID namespace, as in a container.

#![cfg(target_os = "linux")]

use std::fs;
use std::process::Command;

use flota_test_support::report_skip;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::support::{Folder, Redis, Running, Said, eventually, flota, has_redis, run};

/// Makes the next argument PID 1 and the leader of a process group, as a container runtime does.
const UNSHARE: [&str; 6] = ["--map-root-user", "--pid", "--fork", "--mount-proc", "--kill-child", "setsid"];
const CONSUME: [&str; 4] = ["consume", "t", "-g", "g"];
/// A command that runs until the file `finish` exists.
const WAITING: &str = "echo started >&2; until [ -e finish ]; do sleep 0.02; done";

struct Container {
    unshare: Running,
    /// The id of PID 1 outside its namespace.
    init: Pid,
    redis: Redis,
    folder: Folder,
}

impl Container {
    fn start(verb: &[&str], script: &str) -> Option<Self> {
        if !has_redis() || !has_pid_namespaces() {
            return None;
        }
        let (redis, folder) = (Redis::start(), Folder::new());
        let worker = flota(verb);
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo "pid $$" >&2; exec unshare "$@""#, "sh"]).args(UNSHARE);
        command.arg(worker.get_program()).args(verb).args(["--exec", script, "--handler-timeout", "1h"]);
        command.args(["--broker", &redis.address()]);
        for (name, _) in worker.get_envs() {
            command.env_remove(name);
        }
        command.current_dir(folder.path());
        let unshare = Running::of(command);
        let outer = unshare.until_said("pid ").strip_prefix("pid ").unwrap().parse().unwrap();
        let init = eventually(|| children(Pid::from_raw(outer).unwrap()), |found| !found.is_empty())[0];
        Some(Self { unshare, init, redis, folder })
    }

    /// Starts a consumer and waits until `script` handles a message.
    fn with_running_command(script: &str) -> Option<Self> {
        let container = Self::start(&CONSUME, script)?;
        container.run(&["send", "t", "x"]).succeeded();
        container.unshare.until_said("started");
        Some(container)
    }

    fn run(&self, args: &[&str]) -> Said {
        run(&[args, &["--broker", &self.redis.address()]].concat(), b"")
    }

    fn signal(&self, signal: Signal) {
        kill_process(self.init, signal).unwrap();
    }

    fn let_the_command_finish(&self) {
        fs::write(self.folder.path().join("finish"), "").unwrap();
    }

    /// Waits until no `sleep` that PID 1 adopted is left, alive or as a zombie.
    fn assert_orphans_are_reaped(&self) {
        let stat = |pid: Pid| fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).unwrap_or_default();
        let states = || children(self.init).into_iter().map(stat).collect::<Vec<_>>();
        eventually(states, |states| !states.iter().any(|stat| stat.contains("(sleep)") || stat.contains(") Z ")));
    }
}

fn has_pid_namespaces() -> bool {
    let obstacle = match Command::new("unshare").args(UNSHARE).arg("true").output() {
        Ok(output) if output.status.success() => return true,
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_string(),
        Err(why) => format!("unshare: {why}"),
    };
    report_skip(format_args!("cannot set up a PID namespace: {obstacle}"));
    false
}

fn children(parent: Pid) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{}/task", parent.as_raw_nonzero())).unwrap();
    let lists: String =
        threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("children")).ok()).collect();
    lists.split_whitespace().map(|pid| Pid::from_raw(pid.parse().unwrap()).unwrap()).collect()
}

#[test]
fn consume_reaps_orphans_and_keeps_the_exit_status_of_commands() {
    let verb = [&CONSUME[..], &["--json", "--max-deliveries", "1"]].concat();
    let Some(container) = Container::start(&verb, "sleep 600 >/dev/null 2>&1 & exit $(cat)") else { return };
    let statuses = ["0", "3", "0", "42", "0"];
    for status in statuses {
        container.run(&["send", "t", status]).succeeded();
    }
    eventually(|| container.unshare.lines().len(), |handled| *handled == statuses.len());
    container.assert_orphans_are_reaped();

    container.signal(Signal::TERM);
    for line in container.unshare.ended().succeeded().json() {
        assert_eq!(line["body"], line["exit"].to_string());
    }
}

#[test]
fn serve_reaps_orphans() {
    let Some(container) = Container::start(&["serve", "echo"], "sleep 600 >/dev/null 2>&1 & cat") else { return };
    assert_eq!(container.run(&["call", "echo", "hello", "--timeout", "1m"]).succeeded().text(), "hello\n");
    container.assert_orphans_are_reaped();
    container.signal(Signal::TERM);
    container.unshare.ended().succeeded();
}

#[test]
fn a_signal_to_the_process_group_counts_once_and_lets_the_command_finish() {
    let script = format!("{WAITING}; sleep 0.5; echo finished");
    for (signal, code) in [(Signal::TERM, 0), (Signal::INT, 130)] {
        let Some(container) = Container::with_running_command(&script) else { return };
        kill_process_group(container.init, signal).unwrap();
        container.let_the_command_finish();
        let ended = container.unshare.ended();
        assert_eq!((ended.code(), ended.text().as_str()), (code, "finished\n"), "{ended:?}");
        assert_eq!(container.redis.pending("t", "g"), 0);
    }
}

#[test]
fn a_second_signal_kills_the_command() {
    let Some(container) = Container::with_running_command(WAITING) else { return };
    container.signal(Signal::TERM);
    container.signal(Signal::INT);
    assert_eq!(container.unshare.ended().code(), 130);
}

#[test]
fn sighup_ends_the_worker_as_it_does_outside_a_container() {
    let Some(container) = Container::with_running_command(WAITING) else { return };
    container.signal(Signal::HUP);
    assert_eq!(container.unshare.ended().code(), 129);
}

#[test]
fn user_signals_reach_the_command() {
    let script = format!("trap 'echo got one >&2' USR1; trap 'echo got two >&2' USR2; {WAITING}");
    let Some(container) = Container::with_running_command(&script) else { return };
    for (signal, line) in [(Signal::USR1, "got one"), (Signal::USR2, "got two")] {
        container.signal(signal);
        container.unshare.until_said(line);
    }
    container.signal(Signal::TERM);
    container.let_the_command_finish();
    container.unshare.ended().succeeded();
}
