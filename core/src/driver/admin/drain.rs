//! Retiring a broker: producers stop sending to it, and its messages are consumed or moved until it is empty.
//!
//! The drain mark is a key on the broker itself, and the `ensure` script reports it with each topic registration. So no
//! service has to be notified, and the drain outlives the process that started it. The script reads the key without
//! receiving it as an argument, because the name is constant and every caller would otherwise have to pass it. The mark
//! holds its creation time, so any process can tell when all producers have seen it.
//!
//! A message is first copied to another broker and its replicas, and then acknowledged or deleted on the source. An
//! interruption loses nothing, but the next drain copies the message again under the same message id.

mod adopted;
mod backlog;
pub(super) mod container;
mod courier;
mod fit;
mod hold;
mod inventory;
mod item;
mod joins;
mod moving;
mod notes;
pub mod on_stop;
mod order;
mod preview;
mod producers;
mod queues;
mod records;
mod replicas;
mod room;
mod settings;
mod shutdown;
mod targets;
mod tracked;
mod walk;

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use core::time::Duration;

pub use self::fit::Fit;
use self::hold::{Holds, attend};
use self::inventory::{Inventory, Topic};
use self::order::Unordered;
pub use self::preview::DrainPreview;
use self::records::Copied;
pub(super) use self::replicas::{PROMOTION_NOTICE_MS, Replicas};
use self::settings::Settings;
use self::targets::{History, Targets};
use self::walk::Walks;
use super::scope::is_outage;
use super::{Access, Admin, Broker, GroupReport, PartitionReport, parse, word, words};
use crate::config::Endpoint;
use crate::diagnostic::Diagnostic;
use crate::driver::client::Error;
use crate::key;
use crate::list::PREFIX;
use crate::mutant::Mutant;
use crate::reply::Reply;
use crate::script::Lua;
use crate::sync::Mutex;

/// The time after which every producer has seen the mark and its earlier sends have arrived. Producers renew a
/// registration at least every 12 s and wait 5 s for a reply. The connections of producers that take longer are
/// closed.
const HEARD: Duration = Duration::from_secs(20);
/// How long `flota drain --move` waits for consumers to notice a hold, before it marks the broker.
const HOLD_NOTICE: Duration = Duration::from_secs(30);
/// A consumer that has been idle for this long is assumed to be dead.
const SILENT_MS: u32 = 30_000;
/// A drain waits only for messages that are due within this time.
const SOON_MS: u64 = 60_000;

/// A drain of one broker in progress. Created by [`Admin::drain`].
///
/// A drain covers the client's own [namespace](crate::options::Options::namespace), or the keys outside all namespaces
/// if the client has none.
///
/// # What is moved
///
/// A moved message keeps its id, age, expiry, due time and attempt number, and lands in a partition that the target's
/// consumers read. Only the groups that have not handled it receive it. Broadcasts and requests are neither moved nor
/// counted. Consumers count as absent after 30 s, and a drain waits only for messages that are due within a minute.
///
/// - A backlog is stored once if every group needs it. It is copied for each group if some groups have handled it, if
///   its messages have keys and a group is running without being held, or if the topic has a length limit.
/// - Messages without a key go to the target with the most free memory, or to each in turn if one has no `maxmemory` or refuses
///   `INFO`. Messages fill a target up to 80% of `maxmemory`, and job records and topics with few messages up to 90%.
///   Deduplication records may reach 95%, because consumers look for each on only two brokers.
/// - A target's replicas confirm each copy before the original is removed. A primary that has lost its replicas gets no
///   messages, because one of them may have replaced it. The first move to a broker with replicas can wait 2.5 s for a
///   new primary to appear. An interruption leaves at most 100 messages on both brokers.
/// - An oversized message that no broker accepts stays, with the later messages of its key. After 16 such refusals, the
///   rest of the topic stays too.
/// - The entries of an [adopted stream](crate::driver::Client::stream) stay until each of its groups has handled them,
///   and the broker is empty only once the stream has had no new entry for 20 s. Its retries and dead letters are moved.
/// - A list is a queue if its first or last element is a message envelope (a UUID `id`, `message` and `from`, or the
///   gzip form), or if it is under `imq` or a [given prefix](Self::with_prefix).
///
/// A topic with one partition and one group takes fewer than 25 round trips, plus four for each further 100 messages
/// without keys. Replicas add one for each 100, and a drain for shutdown up to two. The ACL `+@all -@dangerous` is
/// sufficient: without `CLIENT LIST`, consumers are detected by their idle times and leases.
///
/// # The order of keys
///
/// A key's messages go to the broker that producers have used for it next. Sends with a key pause for `Timing::rehome_after`
/// when their producer notices the drain.
///
/// From the first move on, the drain *holds* each ordered group that has a message older than a second on the broker: the
/// group's consumers stop reading the other brokers. Once producers have stopped sending here, the drain takes the group's
/// partitions on this broker too, moves the backlog, and releases the group. A backlog that is stored once is merged by age
/// with the target's, for up to 200,000 messages in a drain. Holds are renewed only during the calls of this type, so make
/// one at least every second, from right after [`Admin::drain`]. A hold expires 60 s after the last call. A new `Drain`
/// takes over the holds and the unfinished work of an interrupted one.
///
/// The drain reports `order_at_risk` if a group was not held in time, if its backlog could not be moved for 60 s, and in these
/// cases:
///
/// - The backlog must be copied for one group, while another drain holds that group, or while the group has yet to handle the
///   messages from before this broker joined. The group reads such copies before all other messages.
/// - If the key's broker is full, or is unavailable when the drain starts, for more than 15 s or during
///   [`move_all`](Self::move_all), the next one is used. The key's older and newer messages can then end up on
///   different brokers.
/// - If a target fails partway through a key, the other topics are still moved. Restore it before starting a new drain,
///   or the rest of the key goes elsewhere. A drain for shutdown waits 15 s for it.
/// - A target that starts to drain while it receives a key can pass on the key's newer messages first.
///
/// # Example
///
/// ```
/// # use flota_core::driver::{Client, Error};
/// # async fn example(client: Client, sleep_one_second: impl AsyncFn()) -> Result<(), Error> {
/// let drain = client.admin().drain(&"10.0.0.5:6379".parse().unwrap()).await?;
/// loop {
///     drain.move_idle().await?;
///     let now = drain.look().await?;
///     println!("{} messages left", now.left.iter().map(|left| left.messages).sum::<u64>());
///     if now.is_empty() {
///         break;
///     }
///     sleep_one_second().await;
/// }
/// drain.copy_topic_settings().await?; // now the server can be stopped
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Drain {
    admin: Admin,
    address: Endpoint,
    /// Prefixes under which every list is a queue.
    prefixes: Vec<String>,
    /// Whether the targets may be shutting down too: see [`Admin::drain_for_shutdown`].
    is_for_shutdown: bool,
    /// The store id and the mark of the broker, by which its promoted replica is recognized.
    identity: Mutex<Option<(String, u64)>>,
    /// The replica that had replaced the server at `address` when the drain last looked.
    successor: Mutex<Option<Endpoint>>,
    /// Whether every producer that could still send has been disconnected.
    has_disconnected: AtomicBool,
    /// Whether the roster may call the broker drained, also because of an earlier drain.
    may_be_recorded: AtomicBool,
    /// The markers of the streams that are adopted on the other brokers, once they were scanned.
    peer_markers: Mutex<Option<Vec<key::Key>>>,
    /// The comparison made before the first move, if the targets have memory limits.
    fit: Mutex<Option<Fit>>,
    walks: Walks,
    history: Mutex<History>,
    unordered: Mutex<Unordered>,
    holds: Mutex<Holds>,
    /// Counts each message as it is moved, because a move can be interrupted.
    moved: Arc<AtomicU64>,
    unrecognized: Mutex<Vec<String>>,
    namespaces: Mutex<Vec<String>>,
    /// The warnings reported so far.
    warned: Mutex<BTreeSet<String>>,
}

/// The remaining contents of a draining broker. Returned by [`Drain::look`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Drained {
    /// The unprocessed messages, by topic, group and kind.
    pub left: Vec<Left>,
    /// How much longer producers that have not yet noticed the drain may send to the broker.
    pub unheard: Duration,
    /// The number of messages that all groups have processed but that retention keeps. They are not moved, and are lost
    /// when the server is removed.
    pub kept: u64,
}

impl Drained {
    /// Whether no unprocessed message remains and no new one can arrive, so that the server can be stopped.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.left.is_empty() && self.unheard.is_zero()
    }

    /// Whether waiting can change the result: some remaining messages have a consumer, or producers may still send.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        !self.unheard.is_zero() || self.left.iter().any(|left| left.consumed)
    }
}

/// One kind of message that remains on a draining broker, for one topic or queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Left {
    /// The topic or list queue. A queue under a prefix other than `imq` is named `PREFIX:QUEUE`.
    pub topic: String,
    /// The group that has yet to process the messages, or `None` if they do not belong to one group.
    pub group: Option<String>,
    /// The kind of message.
    pub kind: LeftKind,
    /// The number of messages. For a large backlog it can be a lower bound: see [`Admin::take_coverage`].
    pub messages: u64,
    /// Whether a running consumer will process the messages soon, so that they need not be moved.
    pub consumed: bool,
}

/// The kinds of message that can remain on a draining broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeftKind {
    /// Messages that are pending in a group, or not yet delivered to it.
    Backlog,
    /// Messages of a topic without groups.
    Unclaimed,
    /// Retries that are not due yet.
    Retries,
    /// Scheduled messages that are not due yet.
    Scheduled,
    /// Dead letters.
    Dead,
    /// Messages in a list queue, including those in flight.
    Queue,
}

impl core::fmt::Display for LeftKind {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::Backlog => "backlog",
            Self::Unclaimed => "unclaimed",
            Self::Retries => "retries",
            Self::Scheduled => "scheduled",
            Self::Dead => "dead",
            Self::Queue => "queue",
        })
    }
}

impl Admin {
    /// Starts or resumes draining a broker, in order to retire it.
    ///
    /// Within 12 seconds producers stop sending to the broker, while consumers continue to read from it. It is safe to
    /// interrupt a drain at any time and to resume it from any process. If a replica replaces the broker's server, the
    /// drain continues there.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if the broker is unknown or not ready, [`Error::LastBroker`] if no other broker can take
    /// its messages, and when it does not respond.
    pub async fn drain(&self, broker: &Endpoint) -> Result<Drain, Error> {
        self.begin_drain(broker, false).await
    }

    /// Like [`drain`](Self::drain), for a caller that will move messages: it holds the ordered groups before it marks the broker.
    /// `flota drain` and the simulator share it. It is not a stable API.
    ///
    /// # Errors
    ///
    /// As for `drain`.
    #[doc(hidden)]
    pub async fn drain_to_move(&self, broker: &Endpoint) -> Result<Drain, Error> {
        self.begin_drain(broker, true).await
    }

    async fn begin_drain(&self, broker: &Endpoint, moves: bool) -> Result<Drain, Error> {
        let drain = Drain::new(self, broker);
        let source = drain.source().await?;
        Targets::find(&drain, &source).await?;
        if moves {
            drain.hold_before_mark(&source, HOLD_NOTICE).await?;
        }
        let mark = Lua::Mark.call(&[key::DRAINING.into()], []);
        // Another operator may have started draining the last other broker at the same moment.
        if source.read(mark, parse::number).await? == 1
            && let Err(error) = Targets::find(&drain, &source).await
        {
            self.cancel_drain(broker).await?;
            return Err(error);
        }
        let (store, marked_at_ms) = (source.store().await?, source.marked_at_ms().await?);
        *drain.identity.lock() = marked_at_ms.map(|ms| (store, ms));
        Ok(drain)
    }

    /// Returns a draining broker to service. Producers notice within ten seconds. Returns `false` if it was not
    /// draining.
    ///
    /// # Errors
    ///
    /// [`Error::NoSuchBroker`] if the broker is unknown or not ready, and when it does not respond.
    pub async fn cancel_drain(&self, broker: &Endpoint) -> Result<bool, Error> {
        let drain = Drain::new(self, broker);
        let source = drain.source().await?;
        let deleted = source.read(words(["DEL", key::DRAINING]), parse::number).await?;
        // A hold that stays expires by itself.
        drop(drain.release_holds("the drain was cancelled").await);
        drop(self.set_drained(&source, false).await);
        if deleted > 0 {
            self.list_as_drained(&source.info.address, false).await;
        }
        Ok(deleted > 0)
    }

    /// Returns the addresses of the draining brokers.
    ///
    /// # Errors
    ///
    /// When no broker is available.
    pub async fn draining(&self) -> Result<Vec<Endpoint>, Error> {
        let check = |broker: Broker| async move { Ok(broker.is_draining().await?.then_some(broker.info.address)) };
        Ok(self.scope(Access::Read).await?.each(check).await?.into_iter().flatten().collect())
    }
}

impl Drain {
    fn new(admin: &Admin, address: &Endpoint) -> Self {
        Self {
            admin: admin.clone(),
            address: address.clone(),
            prefixes: [PREFIX.into()].into(),
            is_for_shutdown: false,
            identity: Mutex::new(None),
            successor: Mutex::new(None),
            has_disconnected: AtomicBool::new(false),
            may_be_recorded: AtomicBool::new(true),
            peer_markers: Mutex::new(None),
            fit: Mutex::new(None),
            walks: Walks::new(),
            history: Mutex::new(History::default()),
            unordered: Mutex::new(Unordered::default()),
            holds: Mutex::new(Holds::default()),
            moved: Arc::default(),
            unrecognized: Mutex::new(Vec::new()),
            namespaces: Mutex::new(Vec::new()),
            warned: Mutex::new(BTreeSet::new()),
        }
    }

    /// Treats every list under `prefix` as a list queue. Only needed for queues whose messages lack the usual JSON envelope:
    /// other queues are found under any prefix.
    #[must_use]
    pub fn with_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefixes.push(prefix.into());
        self
    }

    /// The address of the server that is being drained. After a failover it is that of the promoted replica.
    #[must_use]
    pub fn address(&self) -> Endpoint {
        self.successor.lock().clone().unwrap_or_else(|| self.address.clone())
    }

    /// The lists and delayed sets that the last [`look`](Self::look) could not read or did not recognize as list queues.
    /// They are assumed to belong to other applications, and are neither counted nor moved.
    #[must_use]
    pub fn unrecognized_keys(&self) -> Vec<String> {
        self.unrecognized.lock().clone()
    }

    /// The other [namespaces](crate::options::Options::namespace) that the last [`look`](Self::look) found on the broker.
    /// Each needs its own drain before the server is stopped. A client in a namespace sees only the namespaces nested in
    /// its own: for `shop`, the namespace `shop:prod` is listed as `prod`.
    #[must_use]
    pub fn other_namespaces(&self) -> Vec<String> {
        self.namespaces.lock().clone()
    }

    /// Returns the broker's remaining contents. Call it periodically until [`Drained::is_empty`].
    ///
    /// The broker first gets the groups, resets and pauses that only other brokers know, because they decide which of its
    /// messages are unprocessed. An empty broker leaves the [roster](Admin::roster).
    ///
    /// # Errors
    ///
    /// [`Error::NotDraining`] if the drain was cancelled or the broker lost its data, and when the broker is
    /// unavailable.
    pub async fn look(&self) -> Result<Drained, Error> {
        attend(&[self], self.count()).await
    }

    async fn count(&self) -> Result<Drained, Error> {
        let mut now = self.look_once().await?;
        if now.is_empty() {
            self.disconnect_stragglers().await?;
            // Keys are examined one after the other, so one pass can miss a message that a consumer moves between two of them.
            self.forget_keys();
            now = self.look_once().await?;
        }
        if self.may_be_recorded.swap(now.is_empty(), Ordering::Relaxed) || now.is_empty() {
            // Without the record, services and monitors warn when the broker stops. No message depends on it.
            drop(async { self.admin.set_drained(&self.source().await?, now.is_empty()).await }.await);
        }
        Ok(now)
    }

    /// Gives the other brokers everything besides messages that would be lost with this one: the groups, pauses, partition count
    /// and retention of every topic, unless theirs are newer, and the ids that groups have recorded for deduplication. Call it
    /// when the broker is empty, and remove the broker only if it succeeds.
    ///
    /// # Errors
    ///
    /// [`Error::LastBroker`] if there is no other broker, and when all are full or one does not respond. It is safe to repeat.
    pub async fn copy_topic_settings(&self) -> Result<(), Error> {
        attend(&[self], self.copy_settings(Some(&Copied::default()))).await.map(drop)
    }

    /// Like [`look`](Self::look), but an empty result also means that the settings have been copied, so that the disk may be
    /// deleted. `flota drain` and the simulator share it. It is not a stable API.
    ///
    /// # Errors
    ///
    /// As for `look` and `copy_topic_settings`.
    #[doc(hidden)]
    pub async fn look_and_finish(&self) -> Result<Drained, Error> {
        let now = self.look().await?;
        if !now.is_empty() {
            return Ok(now);
        }
        self.copy_topic_settings().await?;
        self.look().await
    }

    async fn look_once(&self) -> Result<Drained, Error> {
        let broker = self.source().await?;
        let Some(since) = broker.marked_at_ms().await? else {
            self.has_disconnected.store(false, Ordering::Relaxed);
            return Err(Error::NotDraining(self.address.clone()));
        };
        let now_ms = broker.now_ms().await?;
        if since > now_ms {
            // The broker's clock was set back, and the mark would otherwise count as new until the clock has caught up.
            let mark = Lua::MarkAgain.call(&[key::DRAINING.into()], [word(now_ms)]);
            broker.read(mark, parse::any).await?;
        }
        let known_for = Duration::from_millis(now_ms.saturating_sub(since));
        let unheard = if self.has_disconnected.load(Ordering::Relaxed) {
            Duration::ZERO
        } else {
            HEARD.saturating_sub(known_for)
        };
        let (inventory, settings) = self.merged_inventory(&broker, now_ms).await?;
        let unheard = unheard.max(self.until_streams_are_quiet(&broker, &inventory, (since, now_ms)).await?);
        Ok(Drained { unheard, ..self.contents(&broker, inventory, &settings, now_ms).await? })
    }

    async fn contents(
        &self,
        broker: &Broker,
        inventory: Inventory,
        settings: &Settings,
        now_ms: u64,
    ) -> Result<Drained, Error> {
        let mut now = Drained::default();
        for (name, topic) in &inventory.topics {
            Self::look_at(broker, (name, topic), settings, now_ms, &mut now).await?;
        }
        now.left.extend(inventory.queues.left(broker, now_ms).await?);
        *self.unrecognized.lock() = inventory.queues.unrecognized;
        self.note_namespaces(inventory.namespaces.names().map(String::from).collect());
        Ok(now)
    }

    async fn look_at(
        broker: &Broker,
        (topic, found): (&str, &Topic),
        settings: &Settings,
        now_ms: u64,
        now: &mut Drained,
    ) -> Result<(), Error> {
        let (partitions, _) = broker.reports(topic, &found.unfinished, now_ms).await?;
        let live = broker.live_groups(topic, found, &partitions).await?;
        let (first, paused) = (now.left.len(), settings.groups(topic));
        let mut add = |group: Option<&str>, kind, messages, consumed| {
            let topic = String::from(topic);
            match now.left.iter_mut().skip(first).find(|left| left.group.as_deref() == group && left.kind == kind) {
                _ if messages == 0 => {}
                Some(left) => left.messages = left.messages.saturating_add(messages),
                None => now.left.push(Left { topic, group: group.map(Into::into), kind, messages, consumed }),
            }
        };
        for partition in &partitions {
            if partition.groups.is_empty() {
                add(None, LeftKind::Unclaimed, partition.length, false);
            }
            for group in &partition.groups {
                // A paused group only finishes its messages in flight.
                let is_paused = paused.get(group.group.as_str()) == Some(&true) && group.pending == 0;
                let consumed = live.contains(&group.group) && !is_paused;
                add(Some(&group.group), LeftKind::Backlog, group.pending.saturating_add(group.lag), consumed);
                if group.retrying > 0 {
                    let bucket = key::retry_bucket(topic, partition.partition, &group.group);
                    let soon = broker.last_due(&bucket.items).await? < now_ms.saturating_add(SOON_MS);
                    add(Some(&group.group), LeftKind::Retries, group.retrying, consumed && soon);
                }
            }
        }
        if found.has_scheduled {
            let is_read = broker.is_read(topic, found).await?;
            for partition in broker.partitions_with_scheduled(topic).await? {
                let items = key::delay_bucket(topic, partition).items;
                let waiting = broker.read(words(["ZCARD", items.as_str()]), parse::number).await?;
                let soon = broker.last_due(&items).await? < now_ms.saturating_add(SOON_MS);
                add(None, LeftKind::Scheduled, waiting, is_read && soon);
            }
        }
        add(None, LeftKind::Retries, found.java_retries, false);
        add(None, LeftKind::Dead, found.dead, false);
        for (partition, length) in &found.retained {
            let report = partitions.iter().find(|report| report.partition == *partition);
            now.kept = now.kept.saturating_add(report.map_or(*length, handled_of));
        }
        Ok(())
    }

    /// The draining broker: the server at its address, or else the replica that has replaced it.
    async fn source(&self) -> Result<Broker, Error> {
        let (found, identity) = (self.admin.broker_at(&self.address).await, self.identity.lock().clone());
        self.successor.lock().take_if(|_| found.is_ok());
        let (Err(Error::NoSuchBroker(_)), Some((store, marked_at_ms))) = (&found, identity) else { return found };
        for broker in self.admin.ready_in(&self.admin.client.fleet()) {
            let is_same =
                async { Ok(broker.marked_at_ms().await? == Some(marked_at_ms) && broker.store().await? == store) };
            if is_same.await.or_else(|error| if is_outage(&error) { Ok(false) } else { Err(error) })? {
                let address = &broker.info.address;
                let message = alloc::format!("{address} has replaced {}, so the drain continues there", self.address);
                self.warn(Diagnostic::warning("drain_follows_failover", message).with_broker(address.clone()));
                *self.successor.lock() = Some(address.clone());
                return Ok(broker);
            }
        }
        found
    }

    /// Makes the next inventory walk over the keys again.
    fn forget_keys(&self) {
        if !self.is_mutant(Mutant::DrainReusesKeys) {
            self.walks.forget();
        }
    }

    fn is_mutant(&self, mutant: Mutant) -> bool {
        self.admin.client.is_mutant(mutant)
    }

    fn note_namespaces(&self, names: Vec<String>) {
        if !names.is_empty() {
            let message = alloc::format!("the drain does not cover other namespaces on this broker: {names:?}");
            let warning = Diagnostic::warning("drain_other_namespaces", message).with_broker(self.address.clone());
            self.warn(warning.with_remedy("drain the broker in each namespace before stopping the server"));
        }
        *self.namespaces.lock() = names;
    }

    /// Reports a warning once per drain.
    fn warn(&self, diagnostic: Diagnostic) {
        if self.warned.lock().insert(diagnostic.message().into()) {
            self.admin.client.report(diagnostic);
        }
    }
}

/// The number of stored messages that every group has processed.
fn handled_of(partition: &PartitionReport) -> u64 {
    let open = |group: &GroupReport| group.pending.saturating_add(group.lag);
    partition.length.saturating_sub(partition.groups.iter().map(open).max().unwrap_or(partition.length))
}

impl Broker {
    /// When the drain mark was set, by the broker's clock.
    async fn marked_at_ms(&self) -> Result<Option<u64>, Error> {
        let time = |reply: &Reply| Some(reply.view().as_str().and_then(|text| text.parse().ok()));
        self.read(words(["GET", key::DRAINING]), time).await
    }

    pub(super) async fn is_draining(&self) -> Result<bool, Error> {
        Ok(self.read(words(["EXISTS", key::DRAINING]), parse::number).await? > 0)
    }

    /// Also returns the groups with throttled tenants, whose backlog may last for hours.
    async fn reports(
        &self,
        topic: &str,
        partitions: &BTreeSet<u32>,
        now_ms: u64,
    ) -> Result<(Vec<PartitionReport>, BTreeSet<String>), Error> {
        let partitions = super::snapshot::Reader::at(self.clone(), now_ms).partitions(topic, partitions).await?;
        let parts = partitions.iter().flat_map(|partition| &partition.groups);
        let throttled = parts.filter(|part| part.throttled > 0).map(|part| part.group.clone()).collect();
        Ok((partitions.into_iter().map(super::reports::partition_report).collect(), throttled))
    }

    /// The groups with a recently active consumer. Every partition is checked, because each may have its own consumer.
    async fn live_groups(
        &self,
        topic: &str,
        found: &Topic,
        partitions: &[PartitionReport],
    ) -> Result<BTreeSet<String>, Error> {
        let mut live = found.connected.clone();
        for partition in partitions {
            let has_some = |group: &&GroupReport| [group.pending, group.lag, group.retrying].iter().any(|n| *n > 0);
            for group in partition.groups.iter().filter(has_some) {
                let (stream, retries) = (
                    key::partition(topic, partition.partition),
                    key::retry_stream(topic, partition.partition, &group.group),
                );
                if self.is_consumed(&stream, &group.group).await? || self.is_consumed(&retries, &group.group).await? {
                    live.insert(group.group.clone());
                }
            }
        }
        Ok(live)
    }

    /// Whether the group has a recently active consumer on this stream.
    async fn is_consumed(&self, stream: &key::Key, group: &str) -> Result<bool, Error> {
        let consumers = self.consumers(stream, group).await?;
        Ok(consumers.iter().any(|(name, _, idle_ms)| !name.starts_with('@') && *idle_ms < u64::from(SILENT_MS)))
    }

    /// The latest due time in a sorted set, by the broker's clock.
    async fn last_due(&self, items: &key::Key) -> Result<u64, Error> {
        let last = self.read(words(["ZREVRANGE", items.as_str(), "0", "0", "WITHSCORES"]), parse::first_score).await?;
        Ok(last.unwrap_or(0))
    }
}
