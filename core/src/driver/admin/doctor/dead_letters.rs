//! Reports dead letters, with the most common reason among the newest.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Finding;
use super::text::{self, Commands, count, duration};
use crate::diagnostic::Level;
use crate::driver::admin::scope::is_denied;
use crate::driver::admin::{Broker, PAGE_BYTES, Snapshot, TopicKind, TopicSnapshot, parse, word, words};
use crate::key;
use crate::reply::{Reply, View};
use crate::script::Lua;
use crate::topic::stored;

/// How many of the newest dead letters are examined.
const SAMPLE: usize = 20;
/// Without scripts, whole entries are transferred, so fewer are read.
const UNSCRIPTED_SAMPLE: &str = "3";
/// Dead letters that are all older than this are only information.
const RECENT_MS: u64 = 86_400_000;

/// The cause of one dead letter.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    /// In Unix milliseconds by the broker's clock.
    pub(super) dead_ms: u64,
    pub(super) group: String,
    pub(super) reason: String,
}

/// Reads a broker's newest dead letters. The result is empty if they cannot be read.
pub(super) async fn probe(broker: &Broker, topic: &str, now_ms: u64) -> Vec<Sample> {
    let samples = |reply: &Reply| samples(reply, now_ms);
    let stream = key::dead_letters(topic);
    match broker
        .read(Lua::DeadReasons.call(core::slice::from_ref(&stream), [word(SAMPLE), word(PAGE_BYTES)]), samples)
        .await
    {
        Err(error) if is_denied(&error) => {
            broker.read(words(["XREVRANGE", stream.as_str(), "+", "-", "COUNT", UNSCRIPTED_SAMPLE]), samples).await
        }
        other => other,
    }
    .unwrap_or_default()
}

fn samples(reply: &Reply, now_ms: u64) -> Option<Vec<Sample>> {
    let sample = |entry: View<'_>| {
        let mut parts = entry.items()?;
        let (id, fields) = (parse::id(parts.next()?)?, parts.next()?);
        let text =
            |name| String::from_utf8_lossy(fields.value_of(name).and_then(View::as_bytes).unwrap_or_default()).into();
        let dead_ms = stored::dead_ms(id, fields.value_of(b"dead-ms").and_then(View::as_bytes), now_ms);
        Some(Sample { dead_ms, group: text(b"dead-group"), reason: text(b"dead-reason") })
    };
    reply.view().items()?.map(sample).collect()
}

pub(super) fn check(
    snapshot: &Snapshot,
    topic: &TopicSnapshot,
    samples: Option<&[Sample]>,
    commands: &Commands,
) -> Option<Finding> {
    let dead = Some(topic.counts.dead).filter(|dead| *dead > 0)?;
    if topic.kind == TopicKind::Queue {
        let message = format!("{} has {}", text::topic(topic), count(dead, "rejected message"));
        let list = commands.key(&format!("streaming:mq:list:{}:{}:rejected", snapshot.queue_prefix, topic.name));
        let hint = format!("inspect them with `LRANGE {list} 0 9` on each broker, and delete that key afterwards");
        return Some(Finding::new(Level::Warn, "dead_letters", message, hint).of(topic, None, dead));
    }
    let mut message = format!("{} has {}", text::topic(topic), count(dead, "dead letter"));
    let mut newest: Vec<&Sample> = samples.unwrap_or_default().iter().collect();
    newest.sort_by_key(|sample| core::cmp::Reverse(sample.dead_ms));
    newest.truncate(SAMPLE);
    let age_ms = newest.first().map(|sample| snapshot.taken_ms.saturating_sub(sample.dead_ms));
    let common = most_common(&newest);
    if let Some((age_ms, (sample, times))) = age_ms.zip(common) {
        let share =
            if times as u64 >= dead { String::new() } else { format!(" for {times} of the last {}", newest.len()) };
        let (age, group, reason) = (duration(age_ms), text::name(&sample.group), text::quoted(&sample.reason));
        let cause = match sample.group.as_str() {
            "" => "another program wrote them without a group, so a replay reaches every group".into(),
            _ => format!("group {group} gave the reason {reason}{share}"),
        };
        message = format!("{message}, the newest from {age} ago; {cause}");
    }
    let [list, replay, drop] = [("dlq list", &[][..]), ("dlq replay", &["--all"]), ("dlq drop", &["--all"])]
        .map(|(subcommand, flags)| commands.flota(subcommand, &[&topic.name], flags));
    let hint = format!("inspect them with {list}; fix the handler and run {replay}, or discard them with {drop}");
    let level = if age_ms.is_some_and(|age_ms| age_ms > RECENT_MS) { Level::Info } else { Level::Warn };
    let group = common.and_then(|(sample, _)| topic.groups.iter().find(|group| group.name == sample.group));
    Some(Finding::new(level, "dead_letters", message, hint).of(topic, group, dead))
}

/// The most frequent pair of group and reason, and its count. The newest wins a tie.
fn most_common<'a>(newest_first: &[&'a Sample]) -> Option<(&'a Sample, usize)> {
    let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    newest_first.iter().for_each(|sample| *counts.entry((&sample.group, &sample.reason)).or_default() += 1);
    let times = |sample: &Sample| counts.get(&(sample.group.as_str(), sample.reason.as_str())).copied().unwrap_or(0);
    newest_first.iter().rev().map(|sample| (*sample, times(sample))).max_by_key(|(_, times)| *times)
}
