//! Who takes part, with which settings and which promises, and one turn of one of them.

use std::ffi::OsString;
use std::process::{Command, Stdio};

use serde::Deserialize;

use super::job::Outcome;
use flota_benches::server::Server;

/// One way to do the work.
#[derive(Debug)]
pub(crate) struct Contender {
    /// Its name in tables.
    pub(crate) name: &'static str,
    /// Runtime, workers and tasks.
    pub(crate) setup: &'static str,
    /// Who acknowledges, and who loses what when a process dies.
    pub(crate) promise: &'static str,
    /// What it can do.
    pub(crate) jobs: &'static [&'static str],
    /// It gets no more messages than that, because it takes longer with them or cannot have more.
    pub(crate) most: u64,
    /// It connects to the TLS listener of its one server.
    pub(crate) tls: bool,
    /// Its program, with the arguments before the job's.
    pub(crate) command: Vec<OsString>,
}

/// What everybody is compared with. First in each round.
pub(crate) const YARDSTICK: &str = "raw";

/// Tokio decides how many workers there are: one for each core that it may use, and that is one here.
pub(crate) const DEFAULT_RUNTIME: usize = 0;
const ALL_JOBS: &[&str] = &["send", "consume", "both", "latency", "loaded", "hold", "broadcast", "call"];
pub(crate) const ACK_EACH: &str = "each acked when handled; others take over";

/// Those that this program plays itself.
///
/// # Errors
///
/// When it does not know where it is.
pub(crate) fn own() -> Outcome<Vec<Contender>> {
    Ok(vec![
        Contender {
            setup: "default runtime, 1 task, batches of 100",
            promise: "a batch acked when read; nobody takes over",
            ..Contender::own(YARDSTICK, "raw", DEFAULT_RUNTIME, 1)?
        },
        Contender {
            setup: "default runtime, a round trip for a request and one for its answer",
            promise: "a request dies with its server",
            jobs: &["call"],
            ..Contender::own("raw-usual", "raw-usual", DEFAULT_RUNTIME, 1)?
        },
        Contender { setup: "default runtime, 256 tasks", ..Contender::own("flota", "flota", DEFAULT_RUNTIME, 256)? },
        Contender {
            setup: "default runtime, 64 tasks",
            jobs: &["send", "both"],
            ..Contender::own("flota-64", "flota", DEFAULT_RUNTIME, 64)?
        },
        Contender { setup: "current-thread, 256 tasks", ..Contender::own("flota-1", "flota", 1, 256)? },
        Contender {
            setup: "2 workers although there is 1 core for them, 256 tasks",
            jobs: &["send", "consume", "both"],
            ..Contender::own("flota-2", "flota", 2, 256)?
        },
    ])
}

/// What a turn came to.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Turn {
    /// Messages.
    pub(crate) count: u64,
    /// How long they took.
    pub(crate) seconds: f64,
    /// Processor seconds of the contender.
    pub(crate) cpu: f64,
    /// Processor seconds of the server.
    #[serde(skip)]
    pub(crate) server_cpu: f64,
    /// Microseconds at the 50th, 99th and 99.9th percentile.
    pub(crate) latency: [f64; 3],
    /// Memory of the contender.
    pub(crate) bytes: u64,
}

/// What is asked of every contender alike.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Task {
    /// The job's name.
    pub(crate) what: &'static str,
    /// Messages.
    pub(crate) count: u64,
    /// Bytes of a body.
    pub(crate) size: u64,
    /// Messages per second, or callers.
    pub(crate) load: u64,
}

impl Contender {
    /// Played by this program, on so many workers and with so many tasks that send.
    ///
    /// # Errors
    ///
    /// When it does not know where it is.
    pub(crate) fn own(name: &'static str, player: &str, workers: usize, tasks: usize) -> Outcome<Self> {
        let program = std::env::current_exe()?.into_os_string();
        let args = ["contender", player, &workers.to_string(), &tasks.to_string()].map(OsString::from);
        let command = std::iter::once(program).chain(args).collect();
        Ok(Self { name, setup: "", promise: ACK_EACH, jobs: ALL_JOBS, most: u64::MAX, tls: false, command })
    }

    /// One turn with these servers, which are emptied and, where something is to be consumed, filled before.
    ///
    /// # Errors
    ///
    /// When the contender fails; what it said is on standard error.
    pub(crate) fn turn(&self, servers: &mut [Server], core: u32, task: Task) -> Outcome<Turn> {
        let task = Task { count: task.count.min(self.most), ..task };
        servers.iter_mut().try_for_each(Server::flush)?;
        if matches!(task.what, "consume" | "hold") {
            self.play(servers, core, Task { what: "send", ..task })?;
        }
        let before = cpu(servers)?;
        let turn = self.play(servers, core, task)?;
        let is_timed = matches!(task.what, "latency" | "loaded" | "call");
        let latency = if is_timed { turn.latency } else { [0.0; 3] };
        Ok(Turn { server_cpu: cpu(servers)? - before, latency, ..turn })
    }

    fn play(&self, servers: &[Server], core: u32, task: Task) -> Outcome<Turn> {
        let ports = servers.iter().map(|server| server.port.to_string()).collect::<Vec<_>>().join(",");
        let tls = servers.first().filter(|_| self.tls).and_then(Server::tls);
        let ports = tls.as_ref().map_or(ports, |(port, _)| port.to_string());
        let output = Command::new("taskset")
            .envs(tls.into_iter().flat_map(|(_, variables)| variables))
            .args(["-c", &core.to_string()])
            .args(&self.command)
            .args([&ports, task.what, &task.count.to_string(), &task.size.to_string(), &task.load.to_string()])
            .stderr(Stdio::inherit())
            .output()?;
        let text = String::from_utf8(output.stdout)?;
        let said = text.lines().last().unwrap_or_default();
        serde_json::from_str(said).map_err(|_| format!("{}: {task:?} came to {said:?}", self.name).into())
    }
}

fn cpu(servers: &mut [Server]) -> Outcome<f64> {
    servers.iter_mut().map(Server::cpu).sum()
}
