//! A command that cannot start, or that a stop interrupts, uses no delivery of its message.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;

use super::*;

const ONCE: &[&str] = &["consume", "t", "-g", "g", "--max-deliveries", "1"];

impl Setup {
    fn send(&self, bodies: &str) {
        run(&["send", "t", "--broker", &self.redis.address()], bodies.as_bytes()).succeeded();
    }

    fn dead_letters(&self) -> Vec<String> {
        let letters = run(&["dlq", "show", "t", "--all", "--json", "--broker", &self.redis.address()], b"").json();
        letters.iter().filter_map(|letter| Some(letter["body"].as_str()?.to_string())).collect()
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.folder.path().join(file), text).unwrap();
    }

    fn watch(&self, verb: &[&str], more: &[&str]) -> Running {
        let mut command = flota(verb);
        command.args(more).args(["--broker", &self.redis.address()]).current_dir(self.folder.path());
        Running::of(command)
    }
}

#[test]
fn a_worker_without_its_program_pauses_and_recovers() {
    let Some(setup) = Setup::new(5) else { return };
    let worker = setup.watch(ONCE, &["--exec", "./job", "--max", "5", "--idle", "1h"]);
    assert!(worker.until_said("cannot handle").contains("exit status 127"));
    setup.write("job", "echo >> finished");
    std::fs::set_permissions(setup.folder.path().join("job"), std::fs::Permissions::from_mode(0o755)).unwrap();
    worker.ended().succeeded();
    setup.wait_for_lines("finished", 5);
    assert_eq!(setup.dead_letters(), [""; 0]);
}

#[test]
fn a_batch_whose_command_never_starts_fails_and_keeps_its_messages() {
    let Some(setup) = Setup::new(3) else { return };
    let ordered = ["--exec", "./missing 2>/dev/null", "--order", "partition"];
    for more in [&["--exec", "./missing"][..], &["--exec", "exit 126"], &ordered] {
        let (code, log) = setup.start(ONCE, &[more, &["--idle", "1"]].concat()).ended();
        assert!(code == Some(1) && log.contains("cannot run the command: exit status 12"), "{code:?} {log}");
    }
    assert_eq!(setup.start(ONCE, &["--max", "3", "--exec", "true"]).ended().0, Some(0));
}

#[test]
fn a_message_that_causes_status_127_is_dead_lettered() {
    for exec in ["sh", "grep -q true || exit 127"] {
        let Some(setup) = Setup::new(0) else { return };
        setup.send("true\nnosuchprogram\ntrue\n");
        let _worker = setup.start(ONCE, &["--exec", exec]);
        assert_eq!(eventually(|| setup.dead_letters(), |dead| !dead.is_empty()), ["nosuchprogram"]);
    }
}

#[test]
fn one_message_that_causes_status_127_does_not_pause_a_worker_that_has_worked() {
    for order in [&[][..], &["--order", "key"]] {
        let Some(setup) = Setup::new(0) else { return };
        setup.send("good\nbad\n");
        let (code, log) =
            setup.start(ONCE, &[order, &["--max", "2", "--exec", "grep -q good || exit 127"]].concat()).ended();
        assert!(code == Some(0) && !log.contains("cannot handle"), "{code:?} {log}");
        assert_eq!(setup.dead_letters(), ["bad"]);
    }
}

#[test]
fn a_server_without_its_program_leaves_the_request_to_another() {
    let Some(setup) = Setup::new(0) else { return };
    let broken = setup.watch(&["serve", "s"], &["--exec", "./missing"]);
    let call = setup.watch(&["call", "s", "hi"], &["--timeout", "1m"]);
    broken.until_said("cannot handle");
    let _healthy = setup.start(&["serve", "s"], &["--exec", "cat"]);
    assert_eq!(call.ended().succeeded().text(), "hi\n");
}

#[test]
fn exit_statuses_snooze_and_reject() {
    let Some(setup) = Setup::new(0) else { return };
    setup.send("busy\ninvalid\n");
    let exec = "grep -q busy || exit 65; echo $FLOTA_ATTEMPT >> attempts; \
                [ $(wc -l < attempts) = 7 ] || { echo 10ms >&2; exit 75; }";
    let more = ["--exec", exec, "--snooze-exit", "75", "--snooze-for", "1h", "--reject-exit", "65", "--max", "8"];
    assert_eq!(setup.start(CONSUME, &more).ended().0, Some(0));
    assert_eq!(setup.wait_for_lines("attempts", 7), "1\n".repeat(7));
    assert_eq!(setup.dead_letters(), ["invalid"]);
    assert_eq!(setup.start(CONSUME, &["--exec=:", "--snooze-exit=9", "--reject-exit=9"]).ended().0, Some(2));
}

/// Sends SIGTERM to the job and its shell, and then to the worker, as systemd does to all processes of a unit.
fn signal_all(worker: &Unread, pids: &str) {
    for pid in pids.split_whitespace() {
        let _ = kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::TERM);
    }
    worker.signal(Signal::TERM);
}

#[test]
fn thirty_rolling_restarts_leave_no_dead_letter() {
    let Some(setup) = Setup::new(3) else { return };
    let start = |life: usize| {
        let exec = format!("sh -c 'echo $PPID $$ > pids{life}; exec sleep 3600'; echo >> finished");
        (
            setup.start(ONCE, &["--exec", &exec, "--handler-timeout", "2h"]),
            setup.wait_for_lines(&format!("pids{life}"), 1),
        )
    };
    let mut running = start(0);
    for life in 1..=31 {
        let (worker, pids) = std::mem::replace(&mut running, start(life));
        signal_all(&worker, &pids);
        assert_eq!(worker.ended().0, Some(0));
    }
    assert_eq!(setup.dead_letters(), [""; 0]);
    assert!(!setup.folder.path().join("finished").exists(), "the script went on after its job was killed");
}

#[test]
fn a_job_that_outlives_the_signal_to_all_processes_finishes() {
    let Some(setup) = Setup::new(1) else { return };
    setup.write("job", "trap 'echo > signalled' TERM; echo $PPID $$ > pids; until [ -e go ]; do sleep 0.05; done");
    let worker = setup.start(ONCE, &["--exec", "sh job && echo > finished", "--handler-timeout", "1h"]);
    signal_all(&worker, &setup.wait_for_lines("pids", 1));
    setup.wait_for_lines("signalled", 1);
    std::thread::sleep(std::time::Duration::from_secs(2));
    setup.write("go", "");
    assert_eq!(worker.ended().0, Some(0));
    setup.wait_for_lines("finished", 1);
    assert_eq!((setup.redis.pending("t", "g"), setup.dead_letters().len()), (0, 0));
}

/// Only root can choose a user id without other processes, and the limit does not apply to root itself.
#[test]
#[cfg(target_os = "linux")]
fn a_limit_on_processes_causes_no_panic_and_no_dead_letter() {
    let Some(setup) = Setup::new(30) else { return };
    let (program, is_root) = (setup.folder.path().join("flota"), rustix::process::geteuid().is_root());
    // `cp` writes the copy, because a child of this process could inherit a descriptor that is open for writing.
    assert!(
        std::process::Command::new("cp").arg(env!("CARGO_BIN_EXE_flota")).arg(&program).status().unwrap().success()
    );
    std::fs::set_permissions(setup.folder.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    for limit in 1..=if is_root { 10 } else { 1 } {
        let mut command = std::process::Command::new("bash");
        command.args(["-c", &format!("ulimit -u {limit}; exec \"$@\""), "bash"]).arg(&program).args(ONCE).env_clear();
        command
            .args(["--broker", &setup.redis.address(), "--max", "1", "--exec", "/bin/cat; /bin/echo"])
            .current_dir("/");
        if is_root {
            command.uid(50_000 + u32::from(setup.redis.address.port()) * 10 % 10_000 + limit);
        }
        let said = Running::of(command).ended();
        assert!(said.code() == 0 || (said.code() == 1 && said.err.contains("limit")), "{limit}: {}", said.err);
    }
    assert_eq!(setup.dead_letters(), [""; 0]);
}
