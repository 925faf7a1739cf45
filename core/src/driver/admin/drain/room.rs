//! How much a drain may write to a target.

use super::Broker;
use crate::driver::client::Error;
use crate::reply::Info;

/// Messages may fill a target up to this share of `maxmemory`. The rest is for new sends.
pub(super) const FILL_PERCENT: u64 = 80;
/// The last page, a topic with few messages, and job records may reach this share.
const MOST_PERCENT: u64 = 90;
/// The share for deduplication records, which consumers would not find on another broker.
const HANDLED_PERCENT: u64 = 95;
/// A target is measured again when a drain has used this fraction of its room, because producers and other drains use it too.
const MEASURE_AFTER: u64 = 16;

/// The memory of a target.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Room {
    /// `None` if the server has no limit, or refuses `INFO`.
    max: Option<u64>,
    measured: u64,
    /// An estimate of what the drain has written since the measurement.
    written: u64,
}

impl Room {
    pub(super) fn of(info: Option<&str>) -> Self {
        let info = Info::new(info.unwrap_or_default());
        Self { max: info.max_memory(), measured: info.used_memory().unwrap_or(0), written: 0 }
    }

    /// The bytes that messages may still fill. `None` without a limit.
    pub(super) fn free(self) -> Option<u64> {
        self.below(FILL_PERCENT)
    }

    pub(super) fn takes_messages(self, bytes: u64) -> bool {
        self.free() != Some(0) && self.takes_remainder(bytes)
    }

    pub(super) fn takes_remainder(self, bytes: u64) -> bool {
        self.below(MOST_PERCENT).is_none_or(|free| bytes < free)
    }

    pub(super) fn takes_handled(self, bytes: u64) -> bool {
        self.below(HANDLED_PERCENT).is_none_or(|free| bytes < free)
    }

    pub(super) fn is_outdated(self) -> bool {
        self.free().is_some_and(|free| self.written > free / MEASURE_AFTER)
    }

    pub(super) fn add(&mut self, bytes: u64) {
        self.written = self.written.saturating_add(bytes);
    }

    fn below(self, percent: u64) -> Option<u64> {
        Some((self.max? / 100 * percent).saturating_sub(self.measured).saturating_sub(self.written))
    }
}

impl Broker {
    pub(super) async fn room(&self) -> Result<Room, Error> {
        Ok(Room::of(self.info_text(Some("memory")).await?.as_deref()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drains_that_share_a_target_leave_room_for_sends() {
        for drains in 1..=8 {
            let mut used = 100_000;
            let measure = |used| Room { max: Some(1_000_000), measured: used, written: 0 };
            let mut views = alloc::vec![measure(used); drains];
            for turn in 0..10_000 {
                let view = &mut views[turn % drains];
                if view.is_outdated() {
                    *view = measure(used);
                }
                if view.takes_messages(1_000) {
                    view.add(1_000);
                    // The server needs more than the estimate.
                    used += 1_500;
                }
            }
            assert!((800_000..820_000).contains(&used), "{drains} drains filled {used} bytes");
        }
    }
}
