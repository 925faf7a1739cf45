//! Keeps the broker's entry in the roster of the other brokers, so that they can tell what it held after it has died.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flota_core::config::Announce;
use flota_core::driver::{Drained, Error};
use flota_tokio::{BrokerId, BrokerInfo, Client, RosterEntry, RosterState};
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::server::{Server, connect_quietly};
use crate::args::AnnounceArgs;
use crate::fleet::why_unready;
use crate::output::{total, wall_ms};

/// An unchanged entry is written this often, to renew its time and repair the copies.
const REFRESH: Duration = Duration::from_secs(30);
/// The pause after a write, per broker. Each broker then gets at most four updates a second from the whole fleet.
const PAUSE_PER_BROKER: Duration = Duration::from_millis(250);
/// The time limit of the last write. A frozen broker must not delay the exit.
const LAST_WRITE: Duration = Duration::from_millis(500);
/// The most topics that an entry names.
const NAMED: usize = 5;

/// The last count of each namespace. `None` is the keys outside all namespaces.
pub(super) type Entries = Vec<(Option<String>, RosterEntry)>;

/// How the announcer ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// The drain succeeded.
    Drained,
    /// The last count is current.
    Counted,
    Uncounted,
}

pub(super) struct Roster {
    writer: Arc<Writer>,
    task: AbortHandle,
}

struct Writer {
    fleet: Client,
    entries: watch::Receiver<Entries>,
    losses: watch::Sender<Entries>,
    what: Announce,
    /// The end of the drain on stop, in Unix milliseconds.
    stopping_until: watch::Sender<Option<u64>>,
}

impl Roster {
    /// `fleet` is a client of all brokers.
    pub(super) fn start(fleet: Client, server: &Server, what: &Announce) -> Self {
        let stopping_until = watch::Sender::new(None);
        let (entries, losses) = (server.roster_entries(), server.losses());
        let writer = Arc::new(Writer { fleet, entries, losses, what: what.clone(), stopping_until });
        Self { task: tokio::spawn(writer.clone().run()).abort_handle(), writer }
    }

    /// Connects to the brokers that are in the roster, or are announced to `broadcast`. A socket on that address cannot take a
    /// unicast announcement away from a service on this host.
    pub(super) async fn discover(
        args: &AnnounceArgs,
        what: &Announce,
        broadcast: Option<SocketAddr>,
    ) -> Option<Client> {
        let client = async { connect_quietly(super::peers::fleet_options(args, what, broadcast)?).await };
        client.await.inspect_err(|failure| tracing::info!("keeping no roster: {}", failure.in_one_line())).ok()
    }

    /// Records that the broker will be withdrawn within `limit`, before it is empty.
    pub(super) fn start_stopping(&self, limit: Duration) {
        let limit_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        self.writer.stopping_until.send_replace(Some(wall_ms().saturating_add(limit_ms).saturating_add(5_000)));
    }

    /// Writes the last entry. A broker that stops with messages, or without a count, stays a member.
    pub(super) async fn finish(&self, ending: Ending) {
        self.task.abort();
        let mut entries = self.writer.entries();
        for (_, entry) in &mut entries {
            (entry.counted_ms, entry.interval) = (entry.counted_ms + 1, Duration::ZERO);
            if ending == Ending::Drained {
                (entry.unprocessed, entry.contents) = (0, String::new());
                entry.counted_ms = entry.counted_ms.max(wall_ms());
            }
            entry.state = match ending {
                Ending::Drained => RosterState::Drained,
                _ if entry.state == RosterState::Drained => RosterState::Drained,
                Ending::Counted if entry.unprocessed == 0 => RosterState::Left,
                _ => RosterState::Member,
            };
        }
        let _ = timeout(LAST_WRITE, self.writer.write(&entries)).await;
    }
}

impl Writer {
    async fn run(self: Arc<Self>) {
        let (mut counts, mut stopping) = (self.entries.clone(), self.stopping_until.subscribe());
        let (mut written, mut written_at, mut reported) = (None, Instant::now(), BTreeSet::new());
        loop {
            let (entries, brokers) = (self.entries(), ready(&self.fleet.fleet()));
            let mut current = (entries.clone(), brokers.clone());
            current.0.iter_mut().for_each(|(_, entry)| entry.counted_ms = 0);
            self.write_losses(!brokers.is_empty()).await;
            if written.as_ref() != Some(&current) || written_at.elapsed() >= REFRESH {
                let result = self.write(&entries).await;
                (written, written_at) = (Some(current), Instant::now());
                if let Some(problem) = self.problem(result).filter(|problem| reported.insert(problem.clone())) {
                    tracing::warn!(
                        code = "roster_not_written",
                        "cannot write the roster on every broker: {problem}; allow this announcer to run scripts there, or \
                         pass --no-roster"
                    );
                }
                sleep(PAUSE_PER_BROKER * u32::try_from(brokers.len()).unwrap_or(u32::MAX)).await;
            }
            tokio::select! {
                _ = counts.changed() => {}
                _ = stopping.changed() => {}
                changed = self.fleet.until(|fleet| ready(fleet) != brokers) => if changed.is_err() { return },
            }
        }
    }

    /// The brokers that store a record pass it on. A failure is reported with the next count.
    async fn write_losses(&self, has_broker: bool) {
        let mut losses = if has_broker { self.losses.send_replace(Vec::new()) } else { Vec::new() };
        losses.iter_mut().for_each(|(_, entry)| entry.address = self.what.advertise.clone());
        let _ = self.write(&losses).await;
    }

    fn entries(&self) -> Entries {
        let (mut entries, stopping_until) = (self.entries.borrow().clone(), *self.stopping_until.borrow());
        for (_, entry) in &mut entries {
            (entry.address, entry.interval) = (self.what.advertise.clone(), self.what.interval);
            if let Some(until_ms) = stopping_until.filter(|_| entry.state == RosterState::Member) {
                // The later time replaces the entry that was written for the same count.
                (entry.state, entry.counted_ms) = (RosterState::stopping_until(until_ms), entry.counted_ms + 1);
            }
        }
        entries
    }

    async fn write(&self, entries: &Entries) -> Result<(), Error> {
        let admin = self.fleet.admin();
        let writes = entries.iter().map(|(namespace, entry)| admin.update_roster(namespace.as_deref(), entry));
        join_all(writes).await.into_iter().collect()
    }

    /// A failure that only an operator can end.
    fn problem(&self, result: Result<(), Error>) -> Option<String> {
        let fleet = self.fleet.fleet();
        let rejected = fleet.iter().find(|it| it.address != self.what.advertise && crate::fleet::is_rejected(it));
        let denied = result.err().filter(super::server::is_denied).map(|error| error.to_string());
        denied.or(rejected.map(why_unready))
    }
}

/// The ready brokers, each with whether it has departed.
fn ready(fleet: &[BrokerInfo]) -> Vec<(BrokerId, bool)> {
    fleet.iter().filter(|broker| broker.ready).map(|broker| (broker.id, broker.leaving)).collect()
}

/// Fills in an entry from the contents of one namespace. `is_quiet`: every producer has noticed a drain.
pub(super) fn with_contents(mut entry: RosterEntry, contents: &Drained, is_quiet: bool) -> RosterEntry {
    // Each group has its own copy of a backlog, so the slowest one counts.
    let of_topic = |left: &[flota_tokio::Left]| {
        let of_group = |group| total(left.iter().filter(|it| it.group == group).map(|it| it.messages));
        let slowest = left.iter().filter(|it| it.group.is_some()).map(|it| of_group(it.group.clone())).max();
        of_group(None).saturating_add(slowest.unwrap_or(0))
    };
    let topics = contents.left.chunk_by(|a, b| a.topic == b.topic);
    let mut topics: Vec<(u64, &str)> = topics.map(|left| (of_topic(left), left[0].topic.as_str())).collect();
    topics.sort_by_key(|(messages, _)| std::cmp::Reverse(*messages));
    let named: Vec<String> =
        topics.iter().take(NAMED).map(|(messages, topic)| format!("{messages} in {topic}")).collect();
    (entry.unprocessed, entry.contents) = (total(topics.iter().map(|(messages, _)| *messages)), named.join(", "));
    if is_quiet && topics.is_empty() {
        entry.state = RosterState::Drained;
    }
    entry
}
