//! How much a drain may write to a target, and whether a broker's data fits on the others.

use alloc::format;
use alloc::string::String;
use core::sync::atomic::Ordering;

use super::targets::Targets;
use super::{Admin, Broker, Drain, Replicas};
use crate::config::Endpoint;
use crate::diagnostic::Diagnostic;
use crate::driver::admin::doctor::text::bytes;
use crate::driver::client::Error;
use crate::reply::Info;

/// Messages may fill a target up to this share of `maxmemory`. The rest is for new sends.
const FILL_PERCENT: u64 = 80;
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

/// The data of brokers that leave, and the room of those that stay. It is not a stable API.
#[derive(Clone, Copy, Debug)]
pub struct Fit {
    /// An estimate in bytes, which includes retained history and the keys of other applications.
    pub needed: u64,
    /// In bytes. `None` if a broker has no limit.
    pub room: Option<u64>,
}

impl Fit {
    /// Whether the room is enough.
    #[must_use]
    pub fn fits(self) -> bool {
        self.room.is_none_or(|room| self.needed <= room)
    }

    /// Both figures, as a clause.
    #[must_use]
    pub fn describe(self) -> String {
        let room = self.room.map_or("another broker has no memory limit".into(), |room| {
            format!("the other brokers have {} free below {FILL_PERCENT}% of their maxmemory", bytes(room))
        });
        format!("about {} must move, and {room}", bytes(self.needed))
    }
}

impl Admin {
    /// Compares the data of `source`, of `others` and of the brokers that are draining already with the room of the rest.
    ///
    /// # Errors
    ///
    /// When a leaving broker is unavailable or any broker refuses `INFO`, and [`Error::LastBroker`] if no broker would remain.
    #[doc(hidden)]
    pub async fn drain_fit(&self, source: &Endpoint, others: &[Endpoint]) -> Result<Fit, Error> {
        let leaving = || others.iter().chain([source]);
        for address in leaving() {
            self.broker_at(address).await?;
        }
        let (mut fit, mut has_target) = (Fit { needed: 0, room: Some(0) }, false);
        for broker in self.ready_in(&self.client.fleet()) {
            if leaving().any(|address| *address == broker.info.address) || broker.is_draining().await? {
                fit.needed = fit.needed.saturating_add(broker.data_size().await?);
            } else if !broker.info.leaving {
                let info = broker.read(super::words(["INFO"]), |reply| reply.view().as_str().map(String::from)).await?;
                // A drain moves nothing to a primary that has lost its replicas.
                if !Replicas::from_info(&broker, Some(&info), None).await?.has_lost_all() {
                    fit.room = sum(fit.room, Room::of(Some(&info)).free());
                }
                has_target = true;
            }
        }
        if has_target { Ok(fit) } else { Err(Error::LastBroker(source.clone())) }
    }
}

impl Drain {
    /// Warns if the data of `source` exceeds the room of the targets. Only the first call checks.
    pub(super) async fn check_fit(&self, source: &Broker, targets: &Targets) {
        let room = targets.iter().map(|target| target.room().free()).fold(Some(0), sum);
        if room.is_none() || self.has_checked_fit.swap(true, Ordering::Relaxed) {
            return;
        }
        let fit = Fit { needed: source.data_size().await.unwrap_or(0), room };
        if !fit.fits() {
            let message = format!("the data of {} does not fit: {}", self.address, fit.describe());
            let remedy = "add a broker or memory; the drain succeeds only if consumers handle the rest in time";
            self.warn(
                Diagnostic::warning("drain_no_room", message).with_broker(self.address.clone()).with_remedy(remedy),
            );
        }
    }
}

fn sum(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    Some(a?.saturating_add(b?))
}

impl Broker {
    pub(super) async fn room(&self) -> Result<Room, Error> {
        Ok(Room::of(self.info_text(Some("memory")).await?.as_deref()))
    }

    async fn data_size(&self) -> Result<u64, Error> {
        let size = |reply: &crate::reply::Reply| {
            let info = Info::of(reply)?;
            let overhead =
                ["used_memory_startup", "used_memory_scripts", "mem_clients_normal", "mem_replication_backlog"];
            Some(overhead.iter().filter_map(|name| info.number(name)).fold(info.used_memory()?, u64::saturating_sub))
        };
        self.read(super::words(["INFO", "memory"]), size).await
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
