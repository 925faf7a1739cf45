//! Deciding which messages of a draining broker are moved, and where consumers will find them.
//!
//! An entry that no group has received goes to the target's partition, once. Any other goes to the retry stream of each
//! group that has not handled it, so that the other groups do not receive it again.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::slice::from_ref;

use super::backlog::{Backlog, Taken};
use super::container::{Container, Partition, Skipped};
use super::courier::Courier;
use super::hold::{REVIEW, Standing, attend};
use super::inventory::Topic;
use super::item::Item;
use super::queues::Queue;
use super::settings::Settings;
use super::targets::Targets;
use super::{Broker, Drain, SILENT_MS};
use crate::driver::admin::{PAGE, PartitionReport, parse, words};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::mutant::Mutant;
use crate::script::Script;

/// Messages per call, so that the caller can report progress.
const BUDGET: u64 = 2_000;
/// Further messages per unit of [`Inventory::cost`](super::inventory::Inventory::cost). Every call takes an inventory, so a
/// fixed budget would make a drain quadratic in the number of topics.
const BUDGET_PER_KEY: u64 = 500;

/// How often a call looks for a backlog whose hold is not confirmed yet. The hold reaches its bound sooner.
const HOLD_ATTEMPTS: u32 = 130;

/// Which messages a call moves. Each variant includes the ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Selection {
    #[default]
    Idle,
    Undelivered,
    All,
}

impl Drain {
    /// Moves the messages that will not be consumed here soon to other brokers: the backlog of paused groups and of groups
    /// and list queues without consumers, topics without groups, scheduled messages, retries that are not due, dead
    /// letters, a backlog of throttled tenants, and the backlog of an ordered group once it is
    /// [held](Self#the-order-of-keys). The backlog of a group that Flota did not create stays, because its consumers do not
    /// read retry streams. So do the entries of an [adopted stream](crate::driver::Client::stream).
    ///
    /// Returns the number of messages moved; call it again until that is 0. One call moves a few thousand messages, or more
    /// on a broker with many keys. The messages of one key go to one broker, in order.
    ///
    /// # Errors
    ///
    /// When nothing could be moved because a broker is unavailable, full or refuses a message. A server that has lost its
    /// replicas, or whose replicas do not confirm a copy, counts as unavailable. A key waits 15 s for an unavailable target. If
    /// it is partly moved it waits without a limit, except in a drain for shutdown; a new [`Drain`] sends the rest elsewhere.
    /// No message is lost, but the last page may be duplicated.
    pub async fn move_idle(&self) -> Result<u64, Error> {
        self.move_attended(Selection::Idle).await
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
        self.move_attended(Selection::Undelivered).await
    }

    /// Like [`move_undelivered`](Self::move_undelivered), but leaves nothing to the consumers. Messages in flight are
    /// delivered again on another broker, so they can be handled twice. Use it when the server is about to be stopped.
    ///
    /// # Errors
    ///
    /// As for [`move_idle`](Self::move_idle).
    pub async fn move_all(&self) -> Result<u64, Error> {
        self.move_attended(Selection::All).await
    }

    /// Callers stop at 0, so this waits for the hold of a backlog that is to be moved.
    async fn move_attended(&self, selection: Selection) -> Result<u64, Error> {
        self.holds.lock().allow();
        for attempt in 0..HOLD_ATTEMPTS {
            let moved = attend(&[self], self.move_selected(selection)).await?;
            if !self.holds.lock().take_awaited() || moved > 0 {
                return Ok(moved);
            }
            self.admin.client.sleep(REVIEW * attempt.min(1)).await?;
        }
        Ok(0)
    }

    pub(super) async fn move_selected(&self, selection: Selection) -> Result<u64, Error> {
        let source = &self.source().await?;
        // The caller of a drain for shutdown may have to add a new primary to the fleet, so that drain does not wait here.
        let Some(mut targets) = Targets::find_writable(self, source, !self.is_for_shutdown).await? else {
            return Ok(0);
        };
        if selection == Selection::All {
            targets.hurry();
        }
        let (store, now_ms) = (&source.store().await?, source.now_ms().await?);
        let (inventory, settings) = &self.merged_inventory(source, now_ms).await?;
        if inventory.has_data() {
            self.check_fit(source, &targets, inventory, now_ms).await;
        }
        super::tracked::copy_marks(source, &targets, &inventory.marks).await?;
        let courier = Courier::new(self, source, settings, targets);
        let budget = BUDGET.saturating_add(inventory.cost.saturating_mul(BUDGET_PER_KEY));
        let mut mover =
            Mover { drain: self, selection, source, store, settings, courier, budget, compared: BTreeSet::new() };
        for (name, topic) in &inventory.topics {
            mover.courier.begin(name);
            let result = mover.topic(name, topic, now_ms).await;
            mover.courier.defer(result);
            if mover.courier.moved() >= mover.budget {
                return mover.courier.finish();
            }
            let result = mover.courier.restore_order(Some(name)).await;
            mover.courier.defer(result);
        }
        // A queue is moved in one call, so that it stays together on one target.
        mover.budget = u64::MAX;
        for (name, queue) in &inventory.queues.found {
            mover.courier.begin(name);
            let result = mover.queue(queue, now_ms).await;
            mover.courier.defer(result);
        }
        mover.courier.finish()
    }
}

/// The state of one call of [`Drain::move_idle`].
struct Mover<'a> {
    drain: &'a Drain,
    selection: Selection,
    source: &'a Broker,
    store: &'a str,
    settings: &'a Settings,
    courier: Courier<'a>,
    budget: u64,
    /// The retry streams for which the other brokers have been searched for older messages.
    compared: BTreeSet<Key>,
}

/// The groups of one partition whose backlog is moved.
struct Selected {
    groups: Vec<String>,
    /// Those that neither read nor claim, because they are paused or held, or have no consumer.
    idle: Vec<String>,
    /// Whether an entry that all of them need can go to the target's partition.
    can_share: bool,
}

impl Mover<'_> {
    async fn topic(&mut self, name: &str, topic: &Topic, now_ms: u64) -> Result<(), Error> {
        let (source, store) = (self.source, self.store);
        let (reports, throttled) = source.reports(name, &topic.unfinished, now_ms).await?;
        let mut running = source.live_groups(name, topic, &reports).await?;
        let registered = self.settings.groups(name);
        running.retain(|group| registered.get(group.as_str()) != Some(&true));
        for report in &reports {
            let partition = Partition { topic: name, number: report.partition };
            if report.groups.is_empty() && !key::is_adopted(name) {
                let moving = self.transfer(Container::Shared { partition, groups: &[], deletes: true });
                super::order::without_reordering(source, store, &partition.stream(), moving).await?;
            }
            let selected = self.select(
                name,
                report,
                |group| registered.contains_key(group),
                |group| running.contains(group),
                &throttled,
            );
            let result = self.backlog(partition, &selected).await;
            self.courier.defer(result);
            for group in report.groups.iter().filter(|group| group.retrying > 0) {
                let is_read = running.contains(&group.group) && !selected.idle.contains(&group.group);
                let has_consumer = is_read && self.selection < Selection::All;
                self.transfer(Container::Bucket { partition, group: Some(&group.group), has_consumer, store }).await?;
            }
        }
        if topic.has_scheduled {
            let has_consumer = self.selection < Selection::All && source.is_read(name, topic).await?;
            for number in source.partitions_with_scheduled(name).await? {
                let partition = Partition { topic: name, number };
                self.transfer(Container::Bucket { partition, group: None, has_consumer, store }).await?;
            }
        }
        if topic.dead > 0 {
            self.transfer(Container::Dead(name)).await?;
        }
        Ok(())
    }

    fn select(
        &self,
        topic: &str,
        report: &PartitionReport,
        is_registered: impl Fn(&str) -> bool,
        is_running: impl Fn(&str) -> bool,
        throttled: &BTreeSet<String>,
    ) -> Selected {
        let (mut groups, mut idle) = (Vec::new(), Vec::new());
        for group in report.groups.iter().filter(|of| of.pending.saturating_add(of.lag) > 0 && is_registered(&of.group))
        {
            let (name, is_running) = (&group.group, is_running(&group.group));
            let is_wanted = !is_running || self.selection >= Selection::Undelivered;
            let standing = self.drain.holds.lock().standing(topic, name, report.partition, is_wanted);
            let is_moved = match standing {
                Standing::Free => is_wanted || throttled.contains(name),
                Standing::Waiting => self.selection == Selection::All,
                Standing::Held | Standing::Overdue => true,
            };
            if is_moved && standing == Standing::Waiting && (is_running || group.pending > 0) {
                self.drain.warn_of_order(topic, name, "the drain has no time left to wait for its consumers");
            }
            groups.extend(is_moved.then(|| name.clone()));
            idle.extend((is_moved && (!is_running || standing == Standing::Held)).then(|| name.clone()));
        }
        let is_whole = groups.len() == report.groups.len() && groups.len() == self.settings.groups(topic).len();
        Selected { groups, idle, can_share: is_whole && !self.settings.has_length_limit(topic) }
    }

    async fn backlog(&mut self, partition: Partition<'_>, selected: &Selected) -> Result<(), Error> {
        // Retry streams come first: their entries are older, and may be the backlog of an earlier drain.
        for group in &selected.groups {
            self.take_all(partition, &partition.retry_stream(group), from_ref(group), None).await?;
        }
        if selected.groups.is_empty() || key::is_adopted(partition.topic) {
            return Ok(());
        }
        self.take_all(partition, &partition.stream(), &selected.groups, Some(selected)).await
    }

    /// Moves the backlog that `groups` have in the stream `from`. `selected` is `None` for a retry stream.
    async fn take_all(
        &mut self,
        partition: Partition<'_>,
        from: &Key,
        groups: &[String],
        selected: Option<&Selected>,
    ) -> Result<(), Error> {
        let min_idle_ms = if self.selection == Selection::All { 0 } else { SILENT_MS };
        let mut backlog = Backlog::new(self.source, from, groups, min_idle_ms);
        let moved = async {
            while self.wants_more()? {
                let Some(page) = backlog.take().await? else { break };
                self.distribute(partition, from, page, selected).await?;
                self.courier.rotate();
            }
            Ok(())
        };
        moved.await.and(backlog.release().await)
    }

    /// Moves each entry of a page to the target's partition, or to the retry streams of its groups.
    async fn distribute(
        &mut self,
        partition: Partition<'_>,
        from: &Key,
        page: Vec<Taken>,
        selected: Option<&Selected>,
    ) -> Result<(), Error> {
        // Runs of consecutive entries that the same groups need.
        let mut shared: Vec<(Vec<String>, Vec<Item>)> = Vec::new();
        let mut by_group = BTreeMap::<String, Vec<Item>>::new();
        for Taken { item, mut needs } in page {
            let unread = needs.iter().filter(|(_, deliveries)| *deliveries == 0);
            let groups: Vec<String> = unread.map(|(group, _)| group.clone()).collect();
            if selected.is_some_and(|selected| self.shares(partition.topic, &item, &groups, selected)) {
                needs.retain(|(_, deliveries)| *deliveries > 0);
                match shared.last_mut() {
                    Some((last, items)) if *last == groups => items.push(item.clone()),
                    _ => shared.push((groups, [item.clone()].into())),
                }
            }
            for (group, deliveries) in needs {
                let deliveries = if self.drain.is_mutant(Mutant::DrainForgetsAttempt) { 0 } else { deliveries };
                by_group.entry(group).or_default().push(item.clone().delivered(deliveries));
            }
        }
        for (group, items) in by_group {
            if items.iter().any(|item| item.key().is_some())
                && self.compared.insert(partition.retry_stream(&group))
                && self.drain.has_older_elsewhere(partition.topic, &group).await?
            {
                self.drain.warn_of_order(partition.topic, &group, "the drain overlaps another drain or a recent join");
            }
            self.move_taken(Container::Backlog { partition, from, group: &group }, items).await?;
        }
        for (groups, items) in shared {
            let deletes = selected.is_some_and(|selected| selected.can_share && selected.groups.len() == groups.len());
            self.move_taken(Container::Shared { partition, groups: &groups, deletes }, items).await?;
        }
        Ok(())
    }

    /// Whether an entry that was never delivered to `groups` goes to the target's partition.
    fn shares(&self, topic: &str, item: &Item, groups: &[String], selected: &Selected) -> bool {
        // A foreign entry has no place for its age, except in a retry stream.
        if item.is_foreign() {
            return false;
        }
        let is_for_all = selected.can_share && groups.len() == selected.groups.len();
        let Some(key) = item.key() else { return is_for_all };
        // In a retry stream, the entry would overtake the shared ones of its key. The order of a waiting group counts for more
        // than the duplicate that a group gets if it has started to run meanwhile.
        let follows_shared =
            groups.iter().any(|group| selected.idle.contains(group)) && self.drain.history.lock().is_shared(topic, key);
        // A running group would read the newer messages of the key before they can be put behind this one.
        follows_shared || (is_for_all && selected.idle.len() == selected.groups.len())
    }

    async fn move_taken(&mut self, container: Container<'_>, items: Vec<Item>) -> Result<(), Error> {
        if self.drain.is_mutant(Mutant::TakenIsGone) {
            container.remove(self.source, &items).await?;
        }
        self.courier.move_page(container, items).await.map(drop)
    }

    async fn queue(&mut self, queue: &Queue, now_ms: u64) -> Result<(), Error> {
        let Some(spec) = &queue.spec else { return Ok(()) };
        self.courier.rotate();
        if queue.counts.rejected > 0 {
            self.transfer(Container::List(&spec.rejected())).await?;
        }
        if !queue.has_consumer || self.selection > Selection::Idle {
            // Expired leases return to the front of the queue, newest first, which restores their order.
            let is_expired = |(_, until_ms): &&(Key, u64)| *until_ms <= now_ms || self.selection == Selection::All;
            let expired: Vec<Key> = queue.leases.iter().rev().filter(is_expired).map(|(key, _)| key.clone()).collect();
            for leases in expired.chunks(PAGE) {
                let keys = [from_ref(spec.queue()), leases].concat();
                self.source.eval(Script::ListBack, &keys, Vec::new(), parse::any).await?;
            }
            if queue.counts.length > 0 || !expired.is_empty() {
                self.transfer(Container::List(spec.queue())).await?;
            }
        }
        if queue.counts.scheduled > 0 {
            let has_consumer = queue.has_consumer && self.selection < Selection::All;
            self.transfer(Container::Delayed { set: spec.delayed(), has_consumer }).await?;
        }
        Ok(())
    }

    /// Moves the messages of a container, oldest first, until it is empty or the budget is spent.
    async fn transfer(&mut self, container: Container<'_>) -> Result<(), Error> {
        let mut skipped = Skipped::default();
        while self.wants_more()? {
            let page = container.read(self.source, &skipped).await?;
            if page.is_empty() {
                break;
            }
            self.courier.move_page(container, page).await?.iter().for_each(|item| skipped.add(item));
            if !container.is_of_queue() {
                self.courier.rotate();
            }
        }
        Ok(())
    }

    fn wants_more(&self) -> Result<bool, Error> {
        Ok(self.courier.moved() < self.budget && self.courier.accepts_more()?)
    }
}

impl Broker {
    /// Whether the topic has an active consumer. Consumers move due scheduled messages to the partitions.
    pub(super) async fn is_read(&self, topic: &str, found: &Topic) -> Result<bool, Error> {
        if !found.connected.is_empty() {
            return Ok(true);
        }
        let stream = key::partition(topic, 0);
        if self.read(words(["EXISTS", stream.as_str()]), parse::number).await? == 0 {
            return Ok(false);
        }
        for group in self.groups(&stream).await? {
            if self.is_consumed(&stream, &group.name).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
