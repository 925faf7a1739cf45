//! A fleet member: its addresses, their announcers and their deadlines.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use smallvec::SmallVec;

use super::index::AddressKey;
use crate::announce::Guid;
use crate::config::Endpoint;
use crate::effect::Replica;
use crate::output::Unready;
use crate::time::Mono;
use crate::timers::TimerSlot;

/// A known broker: announced, configured, or departed but not yet forgotten.
///
/// The fields that every announcement touches come first, in this order, to minimise cache misses in a large fleet.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct Member {
    /// When the liveness timer fires, or `NEVER` if it is not armed. This may be earlier than necessary: an
    /// announcement extends the deadline without moving the timer, which checks again when it fires.
    pub(super) armed: Mono,
    /// When the last announcement for any of its addresses was accepted.
    pub(super) last_up: Mono,
    pub(super) announcements: u64,
    pub(super) state: State,
    pub(super) ready: bool,
    /// The current address.
    pub(super) location: Location,
    pub(super) timer: TimerSlot,
    pub(super) cold: Box<ColdFields>,
}

/// The fields of a member that change with its state rather than with each announcement.
#[derive(Debug)]
pub(super) struct ColdFields {
    /// Other addresses of the same broker, unordered.
    pub(super) alternatives: Vec<Location>,
    /// The newest GUID of the current address. It is kept after the GUID expires, for use in events.
    pub(super) display_guid: Option<Guid>,
    /// The logical time of joining, which orders members that joined at the same instant.
    pub(super) join_order: u64,
    pub(super) joined: Mono,
    /// Why the member is not ready. `None` if it is ready or has not failed yet.
    pub(super) unready: Option<Unready>,
    /// When the current address stopped being ready. Only meaningful while it is not ready.
    pub(super) unready_since: Mono,
    /// The indexed run id from the last handshake. It is cleared when the current address changes.
    pub(super) run: Option<Arc<str>>,
    /// The shared GUID that has already been reported.
    pub(super) shared_guid: Option<Guid>,
    /// The result of the last handshake that found a replica.
    pub(super) replica: Option<Replica>,
    /// Whether its last departure was by a `down`.
    pub(super) has_withdrawn: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Announced or configured, and eligible for sends.
    Present,
    /// Withdrawn or expired, but still read. The member has no GUIDs and no alternatives.
    Leaving,
    /// Merged into another member, which has taken its addresses. Its removal is queued.
    Merged,
}

/// One address of a member.
#[derive(Debug)]
#[repr(C)]
pub(super) struct Location {
    pub(super) address: Endpoint,
    /// The GUIDs of its announcers, oldest first. There is nearly always just one.
    pub(super) guids: SmallVec<GuidRecord, 1>,
    /// A configured address needs no announcements and ignores `down`: the configuration is trusted more than an
    /// unsigned datagram.
    pub(super) configured: bool,
    /// The roster lists the address, which has the same effect.
    listed: bool,
    /// The address was proved to be the member's server, possibly without a run id, and has had no new announcer since.
    pub(super) verified: bool,
    /// A new announcer does not undo a merge before this time.
    pub(super) merged_until: Mono,
    /// The run id from the last handshake at this address.
    pub(super) run: Option<Arc<str>>,
    /// The logical time of the last switch to this address, or 0 if there was none.
    pub(super) tried: u64,
}

/// What keeps an address in the fleet without announcements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Configuration,
    Roster,
}

/// One GUID at one address.
#[derive(Clone, Copy, Debug)]
pub(super) struct GuidRecord {
    pub(super) guid: Guid,
    /// The GUID is valid until this time, exclusive.
    pub(super) deadline: Mono,
    /// The logical times of its first and latest announcements at this address.
    pub(super) first: u64,
    pub(super) last: u64,
}

/// The action that a member needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Stay,
    /// The current address has expired or does not work: switch to the alternative at this index.
    Switch(usize),
    /// All of the member's addresses have expired.
    Expire,
}

impl Location {
    pub(super) fn new(address: Endpoint, configured: bool) -> Self {
        Self {
            address,
            configured,
            listed: false,
            verified: false,
            merged_until: Mono(0),
            guids: SmallVec::new(),
            run: None,
            tried: 0,
        }
    }

    /// Whether some [`Source`] keeps the address in the fleet.
    pub(super) fn is_pinned(&self) -> bool {
        self.configured || self.listed
    }

    /// Sets whether `source` keeps the address in the fleet. Returns whether it did so before.
    pub(super) fn set_pinned(&mut self, source: Source, is_pinned: bool) -> bool {
        core::mem::replace(if source == Source::Roster { &mut self.listed } else { &mut self.configured }, is_pinned)
    }

    pub(super) fn is_alive(&self) -> bool {
        self.is_pinned() || !self.guids.is_empty()
    }

    pub(super) fn newest(&self) -> Option<Guid> {
        self.guids.last().map(|record| record.guid)
    }

    pub(super) fn has_guid(&self, guid: Guid) -> bool {
        self.guids.iter().any(|record| record.guid == guid)
    }

    pub(super) fn record_mut(&mut self, guid: Guid) -> Option<&mut GuidRecord> {
        self.guids.iter_mut().find(|record| record.guid == guid)
    }

    /// Adds a new GUID. At the limit, evicts and returns the GUID that would expire first.
    pub(super) fn add_guid(&mut self, record: GuidRecord, limit: u32) -> Option<Guid> {
        let full = self.guids.len() >= limit as usize;
        let next = self.guids.iter().enumerate().min_by_key(|(_, record)| (record.deadline, record.first));
        let evicted = next.filter(|_| full).map(|(index, _)| index).map(|index| self.guids.remove(index).guid);
        self.guids.push(record);
        self.verified = false;
        evicted
    }

    /// The logical time of the latest announcement for this address.
    fn last_seen(&self) -> u64 {
        self.guids.iter().map(|record| record.last).max().unwrap_or(0)
    }

    /// When the last GUID of this address expires.
    pub(super) fn end(&self) -> Mono {
        if self.is_pinned() {
            return Mono::NEVER;
        }
        self.guids.iter().map(|record| record.deadline).max().unwrap_or_default()
    }
}

impl Member {
    pub(crate) fn address(&self) -> &Endpoint {
        &self.location.address
    }

    /// The newest GUID of the current address. `None` for a configured broker that was never announced.
    pub(crate) fn guid(&self) -> Option<Guid> {
        self.cold.display_guid
    }

    /// Whether the member is configured and therefore never expires.
    pub(crate) fn is_static(&self) -> bool {
        self.locations().any(|location| location.configured)
    }

    pub(super) fn is_pinned(&self) -> bool {
        self.locations().any(Location::is_pinned)
    }

    /// Whether datagrams keep the current address in the fleet.
    pub(crate) fn is_announced(&self) -> bool {
        !self.location.guids.is_empty()
    }

    /// Whether the server at the current address was announced after `at`, or by an announcer that the last handshake had not
    /// seen.
    pub(crate) fn is_announced_since(&self, at: Mono) -> bool {
        self.last_up > at || (self.location.run.is_some() && !self.location.verified)
    }

    /// Whether the member has departed and therefore receives no sends.
    pub(crate) fn is_leaving(&self) -> bool {
        self.state != State::Present
    }

    /// Why the member is not ready. `None` if it is ready or has not failed yet.
    pub(crate) fn unready(&self) -> Option<&Unready> {
        self.cold.unready.as_ref()
    }

    /// When the member joined or last rejoined.
    pub(crate) fn joined(&self) -> Mono {
        self.cold.joined
    }

    /// The number of announcements accepted for this member.
    pub(crate) fn announcements(&self) -> u64 {
        self.announcements
    }

    pub(super) fn locations(&self) -> impl Iterator<Item = &Location> {
        core::iter::once(&self.location).chain(&self.cold.alternatives)
    }

    pub(super) fn is_at(&self, address: AddressKey<'_>) -> bool {
        // Check the current address first: reading the alternatives touches another cache line.
        let is_match = |location: &Location| AddressKey::from(&location.address) == address;
        is_match(&self.location) || self.cold.alternatives.iter().any(is_match)
    }

    pub(super) fn location_mut(&mut self, address: AddressKey<'_>) -> Option<&mut Location> {
        if AddressKey::from(&self.location.address) == address {
            return Some(&mut self.location);
        }
        self.cold.alternatives.iter_mut().find(|location| AddressKey::from(&location.address) == address)
    }

    /// The logical time at which the member first received `guid`, if it still has that GUID.
    pub(super) fn first_seen(&self, guid: Guid) -> Option<u64> {
        let record = self.locations().flat_map(|location| &location.guids).filter(|record| record.guid == guid);
        record.map(|record| record.first).min()
    }

    /// Counts the member's addresses that are announced with `guid`.
    pub(super) fn address_count(&self, guid: Guid) -> u32 {
        self.locations().filter(|location| location.has_guid(guid)).map(|_| 1).sum()
    }

    /// When the next GUID expires or the next address switch is due.
    pub(super) fn due(&self, alternative_after: Duration) -> Option<Mono> {
        let expiry = self.locations().flat_map(|location| &location.guids).map(|record| record.deadline).min();
        let switch = self.may_switch().then(|| self.cold.unready_since + alternative_after);
        expiry.into_iter().chain(switch).min()
    }

    fn may_switch(&self) -> bool {
        self.state == State::Present && !self.ready && !self.cold.alternatives.is_empty()
    }

    /// Removes expired GUIDs, and the alternatives that are left without one.
    pub(super) fn expire_guids(&mut self, now: Mono, removed: &mut Removed) {
        for location in core::iter::once(&mut self.location).chain(&mut self.cold.alternatives) {
            location.guids.retain(|record| {
                let keep = record.deadline > now;
                if !keep {
                    removed.guids.push(record.guid);
                }
                keep
            });
        }
        self.drop_dead_alternatives(removed);
        self.update_display_guid();
    }

    pub(super) fn drop_dead_alternatives(&mut self, removed: &mut Removed) {
        removed.addresses.extend(
            self.cold.alternatives.extract_if(.., |location| !location.is_alive()).map(|location| location.address),
        );
    }

    /// Updates the displayed GUID to the newest of the current address. Keeps the previous value if there is none.
    pub(super) fn update_display_guid(&mut self) {
        self.cold.display_guid = self.location.newest().or(self.cold.display_guid);
    }

    pub(super) fn step(&self, now: Mono, alternative_after: Duration) -> Step {
        if self.state != State::Present {
            return Step::Stay;
        }
        let numbered = self.cold.alternatives.iter().enumerate();
        if !self.location.is_alive() {
            // The most recently announced address is the most likely to answer.
            let latest = numbered.max_by_key(|(_, location)| location.last_seen());
            return latest.map_or(Step::Expire, |(index, _)| Step::Switch(index));
        }
        if !self.may_switch() || self.cold.unready_since + alternative_after > now {
            return Step::Stay;
        }
        // Try the least recently tried address, so that all are tried in turn even if none works.
        let next = numbered.min_by_key(|(_, location)| (location.tried, u64::MAX - location.last_seen()));
        next.map_or(Step::Stay, |(index, _)| Step::Switch(index))
    }
}

/// GUIDs and addresses that were removed from a member and must be removed from the index.
#[derive(Default)]
pub(super) struct Removed {
    pub(super) guids: SmallVec<Guid, 8>,
    pub(super) addresses: SmallVec<Endpoint, 2>,
}
