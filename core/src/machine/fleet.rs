//! Fleet membership, driven by announcements, configuration, the roster and timeouts.
//!
//! A member is one broker, that is, one server process. It is identified by its address until a handshake has read its
//! run id. Each address has one GUID per announcer, and each GUID has its own deadline. An address stays alive while
//! any of its GUIDs does, so a broker does not expire when its announcer is replaced. If a known GUID is announced with
//! a second address, that address becomes an alternative of the same member.
//!
//! A departed member stays in the `Leaving` state until `departure` decides to forget it. A new announcement before
//! then restores it.

use core::net::SocketAddr;
use core::time::Duration;

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::announce::{self, Announcement, Interval, Keys, Status};
use crate::config::{Config, Endpoint, Limits};
use crate::diagnostic::SignatureRefusals;
use crate::effect::{Cx, Effect, Timer};
use crate::id::{BrokerId, Slab};
use crate::mutant::Mutant;
use crate::output::{BrokerChange, BrokerEvent, Event, NotAdmitted, Unready, UnreadyReason};
use crate::rng::Seed;
use crate::time::Mono;

use admission::{Reports, Sources};
use index::{AddressKey, HashKey, Index};
use member::{ColdFields, GuidRecord, Location, Removed, Source, State, Step};
use verifier::{Received, Verifier};

pub(crate) use member::Member;

mod admission;
#[cfg(any(test, feature = "mutants"))]
mod audit;
mod identity;
mod index;
mod member;
mod names;
mod pinned;
mod spare;
#[cfg(test)]
mod tests;
mod verifier;

/// Membership and liveness of every broker.
pub(crate) struct Fleet {
    members: Slab<BrokerId, Member>,
    index: Index,
    names: names::Names,
    spares: spare::Spares,
    sources: Sources,
    reports: Reports,
    /// Present if announcements must be signed.
    verifier: Option<Box<Verifier>>,
    /// A logical clock that orders events with the same timestamp.
    sequence: u64,
    has_started: bool,
    /// A departed member has become ready, which causes no event.
    has_silent_change: bool,
}

impl Fleet {
    pub(crate) fn new(config: &Config, seed: Seed) -> Self {
        let key = HashKey::new(seed);
        Self {
            members: Slab::new(),
            index: Index::new(key),
            names: names::Names::default(),
            spares: spare::Spares::default(),
            sources: Sources::new(key, &config.limits),
            reports: Reports::new(),
            verifier: None,
            sequence: 0,
            has_started: false,
            has_silent_change: false,
        }
    }

    /// Adds the configured brokers, the first time that it is called. They never expire, regardless of announcements.
    pub(crate) fn start(&mut self, cx: &mut Cx<'_>) {
        if core::mem::replace(&mut self.has_started, true) {
            return;
        }
        for address in &cx.config.brokers {
            // The limit on the fleet's size does not apply to these.
            if !self.pin(address, Source::Configuration, cx) {
                self.join(Location::new(address.clone(), true), cx);
            }
        }
    }

    /// Requires announcements to be signed with one of these keys from now on.
    pub(crate) fn set_keys(&mut self, keys: Keys, limits: &Limits) {
        match &mut self.verifier {
            Some(verifier) => verifier.set_keys(keys),
            None => self.verifier = Some(Box::new(Verifier::new(keys, limits))),
        }
    }

    pub(crate) fn signature_refusals(&self) -> impl Iterator<Item = &SignatureRefusals> {
        self.verifier.iter().flat_map(|verifier| verifier.refusals())
    }

    /// Handles a datagram. A rejected datagram is counted and reported, but does not affect membership.
    pub(crate) fn on_datagram(&mut self, from: SocketAddr, datagram: &[u8], cx: &mut Cx<'_>) {
        cx.stats.datagrams += 1;
        if let Err(why) = self.handle_datagram(from, datagram, cx) {
            self.reports.refused(why, datagram, cx);
        }
    }

    fn handle_datagram(&mut self, from: SocketAddr, datagram: &[u8], cx: &mut Cx<'_>) -> Result<(), NotAdmitted> {
        let announcement = announce::parse(datagram).map_err(NotAdmitted::Malformed);
        if announcement.is_err() && cx.mutant(Mutant::MalformedProlongs) {
            let record = self.members.iter_mut().flat_map(|(_, member)| &mut member.location.guids);
            record.for_each(|record| record.deadline = record.deadline + Duration::from_secs(60));
        }
        let announcement = announcement?;
        let Some(discovery) = &cx.config.discovery else { return Ok(()) };
        match admission::check(discovery, from, &announcement) {
            Err(NotAdmitted::OtherName) if cx.mutant(Mutant::OtherFleetHeard) => {}
            Err(NotAdmitted::Network) if cx.mutant(Mutant::NetworkUnchecked) => {}
            Err(NotAdmitted::HostName) if cx.mutant(Mutant::HostNameDialled) => {}
            checked => checked?,
        }
        // The rules above keep no state. They come first so that other fleets on the segment cause no signature warnings.
        if let Some(verifier) = &mut self.verifier {
            let broker = self.index.by_address(announcement.address.into(), &self.members);
            let member = broker.and_then(|broker| self.members.get(broker));
            if !verifier.admit(&Received { from, datagram, announcement: &announcement, member }, cx)? {
                return Ok(());
            }
        }
        match announcement.status {
            Status::Up { interval, .. } => self.on_up(from, &announcement, interval, cx),
            Status::Down => {
                self.on_down(&announcement, cx);
                Ok(())
            }
        }
    }

    /// Handles an `up` announcement. Every broker sends one per second, so the common case is one lookup, a few
    /// comparisons and one store.
    fn on_up(
        &mut self,
        from: SocketAddr,
        announcement: &Announcement<'_>,
        interval: Interval,
        cx: &mut Cx<'_>,
    ) -> Result<(), NotAdmitted> {
        let address = AddressKey::from(announcement.address);
        self.sequence += 1;
        let deadline = cx.now.mono + max_silence(interval, cx.config);
        let record = GuidRecord { guid: announcement.guid, deadline, first: self.sequence, last: self.sequence };
        let Some(broker) = self.index.by_address(address, &self.members) else {
            return self.on_new_address(from, address, record, cx);
        };
        let Some(member) = self.members.get_mut(broker) else { unreachable!("indexed addresses are of members") };
        let Some(known) = member.location_mut(address).and_then(|location| location.record_mut(announcement.guid))
        else {
            return self.on_new_guid(from, broker, address, record, cx);
        };
        if !cx.mutant(Mutant::HeardNotProlonged) {
            known.deadline = deadline;
        }
        known.last = record.last;
        member.announcements += 1;
        member.last_up = cx.now.mono;
        // A later deadline does not move the timer. Moving it every second would cost more memory accesses than all of
        // the above, whereas the timer fires needlessly only once per expiry period.
        if deadline < member.armed {
            rearm(member, cx);
        }
        // The record that linked an alternative to this member may have expired.
        if AddressKey::from(&member.location.address) != address {
            self.split_announced(broker, address, record.guid, cx);
        }
        Ok(())
    }

    fn on_new_address(
        &mut self,
        from: SocketAddr,
        address: AddressKey<'_>,
        record: GuidRecord,
        cx: &mut Cx<'_>,
    ) -> Result<(), NotAdmitted> {
        let limits = &cx.config.limits;
        let owner = self.index.by_guid(record.guid);
        let room = match owner.and_then(|owner| self.members.get(owner)) {
            Some(member) => member.cold.alternatives.len() < limits.alternatives as usize,
            None => self.members.len() < limits.brokers as usize || cx.mutant(Mutant::FullTableGrows),
        };
        if !room && (owner.is_some() || !self.spares.any()) {
            return Err(NotAdmitted::FleetFull);
        }
        if owner.is_some() && cx.mutant(Mutant::SecondAddressIgnored) {
            return Ok(());
        }
        self.sources.take_token(from.ip(), cx.now.mono)?;
        let mut location = Location::new(address.to_endpoint(), false);
        location.guids.push(record);
        if let Some(owner) = owner {
            self.add_alternative(owner, location, cx);
        } else if room {
            self.join(location, cx);
        } else {
            self.spares.make_room(location, cx);
        }
        Ok(())
    }

    fn add_alternative(&mut self, broker: BrokerId, location: Location, cx: &mut Cx<'_>) {
        let Some(member) = self.members.get_mut(broker) else { return };
        self.index.add_address((&location.address).into(), broker);
        for record in &location.guids {
            self.index.add_guid(record.guid, broker);
        }
        member.cold.alternatives.push(location);
        member.announcements += 1;
        member.last_up = cx.now.mono;
        rearm(member, cx);
    }

    /// Handles a new GUID at a known address: the address has another announcer, or a departed member is back.
    fn on_new_guid(
        &mut self,
        from: SocketAddr,
        broker: BrokerId,
        address: AddressKey<'_>,
        record: GuidRecord,
        cx: &mut Cx<'_>,
    ) -> Result<(), NotAdmitted> {
        let Some(member) = self.members.get_mut(broker) else { return Ok(()) };
        let is_back = member.state == State::Leaving;
        if is_back && cx.mutant(Mutant::RejoinIgnored) {
            return Ok(());
        }
        // A returning GUID needs no token. Otherwise a forged `down` followed by a flood of forged brokers could keep
        // the real broker out.
        let is_new = !(is_back && member.cold.display_guid == Some(record.guid));
        if is_new {
            self.sources.take_token(from.ip(), cx.now.mono)?;
        }
        member.announcements += 1;
        member.last_up = cx.now.mono;
        let Some(location) = member.location_mut(address) else { unreachable!("the index found the member by it") };
        let evicted = location.add_guid(record, cx.config.limits.guids_per_address);
        let in_use = AddressKey::from(&member.location.address) == address;
        member.update_display_guid();
        self.index.add_guid(record.guid, broker);
        if let Some(guid) = evicted {
            self.index.remove_guid(guid, broker, &self.members);
        }
        if is_back {
            self.rejoin(broker, cx);
        }
        let Some(member) = self.members.get_mut(broker) else { return Ok(()) };
        if in_use && member.ready && is_new {
            cx.effect(Effect::AskIdentity(broker));
        } else if in_use && !member.ready {
            cx.effect(Effect::RedialEarly(broker));
        }
        rearm(member, cx);
        if !in_use {
            self.split_announced(broker, address, record.guid, cx);
        }
        Ok(())
    }

    /// Withdraws an address if the `down` comes from its newest announcer. A late `down` from an earlier process is
    /// ignored.
    fn on_down(&mut self, announcement: &Announcement<'_>, cx: &mut Cx<'_>) {
        let address = AddressKey::from(announcement.address);
        let Some(broker) = self.index.by_address(address, &self.members) else { return };
        let Some(member) = self.members.get_mut(broker) else { return };
        let in_use = AddressKey::from(&member.location.address) == address;
        let is_pinned = member.is_pinned();
        let Some(location) = member.location_mut(address) else { return };
        // An unsigned datagram cannot remove a configured address.
        let is_newest = location.newest() == Some(announcement.guid) || cx.mutant(Mutant::DownOfAnyone);
        if location.configured || !is_newest || cx.mutant(Mutant::DownIgnored) {
            return;
        }
        if in_use && !is_pinned {
            return self.depart(broker, BrokerChange::Withdrawn, cx);
        }
        let mut removed =
            Removed { guids: location.guids.drain(..).map(|record| record.guid).collect(), ..Removed::default() };
        member.drop_dead_alternatives(&mut removed);
        self.unindex(broker, &removed);
        self.advance(broker, cx);
    }

    /// Handles a member's liveness timer.
    pub(crate) fn on_liveness(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(member) = self.members.get_mut(broker) else { return };
        let mut removed = Removed::default();
        member.expire_guids(cx.now.mono, &mut removed);
        self.unindex(broker, &removed);
        self.advance(broker, cx);
    }

    /// Handles the timer for reports of rejected datagrams.
    pub(crate) fn on_admission_report(&mut self, cx: &mut Cx<'_>) {
        self.reports.report(cx);
    }

    /// Records that a member cannot be used, and reports it if the reason is new.
    pub(crate) fn on_unready(&mut self, broker: BrokerId, why: Unready, cx: &mut Cx<'_>) {
        let Some(member) = self.members.get_mut(broker) else { return };
        if member.ready {
            member.cold.unready_since = cx.now.mono;
        }
        let changed = member.ready || member.cold.unready.as_ref().map(|known| known.reason) != Some(why.reason);
        member.ready = false;
        member.cold.unready = Some(why.clone());
        rearm(member, cx);
        if changed && member.state != State::Merged {
            report_change(broker, member, BrokerChange::Unready(why), cx);
        }
    }

    /// Reports that a ready member has run out of memory or has recovered. Only sends are affected.
    pub(crate) fn on_memory(&mut self, broker: BrokerId, full: bool, cx: &mut Cx<'_>) {
        let Some(member) = self.members.get(broker).filter(|member| member.ready) else { return };
        let detail = "memory is full: sends are paused, reads continue".into();
        let oom = BrokerChange::Unready(Unready { reason: UnreadyReason::Oom, detail });
        report_change(broker, member, if full { oom } else { BrokerChange::Ready }, cx);
    }

    /// Reports that a ready member has started or stopped draining.
    pub(crate) fn on_draining(&mut self, broker: BrokerId, draining: bool, cx: &mut Cx<'_>) {
        let Some(member) = self.members.get(broker).filter(|member| member.ready) else { return };
        let detail = "marked by `flota drain`: sends are stopped, reads continue".into();
        let why = BrokerChange::Unready(Unready { reason: UnreadyReason::Draining, detail });
        report_change(broker, member, if draining { why } else { BrokerChange::Ready }, cx);
    }

    /// Removes a departed member, in response to [`Effect::Forget`].
    pub(crate) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(member) = self.members.remove(broker) else { return };
        assert!(member.state != State::Present, "{broker:?} is forgotten after it has departed");
        self.index.remove_address((&member.location.address).into(), broker);
        if let Some(run) = &member.cold.run {
            self.index.remove_run(run, broker);
        }
        cx.timers.remove(member.timer);
        report_change(broker, &member, BrokerChange::Forgotten, cx);
        self.set_spare(broker, false);
        if let Some(location) = self.spares.take_newcomer() {
            self.join(location, cx);
        } else if self.members.len() + 1 == cx.config.limits.brokers as usize {
            self.split_waiting(cx);
        }
    }

    pub(crate) fn member(&self, broker: BrokerId) -> Option<&Member> {
        self.members.get(broker)
    }

    /// Iterates over all members, including departed ones, in slot order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (BrokerId, &Member)> {
        self.members.iter()
    }

    /// Returns the address at which to dial a member.
    pub(crate) fn address(&self, broker: BrokerId) -> Option<&Endpoint> {
        self.members.get(broker).map(Member::address)
    }

    /// Whether a member has departed. Returns `false` for an unknown id.
    pub(crate) fn is_leaving(&self, broker: BrokerId) -> bool {
        self.members.get(broker).is_some_and(Member::is_leaving)
    }

    /// Whether a member's last departure was by a `down`.
    pub(crate) fn has_withdrawn(&self, broker: BrokerId) -> bool {
        self.members.get(broker).is_some_and(|member| member.cold.has_withdrawn)
    }

    /// Creates a member for an address that no member has yet.
    fn join(&mut self, location: Location, cx: &mut Cx<'_>) -> BrokerId {
        self.sequence += 1;
        let now = cx.now.mono;
        let cold = ColdFields {
            alternatives: Vec::new(),
            display_guid: location.newest(),
            join_order: self.sequence,
            joined: now,
            unready: None,
            unready_since: now,
            run: None,
            shared_guid: None,
            replica: None,
            has_withdrawn: false,
        };
        let announcements = u64::from(!location.is_pinned());
        let broker = self.members.insert_with(|broker| Member {
            armed: Mono::NEVER,
            last_up: now,
            announcements,
            state: State::Present,
            ready: false,
            location,
            timer: cx.timers.register(Timer::Liveness(broker)),
            cold: Box::new(cold),
        });
        let Some(member) = self.members.get_mut(broker) else { unreachable!("it was just inserted") };
        self.index.add_address((&member.location.address).into(), broker);
        for record in &member.location.guids {
            self.index.add_guid(record.guid, broker);
        }
        rearm(member, cx);
        report_change(broker, member, BrokerChange::Announced, cx);
        cx.effect(Effect::Joined(broker));
        broker
    }

    /// Restores a departed member. Any existing connection stays open.
    fn rejoin(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(member) = self.members.get_mut(broker) else { return };
        member.state = State::Present;
        member.cold.joined = cx.now.mono;
        if !member.ready {
            member.cold.unready_since = cx.now.mono;
            // Report the first failure after rejoining, even if the reason is the same as before the departure.
            member.cold.unready = None;
        }
        report_change(broker, member, BrokerChange::Announced, cx);
        if member.ready {
            report_change(broker, member, BrokerChange::Ready, cx);
        }
        cx.effect(Effect::Rejoined(broker));
        self.set_spare(broker, false);
    }

    /// Marks a member as departed. Its current address stays indexed, so that an announcement can restore it.
    fn depart(&mut self, broker: BrokerId, change: BrokerChange, cx: &mut Cx<'_>) {
        let Some(member) = self.members.get_mut(broker) else { return };
        member.state = State::Leaving;
        member.cold.has_withdrawn = change == BrokerChange::Withdrawn;
        let alternatives = core::mem::take(&mut member.cold.alternatives);
        let guids =
            member.location.guids.drain(..).chain(alternatives.iter().flat_map(|location| location.guids.clone()));
        let mut removed = Removed { guids: guids.map(|record| record.guid).collect(), ..Removed::default() };
        removed.addresses.extend(alternatives.into_iter().map(|location| location.address));
        disarm(member, cx);
        report_change(broker, member, change, cx);
        cx.effect(Effect::Left(broker));
        self.unindex(broker, &removed);
    }

    /// Switches address or expires the member if that is due, then rearms its timer.
    fn advance(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(member) = self.members.get_mut(broker) else { return };
        match member.step(cx.now.mono, cx.config.timing.alternative_after) {
            Step::Stay => {}
            Step::Switch(index) => self.switch(broker, index, cx),
            Step::Expire => {
                let silent_ms = millis(cx.now.mono.since(member.last_up));
                return self.depart(broker, BrokerChange::Expired { silent_ms }, cx);
            }
        }
        if let Some(member) = self.members.get_mut(broker) {
            rearm(member, cx);
        }
    }

    /// Makes an alternative the current address. The run id is unknown until the next handshake.
    fn switch(&mut self, broker: BrokerId, alternative: usize, cx: &mut Cx<'_>) {
        let Some(member) = self.members.get_mut(broker) else { return };
        self.sequence += 1;
        let location = member.cold.alternatives.swap_remove(alternative);
        let old = core::mem::replace(&mut member.location, location);
        member.location.tried = self.sequence;
        member.cold.unready_since = cx.now.mono;
        member.update_display_guid();
        if old.is_alive() {
            member.cold.alternatives.push(old);
        } else {
            self.index.remove_address((&old.address).into(), broker);
        }
        if let Some(run) = member.cold.run.take() {
            self.index.remove_run(&run, broker);
        }
        cx.effect(Effect::Moved(broker));
    }

    fn unindex(&mut self, broker: BrokerId, removed: &Removed) {
        for &guid in &removed.guids {
            self.index.remove_guid(guid, broker, &self.members);
        }
        for address in &removed.addresses {
            self.index.remove_address(address.into(), broker);
        }
    }
}

/// Returns how long a broker may stay silent: its announced interval (capped), plus the grace period, plus 1 ms.
fn max_silence(interval: Interval, config: &Config) -> Duration {
    let interval = Duration::from_millis(interval.as_millis()).min(config.timing.interval_cap);
    let times =
        if config.is_mutant(Mutant::GraceSkipped) { 0 } else { 1 + u32::from(config.is_mutant(Mutant::ExpiryLate)) };
    interval.saturating_add(config.timing.grace * times).saturating_add(Duration::from_millis(1))
}

fn rearm(member: &mut Member, cx: &mut Cx<'_>) {
    let Some(due) = member.due(cx.config.timing.alternative_after) else { return disarm(member, cx) };
    if member.armed != Mono::NEVER && cx.mutant(Mutant::LivenessNotRearmed) {
        return;
    }
    member.armed = due;
    cx.timers.arm(member.timer, due);
}

fn disarm(member: &mut Member, cx: &mut Cx<'_>) {
    member.armed = Mono::NEVER;
    cx.timers.disarm(member.timer);
}

fn report_change(broker: BrokerId, member: &Member, change: BrokerChange, cx: &mut Cx<'_>) {
    let event =
        BrokerEvent { broker, guid: member.cold.display_guid, address: member.location.address.clone(), change };
    cx.event(Event::Broker(Box::new(event)));
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
