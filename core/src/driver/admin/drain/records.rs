//! Choosing the targets of records, and copying the records of handled message ids, with which groups deduplicate.
//!
//! Such a record is stored on two brokers. Each copy goes to the two that consumers will ask once the source has left. Locks are
//! not copied: they name the store of a message, which changes with the move.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::room::Room;
use super::targets::{Failures, Target, Targets, is_full};
use super::{Broker, Drain};
use crate::command::Command;
use crate::diagnostic::Diagnostic;
use crate::driver::admin::keys::Scan;
use crate::driver::admin::{parse, word};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::name::MessageId;
use crate::reply::Reply;
use crate::script::Lua;

/// What a server needs for a key or a field besides its contents, in bytes.
const OVERHEAD: usize = 100;

/// A complete copy of the records.
#[derive(Debug, Default)]
pub(super) struct Copied {
    /// When it began, by the source's clock.
    at_ms: u64,
    /// The store ids of its targets.
    stores: Vec<String>,
}

impl Copied {
    pub(super) fn new(at_ms: u64, targets: &Targets) -> Self {
        Self { at_ms, stores: targets.iter().map(|target| target.store.clone()).collect() }
    }

    /// The time before which no record needs another copy: 0 if a target has gone or lost its data, or the clock was set back.
    pub(super) fn complete_until_ms(&self, now_ms: u64, targets: &Targets) -> u64 {
        let is_intact = self.stores.iter().all(|store| targets.iter().any(|target| target.store == *store));
        if is_intact && self.at_ms <= now_ms { self.at_ms } else { 0 }
    }
}

/// The targets that take records: those that are neither full nor draining.
pub(super) struct RecordTargets<'a> {
    targets: &'a Targets,
    skipped: Failures,
    turn: usize,
    takes: fn(Room, u64) -> bool,
}

impl<'a> RecordTargets<'a> {
    pub(super) fn new(targets: &'a Targets, takes: fn(Room, u64) -> bool) -> Self {
        Self { targets, skipped: Failures::new(), turn: 0, takes }
    }

    /// The target with the most room. Those without a limit take turns.
    pub(super) fn roomiest(&mut self) -> (usize, &'a Target) {
        let (targets, count) = (self.targets, self.targets.iter().count());
        self.turn += 1;
        let open = (self.turn..self.turn + count).map(|turn| turn % count).filter(|it| !self.skipped.contains_key(it));
        let index = open.max_by_key(|index| targets.at(*index).room().free().unwrap_or(u64::MAX)).unwrap_or(0);
        (index, targets.at(index))
    }

    /// Runs a script that stores records. Returns `false` if they need another target, and fails if there is none.
    pub(super) async fn put(
        &mut self,
        index: usize,
        script: Lua,
        keys: &[Key],
        args: Vec<Bytes>,
    ) -> Result<bool, Error> {
        let bytes =
            keys.iter().map(|key| key.as_str().len() + OVERHEAD).chain(args.iter().map(Bytes::len)).sum::<usize>();
        let target = self.targets.at(index);
        let error =
            match target.reserve(bytes as u64, self.takes).await? && write(target, script.call(keys, args)).await? {
                // A target's own drain copies only the records that arrive before its mark.
                true if target.broker.is_draining().await? => Error::NoSuchBroker(target.broker.info.address.clone()),
                true => return Ok(true),
                false => Error::NoRoom(
                    keys.first().and_then(|key| key.as_str().split(':').nth(3)).unwrap_or_default().into(),
                ),
            };
        self.skipped.insert(index, error.clone());
        if self.skipped.len() < self.targets.iter().count() { Ok(false) } else { Err(error) }
    }
}

/// Returns `false` if the target is full.
async fn write(target: &Target, command: Command) -> Result<bool, Error> {
    match target.broker.read(command, parse::any).await {
        Err(error) if is_full(&error) => Ok(false),
        result => result.map(|()| true),
    }
}

pub(super) async fn copy_handled(drain: &Drain, source: &Broker, targets: &Targets) -> Result<(), Error> {
    let targets = &mut RecordTargets::new(targets, Room::takes_handled);
    let mut scan = Scan::new(key::HANDLED, Some("string"));
    while let Some(keys) = scan.next(source).await? {
        let keys: Vec<Key> = keys.into_iter().map(Key::from).collect();
        // Each repetition has one target less.
        while !keys.is_empty() && !copy_page(source, targets, &keys).await? {}
    }
    if targets.skipped.values().filter(|error| is_full(error)).count() > 1 {
        let message = "several brokers are too full for their deduplication records, so a message that is sent again may be handled again";
        drain.warn(Diagnostic::warning("drain_target_failed", message).with_remedy("add memory, and repeat the drain"));
    }
    Ok(())
}

/// Returns `false` if a target was skipped, so that the page must be copied again.
async fn copy_page(source: &Broker, open: &mut RecordTargets<'_>, keys: &[Key]) -> Result<bool, Error> {
    let numbers = |reply: &Reply| reply.view().items()?.map(parse::unsigned).collect::<Option<Vec<u64>>>();
    let lifetimes = source.read(Lua::HandledGet.call(keys, []), numbers).await?;
    let mut by_target: BTreeMap<usize, (Vec<Key>, Vec<Bytes>)> = BTreeMap::new();
    for (key, lifetime_ms) in keys.iter().zip(lifetimes).filter(|(_, lifetime_ms)| *lifetime_ms > 0) {
        let Some(message) = key.as_str().rsplit(':').next().and_then(MessageId::parse) else { continue };
        for index in
            open.targets.record_brokers(message).into_iter().filter(|it| !open.skipped.contains_key(it)).take(2)
        {
            let (keys, lifetimes) = by_target.entry(index).or_default();
            keys.push(key.clone());
            lifetimes.push(word(lifetime_ms));
        }
    }
    for (index, (keys, lifetimes)) in by_target {
        if !open.put(index, Lua::HandledPut, &keys, lifetimes).await? {
            return Ok(false);
        }
    }
    Ok(true)
}
