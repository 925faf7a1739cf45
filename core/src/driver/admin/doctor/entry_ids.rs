//! Reports streams whose entry ids are ahead of their broker's clock.

use alloc::format;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::Finding;
use super::text::{Commands, count, duration};
use crate::diagnostic::Level;
use crate::driver::admin::scope::join_all;
use crate::driver::admin::{Broker, Snapshot, TopicKind, parse};
use crate::key::{self, Key};
use crate::script::Script;
use crate::topic::stored::is_ahead;

/// The most streams examined on one broker, longest first. A wrong clock affects all that were written at the time.
const STREAMS: usize = 512;
/// Streams per run of the script, which copies two entries of each.
const STREAMS_PER_SCRIPT: usize = 16;

/// The streams of one broker whose last id is in the future.
#[derive(Debug)]
pub(super) struct Ahead {
    streams: u64,
    furthest: Key,
    by_ms: u64,
}

/// `None` if no stream is ahead, or if the streams cannot be read.
pub(super) async fn probe(broker: &Broker, snapshot: &Snapshot) -> Option<Ahead> {
    let streams = streams(broker, snapshot);
    let reads = streams.chunks(STREAMS_PER_SCRIPT).map(|keys| broker.eval(Script::Tail, keys, Vec::new(), parse::ids));
    let ids: Vec<_> = join_all(reads.collect()).await.into_iter().collect::<Result<_, _>>().ok()?;
    let now_ms = broker.now_ms().await.ok()?;
    let ahead: Vec<_> = ids.into_iter().flatten().zip(streams).filter(|(id, _)| is_ahead(id.ms, now_ms)).collect();
    let streams = ahead.len() as u64;
    let (id, furthest) = ahead.into_iter().max_by_key(|(id, _)| *id)?;
    Some(Ahead { streams, furthest, by_ms: id.ms - now_ms })
}

fn streams(broker: &Broker, snapshot: &Snapshot) -> Vec<Key> {
    let mut streams = Vec::new();
    for topic in &snapshot.topics {
        let Some(shard) = topic.shards.iter().find(|shard| shard.broker == broker.info.address) else { continue };
        match topic.kind {
            TopicKind::Topic => {
                let partitions = shard.partitions.iter();
                streams.extend(partitions.map(|it| (it.length, key::partition(&topic.name, it.partition))));
                streams.push((shard.counts.dead, key::dead_letters(&topic.name)));
            }
            TopicKind::Channel => streams.push((shard.counts.length, key::broadcast(&topic.name))),
            TopicKind::Queue => {}
        }
    }
    streams.sort_by_key(|(length, _)| Reverse(*length));
    streams.into_iter().take(STREAMS).map(|(_, key)| key).collect()
}

pub(super) fn check(ahead: &Ahead, commands: &Commands) -> Finding {
    let (streams, by, furthest) =
        (count(ahead.streams, "stream"), duration(ahead.by_ms), commands.key(ahead.furthest.as_str()));
    let message = format!(
        "the server's clock was ahead and has been set back: the entry ids of {streams} are up to {by} in the future \
         ({furthest})"
    );
    let hint = "find out why the clock jumped, and run NTP. The ids recover when the clock reaches them; until then, \
                older Flota releases and other programs misjudge ages, expiry and start positions";
    Finding::new(Level::Warn, "clock_was_ahead", message, hint)
}
