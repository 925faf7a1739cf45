//! Stopping the engine: the grace period, then closing connections and abandoning unfinished work.

use core::time::Duration;

use super::{Engine, Life};
use crate::effect::{Effect, Route, Timer};
use crate::id::BrokerId;
use crate::mutant::Mutant;
use crate::output::{Event, Output};
use crate::time::{Mono, Now};
use crate::timers::TimerSlot;

/// The time after the grace period for flushing settlements, and for the replies to commands in flight.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// The progress of a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shutdown {
    timer: TimerSlot,
    grace_end: Mono,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Accepted operations go on as before the shutdown.
    Sending,
    /// All have finished, and the producer checks that no failover has overtaken them.
    Verifying,
    /// The grace period is over.
    Flushing,
}

impl Shutdown {
    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn owns_timer(self, slot: TimerSlot) -> bool {
        self.timer == slot
    }
}

impl Engine {
    /// Starts a graceful shutdown. The engine rejects new work, stops its subscriptions, and gives deliveries and accepted
    /// operations `grace` to finish. Sends and calls that still wait for a broker then fail, and settlements and commands in
    /// flight get up to 3 s more. Keep driving the engine until [`Event::Stopped`] arrives.
    pub fn shutdown(&mut self, now: Now, grace: Duration) {
        self.shutdown_by(now, now.mono.max(self.now.mono) + grace);
    }

    /// Stops with a grace period that ends, or has ended, at `until`.
    pub(crate) fn shutdown_by(&mut self, now: Now, until: Mono) {
        self.with(now, |engine, now| {
            if engine.life != Life::Running {
                return;
            }
            let grace = until.since(now.mono);
            let timer = engine.timers.register(Timer::Shutdown);
            engine.timers.arm(timer, until.max(now.mono));
            engine.life = Life::Stopping(Shutdown { timer, grace_end: until, phase: Phase::Sending });
            engine.caller.close();
            let (producer, mut cx) = engine.lend_producer();
            producer.close();
            // Shortens the wait for the successor of an unreachable primary.
            producer.verify_sends(&mut cx);
            if grace.is_zero() || engine.config.is_mutant(Mutant::StopFailsBacklog) {
                engine.end_grace();
            }
            let (consumers, mut cx) = engine.lend_consumers();
            consumers.stop(grace, &mut cx);
            let (lists, mut cx) = engine.lend_lists();
            lists.stop(grace, &mut cx);
            let (servers, mut cx) = engine.lend_servers();
            servers.stop(grace, &mut cx);
            let (broadcasts, mut cx) = engine.lend_broadcasts();
            broadcasts.stop(&mut cx);
            if let Some((announcer, mut cx)) = engine.lend_announcer() {
                announcer.on_stop(&mut cx);
            }
            engine.update_listing();
        });
    }

    #[cfg(feature = "std")]
    pub(crate) fn has_stopped(&self) -> bool {
        self.life == Life::Stopped
    }

    pub(super) fn on_shutdown_timer(&mut self) {
        match self.life {
            Life::Stopping(Shutdown { phase: Phase::Flushing, .. }) => self.finish(),
            _ => self.end_grace(),
        }
    }

    pub(super) fn finish_if_idle(&mut self) {
        let Life::Stopping(shutdown) = &mut self.life else { return };
        let phase = shutdown.phase;
        if phase == Phase::Sending && !self.producer.has_unresolved() {
            shutdown.phase = Phase::Verifying;
            let (producer, mut cx) = self.lend_producer();
            producer.verify_sends(&mut cx);
        }
        let no_subscriptions = self.consumers.is_empty() && self.lists.is_empty() && self.servers.is_empty();
        let is_idle = self.producer.is_idle() && self.caller.is_idle() && no_subscriptions;
        let is_withdrawing = self.bootstrap.as_ref().is_some_and(|bootstrap| bootstrap.is_withdrawing(self.now.mono));
        let is_done =
            is_idle && !is_withdrawing && (phase == Phase::Flushing || !self.producer.is_verifying(self.now.mono));
        if is_done || self.config.is_mutant(Mutant::StopsAtOnce) {
            self.end_grace();
            self.finish();
        }
    }

    fn end_grace(&mut self) {
        let Life::Stopping(shutdown) = &mut self.life else { return };
        shutdown.phase = Phase::Flushing;
        self.timers.arm(shutdown.timer, (shutdown.grace_end + FLUSH_TIMEOUT).max(self.now.mono));
        if self.config.is_mutant(Mutant::StopNever) {
            self.timers.disarm(shutdown.timer);
        }
        let (producer, mut cx) = self.lend_producer();
        producer.end_grace(&mut cx);
        let (caller, mut cx) = self.lend_caller();
        caller.end_grace(&mut cx);
    }

    fn finish(&mut self) {
        let all: alloc::vec::Vec<BrokerId> = self.brokers.fleet.iter().map(|(id, _)| id).collect();
        for broker in all {
            let (links, mut cx) = self.lend_links();
            links.close(broker, &mut cx);
        }
        let (links, mut cx) = self.lend_links();
        links.end_visits(&mut cx);
        // Only pending operations and calls still need a result: those that were sent are ambiguous.
        while let Some(effect) = self.effects.pop_front() {
            match effect {
                Effect::Orphan {
                    broker,
                    route: route @ (Route::Op(_) | Route::Replicated(..) | Route::Ask(_)),
                    sent,
                } => self.on_orphan(broker, route, sent),
                Effect::Report(diagnostic) => self.diagnostics.push(*diagnostic),
                _ => {}
            }
        }
        let (producer, mut cx) = self.lend_producer();
        producer.abandon(&mut cx);
        let (consumers, mut cx) = self.lend_consumers();
        consumers.abandon(&mut cx);
        let (lists, mut cx) = self.lend_lists();
        lists.abandon(&mut cx);
        let (caller, mut cx) = self.lend_caller();
        caller.abandon(&mut cx);
        let (servers, mut cx) = self.lend_servers();
        servers.abandon(&mut cx);
        while let Some(effect) = self.effects.pop_front() {
            if let Effect::Report(diagnostic) = effect {
                self.diagnostics.push(*diagnostic);
            }
        }
        self.stalls.finish().for_each(|recovery| self.diagnostics.push(recovery));
        // A stopped engine has nothing to flush.
        self.unflushed = false;
        self.life = Life::Stopped;
        self.out.push_back(Output::Event(Event::Stopped));
    }
}
