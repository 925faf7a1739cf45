//! Tracks which server process answers at each address. Only a handshake reveals this; an announcement does not.
//!
//! Two addresses with the same run id are one broker, which must be read only once. One GUID with two run ids means two
//! brokers, typically a copied machine or container, and produces a warning.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::index::AddressKey;
use super::member::{Location, Member, State};
use super::{Fleet, disarm, rearm, report_change};
use crate::announce::Guid;
use crate::config::Endpoint;
use crate::effect::{Cx, Effect, Replica};
use crate::id::BrokerId;
use crate::output::{BrokerChange, Event, Warning};
use crate::time::Mono;

/// The longest accepted run id. Redis uses 40 characters, so a much longer value comes from another protocol.
const RUN_BYTES_MAX: usize = 64;
/// How long a merge lasts at least. Otherwise each GUID of a flood would cause a connection and a handshake.
const MERGE_MIN: Duration = Duration::from_secs(1);

impl Fleet {
    /// Records that a handshake found a replica. If its primary or store has changed, it is reported as unready again.
    pub(crate) fn on_replica(&mut self, broker: BrokerId, replica: Replica) {
        if let Some(member) = self.members.get_mut(broker).filter(|it| it.cold.replica.as_ref() != Some(&replica)) {
            (member.cold.replica, member.cold.unready) = (Some(replica), None);
        }
    }

    /// The result of a member's last handshake that found a replica.
    pub(crate) fn replica(&self, broker: BrokerId) -> Option<&Replica> {
        self.members.get(broker)?.cold.replica.as_ref()
    }

    /// Handles the result of [`Effect::AskIdentity`]. `same` is true if the server process has not changed.
    pub(crate) fn on_identity(&mut self, broker: BrokerId, same: bool, cx: &mut Cx<'_>) {
        let Some(member) = self.members.get_mut(broker) else { return };
        if same {
            // The new GUID belongs to another announcer of the same process, unless another broker also has it.
            return self.warn_of_shared_guids(broker, cx);
        }
        (member.location.run, member.location.verified) = (None, false);
        if let Some(run) = member.cold.run.take() {
            self.index.remove_run(&run, broker);
        }
        let Some(member) = self.members.get(broker) else { return };
        report_change(broker, member, BrokerChange::Restarted, cx);
        cx.effect(Effect::Restarted(broker));
    }

    /// Records a completed handshake. `run` is the server's run id, or empty if the server does not report one.
    ///
    /// Returns whether the broker can be used under this id. If not, its address has been merged into an older member
    /// and [`Effect::Forget`] has been queued.
    #[must_use]
    pub(crate) fn on_ready(&mut self, broker: BrokerId, run: &Arc<str>, cx: &mut Cx<'_>) -> bool {
        let Some(member) = self.members.get_mut(broker) else { return false };
        if member.state == State::Merged {
            return false;
        }
        let run = Some(run).filter(|run| (1..=RUN_BYTES_MAX).contains(&run.len()));
        let twin = run.and_then(|run| self.index.by_run(run, &self.members)).filter(|&twin| twin != broker);
        self.remember_process(broker, run, cx);
        if let Some(twin) = twin {
            let join_order = |id| self.members.get(id).map(|member| member.cold.join_order);
            if join_order(twin) < join_order(broker) {
                self.merge(twin, broker, cx);
                return false;
            }
            self.merge(broker, twin, cx);
        }
        self.split_others(broker, cx);
        self.warn_of_shared_guids(broker, cx);
        true
    }

    #[cfg(feature = "std")]
    pub(crate) fn take_silent_change(&mut self) -> bool {
        core::mem::take(&mut self.has_silent_change)
    }

    /// Merges two members without run ids that were proved to be one server.
    pub(crate) fn on_same_server(&mut self, one: BrokerId, other: BrokerId, cx: &mut Cx<'_>) {
        let join_order = |id| {
            self.members.get(id).filter(|member| member.state != State::Merged).map(|member| member.cold.join_order)
        };
        match join_order(one).zip(join_order(other)) {
            Some((first, second)) if first < second => self.merge(one, other, cx),
            Some(_) => self.merge(other, one, cx),
            None => {}
        }
    }

    fn remember_process(&mut self, broker: BrokerId, run: Option<&Arc<str>>, cx: &mut Cx<'_>) {
        let Some(member) = self.members.get_mut(broker) else { return };
        let was_ready = core::mem::replace(&mut member.ready, true);
        member.cold.unready = None;
        member.location.verified |= run.is_some();
        let run = run.cloned();
        let before = core::mem::replace(&mut member.location.run, run.clone());
        let restarted = before.is_some() && run.is_some() && before != run;
        if member.cold.run != run {
            let indexed = core::mem::replace(&mut member.cold.run, run.clone());
            if let Some(indexed) = indexed {
                self.index.remove_run(&indexed, broker);
            }
            if let Some(run) = run {
                self.index.add_run(&run, broker);
            }
        }
        rearm(member, cx);
        if restarted {
            report_change(broker, member, BrokerChange::Restarted, cx);
        }
        // A departed member is only read from. It is reported as ready when it rejoins.
        self.has_silent_change |= !was_ready && member.is_leaving();
        if !was_ready && !member.is_leaving() {
            report_change(broker, member, BrokerChange::Ready, cx);
        }
    }

    /// Moves the addresses of `later` to `earlier`, because the same process answers at both.
    fn merge(&mut self, earlier: BrokerId, later: BrokerId, cx: &mut Cx<'_>) {
        let Some(member) = self.members.get_mut(later) else { return };
        member.state = State::Merged;
        (member.location.verified, member.location.merged_until) = (true, cx.now.mono + MERGE_MIN);
        disarm(member, cx);
        let last_up = member.last_up;
        let address = member.location.address.clone();
        let departed = Location::new(address.clone(), false);
        let mut locations = core::mem::take(&mut member.cold.alternatives);
        locations.push(core::mem::replace(&mut member.location, departed));
        if let Some(run) = member.cold.run.take() {
            self.index.remove_run(&run, later);
        }
        cx.effect(Effect::Forget(later));
        for location in &locations {
            self.index.remove_address((&location.address).into(), later);
        }
        locations.retain(Location::is_alive);
        if locations.is_empty() {
            return;
        }
        let mut guids: Vec<Guid> = Vec::new();
        for location in &locations {
            self.index.add_address((&location.address).into(), earlier);
            guids.extend(location.guids.iter().map(|record| record.guid));
        }
        let Some(member) = self.members.get_mut(earlier) else { return };
        member.last_up = member.last_up.max(last_up);
        member.cold.alternatives.append(&mut locations);
        let was_leaving = member.state == State::Leaving;
        for guid in guids {
            self.index.find_first(guid, &self.members);
        }
        self.drop_surplus_alternatives(earlier, cx);
        if was_leaving {
            self.rejoin(earlier, cx);
        }
        let Some(member) = self.members.get(earlier) else { return };
        let answered = member.cold.alternatives.iter().position(|location| location.address == address);
        if let Some(answered) = answered.filter(|_| !member.ready || !member.location.is_alive()) {
            // The current address is not ready or no longer announced, and the other has just answered, so switch now.
            self.switch(earlier, answered, cx);
        }
        self.advance(earlier, cx);
    }

    /// Drops the alternative addresses that exceed the limit, starting with those that expire first.
    pub(super) fn drop_surplus_alternatives(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        loop {
            let Some(member) = self.members.get_mut(broker) else { return };
            let surplus = member.cold.alternatives.len() > cx.config.limits.alternatives as usize;
            let dynamic = member.cold.alternatives.iter().enumerate().filter(|(_, location)| !location.is_pinned());
            let Some((index, _)) = dynamic.min_by_key(|(_, location)| location.end()).filter(|_| surplus) else {
                return;
            };
            let location = member.cold.alternatives.swap_remove(index);
            self.index.remove_address((&location.address).into(), broker);
            for record in &location.guids {
                self.index.remove_guid(record.guid, broker, &self.members);
            }
        }
    }

    /// Splits off the alternatives whose run id differs from that of the current address: two servers share their GUID.
    fn split_others(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.split(broker, cx, |member, location| match (&member.location.run, &location.run) {
            (Some(run), Some(other)) => run != other,
            _ => false,
        });
    }

    /// Splits off an unverified alternative whose announcer names neither the current address nor a verified one.
    ///
    /// The announcement that linked the two addresses may have been wrong, or forged to hide one broker behind another.
    /// The address becomes a separate member, and its handshake decides whether it is merged again.
    pub(super) fn split_announced(&mut self, broker: BrokerId, address: AddressKey<'_>, guid: Guid, cx: &mut Cx<'_>) {
        let now = cx.now.mono;
        self.split(broker, cx, |member, location| {
            AddressKey::from(&location.address) == address && may_split(location, now) && !is_linked(member, guid)
        });
    }

    /// Performs the splits that were postponed while the fleet was full.
    pub(super) fn split_waiting(&mut self, cx: &mut Cx<'_>) {
        let now = cx.now.mono;
        let is_match = |member: &Member, location: &Location| {
            may_split(location, now) && location.guids.iter().any(|record| member.address_count(record.guid) == 1)
        };
        let with_others = |(_, member): &(BrokerId, &Member)| !member.cold.alternatives.is_empty();
        let all: Vec<BrokerId> = self.members.iter().filter(with_others).map(|(broker, _)| broker).collect();
        all.into_iter().for_each(|broker| self.split(broker, cx, is_match));
    }

    /// Turns each alternative that matches `is_other` into a member of its own, while the fleet has room.
    fn split(&mut self, broker: BrokerId, cx: &mut Cx<'_>, is_other: impl Fn(&Member, &Location) -> bool) {
        loop {
            let has_room = self.members.len() < cx.config.limits.brokers as usize;
            let Some(member) = self.members.get_mut(broker).filter(|_| has_room) else { return };
            let others = member.cold.alternatives.iter().position(|location| is_other(member, location));
            let Some(index) = others else { return };
            let location = member.cold.alternatives.swap_remove(index);
            rearm(member, cx);
            self.index.remove_address((&location.address).into(), broker);
            for record in &location.guids {
                self.index.remove_guid(record.guid, broker, &self.members);
            }
            let guids: Vec<Guid> = location.guids.iter().map(|record| record.guid).collect();
            self.join(location, cx);
            for guid in guids {
                self.index.find_first(guid, &self.members);
            }
        }
    }

    /// Warns that two server processes share a GUID, once per member and GUID. Both run ids must be known.
    fn warn_of_shared_guids(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some((guid, addresses)) = self.shared_guid(broker) else { return };
        let Some(member) = self.members.get_mut(broker) else { return };
        if member.cold.shared_guid.replace(guid) != Some(guid) {
            cx.event(Event::Warning(Box::new(Warning::SharedGuid { guid, addresses })));
        }
    }

    fn shared_guid(&self, broker: BrokerId) -> Option<(Guid, [Endpoint; 2])> {
        let member = self.members.get(broker)?;
        let run = member.cold.run.as_deref()?;
        let guids = member.locations().flat_map(|location| &location.guids).map(|record| record.guid);
        let mut shared = guids.filter(|&guid| self.index.address_count(guid) > member.address_count(guid));
        shared.find_map(|guid| {
            // This case is rare, so scanning the fleet is cheap enough.
            let is_other = |other: &Member| {
                other.address_count(guid) > 0 && other.cold.run.as_deref().is_some_and(|other| other != run)
            };
            let (_, other) = self.members.iter().find(|(_, other)| is_other(other))?;
            Some((guid, [other.location.address.clone(), member.location.address.clone()]))
        })
    }
}

/// Whether `guid` is announced for the member's current address or a verified one.
fn is_linked(member: &Member, guid: Guid) -> bool {
    member.location.has_guid(guid) || member.cold.alternatives.iter().any(|it| !is_unverified(it) && it.has_guid(guid))
}

fn may_split(location: &Location, now: Mono) -> bool {
    is_unverified(location) && now >= location.merged_until
}

/// Whether the address is not pinned and no connection there has identified the server since its newest
/// announcer began. Another server may have taken the address.
fn is_unverified(location: &Location) -> bool {
    !location.verified && !location.is_pinned()
}
