//! The demo's shared state, built from the producer's fleet events, the workers' logs and queries to the brokers.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use flota_core::id::BrokerId;
use flota_tokio::config::Endpoint;
use flota_tokio::op::Stored;
use flota_tokio::output::{BrokerChange, BrokerEvent, Warning};
use flota_tokio::topic::MessageId;
use flota_tokio::{BrokerInfo, Client, FleetEvent, FleetEvents};
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval, timeout_at};

use super::ledger::{Ledger, Tail};
use super::queries;
use crate::output::total;

/// How often the workers' logs are read. This is the resolution of the times measured from them.
const LOGS_EVERY: Duration = Duration::from_millis(10);
/// How often each broker's pending count is queried.
const PENDING_EVERY: Duration = Duration::from_millis(200);

/// The state shared by the fault injector, the producer and the display.
#[derive(Debug)]
pub(crate) struct Board {
    state: Mutex<State>,
    changed: Notify,
}

/// The current state of the demo.
#[derive(Debug)]
pub(crate) struct State {
    /// The record of sent and handled messages.
    pub(crate) ledger: Ledger,
    /// The brokers, in start order.
    pub(crate) brokers: Vec<BrokerRow>,
    /// The workers, in start order.
    pub(crate) workers: Vec<WorkerRow>,
    /// The total number of messages to send.
    pub(crate) messages: usize,
    /// Whether a fault is still to come that needs new messages.
    pub(crate) has_faults_left: bool,
    /// The first file or send error.
    pub(crate) trouble: Option<String>,
    /// Event lines that have not been displayed yet.
    pub(crate) news: VecDeque<(Instant, String)>,
    placed: BTreeMap<BrokerId, Placed>,
    addresses: BTreeMap<BrokerId, SocketAddr>,
}

/// A broker as the producer sees it.
#[derive(Debug)]
pub(crate) struct BrokerRow {
    /// Counted from 1.
    pub(crate) number: usize,
    /// The broker's address.
    pub(crate) address: SocketAddr,
    /// Whether the producer can send to the broker.
    pub(crate) ready: bool,
    /// The state shown in the table.
    pub(crate) state: String,
    /// Whether the broker was killed and has not been restarted.
    pub(crate) killed: bool,
    /// When the broker last expired, and the milliseconds since its last announcement at that time.
    pub(crate) expired: Option<(Instant, u64)>,
    /// The number of pending messages at the last query.
    pub(crate) pending: Option<u64>,
}

/// A worker's progress, read from its log.
#[derive(Debug)]
pub(crate) struct WorkerRow {
    /// Counted from 1.
    pub(crate) number: usize,
    /// The process id.
    pub(crate) pid: u32,
    /// The number of lines in the worker's log.
    pub(crate) handled: u64,
    /// The state shown in the table.
    pub(crate) state: &'static str,
    tail: Tail,
}

/// The messages stored on one broker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Placed {
    /// The number of messages.
    pub(crate) count: u64,
    /// When the first message was confirmed.
    pub(crate) first: Instant,
    /// When the last message was confirmed.
    pub(crate) last: Instant,
}

impl Board {
    pub(crate) fn new(ledger: Ledger, messages: usize) -> Arc<Self> {
        let state = State {
            ledger,
            brokers: Vec::new(),
            workers: Vec::new(),
            messages,
            has_faults_left: false,
            trouble: None,
            news: VecDeque::new(),
            placed: BTreeMap::new(),
            addresses: BTreeMap::new(),
        };
        Arc::new(Self { state: Mutex::new(state), changed: Notify::new() })
    }

    /// Locks the state without waking [`until`](Self::until).
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state and wakes [`until`](Self::until).
    pub(crate) fn update<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let result = change(&mut self.lock());
        self.changed.notify_waiters();
        result
    }

    /// Queues an event line for the display.
    pub(crate) fn log(&self, news: impl Into<String>) {
        let news = news.into();
        self.update(|state| state.news.push_back((Instant::now(), news)));
    }

    /// Waits until `look` returns a value. Returns `None` if the deadline passes first.
    pub(crate) async fn until<T>(&self, deadline: Instant, look: impl Fn(&State) -> Option<T>) -> Option<T> {
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            if let Some(found) = look(&self.lock()) {
                return Some(found);
            }
            if timeout_at(deadline.into(), changed).await.is_err() {
                return look(&self.lock());
            }
        }
    }
}

impl State {
    pub(crate) fn add_broker(&mut self, number: usize, address: SocketAddr) {
        self.brokers.push(BrokerRow {
            number,
            address,
            ready: false,
            state: "starting".into(),
            killed: false,
            expired: None,
            pending: None,
        });
    }

    pub(crate) fn add_worker(&mut self, number: usize, pid: u32, log: &Path) -> io::Result<()> {
        let tail = Tail::new(log)?;
        self.workers.push(WorkerRow { number, pid, handled: 0, state: "running", tail });
        Ok(())
    }

    pub(crate) fn broker_mut(&mut self, address: SocketAddr) -> Option<&mut BrokerRow> {
        self.brokers.iter_mut().find(|row| row.address == address)
    }

    pub(crate) fn worker_mut(&mut self, number: usize) -> Option<&mut WorkerRow> {
        self.workers.iter_mut().find(|row| row.number == number)
    }

    /// Records that a broker has stored a message.
    pub(crate) fn stored(&mut self, stored: &Stored, now: Instant) {
        let placed = self.placed.entry(stored.broker).or_insert(Placed { count: 0, first: now, last: now });
        placed.count += 1;
        placed.last = now;
        if let Err(why) = self.ledger.sent(stored.id) {
            self.trouble(format!("cannot write sent.log: {why}"));
        }
    }

    /// The messages stored at `address`, summed over all broker ids that it has had.
    pub(crate) fn placed_at(&self, address: SocketAddr) -> Option<Placed> {
        let here =
            self.placed.iter().filter(|(id, _)| self.addresses.get(id) == Some(&address)).map(|(_, placed)| *placed);
        here.reduce(|a, b| Placed { count: a.count + b.count, first: a.first.min(b.first), last: a.last.max(b.last) })
    }

    /// The number of pending messages on all brokers. `None` while any broker's count is unknown.
    pub(crate) fn pending(&self) -> Option<u64> {
        let mut pending = self.brokers.iter().map(|row| row.pending.filter(|_| row.ready));
        pending.try_fold(0u64, |sum, here| Some(sum.saturating_add(here?)))
    }

    /// Whether every sent message has been handled and acknowledged.
    pub(crate) fn is_drained(&self) -> bool {
        self.ledger.is_settled() && self.pending() == Some(0)
    }

    pub(crate) fn send_failed(&mut self, why: String) {
        self.trouble(format!("a message was not sent: {why}"));
    }

    fn trouble(&mut self, why: String) {
        self.trouble.get_or_insert(why);
    }

    /// Keeps the messages that no worker has logged. A logged one can still be pending while its acknowledgement travels.
    pub(crate) fn retain_unhandled(&mut self, ids: &mut Vec<MessageId>, now: Instant) {
        self.read_logs(now);
        ids.retain(|id| !self.ledger.is_handled(id));
    }

    fn read_logs(&mut self, now: Instant) {
        for worker in &mut self.workers {
            match worker.tail.ids() {
                Ok(ids) => {
                    worker.handled += ids.len() as u64;
                    ids.into_iter().for_each(|id| self.ledger.handled(id, worker.number, now));
                }
                Err(why) => {
                    self.trouble.get_or_insert(format!("cannot read the log of worker {}: {why}", worker.number));
                }
            }
        }
    }

    fn fleet(&mut self, fleet: &[BrokerInfo]) {
        for row in &mut self.brokers {
            let info = fleet.iter().filter(|info| info.address == Endpoint::Ip(row.address));
            // A restarted broker can be listed twice until its old entry is removed.
            let Some(info) = info.max_by_key(|info| (info.ready, !info.leaving)) else {
                row.ready = false;
                continue;
            };
            row.ready = info.ready && !info.leaving;
            row.state = match (&info.unready, info.leaving) {
                (_, true) => "expired".into(),
                (_, false) if info.ready => "ready".into(),
                (Some(unready), false) => unready.reason.to_string(),
                (None, false) => "connecting".into(),
            };
        }
        for info in fleet {
            if let Endpoint::Ip(address) = info.address {
                self.addresses.insert(info.id, address);
            }
        }
    }

    fn event(&mut self, event: &BrokerEvent, now: Instant) {
        let Endpoint::Ip(address) = event.address else { return };
        self.addresses.insert(event.broker, address);
        let Some(row) = self.broker_mut(address) else { return };
        let number = row.number;
        let what = match &event.change {
            BrokerChange::Expired { silent_ms } => {
                row.expired = Some((now, *silent_ms));
                format!("expired: no announcement for {silent_ms} ms")
            }
            BrokerChange::Announced => "announced".into(),
            BrokerChange::Ready => "ready".into(),
            BrokerChange::Unready(why) => format!("unavailable: {} ({})", why.reason, why.detail),
            BrokerChange::Withdrawn => "withdrawn by its announcer".into(),
            BrokerChange::Restarted => "restarted".into(),
            BrokerChange::Forgotten => "removed from the fleet".into(),
        };
        self.news.push_back((now, format!("broker {number} {what}")));
    }
}

/// Updates the board from fleet events and worker logs until the client stops.
pub(crate) async fn watch(board: Arc<Board>, client: Client, mut events: FleetEvents) {
    let mut logs = ticks(LOGS_EVERY);
    loop {
        tokio::select! {
            event = events.next() => match event {
                Some(FleetEvent::Broker(event)) => board.update(|state| {
                    state.event(&event, Instant::now());
                    state.fleet(&client.fleet());
                }),
                Some(FleetEvent::Warning(warning)) => board.log(warn(&warning)),
                Some(FleetEvent::Partition(_) | FleetEvent::Gap(_) | FleetEvent::Skipped(_)) => {}
                None => return,
            },
            _ = logs.tick() => board.update(|state| {
                state.read_logs(Instant::now());
                state.fleet(&client.fleet());
            }),
        }
    }
}

/// Polls the pending count of each broker forever.
pub(crate) async fn watch_pending(board: Arc<Board>, client: Client) {
    let mut ask = ticks(PENDING_EVERY);
    loop {
        ask.tick().await;
        for info in client.fleet().iter().filter(|info| info.ready) {
            let Endpoint::Ip(address) = info.address else { continue };
            let pending = queries::pending(&client, info.id).await.map(|by_consumer| total(by_consumer.into_values()));
            board.update(|state| {
                if let Some(row) = state.broker_mut(address) {
                    row.pending = pending;
                }
            });
        }
    }
}

fn warn(warning: &Warning) -> String {
    match warning {
        Warning::Refused { broker, what, error } => format!("warning: {broker} refused {what}: {error}"),
        Warning::Risky { broker, what } => format!("warning: {broker}: {what}"),
        // The other warnings concern consumers, which this process does not run, or other fleets.
        other => format!("warning: {other:?}"),
    }
}

fn ticks(every: Duration) -> tokio::time::Interval {
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test")]
mod tests {
    use flota_test_support::Folder;

    use super::*;

    #[test]
    fn a_pending_message_that_its_worker_has_logged_needs_no_takeover() {
        let folder = Folder::new();
        let [finished, unfinished] = [1, 2].map(|n| MessageId([n; 16]));
        let logs = [1, 2].map(|worker| folder.path().join(format!("worker-{worker}.log")));
        let board = Board::new(Ledger::new(&folder.path().join("sent.log")).unwrap(), 2);
        let mut state = board.lock();
        state.add_worker(1, 0, &logs[0]).unwrap();
        state.add_worker(2, 0, &logs[1]).unwrap();
        let (kill, mut held) = (Instant::now(), vec![finished, unfinished]);

        std::fs::write(&logs[0], format!("{finished}\n")).unwrap();
        state.retain_unhandled(&mut held, kill);
        assert_eq!(state.ledger.taken_over(&held, 1, kill), None);

        std::fs::write(&logs[1], format!("{unfinished}\n")).unwrap();
        let later = kill + Duration::from_secs(2);
        state.read_logs(later);
        assert_eq!(state.ledger.taken_over(&held, 1, kill), Some(later));
    }
}
