//! Kills commands and their descendants, even if the worker itself is killed.
//!
//! Each command leads a process group. A watchdog shell reads the ids of the running groups from a pipe. The system closes
//! that pipe however the worker dies, and the watchdog then kills the groups that are left. Unlike `PR_SET_PDEATHSIG`, this
//! reaches grandchildren and is not specific to Linux.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::block_in_place;

/// Defines `kill_tree PID`. Killing the group alone would miss descendants that start their own, as `timeout` does.
const KILL_TREE: &str = r#"# --exec watchdog
trap '' HUP INT TERM
tree() { echo "$1"; for child in $(cat /proc/"$1"/task/*/children || pgrep -P "$1"); do tree "$child"; done; }
kill_tree() { for pid in $(tree "$1"); do kill -s KILL -- "-$pid" "$pid"; done; }
"#;

/// Keeps one variable per running group until standard input ends.
const WATCH: &str = r#"
while read -r change id; do case $change in add) eval "group_$id=";; remove) unset "group_$id";; esac; done
set | while IFS== read -r name _; do case $name in group_*) kill_tree "${name#group_}";; esac; done
"#;

/// The process groups of all running commands.
#[derive(Debug)]
pub(super) struct Guard(Arc<Mutex<Watchdog>>);

impl Guard {
    pub(super) fn start() -> io::Result<Self> {
        let guard = Self(Arc::new(Mutex::new(Watchdog { process: Watchdog::spawn()?, groups: BTreeSet::new() })));
        guard.forward(Signal::USR1)?;
        guard.forward(Signal::USR2)?;
        Ok(guard)
    }

    /// Guards the process group that `leader` leads. On an error the group is killed.
    pub(super) fn watch(&self, leader: &tokio::process::Child) -> io::Result<ProcessGroup<'_>> {
        let leader = leader.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).ok_or(io::ErrorKind::NotFound)?;
        let group = ProcessGroup { guard: self, leader, running: true };
        self.lock().add(group.id())?;
        Ok(group)
    }

    /// Sends `which` to every running group each time the worker receives it.
    fn forward(&self, which: Signal) -> io::Result<()> {
        let mut received = signal(SignalKind::from_raw(which.as_raw()))?;
        let watchdog = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            while received.recv().await.is_some()
                && let Some(guard) = watchdog.upgrade().map(Self)
            {
                for group in guard.lock().groups.iter().copied().filter_map(Pid::from_raw) {
                    // This fails if the group is already empty.
                    let _ = kill_process_group(group, which);
                }
            }
        });
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Watchdog> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
struct Watchdog {
    process: Child,
    groups: BTreeSet<i32>,
}

impl Watchdog {
    fn spawn() -> io::Result<Child> {
        shell(WATCH).stdin(Stdio::piped()).spawn()
    }

    fn add(&mut self, id: i32) -> io::Result<()> {
        self.groups.insert(id);
        if self.send("add", id).is_ok() {
            return Ok(());
        }
        // The watchdog was killed.
        let _ = self.process.try_wait();
        self.process = Self::spawn()?;
        self.groups.iter().try_for_each(|id| self.send("add", *id))
    }

    fn remove(&mut self, id: i32) {
        self.groups.remove(&id);
        // The next `add` replaces a dead watchdog.
        let _ = self.send("remove", id);
    }

    fn send(&self, change: &str, id: i32) -> io::Result<()> {
        let mut pipe = self.process.stdin.as_ref().ok_or(io::ErrorKind::BrokenPipe)?;
        pipe.write_all(format!("{change} {id}\n").as_bytes())
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // Groups borrow the guard, so none is left.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A command and its descendants. Dropping it kills them.
pub(super) struct ProcessGroup<'a> {
    guard: &'a Guard,
    leader: Pid,
    running: bool,
}

impl ProcessGroup<'_> {
    /// Records that the leader was reaped. Its descendants can now be found only by their group.
    pub(super) fn leader_exited(&mut self) {
        self.running = false;
    }

    fn id(&self) -> i32 {
        self.leader.as_raw_nonzero().get()
    }
}

impl Drop for ProcessGroup<'_> {
    fn drop(&mut self) {
        if self.running {
            let _ = block_in_place(|| shell(&format!("kill_tree {}", self.id())).status());
        }
        // This fails if the group is already empty.
        let _ = kill_process_group(self.leader, Signal::KILL);
        self.guard.lock().remove(self.id());
    }
}

fn shell(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.arg("-c").arg([KILL_TREE, script].concat());
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    // In its own group, it survives a signal sent to the worker's group.
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    command
}
