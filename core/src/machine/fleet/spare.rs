//! Lets an announced broker take the place of a departed one when the fleet is full.
//!
//! Only a broker that has long been empty gives way. Otherwise a forged `down` and a forged `up` could evict a broker
//! with messages.

use alloc::collections::BTreeSet;

use super::member::Location;
use super::{Fleet, Member};
use crate::effect::{Cx, Effect};
use crate::id::BrokerId;

#[derive(Default)]
pub(super) struct Spares {
    /// The departed members that may be forgotten early.
    brokers: BTreeSet<BrokerId>,
    /// The address that joins when a member is forgotten. It is set only until the effects of its datagram are routed.
    newcomer: Option<Location>,
}

impl Spares {
    pub(super) fn any(&self) -> bool {
        !self.brokers.is_empty()
    }

    /// Forgets a spare member, so that `newcomer` can join.
    pub(super) fn make_room(&mut self, newcomer: Location, cx: &mut Cx<'_>) {
        if let Some(broker) = self.brokers.pop_first() {
            self.newcomer = Some(newcomer);
            cx.effect(Effect::Forget(broker));
        }
    }

    pub(super) fn take_newcomer(&mut self) -> Option<Location> {
        self.newcomer.take()
    }
}

impl Fleet {
    /// Sets whether a departed member gives way to an announced broker.
    pub(crate) fn set_spare(&mut self, broker: BrokerId, is_spare: bool) {
        if is_spare && self.members.get(broker).is_some_and(Member::is_leaving) {
            self.spares.brokers.insert(broker);
        } else {
            self.spares.brokers.remove(&broker);
        }
    }
}
