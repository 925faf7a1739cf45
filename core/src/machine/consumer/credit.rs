//! Credit.

use super::Consumer;
use super::reader::Reader;
use crate::effect::Cx;
use crate::mutant::Mutant;

impl Consumer {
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

    /// Ends reads that wait with more credit than they need while others have none, so that it is dealt anew.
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
