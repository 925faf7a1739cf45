//! Routes between the machine that follows the roster, the fleet, the connections and the announcer.

use super::{Engine, Life};
use crate::command::Command;
use crate::config::Endpoint;
use crate::effect::{Cx, Standing};
use crate::machine::bootstrap::Bootstrap;
use crate::machine::stalls::{Activity, Step};
use crate::output::UnreadyReason;

impl Engine {
    /// Connects to the bootstrap addresses, or else to the configured brokers.
    pub(super) fn start_fleet(&mut self) {
        if self.bootstrap.is_some() {
            return self.follow_roster(|_, _| {});
        }
        let (fleet, mut cx) = self.lend_fleet();
        fleet.start(&mut cx);
    }

    /// Passes an input to the machine, if the engine has bootstrap addresses.
    pub(super) fn follow_roster(&mut self, input: impl FnOnce(&mut Bootstrap, &mut Cx<'_>)) {
        let is_running = self.life != Life::Stopped;
        let Some((bootstrap, mut cx)) = self.lend_bootstrap().filter(|_| is_running) else { return };
        input(bootstrap, &mut cx);
        bootstrap.advance(&mut cx);
        let (has_started, problem) = (bootstrap.has_started(), bootstrap.problem());
        // Fixed brokers join with the listed ones, so that they do not pass for the whole fleet.
        if has_started {
            let (fleet, mut cx) = self.lend_fleet();
            fleet.start(&mut cx);
        }
        match problem {
            Some(warning) => self.failed(Activity::Bootstrap, Step::Work, self.now.mono, warning),
            None => self.succeeded(Activity::Bootstrap, Step::Work),
        }
    }

    pub(super) fn on_listed(&mut self, address: &Endpoint, standing: Standing) {
        let (fleet, mut cx) = self.lend_fleet();
        if !fleet.on_listed(address, standing, &mut cx)
            && let Some((bootstrap, mut cx)) = self.lend_bootstrap()
        {
            bootstrap.on_fleet_full(address, &mut cx);
        }
    }

    pub(super) fn visit(&mut self, address: Endpoint, command: Option<Command>) {
        let access = self.access_of(&address);
        let (links, mut cx) = self.lend_links();
        match command {
            Some(command) => links.visit(address, access, command, &mut cx),
            None => links.end_visit(&address, &mut cx),
        }
    }

    /// Lists or withdraws the announced broker. Call it after each input of the announcer.
    pub(super) fn update_listing(&mut self) {
        let Some(announcer) = self.announcer.as_ref().filter(|_| self.bootstrap.is_some()) else { return };
        let Some(server) = self.fleet().next() else { return };
        let is_replica = server.unready.is_some_and(|why| why.reason == UnreadyReason::Replica);
        let replica_of = self.brokers.fleet.replica(server.id).filter(|_| is_replica).map(|it| it.store().clone());
        let store = announcer.announced_to().and(self.brokers.links.facts(server.id)).map(|facts| facts.store.clone());
        let address = announcer.address().clone();
        self.follow_roster(|bootstrap, cx| match store {
            Some(store) => bootstrap.on_up(&address, &store, cx),
            None => bootstrap.on_down(&address, replica_of.as_deref(), cx),
        });
    }
}
