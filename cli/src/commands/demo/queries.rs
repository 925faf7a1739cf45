//! Queries that the demo sends to brokers through its own client.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use flota_core::command::Command;
use flota_core::id::BrokerId;
use flota_core::key;
use flota_core::reply::{Reply, View};
use flota_tokio::op::OpError;
use flota_tokio::topic::MessageId;
use flota_tokio::{Client, Error};
use futures_util::future::join_all;

use super::{GROUP, TOPIC};

/// The timeout for one query. Callers treat a timeout as no result.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A `COUNT` that exceeds the number of pending entries or dead letters in any demo.
const ALL: &str = "1000000";

/// The number of pending messages of each consumer on one broker. `None` if the query fails.
pub(crate) async fn pending(client: &Client, broker: BrokerId) -> Option<BTreeMap<String, u64>> {
    let stream = key::partition(TOPIC, 0);
    let reply = match query(client, broker, &["XPENDING", stream.as_str(), GROUP]).await? {
        Ok(reply) => reply,
        // The stream or the group does not exist yet.
        Err(Error::Op(OpError::Refused(_))) => return Some(BTreeMap::new()),
        Err(_) => return None,
    };
    // The reply is the count, the lowest id, the highest id and the consumers, which are nil if there are none.
    let consumers = reply.view().items()?.nth(3)?;
    let Some(consumers) = consumers.items() else { return Some(BTreeMap::new()) };
    consumers
        .map(|consumer| {
            let mut parts = consumer.items()?;
            let name = parts.next()?.as_str()?.to_string();
            Some((name, u64::try_from(parts.next()?.as_int()?).ok()?))
        })
        .collect()
}

/// A stream entry on one broker.
pub(crate) struct Entry {
    broker: BrokerId,
    id: String,
}

/// The entries that one worker has in flight on the available brokers. This takes a single round trip, because other
/// workers soon claim the entries of a suspended one.
pub(crate) async fn held(client: &Client, worker: &str) -> Vec<Entry> {
    let fleet = client.fleet();
    let lists = join_all(fleet.iter().filter(|info| info.ready).map(|info| held_on(client, info.id, worker))).await;
    lists.into_iter().flatten().collect()
}

async fn held_on(client: &Client, broker: BrokerId, worker: &str) -> Vec<Entry> {
    let stream = key::partition(TOPIC, 0);
    let words = ["XPENDING", stream.as_str(), GROUP, "-", "+", ALL];
    let Some(Ok(list)) = query(client, broker, &words).await else { return Vec::new() };
    let of_worker = |entry: View<'_>| {
        let mut parts = entry.items()?;
        let (id, consumer) = (parts.next()?.as_str()?, parts.next()?.as_str()?);
        is_of(consumer, worker).then(|| Entry { broker, id: id.to_string() })
    };
    list.view().items().into_iter().flatten().filter_map(of_worker).collect()
}

/// The ids of the messages in these entries.
pub(crate) async fn messages(client: &Client, entries: &[Entry]) -> Vec<MessageId> {
    let stream = key::partition(TOPIC, 0);
    let read = async |entry: &Entry| {
        let found = query(client, entry.broker, &["XRANGE", stream.as_str(), &entry.id, &entry.id]).await?;
        Some(message_ids(&found.ok()?))
    };
    join_all(entries.iter().map(read)).await.into_iter().flatten().flatten().collect()
}

/// The ids of the dead letters on one broker. `None` if the query fails.
pub(crate) async fn dead(client: &Client, broker: BrokerId) -> Option<Vec<MessageId>> {
    let stream = key::dead_letters(TOPIC);
    let reply = query(client, broker, &["XRANGE", stream.as_str(), "-", "+", "COUNT", ALL]).await?.ok()?;
    Some(message_ids(&reply))
}

async fn query(client: &Client, broker: BrokerId, words: &[&str]) -> Option<Result<Reply, Error>> {
    let words = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    tokio::time::timeout(TIMEOUT, client.command(broker, Command::Raw(words))).await.ok()
}

/// Extracts the `id` field of each entry in an `XRANGE` reply.
fn message_ids(reply: &Reply) -> Vec<MessageId> {
    let entries = reply.view().items().into_iter().flatten();
    entries.filter_map(|entry| entry.items()?.nth(1)?.value_of(b"id")?.as_str().and_then(MessageId::parse)).collect()
}

/// Whether a consumer belongs to a worker. Consumer names start with the service name.
fn is_of(consumer: &str, worker: &str) -> bool {
    consumer.strip_prefix(worker).is_some_and(|rest| rest.starts_with('.'))
}
