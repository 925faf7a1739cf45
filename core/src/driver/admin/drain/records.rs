//! Copying the records of handled message ids, with which groups deduplicate.
//!
//! A record is stored on two brokers. Each copy goes to the two that consumers will ask once the source has left. Locks are
//! not copied: they name the store of a message, which changes with the move.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Broker;
use super::targets::Targets;
use crate::driver::admin::keys::Scan;
use crate::driver::admin::{lua, parse, word};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::name::MessageId;
use crate::reply::Reply;

pub(super) async fn copy_records(source: &Broker, targets: &Targets) -> Result<(), Error> {
    let mut scan = Scan::new(key::HANDLED, Some("string"));
    while let Some(keys) = scan.next(source).await? {
        if !keys.is_empty() {
            copy_page(source, targets, keys.into_iter().map(Key::from).collect()).await?;
        }
    }
    Ok(())
}

async fn copy_page(source: &Broker, targets: &Targets, keys: Vec<Key>) -> Result<(), Error> {
    let numbers = |reply: &Reply| reply.view().items()?.map(parse::unsigned).collect::<Option<Vec<u64>>>();
    let lifetimes = source.read(lua(include_str!("../scripts/handled_get.lua"), &keys, []), numbers).await?;
    let mut by_target: BTreeMap<usize, (Vec<Key>, Vec<Bytes>)> = BTreeMap::new();
    for (key, lifetime_ms) in keys.iter().zip(lifetimes).filter(|(_, lifetime_ms)| *lifetime_ms > 0) {
        let Some(message) = key.as_str().rsplit(':').next().and_then(MessageId::parse) else { continue };
        for index in targets.record_brokers(message) {
            let (keys, lifetimes) = by_target.entry(index).or_default();
            keys.push(key.clone());
            lifetimes.push(word(lifetime_ms));
        }
    }
    for (index, (keys, lifetimes)) in by_target {
        let put = lua(include_str!("../scripts/handled_put.lua"), &keys, lifetimes);
        targets.at(index).broker.read(put, parse::any).await?;
    }
    Ok(())
}
