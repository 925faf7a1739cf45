//! Frees memory on a broker that refuses a send, by trimming every topic stored there.
//!
//! Consumers trim their own topics, but one that exits leaves its last minute of acknowledged messages behind. A pass
//! finds all streams with `SCAN` and trims each by the retention stored on the broker, without the minimum age. A pass has
//! one command in flight, and passes are spaced so that many blocked producers do not overload the broker.
//!
//! A producer that may not run `SCAN` trims only its own topics.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::Producer;
use crate::command::Command;
use crate::effect::{Cx, Effect, Route};
use crate::id::BrokerId;
use crate::key::{self, Key};
use crate::reply::{Reply, View};
use crate::session::report_trim;
use crate::time::Mono;
use crate::topic::retention::{Trimmed, VersionedRetention};

/// The shortest pause between two passes.
const MIN_PAUSE: Duration = Duration::from_secs(2);
/// The longest pause between two passes.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// Within these limits, the pause is this multiple of the duration of the last pass.
const PAUSE_FACTOR: u32 = 20;

/// The trimming passes on one broker. A new connection starts with a new value.
#[derive(Debug, Default)]
pub(super) struct Reclaim {
    pass: Option<Pass>,
    not_before: Mono,
}

#[derive(Debug)]
struct Pass {
    started: Mono,
    /// The next `SCAN` cursor; `None` once the scan is complete.
    cursor: Option<String>,
    /// Streams left to trim. The command in flight trims the last one, or is a `SCAN` if there is none.
    streams: Vec<Key>,
}

impl Producer {
    /// Starts a pass on a broker that replied `OOM`, unless one is running or ended recently.
    pub(crate) fn reclaim(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(reclaim) = self.brokers.get_mut(broker).map(|contact| &mut contact.reclaim) else { return };
        if reclaim.pass.is_none() && cx.now.mono >= reclaim.not_before {
            let pass = Pass { started: cx.now.mono, cursor: Some("0".into()), streams: Vec::new() };
            self.continue_pass(broker, pass, cx);
        }
    }

    /// Handles the reply to a command of a pass. Without a reply, the pass ends and the next refusal starts another.
    pub(crate) fn on_reclaim_reply(&mut self, broker: BrokerId, reply: Option<&Reply>, cx: &mut Cx<'_>) {
        let Some(contact) = self.brokers.get_mut(broker) else { return };
        let (Some(mut pass), Some(reply)) = (contact.reclaim.pass.take(), reply) else { return };
        if let Some(stream) = pass.streams.pop() {
            let trimmed = Trimmed::read(reply.view(), &mut VersionedRetention::default());
            let topic = key::parse_partition(stream.as_str()).map_or("", |(topic, _)| topic);
            report_trim(trimmed, topic, &contact.at, cx);
            if trimmed.is_unfinished() {
                pass.streams.push(stream);
            }
        } else if let Some((cursor, streams)) = scan_page(reply) {
            pass.cursor = (cursor != "0").then(|| cursor.into());
            pass.streams = streams;
        } else {
            // The ACL may forbid `SCAN`: fall back to the topics that this client sends to.
            let topics = contact.registered.keys().filter_map(|id| self.topics.get(*id));
            let keys = topics.flat_map(|topic| &topic.keys);
            pass.cursor = None;
            pass.streams = keys.filter(|key| is_trimmable(key.as_str())).cloned().collect();
        }
        self.continue_pass(broker, pass, cx);
    }

    fn continue_pass(&mut self, broker: BrokerId, pass: Pass, cx: &mut Cx<'_>) {
        let trim = pass.streams.last().map(|stream| self.reclaim_command(stream));
        let command = trim.or_else(|| pass.cursor.as_deref().map(scan)).filter(|_| !self.is_grace_over);
        let Some(reclaim) = self.brokers.get_mut(broker).map(|contact| &mut contact.reclaim) else { return };
        if let Some(command) = command {
            reclaim.pass = Some(pass);
            cx.effect(Effect::Command { broker, command, route: Route::Reclaim });
        } else {
            let pause = cx.now.mono.since(pass.started).saturating_mul(PAUSE_FACTOR);
            reclaim.not_before = cx.now.mono + pause.clamp(MIN_PAUSE, MAX_PAUSE);
        }
    }

    fn reclaim_command(&self, stream: &Key) -> Command {
        let eval = match key::parse_partition(stream.as_str()) {
            Some((name, _)) => {
                let known = self.by_key.get(&key::partition(name, 0)).and_then(|id| self.topics.get(*id));
                known.map(|topic| topic.retention).unwrap_or_default().trim_partition(name, stream.clone(), 0)
            }
            None => VersionedRetention::trim_retry_stream(stream.clone()),
        };
        eval.into_command()
    }
}

fn scan(cursor: &str) -> Command {
    let pattern = key::partition_pattern(None);
    Command::words(["SCAN", cursor, "MATCH", &pattern, "COUNT", "1000"])
}

/// The next cursor, and the partitions and retry streams of one `SCAN` reply.
fn scan_page(reply: &Reply) -> Option<(&str, Vec<Key>)> {
    let mut parts = reply.view().items()?;
    let (cursor, keys) = (parts.next()?.as_str()?, parts.next()?.items()?);
    Some((cursor, keys.filter_map(View::as_str).filter(|key| is_trimmable(key)).map(Key::from).collect()))
}

fn is_trimmable(key: &str) -> bool {
    key::parse_partition(key).is_some() || key::parse_retry_stream(key).is_some()
}
