//! The names under which messages are held.
//!
//! A message in hand is the only one in a list `QUEUE:worker:UUID:OWNER:DEADLINE`. Whoever finds one whose deadline is over
//! puts the message back, so its holder gives it a later name in time. Other clients do the same, by their own clocks.

use alloc::format;
use core::time::Duration;

use smallvec::SmallVec;
use uuid::Uuid;
use uuid::fmt::Hyphenated;

use crate::key::Key;
use crate::list::{APART, ListSub};

/// From the name that is given to the end of it. Prolonged after a third, so that the clocks of others may be a minute
/// ahead.
pub(super) const LEASE: Duration = Duration::from_secs(90);
/// How often that is done.
pub(super) const PROLONG: Duration = Duration::from_secs(30);

/// One name of a held message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lease {
    /// Counts up: messages taken later have larger ones.
    pub(super) number: u64,
    /// Of the server's clock, in milliseconds.
    until_ms: i64,
    apart: bool,
}

/// All names that a held message may have, from the oldest: after an answer that never came it is one of them. Only the
/// last one is as late as it should be.
pub(super) type Names = SmallVec<[Lease; 1]>;

/// Makes the names of one subscription.
#[derive(Debug)]
pub(super) struct Leases {
    /// Drawn for the subscription: nobody else's names begin like that.
    tag: u64,
    taken: u64,
}

impl Leases {
    pub(super) fn new(tag: u64) -> Self {
        Self { tag, taken: 0 }
    }

    /// A name for the next message.
    pub(super) fn next(&mut self, server_ms: i64, apart: bool) -> Lease {
        self.taken += 1;
        Lease { number: self.taken, until_ms: deadline(server_ms), apart }
    }

    pub(super) fn key(&self, lease: Lease, sub: &ListSub) -> Key {
        let Lease { number, until_ms, apart } = lease;
        let (apart, queue) = (if apart { APART } else { "" }, sub.list.queue().as_str());
        format!("{apart}{queue}:worker:{}:{}:{until_ms}", self.id(number), sub.owner).into()
    }

    /// An id that is no message's, for a message that is put aside.
    pub(super) fn another_id(&mut self) -> Hyphenated {
        self.taken += 1;
        self.id(self.taken)
    }

    fn id(&self, number: u64) -> Hyphenated {
        Uuid::from_u64_pair(self.tag, number).hyphenated()
    }
}

impl Lease {
    /// Whether nobody else may take the message yet.
    pub(super) fn holds_at(self, server_ms: i64) -> bool {
        server_ms < self.until_ms
    }

    /// A later name for the same message.
    pub(super) fn prolonged(self, server_ms: i64, apart: bool) -> Self {
        Self { until_ms: deadline(server_ms), apart, ..self }
    }
}

fn deadline(server_ms: i64) -> i64 {
    server_ms.saturating_add(i64::try_from(LEASE.as_millis()).unwrap_or(i64::MAX))
}

/// The deadline in the name of a key where a message of this queue is held, by whichever client; none for any other key.
pub(super) fn held_until(key: &str, queue: &Key) -> Option<i64> {
    let rest = key.strip_prefix(APART).unwrap_or(key).strip_prefix(queue.as_str())?.strip_prefix(":worker:")?;
    rest.rsplit_once(':')?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::list::ListSpec;

    #[test]
    fn names_say_until_when_whatever_is_in_the_queues_name() {
        let sub = ListSub::new(ListSpec::new("imq", "A-1:client").unwrap(), "pid:7:host:web");
        let mut leases = Leases::new(5);
        for apart in [false, true] {
            let lease = leases.next(1_000, apart);
            let key = leases.key(lease, &sub);
            assert_eq!(held_until(key.as_str(), sub.list.queue()), Some(91_000), "{key:?}");
            let later = leases.key(lease.prolonged(31_000, apart), &sub);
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
