//! Sizes the reads of a subscription that consumes from several brokers.
//!
//! A read reserves credit until its reply arrives, so a large read on a slow broker would leave the others without
//! credit. Each broker's reads are therefore limited to its part of the recent throughput. Only reads that came back
//! full count against a broker: a consumer that keeps up with the other brokers has credit to spare.
//!
//! Every read also costs a round trip. Scarce credit therefore goes to a few brokers at a time, in batches.
//!
//! While the consumer keeps up with the other brokers, a slow one can use up to three quarters of the credit. Otherwise
//! it keeps its minimum: with 256 credits, 4 brokers and a latency of 50 ms, that is 16 messages per read, or 320 per
//! second.

use super::Credit;
use crate::router::{MANY, run_length};

/// The credit with which a read in a large fleet is as long as a producer's run.
const DEFAULT_CREDIT: u32 = 256;
/// A broker is slow if other brokers deliver this many times the remaining credit during one of its reads.
///
/// Credit that a handler frees waits for the next reply, so one use can take two round trips. A broker with six times
/// the round trip of the others may therefore see no more than three.
const SLOW_TURNOVER: u32 = 3;
/// A slow broker keeps an equal share of the credit divided by this number, so that its backlog still drains.
const SLOW_PART: u32 = 4;

/// The credit that can be divided.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offer {
    /// The subscription's credit, in use or not.
    total: u32,
    /// The part that is neither in use nor reserved.
    available: u32,
    /// The number of brokers that the subscription reads from.
    brokers: u32,
    /// The number of brokers with a backlog that are waiting for credit, including this one.
    waiting: u32,
}

impl Offer {
    pub(crate) fn new(total: u32, available: u32, brokers: usize, waiting: usize) -> Self {
        Self { total, available, brokers: saturate(brokers).max(1), waiting: saturate(waiting).max(1) }
    }

    /// The size of a read that is worth its round trip.
    pub(crate) fn batch(self) -> u32 {
        let run = run_length((self.brokers as usize).max(MANY));
        (self.total / self.brokers).min(run).max(self.total / (DEFAULT_CREDIT / run)).max(1)
    }
}

/// The history of one broker's non-blocking reads for one subscription.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    /// [`Credit::backlog_read`] when the latest read was sent.
    started: u64,
    /// The credit that the latest completed read made use of.
    used: u32,
    /// The messages that other brokers delivered from their backlogs during that read.
    overtaken_by: u32,
}

impl Default for Share {
    fn default() -> Self {
        Self { started: 0, used: u32::MAX, overtaken_by: 0 }
    }
}

impl Share {
    /// How many messages the next read may request. It is at least one if any credit is available.
    pub(crate) fn read_size(&self, offer: Offer) -> u32 {
        if offer.brokers < 2 {
            return offer.available;
        }
        let even = (offer.available / offer.waiting).max(offer.batch());
        even.min(self.limit(offer)).min(offer.available)
    }

    fn limit(&self, offer: Offer) -> u32 {
        let is_slow = self.overtaken_by >= offer.total.saturating_sub(self.used).saturating_mul(SLOW_TURNOVER).max(1);
        let least = if is_slow { offer.total / SLOW_PART / offer.brokers } else { offer.batch() };
        let (used, all) = (u64::from(self.used), u64::from(self.used) + u64::from(self.overtaken_by));
        let by_throughput = u32::try_from(u64::from(offer.total) * used / all.max(1)).unwrap_or(u32::MAX);
        // The others need some credit to show how fast they are, and a broker with few messages needs little.
        let most = (offer.total - offer.total / 4).min(self.used.saturating_mul(2));
        by_throughput.min(most).max(least).max(1)
    }

    pub(crate) fn on_read_sent(&mut self, credit: &Credit) {
        self.started = credit.backlog_read();
    }

    /// Records that a read returned `found` messages, after requesting `count` from each of `streams` streams or lists.
    pub(crate) fn on_read(&mut self, found: usize, count: u32, streams: u32, credit: &mut Credit) {
        let found = saturate(found);
        self.overtaken_by = u32::try_from(credit.backlog_read() - self.started).unwrap_or(u32::MAX);
        // The messages may all have come from one stream.
        self.used = found.min(count).saturating_mul(streams);
        if found >= count {
            credit.on_backlog_read(found);
        }
    }
}

fn saturate(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
