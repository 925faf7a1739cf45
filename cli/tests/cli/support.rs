//! The shared fixtures, and helpers that run `flota` and wait for its output.

use std::fmt;
use std::io::{BufRead, BufReader, PipeWriter, Read, Write};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Duration;

pub(crate) use flota_test_support::wait::Deadline;
pub(crate) use flota_test_support::wait::blocking::eventually;
pub(crate) use flota_test_support::*;
use serde_json::Value;

/// The key of the stream of a topic's first partition.
pub(crate) fn stream_of(topic: &str) -> String {
    stream(topic, 0)
}

/// Sends one datagram to every listener on this port of the loopback network.
pub(crate) fn broadcast(port: u16, datagram: &str) {
    Broadcaster::to(port).send(datagram);
}

/// Runs `body` while another thread repeats `action`, for a listener whose start the test cannot observe.
pub(crate) fn repeating<T>(action: impl Fn() + Send, body: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let (_running, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(Duration::from_millis(50)) == Err(RecvTimeoutError::Timeout) {
                action();
            }
        });
        body()
    })
}

/// The datagram that [`Running::watching`] sends.
pub(crate) const PROBE: &str = "probe";

/// Starts an announcer for a test in which a command must discover the whole fleet, and waits for its first datagram.
pub(crate) fn announce_for_discovery(server: &Redis, to: &str) -> Running {
    // Discovery ends 1.2 s after the last new broker, and a busy machine can delay an announcement by the difference.
    let (address, interval) = (server.address(), if checks_timing() { "1" } else { "0.2" });
    let announcer =
        Running::start(&["announce", "--redis", &address, "--advertise", &address, "--to", to, "--interval", interval]);
    announcer.until_said(&format!("announcing {address} "));
    announcer
}

/// Creates a group on each server, with a consumer that then stops. The topic must have no messages.
pub(crate) fn create_group(servers: &[&Redis], topic: &str, group: &str) {
    let brokers: Vec<String> = servers.iter().map(|server| server.address()).collect();
    let consumer = Running::start(&["consume", topic, "-g", group, "--broker", &brokers.join(",")]);
    for server in servers {
        eventually(|| server.ask(&["XINFO", "GROUPS", &stream_of(topic)]), |info| info.iter().any(|it| it == group));
        eventually(|| server.count(&["HEXISTS", &format!("streaming:mq:topic:{topic}:groups"), group]), |n| *n == 1);
    }
    consumer.signal("TERM");
    consumer.ended().succeeded();
}

/// Waits until a pipe has no reader. Processes that other tests are starting hold a copy of it until they exec.
pub(crate) fn wait_until_broken(mut pipe: &PipeWriter) {
    let mut deadline = Deadline::new();
    while pipe.write(b"\n").is_ok() {
        deadline.observe("the pipe has a reader");
        thread::sleep(Duration::from_millis(10));
    }
}

/// Sends a signal with the shell's built-in command, because minimal systems have no `kill` program.
pub(crate) fn send_signal(name: &str, pid: u32) {
    assert!(Command::new("sh").args(["-c", &format!("kill -{name} {pid}")]).status().unwrap().success());
}

/// A `flota` command without the environment variables that configure it.
pub(crate) fn flota(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_flota"));
    for (name, _) in std::env::vars() {
        if ["FLOTA_", "REDIS_", "IMQ_", "SELECTED_", "DISABLE_"].iter().any(|ours| name.starts_with(ours)) {
            command.env_remove(name);
        }
    }
    command.env_remove("RUST_LOG").args(args);
    command
}

/// The output and exit status of a command.
pub(crate) struct Said {
    pub(crate) status: ExitStatus,
    pub(crate) out: Vec<u8>,
    pub(crate) err: String,
}

impl Said {
    pub(crate) fn code(&self) -> i32 {
        self.status.code().unwrap_or(-1)
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8(self.out.clone()).unwrap()
    }

    pub(crate) fn json(&self) -> Vec<Value> {
        self.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// The standard error without `risky_setting`, which any command logs if a busy machine makes it take 3 s.
    pub(crate) fn log(&self) -> String {
        self.err.split_inclusive('\n').filter(|line| !line.contains("risky_setting")).collect()
    }

    pub(crate) fn succeeded(self) -> Self {
        assert_eq!(self.code(), 0, "{self:?}");
        self
    }
}

impl fmt::Debug for Said {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let out = String::from_utf8_lossy(&self.out);
        write!(f, "{}\n--- out\n{}\n--- err\n{}", self.status, &out[..out.len().min(4_000)], self.err)
    }
}

/// Runs a command to its end.
pub(crate) fn run(args: &[&str], input: &[u8]) -> Said {
    let mut child = flota(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_vec();
    let writer = thread::spawn(move || {
        // The command may exit without reading its input.
        let _ = stdin.write_all(&input);
    });
    let output = child.wait_with_output().unwrap();
    writer.join().unwrap();
    Said { status: output.status, out: output.stdout, err: String::from_utf8_lossy(&output.stderr).into_owned() }
}

/// A running command. Dropping it kills the process.
pub(crate) struct Running {
    child: Child,
    out: Lines,
    err: Lines,
}

impl Running {
    pub(crate) fn start(args: &[&str]) -> Self {
        Self::of(flota(args))
    }

    pub(crate) fn of(command: Command) -> Self {
        Self::reading(command, Stdio::null())
    }

    /// Starts a `flota watch --json` that listens on `port`, and waits until it has refused a [`PROBE`]. It then reports
    /// every event of a new broker, whereas a broker that joins during its start gets one line with its state.
    pub(crate) fn watching(command: Command, port: u16) -> Self {
        let watch = Self::of(command);
        repeating(|| broadcast(port, PROBE), || watch.until(|line| line["event"] == "refused"));
        watch
    }

    pub(crate) fn reading(mut command: Command, input: impl Into<Stdio>) -> Self {
        let mut child = command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (out, err) = (Lines::of(child.stdout.take().unwrap()), Lines::of(child.stderr.take().unwrap()));
        Self { child, out, err }
    }

    /// Waits for the first JSON object on standard output that `wanted` accepts.
    pub(crate) fn until(&self, wanted: impl Fn(&Value) -> bool) -> Value {
        let object = |line: &str| serde_json::from_str(line).ok().filter(|value| wanted(value));
        self.out.until(&self.err, object)
    }

    /// Waits for the first line on standard error that contains `text`.
    pub(crate) fn until_said(&self, text: &str) -> String {
        self.err.until(&self.out, |line| line.contains(text).then(|| line.to_string()))
    }

    /// The lines on standard output so far.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.out.shared.0.lock().unwrap().lines.clone()
    }

    #[cfg(all(target_os = "linux", feature = "monitoring"))]
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn signal(&self, name: &str) {
        send_signal(name, self.child.id());
    }

    /// Waits for the process to exit, for as long as it keeps writing, and returns its output.
    pub(crate) fn ended(self) -> Said {
        self.ended_after(Duration::ZERO)
    }

    /// Like [`ended`](Self::ended), for a command that is designed to wait for `silence` without output.
    pub(crate) fn ended_after(mut self, silence: Duration) -> Said {
        let mut deadline = Deadline::after(silence + PATIENCE);
        let mut written = 0;
        let status = loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                break status;
            }
            let count = self.out.count() + self.err.count();
            if std::mem::replace(&mut written, count) < count {
                deadline.postpone();
            }
            assert!(!deadline.remaining().is_zero(), "the command does not exit: {:?} {:?}", self.out, self.err);
            thread::sleep(Duration::from_millis(5));
        };
        let (out, err) = (self.out.all(), self.err.all());
        Said { status, out: out.into_bytes(), err }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Collects the lines of one output stream of a process.
struct Lines {
    shared: Arc<(Mutex<Collected>, Condvar)>,
}

#[derive(Default)]
struct Collected {
    lines: Vec<String>,
    ended: bool,
}

impl Lines {
    fn of(stream: impl Read + Send + 'static) -> Self {
        let shared = Arc::new((Mutex::new(Collected::default()), Condvar::new()));
        let writer = Arc::clone(&shared);
        thread::spawn(move || {
            for line in BufReader::new(stream).split(b'\n').map_while(Result::ok) {
                writer.0.lock().unwrap().lines.push(String::from_utf8_lossy(&line).into_owned());
                writer.1.notify_all();
            }
            writer.0.lock().unwrap().ended = true;
            writer.1.notify_all();
        });
        Self { shared }
    }

    fn count(&self) -> usize {
        self.shared.0.lock().unwrap().lines.len()
    }

    /// Waits for a line that `wanted` accepts. Each new line, here or on the `other` stream, is progress.
    fn until<T>(&self, other: &Self, wanted: impl Fn(&str) -> Option<T>) -> T {
        let mut deadline = Deadline::new();
        let (mut seen, mut written) = (0, 0);
        loop {
            let elsewhere = other.count();
            let read = self.shared.0.lock().unwrap();
            if let Some(found) = read.lines[seen..].iter().find_map(|line| wanted(line)) {
                return found;
            }
            seen = read.lines.len();
            if std::mem::replace(&mut written, seen + elsewhere) < seen + elsewhere {
                deadline.postpone();
            }
            let left = deadline.remaining();
            if left.is_zero() || read.ended {
                drop(read);
                panic!("the expected line is not in {self:?}; other stream: {other:?}");
            }
            drop(self.shared.1.wait_timeout(read, left.min(Duration::from_secs(1))));
        }
    }

    /// Waits until the process and its children have closed the stream.
    fn all(&self) -> String {
        let ended = self.shared.1.wait_timeout_while(self.shared.0.lock().unwrap(), PATIENCE, |read| !read.ended);
        let (read, late) = ended.unwrap();
        assert!(!late.timed_out(), "a child process holds the stream open: {:?}", read.lines);
        read.lines.iter().fold(String::new(), |all, line| all + line + "\n")
    }
}

impl fmt::Debug for Lines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.shared.0.lock().unwrap().lines).finish()
    }
}
