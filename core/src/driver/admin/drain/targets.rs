//! Choosing the broker that receives a moved message.
//!
//! A message with a key goes to the key's new home, by the rendezvous hash that producers use, so a restarted drain makes
//! the same choice; [`Joins`] has the exception. If that broker is full, or unavailable for longer than a failover, the
//! next one is used, unless part of the key has been moved already.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use super::item::Item;
use super::joins::Joins;
use super::replicas::{PROMOTION_NOTICE_MS, Replicas};
use super::room::Room;
use super::{Broker, Drain};
use crate::command::Command;
use crate::config::{Endpoint, Placement};
use crate::diagnostic::Diagnostic;
use crate::driver::admin::parse;
use crate::driver::admin::scope::{is_outage, join_all, refusal};
use crate::driver::client::{BrokerInfo, Error};
use crate::effect::Replica;
use crate::key;
use crate::mutant::Mutant;
use crate::name::{MessageId, fnv1a, weigh};
use crate::reply::{ErrorClass, Reply};
use crate::script::Lua;
use crate::session::Birth;
use crate::sync::Mutex;

/// How long a key waits for its unavailable target.
const FAILOVER_MS: u64 = 15_000;

/// The choices that a drain has made so far. Targets are identified by their seeds, which survive a change of address.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The target of each moved key, by topic.
    homes: BTreeMap<String, BTreeMap<u64, Home>>,
    /// The seed of each key's first home after the source, by topic. It is known only if brokers have joined.
    first_homes: BTreeMap<String, BTreeMap<u64, u64>>,
    /// The address and clock offset of each target.
    targets: BTreeMap<u64, (Endpoint, i64)>,
    /// Since when each target has been unavailable, by the source's clock.
    outages: BTreeMap<u64, u64>,
    /// The replicas that each server had when the drain last checked it, and since when by the source's clock.
    replicas: Vec<(Endpoint, Replicas, u64)>,
}

#[derive(Clone, Copy, Debug)]
struct Home {
    seed: u64,
    /// Whether messages of the key were appended to a partition, which consumers read after their retry stream.
    is_shared: bool,
}

impl History {
    pub(super) fn pin(&mut self, topic: &str, keys: impl Iterator<Item = u64>, target: &Target, is_shared: bool) {
        let homes = self.homes.entry(topic.into()).or_default();
        for key in keys {
            let was_shared = homes.get(&key).is_some_and(|home| home.is_shared && home.seed == target.seed);
            homes.insert(key, Home { seed: target.seed, is_shared: is_shared || was_shared });
        }
    }

    pub(super) fn is_shared(&self, topic: &str, key: u64) -> bool {
        self.homes.get(topic).and_then(|homes| homes.get(&key)).is_some_and(|home| home.is_shared)
    }

    pub(super) fn end_outage(&mut self, target: &Target) {
        self.outages.remove(&target.seed);
    }

    /// The seed and address of a key's target, and whether part of the key has been moved there.
    fn home_of(&self, topic: &str, key: u64) -> Option<(u64, Endpoint, bool)> {
        let pinned = self.homes.get(topic).and_then(|homes| self.targets.get_key_value(&homes.get(&key)?.seed));
        let (seed, (address, _)) = pinned.or_else(|| self.proper_home(topic, key))?;
        Some((*seed, address.clone(), pinned.is_some()))
    }

    /// Whether `target` is not the broker that has the key's next messages.
    pub(super) fn is_diverted(&self, topic: &str, key: u64, target: &Target) -> bool {
        self.proper_home(topic, key).is_some_and(|(seed, _)| *seed != target.seed)
    }

    fn proper_home(&self, topic: &str, key: u64) -> Option<(&u64, &(Endpoint, i64))> {
        let first = self.first_homes.get(topic).and_then(|homes| self.targets.get_key_value(homes.get(&key)?));
        first.or_else(|| self.targets.iter().max_by_key(|(seed, _)| weigh(**seed, key)))
    }

    fn replicas(&self, address: &Endpoint) -> Option<Replicas> {
        self.replicas.iter().find(|(known, ..)| known == address).map(|(_, replicas, _)| *replicas)
    }

    /// Records the replicas of a server, and returns for how many milliseconds they have been the same.
    fn note_replicas(&mut self, address: &Endpoint, replicas: Replicas, now_ms: u64) -> u64 {
        if self.replicas(address) != Some(replicas) {
            self.replicas.retain(|(known, ..)| known != address);
            self.replicas.push((address.clone(), replicas, now_ms));
        }
        self.replicas.iter().find(|(known, ..)| known == address).map_or(0, |(.., since_ms)| now_ms.abs_diff(*since_ms))
    }
}

pub(super) struct Target {
    pub(super) broker: Broker,
    /// How far its clock is ahead of the source's.
    pub(super) offset_ms: i64,
    pub(super) seed: u64,
    pub(super) store: String,
    replicas: Replicas,
    /// How much longer a primary that has replaced this one could still be unknown.
    watch_ms: u64,
    room: Mutex<Room>,
}

/// The brokers that can receive messages during one call of [`Drain::move_idle`].
pub(super) struct Targets {
    all: Vec<Target>,
    /// The indexes of the targets, in the order in which messages without a key try them.
    order: Vec<usize>,
    /// The store id of the source. Only [`find_writable`](Self::find_writable) reads it.
    source_store: String,
    /// The source's time when the targets were found.
    now_ms: u64,
    /// How long a key waits for its unavailable target.
    patience_ms: u64,
    /// Whether a key that is partly moved waits for its target without a limit.
    keeps_keys_together: bool,
    /// Only [`find_writable`](Self::find_writable) looks for them.
    joins: Option<Joins>,
}

/// The targets that have failed, by index.
pub(super) type Failures = BTreeMap<usize, Error>;

impl Targets {
    /// Finds the brokers that are ready and not draining. Fails if there is none.
    pub(super) async fn find(drain: &Drain, source: &Broker) -> Result<Self, Error> {
        let mut others = drain.admin.ready_in(&drain.admin.client.fleet());
        others.retain(|broker| broker.info.id != source.info.id && !broker.info.leaving);
        let checks = others.into_iter().map(|broker| Target::check(drain, source, broker)).collect();
        let (mut all, mut failure) = (Vec::new(), Error::LastBroker(drain.address.clone()));
        for result in join_all(checks).await {
            match result {
                Ok(target) => all.extend(target),
                Err(error) if is_outage(&error) => failure = error,
                Err(error) => return Err(error),
            }
        }
        if all.is_empty() {
            return Err(failure);
        }
        let (now_ms, keeps_keys_together) = (source.now_ms().await?, !drain.is_for_shutdown);
        Ok(Self {
            all,
            order: Vec::new(),
            source_store: String::new(),
            now_ms,
            patience_ms: FAILOVER_MS,
            keeps_keys_together,
            joins: None,
        })
    }

    /// Like [`find`](Self::find), without the servers that a promoted replica may have replaced. If that is not clear yet, it
    /// waits if it `may_wait`, and otherwise returns `None`.
    pub(super) async fn find_writable(drain: &Drain, source: &Broker, may_wait: bool) -> Result<Option<Self>, Error> {
        let mut targets = Self::find(drain, source).await?;
        if drain.is_mutant(Mutant::DrainSkipsWait) {
            return Ok(Some(targets));
        }
        // Each iteration after the first follows a change of a target's replicas.
        while let Some(wait_ms) = targets.iter().map(|target| target.watch_ms).max().filter(|ms| *ms > 0) {
            if !may_wait {
                return Ok(None);
            }
            drain.admin.wait(Duration::from_millis(wait_ms), |_| false).await?;
            targets = Self::find(drain, source).await?;
        }
        let store = source.store().await?;
        let verdicts =
            join_all(targets.all.iter().map(|target| target.verify(drain, &targets, &store)).collect()).await;
        if let Some(joins) = targets.find_joins(drain, &store) {
            targets.joins = Some(joins.marked_at(source.marked_at_ms().await?));
        }
        targets.source_store = store;
        let mut failure = None;
        let mut verdicts = verdicts.into_iter();
        targets
            .all
            .retain(|_| verdicts.next().is_some_and(|verdict| verdict.map_err(|why| failure = Some(why)).is_ok()));
        failure.filter(|_| targets.all.is_empty()).map_or(Ok(Some(targets)), Err)
    }

    fn find_joins(&self, drain: &Drain, source_store: &str) -> Option<Joins> {
        let now_ms = i64::try_from(self.now_ms)
            .ok()
            .filter(|_| drain.admin.client.options().config().placement != Placement::Strict)?;
        let births: Vec<_> =
            self.iter().map(|target| (target.seed, Birth::of(&target.store, target.offset_ms, now_ms))).collect();
        Joins::new((fnv1a(source_store.as_bytes()), Birth::of(source_store, 0, now_ms)), &births)
    }

    /// Chooses the target of each key that has none yet, by its oldest message.
    pub(super) fn choose_first_homes(&self, topic: &str, page: &[Item], history: &mut History) {
        let Some(joins) = &self.joins else { return };
        let homes = history.first_homes.entry(topic.into()).or_default();
        for (key, origin) in page.iter().filter_map(|item| item.key().zip(item.origin())) {
            if !homes.contains_key(&key) {
                homes.extend(joins.first_home(key, origin.ms).map(|seed| (key, seed)));
            }
        }
    }

    /// Makes ordered groups handle what `target` has now before they open a younger broker.
    pub(super) async fn mark_moved(&self, target: &Target) -> Result<(), Error> {
        if self.joins.is_none() {
            return Ok(());
        }
        target.broker.read(Lua::MarkMoved.call(&[key::MOVED.into()], []), parse::any).await
    }

    /// Fails while another primary of the source's broker accepts sends, which the removal of the broker would lose.
    pub(super) async fn check_source_is_alone(drain: &Drain, source: &Broker) -> Result<(), Error> {
        let (store, others) = (source.store().await?, Self::find(drain, source).await?.all);
        let is_rival = |other: &&Target| other.store == store && other.replicas.is_replicated();
        // Services return to an old primary when its successor has gone. Only the one on which the drain began has the mark.
        let (own, fleet) = (&source.info.address, drain.admin.client.inspect().await?.fleet);
        let replaced = Replica::replaced(store.as_str().into(), own.clone()).describe();
        let is_old = |info: &&BrokerInfo| {
            !info.leaving
                && info.address != drain.address
                && info.unready.as_ref().is_some_and(|why| *why.detail == *replaced)
        };
        let rival = others.iter().find(is_rival).map(|rival| &rival.broker.info).or_else(|| fleet.iter().find(is_old));
        let Some(address) = rival.map(|rival| &rival.address) else { return Ok(()) };
        let message = format!("cannot finish the drain of {own}: {address} is another primary of the same broker");
        let remedy = format!("wait for the demotion of one, or run `DEL {}` on {address} if it is a copy", key::STORE);
        drain
            .warn(Diagnostic::warning("drain_two_primaries", message).with_broker(address.clone()).with_remedy(remedy));
        Err(Error::NoSuchBroker(address.clone()))
    }

    /// Makes keys go to the next target at once, because the source is about to stop.
    pub(super) fn hurry(&mut self) {
        self.patience_ms = 0;
    }

    pub(super) fn source_store(&self) -> &str {
        &self.source_store
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Target> + Clone {
        self.all.iter()
    }

    /// Sends the next messages without a key to the broker with the most room. If one has no known limit, all take turns.
    pub(super) fn rotate(&mut self) {
        let (count, first) = (self.all.len(), self.order.first().map_or(0, |last| last + 1));
        self.order = (first..first + count).map(|index| index % count).collect();
        if self.all.iter().all(|target| target.room().free().is_some()) {
            self.order.sort_by_key(|index| Reverse(self.all[*index].room().free()));
        }
    }

    /// The target at an index that [`pick`](Self::pick) returned.
    pub(super) fn at(&self, index: usize) -> &Target {
        &self.all[index]
    }

    /// The index of the target for a message of `topic`.
    pub(super) fn pick(
        &self,
        topic: &str,
        key: Option<u64>,
        history: &mut History,
        failed: &Failures,
    ) -> Result<usize, Error> {
        if let Some((seed, address, is_pinned)) = key.and_then(|key| history.home_of(topic, key)) {
            let index = self.all.iter().rposition(|target| target.seed == seed);
            let error = match index.map(|index| (index, failed.get(&index))) {
                Some((index, None)) => return Ok(index),
                Some((_, Some(error))) => error.clone(),
                None => Error::NoSuchBroker(address),
            };
            // Producers keep the key on a broker that fails over, so its older messages must get there too.
            let may_return = !is_full(&error) && self.awaited(seed, history).is_some();
            if may_return || (is_pinned && self.keeps_keys_together) {
                return Err(error);
            }
        }
        let usable = (0..self.all.len()).filter(|index| !failed.contains_key(index));
        let picked = match key {
            Some(key) => usable.max_by_key(|index| weigh(self.at(*index).seed, key)),
            None => self.order.iter().copied().find(|index| !failed.contains_key(index)),
        };
        picked.ok_or_else(|| {
            failed.values().find(|error| !is_full(error)).cloned().unwrap_or_else(|| Error::NoRoom(topic.into()))
        })
    }

    /// The address of an unavailable target, as long as a failover could bring it back.
    pub(super) fn awaited(&self, seed: u64, history: &mut History) -> Option<Endpoint> {
        let since_ms = *history.outages.entry(seed).or_insert(self.now_ms);
        let (address, _) = history.targets.get(&seed)?;
        (self.now_ms.abs_diff(since_ms) < self.patience_ms).then(|| address.clone())
    }

    /// The indexes of the targets. Consumers look up on the first two whether a message has been handled.
    pub(super) fn record_brokers(&self, message: MessageId) -> Vec<usize> {
        let mut indexes: Vec<usize> = (0..self.all.len()).collect();
        indexes.sort_by_key(|index| Reverse(weigh(fnv1a(self.at(*index).store.as_bytes()), fnv1a(&message.0))));
        indexes
    }
}

impl Target {
    /// Waits until the target's replicas have every copy so far.
    pub(super) async fn confirm(&self, drain: &Drain) -> Result<(), Error> {
        if drain.is_mutant(Mutant::DrainSkipsWait) || self.replicas.confirm(&self.broker).await? {
            return Ok(());
        }
        Err(self.refuse(drain, "its replicas do not confirm writes", "restore its replicas"))
    }

    /// The target's memory, as far as the drain knows it.
    pub(super) fn room(&self) -> Room {
        *self.room.lock()
    }

    /// Counts a write of `bytes` against the target's memory, if `takes` allows it.
    pub(super) async fn reserve(&self, bytes: u64, takes: fn(Room, u64) -> bool) -> Result<bool, Error> {
        let mut room = if self.room().is_outdated() { self.broker.room().await? } else { self.room() };
        let is_taken = takes(room, bytes);
        room.add(if is_taken { bytes } else { 0 });
        *self.room.lock() = room;
        Ok(is_taken)
    }

    async fn check(drain: &Drain, source: &Broker, broker: Broker) -> Result<Option<Self>, Error> {
        if broker.is_draining().await? {
            // Its own drain moves the keys that went there, so the rest of those keys need a new target.
            drain.history.lock().targets.retain(|_, (address, _)| *address != broker.info.address);
            return Ok(None);
        }
        let known = drain.history.lock().replicas(&broker.info.address);
        let (store, info) = (broker.store().await?, broker.info_text(None).await?);
        let replicas = Replicas::from_info(&broker, info.as_deref(), known).await?;
        let is_strict = drain.admin.client.options().config().placement == Placement::Strict;
        let seed = fnv1a(if is_strict { broker.info.address.to_string() } else { store.clone() }.as_bytes());
        let times = [source.now_ms().await?, broker.now_ms().await?, source.now_ms().await?];
        let [before, there, after] = times.map(|ms| i64::try_from(ms).unwrap_or(i64::MAX));
        // The offset changes only if the measurement contradicts it: jitter would reorder messages that are due close together.
        let mut history = drain.history.lock();
        let watched_ms = history.note_replicas(&broker.info.address, replicas, after.unsigned_abs());
        let watch_ms = if replicas.needs_watching() { PROMOTION_NOTICE_MS.saturating_sub(watched_ms) } else { 0 };
        let known = history.targets.get(&seed).map_or(0, |(_, offset_ms)| *offset_ms);
        let offset_ms = known.max((there - after).saturating_sub(1)).min((there - before).saturating_add(1));
        history.targets.insert(seed, (broker.info.address.clone(), offset_ms));
        Ok(Some(Self {
            broker,
            offset_ms,
            seed,
            store,
            replicas,
            watch_ms,
            room: Mutex::new(Room::of(info.as_deref())),
        }))
    }

    /// Fails if the server may have been replaced. `source_store` is the store id of the draining broker.
    async fn verify(&self, drain: &Drain, targets: &Targets, source_store: &str) -> Result<(), Error> {
        if self.replicas.has_lost_all() {
            let remedy =
                "restore a replica; if it was removed for good, run CONFIG SET repl-backlog-ttl 1 on this server";
            return Err(self.refuse(drain, "it has lost its replicas, and one may have replaced it", remedy));
        }
        let others = targets.iter().filter(|other| other.broker.info.id != self.broker.info.id);
        let mut rivals =
            others.map(|other| (other.replicas, &*other.store)).chain([(Replicas::default(), source_store)]);
        if rivals.any(|(replicas, store)| self.replicas.may_be_replaced_by(replicas, store == self.store)) {
            let remedy = "wait until the old primary has become a replica";
            return Err(self.refuse(drain, "another primary may have replaced it", remedy));
        }
        // Otherwise every call would leave another unconfirmed page on a target whose replica is stuck.
        self.confirm(drain).await
    }

    fn refuse(&self, drain: &Drain, cause: &str, remedy: &str) -> Error {
        let address = &self.broker.info.address;
        let warning = Diagnostic::warning("drain_target_failed", format!("cannot move messages to {address}: {cause}"));
        drain.warn(warning.with_broker(address.clone()).with_remedy(remedy));
        Error::NoSuchBroker(address.clone())
    }
}

impl Broker {
    /// The store id, or the address if the server has been too full to get one.
    pub(in crate::driver::admin) async fn store(&self) -> Result<String, Error> {
        let store =
            self.read(Command::ReadStore, |reply: &Reply| Some(reply.view().as_str().map(String::from))).await?;
        Ok(store.unwrap_or_else(|| self.info.address.to_string()))
    }
}

pub(super) fn is_full(error: &Error) -> bool {
    refusal(error) == Some(ErrorClass::Oom) || matches!(error, Error::NoRoom(_))
}
