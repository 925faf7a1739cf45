//! The sends that one primary has confirmed, and how far its replicas have them.
//!
//! Sends are numbered in the order of their confirmation. `INFO replication` gives an offset that covers all sends
//! confirmed before it was requested, so any other offset of that history translates to a number of sends.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::effect::Lineage;
use crate::machine::producer::Sending;
use crate::time::Mono;

/// How long a send is kept at most. Sentinel demotes an old primary after about 10 s.
const KEPT_FOR: Duration = Duration::from_secs(30);
/// How long a send is kept although the replicas have it: one that was promoted before the handshake is not among them.
const KEPT_AT_LEAST: Duration = Duration::from_secs(5);
/// How long after its restart a primary is expected to get its replicas back.
const REPLICAS_RETURN_WITHIN: Duration = Duration::from_secs(30);
/// The most marks. Beyond that the older ones are thinned out, which can only overstate a loss.
const MARKS: usize = 512;

#[derive(Debug)]
pub(super) struct Journal {
    /// The replication id to which the offsets belong. Empty without `INFO`.
    history: Arc<str>,
    /// Whether the server has replicas, so that sends are kept and not just counted.
    keeps: bool,
    /// Until when the replicas that the store had before a restart are expected back. One may be promoted before that.
    expects_replicas_until: Mono,
    confirmed: u64,
    /// The newest sends, each with the time of its confirmation.
    kept: VecDeque<(Mono, Sending)>,
    kept_bytes: u64,
    marks: VecDeque<Mark>,
    /// The sends that no failover can lose, or that were already sent again.
    settled: u64,
    /// The sends that every replica has acknowledged.
    replicated: u64,
    replicas: Vec<Follower>,
    /// Without `INFO`: the sends confirmed when a replica was last seen.
    sighted: u64,
    /// Whether another primary has had the same store id, and may be a promoted replica that has restarted since.
    has_rival: bool,
    /// When the handshake found that the server's replicas had disconnected. One may just have been promoted, so they count
    /// for [`KEPT_FOR`], or until a replica is listed.
    found_alone_at: Option<Mono>,
}

/// The first `confirmed` sends lie at or before `offset`.
#[derive(Clone, Copy, Debug)]
struct Mark {
    offset: u64,
    confirmed: u64,
}

#[derive(Debug)]
struct Follower {
    address: Arc<str>,
    offset: u64,
    /// A replica that has disconnected may have been promoted, so it still counts for [`KEPT_FOR`].
    missing_since: Option<Mono>,
}

/// The sends that a failover may have lost.
#[derive(Debug, Default)]
pub(super) struct Missing {
    pub(super) kept: Vec<Sending>,
    pub(super) not_kept: u64,
}

impl Journal {
    /// `had_replicas` is whether an earlier server of the store had replicas.
    pub(super) fn new(lineage: &Lineage, had_replicas: bool, now: Mono) -> Self {
        // Without `INFO` no mark would end the wait.
        let expects_replicas = had_replicas && !lineage.id().is_empty();
        let mut journal = Self {
            history: Arc::default(),
            keeps: false,
            expects_replicas_until: if expects_replicas { now + REPLICAS_RETURN_WITHIN } else { now },
            confirmed: 0,
            kept: VecDeque::new(),
            kept_bytes: 0,
            marks: VecDeque::new(),
            settled: 0,
            replicated: 0,
            replicas: Vec::new(),
            sighted: 0,
            has_rival: false,
            found_alone_at: lineage.has_backlog().then_some(now),
        };
        journal.mark(lineage, 0, now);
        journal
    }

    pub(super) fn history(&self) -> &Arc<str> {
        &self.history
    }

    pub(super) fn keeps(&self) -> bool {
        self.keeps
    }

    pub(super) fn confirmed(&self) -> u64 {
        self.confirmed
    }

    pub(super) fn kept_bytes(&self) -> u64 {
        self.kept_bytes
    }

    pub(super) fn kept(&self) -> impl Iterator<Item = &Sending> {
        self.kept.iter().map(|(_, sending)| sending)
    }

    pub(super) fn has_keyed(&self) -> bool {
        self.kept().any(Sending::has_key)
    }

    /// Whether the server had a replica lately that is not known to have the first `sends`.
    pub(super) fn is_at_risk(&self, sends: u64) -> bool {
        let has_unlisted = self.has_rival || self.found_alone_at.is_some() || self.history.is_empty();
        self.lacks(sends) && (!self.replicas.is_empty() || (self.keeps && has_unlisted))
    }

    /// Whether some of the first `sends` are neither known to be replicated nor sent again.
    pub(super) fn lacks(&self, sends: u64) -> bool {
        sends > self.replicated
    }

    /// When the latest replica was found to have disconnected.
    pub(super) fn replica_missing_since(&self) -> Option<Mono> {
        self.replicas.iter().filter_map(|replica| replica.missing_since).max()
    }

    /// Counts a confirmed send. If the journal [`keeps`](Self::keeps) sends, [`keep`](Self::keep) must follow.
    #[inline]
    pub(super) fn count(&mut self) {
        self.confirmed += 1;
    }

    pub(super) fn keep(&mut self, sending: Sending, now: Mono) {
        self.kept_bytes += weight(&sending);
        self.kept.push_back((now, sending));
    }

    pub(super) fn drop_oldest(&mut self) {
        if let Some((_, sending)) = self.kept.pop_front() {
            self.kept_bytes -= weight(&sending);
        }
    }

    /// Applies an `INFO` reply that was requested after `confirmed` sends.
    pub(super) fn mark(&mut self, lineage: &Lineage, confirmed: u64, now: Mono) {
        self.history = lineage.id().clone();
        self.keeps = lineage.has_backlog() || now < self.expects_replicas_until;
        self.found_alone_at.take_if(|at| !lineage.replicas().is_empty() || now.since(*at) >= KEPT_FOR);
        if !self.keeps {
            // A replica that attaches later starts from a snapshot with these sends.
            (self.settled, self.replicated, self.kept_bytes) = (confirmed, confirmed, 0);
            (self.kept, self.marks, self.replicas) = Default::default();
            return;
        }
        // Offsets count only from the creation of the backlog.
        if lineage.has_backlog() && self.marks.back().is_none_or(|last| last.confirmed < confirmed) {
            self.marks.push_back(Mark { offset: lineage.offset(), confirmed });
        }
        if self.marks.len() > MARKS {
            let mut places = 0..;
            self.marks.retain(|_| places.next().is_some_and(|at| at % 2 == 1 || at >= MARKS / 2));
        }
        self.replicas.retain_mut(|known| {
            let is_listed = lineage.replicas().iter().any(|(address, _)| *address == known.address);
            !is_listed && now.since(*known.missing_since.get_or_insert(now)) < KEPT_FOR
        });
        let listed = lineage.replicas().iter().cloned();
        self.replicas.extend(listed.map(|(address, offset)| Follower { address, offset, missing_since: None }));
        if let Some(offset) = self.replicas.iter().map(|replica| replica.offset).min() {
            self.replicated = self.replicated.max(self.covered_by(offset));
        }
        self.drop_old(now);
    }

    /// Records that a handshake has found a replica of this server. Without `INFO` that is the only measure of progress:
    /// handshakes are at least half a second apart, and the replica is taken to have the sends before the previous one.
    pub(super) fn on_replica_seen(&mut self, now: Mono) {
        self.keeps = true;
        if self.history.is_empty() {
            self.replicated = self.replicated.max(core::mem::replace(&mut self.sighted, self.confirmed));
            self.drop_old(now);
        }
    }

    pub(super) fn on_rival_seen(&mut self) {
        self.has_rival = true;
    }

    /// Takes the sends that a successor may lack. `fork` is the last offset that it has, if that is known.
    pub(super) fn take_missing(&mut self, fork: Option<u64>) -> Missing {
        let survived = fork.map_or(self.replicated, |fork| self.covered_by(fork));
        // The known replicas may not include the promoted one, so they count only if its offset is unknown.
        let is_on_all =
            |sending: &Sending| fork.is_none() && (1..=sending.replicas as usize).contains(&self.replicas.len());
        let before_kept = self.confirmed - self.kept.len() as u64;
        let kept = core::mem::take(&mut self.kept).into_iter().zip(before_kept + 1..);
        let kept = kept.filter(|((_, sending), n)| *n > survived && !is_on_all(sending));
        let kept = kept.map(|((_, sending), _)| sending).collect();
        (self.settled, self.replicated, self.kept_bytes) = (self.confirmed, self.confirmed, 0);
        Missing { kept, not_kept: before_kept.saturating_sub(survived) }
    }

    /// The number of sends that certainly lie at or before `offset`.
    fn covered_by(&self, offset: u64) -> u64 {
        let mark = self.marks.iter().rfind(|mark| mark.offset <= offset);
        mark.map_or(0, |mark| mark.confirmed).max(self.settled)
    }

    fn drop_old(&mut self, now: Mono) {
        while let Some((at, _)) = self.kept.front() {
            let is_replicated = self.confirmed - (self.kept.len() as u64) < self.replicated;
            if now.since(*at) < if is_replicated { KEPT_AT_LEAST } else { KEPT_FOR } {
                return;
            }
            self.drop_oldest();
        }
        self.kept = VecDeque::new();
    }
}

/// The memory that a kept send occupies, in bytes.
pub(super) fn weight(sending: &Sending) -> u64 {
    /// A constant, so that the same sends are kept on every platform.
    const OVERHEAD: u64 = 256;
    sending.bytes + OVERHEAD
}
