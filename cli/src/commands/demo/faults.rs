//! Starts the demo's processes and injects the faults.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flota_tokio::Client;
use flota_tokio::topic::MessageId;
use tokio::time::{sleep, sleep_until};

use super::board::Board;
use super::processes::{Process, this_program};
use super::sender::Workload;
use super::servers::{Broker, Ports, Segment, Server, data_folder};
use super::{Failure, PATIENCE, fail, millis, queries};
use crate::output::count;

/// When a worker is killed, counted from the first send.
const KILL_WORKER: Duration = Duration::from_secs(2);
/// When a broker is added, counted from the first send.
const ADD_BROKER: Duration = Duration::from_millis(3_500);
/// The latest time to kill a broker, counted from the first send. The kill normally happens as soon as the killed
/// worker's messages are handled, so that none of them is stuck on the dead broker.
const KILL_BROKER_BY: Duration = Duration::from_secs(8);
/// The minimum number of messages that a worker must have in flight to be killed.
const HELD: usize = 10;
/// The time for a suspended worker's last commands to reach the brokers.
const SETTLE: Duration = Duration::from_millis(20);
/// Workers claim the messages of a consumer that has been unresponsive for this long.
const CLAIM_AFTER: Duration = Duration::from_secs(2);

/// The faults that happened, and the recovery times.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    pub(crate) brokers_killed: usize,
    pub(crate) brokers_restarted: usize,
    pub(crate) brokers_added: usize,
    pub(crate) workers_killed: usize,
    /// The number of unhandled messages that the killed worker had in flight.
    pub(crate) held: usize,
    /// The time from starting the added broker's announcer to the first message stored on it.
    pub(crate) joined: Option<Duration>,
    /// The time from the killed broker's last announcement to its expiry.
    pub(crate) evicted_ms: Option<u64>,
    /// The time from starting the restarted broker's announcer to the next message stored on it.
    pub(crate) returned: Option<Duration>,
    /// The time from killing the worker until other workers had handled all of its messages.
    pub(crate) recovered: Option<Duration>,
}

impl Facts {
    /// Lists the faults and recoveries that should have happened but did not.
    pub(crate) fn missing(&self, calm: bool) -> Vec<String> {
        let faults = [
            (self.workers_killed > 0, "no worker was killed with enough messages in flight"),
            (self.recovered.is_some(), "the other workers did not take over all messages of the killed worker"),
            (self.joined.is_some(), "the added broker received no message"),
            (self.evicted_ms.is_some(), "the killed broker did not expire"),
            (self.returned.is_some(), "the restarted broker received no message"),
        ];
        let missing = faults.iter().filter(|(happened, _)| !calm && !happened);
        missing.map(|(_, what)| (*what).to_string()).collect()
    }

    /// One summary line for each fault.
    pub(crate) fn story(&self) -> Vec<String> {
        let mut story = Vec::new();
        if let Some(after) = self.recovered {
            let (held, after) = (count(self.held as u64, "message"), millis(after));
            story.push(format!("worker killed: other workers handled its {held} within {after} ms"));
        }
        if let Some(silent) = self.evicted_ms {
            story.push(format!("broker killed: evicted {silent} ms after its last announcement"));
        }
        if let Some(after) = self.returned {
            story.push(format!("broker restarted with its data: stored its next message after {} ms", millis(after)));
        }
        if let Some(after) = self.joined {
            story.push(format!("broker added: stored its first message after {} ms", millis(after)));
        }
        story
    }
}

/// The running processes, and the settings for starting more.
pub(crate) struct Stage<'a> {
    board: Arc<Board>,
    client: Client,
    server: Server,
    folder: &'a Path,
    segment: Segment,
    ports: Ports,
    workload: Workload,
    brokers: Vec<Broker>,
    workers: Vec<Worker>,
}

struct Worker {
    number: usize,
    process: Process,
}

/// A worker that was killed.
struct Killed {
    worker: usize,
    /// When the worker was suspended, just before the kill.
    at: Instant,
    held: Vec<MessageId>,
}

impl<'a> Stage<'a> {
    pub(crate) fn new(
        board: Arc<Board>,
        client: Client,
        server: Server,
        folder: &'a Path,
        segment: Segment,
        ports: Ports,
        workload: Workload,
    ) -> Self {
        Self { board, client, server, folder, segment, ports, workload, brokers: Vec::new(), workers: Vec::new() }
    }

    pub(crate) fn brokers_started(&self) -> usize {
        self.brokers.len()
    }

    pub(crate) fn workers_started(&self) -> usize {
        self.workers.len()
    }

    /// Starts the initial brokers and workers, and waits until the producer can use every broker.
    pub(crate) async fn gather(&mut self, brokers: u16, workers: u16) -> Result<(), Failure> {
        for _ in 0..brokers {
            let broker = self.add_broker().await?;
            broker.announce()?;
        }
        for _ in 0..workers {
            self.add_worker()?;
        }
        let deadline = Instant::now() + PATIENCE;
        let ready = self.board.until(deadline, |state| state.brokers.iter().all(|row| row.ready).then_some(())).await;
        ready.ok_or_else(|| {
            let state = self.board.lock();
            let rows = state.brokers.iter().filter(|row| !row.ready);
            let failure = fail("some brokers did not become ready in time");
            rows.fold(failure, |f, row| f.detail(format!("broker {} at {}: {}", row.number, row.address, row.state)))
                .hint("the demo discovers brokers over UDP; check that no firewall drops UDP on the loopback interface")
        })
    }

    /// Injects the faults in sequence. A fault that could not be injected is missing from the result.
    pub(crate) async fn faults(&mut self, start: Instant) -> Result<Facts, Failure> {
        let mut facts = Facts::default();
        sleep_until((start + KILL_WORKER).into()).await;
        let killed = self.kill_worker(&mut facts).await?;
        sleep_until((start + ADD_BROKER).into()).await;
        self.join_broker(&mut facts).await?;
        if let Some(killed) = &killed {
            self.recovered(killed, start + KILL_BROKER_BY, &mut facts).await;
        }
        self.kill_broker(&mut facts).await?;
        self.board.update(|state| state.has_faults_left = false);
        if let Some(killed) = &killed {
            self.recovered(killed, Instant::now() + PATIENCE, &mut facts).await;
        }
        Ok(facts)
    }

    /// Stops the workers and waits for them to exit.
    pub(crate) async fn stop_workers(&mut self, deadline: Instant) {
        self.workers.iter_mut().for_each(|worker| worker.process.close_input());
        for worker in &mut self.workers {
            worker.process.end_by(deadline).await;
        }
    }

    /// Stops the brokers and their announcers.
    pub(crate) async fn stop_brokers(&mut self, deadline: Instant) {
        for broker in &mut self.brokers {
            broker.stop(deadline).await;
        }
    }

    /// Records all dead letters in the ledger and returns their number.
    pub(crate) async fn count_dead(&self) -> Result<usize, String> {
        let mut total = 0;
        for broker in &self.brokers {
            let fleet = self.client.fleet();
            let info = fleet.iter().find(|info| info.ready && info.address == broker.address.into());
            let dead = match info {
                Some(info) => queries::dead(&self.client, info.id).await,
                None => None,
            };
            let dead = dead.ok_or_else(|| format!("cannot read the dead letters of {broker}"))?;
            total += dead.len();
            self.board.update(|state| dead.into_iter().for_each(|id| state.ledger.dead(id)));
        }
        Ok(total)
    }

    async fn kill_worker(&mut self, facts: &mut Facts) -> Result<Option<Killed>, Failure> {
        let deadline = Instant::now() + PATIENCE;
        let mut next = 0;
        let (at, mut held) = loop {
            if Instant::now() > deadline {
                return Ok(None);
            }
            next = (next + 1) % self.workers.len();
            if let Some(suspended) = self.suspend_if_busy(next).await? {
                break suspended;
            }
        };
        let Some(worker) = self.workers.get_mut(next) else { return Ok(None) };
        let number = worker.number;
        worker.process.kill()?;
        // Signals are asynchronous, so the worker's log is complete only after it has exited.
        worker.process.end_by(Instant::now() + PATIENCE).await;
        self.board.update(|state| state.retain_unhandled(&mut held, Instant::now()));
        facts.workers_killed += 1;
        facts.held = held.len();
        self.board.update(|state| {
            if let Some(row) = state.worker_mut(number) {
                row.state = "killed";
            }
        });
        self.board
            .log(format!("worker {number} killed (SIGKILL) with {} in flight", count(held.len() as u64, "message")));
        self.add_worker()?;
        Ok(Some(Killed { worker: number, at, held }))
    }

    /// Suspends the worker if it has at least [`HELD`] unhandled messages in flight, and returns the time and their ids.
    async fn suspend_if_busy(&mut self, index: usize) -> Result<Option<(Instant, Vec<MessageId>)>, Failure> {
        let Some(worker) = self.workers.get_mut(index) else { return Ok(None) };
        let name = name(worker.number);
        if queries::held(&self.client, &name).await.len() < HELD {
            return Ok(None);
        }
        worker.process.freeze()?;
        let at = Instant::now();
        sleep(SETTLE).await;
        let entries = queries::held(&self.client, &name).await;
        let mut held = queries::messages(&self.client, &entries).await;
        self.board.update(|state| state.retain_unhandled(&mut held, Instant::now()));
        if held.len() >= HELD {
            return Ok(Some((at, held)));
        }
        worker.process.resume()?;
        Ok(None)
    }

    async fn recovered(&self, killed: &Killed, deadline: Instant, facts: &mut Facts) {
        if facts.recovered.is_some() {
            return;
        }
        let last = self.board.until(deadline, |state| state.ledger.taken_over(&killed.held, killed.worker, killed.at));
        if let Some(last) = last.await {
            let after = last.saturating_duration_since(killed.at);
            facts.recovered = Some(after);
            self.board.log(format!(
                "other workers handled the messages of worker {} within {} ms",
                killed.worker,
                millis(after)
            ));
        }
    }

    async fn join_broker(&mut self, facts: &mut Facts) -> Result<(), Failure> {
        let broker = self.add_broker().await?;
        let (number, address) = (broker.number, broker.address);
        let announced = Instant::now();
        broker.announce()?;
        facts.brokers_added += 1;
        self.board.log(format!("broker {number} added"));
        let first = self.board.until(announced + PATIENCE, |state| state.placed_at(address)).await;
        if let Some(placed) = first {
            let after = placed.first.saturating_duration_since(announced);
            facts.joined = Some(after);
            self.board.log(format!("broker {number} stored its first message after {} ms", millis(after)));
        }
        Ok(())
    }

    /// Kills a broker with its announcer, waits for it to expire, and restarts it with its data.
    async fn kill_broker(&mut self, facts: &mut Facts) -> Result<(), Failure> {
        let Some(broker) = self.brokers.first_mut() else { return Ok(()) };
        let (number, address) = (broker.number, broker.address);
        // Log the kill first. Connections notice it within a millisecond, and the cause should appear above its
        // effects.
        self.board.log(format!("broker {number} and its announcer killed (SIGKILL)"));
        broker.die()?;
        let died = Instant::now();
        facts.brokers_killed += 1;
        self.mark_killed(number, true);
        let expired = self.board.until(died + PATIENCE, |state| {
            let row = state.brokers.iter().find(|row| row.number == number)?;
            row.expired.filter(|(at, _)| *at > died)
        });
        facts.evicted_ms = expired.await.map(|(_, silent_ms)| silent_ms);

        let Some(broker) = self.brokers.first_mut() else { return Ok(()) };
        broker.serve().await?;
        let announced = Instant::now();
        broker.announce()?;
        facts.brokers_restarted += 1;
        self.mark_killed(number, false);
        self.board.log(format!("broker {number} restarted with its data"));
        let again = self
            .board
            .until(announced + PATIENCE, |state| state.placed_at(address).filter(|placed| placed.last > announced));
        if let Some(placed) = again.await {
            facts.returned = Some(placed.last.saturating_duration_since(announced));
        }
        Ok(())
    }

    fn mark_killed(&self, number: usize, killed: bool) {
        self.board.update(|state| {
            if let Some(row) = state.brokers.iter_mut().find(|row| row.number == number) {
                row.killed = killed;
            }
        });
    }

    /// Starts a server without announcing it.
    async fn add_broker(&mut self) -> Result<&mut Broker, Failure> {
        let number = self.brokers.len() + 1;
        let broker = Broker::start(number, &self.server, self.folder, &self.segment, &mut self.ports).await?;
        self.write_address(&broker)?;
        self.board.update(|state| state.add_broker(number, broker.address));
        self.brokers.push(broker);
        self.brokers.last_mut().ok_or_else(|| fail("no broker was started"))
    }

    /// Appends the broker to `brokers.tsv`, for verification after the demo.
    fn write_address(&self, broker: &Broker) -> Result<(), Failure> {
        let path = self.folder.join("brokers.tsv");
        let file = fs::File::options().create(true).append(true).open(&path);
        file.and_then(|mut file| writeln!(file, "{}\t{}", broker.address, data_folder(broker.number)))
            .map_err(|why| fail(format!("cannot write {}: {why}", path.display())))
    }

    fn add_worker(&mut self) -> Result<(), Failure> {
        let number = self.workers.len() + 1;
        let log = self.folder.join(format!("worker-{number}.log"));
        let Workload { work, concurrency, in_flight } = self.workload;
        let words = [
            ("--name", name(number)),
            ("--listen", self.segment.listen(number).to_string()),
            ("--fleet", self.segment.name().to_string()),
            ("--log", log.display().to_string()),
            ("--in-flight", in_flight.to_string()),
            ("--concurrency", concurrency.to_string()),
            ("--work-us", work.as_micros().to_string()),
            ("--claim-after-ms", CLAIM_AFTER.as_millis().to_string()),
        ];
        let words = words.into_iter().flat_map(|(flag, value)| [flag.to_string(), value]);
        let args: Vec<String> = ["demo-worker".to_string()].into_iter().chain(words).collect();
        let output = self.folder.join(format!("worker-{number}.err"));
        let process = Process::start(&format!("worker {number}"), &this_program()?, &args, &[], &output)?;
        let row = self.board.update(|state| state.add_worker(number, process.id(), &log));
        row.map_err(|why| fail(format!("cannot read {}: {why}", log.display())))?;
        self.workers.push(Worker { number, process });
        Ok(())
    }
}

/// The service name of a worker, which prefixes its consumer names.
fn name(number: usize) -> String {
    format!("demo-worker-{number}")
}
