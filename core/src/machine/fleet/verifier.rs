//! Accepts only announcements that are authentic, fresh and newer than the last one of their address.
//!
//! Order is kept per address and not per GUID, because a restarted server has a new GUID at the same address. It is kept
//! apart from the members, because it must outlive them and cover a `down` for an address that was never a member.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::time::Duration;

use super::index::AddressKey;
use super::member::Member;
use crate::announce::{Announcement, Keys, SIGNATURE_WINDOW, Signature, Status};
use crate::config::{Endpoint, Limits};
use crate::diagnostic::{SignatureFault, SignatureRefusals};
use crate::effect::Cx;
use crate::mutant::Mutant;
use crate::output::NotAdmitted;
use crate::session::WarningLimit;
use crate::time::{Mono, Now};

const WINDOW_US: u64 = SIGNATURE_WINDOW.as_secs() * 1_000_000;
/// A signature that was accepted this long ago is stale, however far ahead its time was.
const REMEMBER: Duration = SIGNATURE_WINDOW.saturating_mul(2);
/// A copy that arrives this soon is normal: `down` is sent three times, and a datagram can take several routes.
const COPIES_WITHIN: Duration = Duration::from_secs(2);
/// The minimum number of addresses whose order is remembered, which leaves room for churn in a small fleet.
const ADDRESSES_MIN: usize = 1_024;

pub(super) struct Verifier {
    keys: Keys,
    /// The newest accepted signature of each address. Only a holder of a key can add an entry.
    newest: BTreeMap<Endpoint, Accepted>,
    capacity: usize,
    /// The newest authentic time that `newest` has no entry for. It applies to every address without an entry.
    forgotten_us: u64,
    next_sweep: Mono,
    /// One entry per fault.
    refusals: Vec<(SignatureRefusals, WarningLimit<60>)>,
}

#[derive(Clone, Copy)]
struct Accepted {
    time_us: u64,
    at: Mono,
}

/// A parsed datagram that has passed the stateless admission rules.
pub(super) struct Received<'a> {
    pub(super) from: SocketAddr,
    pub(super) datagram: &'a [u8],
    pub(super) announcement: &'a Announcement<'a>,
    /// The member that has the announced address.
    pub(super) member: Option<&'a Member>,
}

enum Refusal {
    /// A fault, with the signature's time if it is authentic.
    Fault(SignatureFault, Option<u64>),
    Copy,
    Full,
}

impl Verifier {
    pub(super) fn new(keys: Keys, limits: &Limits) -> Self {
        let addresses = (limits.brokers as usize).saturating_mul((limits.alternatives as usize).saturating_add(1));
        Self {
            keys,
            newest: BTreeMap::new(),
            capacity: addresses.max(ADDRESSES_MIN),
            forgotten_us: 0,
            next_sweep: Mono::default(),
            refusals: Vec::new(),
        }
    }

    /// Replaces the keys. The order of announcements is kept, so a rotation allows no replay.
    pub(super) fn set_keys(&mut self, keys: Keys) {
        self.keys = keys;
    }

    pub(super) fn refusals(&self) -> impl Iterator<Item = &SignatureRefusals> {
        self.refusals.iter().map(|(refusals, _)| refusals)
    }

    /// Returns whether the announcement may change the fleet. Faults of the signature are counted and reported here.
    pub(super) fn admit(&mut self, received: &Received<'_>, cx: &mut Cx<'_>) -> Result<bool, NotAdmitted> {
        let address = AddressKey::from(received.announcement.address).to_endpoint();
        match self.check(received, &address, cx) {
            Ok(()) => return Ok(true),
            Err(Refusal::Full) => return Err(NotAdmitted::FleetFull),
            Err(Refusal::Copy) => {}
            Err(Refusal::Fault(fault, time_us)) => {
                let offset_ms =
                    |time_us| i64::try_from(time_us / 1000).unwrap_or(i64::MAX).saturating_sub(cx.now.wall.0);
                let offset_ms = time_us.map(offset_ms);
                self.refuse(SignatureRefusals::new(fault, received.from, address, offset_ms, received.datagram), cx);
            }
        }
        Ok(false)
    }

    fn check(&mut self, received: &Received<'_>, address: &Endpoint, cx: &Cx<'_>) -> Result<(), Refusal> {
        let signature = Signature::parse(received.datagram).ok_or(Refusal::Fault(SignatureFault::Unsigned, None))?;
        if self.keys.verify(&signature).is_none() && !cx.mutant(Mutant::SignatureUnchecked) {
            return Err(Refusal::Fault(SignatureFault::BadSignature, None));
        }
        let time_us = signature.time_us();
        if time_us.abs_diff(cx.now.wall.as_micros()) > WINDOW_US && !cx.mutant(Mutant::StaleAccepted) {
            return Err(Refusal::Fault(SignatureFault::ClockSkew, Some(time_us)));
        }
        if cx.mutant(Mutant::ReplayAccepted) {
            return Ok(());
        }
        self.sweep(cx.now);
        self.advance(address, time_us, cx.now)?;
        // A `down` withdraws the whole member, so it must not undo a later `up` of the member's other addresses either.
        if received.announcement.status == Status::Down {
            let mut addresses = received.member.into_iter().flat_map(Member::locations);
            if addresses.any(|other| self.newest.get(&other.address).is_some_and(|newest| newest.time_us > time_us)) {
                return Err(Refusal::Fault(SignatureFault::Replayed, Some(time_us)));
            }
        }
        Ok(())
    }

    /// Records `time_us` as the newest time of `address`, if it is.
    fn advance(&mut self, address: &Endpoint, time_us: u64, now: Now) -> Result<(), Refusal> {
        let known = self.newest.get(address).copied();
        if known.is_some_and(|known| known.time_us == time_us && now.mono.since(known.at) <= COPIES_WITHIN) {
            return Err(Refusal::Copy);
        }
        if known.is_none() && self.newest.len() >= self.capacity {
            self.forgotten_us = self.forgotten_us.max(time_us);
            return Err(Refusal::Full);
        }
        let newest_us = known.map_or(self.forgotten_us, |known| known.time_us);
        // A time beyond the window was accepted before this host's clock was set back. It would block every fresh datagram.
        if time_us <= newest_us && newest_us <= now.wall.as_micros().saturating_add(WINDOW_US) {
            return Err(Refusal::Fault(SignatureFault::Replayed, Some(time_us)));
        }
        self.newest.insert(address.clone(), Accepted { time_us, at: now.mono });
        Ok(())
    }

    /// Forgets the addresses that have been silent for [`REMEMBER`].
    fn sweep(&mut self, now: Now) {
        if now.mono < self.next_sweep {
            return;
        }
        self.next_sweep = now.mono + SIGNATURE_WINDOW;
        self.newest.retain(|_, newest| {
            let keep = now.mono.since(newest.at) <= REMEMBER;
            if !keep {
                self.forgotten_us = self.forgotten_us.max(newest.time_us);
            }
            keep
        });
    }

    fn refuse(&mut self, refusal: SignatureRefusals, cx: &mut Cx<'_>) {
        let Some((known, warnings)) = self.refusals.iter_mut().find(|(known, _)| known.fault() == refusal.fault())
        else {
            cx.report(refusal.diagnostic());
            let mut warnings = WarningLimit::default();
            warnings.admit(cx.now.mono);
            return self.refusals.push((refusal, warnings));
        };
        known.add(refusal);
        if warnings.admit(cx.now.mono) {
            cx.report(known.diagnostic());
        }
    }
}
