//! Chooses the broker and the command of each poll.
//!
//! Most polls read only the digest. If it has changed, the whole copy follows at once, and the next polls skip the digest. A
//! second command is therefore rare enough for the total to stay under one a second.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::time::Duration;

use crate::config::Endpoint;
use crate::effect::RosterTag;
use crate::id::BrokerId;
use crate::output::Unready;
use crate::time::Mono;

/// The time between two polls.
pub(super) const POLL: Duration = Duration::from_millis(1_100);
/// How many polls read the whole copy after a change.
const FULL_AFTER_CHANGE: u32 = 30;
/// Every so many polls read the whole copy, because the digest covers neither counts nor changes made by hand.
const FULL_EVERY: u32 = 7;

#[derive(Default)]
pub(super) struct Polls {
    ready: BTreeMap<BrokerId, Polled>,
    due: Option<Mono>,
    last: Option<BrokerId>,
    /// The digest of the last copy that needed no repair.
    digest: Option<String>,
    count: u32,
    /// How many more polls skip the digest.
    full: u32,
    is_confined: bool,
}

struct Polled {
    address: Endpoint,
    is_waiting: bool,
    /// Why its last exchange failed.
    error: Option<Unready>,
}

impl Polls {
    pub(super) fn add(&mut self, broker: BrokerId, address: Endpoint) {
        self.ready.insert(broker, Polled { address, is_waiting: false, error: None });
    }

    pub(super) fn remove(&mut self, broker: BrokerId) {
        self.ready.remove(&broker);
    }

    pub(super) fn ready(&self) -> impl Iterator<Item = (BrokerId, &Endpoint)> {
        self.ready.iter().map(|(broker, polled)| (*broker, &polled.address))
    }

    pub(super) fn error(&self, broker: BrokerId) -> Option<&Unready> {
        self.ready.get(&broker)?.error.as_ref()
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.ready.values().any(|polled| polled.is_waiting)
    }

    pub(super) fn due(&self) -> Mono {
        self.due.unwrap_or(Mono::NEVER)
    }

    /// The poll that is due now, if any. `brokers` are the candidates in ascending order.
    pub(super) fn next(&mut self, brokers: &[BrokerId], now: Mono) -> Option<(BrokerId, RosterTag)> {
        if now < *self.due.get_or_insert(now + POLL) {
            return None;
        }
        self.due = Some(now + POLL);
        let free = || brokers.iter().copied().filter(|broker| self.ready.get(broker).is_some_and(|it| !it.is_waiting));
        let broker = free().find(|broker| Some(*broker) > self.last).or(free().next())?;
        self.ready.get_mut(&broker)?.is_waiting = true;
        (self.last, self.count, self.full) = (Some(broker), (self.count + 1) % FULL_EVERY, self.full.saturating_sub(1));
        let is_confined = self.is_confined;
        let is_full = self.digest.is_none() || self.full > 0 || self.count == 0;
        Some((broker, if is_full { RosterTag::Read { is_confined } } else { RosterTag::Digest { is_confined } }))
    }

    /// Whether a copy with this digest must be read.
    pub(super) fn has_changed(&mut self, digest: Option<&str>) -> bool {
        let has_changed = digest.is_none() || digest != self.digest.as_deref();
        self.full = if has_changed { FULL_AFTER_CHANGE } else { self.full };
        has_changed
    }

    pub(super) fn end(&mut self, broker: BrokerId, result: Result<(), Unready>) {
        if let Some(polled) = self.ready.get_mut(&broker) {
            (polled.is_waiting, polled.error) = (false, result.err());
        }
    }

    pub(super) fn set_digest(&mut self, digest: Option<&str>) {
        self.digest = digest.map(String::from);
    }

    pub(super) fn is_confined(&self) -> bool {
        self.is_confined
    }

    /// Sets whether polls read the namespace's roster.
    pub(super) fn set_confined(&mut self, is_confined: bool) {
        self.is_confined = is_confined;
    }

    /// Makes the next poll read the whole copy, which may lack a change that this process has made.
    pub(super) fn read_in_full(&mut self) {
        self.digest = None;
    }

    pub(super) fn hurry(&mut self, now: Mono) {
        (self.digest, self.due) = (None, Some(now));
    }
}
