//! Consistency checks for the members and their index.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use super::Fleet;
use super::member::{Member, State};
use crate::audit::{same, within};
use crate::config::Config;
use crate::effect::Timer;
use crate::id::BrokerId;
use crate::timers::TimerSlot;

impl Fleet {
    /// Checks the members against the index and the limits.
    pub(crate) fn audit(&self, config: &Config) -> Result<(), String> {
        let limits = &config.limits;
        same("fleet", "members", self.members.len(), self.members.keys().count())?;
        within("fleet", "members", self.members.len(), config.brokers.len().max(limits.brokers as usize))?;
        // A merged member has no indexed addresses, and is removed before the current input is finished.
        let members = || self.members.iter().map(|(_, member)| member).filter(|m| m.state != State::Merged);
        let locations = || members().flat_map(Member::locations);
        let guids: BTreeSet<[u8; 16]> =
            locations().flat_map(|p| &p.guids).map(|record| record.guid.to_bytes()).collect();
        let runs = members().filter(|member| member.cold.run.is_some()).count();
        let (indexed_addresses, indexed_guids, indexed_runs) = self.index.lens();
        same("fleet", "addresses", indexed_addresses, locations().count())?;
        same("fleet", "GUIDs", indexed_guids, guids.len())?;
        same("fleet", "run ids", indexed_runs, runs)?;
        for location in locations() {
            let what = format!("GUIDs of {}", location.address);
            within("fleet", what, location.guids.len(), limits.guids_per_address as usize)?;
        }
        for member in members() {
            let dynamic = member.cold.alternatives.iter().filter(|location| !location.is_pinned()).count();
            let what = format!("alternatives of {}", member.address());
            // When an alternative is tried, the configured address takes its slot, so a static member may have one
            // extra.
            within("fleet", what, dynamic, limits.alternatives as usize + usize::from(member.is_pinned()))?;
        }
        Ok(())
    }

    pub(crate) fn contains(&self, broker: BrokerId) -> bool {
        self.members.contains(broker)
    }

    pub(crate) fn owns_timer(&self, timer: Timer, slot: TimerSlot) -> bool {
        match timer {
            Timer::Liveness(broker) => self.members.get(broker).is_some_and(|member| member.timer == slot),
            Timer::AdmissionReport => self.reports.owns_timer(slot),
            _ => false,
        }
    }

    pub(crate) fn member_count(&self) -> usize {
        self.members.len()
    }
}
