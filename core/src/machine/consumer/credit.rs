//! Allocates credit among readers, so that the messages in flight and those requested never exceed `in_flight`
//! together.
//!
//! `COUNT` applies per stream, so a read of `n` streams reserves `n` times its count until the reply arrives. Credit is
//! *ample* if there is at least one unit for every stream of every broker, and *scarce* otherwise, or during a
//! [`shortage`](super::shortage). [`fetch`](super::fetch) describes how a reader reads in each case.

use super::Consumer;
use super::fetch::Backlog;
use super::reader::Reader;
use super::wake::Role;
use crate::effect::Cx;
use crate::mutant::Mutant;
use crate::router::{MANY, run_length};
use crate::session::Offer;

/// The needs of the other idle readers during one allocation.
#[derive(Clone, Copy, Debug, Default)]
struct Demand {
    /// The number of later readers with a backlog.
    with_backlog: usize,
    /// The credit that the remaining later readers need for their blocking reads.
    to_block: u32,
    /// An earlier reader got no credit.
    is_any_passed_over: bool,
}

impl Demand {
    fn add(&mut self, reader: &Reader) {
        match reader.fetch.backlog() {
            Backlog::Likely => self.with_backlog += 1,
            Backlog::CaughtUp | Backlog::Idle => self.to_block += reader.read_width(),
        }
    }

    fn remove(&mut self, reader: &Reader) {
        match reader.fetch.backlog() {
            Backlog::Likely => self.with_backlog -= 1,
            Backlog::CaughtUp | Backlog::Idle => self.to_block -= reader.read_width(),
        }
    }
}

impl Consumer {
    /// Starts a read on each idle reader, as far as the credit allows. The first reader rotates, so that none starves.
    pub(super) fn allocate_credit(&mut self, cx: &mut Cx<'_>) {
        let active = self.dirty.active;
        if active == 0 || (self.paused && !cx.mutant(Mutant::PausedReads)) {
            return;
        }
        self.update_shortage(cx);
        let scarce = self.is_scarce();
        let had_credit = scarce && self.free() > 0;
        let count = self.readers.len();
        let first = self.credit.next_broker() % count;
        let mut idle = core::mem::take(&mut self.dirty.idle);
        idle.sort_unstable_by_key(|at| (*at as usize + count - first) % count);
        let mut demand = Demand::default();
        idle.iter().filter_map(|at| self.readers.get(*at)).for_each(|reader| demand.add(reader));
        let mut starving = false;
        for at in &idle {
            let Some(reader) = self.readers.get_mut(*at).filter(|reader| !reader.claims.is_recovering()) else {
                continue;
            };
            // A reader of few streams would take each freed credit, and one of more would never have enough.
            if starving
                && reader.fetch.backlog() == Backlog::Likely
                && !cx.mutant(Mutant::NarrowReadHoardsCredit)
                && !scarce
            {
                continue;
            }
            if reader.exclusive
                && let Some(retries) = reader.next_catch_up(cx)
            {
                starving |= !self.read_catch_up(*at, retries, cx);
            } else if scarce {
                self.read_scarce(*at, had_credit, cx);
            } else {
                demand.remove(reader);
                if reader.role != Role::None {
                    self.pass_on(*at, cx);
                }
                starving |= !self.read_ample(*at, demand, cx);
                demand.is_any_passed_over |= self.readers.get(*at).is_some_and(|reader| reader.fetch.is_idle());
            }
        }
        idle.retain(|at| self.readers.get(*at).is_some_and(|reader| reader.fetch.is_idle()));
        self.dirty.idle = idle;
        if scarce || starving {
            self.reclaim_credit(scarce, cx);
        }
    }

    /// Sends one read of all streams of a reader, leaving the credit that the `others` need. Returns false if there is
    /// not enough credit.
    fn read_ample(&mut self, at: u32, others: Demand, cx: &mut Cx<'_>) -> bool {
        let Some(reader) = self.readers.get(at) else { return true };
        let (free, own, brokers) = (self.free(), reader.read_width(), self.dirty.active);
        if free < own {
            return false;
        }
        let available = free.saturating_sub(others.to_block);
        let total = self.total_credit();
        let offer = Offer::new(total, available, brokers as usize, others.with_backlog + 1);
        let is_large = brokers as usize >= MANY;
        let (most, blocks) = match reader.fetch.backlog() {
            Backlog::Likely | Backlog::CaughtUp if brokers == 1 => (free, true),
            Backlog::Likely if cx.mutant(Mutant::SlowBrokerHoardsCredit) => (available, false),
            // An outstanding read will return more credit shortly, and a small read would keep the credit fragmented.
            Backlog::Likely if is_large && available < offer.batch() / 2 && self.dirty.batch_reads > 0 => return true,
            Backlog::Likely => (reader.fetch.share().read_size(offer), false),
            Backlog::CaughtUp => {
                // Blocked reads share at most half of the credit, because they usually return a single entry. In a
                // large fleet with little credit, they leave all of it to the readers with a backlog.
                let share = total / brokers / 2;
                (if is_large && share < run_length(MANY) { own } else { available.min(share) }, true)
            }
            Backlog::Idle => (own, true),
        };
        // A blocked read needs so little that it is served after a reader that had to wait. That reader keeps its turn.
        if !(blocks && others.is_any_passed_over) {
            self.credit.rotate_past(at as usize);
        }
        self.read_all_streams(at, most, blocks, cx);
        true
    }

    /// Unblocks the reads that reserve more credit than they need, so that it can be allocated again. Otherwise a
    /// blocked read on an idle broker could starve a busy one.
    pub(super) fn reclaim_credit(&mut self, scarce: bool, cx: &mut Cx<'_>) {
        for at in self.readers.indices() {
            let Some(reader) = self.readers.get(at) else { continue };
            let least = if scarce { 0 } else { reader.read_width() };
            if reader.fetch.reserved() > least {
                self.wake(at, cx);
            }
        }
    }
}
