//! Lending: a machine gets everything it may touch, and no other machine.

use super::Engine;
use crate::announcer::Announcer;
use crate::broadcast::Broadcasts;
use crate::call::caller::Caller;
use crate::call::server::Servers;
use crate::departure::Departures;
use crate::draining::Draining;
use crate::duplicates::Duplicates;
use crate::effect::Cx;
use crate::fleet::Fleet;
use crate::link::Links;
use crate::list::consumer::Lists;
use crate::placement::Placement;
use crate::stalls::Stalls;
use crate::topic::consumer::Consumers;
use crate::topic::producer::Producer;

/// Everything that a machine may touch besides itself.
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

/// Lends a machine together with that.
macro_rules! lend {
    ($($lend:ident => $machine:ident: $kind:ty;)*) => {
        impl Engine {$(
            pub(super) fn $lend(&mut self) -> (&mut $kind, Cx<'_>) {
                (&mut self.$machine, cx!(self))
            }
        )*}
    };
}

lend! {
    lend_fleet => fleet: Fleet;
    lend_links => links: Links;
    lend_placement => placement: Placement;
    lend_departures => departures: Departures;
    lend_draining => draining: Draining;
    lend_duplicates => duplicates: Duplicates;
    lend_producer => producer: Producer;
    lend_consumers => consumers: Consumers;
    lend_lists => lists: Lists;
    lend_caller => caller: Caller;
    lend_servers => servers: Servers;
    lend_broadcasts => broadcasts: Broadcasts;
    lend_stalls => stalls: Stalls;
}

impl Engine {
    pub(super) fn lend_announcer(&mut self) -> Option<(&mut Announcer, Cx<'_>)> {
        Some((self.announcer.as_mut()?, cx!(self)))
    }
}
