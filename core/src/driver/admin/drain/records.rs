//! Choosing the targets of records, and copying the records of handled message ids, with which groups deduplicate.
//!
//! Such a record is stored on two brokers. Each copy goes to the two that consumers will ask once the source has left. Locks are
//! not copied: they name the store of a message, which changes with the move.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Broker;
use super::room::Room;
use super::targets::{Failures, Target, Targets, is_full};
use crate::command::Command;
use crate::driver::admin::keys::Scan;
use crate::driver::admin::{lua, parse, word};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::name::MessageId;
use crate::reply::Reply;

/// What a server needs for a key or a field besides its contents, in bytes.
const OVERHEAD: usize = 100;

/// The targets that take records: those that are neither full nor draining.
pub(super) struct RecordTargets<'a> {
    targets: &'a Targets,
    skipped: Failures,
    turn: usize,
}

impl<'a> RecordTargets<'a> {
    pub(super) fn new(targets: &'a Targets) -> Self {
        Self { targets, skipped: Failures::new(), turn: 0 }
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
        script: &'static str,
        keys: &[Key],
        args: Vec<Bytes>,
    ) -> Result<bool, Error> {
        let bytes =
            keys.iter().map(|key| key.as_str().len() + OVERHEAD).chain(args.iter().map(Bytes::len)).sum::<usize>();
        let target = self.targets.at(index);
        let error = match write(target, bytes as u64, lua(script, keys, args)).await? {
            // A target's own drain copies only the records that arrive before its mark.
            true if target.broker.is_draining().await? => Error::NoSuchBroker(target.broker.info.address.clone()),
            true => return Ok(true),
            false => {
                Error::NoRoom(keys.first().and_then(|key| key.as_str().split(':').nth(3)).unwrap_or_default().into())
            }
        };
        self.skipped.insert(index, error.clone());
        if self.skipped.len() < self.targets.iter().count() { Ok(false) } else { Err(error) }
    }
}

/// Returns `false` if the target has no room.
async fn write(target: &Target, bytes: u64, command: Command) -> Result<bool, Error> {
    if !target.reserve(bytes, Room::takes_remainder).await? {
        return Ok(false);
    }
    match target.broker.read(command, parse::any).await {
        Err(error) if is_full(&error) => Ok(false),
        result => result.map(|()| true),
    }
}

pub(super) async fn copy_handled(source: &Broker, targets: &mut RecordTargets<'_>) -> Result<(), Error> {
    let mut scan = Scan::new(key::HANDLED, Some("string"));
    while let Some(keys) = scan.next(source).await? {
        let keys: Vec<Key> = keys.into_iter().map(Key::from).collect();
        // Each repetition has one target less.
        while !keys.is_empty() && !copy_page(source, targets, &keys).await? {}
    }
    Ok(())
}

/// Returns `false` if a target was skipped, so that the page must be copied again.
async fn copy_page(source: &Broker, open: &mut RecordTargets<'_>, keys: &[Key]) -> Result<bool, Error> {
    let numbers = |reply: &Reply| reply.view().items()?.map(parse::unsigned).collect::<Option<Vec<u64>>>();
    let lifetimes = source.read(lua(include_str!("../scripts/handled_get.lua"), keys, []), numbers).await?;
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
        if !open.put(index, include_str!("../scripts/handled_put.lua"), &keys, lifetimes).await? {
            return Ok(false);
        }
    }
    Ok(true)
}
