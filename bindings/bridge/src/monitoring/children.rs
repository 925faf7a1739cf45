//! The reports of a supervisor's children. Each child writes a line of JSON to its own pipe, once a second and at its exit.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, PipeReader, PipeWriter};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flota_core::driver::probes::{Probe, Report, SAMPLE_PERIOD};
use flota_tokio::HealthStatus;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

use super::process::not_ready;
use super::series::Series;
use super::{Background, Process};
use crate::{Failure, lock};

/// How long an exit waits for a supervisor that does not read.
const LAST_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default, Serialize, Deserialize)]
struct Line {
    status: ChildStatus,
    process_id: u32,
    is_ready: bool,
    reasons: Vec<String>,
    series: Series,
}

/// What a supervisor decides on.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct ChildStatus {
    /// The number of reports so far. The other fields are from the latest.
    pub reports: u64,
    /// Whether only a restart helps, as after `consumer_stuck`.
    pub is_stuck: bool,
    /// The calls of handlers that have ended.
    pub attempts: u64,
    /// The resident memory.
    pub memory_bytes: u64,
    /// The longest grace period of the runners.
    pub grace: Duration,
}

/// The child's side. Closing or dropping it sends the last report.
pub struct Reporter(Mutex<Option<Background>>);

impl Reporter {
    /// Reports to a pipe that this process has inherited. The caller still owns `descriptor`.
    pub fn start(descriptor: i32) -> Result<Self, Failure> {
        // Unlike adopting the descriptor, this needs no unsafe code.
        let file = OpenOptions::new().write(true).open(format!("/dev/fd/{descriptor}"));
        let file = file.map_err(|error| Failure::system(format!("cannot open the pipe to the supervisor: {error}")))?;
        let process = Process::current();
        let thread = Background::spawn("flota-reports", move |should_end| {
            let mut pipe = tokio::net::unix::pipe::Sender::from_file(file)?;
            Ok(async move {
                let periodic = async {
                    while report(&process, &mut pipe).await.is_ok() {
                        sleep(SAMPLE_PERIOD).await;
                    }
                };
                tokio::select! {
                    _ = should_end => drop(timeout(LAST_REPORT_TIMEOUT, report(&process, &mut pipe)).await),
                    () = periodic => {}
                }
            })
        })?;
        Ok(Self(Some(thread).into()))
    }

    /// Sends the last report.
    pub fn close(&self) {
        lock(&self.0).take();
    }
}

async fn report(process: &Process, pipe: &mut tokio::net::unix::pipe::Sender) -> std::io::Result<()> {
    let health = process.worker_health().await;
    let status = ChildStatus {
        reports: 0,
        is_stuck: !health.passes(Probe::Liveness),
        attempts: process.attempts(),
        memory_bytes: memory_stats::memory_stats().map_or(0, |stats| stats.physical_mem as u64),
        grace: process.longest_grace(),
    };
    let (is_ready, reasons) = (health.passes(Probe::Readiness), health.reasons().into());
    let line = Line { status, process_id: std::process::id(), is_ready, reasons, series: process.series() };
    // The first line break ends a report that the exit has cut short.
    pipe.write_all(format!("\n{}\n", serde_json::to_string(&line)?).as_bytes()).await
}

/// The supervisor's side.
#[derive(Clone, Default)]
pub struct Children(Arc<Mutex<Sums>>);

#[derive(Default)]
struct Sums {
    added: u64,
    children: BTreeMap<u64, Entry>,
    /// The counters and histograms of the children that have no entry any more.
    ended: Series,
}

/// It stays until its process has ended and its pipe is empty, in either order.
#[derive(Default)]
struct Entry {
    latest: Line,
    has_ended: bool,
    is_read: bool,
}

/// One process, which has ended when this is closed or dropped.
pub struct Child {
    all: Children,
    number: u64,
    writer: Mutex<Option<PipeWriter>>,
}

impl Children {
    /// Opens the pipe for a new process.
    pub fn add(&self) -> Result<Child, Failure> {
        let (reader, writer) = std::io::pipe().map_err(Failure::system)?;
        let mut sums = lock(&self.0);
        sums.added += 1;
        let (all, number) = (self.clone(), sums.added);
        let thread = std::thread::Builder::new().name("flota-reports".into());
        thread.spawn(move || all.read(number, reader)).map_err(Failure::system)?;
        sums.children.insert(number, Entry::default());
        Ok(Child { all: self.clone(), number, writer: Some(writer).into() })
    }

    pub(super) fn series(&self) -> Series {
        let sums = lock(&self.0);
        let mut series = sums.ended.clone();
        sums.children.values().for_each(|child| series.add_all(&child.latest.series, !child.has_ended));
        series
    }

    /// A supervisor is always live, because it replaces failed children itself.
    pub(super) fn health(&self) -> Report {
        let sums = lock(&self.0);
        let live = || sums.children.values().filter(|child| !child.has_ended).map(|child| &child.latest);
        let is_ready = live().any(|child| child.is_ready);
        // A child that starts or stops beside a ready one is no fault.
        let is_fault =
            |reason: &&String| !is_ready || !(reason.starts_with("starting:") || reason.starts_with("shutting_down:"));
        let mut reasons: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for child in live() {
            for reason in child.reasons.iter().filter(is_fault) {
                reasons.entry(reason).or_default().push(child.process_id.to_string());
            }
        }
        let mut report = Report::default();
        let status = if is_ready { HealthStatus::Degraded } else { HealthStatus::NotReady };
        for (reason, processes) in &reasons {
            report.add(status, [format!("{reason} (process {})", processes.join(", "))]);
        }
        if is_ready || !reasons.is_empty() { report } else { not_ready("starting: no worker process has started") }
    }

    fn read(&self, number: u64, reader: PipeReader) {
        for text in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
            if let Ok(mut line) = serde_json::from_slice::<Line>(&text) {
                self.update(number, |entry| {
                    line.status.reports = entry.latest.status.reports + 1;
                    entry.latest = line;
                });
            }
        }
        self.update(number, |entry| entry.is_read = true);
    }

    fn update(&self, number: u64, change: impl FnOnce(&mut Entry)) {
        let Sums { children, ended, .. } = &mut *lock(&self.0);
        let Some(entry) = children.get_mut(&number) else { return };
        change(entry);
        if entry.has_ended && entry.is_read {
            ended.add_all(&entry.latest.series, false);
            children.remove(&number);
        }
    }
}

impl Child {
    /// The end of the pipe that the process must inherit, or -1 once it has been [spawned](Self::spawned).
    pub fn descriptor(&self) -> i32 {
        lock(&self.writer).as_ref().map_or(-1, std::os::fd::AsRawFd::as_raw_fd)
    }

    /// Closes this process's copy of that end.
    pub fn spawned(&self) {
        lock(&self.writer).take();
    }

    /// The latest report.
    pub fn status(&self) -> ChildStatus {
        lock(&self.all.0).children.get(&self.number).map(|entry| entry.latest.status).unwrap_or_default()
    }

    /// Records that the process has ended. Its counters stay in the sums.
    pub fn close(&self) {
        self.spawned();
        self.all.update(self.number, |entry| entry.has_ended = true);
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.close();
    }
}
