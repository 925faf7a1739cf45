//! Copying the cancel marks and the records of tracked jobs.
//!
//! A consumer looks for a mark on the broker of its message, so every target gets the marks before it gets messages. Lookups
//! read every broker, so one target is enough for a record.

use alloc::vec::Vec;
use core::slice::from_ref;

use bytes::Bytes;

use super::Broker;
use super::records::RecordTargets;
use super::room::Room;
use super::targets::Targets;
use crate::driver::admin::keys::Scan;
use crate::driver::admin::{PAGE, PAGE_BYTES, parse, word};
use crate::driver::client::Error;
use crate::driver::message::Completion;
use crate::key::{self, Key};
use crate::reply::{Reply, View};
use crate::script::Lua;
use crate::topic::run::Run;

pub(super) async fn copy_marks(source: &Broker, targets: &Targets, sets: &[Key]) -> Result<(), Error> {
    for set in sets {
        let (marks, now_ms) = (source.expiring(set).await?, source.now_ms().await?);
        // The marks of one cancellation have one expiry, and mean something else apart.
        let cancellations: Vec<_> = marks.chunk_by(|a, b| a.1 == b.1).collect();
        for page in cancellations.chunks(PAGE) {
            let args = page
                .iter()
                .copied()
                .flatten()
                .flat_map(|(mark, expiry)| [word(mark), word(expiry.saturating_sub(now_ms).max(1))]);
            let call = Lua::Expiring.call(from_ref(set), args);
            for target in targets.iter() {
                target.broker.read(call.clone(), parse::any).await?;
            }
        }
    }
    Ok(())
}

/// Copies the records that were written at `since_ms` or later.
pub(super) async fn copy_records(source: &Broker, targets: &Targets, since_ms: u64) -> Result<(), Error> {
    let lead_ms = targets.iter().map(|target| target.offset_ms).fold(0, i64::max);
    let mut targets = RecordTargets::new(targets, Room::takes_remainder);
    let mut scan = Scan::new(key::JOBS, Some("hash"));
    while let Some(keys) = scan.next(source).await? {
        let mut keys: Vec<Key> = keys.into_iter().map(Key::from).collect();
        while !keys.is_empty() {
            let get = Lua::RecordsGet.call(&keys, [word(PAGE_BYTES), word(since_ms)]);
            let hashes = source.read(get, hashes).await?;
            let (mut names, mut fields) = (Vec::new(), Vec::new());
            for (key, values) in keys.drain(..hashes.len().min(keys.len())).zip(hashes) {
                names.extend(core::iter::repeat_n(key, values.len() / 2));
                fields.extend(values);
            }
            let mut is_stored = names.is_empty();
            // Each repetition has one target less.
            while !is_stored {
                let (index, target) = targets.roomiest();
                let ceiling = fleet_time(source, lead_ms).await?.ceiling();
                let args = [&[word(target.offset_ms)], &fields[..], &[word(ceiling)]].concat();
                is_stored = targets.put(index, Lua::RecordsPut, &names, args).await?;
            }
        }
    }
    Ok(())
}

/// The time on the fleet's fastest clock. That of a target is `lead_ms` ahead of the source's. The engine also knows the
/// clocks of the brokers that are no targets, but has not just read them.
async fn fleet_time(source: &Broker, lead_ms: i64) -> Result<Run, Error> {
    let measured = Run(source.now_ms().await?.saturating_add_signed(lead_ms).saturating_mul(1_000));
    match source.admin.client.read(|engine, now| Completion::Run(engine.fleet_time(now.mono))).await {
        Ok(Completion::Run(known)) => Ok(known.max(measured)),
        _ => Err(Error::Stopped),
    }
}

fn hashes(reply: &Reply) -> Option<Vec<Vec<Bytes>>> {
    let values = |hash: View<'_>| hash.items()?.map(View::slice).collect();
    reply.view().items()?.map(values).collect::<Option<Vec<_>>>().filter(|hashes| !hashes.is_empty())
}
