//! Checks the counters of the caller and the servers against their state.

use alloc::string::String;

use super::caller::Caller;
use super::server::Servers;
use crate::audit::{same, within};
use crate::id::{BrokerId, SubId};
use crate::timers::TimerSlot;

impl Caller {
    /// Compares each broker's count of open calls with the calls themselves.
    pub(crate) fn audit(&self) -> Result<(), String> {
        self.sessions().try_for_each(|(broker, session)| {
            same("calls", format_args!("under way at {broker:?}"), session.calls as usize, self.calls_at(broker))
        })
    }

    /// Every broker that the caller refers to.
    pub(crate) fn contacts(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.sessions().map(|(broker, _)| broker)
    }
}

impl Servers {
    /// Compares the credit counters with the in-flight requests and outstanding reads.
    pub(crate) fn audit(&self) -> Result<(), String> {
        let (subs, deliveries) = (&self.subs, self.subs.deliveries());
        subs.audit()?;
        for (id, server) in subs.iter() {
            let held = deliveries.iter().filter(|(_, held)| held.sub == id).count();
            same("credit", format_args!("{id:?} in flight"), server.credit.held() as usize, held)?;
            let reserved: u32 = server.sessions.iter().map(|state| state.reserved()).sum();
            same("credit", format_args!("{id:?} reserved"), server.credit.reserved() as usize, reserved as usize)?;
            let most = server.spec.in_flight as usize;
            within("credit", format_args!("{id:?} in flight and reserved"), held + reserved as usize, most)?;
        }
        let orphans = deliveries.iter().filter(|(_, held)| !subs.contains(held.sub)).count();
        same("credit", "requests in flight of ended services", 0, orphans)
    }

    /// Every broker that the servers refer to.
    pub(crate) fn contacts(&self) -> impl Iterator<Item = BrokerId> + '_ {
        let sessions = self.subs.iter().flat_map(|(_, server)| server.sessions.iter().map(|state| state.broker));
        self.subs.contacts().into_iter().map(|(broker, _)| broker).chain(sessions)
    }

    pub(crate) fn owns_timer(&self, sub: SubId, slot: TimerSlot) -> bool {
        self.subs.get(sub).is_some_and(|server| server.agenda.timer() == slot)
    }

    pub(crate) fn delivery_count(&self) -> usize {
        self.subs.deliveries().len()
    }
}
