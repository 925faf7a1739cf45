//! The contenders with their settings and guarantees, and how to run one turn.

use std::ffi::OsString;
use std::process::{Command, Stdio};

use serde::Deserialize;

use super::job::Outcome;
use flota_benches::server::Server;

/// One client implementation with its settings.
#[derive(Debug)]
pub(crate) struct Contender {
    /// The name in the tables.
    pub(crate) name: &'static str,
    /// A description of the runtime, workers and tasks.
    pub(crate) setup: &'static str,
    /// A description of when messages are acknowledged, and of what a crash loses.
    pub(crate) promise: &'static str,
    /// The workloads that this contender supports.
    pub(crate) jobs: &'static [&'static str],
    /// The maximum number of messages per turn, for contenders that are slow or have a limit.
    pub(crate) most: u64,
    /// Whether the contender connects to the TLS listener of its single server.
    pub(crate) tls: bool,
    /// The program and its arguments. The job's arguments are appended.
    pub(crate) command: Vec<OsString>,
}

/// The name of the baseline, which runs first in each round.
pub(crate) const YARDSTICK: &str = "raw";

/// Lets tokio start one worker per available core. A pinned contender has one core.
pub(crate) const DEFAULT_RUNTIME: usize = 0;
const ALL_JOBS: &[&str] = &["send", "consume", "both", "latency", "loaded", "hold", "broadcast", "call"];
pub(crate) const ACK_EACH: &str = "acked after each handler; other consumers recover from a crash";

/// The contenders that are built into this program.
///
/// # Errors
///
/// The path of the current executable is unknown.
pub(crate) fn own() -> Outcome<Vec<Contender>> {
    Ok(vec![
        Contender {
            setup: "default runtime, 1 task, batches of 256",
            promise: "acked per batch when read; no crash recovery",
            ..Contender::own(YARDSTICK, "raw", DEFAULT_RUNTIME, 1)?
        },
        Contender {
            setup: "default runtime, separate round trips for request and reply",
            promise: "a crashed responder loses its request",
            jobs: &["call"],
            ..Contender::own("raw-usual", "raw-usual", DEFAULT_RUNTIME, 1)?
        },
        Contender {
            setup: "default runtime, 1 task, batches of 64",
            promise: "acked per batch when read; no crash recovery",
            jobs: &["send", "both"],
            ..Contender::own("raw-64", "raw-64", DEFAULT_RUNTIME, 64)?
        },
        Contender { setup: "default runtime, 256 tasks", ..Contender::own("flota", "flota", DEFAULT_RUNTIME, 256)? },
        Contender {
            setup: "default runtime, 64 tasks",
            jobs: &["send", "both"],
            ..Contender::own("flota-64", "flota", DEFAULT_RUNTIME, 64)?
        },
        Contender { setup: "current-thread, 256 tasks", ..Contender::own("flota-1", "flota", 1, 256)? },
        Contender {
            setup: "2 workers on 1 core, 256 tasks",
            jobs: &["send", "consume", "both"],
            ..Contender::own("flota-2", "flota", 2, 256)?
        },
    ])
}

/// The result of one turn.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Turn {
    /// The number of messages.
    pub(crate) count: u64,
    /// The elapsed time.
    pub(crate) seconds: f64,
    /// The contender's CPU seconds.
    pub(crate) cpu: f64,
    /// The server's CPU seconds.
    #[serde(skip)]
    pub(crate) server_cpu: f64,
    /// The p50, p99 and p99.9 latency in microseconds.
    pub(crate) latency: [f64; 3],
    /// The contender's memory use in bytes.
    pub(crate) bytes: u64,
}

impl Turn {
    /// Messages per second.
    pub(crate) fn rate(&self) -> f64 {
        self.count as f64 / self.seconds
    }
}

/// The work that every contender is given.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Task {
    /// The name of the workload.
    pub(crate) what: &'static str,
    /// The number of messages.
    pub(crate) count: u64,
    /// The body size in bytes.
    pub(crate) size: u64,
    /// The rate, or the number of callers; see `Job::load`.
    pub(crate) load: u64,
}

impl Contender {
    /// A contender that is built into this program, with `workers` tokio workers and `tasks` sending tasks.
    ///
    /// # Errors
    ///
    /// The path of the current executable is unknown.
    pub(crate) fn own(name: &'static str, player: &str, workers: usize, tasks: usize) -> Outcome<Self> {
        let program = std::env::current_exe()?.into_os_string();
        let args = ["contender", player, &workers.to_string(), &tasks.to_string()].map(OsString::from);
        let command = std::iter::once(program).chain(args).collect();
        Ok(Self { name, setup: "", promise: ACK_EACH, jobs: ALL_JOBS, most: u64::MAX, tls: false, command })
    }

    /// Runs one turn. The servers are flushed first, and then filled if the workload only consumes.
    ///
    /// # Errors
    ///
    /// The contender fails. Its own error is on standard error.
    pub(crate) fn turn(&self, servers: &mut [Server], core: u32, task: Task) -> Outcome<Turn> {
        let task = Task { count: task.count.min(self.most), ..task };
        servers.iter_mut().try_for_each(Server::flush)?;
        if matches!(task.what, "consume" | "hold") {
            self.play(servers, core, Task { what: "send", ..task })?;
        }
        let before = Server::total_cpu(servers)?;
        let turn = self.play(servers, core, task)?;
        let is_timed = matches!(task.what, "latency" | "loaded" | "call");
        let latency = if is_timed { turn.latency } else { [0.0; 3] };
        Ok(Turn { server_cpu: Server::total_cpu(servers)? - before, latency, ..turn })
    }

    fn play(&self, servers: &[Server], core: u32, task: Task) -> Outcome<Turn> {
        let ports = servers.iter().map(|server| server.port.to_string()).collect::<Vec<_>>().join(",");
        let tls = servers.first().filter(|_| self.tls).and_then(Server::tls);
        let ports = tls.as_ref().map_or(ports, |(port, _)| port.to_string());
        self.play_on(&ports, tls.as_ref().map_or(&[], |(_, variables)| variables), core, task)
    }

    /// Runs the contender's program once, with additional environment `variables`. Commas separate the `ports`.
    ///
    /// # Errors
    ///
    /// As for [`turn`](Self::turn).
    pub(crate) fn play_on(&self, ports: &str, variables: &[(&str, String)], core: u32, task: Task) -> Outcome<Turn> {
        let output = Command::new("taskset")
            .envs(variables.iter().cloned())
            .args(["-c", &core.to_string()])
            .args(&self.command)
            .args([ports, task.what, &task.count.to_string(), &task.size.to_string(), &task.load.to_string()])
            .stderr(Stdio::inherit())
            .output()?;
        let text = String::from_utf8(output.stdout)?;
        let said = text.lines().last().unwrap_or_default();
        serde_json::from_str(said)
            .map_err(|_| format!("{} printed no valid result for {task:?}; last line: {said:?}", self.name).into())
    }
}
