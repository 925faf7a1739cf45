//! The drain that `--drain-on-stop` runs on SIGTERM.
//!
//! Consumers get the first part of the time, because consuming a message is cheaper than moving it and keeps its order.
//! The broker is announced until its list queues have been moved: `@imqueue` clients ignore the drain mark and stop only
//! on `down`, and version 2 then deletes its queues on that broker.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::{Duration, Instant};

use flota_core::driver::{Error, KeySpace};
use flota_tokio::Endpoint;
use tokio::time::sleep;

use super::contents::Contents;
use super::peers::Peers;
use super::server::{Server, connect_quietly};
use super::shutdown::Announcer;
use super::space::Space;
use crate::commands::drain::explain;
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

/// Which messages are moved; see the `move_*` methods of [`Drain`](flota_core::driver::Drain).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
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
    /// Whether the last complete round found that no producer can still send to the broker.
    is_quiet: bool,
    has_target: bool,
}

impl<'a> Drainer<'a> {
    /// `interval` is the time between announcements.
    pub(super) fn new(server: &'a Server, peers: &'a Peers, limit: Duration, interval: Duration) -> Self {
        let patience = PATIENCE.max(interval.saturating_mul(2));
        let (announced, spaces) = (Vec::new(), BTreeMap::new());
        Self {
            server,
            peers,
            limit,
            patience,
            announced,
            spaces,
            moved: 0,
            last_error: None,
            is_quiet: false,
            has_target: true,
        }
    }

    /// Drains until the broker is empty, or returns the reason for giving up. The caller enforces the time limit.
    pub(super) async fn run(&mut self, announcer: &mut Announcer, log: impl Fn(&str)) -> Result<(), String> {
        let begun = Instant::now();
        let (mut last_possible, mut last_logged, mut moved) = (begun, begun, 0);
        let (mut is_alone, is_short) = (false, self.limit < PRODUCERS_NOTICE + FINAL_STAGE);
        loop {
            let (stage, is_final) = (Stage::after(begun.elapsed(), self.limit), announcer.is_forgotten());
            let before = self.moved;
            let hurries = is_alone || (is_short && stage != Stage::Idle);
            let round = self.round(stage, hurries, moved > 0).await;
            moved = self.moved - before;
            match round.obstacle {
                // Without a target, an empty broker only has to outlast its producers.
                Some(Obstacle::NoTarget) if round.contents.is_empty() && last_possible.elapsed() >= self.patience => {
                    self.last_error = None;
                    if round.is_empty && is_final {
                        return self.peers.check_none_is_silent();
                    }
                    is_alone = true;
                    announcer.withdraw().await;
                }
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

    /// Why the broker's disk must be kept even if it is empty now, after the drain has ended early.
    pub(super) fn doubt(&self) -> Option<String> {
        if !self.is_quiet {
            return Some("producers can still send to it".into());
        }
        let is_saved = if self.has_target {
            self.spaces.values().all(Space::has_copied_settings)
        } else {
            self.peers.check_none_is_silent().is_ok()
        };
        (!is_saved).then(|| "its groups could not be compared with those of another broker".into())
    }

    /// The error of the last round, if it had one.
    pub(super) fn last_error(&self) -> Option<&str> {
        self.last_error.as_deref()
    }

    fn describe(&self, obstacle: Obstacle) -> String {
        match obstacle {
            Obstacle::NoServer(error) => {
                match self.spaces.values().find_map(|space| space.failover_of(self.server.address())) {
                    Some(state) => {
                        format!("a failover ended the drain: {state}; the broker continues on its new primary")
                    }
                    None => format!("the server is unavailable ({error})"),
                }
            }
            Obstacle::NoTarget => self.peers.explain_absence(),
            Obstacle::Other(error) => error,
        }
    }

    /// With `hurries`, the round disconnects the producers instead of waiting for them to notice the mark.
    async fn round(&mut self, stage: Stage, hurries: bool, is_moving: bool) -> Round {
        let mut round = Round { contents: Contents::new(), is_empty: false, obstacle: None };
        if let Err(obstacle) = self.connect(is_moving).await {
            return Round { obstacle: Some(obstacle), ..round };
        }
        let (address, lifetime) = (self.server.address(), self.limit.saturating_add(MARK_LIFETIME));
        let mut errors = Vec::new();
        // Every key space is marked before any is moved, because producers need time to notice a mark.
        for space in self.spaces.values_mut() {
            errors.extend(space.mark(address, lifetime).await.err());
        }
        for space in self.spaces.values_mut() {
            if hurries {
                errors.extend(space.disconnect_producers().await.err());
            }
            errors.extend(space.step(stage, &mut self.moved, &mut round.contents).await.err());
        }
        self.is_quiet = self.spaces.values().all(Space::is_quiet);
        round.is_empty = self.is_quiet && round.contents.is_empty();
        // Any other error leaves the count incomplete, so it comes first.
        errors.sort_by_key(|error| matches!(error, Error::LastBroker(_)));
        round.obstacle = errors.first().map(|error| match error {
            Error::LastBroker(_) => Obstacle::NoTarget,
            Error::NoSuchBroker(broker) if broker == address => Obstacle::NoServer(error.to_string()),
            _ => Obstacle::Other(explain(error, address)),
        });
        self.has_target = !matches!(round.obstacle, Some(Obstacle::NoTarget));
        round
    }

    /// Makes sure that every key space has a client for the current fleet.
    async fn connect(&mut self, is_moving: bool) -> Result<(), Obstacle> {
        let announced = self.peers.announced();
        // A new drain does not know which keys are partly moved. But a new broker may have replaced a target.
        let has_new = announced.iter().any(|address| !self.announced.contains(address));
        if has_new || (announced != self.announced && !is_moving) {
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
