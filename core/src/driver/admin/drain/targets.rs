//! Choosing the broker that receives a moved message.
//!
//! A message with a key goes to the key's new home, by the rendezvous hash that producers use, so a restarted drain makes the
//! same choice. If that broker is full or unavailable the next one is used, unless part of the key has been moved already.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{Broker, Drain};
use crate::command::Command;
use crate::config::{Endpoint, Placement};
use crate::driver::admin::scope::{is_outage, join_all, refusal};
use crate::driver::client::Error;
use crate::name::fnv1a;
use crate::name::weigh;
use crate::reply::{ErrorClass, Reply};

/// The choices that a drain has made so far. Targets are identified by their seeds, which survive a change of address.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The target of each moved key, by topic.
    homes: BTreeMap<String, BTreeMap<u64, u64>>,
    /// The address and clock offset of each target.
    targets: BTreeMap<u64, (Endpoint, i64)>,
}

impl History {
    pub(super) fn pin(&mut self, topic: &str, keys: impl Iterator<Item = u64>, target: &Target) {
        self.homes.entry(topic.into()).or_default().extend(keys.map(|key| (key, target.seed)));
    }
}

pub(super) struct Target {
    pub(super) broker: Broker,
    /// How far its clock is ahead of the source's.
    pub(super) offset_ms: i64,
    seed: u64,
}

/// The brokers that can receive messages during one call of [`Drain::move_idle`].
pub(super) struct Targets {
    all: Vec<Target>,
    turn: usize,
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
        if all.is_empty() { Err(failure) } else { Ok(Self { all, turn: 0 }) }
    }

    pub(super) fn brokers(&self) -> impl Iterator<Item = Broker> {
        self.all.iter().map(|target| target.broker.clone())
    }

    /// Sends the next messages without a key to another broker.
    pub(super) fn rotate(&mut self) {
        self.turn = (self.turn + 1) % self.all.len();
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
        history: &History,
        failed: &Failures,
    ) -> Result<usize, Error> {
        if let Some(seed) = key.and_then(|key| history.homes.get(topic)?.get(&key))
            && let Some((address, _)) = history.targets.get(seed)
        {
            let index = self.all.iter().rposition(|target| target.seed == *seed);
            let index = index.ok_or_else(|| Error::NoSuchBroker(address.clone()))?;
            return failed.get(&index).cloned().map_or(Ok(index), Err);
        }
        let usable = (0..self.all.len()).filter(|index| !failed.contains_key(index));
        let picked = match key {
            Some(key) => usable.max_by_key(|index| weigh(self.at(*index).seed, key)),
            None => usable.min_by_key(|index| *index < self.turn),
        };
        picked.ok_or_else(|| {
            failed.values().find(|error| !is_full(error)).cloned().unwrap_or_else(|| Error::NoRoom(topic.into()))
        })
    }
}

impl Target {
    async fn check(drain: &Drain, source: &Broker, broker: Broker) -> Result<Option<Self>, Error> {
        if broker.is_draining().await? {
            // Its own drain moves the keys that went there, so the rest of those keys need a new target.
            drain.history.lock().targets.retain(|_, (address, _)| *address != broker.info.address);
            return Ok(None);
        }
        let is_strict = drain.admin.client.admin_shared().placement == Placement::Strict;
        let name = if is_strict { broker.info.address.to_string() } else { broker.store().await? };
        let seed = fnv1a(name.as_bytes());
        let times = [source.now_ms().await?, broker.now_ms().await?, source.now_ms().await?];
        let [before, there, after] = times.map(|ms| i64::try_from(ms).unwrap_or(i64::MAX));
        // The offset changes only if the measurement contradicts it: jitter would reorder messages that are due close together.
        let mut history = drain.history.lock();
        let known = history.targets.get(&seed).map_or(0, |(_, offset_ms)| *offset_ms);
        let offset_ms = known.max((there - after).saturating_sub(1)).min((there - before).saturating_add(1));
        history.targets.insert(seed, (broker.info.address.clone(), offset_ms));
        Ok(Some(Self { broker, offset_ms, seed }))
    }
}

impl Broker {
    /// The store id, or the address if the server has been too full to get one.
    pub(super) async fn store(&self) -> Result<String, Error> {
        let store =
            self.read(Command::ReadStore, |reply: &Reply| Some(reply.view().as_str().map(String::from))).await?;
        Ok(store.unwrap_or_else(|| self.info.address.to_string()))
    }
}

pub(super) fn is_full(error: &Error) -> bool {
    refusal(error) == Some(ErrorClass::Oom)
}
