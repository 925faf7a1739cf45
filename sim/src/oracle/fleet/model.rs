//! A reference model of a fleet: its addresses, and the GUIDs that keep each address alive.
//!
//! The model is independent of the core's implementation and uses only datagrams and a clock. It takes three decisions
//! from the engine without checking them, because only an engine can make them: moving to another address of a member
//! (seen from its connection attempts), merging two members that are one server process, and splitting off an address
//! that turns out to be a different process.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use flota_core::announce::{self, Announcement, Guid, Status};
use flota_core::config::{Endpoint, Limits};
use flota_core::id::BrokerId;
use flota_core::output::NotAdmitted;

use super::few::Few;
use crate::dense::Dense;
use crate::oracle::address::Address;
use crate::plan::Knobs;
use crate::world::broker_at;

/// A service's admission rules and limits.
pub(super) struct Rules {
    allow: Vec<(u32, u32)>,
    fleet_max: usize,
    guids_max: usize,
    alternatives_max: usize,
    newcomers_per_second: u64,
    newcomers_burst: u64,
    /// The number of brokers in the plan, used to tell whether two addresses belong to one server.
    brokers: usize,
}

/// The name of the fleet.
const NAME: &str = "imq-broker";
/// The grace period after the announced interval, and the longest interval that counts, in microseconds.
const GRACE_US: u64 = 5_001_000;
const INTERVAL_MAX_US: u64 = 60_000_000;
/// How long a departed member must be empty before it may give way to a newcomer.
const SPARE_US: u64 = 60_000_000;

/// The fleet that one process must see.
#[derive(Default)]
pub(super) struct Model {
    members: Dense<Box<Member>>,
    next: u32,
    addresses: BTreeMap<Address, u32>,
    guids: BTreeMap<Guid, Vec<u32>>,
    ids: BTreeMap<BrokerId, u32>,
    sources: BTreeMap<IpAddr, (u64, u64)>,
    heard: u64,
    /// The next check of each member, in microseconds on the process's clock. None of its GUIDs expires earlier.
    looks: BTreeSet<(u64, u32)>,
    /// A lower bound of `looks`, which is all that most turns need.
    next_look_us: u64,
    /// Events that the engine must report before the turn ends.
    owed: Vec<(Owed, u32)>,
    /// Addresses dialled in this turn.
    dials: Vec<Address>,
    /// Members that rejoined without an announcement. That is valid only if they are merged with a present member.
    returned: Vec<u32>,
    /// Addresses that found the fleet full in this turn while a departed member could give way, with their senders.
    newcomers: Vec<(Address, IpAddr, Heard)>,
}

#[derive(Default)]
struct Member {
    places: Few<Address, Place>,
    /// The address that the engine connects to.
    in_use: Option<Address>,
    shown: Option<Guid>,
    state: State,
    /// The time of its last `down`, in microseconds on the process's clock.
    down_us: Option<u64>,
    /// The last accepted announcement of any of its addresses.
    last_up_us: u64,
    /// The time of its next check, if any.
    look_us: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Present,
    Withdrawn,
    Expired,
}

#[derive(Default)]
struct Place {
    /// The GUIDs announced at this address, in order of first arrival.
    guids: Vec<Heard>,
    configured: bool,
    /// Whether the engine has connected here, and so may know which server this is.
    used: bool,
}

#[derive(Clone, Copy)]
struct Heard {
    guid: Guid,
    deadline_us: u64,
    first: u64,
}

/// An event that a datagram must cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owed {
    Announced,
    Withdrawn,
}

/// The meaning of an accepted datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Taken {
    /// A known announcement, or a `down` that does not count.
    Known,
    /// Another GUID at a known address.
    Alias,
    /// Another address of a known GUID.
    Alternative,
    /// A new member.
    Joined,
    /// A member that had left, with the microseconds since its `down` if it sent one.
    Rejoined(Option<u64>),
    /// A `down` that withdraws the member.
    Withdrawn,
}

/// The model's judgement of a reported expiry.
pub(super) enum Expiry {
    Right,
    /// The remaining microseconds of a live address, and whether it is the address in use.
    Early(u64, bool),
    /// The member had already left or cannot expire.
    Wrong(&'static str),
}

/// A change that the engine should have made by now.
pub(super) enum Late {
    /// A member whose last address has expired.
    Alive(Overdue),
    /// A member whose address expired and that has another address to move to.
    Unmoved(Address),
}

/// A member that should have expired; times in microseconds of the process's own clock.
pub(super) struct Overdue {
    pub(super) address: Address,
    pub(super) late_us: u64,
    pub(super) last_up_us: u64,
}

impl Rules {
    pub(super) fn new(knobs: &Knobs, brokers: usize) -> Self {
        let limits = Limits::default();
        Self {
            allow: knobs.allow.iter().filter_map(|text| network(text)).collect(),
            fleet_max: knobs.fleet_max as usize,
            guids_max: limits.guids_per_address as usize,
            alternatives_max: limits.alternatives as usize,
            newcomers_per_second: u64::from(limits.newcomers_per_second),
            newcomers_burst: u64::from(limits.newcomers_burst),
            brokers,
        }
    }

    /// Whether an address may be dialled.
    pub(super) fn allows(&self, address: Address) -> bool {
        let Some(v4) = address.v4() else { return false };
        let ip = u32::from(*v4.ip());
        self.allow.is_empty() || self.allow.iter().any(|(base, mask)| ip & mask == *base)
    }

    /// Parses a datagram and applies the admission rules. Returns the announcement and its address.
    pub(super) fn admit<'a>(&self, datagram: &'a [u8]) -> Result<(Announcement<'a>, Address), NotAdmitted> {
        let said = announce::parse(datagram).map_err(NotAdmitted::Malformed)?;
        if said.name != NAME {
            return Err(NotAdmitted::OtherName);
        }
        let ip = match said.address.host {
            announce::Host::V4(ip) => IpAddr::V4(ip),
            announce::Host::V6(ip) => IpAddr::V6(ip).to_canonical(),
            announce::Host::Name(_) => return Err(NotAdmitted::HostName),
        };
        let address = Address::from(&Endpoint::Ip((ip, said.address.port.get()).into()));
        if !self.allows(address) {
            return Err(NotAdmitted::Network);
        }
        Ok((said, address))
    }
}

/// Returns the index of the broker that has this address.
fn place_in_plan(address: Address, rules: &Rules) -> Option<u32> {
    broker_at(&Endpoint::Ip(address.v4()?.into()), rules.brokers)
}

/// `10.0.0.0/8` as its first address and its mask.
fn network(text: &str) -> Option<(u32, u32)> {
    let (address, prefix) = text.split_once('/').unwrap_or((text, "32"));
    let mask = u32::MAX.checked_shl(32 - prefix.parse::<u32>().ok()?).unwrap_or(0);
    Some((u32::from(address.parse::<std::net::Ipv4Addr>().ok()?) & mask, mask))
}

// ---- datagrams ----

impl Model {
    /// A fleet that begins with the configured addresses.
    pub(super) fn new(configured: impl Iterator<Item = Address>) -> Self {
        let mut model = Self::default();
        for address in configured {
            model.join(address, Place { guids: Vec::new(), configured: true, used: true });
        }
        model
    }

    /// Applies an admitted announcement, or returns the limit that rejects it.
    pub(super) fn hear(
        &mut self,
        now_us: u64,
        from: IpAddr,
        said: &Announcement<'_>,
        address: Address,
        rules: &Rules,
    ) -> Result<Taken, NotAdmitted> {
        let Status::Up { interval, .. } = said.status else { return Ok(self.down(now_us, said.guid, address)) };
        let interval_us = interval.as_millis().saturating_mul(1_000).min(INTERVAL_MAX_US);
        let deadline_us = now_us + interval_us + GRACE_US;
        self.heard += 1;
        let heard = Heard { guid: said.guid, deadline_us, first: self.heard };
        let Some(label) = self.addresses.get(&address).copied() else {
            return self.new_address(now_us, from, address, heard, rules);
        };
        let Some(member) = self.members.get_mut(label) else { return Ok(Taken::Known) };
        let place = member.places.at(address);
        if let Some(known) = place.guids.iter_mut().find(|known| known.guid == said.guid) {
            known.deadline_us = deadline_us;
            member.last_up_us = now_us;
            self.look(label, deadline_us);
            return Ok(Taken::Known);
        }
        self.new_guid(now_us, from, label, address, heard, rules)
    }

    fn new_address(
        &mut self,
        now_us: u64,
        from: IpAddr,
        address: Address,
        heard: Heard,
        rules: &Rules,
    ) -> Result<Taken, NotAdmitted> {
        let owner = self.owner(heard.guid);
        let room = match owner.and_then(|owner| self.members.get(owner)) {
            Some(member) => member.places.len() <= rules.alternatives_max,
            None => self.members.len() < rules.fleet_max,
        };
        if !room {
            let is_spare = |member: &Member| member.state != State::Present && now_us >= member.last_up_us + SPARE_US;
            if owner.is_none() && self.members.iter().any(|(_, member)| is_spare(member)) {
                // Only the engine knows whether that member is empty.
                self.newcomers.push((address, from, heard));
                return Ok(Taken::Known);
            }
            return Err(NotAdmitted::FleetFull);
        }
        self.draw(now_us, from, rules)?;
        let (guid, deadline_us) = (heard.guid, heard.deadline_us);
        let place = Place { guids: vec![heard], configured: false, used: false };
        let (label, taken) = match owner {
            Some(owner) => {
                self.addresses.insert(address, owner);
                if let Some(member) = self.members.get_mut(owner) {
                    member.places.insert(address, place);
                }
                (owner, Taken::Alternative)
            }
            None => (self.join(address, place), Taken::Joined),
        };
        self.guids.entry(guid).or_default().push(label);
        if let Some(member) = self.members.get_mut(label) {
            member.last_up_us = now_us;
        }
        self.look(label, deadline_us);
        Ok(taken)
    }

    fn new_guid(
        &mut self,
        now_us: u64,
        from: IpAddr,
        label: u32,
        address: Address,
        heard: Heard,
        rules: &Rules,
    ) -> Result<Taken, NotAdmitted> {
        let Some(member) = self.members.get(label) else { return Ok(Taken::Known) };
        let is_back = member.state != State::Present;
        if !(is_back && member.shown == Some(heard.guid)) {
            self.draw(now_us, from, rules)?;
        }
        let Some(member) = self.members.get_mut(label) else { return Ok(Taken::Known) };
        member.last_up_us = now_us;
        // A departed member kept its address but has no entry for it in `places`.
        let in_use = member.in_use == Some(address);
        let place = member.places.at(address);
        place.used |= in_use;
        let mut pushed_out = None;
        if place.guids.len() >= rules.guids_max {
            let next = place.guids.iter().enumerate().min_by_key(|(_, heard)| (heard.deadline_us, heard.first));
            pushed_out = next.map(|(index, _)| index).map(|index| place.guids.remove(index).guid);
        }
        place.guids.push(heard);
        member.show();
        let gone_us = member.down_us.take().map(|down| now_us - down);
        member.state = State::Present;
        self.guids.entry(heard.guid).or_default().push(label);
        self.look(label, heard.deadline_us);
        if let Some(guid) = pushed_out {
            self.unhear(guid, label);
        }
        if !is_back {
            self.split_announced(label, address, heard.guid, rules);
            return Ok(Taken::Alias);
        }
        self.owed.push((Owed::Announced, label));
        Ok(Taken::Rejoined(gone_us))
    }

    /// Makes an alternative address with its own announcer a separate member, if the engine cannot know which server is
    /// there.
    fn split_announced(&mut self, label: u32, address: Address, guid: Guid, rules: &Rules) {
        let has_room = self.members.len() < rules.fleet_max;
        let Some(member) = self.members.get_mut(label).filter(|_| has_room) else { return };
        let hears = |place: &Place| place.guids.iter().any(|heard| heard.guid == guid);
        let alone = member.places.values().filter(|place| hears(place)).count() == 1;
        // A dial identifies nothing at an address without a server.
        let may_be_known = |place: &Place| place.used && place_in_plan(address, rules).is_some();
        let is_doubtful = member.places.get(address).is_some_and(|place| !may_be_known(place) && !place.configured);
        if member.in_use != Some(address) && alone && is_doubtful {
            self.split(label, address);
        }
    }

    /// Makes a member of one of the addresses of another.
    fn split(&mut self, label: u32, address: Address) -> Option<u32> {
        let place = self.members.get_mut(label)?.places.remove(address)?;
        let guids: Vec<Guid> = place.guids.iter().map(|heard| heard.guid).collect();
        let split = self.join(address, place);
        self.look(split, 0);
        self.look(label, 0);
        for guid in guids {
            self.unhear(guid, label);
            self.guids.entry(guid).or_default().push(split);
        }
        Some(split)
    }

    fn down(&mut self, now_us: u64, guid: Guid, address: Address) -> Taken {
        let Some(label) = self.addresses.get(&address).copied() else { return Taken::Known };
        let Some(member) = self.members.get_mut(label) else { return Taken::Known };
        let is_static = member.places.values().any(|place| place.configured);
        let in_use = member.in_use == Some(address);
        let Some(place) = member.places.get_mut(address) else { return Taken::Known };
        if place.configured || place.guids.last().map(|heard| heard.guid) != Some(guid) {
            return Taken::Known;
        }
        if in_use && !is_static {
            member.state = State::Withdrawn;
            member.down_us = Some(now_us);
            self.owed.push((Owed::Withdrawn, label));
            self.depart(label);
            return Taken::Withdrawn;
        }
        let gone = std::mem::take(&mut place.guids);
        gone.into_iter().for_each(|heard| self.unhear(heard.guid, label));
        self.drop_dead(label);
        Taken::Known
    }

    /// Schedules a check of the member no later than `at_us`.
    fn look(&mut self, label: u32, at_us: u64) {
        let Some(member) = self.members.get_mut(label) else { return };
        if member.look_us.is_none_or(|look| at_us < look) {
            if let Some(later) = member.look_us.replace(at_us) {
                self.looks.remove(&(later, label));
            }
            self.looks.insert((at_us, label));
            self.next_look_us = self.next_look_us.min(at_us);
        }
    }

    /// Takes one token from the sender's rate limit for new announcers.
    fn draw(&mut self, now_us: u64, from: IpAddr, rules: &Rules) -> Result<(), NotAdmitted> {
        let full = rules.newcomers_burst * 1_000_000;
        let (level, at) = self.sources.entry(from.to_canonical()).or_insert((full, now_us));
        *level = level.saturating_add((now_us - *at).saturating_mul(rules.newcomers_per_second)).min(full);
        *at = now_us;
        *level = level.checked_sub(1_000_000).ok_or(NotAdmitted::TooFast)?;
        Ok(())
    }

    fn join(&mut self, address: Address, mut place: Place) -> u32 {
        place.used = true;
        let label = self.next;
        self.next += 1;
        let shown = place.guids.last().map(|heard| heard.guid);
        let mut member = Member { in_use: Some(address), shown, ..Member::default() };
        member.places.insert(address, place);
        self.members.insert(label, Box::new(member));
        self.addresses.insert(address, label);
        self.owed.push((Owed::Announced, label));
        label
    }

    /// Handles a member's departure. Only its address in use stays known.
    fn depart(&mut self, label: u32) {
        let Some(member) = self.members.get_mut(label) else { return };
        let places = std::mem::take(&mut member.places);
        let in_use = member.in_use;
        for (address, place) in places {
            place.guids.iter().for_each(|heard| self.unhear(heard.guid, label));
            if Some(&address) != in_use.as_ref() {
                self.addresses.remove(&address);
            }
        }
    }

    /// Removes the addresses that are neither announced, configured nor in use.
    fn drop_dead(&mut self, label: u32) {
        self.look(label, 0);
        let Some(member) = self.members.get_mut(label) else { return };
        let in_use = member.in_use;
        member.places.retain(|address, place| {
            let keep = place.configured || !place.guids.is_empty() || Some(address) == in_use;
            if !keep {
                self.addresses.remove(&address);
            }
            keep
        });
    }

    /// The member that heard a GUID first.
    fn owner(&self, guid: Guid) -> Option<u32> {
        let hearers = self.guids.get(&guid)?.iter().copied();
        let first = |label: &u32| {
            let places = self.members.get(*label).into_iter().flat_map(|member| member.places.values());
            places.flat_map(|place| &place.guids).filter(|heard| heard.guid == guid).map(|heard| heard.first).min()
        };
        hearers.min_by_key(|label| first(label).unwrap_or(u64::MAX))
    }

    fn unhear(&mut self, guid: Guid, label: u32) {
        if let Some(hearers) = self.guids.get_mut(&guid) {
            if let Some(at) = hearers.iter().position(|hearer| *hearer == label) {
                hearers.swap_remove(at);
            }
            if hearers.is_empty() {
                self.guids.remove(&guid);
            }
        }
    }
}

impl Member {
    fn show(&mut self) {
        let newest = self.in_use.and_then(|address| self.places.get(address)?.guids.last());
        self.shown = newest.map(|heard| heard.guid).or(self.shown);
    }

    fn is_static(&self) -> bool {
        self.places.values().any(|place| place.configured)
    }

    /// The next expiry of any of its GUIDs.
    fn next_us(&self) -> Option<u64> {
        self.places.values().flat_map(|place| &place.guids).map(|heard| heard.deadline_us).min()
    }

    /// The expiry of the last GUID at `address`.
    fn end_us(&self, address: Address) -> u64 {
        let guids = self.places.get(address).into_iter().flat_map(|place| &place.guids);
        guids.map(|heard| heard.deadline_us).max().unwrap_or(0)
    }
}

// ---- the engine's events and connections ----

impl Model {
    /// Admits a newcomer of this turn that the engine reports as announced, if a member has made room for it.
    pub(super) fn admit_newcomer(&mut self, now_us: u64, address: Address, rules: &Rules) {
        let newcomer = self.newcomers.iter().find(|newcomer| newcomer.0 == address).copied();
        if let Some((_, from, heard)) = newcomer.filter(|_| !self.addresses.contains_key(&address)) {
            // After a refusal, `announced` reports the violation.
            let _ = self.new_address(now_us, from, address, heard, rules);
        }
    }

    /// Whether a member may be forgotten although it is read: it gives way to a newcomer, or another member is the same
    /// server.
    pub(super) fn is_dispensable(&self, id: BrokerId, rules: &Rules) -> bool {
        let server = |member: &Member| place_in_plan(member.in_use?, rules);
        let own = self.ids.get(&id).and_then(|label| server(self.members.get(*label)?));
        !self.newcomers.is_empty() || self.members.iter().filter(|(_, member)| server(member) == own).count() > 1
    }

    /// Checks an `Announced` event.
    pub(super) fn announced(&mut self, id: BrokerId, address: Address) -> Result<(), &'static str> {
        let Some(label) = self.addresses.get(&address).copied() else {
            return Err("no accepted announcement named it");
        };
        if self.pay(Owed::Announced, label) {
            self.ids.insert(id, label);
            return Ok(());
        }
        let Some(member) = self.members.get_mut(label) else { return Err("no accepted announcement named it") };
        if member.state != State::Present && self.ids.get(&id) == Some(&label) {
            member.state = State::Present;
            member.down_us = None;
            self.returned.push(label);
            return Ok(());
        }
        if member.in_use == Some(address) {
            // The member may have moved to another of its addresses earlier in this turn.
            let dials = self.dials.extract_if(.., |to| self.addresses.get(to) == Some(&label)).collect();
            self.apply_dials(dials);
        }
        if self.members.get(label).is_some_and(|member| member.in_use == Some(address)) {
            return Err("it is already a member");
        }
        // The address belongs to a different process from the member that it was announced for.
        let Some(split) = self.split(label, address) else { return Err("no accepted announcement named it") };
        self.pay(Owed::Announced, split);
        self.ids.insert(id, split);
        Ok(())
    }

    /// Checks a `Withdrawn` event.
    pub(super) fn withdrawn(&mut self, id: BrokerId) -> Result<(), &'static str> {
        let Some(label) = self.ids.get(&id).copied() else { return Err("it was never a member") };
        if self.pay(Owed::Withdrawn, label) { Ok(()) } else { Err("its newest announcer sent no `down`") }
    }

    /// Checks an `Expired` event and marks the member as departed.
    pub(super) fn expired(&mut self, id: BrokerId, now_us: u64) -> Expiry {
        let Some(label) = self.ids.get(&id).copied() else { return Expiry::Wrong("it was never a member") };
        let Some(member) = self.members.get_mut(label) else { return Expiry::Wrong("it was never a member") };
        if member.state != State::Present {
            return Expiry::Wrong("it had already left");
        }
        if member.is_static() {
            return Expiry::Wrong("a configured broker never expires");
        }
        let ends = member.places.keys().map(|address| (member.end_us(address), Some(address) == member.in_use));
        let latest = ends.max().unwrap_or((0, true));
        member.state = State::Expired;
        self.depart(label);
        if latest.0 > now_us { Expiry::Early(latest.0 - now_us, latest.1) } else { Expiry::Right }
    }

    /// Checks a `Forgotten` event: the member must have left, or be the same process as another member.
    pub(super) fn forgotten(&mut self, id: BrokerId, rules: &Rules) -> Result<(), &'static str> {
        let Some(label) = self.ids.remove(&id) else { return Err("it was never a member") };
        let Some(mut member) = self.members.remove(label) else { return Err("it was never a member") };
        self.owed.retain(|(_, owed)| *owed != label);
        if let Some(at_us) = member.look_us {
            self.looks.remove(&(at_us, label));
        }
        if let Some(in_use) = &member.in_use {
            self.addresses.remove(in_use);
        }
        let twin = self.twin(&member, rules);
        if twin.is_none() && member.state == State::Present {
            return Err("it has not left, and no other member is the same server");
        }
        let Some(twin) = twin.filter(|_| member.state == State::Present) else { return Ok(()) };
        self.returned.retain(|returned| *returned != twin);
        for (address, place) in std::mem::take(&mut member.places) {
            for heard in &place.guids {
                self.unhear(heard.guid, label);
            }
            if place.configured || !place.guids.is_empty() {
                place.guids.iter().for_each(|heard| self.guids.entry(heard.guid).or_default().push(twin));
                self.addresses.insert(address, twin);
                if let Some(twin) = self.members.get_mut(twin) {
                    twin.places.insert(address, place);
                }
            } else {
                self.addresses.remove(&address);
            }
        }
        self.look(twin, 0);
        self.drop_surplus(twin, rules);
        Ok(())
    }

    /// Returns another member that is the same server according to the plan.
    fn twin(&self, member: &Member, rules: &Rules) -> Option<u32> {
        let broker = place_in_plan(member.in_use?, rules)?;
        let is_it = |other: &Member| other.in_use.and_then(|at| place_in_plan(at, rules)) == Some(broker);
        self.members.iter().find(|(_, other)| is_it(other)).map(|(label, _)| label)
    }

    fn drop_surplus(&mut self, label: u32, rules: &Rules) {
        loop {
            let Some(member) = self.members.get_mut(label) else { return };
            if member.places.len() <= rules.alternatives_max + 1 {
                return;
            }
            let others = member.places.iter().filter(|(at, place)| Some(*at) != member.in_use && !place.configured);
            let Some(address) = others.min_by_key(|(at, _)| member.end_us(*at)).map(|(at, _)| at) else {
                return;
            };
            let place = member.places.remove(address).unwrap_or_default();
            self.addresses.remove(&address);
            place.guids.iter().for_each(|heard| self.unhear(heard.guid, label));
        }
    }

    /// Records a connection attempt; the member uses that address from the end of this turn. Returns whether the
    /// address belongs to a member.
    pub(super) fn dialled(&mut self, to: Address) -> bool {
        self.dials.push(to);
        self.addresses.contains_key(&to)
    }

    /// Makes each dialled address the one that its member uses.
    fn apply_dials(&mut self, dials: Vec<Address>) {
        for to in dials {
            let Some(label) = self.addresses.get(&to).copied() else { continue };
            let Some(member) = self.members.get_mut(label) else { continue };
            if member.in_use.as_ref() != Some(&to) {
                let left = member.in_use.replace(to);
                if let Some(place) = member.places.get_mut(to) {
                    place.used = true;
                }
                member.show();
                // A departed member held this address only by using it, so the address is now free.
                if let Some(left) = left.filter(|left| member.places.get(*left).is_none()) {
                    self.addresses.remove(&left);
                }
                self.drop_dead(label);
            }
        }
    }

    /// Whether the member at `address` had said goodbye when the engine produced its current output.
    ///
    /// A turn takes several inputs before its outputs are drained in order. Outputs ahead of the `Withdrawn` event come
    /// from inputs ahead of the goodbye.
    pub(super) fn has_withdrawn(&self, address: Address) -> bool {
        self.addresses.get(&address).is_some_and(|label| {
            self.members.get(*label).is_some_and(|member| member.state == State::Withdrawn)
                && !self.owed.contains(&(Owed::Withdrawn, *label))
        })
    }

    /// Ends a turn that handled a timeout: removes expired GUIDs and returns a change that the engine failed to make.
    pub(super) fn lapse(&mut self, now_us: u64) -> Option<Late> {
        let mut late = None;
        let mut gone = Vec::new();
        for label in self.due(now_us) {
            let Some(member) = self.members.get_mut(label) else { continue };
            let end = member.places.keys().map(|address| member.end_us(address)).max().unwrap_or(0);
            for place in member.places.values_mut() {
                let lapsed = place.guids.extract_if(.., |heard| heard.deadline_us <= now_us);
                gone.extend(lapsed.map(|heard| (heard.guid, label)));
            }
            member.show();
            if let Some(next) = member.next_us() {
                self.look(label, next);
            }
            let Some(member) = self.members.get(label).filter(|member| member.state == State::Present) else {
                continue;
            };
            let Some(in_use) = member.in_use else { continue };
            let is_dead = member.places.get(in_use).is_none_or(|place| !place.configured && place.guids.is_empty());
            let others = member.places.iter().any(|(_, place)| place.configured || !place.guids.is_empty());
            if is_dead && others {
                late.get_or_insert(Late::Unmoved(in_use));
            } else if is_dead {
                let late_us = now_us.saturating_sub(end);
                late.get_or_insert(Late::Alive(Overdue { address: in_use, late_us, last_up_us: member.last_up_us }));
            }
        }
        let labels: BTreeSet<u32> = gone.iter().map(|(_, label)| *label).collect();
        gone.into_iter().for_each(|(guid, label)| self.unhear(guid, label));
        labels.into_iter().for_each(|label| self.drop_dead(label));
        late
    }

    /// Returns a member that is overdue in a turn without a timeout, which means that the engine set no timer for it.
    pub(super) fn overdue(&mut self, now_us: u64, slack_us: u64) -> Option<Overdue> {
        let mut overdue = None;
        for label in self.due(now_us.checked_sub(slack_us + 1)?) {
            let Some(member) = self.members.get(label) else { continue };
            let end = member.places.keys().map(|address| member.end_us(address)).max().unwrap_or(0);
            let is_due = member.state == State::Present && !member.is_static() && now_us > end + slack_us;
            if let Some(address) = member.in_use.filter(|_| is_due) {
                overdue.get_or_insert(Overdue { address, late_us: now_us - end, last_up_us: member.last_up_us });
            }
            if let Some(next) = member.next_us() {
                self.look(label, next);
            }
        }
        overdue
    }

    /// Removes and returns the members whose check is due.
    fn due(&mut self, until_us: u64) -> BTreeSet<u32> {
        let mut due = BTreeSet::new();
        if until_us < self.next_look_us {
            return due;
        }
        while let Some((_, label)) = self.looks.first().copied().filter(|(at_us, _)| *at_us <= until_us) {
            self.looks.pop_first();
            if let Some(member) = self.members.get_mut(label) {
                member.look_us = None;
                due.insert(label);
            }
        }
        self.next_look_us = self.looks.first().map_or(u64::MAX, |(at_us, _)| *at_us);
        due
    }

    /// Ends a turn and returns an event that the engine failed to report, with its address.
    pub(super) fn unpaid(&mut self) -> Option<(Owed, Address)> {
        self.newcomers.clear();
        // A merge reports the new owner of an address after the dial, so dials wait for the end of the turn.
        let dials = std::mem::take(&mut self.dials);
        self.apply_dials(dials);
        let owed = std::mem::take(&mut self.owed);
        let (what, label) = owed.first()?;
        let address = self.members.get(*label)?.in_use?;
        Some((*what, address))
    }

    /// Ends a turn and returns a member that rejoined without a reason.
    pub(super) fn unexplained(&mut self) -> Option<Address> {
        let returned = std::mem::take(&mut self.returned);
        self.members.get(*returned.first()?)?.in_use
    }

    fn pay(&mut self, what: Owed, label: u32) -> bool {
        let at = self.owed.iter().position(|owed| *owed == (what, label));
        at.map(|at| self.owed.remove(at)).is_some()
    }
}
