//! Whether the data of leaving brokers fits on the others.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::container::{Container, Partition, Skipped};
use super::inventory::Inventory;
use super::item::Item;
use super::room::{FILL_PERCENT, Room};
use super::targets::Targets;
use super::{Admin, Broker, Drain, Replicas};
use crate::config::Endpoint;
use crate::diagnostic::Diagnostic;
use crate::driver::admin::doctor::text::bytes;
use crate::driver::admin::{GroupReport, PartitionReport};
use crate::driver::client::Error;
use crate::key;
use crate::reply::Info;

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
    /// It leaves out the [copies](Self::drain_copies), which need a client for each key space.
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

    /// Estimates the bytes by which a broker's backlog in this key space grows when a drain copies it for each group.
    ///
    /// # Errors
    ///
    /// When the broker is unavailable or refuses a command.
    #[doc(hidden)]
    pub async fn drain_copies(&self, broker: &Endpoint) -> Result<u64, Error> {
        let drain = Drain::new(self, broker);
        let source = drain.source().await?;
        let now_ms = source.now_ms().await?;
        drain.copies(&source, &Inventory::take(&drain, &source, now_ms).await?, now_ms).await
    }
}

impl Drain {
    /// Warns if the data of `source` exceeds the room of the targets. Only the first call checks.
    pub(super) async fn check_fit(&self, source: &Broker, targets: &Targets, inventory: &Inventory, now_ms: u64) {
        let room = targets.iter().map(|target| target.room().free()).fold(Some(0), sum);
        if room.is_none() || self.fit.lock().is_some() {
            return;
        }
        let copies = self.copies(source, inventory, now_ms).await.unwrap_or(0);
        let fit = Fit { needed: source.data_size().await.unwrap_or(0).saturating_add(copies), room };
        *self.fit.lock() = Some(fit);
        if !fit.fits() {
            let message = format!("the data of {} does not fit: {}", self.address, fit.describe());
            let remedy = "add a broker or memory; the drain succeeds only if consumers handle the rest in time";
            self.warn(
                Diagnostic::warning("drain_no_room", message).with_broker(self.address.clone()).with_remedy(remedy),
            );
        }
    }

    /// Follows the rules of `moving`, and takes the first page of a partition as typical of it.
    async fn copies(&self, source: &Broker, inventory: &Inventory, now_ms: u64) -> Result<u64, Error> {
        let mut total = 0_u64;
        for (name, topic) in inventory.topics.iter().filter(|(name, _)| !key::is_adopted(name)) {
            let (mut reports, _) = source.reports(name, &topic.unfinished, now_ms).await?;
            reports.retain(|report| extra_entries(report, false) > 0);
            if reports.is_empty() {
                continue;
            }
            let settings = self.read_settings(source, Vec::from([name.as_str()])).await?;
            let (mut running, groups) = (source.live_groups(name, topic, &reports).await?, settings.groups(name));
            running.retain(|group| groups.get(group.as_str()) != Some(&true));
            for report in &reports {
                let partition = Partition { topic: name, number: report.partition };
                let container = Container::Shared { partition, groups: &[], deletes: false };
                let page = container.read(source, &Skipped::default()).await?;
                let has_keys = page.iter().any(|item| item.key().is_some());
                let move_together = running.is_empty() || (running.len() == report.groups.len() && !has_keys);
                let can_share = move_together && !settings.has_length_limit(name) && !page.iter().any(Item::is_foreign);
                let size = page.iter().map(Item::memory).sum::<usize>() / page.len().max(1);
                total = total.saturating_add(extra_entries(report, can_share).saturating_mul(size as u64));
            }
        }
        Ok(total)
    }
}

fn sum(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    Some(a?.saturating_add(b?))
}

/// The copies that a drain makes of a partition's backlog, beyond the number of its entries.
fn extra_entries(report: &PartitionReport, can_share: bool) -> u64 {
    // A group's counts include its retry stream, whose entries are moved once.
    let open = |group: &GroupReport| group.pending.saturating_add(group.lag).min(report.length);
    let unread = report.groups.iter().map(|group| group.lag.min(report.length));
    let shared = if can_share { unread.min().unwrap_or(0) } else { 0 };
    let copies = report.groups.iter().map(|group| open(group) - shared).fold(shared, u64::saturating_add);
    copies.saturating_sub(report.length)
}

impl Broker {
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
