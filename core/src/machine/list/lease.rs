//! Lease keys: the lists that hold in-flight messages.
//!
//! Each in-flight message is the only element of a list named `QUEUE:worker:UUID:OWNER:DEADLINE`. Any client that finds
//! an expired lease requeues its message, so the owner renews the lease by renaming the key. `@imqueue/core` compares
//! the deadline with its own clock.

use alloc::format;
use alloc::string::String;
use core::time::Duration;

use smallvec::SmallVec;
use uuid::Uuid;
use uuid::fmt::Hyphenated;

use crate::key::Key;
use crate::list::{APART, ListSub};

/// The duration of a lease. It is renewed after a third of this time, so the clocks of other clients may be a minute
/// ahead.
pub(super) const LEASE: Duration = Duration::from_secs(90);
/// The interval between renewals.
pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(30);

/// One lease key of an in-flight message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lease {
    /// Increases with each message that is read.
    pub(super) number: u64,
    /// The deadline by the server's clock, in milliseconds.
    until_ms: i64,
    apart: bool,
}

/// The keys that an in-flight message may have, oldest first. There are several after a renewal without a reply, and
/// only the last has the intended deadline.
pub(super) type Names = SmallVec<Lease, 1>;

/// Generates the lease keys of one subscription.
#[derive(Debug)]
pub(super) struct Leases {
    /// A random prefix of the UUIDs, unique to the subscription.
    tag: u64,
    taken: u64,
}

impl Leases {
    pub(super) fn new(tag: u64) -> Self {
        Self { tag, taken: 0 }
    }

    /// A lease for the next message.
    pub(super) fn next(&mut self, server_ms: i64, apart: bool) -> Lease {
        self.taken += 1;
        Lease { number: self.taken, until_ms: deadline(server_ms), apart }
    }

    pub(super) fn key(&self, lease: Lease, sub: &ListSub) -> Key {
        let Lease { number, until_ms, apart } = lease;
        let (apart, queue) = (if apart { APART } else { "" }, sub.list.queue().as_str());
        format!("{apart}{queue}:worker:{}:{}:{until_ms}", self.id(number), sub.owner).into()
    }

    /// The subscription's field in the queue's registry.
    pub(super) fn consumer_id(&self) -> String {
        format!("{:016x}", self.tag)
    }

    /// A fresh id for the wake-up key of a delayed message.
    pub(super) fn another_id(&mut self) -> Hyphenated {
        self.taken += 1;
        self.id(self.taken)
    }

    fn id(&self, number: u64) -> Hyphenated {
        Uuid::from_u64_pair(self.tag, number).hyphenated()
    }
}

impl Lease {
    /// Whether the lease is still valid at this server time.
    pub(super) fn holds_at(self, server_ms: i64) -> bool {
        server_ms < self.until_ms
    }

    /// The same lease with a later deadline.
    pub(super) fn renewed(self, server_ms: i64, apart: bool) -> Self {
        Self { until_ms: deadline(server_ms), apart, ..self }
    }
}

fn deadline(server_ms: i64) -> i64 {
    server_ms.saturating_add(i64::try_from(LEASE.as_millis()).unwrap_or(i64::MAX))
}

/// The deadline in any client's lease key for this queue, or `None` for any other key.
pub(super) fn held_until(key: &str, queue: &Key) -> Option<i64> {
    let rest = key.strip_prefix(APART).unwrap_or(key).strip_prefix(queue.as_str())?.strip_prefix(":worker:")?;
    rest.rsplit_once(':')?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::list::ListSpec;

    #[test]
    fn lease_keys_encode_their_deadline_even_if_the_queue_name_has_colons() {
        let sub = ListSub::new(ListSpec::new("imq", "A-1:client").unwrap(), "pid:7:host:web");
        let mut leases = Leases::new(5);
        for apart in [false, true] {
            let lease = leases.next(1_000, apart);
            let key = leases.key(lease, &sub);
            assert_eq!(held_until(key.as_str(), sub.list.queue()), Some(91_000), "{key:?}");
            let later = leases.key(lease.renewed(31_000, apart), &sub);
            assert_eq!(held_until(later.as_str(), sub.list.queue()), Some(121_000));
            assert_eq!(key.as_str().rsplit_once(':').unwrap().0, later.as_str().rsplit_once(':').unwrap().0);
        }
        let older = "imq:A-1:client:worker:3f0c2a52-4bb1-4b0c-8d5e-0f6d64b6a3a1:1766000000000";
        assert_eq!(held_until(older, sub.list.queue()), Some(1_766_000_000_000));
        for other in ["imq:A-1:worker:3f:5", "imq:A-1:client", "imq:A-1:client:x:ttl", "imq:A-1:client:worker:x:y"] {
            assert_eq!(held_until(other, sub.list.queue()), None, "{other}");
        }
    }
}
