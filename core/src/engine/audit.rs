//! Consistency checks for tests: recounts the engine's state and compares it with its counters.

use alloc::format;
use alloc::string::String;

use super::{Engine, Life};
use crate::audit::{holds, same};
use crate::effect::Timer;
use crate::id::BrokerId;
use crate::timers::TimerSlot;

/// The size of an engine's state according to its counters. [`Engine::audit`] verifies them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// Brokers, including departed ones.
    pub brokers: usize,
    /// Connections, including those that are still connecting.
    pub connections: usize,
    /// Accepted operations that have not finished.
    pub ops: usize,
    /// Operations that wait for a broker.
    pub backlog_ops: usize,
    /// The total size of the waiting operations, in bytes.
    pub backlog_bytes: u64,
    /// Messages in flight.
    pub deliveries: usize,
    /// Registered timers, armed or not.
    pub timers: usize,
}

impl Engine {
    /// Recounts the engine's state and compares it with its counters and limits, in time proportional to that state.
    ///
    /// This is for tests and simulators and needs the feature `mutants`. Call it between inputs, after draining the
    /// outputs.
    ///
    /// # Errors
    ///
    /// Returns the first mismatch: its clause (`backlog`, `connections`, `credit`, `fleet`, `rotation` or `timers`), a
    /// colon, the quantity and the difference.
    #[doc(hidden)]
    pub fn audit(&self) -> Result<(), String> {
        self.producer.audit(&self.config.limits)?;
        self.brokers.links.audit()?;
        self.consumers.audit()?;
        self.lists.audit()?;
        self.caller.audit()?;
        self.servers.audit()?;
        self.brokers.fleet.audit(&self.config)?;
        self.audit_timers()?;
        if self.life == Life::Stopped {
            // Effects are no longer routed, so the machines may disagree with each other.
            return Ok(());
        }
        self.brokers.placement.audit()?;
        self.producer.audit_key_queues(|key| self.brokers.placement.is_home_open(key))?;
        self.audit_brokers()
    }

    /// Returns the size of the engine's state. Only counting the timers takes more than constant time.
    #[doc(hidden)]
    #[must_use]
    pub fn footprint(&self) -> Footprint {
        let (backlog_ops, backlog_bytes) = self.producer.backlog();
        Footprint {
            brokers: self.brokers.fleet.member_count(),
            connections: self.brokers.links.connection_count(),
            ops: self.producer.op_count(),
            backlog_ops,
            backlog_bytes,
            deliveries: self.consumers.delivery_count() + self.lists.delivery_count() + self.servers.delivery_count(),
            timers: self.timers.registered().count(),
        }
    }

    /// Checks that every timer has a live owner that refers to it.
    fn audit_timers(&self) -> Result<(), String> {
        for (slot, timer) in self.timers.registered() {
            let is_owned = self.owns_timer(timer, slot);
            holds("timers", is_owned, || format!("{slot:?} is for {timer:?}, which is gone or has another"))?;
        }
        same("timers", "armed", self.timers.len(), self.timers.armed_recount())
    }

    fn owns_timer(&self, timer: Timer, slot: TimerSlot) -> bool {
        match timer {
            Timer::Liveness(_) | Timer::AdmissionReport => self.brokers.fleet.owns_timer(timer, slot),
            Timer::Conn(_) | Timer::Link(_) | Timer::ReaderDial(..) => self.brokers.links.owns_timer(timer, slot),
            Timer::Departure(broker) => self.brokers.departures.owns_timer(broker, slot),
            Timer::Memory(broker) => self.brokers.placement.owns_timer(broker, slot),
            Timer::Home(broker) => self.brokers.placement.owns_home_timer(broker, slot),
            Timer::Draining(broker) => self.brokers.draining.owns_timer(broker, slot),
            Timer::Duplicates => self.brokers.duplicates.owns_timer(slot),
            Timer::Backlog | Timer::Replication | Timer::Journal(_) | Timer::SendReports | Timer::IdleTopics => {
                self.producer.owns_timer(slot)
            }
            Timer::Renew(_) | Timer::Claim(_) | Timer::Handler(_) | Timer::Agenda(_) | Timer::Stop(_) => {
                self.consumers.owns_timer(timer, slot)
            }
            Timer::List(sub) => self.lists.owns_timer(sub, slot),
            Timer::Calls => self.caller.owns_timer(slot),
            Timer::Serve(sub) => self.servers.owns_timer(sub, slot),
            Timer::Broadcast(broker) => self.broadcasts.owns_timer(broker, slot),
            Timer::Announce => self.announcer.as_ref().is_some_and(|announcer| announcer.owns_timer(slot)),
            Timer::Roster => self.bootstrap.as_ref().is_some_and(|bootstrap| bootstrap.owns_timer(slot)),
            Timer::Stalls => self.stalls.owns_timer(slot),
            Timer::Shutdown => {
                matches!(self.life, Life::Stopping(of) if of.owns_timer(slot)) || self.life == Life::Stopped
            }
        }
    }

    /// Checks that the machines know the fleet's brokers and no others.
    fn audit_brokers(&self) -> Result<(), String> {
        let members = self.brokers.fleet.member_count();
        let known = |who: &str, broker: BrokerId| {
            holds("fleet", self.brokers.fleet.contains(broker), || {
                format!("{broker:?} is gone, and still known to {who}")
            })
        };
        self.brokers.links.brokers().try_for_each(|broker| known("the connections", broker))?;
        self.brokers.placement.brokers().try_for_each(|broker| known("the rotation", broker))?;
        self.brokers.departures.brokers().try_for_each(|broker| known("the departures", broker))?;
        self.producer.contacts().try_for_each(|broker| known("the producer", broker))?;
        self.consumers.contacts().try_for_each(|broker| known("a consumer", broker))?;
        self.lists.contacts().try_for_each(|broker| known("a consumer of a list", broker))?;
        self.caller.contacts().try_for_each(|broker| known("the caller", broker))?;
        self.servers.contacts().try_for_each(|broker| known("a server", broker))?;
        self.broadcasts.contacts().try_for_each(|broker| known("a listener", broker))?;
        same("fleet", "members with connections", self.brokers.links.brokers().count(), members)?;
        same("fleet", "members in the rotation's table", self.brokers.placement.brokers().count(), members)
    }
}
