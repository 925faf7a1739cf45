//! The drain that `--drain-on-stop` runs on SIGTERM.
//!
//! Consumers get the first part of the time, because consuming a message is cheaper than moving it and keeps its order.
//! The broker is announced until its list queues have been moved: `@imqueue` clients ignore the drain mark and stop only
//! on `down`, and version 2 then deletes its queues on that broker.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flota_core::driver::{Admin, Drain, Error, KeySpace};
use flota_tokio::{Client, Diagnostics, Endpoint};
use tokio::time::sleep;

use super::contents::Contents;
use super::peers::Peers;
use super::server::{Server, connect_quietly};
use super::shutdown::Announcer;
use crate::commands::drain::copy_topic_settings;
use crate::output::count;

/// The time after which every producer has noticed the drain mark.
pub(super) const PRODUCERS_NOTICE: Duration = Duration::from_secs(20);
/// The time that is reserved for moving the messages in flight.
const FINAL_STAGE: Duration = Duration::from_secs(10);
/// How long the drain continues without the server, or without any other broker.
const PATIENCE: Duration = Duration::from_secs(4);
/// The mark outlasts the drain by this much, unless an announcer starts.
const MARK_LIFETIME: Duration = Duration::from_secs(3_600);
/// The pause after a round that moved nothing.
const PAUSE: Duration = Duration::from_millis(500);
/// A round that moves fewer messages has reached the end of every topic and queue.
const CAUGHT_UP: u64 = 1_000;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Which messages are moved; see the `move_*` methods of [`Drain`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Idle,
    Undelivered,
    All,
}

impl Stage {
    fn after(elapsed: Duration, limit: Duration) -> Self {
        if elapsed < Self::undelivered_from(limit) {
            Self::Idle
        } else if elapsed < Self::all_from(limit) {
            Self::Undelivered
        } else {
            Self::All
        }
    }

    fn undelivered_from(limit: Duration) -> Duration {
        PRODUCERS_NOTICE.min(limit / 2)
    }

    fn all_from(limit: Duration) -> Duration {
        limit - FINAL_STAGE.min(limit / 4)
    }
}

/// Why a round could not cover a key space.
#[derive(Debug)]
enum Obstacle {
    NoServer(String),
    NoTarget,
    /// An error that more time may resolve, such as a full target.
    Other(String),
}

/// The result of moving and counting once in every key space.
struct Round {
    contents: Contents,
    /// Whether no message is left and producers have stopped sending.
    is_empty: bool,
    obstacle: Option<Obstacle>,
}

pub(super) struct Drainer<'a> {
    server: &'a Server,
    peers: &'a Peers,
    limit: Duration,
    patience: Duration,
    /// The announced brokers that the clients in `spaces` connect to.
    announced: Vec<Endpoint>,
    spaces: BTreeMap<KeySpace, Space>,
    moved: u64,
    last_error: Option<String>,
}

impl<'a> Drainer<'a> {
    /// `interval` is the time between announcements.
    pub(super) fn new(server: &'a Server, peers: &'a Peers, limit: Duration, interval: Duration) -> Self {
        let patience = PATIENCE.max(interval.saturating_mul(2));
        let (announced, spaces) = (Vec::new(), BTreeMap::new());
        Self { server, peers, limit, patience, announced, spaces, moved: 0, last_error: None }
    }

    /// Drains until the broker is empty, or returns the reason for giving up. The caller enforces the time limit.
    pub(super) async fn run(&mut self, announcer: &mut Announcer, log: impl Fn(&str)) -> Result<(), String> {
        let begun = Instant::now();
        let (mut last_possible, mut last_logged) = (begun, begun);
        loop {
            let (stage, is_final) = (Stage::after(begun.elapsed(), self.limit), announcer.is_forgotten());
            let before = self.moved;
            let round = self.round(stage).await;
            let moved = self.moved - before;
            match round.obstacle {
                Some(obstacle @ (Obstacle::NoServer(_) | Obstacle::NoTarget)) => {
                    let reason = self.describe(obstacle);
                    if last_possible.elapsed() >= self.patience {
                        return Err(reason);
                    }
                    self.last_error = Some(reason);
                }
                Some(Obstacle::Other(error)) => {
                    last_possible = Instant::now();
                    if self.last_error.replace(error.clone()).as_ref() != Some(&error) {
                        tracing::warn!(code = "drain_retrying", "cannot move messages yet: {error}");
                    }
                }
                None if round.is_empty && is_final => return Ok(()),
                None => {
                    (last_possible, self.last_error) = (Instant::now(), None);
                    if round.is_empty || (stage == Stage::Undelivered && moved < CAUGHT_UP) {
                        announcer.withdraw().await;
                    }
                    if last_logged.elapsed() >= PROGRESS_INTERVAL && !round.contents.is_empty() {
                        log(&self.progress(&round.contents, stage, moved));
                        last_logged = Instant::now();
                    }
                }
            }
            if stage == Stage::All {
                announcer.withdraw().await;
            }
            if moved == 0 {
                sleep(PAUSE).await;
            }
        }
    }

    fn progress(&self, left: &Contents, stage: Stage, moved_now: u64) -> String {
        let next = match stage {
            Stage::Idle if moved_now == 0 => Some(("consumers", Stage::undelivered_from(self.limit))),
            Stage::Undelivered if moved_now == 0 => Some(("running handlers", Stage::all_from(self.limit))),
            _ => None,
        };
        let waiting = next.map(|(whom, until)| format!("; waiting for {whom} until {until:?} after SIGTERM"));
        format!("draining: {} moved, {left} left{}", count(self.moved, "message"), waiting.unwrap_or_default())
    }

    /// The messages moved so far, except those of a move that is still running.
    pub(super) fn moved(&self) -> u64 {
        self.moved
    }

    /// The error of the last round, if it had one.
    pub(super) fn last_error(&self) -> Option<&str> {
        self.last_error.as_deref()
    }

    fn describe(&self, obstacle: Obstacle) -> String {
        match obstacle {
            Obstacle::NoServer(error) => format!("the server is unavailable ({error})"),
            Obstacle::NoTarget => self.peers.explain_absence(),
            Obstacle::Other(error) => error,
        }
    }

    async fn round(&mut self, stage: Stage) -> Round {
        let mut round = Round { contents: Contents::new(), is_empty: true, obstacle: None };
        if let Err(obstacle) = self.connect().await {
            return Round { obstacle: Some(obstacle), ..round };
        }
        let (address, lifetime) = (self.server.address(), self.limit.saturating_add(MARK_LIFETIME));
        let mut errors = Vec::new();
        // Every key space is marked before any is moved, because producers need time to notice a mark.
        for space in self.spaces.values_mut() {
            errors.extend(space.mark(address, lifetime).await.err());
        }
        for space in self.spaces.values_mut() {
            errors.extend(space.step(stage, &mut self.moved, &mut round).await.err());
        }
        round.obstacle = errors.first().map(|error| match error {
            Error::LastBroker(_) => Obstacle::NoTarget,
            Error::NoSuchBroker(broker) if broker == address => Obstacle::NoServer(error.to_string()),
            _ => Obstacle::Other(error.to_string()),
        });
        round
    }

    /// Makes sure that every key space has a client for the current fleet.
    async fn connect(&mut self) -> Result<(), Obstacle> {
        let announced = self.peers.announced();
        if announced != self.announced {
            (self.announced, self.spaces) = (announced, BTreeMap::new());
        }
        for space in self.server.key_spaces().await.map_err(|error| Obstacle::NoServer(error.to_string()))? {
            if let Entry::Vacant(entry) = self.spaces.entry(space) {
                let client = connect_quietly(self.peers.fleet(&self.announced).key_space(entry.key())).await;
                entry.insert(Space::new(&client.map_err(|failure| Obstacle::Other(failure.in_one_line()))?));
            }
        }
        Ok(())
    }
}

/// The drain of one database and namespace.
struct Space {
    admin: Admin,
    /// `None` after an error. A new drain restores a lost mark, and does not wait for the target of a partly moved key.
    drain: Option<Drain>,
    has_copied_settings: bool,
}

impl Space {
    fn new(client: &Client) -> Self {
        drop(tokio::spawn(log_refusals(client.diagnostics())));
        Self { admin: client.admin(), drain: None, has_copied_settings: false }
    }

    async fn mark(&mut self, address: &Endpoint, lifetime: Duration) -> Result<(), Error> {
        if self.drain.is_none() {
            self.drain = Some(self.admin.drain_for_shutdown(address, lifetime).await?);
        }
        Ok(())
    }

    async fn step(&mut self, stage: Stage, moved: &mut u64, round: &mut Round) -> Result<(), Error> {
        let Some(drain) = self.drain.take() else { return Ok(()) };
        *moved += match stage {
            Stage::Idle => drain.move_idle().await?,
            Stage::Undelivered => drain.move_undelivered().await?,
            Stage::All => drain.move_all().await?,
        };
        let now = drain.look().await?;
        round.contents.add(&now, &self.admin.take_coverage(), drain.unrecognized_keys());
        round.is_empty &= now.is_empty();
        // Messages come first, so this waits until only consumers have work left.
        if now.left.iter().all(|left| left.consumed) && !std::mem::replace(&mut self.has_copied_settings, true) {
            copy_topic_settings(&drain).await;
        }
        self.drain = Some(drain);
        Ok(())
    }
}

/// Logs the targets that refuse messages. A move fails only if it could move nothing at all.
async fn log_refusals(mut diagnostics: Diagnostics) {
    // Each new drain repeats its predecessor's warnings.
    let mut logged = BTreeSet::new();
    while let Some(diagnostic) = diagnostics.next().await {
        let is_refusal = matches!(diagnostic.code(), "drain_target_failed" | "drain_message_refused");
        if is_refusal && logged.insert(diagnostic.message().to_string()) {
            tracing::warn!(code = diagnostic.code(), "{}", diagnostic.message());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_time_limit_has_all_three_stages() {
        let stage = |ms, limit_s| Stage::after(Duration::from_millis(ms), Duration::from_secs(limit_s));
        for (limit_s, undelivered_ms, all_ms) in [(600, 20_000, 590_000), (60, 20_000, 50_000), (4, 2_000, 3_000)] {
            assert_eq!(stage(undelivered_ms - 1, limit_s), Stage::Idle);
            assert_eq!(stage(undelivered_ms, limit_s), Stage::Undelivered);
            assert_eq!(stage(all_ms - 1, limit_s), Stage::Undelivered);
            assert_eq!(stage(all_ms, limit_s), Stage::All);
        }
    }
}
