//! Pauses and slows a subscription for the driver.

use core::time::Duration;

use super::reader::Reader;
use super::{Consumer, Consumers};
use crate::effect::Cx;
use crate::id::SubId;
use crate::session::Throttle;

/// The shortest time between the scans that look for consumers of older releases.
const RESCAN: Duration = Duration::from_secs(1);

impl Consumers {
    pub(crate) fn throttle(&mut self, sub: SubId, throttle: Throttle, cx: &mut Cx<'_>) {
        if let Some(consumer) = self.subs.get_mut(sub).filter(|consumer| consumer.stop.is_none()) {
            consumer.throttle(throttle, cx);
            self.mark(sub);
        }
    }

    pub(crate) fn group_size(&self, sub: SubId) -> usize {
        let readers = self.subs.get(sub).into_iter().flat_map(|consumer| consumer.readers.iter());
        readers.filter(|reader| reader.is_live()).map(Reader::members).max().unwrap_or(0)
    }

    pub(crate) fn poll_older_peers(&mut self, sub: SubId, cx: &mut Cx<'_>) -> bool {
        let Some(consumer) = self.subs.get_mut(sub) else { return false };
        let mut is_any_running = false;
        for at in consumer.readers.indices() {
            let Some(reader) = consumer.readers.get(at).filter(|reader| reader.is_live()) else { continue };
            let Some(idle) = reader.scan.older_idle() else { continue };
            is_any_running |= idle < consumer.spec.claim_idle;
            // Most members of a crowd would not scan again by themselves.
            if reader.scan.age(cx.now.mono) >= RESCAN {
                consumer.scan(at, cx);
            }
        }
        is_any_running
    }
}

impl Consumer {
    fn throttle(&mut self, throttle: Throttle, cx: &mut Cx<'_>) {
        let resumes = self.prefetch.throttle(throttle);
        let has_left_some = self.leaves_last_retries && !throttle.leaves_last_retries;
        // The owner of a partition must claim all its entries.
        self.leaves_last_retries = throttle.leaves_last_retries && !self.is_exclusive();
        if throttle.gives_up_partitions {
            self.leave_sharing(cx.now.mono);
        } else if resumes {
            self.rejoin_sharing(cx.now.mono);
        }
        for at in self.readers.indices() {
            let Some(reader) = self.readers.get(at) else { continue };
            // A crowd's scans are costly, and all its members may be failing.
            let may_scan = !reader.crowd.is_member() || reader.scan.age(cx.now.mono) >= self.spec.claim_period;
            if throttle.most == 0 && reader.fetch.is_taking_entries() {
                self.wake(at, cx);
            } else if (resumes || has_left_some) && may_scan {
                self.scan(at, cx);
            }
        }
    }
}
