//! The demo's child processes, and the code of two of them: the guard that launches every child, and the worker.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flota_core::driver::Job;
use flota_tokio::config::{Config, Discovery};
use flota_tokio::connect;
use flota_tokio::op::Retention;
use rustix::process::{Pid, Signal, kill_process};

use super::{Failure, GROUP, TOPIC, fail};

/// A child process that does not outlive the demo. Dropping it kills and reaps the process. If the demo itself is
/// killed, Linux kills the process; see [`guard`].
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    what: String,
    ended: bool,
}

impl Process {
    /// Starts `program` through [`guard`] and appends its output to `log`.
    pub(crate) fn start(
        what: &str,
        program: &Path,
        args: &[String],
        set: &[(&str, &str)],
        log: &Path,
    ) -> Result<Self, Failure> {
        let failed = |why: io::Error| fail(format!("cannot start {what} ({}): {why}", program.display()));
        let output = File::options().create(true).append(true).open(log).map_err(failed)?;
        let errors = output.try_clone().map_err(failed)?;
        let mut command = Command::new(this_program()?);
        command.args(["demo-guard", &std::process::id().to_string(), "--"]).arg(program).args(args);
        // The user's Flota settings must not point the children at another fleet.
        for (name, _) in std::env::vars_os() {
            let name = name.to_string_lossy();
            if ["FLOTA_", "REDIS_", "IMQ_"].iter().any(|prefix| name.starts_with(prefix))
                || ["SELECTED_INTERFACES", "DISABLE_CLUSTER_MANAGER"].contains(&name.as_ref())
            {
                command.env_remove(name.as_ref());
            }
        }
        command.envs(set.iter().copied());
        // The demo never writes to this pipe. End of file tells a worker that the demo has exited or wants it to stop.
        command.stdin(Stdio::piped()).stdout(output).stderr(errors);
        // Only the demo should receive Ctrl-C from the terminal.
        command.process_group(0);
        let child = command.spawn().map_err(failed)?;
        Ok(Self { child, what: what.to_string(), ended: false })
    }

    /// The process id.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// The exit status, if the process has exited.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.child.try_wait().ok().flatten();
        self.ended |= status.is_some();
        status
    }

    /// Sends SIGKILL, without waiting for the process to exit.
    pub(crate) fn kill(&mut self) -> Result<(), Failure> {
        self.signal(Signal::KILL)
    }

    /// Suspends the process with SIGSTOP until `resume` or `kill`.
    pub(crate) fn freeze(&mut self) -> Result<(), Failure> {
        self.signal(Signal::STOP)
    }

    /// Sends SIGCONT.
    pub(crate) fn resume(&mut self) -> Result<(), Failure> {
        self.signal(Signal::CONT)
    }

    /// Sends SIGTERM.
    pub(crate) fn terminate(&mut self) -> Result<(), Failure> {
        self.signal(Signal::TERM)
    }

    /// Closes standard input, which tells a worker to stop.
    pub(crate) fn close_input(&mut self) {
        drop(self.child.stdin.take());
    }

    /// Waits for the process to exit, and kills it at `deadline`. Returns true if it exited by itself.
    pub(crate) async fn end_by(&mut self, deadline: Instant) -> bool {
        const POLL_INTERVAL: Duration = Duration::from_millis(10);
        while self.ended().is_none() {
            if Instant::now() >= deadline {
                self.end();
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        true
    }

    fn signal(&mut self, signal: Signal) -> Result<(), Failure> {
        // Once the child is reaped, its id may belong to another process.
        if self.ended().is_some() {
            return Err(fail(format!("{} exited unexpectedly; see its log", self.what)));
        }
        let id = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        let id = id.ok_or_else(|| fail(format!("{} has no process id", self.what)))?;
        kill_process(id, signal).map_err(|why| fail(format!("cannot signal {} (process {id:?}): {why}", self.what)))
    }

    fn end(&mut self) {
        if !self.ended {
            let _ = self.child.kill();
            let _ = self.child.wait();
            self.ended = true;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.end();
    }
}

/// The path of the running executable.
pub(crate) fn this_program() -> Result<PathBuf, Failure> {
    std::env::current_exe().map_err(|why| fail(format!("cannot find the path of the flota executable: {why}")))
}

/// Asks Linux to kill this process when `parent` dies, then executes the program in `words`.
///
/// This needs no unsafe code between fork and exec, and it also works for programs other than `flota`.
pub(crate) fn guard(parent: u32, words: &[String]) -> Result<Infallible, Failure> {
    let (program, args) = words.split_first().ok_or_else(|| fail("demo-guard: no program given"))?;
    #[cfg(target_os = "linux")]
    {
        use rustix::process::{getppid, set_parent_process_death_signal};

        set_parent_process_death_signal(Some(Signal::KILL))
            .map_err(|why| fail(format!("cannot set the parent-death signal for {program}: {why}")))?;
        let now = getppid().map_or(0, |pid| pid.as_raw_nonzero().get());
        if i32::try_from(parent) != Ok(now) {
            return Err(fail(format!("the demo (process {parent}) exited before {program} was started")));
        }
    }
    #[cfg(not(target_os = "linux"))]
    let _ = parent;
    Err(fail(format!("cannot start {program}: {}", Command::new(program).args(args).exec())))
}

/// The settings of a worker.
#[derive(Clone, Debug)]
pub(crate) struct Work {
    /// The service name, which prefixes the worker's consumer names.
    pub(crate) name: String,
    /// The address to listen on for announcements.
    pub(crate) listen: SocketAddr,
    /// The fleet name.
    pub(crate) fleet: String,
    /// The file to which the worker appends the id of each handled message.
    pub(crate) log: PathBuf,
    /// The maximum number of messages in flight.
    pub(crate) in_flight: u32,
    /// The number of messages handled at once.
    pub(crate) concurrency: u32,
    /// The processing time of one message.
    pub(crate) work: Duration,
    /// How long a consumer may be unresponsive before its messages are claimed.
    pub(crate) claim_after: Duration,
}

/// How often a worker scans for messages to claim.
const CLAIM_PERIOD: Duration = Duration::from_millis(500);

/// Runs a worker until its standard input is closed.
///
/// The worker logs each id before it acknowledges the message. If it dies in between, another worker handles the
/// message again, so the logs can hold duplicates but never miss a message.
pub(crate) async fn work(work: Work) -> Result<(), Failure> {
    let log = File::options().create(true).append(true).open(&work.log);
    let log = Arc::new(log.map_err(|why| fail(format!("cannot write {}: {why}", work.log.display())))?);
    let client = connect(config(work.listen, &work.fleet, &work.name)).await?;
    let group = client
        .topic(TOPIC)
        // Keep all messages, so that the streams can be verified independently after the demo.
        .retention(Retention::forever())
        .group(GROUP)
        .in_flight(work.in_flight)
        .concurrency(work.concurrency)
        .claim_after(work.claim_after)
        .claim_period(CLAIM_PERIOD);
    let cost = work.work;
    let run = group.run(move |job: Job| {
        let log = Arc::clone(&log);
        async move {
            tokio::time::sleep(cost).await;
            // One write per line, so that a kill cannot leave half a line.
            (&*log).write_all(format!("{}\n", job.id()).as_bytes())
        }
    });
    let stopper = run.stopper();
    std::thread::spawn(move || {
        let mut end = [0; 64];
        while io::stdin().read(&mut end).is_ok_and(|n| n > 0) {}
        stopper.stop();
    });
    run.await.map_err(|why| fail(format!("the worker stopped: {why}")))?;
    // No message is in flight, so this only closes connections.
    let _ = client.close(Duration::from_secs(1)).await;
    Ok(())
}

/// The configuration of a demo client: discovery only, and only loopback addresses.
pub(crate) fn config(listen: SocketAddr, fleet: &str, service: &str) -> Config {
    let discovery = Discovery {
        listen,
        name: Some(fleet.to_string()),
        allow: "127.0.0.0/8".parse().into_iter().collect(),
        ..Discovery::default()
    };
    Config { discovery: Some(discovery), service: Some(service.to_string()), ..Config::default() }
}
