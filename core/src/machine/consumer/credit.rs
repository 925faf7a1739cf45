//! Allocates credit among readers, so that the messages in flight and those requested never exceed `in_flight`
//! together.
//!
//! `COUNT` applies per stream, so a read of `n` streams reserves `n` times its count until the reply arrives. Credit is
//! *ample* if there is at least one unit for every stream of every broker, and *scarce* otherwise.
//! [`fetch`](super::fetch) describes how a reader reads in each case.

use super::Consumer;
use super::reader::Reader;
use crate::effect::Cx;
use crate::mutant::Mutant;

impl Consumer {
    /// Starts a read on each idle reader, as far as the credit allows. The first reader rotates, so that none starves.
    pub(super) fn allocate_credit(&mut self, cx: &mut Cx<'_>) {
        let active = self.dirty.active;
        if active == 0 || (self.paused && !cx.mutant(Mutant::PausedReads)) {
            return;
        }
        let scarce = self.is_scarce();
        let count = self.readers.len();
        let first = self.credit.next_broker() % count;
        let mut idle = core::mem::take(&mut self.dirty.idle);
        idle.sort_unstable_by_key(|at| (*at as usize + count - first) % count);
        let streams = |at: &u32| self.readers.get(*at).map_or(0, Reader::read_width);
        let mut waiting: u32 = idle.iter().map(streams).sum();
        let mut starving = false;
        for at in &idle {
            let Some(reader) = self.readers.get_mut(*at).filter(|reader| !reader.claims.is_recovering()) else {
                continue;
            };
            if reader.exclusive
                && let Some(retries) = reader.next_catch_up()
            {
                starving |= !self.read_catch_up(*at, retries, cx);
            } else if scarce {
                self.read_scarce(*at, cx);
            } else {
                let own = reader.read_width();
                waiting = waiting.saturating_sub(own);
                starving |= !self.read_ample(*at, own, active, waiting, cx);
            }
        }
        idle.retain(|at| self.readers.get(*at).is_some_and(|reader| reader.fetch.is_idle()));
        self.dirty.idle = idle;
        if scarce || starving {
            self.reclaim_credit(scarce, cx);
        }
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
