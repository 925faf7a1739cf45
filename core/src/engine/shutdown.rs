//! Stopping the engine: the grace period, then closing connections and abandoning unfinished work.

use core::time::Duration;

use super::{Engine, Life};
use crate::effect::{Effect, Route, Timer};
use crate::id::BrokerId;
use crate::mutant::Mutant;
use crate::output::{Event, Output};
use crate::time::{Mono, Now};

/// The time that consumers have to flush settlements after the grace period.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

impl Engine {
    /// Starts a graceful shutdown. The engine rejects new work, stops its subscriptions, and gives work in flight
    /// `grace` to finish, plus up to 3 s to flush settlements. Keep driving the engine until [`Event::Stopped`]
    /// arrives.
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
            let slot = engine.timers.register(Timer::Shutdown);
            // Handlers may use the whole grace period, and their settlements are flushed after it.
            if !engine.config.is_mutant(Mutant::StopNever) {
                engine.timers.arm(slot, (until + FLUSH_TIMEOUT).max(now.mono));
            }
            engine.life = Life::Stopping(slot);
            let (producer, mut cx) = engine.lend_producer();
            producer.stop(&mut cx);
            let (consumers, mut cx) = engine.lend_consumers();
            consumers.stop(grace, &mut cx);
            let (lists, mut cx) = engine.lend_lists();
            lists.stop(grace, &mut cx);
            let (caller, mut cx) = engine.lend_caller();
            caller.stop(&mut cx);
            let (servers, mut cx) = engine.lend_servers();
            servers.stop(grace, &mut cx);
            let (broadcasts, mut cx) = engine.lend_broadcasts();
            broadcasts.stop(&mut cx);
            if let Some((announcer, mut cx)) = engine.lend_announcer() {
                announcer.on_stop(&mut cx);
            }
        });
    }

    #[cfg(feature = "std")]
    pub(crate) fn has_stopped(&self) -> bool {
        self.life == Life::Stopped
    }

    pub(super) fn finish_if_idle(&mut self) {
        let no_subscriptions = self.consumers.is_empty() && self.lists.is_empty() && self.servers.is_empty();
        let is_idle = self.producer.is_idle() && self.caller.is_idle() && no_subscriptions;
        if is_idle || self.config.is_mutant(Mutant::StopsAtOnce) {
            self.finish();
        }
    }

    pub(super) fn finish(&mut self) {
        if self.life == Life::Stopped {
            return;
        }
        let all: alloc::vec::Vec<BrokerId> = self.brokers.fleet.iter().map(|(id, _)| id).collect();
        for broker in all {
            let (links, mut cx) = self.lend_links();
            links.close(broker, &mut cx);
        }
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
