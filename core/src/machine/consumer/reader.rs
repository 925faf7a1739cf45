//! One subscription's state on one broker.

use super::bucket::Buckets;
use super::claim::Claims;
use super::crowd::Crowd;
use super::exclusive::Leases;
use super::fetch::Fetch;
use super::mismatch::Mismatch;
use super::outbox::Outbox;
use super::quiet::Probes;
use super::register::Registration;
use super::released::Marks;
use super::scan::Scan;
use super::stop::Membership;
use super::streams::Streams;
use super::tenants::Takes;
use super::trim::Trim;
use super::wake::Role;
use crate::id::BrokerId;
use crate::key::Key;
use crate::session::{Contact, Session};
use crate::time::Mono;

/// One subscription's state on one store. It outlives connections, and follows the store to a new address.
#[derive(Debug)]
pub(super) struct Reader {
    /// The broker that has the store, or `None` while the reader is detached.
    pub(super) broker: Option<BrokerId>,
    pub(super) session: Session,
    /// The subscription uses exclusive partitions.
    pub(super) exclusive: bool,
    /// With exclusive partitions, the leases on the store. `None` before the reader has joined, and while another
    /// reader of the same store has them.
    pub(super) leases: Option<Leases>,
    pub(super) registration: Registration,
    pub(super) streams: Streams,
    pub(super) fetch: Fetch,
    pub(super) takes: Takes,
    pub(super) crowd: Crowd,
    pub(super) role: Role,
    pub(super) claims: Claims,
    pub(super) marks: Marks,
    pub(super) buckets: Buckets,
    pub(super) probes: Probes,
    pub(super) scan: Scan,
    pub(super) mismatch: Mismatch,
    /// The number of messages in flight that came from this store.
    pub(super) held: u32,
    pub(super) outbox: Outbox,
    pub(super) trim: Trim,
    pub(super) membership: Membership,
    /// The reader is listed in [`Dirty::readers`](super::flush::Dirty::readers).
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
            takes: Takes::default(),
            crowd: Crowd::default(),
            role: Role::None,
            claims: Claims::default(),
            marks: Marks::default(),
            buckets: Buckets::default(),
            probes: Probes::default(),
            scan: Scan::default(),
            mismatch: Mismatch::default(),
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
        self.takes.on_broker_unready();
        self.mismatch.on_broker_unready();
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
        self.probes.on_detach();
        self.crowd.on_check_ended();
    }

    /// Whether the latest replies show no work left on the broker.
    pub(super) fn is_drained(&self) -> bool {
        let is_empty = self.fetch.found_nothing() && self.takes.found_nothing();
        // A broker that refuses reads must not delay its own removal.
        let nothing_found = is_empty || self.registration.is_backing_off() || self.owns_nothing();
        let nothing_pending = self.claims.is_idle() && !self.scan.found_pending_elsewhere();
        let nothing_waits = self.buckets.are_empty();
        // A member of a crowd does not scan or poll regularly, so its findings may be out of date.
        let is_known = !self.crowd.is_member();
        is_known && self.held == 0 && self.outbox.is_empty() && nothing_pending && nothing_found && nothing_waits
    }

    /// The streams that this consumer may read now, with their numbers.
    pub(super) fn readable(&self) -> impl Iterator<Item = (&Key, u16)> {
        self.streams.existing().filter(|(_, stream)| self.may_read(*stream))
    }

    /// Whether the reader has no broker: the broker was removed, or has a different store now.
    pub(super) fn is_detached(&self) -> bool {
        self.broker.is_none()
    }

    /// Whether both readers reach the same store. This happens when a broker returns at a new address before its old
    /// connection has timed out.
    pub(super) fn shares_store(&self, other: &Self) -> bool {
        self.session.identity().shares_store(other.session.identity())
    }

    /// Whether the store appears to have left this reader's address.
    pub(super) fn has_moved(&self, now: Mono) -> bool {
        self.is_detached() || self.session.has_moved(now)
    }

    /// Whether the reader is detached and has no messages or settlements, so that its index can be reused.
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
