//! Gives the drain of `--drain-on-stop` its clock and connections, and logs its progress.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use flota_core::driver::on_stop::{Host, Obstacle, StopDrain};
use flota_core::driver::{Admin, KeySpace};
use flota_tokio::{Diagnostics, Endpoint};

use super::contents::Contents;
use super::log;
use super::peers::Peers;
use super::server::{Server, connect_quietly};
use super::shutdown::Announcer;
use crate::output::count;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Drainer<'a> {
    server: &'a Server,
    peers: &'a Peers,
    announcer: &'a mut Announcer,
    begun: Instant,
    /// The announced brokers that the drain's clients connect to.
    announced: Vec<Endpoint>,
    logged_at: Instant,
    last_obstacle: Option<Obstacle>,
    json: bool,
}

impl<'a> Drainer<'a> {
    pub(super) fn new(server: &'a Server, peers: &'a Peers, announcer: &'a mut Announcer, json: bool) -> Self {
        let begun = Instant::now();
        Self { server, peers, announcer, begun, announced: Vec::new(), logged_at: begun, last_obstacle: None, json }
    }

    /// The error of the last round, if it had one.
    pub(super) fn explain(&self, drain: &StopDrain) -> Option<String> {
        Some(match drain.obstacle()? {
            Obstacle::NoServer(error) => match drain.failover() {
                Some(state) => format!("a failover ended the drain: {state}; the broker continues on its new primary"),
                None => format!("the server is unavailable ({error})"),
            },
            Obstacle::NoTarget => self.peers.explain_absence(),
            Obstacle::NoRoom(error) | Obstacle::Other(error) => error.clone(),
        })
    }
}

impl Host for Drainer<'_> {
    fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }

    async fn sleep(&mut self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    async fn withdraw(&mut self) {
        self.announcer.withdraw().await;
    }

    async fn key_spaces(&mut self) -> Result<BTreeSet<KeySpace>, Obstacle> {
        self.server.key_spaces().await.map_err(|error| Obstacle::NoServer(error.to_string()))
    }

    fn has_new_fleet(&mut self, is_moving: bool) -> bool {
        let announced = self.peers.announced();
        // A new broker may have replaced a target, so it cannot wait for the end of a move.
        let has_new = announced.iter().any(|address| !self.announced.contains(address));
        let has_changed = has_new || (announced != self.announced && !is_moving);
        if has_changed {
            self.announced = announced;
        }
        has_changed
    }

    async fn connect(&mut self, space: &KeySpace) -> Result<Admin, Obstacle> {
        let client = connect_quietly(self.peers.fleet(&self.announced).key_space(space)).await;
        let client = client.map_err(|failure| Obstacle::Other(failure.in_one_line()))?;
        drop(tokio::spawn(log_warnings(client.diagnostics())));
        Ok(client.admin())
    }

    fn on_round(&mut self, drain: &StopDrain) {
        let (before, left) =
            (std::mem::replace(&mut self.last_obstacle, drain.obstacle().cloned()), Contents::of(drain));
        match &self.last_obstacle {
            Some(Obstacle::NoRoom(error) | Obstacle::Other(error)) if before != self.last_obstacle => {
                tracing::warn!(code = "drain_retrying", "cannot move messages yet: {error}");
            }
            None if self.logged_at.elapsed() >= PROGRESS_INTERVAL && !left.is_empty() => {
                let waiting =
                    drain.awaited().map(|(whom, until)| format!("; waiting for {whom} until {until:?} after SIGTERM"));
                let moved = count(drain.moved(), "message");
                log(&format!("draining: {moved} moved, {left} left{}", waiting.unwrap_or_default()), self.json);
                self.logged_at = Instant::now();
            }
            _ => {}
        }
    }
}

/// Logs the brokers that refuse messages or do not answer. A move fails only if it could move nothing at all.
async fn log_warnings(mut diagnostics: Diagnostics) {
    // Each new drain repeats its predecessor's warnings.
    let mut logged = BTreeSet::new();
    while let Some(diagnostic) = diagnostics.next().await {
        let is_ours = matches!(
            diagnostic.code(),
            "drain_target_failed"
                | "drain_message_refused"
                | "drain_no_room"
                | "drain_peer_missed"
                | "drain_two_primaries"
                | "drain_stream_written"
                | "stream_forbidden"
        );
        if is_ours && logged.insert(diagnostic.message().to_string()) {
            let remedy = diagnostic.remedy().map(|remedy| format!("; {remedy}")).unwrap_or_default();
            tracing::warn!(code = diagnostic.code(), "{}{remedy}", diagnostic.message());
        }
    }
}
