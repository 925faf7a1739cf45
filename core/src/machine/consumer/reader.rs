//! One subscription's work on one broker: its own connection, reading, recovery, and what is in flight there.

use super::bucket::Buckets;
use super::claim::Claims;
use super::exclusive::Leases;
use super::fetch::Fetch;
use super::outbox::Outbox;
use super::register::Registration;
use super::scan::Scan;
use super::stop::Membership;
use super::streams::Streams;
use super::trim::Trim;
use crate::id::BrokerId;
use crate::key::Key;
use crate::session::{Contact, Session};
use crate::time::Mono;

/// One subscription on one broker, or rather on one data set: it outlives the connection, and the broker's address.
#[derive(Debug)]
pub(super) struct Reader {
    /// Absent while no member has this data set.
    pub(super) broker: Option<BrokerId>,
    pub(super) session: Session,
    /// Partitions are exclusive.
    pub(super) exclusive: bool,
    /// Its leases there; none as long as another reader of the same data has them.
    pub(super) leases: Option<Leases>,
    pub(super) registration: Registration,
    pub(super) streams: Streams,
    pub(super) fetch: Fetch,
    pub(super) claims: Claims,
    pub(super) buckets: Buckets,
    pub(super) scan: Scan,
    pub(super) held: u32,
    pub(super) outbox: Outbox,
    pub(super) trim: Trim,
    pub(super) membership: Membership,
    /// It stands in the list of those that something has happened to.
    pub(super) dirty: bool,
}

impl Reader {
    pub(super) fn new(contact: &Contact, exclusive: bool) -> Self {
        Self {
            broker: None,
            session: Session::new(contact),
            exclusive,
            leases: None,
            registration: Registration::default(),
            streams: Streams::default(),
            fetch: Fetch::default(),
            claims: Claims::default(),
            buckets: Buckets::default(),
            scan: Scan::default(),
            held: 0,
            outbox: Outbox::default(),
            trim: Trim::default(),
            membership: Membership::Member,
            dirty: false,
        }
    }

    pub(super) fn on_broker_unready(&mut self, now: Mono) {
        self.session.on_unready(now);
        self.registration.on_broker_unready();
        self.claims.cancel_queued();
        self.disconnect_lease(now);
    }

    pub(super) fn detach(&mut self, now: Mono) {
        self.on_broker_unready(now);
        self.forget_ticks();
        self.broker = None;
        self.session.on_detach(now);
        self.registration.on_detach();
        self.trim.on_detach();
        self.scan.on_detach();
        self.outbox.on_detach();
        self.buckets.on_detach();
    }

    /// Whether nothing is known to be left there, as of the last contact.
    pub(super) fn is_drained(&self) -> bool {
        // What refuses to be read holds nobody up.
        let nothing_found = self.fetch.found_nothing() || self.registration.is_backing_off() || self.owns_nothing();
        let nothing_pending = self.claims.is_idle() && !self.scan.found_pending_elsewhere();
        let nothing_waits = self.buckets.are_empty();
        self.held == 0 && self.outbox.is_empty() && nothing_pending && nothing_found && nothing_waits
    }

    /// The streams that this consumer may read now, with their numbers.
    pub(super) fn readable(&self) -> impl Iterator<Item = (&Key, u16)> {
        self.streams.existing().filter(|(_, stream)| self.may_read(*stream))
    }

    /// Whether its data set cannot be reached: gone, or known under another name now.
    pub(super) fn is_detached(&self) -> bool {
        self.broker.is_none()
    }

    /// Whether another is a reader of the same data set: a broker has come back at another address, and nobody has noticed
    /// yet that it is gone from the first.
    pub(super) fn shares_store(&self, other: &Self) -> bool {
        self.session.identity().shares_store(other.session.identity())
    }

    /// Whether its data set is no longer where it was, as far as can be told.
    pub(super) fn has_moved(&self, now: Mono) -> bool {
        self.is_detached() || self.session.has_moved(now)
    }

    /// Whether nothing refers to it any more.
    pub(super) fn is_vacant(&self) -> bool {
        self.broker.is_none() && self.held == 0 && self.outbox.is_empty()
    }

    /// Adds streams until there are `partitions` partitions. Returns whether any were added.
    pub(super) fn grow(&mut self, topic: &str, group: &str, partitions: usize) -> bool {
        let grown = self.streams.grow(topic, group, partitions);
        let streams = self.streams.len();
        self.outbox.resize(streams);
        self.scan.resize(streams);
        self.buckets.resize(streams);
        grown
    }

    /// Limits reads while the broker does not accept retries or dead letters. The limit is lifted while the broker is
    /// unavailable, because its memory may be free again when it returns.
    pub(super) fn throttle(&mut self, in_flight: u32) {
        self.fetch.throttle(in_flight, if self.session.is_ready() { self.outbox.stalled() } else { 0 });
    }

    pub(super) fn is_live(&self) -> bool {
        self.session.is_ready() && self.registration.is_complete()
    }
}
