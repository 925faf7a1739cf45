//! Shares credit between reads and the claims of a backlog.
//!
//! A claim normally runs to its end before other claims and reads get credit. But a group that has turned fairness off has
//! its whole backlog pending under `@waiting`, so one stream would starve all others. The claims that can meet such a backlog
//! therefore run in *rounds*: each gets one page and then rests, until the reads have had their turn. Credit counts as
//! [scarce](crate::machine::consumer::credit) meanwhile, so that reads can use any amount of it, and do not block with it.

use super::{ANY_CONSUMER, Claims, Job};
use crate::effect::Cx;
use crate::machine::consumer::{Consumer, Deliveries};
use crate::mutant::Mutant;
use crate::script::WAITING;

/// One subscription's current round.
#[derive(Debug, Default)]
pub(in crate::machine::consumer) struct Round {
    /// The entries that reads have requested in this round.
    requested: u32,
}

impl Job {
    /// Whether the job may cover a backlog, and its first page has not finished it.
    fn is_long(&self) -> bool {
        (self.is_from(WAITING) || self.is_from(ANY_CONSUMER)) && self.cursor.starts_with('(')
    }
}

impl Claims {
    fn has_long_job(&self) -> bool {
        self.queued.iter().chain(&self.running).any(Job::is_long)
    }

    /// Whether `job` must wait for the next round. No job passes the takeover of its stream, which would break the order.
    pub(super) fn must_rest(&self, job: &Job) -> bool {
        let precedes = |other: &Job| other.stream == job.stream && other.is_from(ANY_CONSUMER) && other.is_long();
        job.is_resting || (!job.is_from(ANY_CONSUMER) && self.queued.iter().any(precedes))
    }
}

impl Consumer {
    /// Queues a job for its next page.
    pub(super) fn continue_claim(&mut self, at: u32, job: Job, cx: &Cx<'_>) {
        let Some(claims) = self.readers.get_mut(at).map(|reader| &mut reader.claims) else { return };
        if job.is_long() && self.tenancy.is_none() && !cx.mutant(Mutant::ClaimKeepsTurn) {
            claims.queued.push_back(Job { is_resting: true, ..job });
            self.round.get_or_insert_default();
        } else {
            claims.queued.push_front(job);
        }
    }

    /// Offers the reads the credit that the claims have left. Their turn ends once they leave some too, or have requested one
    /// entry for each stream.
    pub(in crate::machine::consumer) fn flush_reads(&mut self, deliveries: &Deliveries, cx: &mut Cx<'_>) {
        self.round.take_if(|_| !self.readers.iter().any(|reader| reader.claims.has_long_job()));
        let reserved = self.credit.reserved();
        self.allocate_credit(cx);
        let Some(round) = &mut self.round else { return };
        round.requested += self.credit.reserved().saturating_sub(reserved);
        if round.requested < self.dirty.streams.max(1) && self.free() == 0 {
            return;
        }
        self.round = Some(Round::default());
        self.readers.iter_mut().flat_map(|reader| &mut reader.claims.queued).for_each(|job| job.is_resting = false);
        for at in self.readers.indices() {
            self.flush_claims(at, deliveries, cx);
        }
    }
}
