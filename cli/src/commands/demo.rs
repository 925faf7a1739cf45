//! `flota demo`: runs brokers, announcers and workers as processes, injects faults while messages flow, and verifies
//! that every message was handled.

mod board;
mod faults;
mod ledger;
mod page;
mod processes;
mod queries;
mod sender;
mod servers;
mod table;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flota_model::embedded::{Fsync, Options};
use flota_tokio::connect_with;
use serde::Serialize;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use self::board::Board;
use self::faults::{Facts, Stage};
use self::ledger::{Account, Ledger};
use self::page::Page;
use self::sender::Pace;
pub(crate) use self::servers::Ports;
use self::servers::{Segment, Server};
use self::table::Screen;
use crate::args::demo::{BrokerArgs, DemoArgs, GuardArgs, WorkerArgs};
use crate::error::{End, Failure, Outcome};
use crate::loopback;
use crate::output;
use crate::signal::Signals;

/// The topic that the demo uses.
const TOPIC: &str = "demo";
/// The consumer group of the workers.
const GROUP: &str = "demo";

/// The shortest sending time that covers all faults. Claiming a killed worker's messages takes a few seconds, and a
/// killed broker expires after 6 s.
const FLOW_WITH_FAULTS: Duration = Duration::from_secs(18);
/// With fewer messages, bursts are so rare that a fault may happen while nothing is in flight.
const FEWEST_WITH_FAULTS: usize = 1_000;
/// The timeout for one step, such as the start of a server. It allows for a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);
/// After the last send, the demo fails if no message is handled for this long.
const DRAIN: Duration = Duration::from_secs(20);
/// How long child processes may take to exit before they are killed.
const STOP: Duration = Duration::from_secs(10);

/// The final report, as `--json` writes it.
#[derive(Debug, Serialize)]
struct Report {
    sent: usize,
    handled: usize,
    lost: usize,
    redelivered: usize,
    brokers: BrokerCounts,
    workers: WorkerCounts,
    joined_ms: Option<u64>,
    evicted_ms: Option<u64>,
    recovered_ms: Option<u64>,
    seconds: f64,
    messages_per_second: f64,
    /// The server program's name, or `embedded`.
    server: String,
    /// The number of unhandled messages that the killed worker had in flight.
    held: usize,
    /// The time from starting the restarted broker's announcer to the next message stored on it.
    returned_ms: Option<u64>,
}

#[derive(Debug, Serialize)]
struct BrokerCounts {
    started: usize,
    killed: usize,
    restarted: usize,
    added: usize,
}

#[derive(Debug, Serialize)]
struct WorkerCounts {
    started: usize,
    killed: usize,
}

/// Runs the demo.
pub(crate) async fn run(args: &DemoArgs) -> Outcome {
    let mut signals = Signals::new()?;
    if !args.calm && (args.messages as usize) < FEWEST_WITH_FAULTS {
        let few =
            format!("--messages {} is too few: injecting faults needs at least {FEWEST_WITH_FAULTS}", args.messages);
        return Err(Failure::usage(few).hint("add --calm for a small demo without faults"));
    }
    // Dropped last, after every child process has exited.
    let folder = Folder::make(args.keep.as_deref())?;
    let shown = tokio::select! {
        result = show(args, &folder.path) => result?,
        _ = signals.next() => return Ok(End::Interrupted),
    };
    if let Some((page, mut stage)) = shown {
        page.print_end()?;
        signals.next().await;
        stage.stop_brokers(Instant::now() + STOP).await;
    }
    Ok(End::Done)
}

/// Runs `flota demo-broker`.
pub(crate) async fn broker(args: &BrokerArgs) -> Outcome {
    let (address, dir) = (args.listen, Some(args.dir.clone()));
    crate::commands::dev::run_single(Options { address, dir, fsync: Fsync::Always, ..Options::default() }).await
}

/// Runs `flota demo-worker`.
pub(crate) async fn worker(args: &WorkerArgs) -> Outcome {
    let work = processes::Work {
        name: args.name.clone(),
        listen: args.listen,
        fleet: args.fleet.clone(),
        log: args.log.clone(),
        in_flight: args.in_flight,
        concurrency: args.concurrency,
        work: Duration::from_micros(args.work_us),
        claim_after: Duration::from_millis(args.claim_after_ms),
    };
    processes::work(work).await.map(|()| End::Done)
}

/// Runs `flota demo-guard`.
pub(crate) fn guard(args: &GuardArgs) -> Outcome {
    processes::guard(args.parent, &args.words).map(|never| match never {})
}

/// Runs the demo and prints its report. With `--dash`, returns the page and the brokers, which are still running.
async fn show<'a>(args: &DemoArgs, folder: &'a Path) -> Result<Option<(Page, Stage<'a>)>, Failure> {
    let messages = args.messages as usize;
    let server = Server::pick(args.embedded);
    let sent_log = folder.join("sent.log");
    let ledger = Ledger::new(&sent_log).map_err(|why| fail(format!("cannot write {}: {why}", sent_log.display())))?;
    let board = Board::new(ledger, messages);
    if matches!(server, Server::Embedded) && !args.embedded {
        board.log("neither redis-server nor valkey-server is in PATH; using embedded brokers");
    }
    let mut ports = Ports::new();
    let segment = segment(args, &board, &mut ports)?;
    // The demo reports its own faults, and log lines would break the live table.
    let options =
        flota_tokio::Options::new(processes::config(segment.listen(0), segment.name(), "demo-sender")).tracing(false);
    let client = connect_with(options).await?;
    let page = if args.dash { Some(Page::open(&client, args.json).await?) } else { None };
    let pace = Pace::new(messages, args.rate, flow(args), args.workers);
    let mut stage = Stage::new(board.clone(), client.clone(), server.clone(), folder, segment, ports, pace.workload());

    let screen = Screen::new(board.clone(), args.json, Instant::now());
    let stop_display = Arc::new(Notify::new());
    let watch = Task(tokio::spawn(board::watch(board.clone(), client.clone(), client.events())));
    let pending = Task(tokio::spawn(board::watch_pending(board.clone(), client.clone())));
    let mut shown = Task(tokio::spawn(screen.show(Arc::clone(&stop_display))));
    stage.gather(args.brokers, args.workers).await?;

    let start = Instant::now();
    board.update(|state| state.has_faults_left = !args.calm);
    let mut sending = Task(tokio::spawn(sender::send(board.clone(), client.topic(TOPIC), messages, pace)));
    let facts = if args.calm { Facts::default() } else { stage.faults(start).await? };
    sent(&mut sending, pace.length()).await?;
    let drained = drain(&board).await;
    if drained {
        stage.stop_workers(Instant::now() + STOP).await;
    }
    let dead = stage.count_dead().await;
    drop((watch, pending));
    let report = report(&server, &board, &stage, &facts, start);
    if page.is_none() {
        stage.stop_brokers(Instant::now() + STOP).await;
    }
    let running = page.zip(Some(stage));
    stop_display.notify_one();
    // A failure of the display does not affect the result.
    let _ = (&mut shown.0).await;
    print_report(args, &report, &facts)?;
    let mut problems = facts.missing(args.calm);
    problems.extend(delivery_problems(&board, messages, drained, dead));
    check(problems, args.keep.as_deref()).map(|()| running)
}

/// Picks the discovery addresses, and tells the user if it has to fall back to unicast.
fn segment(args: &DemoArgs, board: &Board, ports: &mut Ports) -> Result<Segment, Failure> {
    if loopback::has_broadcast() {
        return Segment::broadcast(ports);
    }
    board.log("loopback broadcast is unavailable; announcing to each process on its own UDP port");
    // The producer, the initial workers, and the worker that replaces the killed one.
    Segment::unicast(ports, usize::from(args.workers) + 2)
}

/// How long to send.
fn flow(args: &DemoArgs) -> Duration {
    let quick = Duration::from_secs_f64(f64::from(args.messages) / f64::from(args.rate));
    if args.calm { quick } else { quick.max(FLOW_WITH_FAULTS) }
}

/// Waits for the producer to finish. The timeout allows for a send that waits 30 s for a broker; after that the demo
/// has failed anyway.
async fn sent(sending: &mut Task, length: Duration) -> Result<(), Failure> {
    const SEND_TIMEOUT: Duration = Duration::from_secs(35);
    match tokio::time::timeout(length + SEND_TIMEOUT, &mut sending.0).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(why)) => Err(fail(format!("the producer failed: {why}"))),
        Err(_) => Err(fail("the producer did not finish in time")),
    }
}

/// Waits until every message is handled and acknowledged. Returns false if the workers stop making progress. A slow machine
/// only takes longer; its backlog must not be reported as lost.
async fn drain(board: &Board) -> bool {
    loop {
        let handled = board.lock().ledger.handled_count();
        let progress = board.until(Instant::now() + DRAIN, |state| {
            let is_drained = state.is_drained();
            (is_drained || state.ledger.handled_count() > handled).then_some(is_drained)
        });
        match progress.await {
            Some(true) => return true,
            Some(false) => {}
            None => return false,
        }
    }
}

fn report(server: &Server, board: &Board, stage: &Stage<'_>, facts: &Facts, start: Instant) -> Report {
    let state = board.lock();
    let Account { sent, handled, lost, redelivered } = state.ledger.account();
    let end = state.ledger.last_handled().unwrap_or(start);
    let seconds = end.saturating_duration_since(start).as_secs_f64();
    Report {
        sent,
        handled,
        lost,
        redelivered,
        brokers: BrokerCounts {
            started: stage.brokers_started(),
            killed: facts.brokers_killed,
            restarted: facts.brokers_restarted,
            added: facts.brokers_added,
        },
        workers: WorkerCounts { started: stage.workers_started(), killed: facts.workers_killed },
        joined_ms: facts.joined.map(millis),
        evicted_ms: facts.evicted_ms,
        recovered_ms: facts.recovered.map(millis),
        seconds: (seconds * 1e3).round() / 1e3,
        messages_per_second: if seconds > 0.0 { (handled as f64 / seconds * 10.0).round() / 10.0 } else { 0.0 },
        server: server.name(),
        held: facts.held,
        returned_ms: facts.returned.map(millis),
    }
}

fn print_report(args: &DemoArgs, report: &Report, facts: &Facts) -> Result<(), Failure> {
    if args.json {
        return output::json(report);
    }
    let Report { sent, handled, lost, redelivered, seconds, messages_per_second, .. } = report;
    output::line("")?;
    output::line(&format!("{sent} sent, {handled} handled, {lost} lost, {redelivered} handled more than once"))?;
    output::line(&format!("{seconds} s, {messages_per_second} messages per second"))?;
    for line in facts.story() {
        output::line(&line)?;
    }
    if let Some(folder) = &args.keep {
        output::line(&format!(
            "saved sent.log, worker-N.log, brokers.tsv and the broker data in {}",
            folder.display()
        ))?;
    }
    Ok(())
}

/// Lists the problems with message delivery. [`Facts::missing`] lists the faults that did not happen.
fn delivery_problems(board: &Board, messages: usize, drained: bool, dead: Result<usize, String>) -> Vec<String> {
    let state = board.lock();
    let account = state.ledger.account();
    let mut problems = Vec::new();
    if account.lost > 0 {
        problems.push(format!("{} not handled", output::count(account.lost as u64, "message")));
    }
    if account.sent < messages {
        problems.push(format!("{} of {} not sent", messages - account.sent, output::count(messages as u64, "message")));
    }
    match dead {
        Ok(0) => {}
        Ok(count) => problems.push(format!("{} dead-lettered", output::count(count as u64, "message"))),
        Err(why) => problems.push(why),
    }
    if !drained && account.lost == 0 {
        problems.push(format!("no progress for {DRAIN:?}: messages are still pending or a broker is unavailable"));
    }
    if state.ledger.unexpected_count() > 0 {
        problems.push(format!(
            "workers handled {} that the demo did not send",
            output::count(state.ledger.unexpected_count() as u64, "message")
        ));
    }
    problems.extend(state.trouble.clone());
    problems
}

fn check(problems: Vec<String>, kept: Option<&Path>) -> Result<(), Failure> {
    if problems.is_empty() {
        return Ok(());
    }
    let failure = problems.into_iter().fold(fail("the demo failed"), Failure::detail);
    Err(match kept {
        Some(folder) => failure.hint(format!("see the logs in {}", folder.display())),
        None => failure.hint("run it again with --keep DIR to keep the logs"),
    })
}

fn fail(message: impl ToString) -> Failure {
    Failure::new("demo", message.to_string())
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A task that is aborted when dropped.
struct Task(JoinHandle<()>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The directory for the demo's files. It is deleted when dropped, unless `--keep` was given.
struct Folder {
    path: PathBuf,
    keep: bool,
}

impl Folder {
    fn make(keep: Option<&Path>) -> Result<Self, Failure> {
        let path = match keep {
            Some(path) => path.to_path_buf(),
            None => std::env::temp_dir().join(format!("flota-demo-{}", std::process::id())),
        };
        let failed = |why| Failure::io(format!("cannot create the directory {}", path.display()), &why);
        fs::create_dir_all(&path).map_err(failed)?;
        let path = path.canonicalize().map_err(failed)?;
        if fs::read_dir(&path).map_err(failed)?.next().is_some() {
            return Err(Failure::usage(format!("{} is not empty", path.display()))
                .hint("pass a new or empty directory to --keep"));
        }
        Ok(Self { path, keep: keep.is_some() })
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if !self.keep {
            // Leftover temporary files do not make the demo fail.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}
