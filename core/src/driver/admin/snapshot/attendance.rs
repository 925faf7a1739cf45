//! Finds when a consumer of a group or list queue last showed that it runs.
//!
//! The evidence is on the brokers, so a process that has just started judges a deploy gap as a dashboard does.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::reader::Reader;
use super::shard::Shard;
use crate::driver::admin::pipeline::try_all;
use crate::driver::admin::scope::unless_refused;
use crate::driver::admin::{ConsumerStatus, parse, words};
use crate::driver::client::Error;
use crate::key::{self, Key};
use crate::name::parse_reader_name;
use crate::reply::Reply;

/// The lifetime of the key that `leave.lua` and `list_heartbeat.lua` write when a consumer stops.
const STOP_RECORD_MS: u64 = 900_000;
/// How far `list_heartbeat.lua` sets a consumer's deadline ahead.
const HEARTBEAT_MS: u64 = 30_000;
/// A consumer with a younger connection may still be starting.
const STARTING_S: u32 = 10;
const IN_FLIGHT: usize = 32;

impl Reader {
    /// Adds the connected consumers and the attendance of each group to `shards`, which are sorted by name.
    pub(super) async fn add_consumers(&self, shards: &mut [Shard]) -> Result<(), Error> {
        let connections = self.connections().await?;
        for (name, (idle_ms, age_s)) in connections.iter() {
            let Some((consumer, topic, group)) = parse_reader_name(name) else { continue };
            let Ok(at) = shards.binary_search_by(|shard| shard.name.as_str().cmp(topic)) else { continue };
            let connected = ConsumerStatus { name: consumer.into(), connected: 1, ..ConsumerStatus::default() };
            shards[at].consumers.push((group.into(), connected));
            // A busy consumer does not read, but its process keeps the command connection alive.
            let process =
                consumer.rsplit_once('.').and_then(|(process, _)| connections.get(&format!("flota.{process}")));
            shards[at].attend(group, process.map_or(*idle_ms, |(process_ms, _)| *process_ms.min(idle_ms)));
            shards[at].established.extend((*age_s >= STARTING_S).then(|| group.into()));
        }
        let mut unattended: Vec<(usize, String)> = Vec::new();
        for (at, shard) in shards.iter().enumerate() {
            let waiting =
                shard.groups().filter(|part| part.unsettled() > 0 && !shard.attended.contains_key(&part.group));
            unattended.extend(waiting.map(|part| (at, part.group.clone())));
        }
        unattended.sort();
        unattended.dedup();
        let record = |(at, group): &(usize, String)| key::stop_record(&key::lease(&shards[*at].name, group));
        let reads = unattended.iter().map(|group| self.stopped_ms(record(group))).collect();
        for ((at, group), stopped_ms) in unattended.iter().zip(try_all(reads, IN_FLIGHT).await?) {
            stopped_ms.into_iter().for_each(|ms| shards[*at].attend(group, ms));
        }
        Ok(())
    }

    /// The time since a consumer of the list queue `PREFIX:NAME` last showed that it runs.
    pub(super) async fn queue_attended_ms(&self, queue: &str) -> Result<Option<u64>, Error> {
        let registry = key::list_registry(queue);
        let deadline = |(_, entry): (&str, &str)| entry.split_once(' ')?.0.parse::<u64>().ok();
        let latest = |reply: &Reply| Some(parse::pairs(reply)?.into_iter().filter_map(deadline).max());
        let latest = unless_refused(self.broker().read(words(["HGETALL", registry.as_str()]), latest).await)?.flatten();
        if latest.is_some_and(|deadline| deadline > self.now_ms()) {
            return Ok(Some(0));
        }
        let heartbeat = latest.map(|deadline| self.now_ms() - deadline + HEARTBEAT_MS);
        // `@imqueue` clients have no heartbeat, but read without a pause while messages wait.
        let (connections, reader) = (self.connections().await?, format!("{queue}:reader:"));
        let readers = connections.range(reader.clone()..).take_while(|(name, _)| name.starts_with(&reader));
        let stopped = self.stopped_ms(key::stop_record(&registry)).await?;
        Ok(readers.map(|(_, (idle_ms, _))| *idle_ms).chain(heartbeat).chain(stopped).min())
    }

    /// The age of a record that a consumer has stopped.
    async fn stopped_ms(&self, record: Key) -> Result<Option<u64>, Error> {
        let left = self.broker().read(words(["PTTL", record.as_str()]), |reply| Some(parse::number(reply))).await;
        Ok(unless_refused(left)?.flatten().map(|left_ms| STOP_RECORD_MS.saturating_sub(left_ms)))
    }
}
