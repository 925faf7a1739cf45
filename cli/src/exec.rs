//! Runs the `--exec` command for one message or request.
//!
//! When a command exits, the rest of its process group is killed; background processes that hold its output open get
//! 0.5 s to finish first. When a command is killed, so are its descendants in other groups. A daemon that has left both
//! the group and the process tree survives, for example one started by `setsid -w sh -c 'daemon >/dev/null 2>&1 &'`.
//!
//! A stop signal may reach the commands as well as the worker. A command that then fails has its message released
//! without using a delivery, unless its status snoozes or rejects. One that handles the signal may finish.

mod blame;
mod exit;
mod guard;
mod history;
pub(crate) mod init;
mod relay;
mod timeouts;

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::future::pending;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Buf;
use flota_core::driver::{Job, Request};
use flota_tokio::Payload;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::AsyncWriteExt;
use tokio::process::{ChildStdin, Command};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use self::blame::Run;
use self::exit::is_from_stop_signal;
pub(crate) use self::exit::{Ending, Exit};
use self::guard::Guard;
use self::history::History;
use self::relay::{OnStall, Relay};
#[cfg(feature = "http")]
pub(crate) use self::timeouts::Timeouts;
use crate::error::Failure;
use crate::input::body_limit;
use crate::output::one_line;
use crate::secrets;
use crate::signal::StopRequest;
use crate::sink::STDOUT;

/// Variables that are set only if the message has a value for them. A command must not inherit them from this process.
const OPTIONAL: [&str; 3] = ["FLOTA_KEY", "FLOTA_FENCE", "FLOTA_CONTENT_TYPE"];
const HEADER: &str = "FLOTA_HEADER_";
/// After a command exits, background processes that hold its output open, such as `tee`, have this long to finish.
const LINGER: Duration = Duration::from_millis(500);
/// Makes the shell wait for a first line of input, which is sent once the watchdog knows of the command.
const GATE: &str = "read -r _ || exit; ";
/// Makes the shell outlive a signal to all processes for as long as its foreground command does. If that command fails, the
/// rest of the script must not run, because it could exit with 0.
const SHIELD: &str = "trap '[ $? = 0 ] || exit 143' TERM; trap '[ $? = 0 ] || exit 130' INT; ";
/// How long after a command's signal the worker may get its own.
const SIGNAL_SPREAD: Duration = Duration::from_secs(1);
/// The most bytes of a job's result.
pub(crate) const RESULT_BYTES: usize = 64 << 10;
/// The time between the tries of an [`Exit::Suspect`].
const SUSPECT_PAUSE: Duration = Duration::from_millis(250);

/// A shell command with its timeout and environment.
#[derive(Debug)]
pub(crate) struct Exec {
    command: OsString,
    timeout: Duration,
    output: Output,
    /// Whether standard output is also a job's result.
    has_results: bool,
    guard: Guard,
    history: Mutex<History>,
    stop: StopRequest,
    /// Variables that are removed from each command's environment.
    unset: Vec<OsString>,
    set: Vec<(&'static str, String)>,
}

/// Where a command's standard output goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    Stdout,
    Stderr,
    /// Captured as the reply to a request.
    Answer,
}

impl Exec {
    /// Prepares to run up to `concurrency` commands at once.
    pub(crate) fn new(script: &OsStr, timeout: Duration, concurrency: u32, output: Output) -> Result<Self, Failure> {
        raise_file_limit(concurrency);
        let guard = Guard::start().map_err(|error| start_failure(&error))?;
        let mut command = OsString::from(GATE);
        let text = script.to_string_lossy().into_owned();
        // A script that ends itself with `kill $$` must still end.
        if !(text.contains("kill") && text.contains("$$")) {
            command.push(SHIELD);
        }
        command.push(script);
        let (history, stop) = (Mutex::new(History::new(text)), StopRequest::watch()?);
        let inherited = std::env::vars_os().map(|(name, _)| name);
        let headers = inherited.filter(|name| name.as_bytes().starts_with(HEADER.as_bytes()));
        let unset = secrets::REMOVED.iter().chain(&OPTIONAL).map(Into::into).chain(headers).collect();
        Ok(Self {
            command,
            timeout,
            output,
            has_results: false,
            guard,
            history,
            stop,
            unset,
            set: secrets::broker_lists(),
        })
    }

    /// Passes `--namespace` on, so that a command that runs `flota` does not write outside the namespace.
    pub(crate) fn in_namespace(mut self, namespace: Option<&str>) -> Self {
        self.set.extend(namespace.map(|name| ("FLOTA_NAMESPACE", name.to_string())));
        self
    }

    /// Passes `--announce-key-file` on, so that a command that runs `flota` does not accept forged announcements.
    pub(crate) fn with_key_file(mut self, file: Option<&Path>) -> Self {
        // The command may change its directory.
        let file = file.map(|file| std::path::absolute(file).unwrap_or_else(|_| file.into()));
        self.set.extend(file.map(|file| ("FLOTA_ANNOUNCE_KEY_FILE", file.display().to_string())));
        self
    }

    /// Makes the standard output of each command the result of its job.
    pub(crate) fn with_results(self) -> Self {
        Self { has_results: true, ..self }
    }

    /// Fails if no command could start for `patience`.
    pub(crate) fn check_able(&self, patience: Duration) -> Result<(), Failure> {
        self.history().check_able(patience)
    }

    /// Runs the command for one message. Cancelling kills the command and its descendants.
    ///
    /// # Errors
    ///
    /// The worker cannot write the command's output. The message is not at fault.
    pub(crate) async fn run(&self, job: &Job, broker: &str) -> Result<Exit, Failure> {
        let run =
            Run { message: hash((job.id(), job.body())), body: job.body(), is_request: false, began: Instant::now() };
        let mut printed = Vec::new();
        let exit = self.supervise(self.command(job, broker), run, &mut printed).await?;
        if self.has_results && matches!(exit, Exit::Done) {
            printed.pop_if(|last| *last == b'\n');
            // The result fits.
            let _ = job.set_result(result_of(printed, job.id()));
        }
        Ok(exit)
    }

    /// Runs the command for one request and returns its output. Cancelling kills the command and its descendants.
    pub(crate) async fn answer(&self, request: &Request) -> Result<Payload, Exit> {
        let mut command = self.shell();
        command.env("FLOTA_SERVICE", request.service());
        if let Some(content_type) = request.content_type() {
            set(&mut command, "FLOTA_CONTENT_TYPE", content_type.as_bytes());
        }
        for (name, value) in request.headers() {
            set(&mut command, &variable_of(name), value.as_bytes());
        }
        let body = request.bytes();
        let run = Run { message: hash((request.sent_at(), body)), body, is_request: true, began: Instant::now() };
        let mut printed = Vec::new();
        match self.supervise(command, run, &mut printed).await {
            _ if printed.len() > answer_limit() => {
                Err(failed(format!("the reply is larger than {} bytes", body_limit())))
            }
            Ok(Exit::Done) => {
                // The last byte of binary data is not a line end.
                if std::str::from_utf8(&printed).is_ok() {
                    printed.pop_if(|last| *last == b'\n');
                }
                Ok(printed.into())
            }
            Ok(exit) => Err(exit),
            Err(failure) => Err(failed(failure.in_one_line())),
        }
    }

    async fn supervise(&self, mut command: Command, run: Run<'_>, answer: &mut Vec<u8>) -> Result<Exit, Failure> {
        let (mut group, mut child) = match command.spawn().and_then(|child| Ok((self.guard.watch(&child)?, child))) {
            Ok(started) => started,
            // The message's id, key or headers do not fit into an environment.
            Err(error) if matches!(error.kind(), io::ErrorKind::ArgumentListTooLong | io::ErrorKind::InvalidInput) => {
                return Ok(failed(format!("cannot start sh: {error}")));
            }
            Err(error) => {
                return Ok(self.history().on_unable(Ending::because(start_failure(&error).in_one_line()), false));
            }
        };
        let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let inherits_stdout = stdout.is_none();
        // A message can wait for the log reader, but a caller would time out.
        let relay = Relay::new(if self.output == Output::Answer { OnStall::Drop } else { OnStall::Wait });
        let (copied, oversized) = (Notify::new(), Notify::new());
        let copy_stdout = async {
            let Some(pipe) = stdout else { return Ok(()) };
            // A final newline, and one byte that shows that there is more.
            let copy = (&mut *answer, if self.has_results { RESULT_BYTES + 2 } else { 0 });
            match self.output {
                Output::Stdout => relay.print(pipe, copy).await?,
                Output::Stderr => drop(relay.log(pipe, copy).await),
                Output::Answer => {
                    *answer = relay.collect(pipe, answer_limit()).await;
                    if answer.len() > answer_limit() {
                        oversized.notify_one();
                    }
                }
            }
            Ok(())
        };
        let copy = async {
            let results = tokio::join!(copy_stdout, async { Some(relay.log(stderr?, (&mut Vec::new(), 0)).await) });
            copied.notify_one();
            results
        };
        let wait = async {
            let feed = feed(stdin, run.body);
            // Standard input stays open until the kill, so that the command never takes a partial body for a whole one.
            tokio::pin!(feed);
            let status = tokio::select! {
                biased;
                status = child.wait() => Some(status),
                never = &mut feed => match never {},
                () = relay.timeout(self.timeout) => None,
                () = oversized.notified() => None,
            };
            if let Some(status) = &status {
                group.leader_exited();
                let linger = self.linger(status, run.began).await;
                tokio::select! {
                    () = copied.notified() => {}
                    () = relay.timeout(linger) => {}
                }
            }
            drop(group);
            let _ = timeout(LINGER, child.wait()).await;
            relay.finish();
            status
        };
        let (status, (printed, last_line)) = tokio::join!(wait, copy);
        let timed_out = status.is_none() && answer.len() <= answer_limit();
        crate::monitoring::on_handler_ended(timed_out, self.timeout);
        printed.map_err(|error| output_failure(&error))?;
        if matches!(status, Some(Ok(status)) if !status.success()) && inherits_stdout && STDOUT.is_closed() {
            return Err(output_failure(&io::ErrorKind::BrokenPipe.into()));
        }
        let exit = self.judge(run, status, &last_line.unwrap_or_default(), timed_out);
        if matches!(exit, Exit::Suspect(_)) {
            sleep(SUSPECT_PAUSE).await;
        }
        Ok(exit)
    }

    /// `status` is `None` if the command was killed.
    fn judge(&self, run: Run<'_>, status: Option<io::Result<ExitStatus>>, last_line: &[u8], timed_out: bool) -> Exit {
        let mut history = self.history();
        let exit = match status {
            Some(Ok(status)) if status.success() => Exit::Done,
            Some(Ok(status)) if self.stop.is_requested() => return Exit::Interrupted(Ending::new(status, last_line)),
            Some(Ok(status)) => return history.on_failed(run, Ending::new(status, last_line)),
            Some(Err(error)) => failed(format!("cannot wait for sh: {error}")),
            None => failed(format!("killed after {} s", self.timeout.as_secs_f64())),
        };
        history.on_started(run);
        if timed_out {
            history.on_timeout(self.timeout);
        }
        exit
    }

    /// How long the processes that a command has left behind may run. If a stop has ended the command, they may be the job.
    async fn linger(&self, status: &io::Result<ExitStatus>, began: Instant) -> Duration {
        let is_signalled = status.as_ref().is_ok_and(|status| is_from_stop_signal(*status));
        if is_signalled && self.stop.is_requested_within(SIGNAL_SPREAD).await {
            return self.timeout.saturating_sub(began.elapsed()).max(LINGER);
        }
        LINGER
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn shell(&self) -> Command {
        let mut command = Command::new("sh");
        command.arg("-c").arg(&self.command);
        for name in &self.unset {
            command.env_remove(name);
        }
        command.envs(self.set.iter().cloned());
        command.stdin(Stdio::piped()).stderr(Stdio::piped());
        // Commands keep a terminal, since it decides their colours and buffering.
        let inherit = self.output == Output::Stdout && !self.has_results && io::stdout().is_terminal();
        command.stdout(if inherit { Stdio::inherit() } else { Stdio::piped() });
        // In its own process group, the command does not receive Ctrl-C and can be killed with its children.
        command.process_group(0);
        command
    }

    fn command(&self, job: &Job, broker: &str) -> Command {
        let mut command = self.shell();
        let numbers = [
            ("FLOTA_ENTRY", job.entry().to_string()),
            ("FLOTA_PARTITION", job.partition().to_string()),
            ("FLOTA_ATTEMPT", job.attempt().to_string()),
            ("FLOTA_DELIVERIES", job.deliveries().to_string()),
        ];
        command.envs(numbers);
        for (name, value) in [("FLOTA_ID", job.id()), ("FLOTA_TOPIC", job.topic()), ("FLOTA_GROUP", job.group())] {
            set(&mut command, name, value.as_bytes());
        }
        command.env("FLOTA_BROKER", broker);
        if let Some(key) = job.key() {
            set(&mut command, "FLOTA_KEY", key);
        }
        if let Some(fence) = job.fence() {
            command.env("FLOTA_FENCE", fence.token.to_string());
        }
        for (name, value) in job.headers() {
            set(&mut command, &variable_of(name), value);
        }
        command
    }
}

/// The error that stops a worker whose standard output is closed or cannot be written.
pub(crate) fn output_failure(error: &io::Error) -> Failure {
    Failure::new("output", format!("cannot write to standard output: {error}")).hint(
        "check the program or file that receives the output, then restart the worker; unfinished messages stay queued",
    )
}

/// A handler's output, cut to the size of a result.
pub(crate) fn result_of(mut printed: Vec<u8>, id: &str) -> Vec<u8> {
    if printed.len() > RESULT_BYTES {
        tracing::warn!(code = "result_truncated", "the result of {} is the first 64 KiB of its output", one_line(id));
        printed.truncate(RESULT_BYTES);
        // Text stays text, even if the cut is inside a character.
        let cut = std::str::from_utf8(&printed).err().filter(|error| error.error_len().is_none());
        printed.truncate(cut.map_or(RESULT_BYTES, |error| error.valid_up_to()));
    }
    printed
}

/// The most bytes that a command may print as its reply: a body and a final newline.
fn answer_limit() -> usize {
    body_limit() as usize + 1
}

fn start_failure(error: &io::Error) -> Failure {
    Failure::of_system("exec", "cannot start sh", error, None)
        .hint("check that sh is in PATH; lower --concurrency, or raise the limits on processes and open files")
}

/// Raises the soft limit on open files as far as the commands need and the hard limit allows.
pub(crate) fn raise_file_limit(concurrency: u32) {
    // Three pipes and a process descriptor per command, and a reserve for broker connections.
    let needed = 4 * u64::from(concurrency) + 256;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_some_and(|current| current < needed) {
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(needed.min(maximum.unwrap_or(needed))), maximum });
    }
}

/// Sets a variable, unless the value contains a zero byte, which an environment cannot hold.
fn set(command: &mut Command, name: &str, value: &[u8]) {
    if !value.contains(&0) {
        command.env(name, OsStr::from_bytes(value));
    }
}

/// Converts a header name to a variable name: `content-type` becomes `FLOTA_HEADER_CONTENT_TYPE`.
fn variable_of(header: &str) -> String {
    let upper = header.chars().map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' });
    HEADER.chars().chain(upper).collect()
}

/// Opens the [`GATE`], writes the body and closes the pipe. The command need not read the body.
async fn feed(stdin: Option<ChildStdin>, body: &[u8]) -> Infallible {
    if let Some(mut stdin) = stdin {
        let _ = stdin.write_all_buf(&mut Buf::chain(&b"\n"[..], body)).await;
    }
    pending().await
}

fn failed(reason: String) -> Exit {
    Exit::Failed(Ending::because(reason))
}

pub(crate) fn hash(message: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    message.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_names_become_variables() {
        assert_eq!(variable_of("content-type"), "FLOTA_HEADER_CONTENT_TYPE");
        assert_eq!(variable_of("größe.2"), "FLOTA_HEADER_GR__E_2");
    }
}
