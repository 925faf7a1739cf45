//! Split borrows: lends out one state machine together with its context, but no other machine.

use super::Engine;
use crate::effect::Cx;
use crate::machine::announcer::Announcer;
use crate::machine::bootstrap::Bootstrap;
use crate::machine::broadcast::Broadcasts;
use crate::machine::call::caller::Caller;
use crate::machine::call::server::Servers;
use crate::machine::consumer::Consumers;
use crate::machine::departure::Departures;
use crate::machine::draining::Draining;
use crate::machine::duplicates::Duplicates;
use crate::machine::fleet::Fleet;
use crate::machine::link::Links;
use crate::machine::list::consumer::Lists;
use crate::machine::placement::Placement;
use crate::machine::producer::Producer;
use crate::machine::stalls::Stalls;
use crate::session::Balancer;

/// Builds the context: the engine's fields that a machine may use.
macro_rules! cx {
    ($engine:expr) => {
        Cx {
            now: $engine.now,
            config: &$engine.config,
            timers: &mut $engine.timers,
            out: &mut $engine.out,
            effects: &mut $engine.effects,
            stats: &mut $engine.stats,
        }
    };
}

/// Defines methods that borrow one machine and its context.
macro_rules! lend {
    ($($lend:ident => $($field:ident).+: $kind:ty;)*) => {
        impl Engine {$(
            pub(super) fn $lend(&mut self) -> (&mut $kind, Cx<'_>) {
                (&mut self.$($field).+, cx!(self))
            }
        )*}
    };
}

lend! {
    lend_fleet => brokers.fleet: Fleet;
    lend_links => brokers.links: Links;
    lend_placement => brokers.placement: Placement;
    lend_departures => brokers.departures: Departures;
    lend_draining => brokers.draining: Draining;
    lend_duplicates => brokers.duplicates: Duplicates;
    lend_producer => producer: Producer;
    lend_consumers => consumers: Consumers;
    lend_lists => lists: Lists;
    lend_caller => caller: Caller;
    lend_servers => servers: Servers;
    lend_broadcasts => broadcasts: Broadcasts;
    lend_stalls => stalls: Stalls;
}

impl Engine {
    /// Lends placement together with the rotation of the next waiting send.
    pub(super) fn lend_placement_of_sends(&mut self) -> (&mut Placement, &mut Balancer, Cx<'_>) {
        (&mut self.brokers.placement, self.producer.balancer(), cx!(self))
    }

    pub(super) fn lend_placement_of_replicated(&mut self) -> (&mut Placement, &mut Producer, Cx<'_>) {
        (&mut self.brokers.placement, &mut self.producer, cx!(self))
    }

    pub(super) fn lend_placement_of_calls(&mut self) -> (&mut Placement, &mut Caller, Cx<'_>) {
        (&mut self.brokers.placement, &mut self.caller, cx!(self))
    }

    pub(super) fn lend_links_of_fleet(&mut self) -> (&mut Links, &Fleet, Cx<'_>) {
        (&mut self.brokers.links, &self.brokers.fleet, cx!(self))
    }

    pub(super) fn lend_bootstrap(&mut self) -> Option<(&mut Bootstrap, Cx<'_>)> {
        Some((self.bootstrap.as_mut()?, cx!(self)))
    }

    pub(super) fn lend_announcer(&mut self) -> Option<(&mut Announcer, Cx<'_>)> {
        Some((self.announcer.as_mut()?, cx!(self)))
    }
}
