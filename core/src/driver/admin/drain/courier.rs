//! Copying pages of messages to the targets, and removing the originals once the copies are safe.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::sync::atomic::Ordering;
use core::time::Duration;

use super::container::Container;
use super::item::Item;
use super::room::Room;
use super::settings::Settings;
use super::targets::{Failures, Target, Targets, is_full};
use super::{Broker, Drain};
use crate::diagnostic::Diagnostic;
use crate::driver::admin::scope::{cause, is_outage};
use crate::driver::admin::{PAGE, parse, words};
use crate::driver::client::Error;
use crate::key;
use crate::mutant::Mutant;
use crate::op::OpError;
use crate::time::Mono;

/// After this many refused oversized messages of one topic or queue, the targets are assumed to be full.
const REFUSALS: usize = 16;
/// The interval and number of checks whether a target has recovered from an oversized message.
const RECOVERY_PAUSE: Duration = Duration::from_millis(250);
const RECOVERY_CHECKS: u32 = 20;
/// A drain for shutdown looks at its broker for longer than this after it has set the mark. A copy that arrived within
/// this time of the mark is therefore seen, and moved on or reported.
const FRESH_MARK_MS: u64 = 1_000;
/// A target's mark is read before a copy, unless it was read this recently. A copy behind an old mark would be a duplicate.
const RECENT: Duration = Duration::from_millis(100);
/// A topic is small if it has less than a page of messages, with fewer bytes than this.
const SMALL_BYTES: usize = 64 * 1024;

/// Moves the messages of one call of [`Drain::move_idle`], one topic or queue after the other.
pub(super) struct Courier<'a> {
    drain: &'a Drain,
    source: &'a Broker,
    settings: &'a Settings,
    targets: Targets,
    /// Targets that are full or unavailable.
    failed: Failures,
    /// When each target was last found not to be draining.
    unmarked: BTreeMap<usize, Mono>,
    current: Current<'a>,
    moved: u64,
    /// The first failure. It does not stop the other topics and queues.
    error: Option<Error>,
}

/// The topic or queue being moved.
#[derive(Default)]
struct Current<'a> {
    name: &'a str,
    /// The number of partitions of each target on which the topic has been registered.
    partitions: BTreeMap<usize, u32>,
    /// The number of messages that have been read, and their bytes.
    read: (usize, usize),
    /// The keys of oversized messages that no target accepted. Later messages of these keys must not overtake them.
    refused: Vec<Option<u64>>,
}

impl<'a> Courier<'a> {
    pub(super) fn new(drain: &'a Drain, source: &'a Broker, settings: &'a Settings, mut targets: Targets) -> Self {
        targets.rotate();
        let (failed, current) = (Failures::new(), Current::default());
        Self { drain, source, settings, targets, failed, unmarked: BTreeMap::new(), current, moved: 0, error: None }
    }

    /// Starts the next topic or queue.
    pub(super) fn begin(&mut self, name: &'a str) {
        self.current = Current { name, ..Current::default() };
        // A target that had no room for a page of one topic may have room for a smaller one.
        self.failed.retain(|_, error| !matches!(error, Error::NoRoom(_)));
    }

    pub(super) fn moved(&self) -> u64 {
        self.moved
    }

    pub(super) fn defer(&mut self, result: Result<(), Error>) {
        self.error = self.error.take().or(result.err());
    }

    /// The number of moved messages, or the first failure if there are none.
    pub(super) fn finish(self) -> Result<u64, Error> {
        self.error.filter(|_| self.moved == 0).map_or(Ok(self.moved), Err)
    }

    /// Whether to read another page of the current topic or queue. Fails if no target is left.
    pub(super) fn accepts_more(&self) -> Result<bool, Error> {
        Ok(self.current.refused.len() < REFUSALS && self.pick(None, &self.failed).map(|_| true)?)
    }

    /// Sends the next messages without a key to another target.
    pub(super) fn rotate(&mut self) {
        self.targets.rotate();
    }

    /// Moves a page, and returns the messages that stay on the source.
    pub(super) async fn move_page(&mut self, container: Container<'_>, page: Vec<Item>) -> Result<Vec<Item>, Error> {
        let (mut batch, mut skipped) = (Vec::new(), Vec::new());
        if container.destination(0).is_some() && !self.drain.is_mutant(Mutant::BacklogSkipsHome) {
            self.targets.choose_first_homes(self.current.name, &page, &mut self.drain.history.lock());
        }
        self.current.read.0 += page.len();
        self.current.read.1 += page.iter().map(Item::bytes).sum::<usize>();
        for item in page {
            if item.key().is_some() && self.current.refused.contains(&item.key()) {
                skipped.push(item);
            } else if item.is_oversized() {
                self.move_batch(container, core::mem::take(&mut batch)).await?;
                if !self.move_oversized(container, &item).await? {
                    skipped.push(item);
                }
            } else {
                batch.push(item);
            }
        }
        self.move_batch(container, batch).await?;
        Ok(skipped)
    }

    /// Moves messages with one write per target and partition. Each iteration places a message or excludes a target.
    async fn move_batch(&mut self, container: Container<'_>, mut items: Vec<Item>) -> Result<(), Error> {
        while let Some(first) = items.first() {
            let index = self.pick(first.key(), &self.failed)?;
            let result = match self.register(container, index).await {
                Ok(()) => {
                    let partition = self.partition_on(index, container, first);
                    let follows = |item: &Item| {
                        self.pick(item.key(), &self.failed) == Ok(index)
                            && self.partition_on(index, container, item) == partition
                    };
                    let (batch, rest): (Vec<Item>, Vec<Item>) = items.iter().cloned().partition(follows);
                    self.copy(container, index, &batch).await.map(|()| (batch, rest))
                }
                Err(error) => Err(error),
            };
            match result {
                Ok((batch, rest)) if self.is_safe_on(index).await => {
                    self.remove(container, &batch).await?;
                    items = rest;
                }
                Ok(_) => {}
                Err(error @ Error::NoSuchBroker(_)) => drop(self.failed.insert(index, error)),
                Err(error) if is_full(&error) || is_outage(&error) => self.exclude(index, error),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns false if no target accepts the message. The targets remain in use for smaller ones.
    async fn move_oversized(&mut self, container: Container<'_>, item: &Item) -> Result<bool, Error> {
        let (items, mut failed) = (core::slice::from_ref(item), self.failed.clone());
        let error = loop {
            let index = match self.pick(item.key(), &failed) {
                Ok(index) => index,
                Err(error) => break error,
            };
            let registered = self.register(container, index).await;
            let copied = if registered.is_ok() { self.copy(container, index, items).await } else { registered };
            let Err(error) = copied else {
                if self.is_safe_on(index).await {
                    return self.remove(container, items).await.map(|()| true);
                }
                failed.extend(self.failed.clone());
                continue;
            };
            let was_sent = !matches!(error, Error::NoRoom(_) | Error::NoSuchBroker(_));
            if was_sent && !self.targets.at(index).broker.recovers().await? {
                self.exclude(index, error.clone());
            }
            failed.insert(index, error);
        };
        let message = format!("cannot move an oversized message of {}: {}", self.current.name, cause(&error));
        let diagnostic = Diagnostic::warning("drain_message_refused", message).with_broker(self.drain.address.clone());
        self.drain.warn(
            diagnostic
                .with_remedy("consume the message, or raise maxmemory or proto-max-bulk-len on the other brokers"),
        );
        self.current.refused.push(item.key());
        self.defer(Err(error));
        Ok(false)
    }

    /// Whether copies that were just written to a target may be removed from the source. If not, the target is excluded.
    async fn is_safe_on(&mut self, index: usize) -> bool {
        let result = match self.targets.at(index).confirm(self.drain).await {
            Ok(()) if self.drain.is_for_shutdown => self.check_mark(index).await,
            confirmed => confirmed,
        };
        if result.is_ok() {
            self.drain.history.lock().end_outage(self.targets.at(index));
        }
        result.map_err(|error| self.failed.insert(index, error)).is_ok()
    }

    /// Fails if a target began to drain so long ago that it could have been found empty. A draining target gets no further copies.
    async fn check_mark(&mut self, index: usize) -> Result<(), Error> {
        let target = &self.targets.at(index).broker;
        let asked = self.drain.admin.client.now().await?.mono;
        let Some(marked_at_ms) = target.marked_at_ms().await? else {
            self.unmarked.insert(index, asked);
            return Ok(());
        };
        let error = Error::NoSuchBroker(target.info.address.clone());
        self.failed.insert(index, error.clone());
        if target.now_ms().await?.saturating_sub(marked_at_ms) < FRESH_MARK_MS { Ok(()) } else { Err(error) }
    }

    fn exclude(&mut self, index: usize, error: Error) {
        let address = &self.targets.at(index).broker.info.address;
        let (cause, remedy) = match error {
            Error::NoRoom(_) => (
                "it needs the rest of its memory for new sends".into(),
                "let consumers catch up, or add memory or a broker",
            ),
            _ => (
                cause(&error),
                "to keep the order of partly moved keys, restore this broker before restarting the drain",
            ),
        };
        let message = format!("cannot move messages to {address}: {cause}");
        self.drain
            .warn(Diagnostic::warning("drain_target_failed", message).with_broker(address.clone()).with_remedy(remedy));
        self.failed.insert(index, error);
    }

    fn pick(&self, key: Option<u64>, failed: &Failures) -> Result<usize, Error> {
        self.targets.pick(self.current.name, key, &mut self.drain.history.lock(), failed)
    }

    async fn register(&mut self, container: Container<'_>, index: usize) -> Result<(), Error> {
        if !container.is_of_queue() && !self.current.partitions.contains_key(&index) {
            let partitions = self.settings.introduce(self.current.name, &self.targets.at(index).broker).await?;
            self.current.partitions.insert(index, partitions);
        }
        Ok(())
    }

    /// The partition in which a target's consumers read a message, and in which producers put its key.
    fn partition_on(&self, index: usize, container: Container<'_>, item: &Item) -> u32 {
        let (number, before) =
            (container.partition_of(item), self.settings.partitions_before(self.current.name, self.source));
        match self.current.partitions.get(&index) {
            Some(&count) if count != before => {
                u32::try_from(item.key().unwrap_or(number.into()) % u64::from(count)).unwrap_or(0)
            }
            _ => number,
        }
    }

    /// Fails if a target has no room for `items`, or has begun to drain.
    async fn admit(&self, index: usize, items: &[Item]) -> Result<(), Error> {
        let (target, bytes) = (self.targets.at(index), items.iter().map(Item::memory).sum::<usize>());
        // A large backlog that has used up the room must not strand the small topics behind it.
        let is_small = self.current.read.0 < PAGE && self.current.read.1 < SMALL_BYTES;
        if !target.reserve(bytes as u64, if is_small { Room::takes_remainder } else { Room::takes_messages }).await? {
            return Err(Error::NoRoom(self.current.name.into()));
        }
        if self.drain.is_for_shutdown {
            let now = self.drain.admin.client.now().await?.mono;
            if self.unmarked.get(&index).is_none_or(|at| now.since(*at) > RECENT) && target.broker.is_draining().await?
            {
                return Err(Error::NoSuchBroker(target.broker.info.address.clone()));
            }
        }
        Ok(())
    }

    /// Writes messages that belong in the same partition of a target.
    async fn copy(&self, container: Container<'_>, index: usize, items: &[Item]) -> Result<(), Error> {
        self.admit(index, items).await?;
        let (target, name) = (self.targets.at(index), self.current.name);
        let partition = items.first().map_or(0, |first| self.partition_on(index, container, first));
        let mut copies: Vec<Item> = items.iter().map(|item| item.shifted(target.offset_ms)).collect();
        if self.drain.is_mutant(Mutant::DrainForgetsExpiry) {
            copies
                .iter_mut()
                .filter(|copy| copy.number("expires").is_some())
                .for_each(|copy| copy.set("expires", "+86400000".into()));
        }
        let offset_ms = if self.drain.is_mutant(Mutant::DrainForgetsDueTime) { -86_400_000 } else { target.offset_ms };
        let keys = || items.iter().filter_map(Item::key);
        let (stream, is_shared) =
            (container.destination(partition).filter(|_| keys().next().is_some()), container.is_shared());
        if let Some(stream) = stream.clone().filter(|_| is_shared) {
            self.drain.note_unordered(self.source, name, target, stream).await?;
        }
        if stream.is_some() && keys().any(|key| self.drain.history.lock().is_diverted(name, key, target)) {
            self.warn_of_diversion(target);
        }
        let result = container.write(&target.broker, (partition, offset_ms), &mut copies).await;
        // A write without a reply may have been executed.
        if matches!(result, Ok(_) | Err(Error::Op(OpError::Ambiguous(_)))) {
            self.drain.history.lock().pin(name, keys(), target, is_shared);
        }
        match (stream, &result) {
            (Some(stream), Ok(ids)) => self.drain.unordered.lock().add(name, target, stream, &copies, ids),
            (Some(stream), Err(Error::Op(OpError::Ambiguous(_)))) => self.drain.note_ambiguous(name, target, stream),
            _ => {}
        }
        result.map(drop)
    }

    fn warn_of_diversion(&self, target: &Target) {
        let (name, address) = (self.current.name, &target.broker.info.address);
        if self.drain.holds.lock().has_ordered_group(name) {
            let message =
                format!("older messages of {name} go to {address}, because their keys' broker is full or unavailable");
            self.drain.warn(Diagnostic::order_at_risk(message).with_broker(self.drain.address.clone()));
        }
    }

    async fn remove(&mut self, container: Container<'_>, items: &[Item]) -> Result<(), Error> {
        container.remove(self.source, items).await?;
        // As in the count of remaining messages, a message counts once for each group.
        let groups = if let Container::Shared { groups, .. } = container { groups.len().max(1) } else { 1 };
        self.moved += (items.len() * groups) as u64;
        self.drain.moved.fetch_add((items.len() * groups) as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Restores the order of the keys that have been moved in one topic, or in all.
    pub(super) async fn restore_order(&self, topic: Option<&str>) -> Result<(), Error> {
        self.drain.restore_order(self.source, &self.targets, topic).await
    }
}

impl Broker {
    /// Waits until the broker accepts writes again after refusing an oversized message. The enlarged query buffer counts
    /// against `maxmemory` until the server shrinks it, and a value above `proto-max-bulk-len` closes the connection.
    async fn recovers(&self) -> Result<bool, Error> {
        for _ in 0..RECOVERY_CHECKS {
            self.admin.wait(RECOVERY_PAUSE, |_| false).await?;
            if self.read(words(["SET", key::nothing().as_str(), "", "XX"]), parse::any).await.is_ok() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
