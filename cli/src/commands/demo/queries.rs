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

use super::{GROUP, TOPIC};
use crate::output::total;

/// The timeout for one query. Callers treat a timeout as no result.
const TIMEOUT: Duration = Duration::from_secs(1);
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

/// The number of messages that one worker has in flight on the available brokers.
pub(crate) async fn held_count(client: &Client, worker: &str) -> u64 {
    let mut held = 0;
    for info in client.fleet().iter().filter(|info| info.ready) {
        let by_consumer = pending(client, info.id).await.unwrap_or_default();
        let of_worker = by_consumer.iter().filter(|(name, _)| is_of(name, worker)).map(|(_, count)| *count);
        held = total(of_worker.chain([held]));
    }
    held
}

/// The ids of the messages that one worker has in flight on the available brokers.
pub(crate) async fn held(client: &Client, worker: &str) -> Vec<MessageId> {
    let stream = key::partition(TOPIC, 0);
    let mut ids = Vec::new();
    for info in client.fleet().iter().filter(|info| info.ready) {
        let by_consumer = pending(client, info.id).await.unwrap_or_default();
        for consumer in by_consumer.keys().filter(|name| is_of(name, worker)) {
            let words = ["XPENDING", stream.as_str(), GROUP, "-", "+", ALL, consumer.as_str()];
            let Some(Ok(list)) = query(client, info.id, &words).await else { continue };
            for entry in list.view().items().into_iter().flatten() {
                let entry = entry.items().and_then(|mut parts| parts.next()).and_then(View::as_str);
                let Some(entry) = entry else { continue };
                if let Some(Ok(found)) = query(client, info.id, &["XRANGE", stream.as_str(), entry, entry]).await {
                    ids.extend(message_ids(&found));
                }
            }
        }
    }
    ids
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
