//! Moving messages from a draining broker to other brokers.
//!
//! A backlog is taken the way a consumer takes it, so a consumer that returns meanwhile does not handle the same entries.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::container::{Container, Item, MOVER, Skipped};
use super::inventory::{Inventory, Topic};
use super::queues::Queue;
use super::targets::{Failures, Targets, is_full};
use super::{Broker, Drain, SILENT_MS};
use crate::command::Arg;
use crate::diagnostic::Diagnostic;
use crate::driver::admin::scope::{cause, is_outage};
use crate::driver::admin::{GroupReport, PAGE, parse, words};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::op::OpError;
use crate::script::Script;

/// Messages per call, so that the caller can report progress.
const BUDGET: u64 = 2_000;
/// Further messages per unit of [`Inventory::cost`]. Every call takes an inventory, so a fixed budget would make a drain
/// quadratic in the number of topics.
const BUDGET_PER_KEY: u64 = 500;
/// After this many refused oversized messages of one topic or queue, the targets are assumed to be full.
const REFUSALS: usize = 16;
/// The interval and number of checks whether a target has recovered from an oversized message.
const RECOVERY_PAUSE: Duration = Duration::from_millis(250);
const RECOVERY_CHECKS: u32 = 20;
/// A drain for shutdown looks at its broker for longer than this after it has set the mark. A copy that arrived within
/// this time of the mark is therefore seen, and moved on or reported.
const FRESH_MARK_MS: u64 = 1_000;

/// Which messages a call moves. Each variant includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Selection {
    Idle,
    Undelivered,
    All,
}

impl Drain {
    /// Moves the messages that will not be consumed here soon to other brokers: the backlog of groups and list queues without
    /// consumers, topics without groups, scheduled messages, retries that are not due, and dead letters. The backlog of a group
    /// that Flota did not create stays, because its consumers do not read retry streams.
    ///
    /// Returns the number of messages moved; call it again until that is 0. One call moves a few thousand messages, or more
    /// on a broker with many keys. The messages of one key go to one broker, in order.
    ///
    /// # Errors
    ///
    /// When nothing could be moved because a broker is unavailable, full or refuses a message. A key that is partly moved
    /// waits for its target; a new [`Drain`] sends the rest elsewhere. No message is lost, but the last page may be duplicated.
    pub async fn move_idle(&self) -> Result<u64, Error> {
        self.move_selected(Selection::Idle).await
    }

    /// Like [`move_idle`](Self::move_idle), but also moves the backlog of groups and list queues that have consumers.
    /// Messages in flight stay, as do retries and scheduled messages that are due within five seconds.
    ///
    /// A list consumer can take a message while it is being copied, and that message is then handled twice.
    ///
    /// # Errors
    ///
    /// As for [`move_idle`](Self::move_idle).
    pub async fn move_undelivered(&self) -> Result<u64, Error> {
        self.move_selected(Selection::Undelivered).await
    }

    /// Like [`move_undelivered`](Self::move_undelivered), but leaves nothing to the consumers. Messages in flight are
    /// delivered again on another broker, so they can be handled twice. Use it when the server is about to be stopped.
    ///
    /// # Errors
    ///
    /// As for [`move_idle`](Self::move_idle).
    pub async fn move_all(&self) -> Result<u64, Error> {
        self.move_selected(Selection::All).await
    }

    async fn move_selected(&self, selection: Selection) -> Result<u64, Error> {
        let source = self.source().await?;
        let targets = Targets::find(self, &source).await?;
        let (store, now_ms) = (source.store().await?, source.now_ms().await?);
        let inventory = Inventory::take(&source, &self.prefixes, now_ms).await?;
        let mut mover = Mover {
            drain: self,
            selection,
            source: &source,
            store: &store,
            now_ms,
            targets,
            failed: Failures::new(),
            current: Current::default(),
            budget: BUDGET.saturating_add(inventory.cost.saturating_mul(BUDGET_PER_KEY)),
            moved: 0,
            error: None,
        };
        for (name, topic) in &inventory.topics {
            mover.current = Current { name, ..Current::default() };
            let result = mover.topic(topic).await;
            mover.defer(result);
            if mover.moved >= mover.budget {
                return Ok(mover.moved);
            }
        }
        // A queue is moved in one call, so that it stays together on one target.
        mover.budget = u64::MAX;
        for (name, queue) in &inventory.queues.found {
            mover.current = Current { name, ..Current::default() };
            let result = mover.queue(queue).await;
            mover.defer(result);
        }
        mover.error.filter(|_| mover.moved == 0).map_or(Ok(mover.moved), Err)
    }
}

/// The state of one call of [`Drain::move_idle`].
struct Mover<'a> {
    drain: &'a Drain,
    selection: Selection,
    source: &'a Broker,
    store: &'a str,
    now_ms: u64,
    targets: Targets,
    /// Targets that are full or unavailable.
    failed: Failures,
    current: Current<'a>,
    budget: u64,
    moved: u64,
    /// The first failure. It does not stop the other topics and queues.
    error: Option<Error>,
}

/// The topic or queue being moved.
#[derive(Default)]
struct Current<'a> {
    name: &'a str,
    /// Targets on which the topic has been registered.
    registered: BTreeSet<usize>,
    /// The keys of oversized messages that no target accepted. Later messages of these keys must not overtake them.
    refused: Vec<Option<u64>>,
}

impl Mover<'_> {
    fn defer(&mut self, result: Result<(), Error>) {
        self.error = self.error.take().or(result.err());
    }

    async fn topic(&mut self, topic: &Topic) -> Result<(), Error> {
        let (source, store, name) = (self.source, self.store, self.current.name);
        let reports = source.reports(name, &topic.unfinished, self.now_ms).await?;
        let live = source.live_groups(name, topic, &reports).await?;
        for report in &reports {
            let partition = report.partition;
            if report.groups.is_empty() {
                self.transfer(Container::Stream(&key::partition(name, partition))).await?;
            }
            for group in &report.groups {
                let has_consumer = live.contains(&group.group);
                let has_backlog = group.pending.saturating_add(group.lag) > 0;
                let is_selected = !has_consumer || self.selection >= Selection::Undelivered;
                if has_backlog && is_selected && source.is_registered(name, &group.group).await? {
                    let result = self.backlog(partition, group).await;
                    self.defer(result);
                }
                if group.retrying > 0 {
                    let bucket = &key::retry_bucket(name, partition, &group.group);
                    let has_consumer = has_consumer && self.selection < Selection::All;
                    self.transfer(Container::Bucket { bucket, partition, has_consumer, store }).await?;
                }
            }
        }
        if topic.has_scheduled {
            let has_consumer = self.selection < Selection::All && source.is_read(name, topic).await?;
            for partition in source.partitions_with_scheduled(name).await? {
                let bucket = &key::delay_bucket(name, partition);
                self.transfer(Container::Bucket { bucket, partition, has_consumer, store }).await?;
            }
        }
        if topic.dead > 0 {
            self.transfer(Container::Stream(&key::dead_letters(name))).await?;
        }
        Ok(())
    }

    async fn backlog(&mut self, partition: u32, report: &GroupReport) -> Result<(), Error> {
        let (topic, group) = (self.current.name, report.group.as_str());
        let to = &key::retry_stream(topic, partition, group);
        // The retry stream comes first: its entries are older, and may be the backlog of an earlier drain.
        let streams = [to.clone(), key::partition(topic, partition)];
        let min_idle_ms = if self.selection == Selection::All { 0 } else { SILENT_MS };
        for from in &streams {
            self.transfer(Container::Backlog { from, to, group, pending: report.pending, min_idle_ms }).await?;
        }
        self.source.eval(Script::Leave, &streams, [Arg::Text(group.into()), MOVER.into()].into(), parse::any).await
    }

    async fn queue(&mut self, queue: &Queue) -> Result<(), Error> {
        let Some(spec) = &queue.spec else { return Ok(()) };
        self.targets.rotate();
        if queue.counts.rejected > 0 {
            self.transfer(Container::List(&spec.rejected())).await?;
        }
        if queue.has_consumer && self.selection == Selection::Idle {
            return Ok(());
        }
        // Expired leases return to the front of the queue, newest first, which restores their order.
        let expired: Vec<Key> = queue
            .leases
            .iter()
            .rev()
            .filter(|(_, until_ms)| *until_ms <= self.now_ms || self.selection == Selection::All)
            .map(|(key, _)| key.clone())
            .collect();
        for leases in expired.chunks(PAGE) {
            let keys = [core::slice::from_ref(spec.queue()), leases].concat();
            self.source.eval(Script::ListBack, &keys, Vec::new(), parse::any).await?;
        }
        if queue.counts.length > 0 || !expired.is_empty() {
            self.transfer(Container::List(spec.queue())).await?;
        }
        if queue.counts.scheduled > 0 {
            self.transfer(Container::Delayed(spec.delayed())).await?;
        }
        Ok(())
    }

    /// Moves the messages of a container, oldest first, until it is empty or the budget is spent.
    async fn transfer(&mut self, container: Container<'_>) -> Result<(), Error> {
        let mut skipped = Skipped::default();
        while self.moved < self.budget && self.current.refused.len() < REFUSALS {
            // Reading a backlog counts as a delivery, so first check that a target is left.
            self.pick(None, &self.failed)?;
            let page = container.read(self.source, &skipped).await?;
            if page.is_empty() {
                break;
            }
            let mut batch = Vec::new();
            for item in page {
                if item.key.is_some() && self.current.refused.contains(&item.key) {
                    skipped.add(&item);
                } else if item.is_oversized() {
                    self.move_batch(container, core::mem::take(&mut batch)).await?;
                    if !self.move_oversized(container, &item).await? {
                        skipped.add(&item);
                    }
                } else {
                    batch.push(item);
                }
            }
            self.move_batch(container, batch).await?;
            if !container.is_of_queue() {
                self.targets.rotate();
            }
        }
        Ok(())
    }

    /// Moves messages with one write per target. Each iteration places a message or excludes a target.
    async fn move_batch(&mut self, container: Container<'_>, mut items: Vec<Item>) -> Result<(), Error> {
        while let Some(first) = items.first() {
            let index = self.pick(first.key, &self.failed)?;
            let batch: Vec<Item>;
            (batch, items) = items.into_iter().partition(|item| self.pick(item.key, &self.failed) == Ok(index));
            match self.copy(container, index, &batch).await {
                Ok(()) if self.is_safe_on(index).await? => self.remove(container, &batch).await?,
                Ok(()) => items.extend(batch),
                Err(error) if is_full(&error) || is_outage(&error) => {
                    self.exclude(index, error);
                    items.extend(batch);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns false if no target accepts the message. The targets remain in use for smaller ones.
    async fn move_oversized(&mut self, container: Container<'_>, item: &Item) -> Result<bool, Error> {
        let (items, mut failed) = (core::slice::from_ref(item), self.failed.clone());
        let error = loop {
            let index = match self.pick(item.key, &failed) {
                Ok(index) => index,
                Err(error) => break error,
            };
            let Err(error) = self.copy(container, index, items).await else {
                if self.is_safe_on(index).await? {
                    return self.remove(container, items).await.map(|()| true);
                }
                failed.clone_from(&self.failed);
                continue;
            };
            if !self.targets.at(index).broker.recovers().await? {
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
        self.current.refused.push(item.key);
        self.defer(Err(error));
        Ok(false)
    }

    /// Whether copies that were just written to a target may be removed from the source. They may not if the target began
    /// to drain so long before that it could have been found empty. A draining target gets no further copies.
    async fn is_safe_on(&mut self, index: usize) -> Result<bool, Error> {
        if !self.drain.is_for_shutdown {
            return Ok(true);
        }
        let target = &self.targets.at(index).broker;
        let Some(marked_at_ms) = target.marked_at_ms().await? else { return Ok(true) };
        self.failed.insert(index, Error::NoSuchBroker(target.info.address.clone()));
        Ok(target.now_ms().await?.saturating_sub(marked_at_ms) < FRESH_MARK_MS)
    }

    fn exclude(&mut self, index: usize, error: Error) {
        let address = &self.targets.at(index).broker.info.address;
        let message = format!("cannot move messages to {address}: {}", cause(&error));
        let remedy = "to keep the order of partly moved keys, restore this broker before restarting the drain";
        self.drain
            .warn(Diagnostic::warning("drain_target_failed", message).with_broker(address.clone()).with_remedy(remedy));
        self.failed.insert(index, error);
    }

    fn pick(&self, key: Option<u64>, failed: &Failures) -> Result<usize, Error> {
        self.targets.pick(self.current.name, key, &self.drain.history.lock(), failed)
    }

    async fn copy(&mut self, container: Container<'_>, index: usize, items: &[Item]) -> Result<(), Error> {
        let (target, name) = (self.targets.at(index), self.current.name);
        if !container.is_of_queue() && !self.current.registered.contains(&index) {
            self.source.introduce(name, &target.broker).await?;
            self.current.registered.insert(index);
        }
        let result = container.write(&target.broker, target.offset_ms, items).await;
        // A write without a reply may have been executed.
        if matches!(result, Ok(()) | Err(Error::Op(OpError::Ambiguous(_)))) {
            self.drain.history.lock().pin(name, items.iter().filter_map(|item| item.key), target);
        }
        result
    }

    async fn remove(&mut self, container: Container<'_>, items: &[Item]) -> Result<(), Error> {
        container.remove(self.source, items).await?;
        self.moved += items.len() as u64;
        Ok(())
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

    /// Whether the group is in Flota's registry, rather than created by another program.
    async fn is_registered(&self, topic: &str, group: &str) -> Result<bool, Error> {
        let entry = words(["HGET", key::groups(topic).as_str(), group]);
        self.read(entry, |reply| Some(!reply.view().is_nil())).await
    }

    /// Whether the topic has an active consumer. Consumers move due scheduled messages to the partitions.
    pub(super) async fn is_read(&self, topic: &str, found: &Topic) -> Result<bool, Error> {
        if !found.connected.is_empty() {
            return Ok(true);
        }
        let stream = key::partition(topic, 0);
        if self.read(words(["EXISTS", stream.as_str()]), parse::number).await? == 0 {
            return Ok(false);
        }
        for group in self.read(words(["XINFO", "GROUPS", stream.as_str()]), parse::groups).await? {
            if self.is_consumed(&stream, &group.name).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
