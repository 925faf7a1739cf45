//! Addresses that the configuration or the roster keeps in the fleet. They need no announcements, and outlast a `down`.

use super::member::{Location, Removed, Source, State};
use super::{Fleet, millis};
use crate::config::{Endpoint, Placement};
use crate::effect::{Cx, Effect, Standing};
use crate::output::BrokerChange;

impl Fleet {
    /// Applies an address's standing in the roster. Returns `false` if the fleet has no room for it.
    pub(crate) fn on_listed(&mut self, address: &Endpoint, standing: Standing, cx: &mut Cx<'_>) -> bool {
        let known = self.index.by_address(address.into(), &self.members);
        let change = match standing {
            Standing::Member => {
                known.into_iter().for_each(|broker| cx.effect(Effect::RedialEarly(broker)));
                return self.pin(address, Source::Roster, cx);
            }
            Standing::ReadOnly if known.is_none() && !self.pin(address, Source::Roster, cx) => return false,
            Standing::ReadOnly | Standing::Withdrawn => BrokerChange::Withdrawn,
            Standing::Expired(silence) => BrokerChange::Expired { silent_ms: millis(silence) },
        };
        self.unpin(address, Source::Roster, change, cx);
        true
    }

    /// Makes an address a member that does not expire. Returns false if the fleet is full.
    pub(super) fn pin(&mut self, address: &Endpoint, source: Source, cx: &mut Cx<'_>) -> bool {
        let Some(broker) = self.index.by_address(address.into(), &self.members) else {
            let has_room = self.members.len() < cx.config.limits.brokers as usize;
            if has_room {
                let mut location = Location::new(address.clone(), false);
                location.set_pinned(source, true);
                self.join(location, cx);
            }
            return has_room;
        };
        let Some(member) = self.members.get_mut(broker) else { return false };
        if let Some(location) = member.location_mut(address.into()) {
            location.set_pinned(source, true);
        }
        if member.state == State::Leaving {
            self.rejoin(broker, cx);
            cx.effect(Effect::RedialEarly(broker));
        }
        true
    }

    /// Removes a pinned address, unless it is also announced or has another source.
    pub(super) fn unpin(&mut self, address: &Endpoint, source: Source, change: BrokerChange, cx: &mut Cx<'_>) {
        let Some(broker) = self.index.by_address(address.into(), &self.members) else { return };
        let Some(member) = self.members.get_mut(broker) else { return };
        if !member.location_mut(address.into()).is_some_and(|location| location.set_pinned(source, false)) {
            return;
        }
        if member.locations().any(Location::is_alive) {
            let mut removed = Removed::default();
            member.drop_dead_alternatives(&mut removed);
            self.unindex(broker, &removed);
            self.drop_surplus_alternatives(broker, cx);
            return self.advance(broker, cx);
        }
        // A connected name is later merged with its server's address. Strict placement hashes the address under which a
        // member joined, so in that mode the name must be removed now.
        let is_obsolete = !member.ready || cx.config.placement == Placement::Strict;
        self.depart(broker, change, cx);
        if is_obsolete && source == Source::Configuration && matches!(address, Endpoint::Name(..)) {
            cx.effect(Effect::Forget(broker));
        }
    }
}
