//! Reports a name that exists on no available broker, which usually means a typing error or a wrong namespace.
//!
//! A command's result stands without these checks, so their errors are ignored and the exit status does not change.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use flota_core::command::Command;
use flota_core::driver::{Admin, Error, Letters, TopicKind, TopicSnapshot};
use flota_tokio::BrokerInfo;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use crate::fleet::{Fleet, any_ready};
use crate::output::one_line;
use crate::suggest;

/// How long to search for a similar name. Listing all names scans every broker.
const SEARCH: Duration = Duration::from_secs(1);

/// How long a send or a consumer waits for the brokers that are still connecting, before it calls a name new.
const CONNECTING: Duration = Duration::from_millis(200);

/// A name that was not found.
pub(crate) struct Unknown {
    code: &'static str,
    /// The start of the warning, such as `topic ordres does not exist`.
    subject: String,
    /// A similar name, or the command that lists the names.
    pub(crate) advice: String,
}

impl Unknown {
    pub(crate) fn warn(&self) {
        tracing::warn!(code = self.code, "{} on any available broker; {}", self.subject, self.advice);
    }
}

/// Warns if the topic does not exist. Call it before a change that could create or delete the topic.
pub(crate) async fn warn_of_topic(fleet: &Fleet, topic: &str) {
    find(fleet, topic, None).await.inspect(Unknown::warn);
}

/// Warns if the command is about to create a topic or a group whose name resembles an existing one. Other new names are
/// normal. The check takes at most twice [`SEARCH`].
pub(crate) async fn warn_of_new_name(fleet: &Fleet, topic: &str, group: Option<&str>) {
    // The check would wait for a broker, and so extend `--wait`.
    if !any_ready(&fleet.client.fleet()) {
        return;
    }
    let check = async {
        // Only a send or a consumer with a suspicious name waits for the other brokers.
        similar_name(fleet, topic, group).await?;
        fleet.wait_for_connecting(CONNECTING).await.ok()?;
        similar_name(fleet, topic, group).await
    };
    if let Ok(Some((code, text))) = timeout(fleet.wait().min(2 * SEARCH), check).await {
        tracing::warn!(code, "{text}");
    }
}

/// The code and the text of the warning of [`warn_of_new_name`].
async fn similar_name(fleet: &Fleet, topic: &str, group: Option<&str>) -> Option<(&'static str, String)> {
    let admin = admin(fleet);
    // Scripts run `flota send` in loops, so the usual case must not read the whole topic.
    if group.is_none() && (has_first_partition(fleet, topic).await || admin.has_settings(topic).await.ok()?) {
        return None;
    }
    let Some(groups) = groups_of(&admin, topic).await.ok()? else {
        if flota_core::key::adopted_stream(topic).is_some() {
            return None;
        }
        let topics = admin.topic_snapshots(None).await.ok()?;
        let advice = suggestion(topic, topics.iter().map(|other| other.name.as_str()))?;
        return Some(("unknown_topic", format!("creating topic {topic}; {advice}")));
    };
    let group = group.filter(|group| !groups.iter().any(|known| known == group))?;
    let advice = suggestion(group, groups.iter().map(String::as_str))?;
    let delete = suggest::command("groups delete", &[topic, group]);
    let cost = format!("The topic keeps each message until this group has handled it too; {delete} removes the group");
    Some(("unknown_group", format!("creating group {group} of topic {topic}; {advice} {cost}")))
}

/// Like [`warn_of_topic`], and also warns if `group` neither exists nor has left dead letters.
pub(crate) async fn warn_of_dead_letters(fleet: &Fleet, topic: &str, group: Option<&str>) {
    let Some(unknown) = find(fleet, topic, group).await else { return };
    match group {
        Some(group) if has_dead_letters(&admin(fleet), topic, group).await.unwrap_or(true) => {}
        _ => unknown.warn(),
    }
}

/// Warns about a name under which `flota topics` found nothing, unless it is a topic that has only settings.
pub(crate) async fn warn_of_any_kind(fleet: &Fleet, prefix: &str, name: &str) {
    let admin = admin(fleet);
    if matches!(groups_of(&admin, name).await, Ok(None) | Err(Error::Name(_))) {
        let advice = advice(name, &all(&admin, prefix).await, None);
        let subject = format!("no topic, channel or list queue is named {name}");
        Unknown { code: "unknown_topic", subject, advice }.warn();
    }
}

/// Names the other namespaces of the brokers. Call it if the client's own namespace has nothing to show.
pub(crate) async fn warn_of_other_namespaces(fleet: &Fleet) {
    let (admin, brokers) = (admin(fleet), fleet.client.fleet());
    let searches = brokers.iter().filter(|broker| broker.ready).map(|broker| admin.key_spaces(&broker.address));
    let spaces = timeout(SEARCH, join_all(searches)).await.into_iter().flatten().flatten().flatten();
    let mut names: BTreeSet<String> = spaces.filter_map(|space| space.namespace).collect();
    names.retain(|name| Some(name.as_str()) != fleet.client.namespace());
    if !names.is_empty() {
        let names = Vec::from_iter(names).join(", ");
        tracing::warn!("the brokers also have the namespaces {names}; choose one with --namespace");
    }
}

/// Warns about a list queue without messages. Redis deletes an empty list, so the name may also be right.
pub(crate) async fn warn_of_empty_queue(fleet: &Fleet, prefix: &str, queue: &str) {
    let advice = advice(queue, &all(&admin(fleet), prefix).await, Some(TopicKind::Queue));
    let subject = format!("list queue {queue} is empty or does not exist");
    Unknown { code: "unknown_queue", subject, advice }.warn();
}

/// The topic if it does not exist, or else the group if that does not.
pub(crate) async fn find(fleet: &Fleet, topic: &str, group: Option<&str>) -> Option<Unknown> {
    let admin = admin(fleet);
    let Some(groups) = groups_of(&admin, topic).await.ok()? else {
        if let Some(key) = flota_core::key::adopted_stream(topic) {
            let (subject, advice) = (format!("the stream {key:?} does not exist"), "check its key and database".into());
            return Some(Unknown { code: "unknown_topic", subject, advice });
        }
        let advice = advice(topic, &all(&admin, flota_core::list::PREFIX).await, Some(TopicKind::Topic));
        let subject = format!("topic {topic} does not exist");
        return Some(Unknown { code: "unknown_topic", subject, advice });
    };
    let group = group.filter(|group| !groups.iter().any(|known| known == group))?;
    let advice = suggestion(group, groups.iter().map(String::as_str));
    let advice = advice.unwrap_or_else(|| format!("{} lists the groups", suggest::command("groups", &[topic])));
    let subject = format!("group {group} of topic {topic} does not exist");
    Some(Unknown { code: "unknown_group", subject, advice })
}

/// A handle of its own, so that a broker that only a check misses does not mark the command's result as partial.
fn admin(fleet: &Fleet) -> Admin {
    fleet.client.admin().allow_partial()
}

/// The names of the topic's groups, or `None` if no broker has data, groups or settings for the topic.
pub(crate) async fn groups_of(admin: &Admin, topic: &str) -> Result<Option<Vec<String>>, Error> {
    let found = admin.topic_snapshots(Some(topic)).await?.pop();
    if let Some(found) = found.filter(|found| !found.shards.is_empty() || !found.groups.is_empty()) {
        return Ok(Some(found.groups.into_iter().map(|group| group.name).collect()));
    }
    Ok(admin.has_settings(topic).await?.then(Vec::new))
}

async fn has_first_partition(fleet: &Fleet, topic: &str) -> bool {
    let key = flota_core::key::partition(topic, 0);
    let exists = Command::Raw(["EXISTS".into(), key.as_str().to_string().into()].into());
    let brokers = fleet.client.fleet();
    let ask = |broker: &BrokerInfo| fleet.client.command(broker.id, exists.clone());
    let replies: FuturesUnordered<_> = brokers.iter().filter(|broker| broker.ready).map(ask).collect();
    replies.any(|reply| ready(reply.is_ok_and(|reply| reply.view().as_int() == Some(1)))).await
}

async fn has_dead_letters(admin: &Admin, topic: &str, group: &str) -> Result<bool, Error> {
    let mut pages = admin.dead_letter_pages(topic, Letters::all().group(group))?;
    while let Some(page) = pages.next().await? {
        if !page.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The topics, channels and list queues that can be read within [`SEARCH`].
async fn all(admin: &Admin, prefix: &str) -> Vec<TopicSnapshot> {
    let mut found = Vec::new();
    let search = async {
        found.extend(admin.topic_snapshots(None).await.unwrap_or_default());
        found.extend(admin.queue_snapshots(prefix, None).await.unwrap_or_default());
        found.extend(admin.channel_snapshots(None).await.unwrap_or_default());
    };
    let _ = timeout(SEARCH, search).await;
    found
}

/// What to do about a `name` that was not found as a `kind`, or as any kind for `None`.
fn advice(name: &str, all: &[TopicSnapshot], kind: Option<TopicKind>) -> String {
    let other_kind = all.iter().find(|other| other.name == name && kind.is_some_and(|kind| other.kind != kind));
    if let Some(other) = other_kind {
        let kind = if other.kind == TopicKind::Queue { "list queue" } else { other.kind.as_str() };
        return format!("a {kind} has this name");
    }
    let names = all.iter().filter(|other| kind.is_none_or(|kind| other.kind == kind)).map(|other| other.name.as_str());
    suggestion(name, names).unwrap_or_else(|| format!("{} lists the names", suggest::command("topics", &[])))
}

/// Suggests the closest name that differs by letter case and at most one edit in three characters, or two in all.
fn suggestion<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<String> {
    let (typed, most) = (name.to_lowercase(), (name.len() / 3).min(2));
    let candidates = known.filter(|other| *other != name && other.len().abs_diff(name.len()) <= most);
    let (edits, closest) =
        candidates.map(|other| (strsim::osa_distance(&typed, &other.to_lowercase()), other)).min()?;
    (edits <= most).then(|| format!("did you mean {}?", one_line(closest)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_close_name_is_suggested() {
        let suggested = |name| suggestion(name, ["a", "borders", "orders", "invoices"].into_iter());
        for name in ["ordres", "ORDERS", "order"] {
            assert_eq!(suggested(name).unwrap(), "did you mean orders?");
        }
        assert_eq!((suggested("b"), suggested("payments")), (None, None));
    }
}
