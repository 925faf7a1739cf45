//! Reads a run's observations into its hash, its history and its timeline.

use super::history::{History, Origin};
use crate::draw::Film;
use crate::seen::{Host, TraceHash, What};
use crate::world::hosting::Hosting;

/// The hash after a process has run or written to a broker. Two runs differ from their first unequal checkpoint on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Checkpoint {
    pub(super) at: u64,
    pub(super) process: u32,
    hash: u64,
}

pub(super) struct Trace {
    hash: TraceHash,
    checkpoints: Vec<Checkpoint>,
    film: Film,
    /// The process whose command a broker executed last.
    executing: Option<u32>,
}

impl Trace {
    pub(super) fn new(world: &Hosting) -> Self {
        Self { hash: TraceHash::default(), checkpoints: Vec::new(), film: Film::new(world.plan()), executing: None }
    }

    /// Records that the tasks of a process have run.
    pub(super) fn on_turn(&mut self, at: u64, process: u32) {
        self.hash.word(at);
        self.hash.word(process.into());
        self.checkpoints.push(Checkpoint { at, process, hash: self.hash.value() });
    }

    /// Reads the world's new observations, and returns those that the run must react to.
    pub(super) fn read(&mut self, world: &mut Hosting, history: &mut History) -> Vec<What> {
        let mut notable = Vec::new();
        for seen in world.take_seen() {
            self.hash.seen(&seen);
            self.film.see(&seen);
            match (seen.host, seen.what) {
                (Host::Service(process), What::Wrote { .. }) => {
                    self.hash.word(world.written());
                    self.checkpoints.push(Checkpoint { at: seen.at, process, hash: self.hash.value() });
                }
                (_, What::Executed { line, .. }) => self.executing = world.owner(line),
                (_, What::Forgot(_)) => self.executing = None,
                (Host::Broker(server), What::Changed(change)) => {
                    let broker = world.broker_of(server);
                    history.see(Origin { at: seen.at, server, broker, process: self.executing }, &change);
                }
                (_, what @ (What::Gap(_) | What::Operated(_))) => notable.push(what),
                _ => {}
            }
        }
        // The brokers' changes show no trace of these problems.
        let is_shown = |code: &str| matches!(code, "sends_possibly_lost" | "sends_expired" | "debounce_without_key");
        for (process, warning) in world.take_diagnostics().iter().filter(|(_, of)| is_shown(of.code())) {
            history.note(
                world.now(),
                format!("{} reports {}: {}", history.name(*process), warning.code(), warning.message()),
            );
        }
        notable
    }

    pub(super) fn into_parts(self) -> (u64, Vec<Checkpoint>, Film) {
        (self.hash.value(), self.checkpoints, self.film)
    }
}
