//! A minimal init process, for a worker that is PID 1 of a container.
//!
//! PID 1 adopts every orphan, such as a command's background process, and must reap it. The worker cannot do that itself:
//! waiting for any child would take the exit status of its commands from tokio. So PID 1 starts the worker again as its
//! child, and only forwards signals and reaps.
//!
//! It forwards `SIGTERM`, `SIGINT`, `SIGHUP`, `SIGQUIT`, `SIGUSR1` and `SIGUSR2`. It exits with the worker's status, or
//! with 128 plus the signal that killed the worker.

use std::env;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use futures_util::future::select_all;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};
use tokio::signal::unix::{SignalKind, signal};

use crate::error::Failure;

/// The kernel discards a signal that PID 1 does not catch, so these are caught and sent to the worker.
const FORWARDED: [Signal; 6] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// Whether this process is PID 1.
pub(crate) fn is_needed() -> bool {
    getpid().is_init()
}

/// Runs this program again with the same arguments. Returns its exit status, or 128 plus the signal that killed it.
pub(crate) fn run() -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
    runtime.and_then(|runtime| runtime.block_on(supervise())).map_err(|error| {
        Failure::io("cannot run the worker as a child of PID 1", &error)
            .hint("start the container with an init process, as `docker run --init` does")
    })
}

async fn supervise() -> io::Result<ExitCode> {
    let catch = |which: Signal| signal(SignalKind::from_raw(which.as_raw()));
    let mut caught = FORWARDED.into_iter().map(catch).collect::<io::Result<Vec<_>>>()?;
    let mut child_exits = catch(Signal::CHILD)?;
    let worker = start_worker()?;
    loop {
        let next_signal = select_all(caught.iter_mut().map(|stream| Box::pin(stream.recv())));
        tokio::select! {
            // The worker is reaped only below, so its id is still valid.
            (_, index, _) = next_signal => kill_process(worker, FORWARDED[index])?,
            _ = child_exits.recv() => {
                if let Some(code) = reap(worker)? {
                    return Ok(code);
                }
            }
        }
    }
}

fn start_worker() -> io::Result<Pid> {
    let mut args = env::args_os();
    let name = args.next().unwrap_or_default();
    // `current_exe` needs /proc.
    let mut command = Command::new(env::current_exe().unwrap_or_else(|_| name.clone().into()));
    // In this process's group the worker would receive Ctrl-C twice, and a second signal kills its commands.
    command.arg0(name).args(args).process_group(0);
    command.spawn().map(|child| Pid::from_child(&child))
}

/// Reaps every child that has exited. Returns the worker's exit status if it is one of them.
fn reap(worker: Pid) -> io::Result<Option<ExitCode>> {
    while let Some((child, status)) = wait(WaitOptions::NOHANG)? {
        if child == worker {
            let code = status.exit_status().or_else(|| status.terminating_signal().map(|signal| 128 + signal));
            return Ok(Some(code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from)));
        }
    }
    Ok(None)
}
