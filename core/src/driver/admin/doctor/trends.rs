//! What earlier snapshots add to the current one: recent consumers, and whether a backlog is shrinking.

use alloc::collections::BTreeMap;
use alloc::string::String;

use super::progress::DEPLOY_MS;
use crate::driver::admin::{GroupSnapshot, Snapshot, TopicKind, TopicSnapshot};

/// A backlog is compared with its size one to two of these periods ago, so that bursts do not change the verdict.
const PERIOD_MS: u64 = 30_000;
/// A group is catching up if its backlog would be gone within this time.
const CATCH_UP_MS: u64 = 3_600_000;

#[derive(Debug, Default)]
pub(super) struct Trends {
    now_ms: u64,
    groups: BTreeMap<(TopicKind, String, String), Trend>,
}

#[derive(Clone, Copy, Debug)]
struct Trend {
    /// When a consumer last showed that it runs.
    attended_at_ms: Option<u64>,
    /// The times and sizes of the backlog, the older first.
    sizes: [(u64, u64); 2],
}

impl Trends {
    pub(super) fn update(&mut self, snapshot: &Snapshot) {
        let (previous, now_ms) = (core::mem::take(&mut self.groups), snapshot.taken_ms);
        self.now_ms = now_ms;
        for (topic, group) in snapshot.topics.iter().flat_map(|topic| topic.groups.iter().map(move |it| (topic, it))) {
            let (name, size) = (name(topic, group), (now_ms, unsettled(group)));
            let mut trend = previous.get(&name).copied().unwrap_or(Trend { attended_at_ms: None, sizes: [size; 2] });
            trend.attended_at_ms = trend.attended_at_ms.max(group.attended_ms.map(|ms| now_ms.saturating_sub(ms)));
            if size.1 > trend.sizes[0].1.saturating_mul(2) {
                // The earlier sizes say nothing about a new backlog.
                trend.sizes = [size; 2];
            } else if now_ms.abs_diff(trend.sizes[1].0) >= PERIOD_MS {
                trend.sizes = [trend.sizes[1], size];
            }
            self.groups.insert(name, trend);
        }
    }

    pub(super) fn was_just_attended(&self, topic: &TopicSnapshot, group: &GroupSnapshot) -> bool {
        let at_ms = self.groups.get(&name(topic, group)).and_then(|trend| trend.attended_at_ms);
        at_ms.is_some_and(|at_ms| self.now_ms.abs_diff(at_ms) < DEPLOY_MS)
    }

    pub(super) fn is_catching_up(&self, topic: &TopicSnapshot, group: &GroupSnapshot) -> bool {
        self.groups.get(&name(topic, group)).is_some_and(|Trend { sizes: [(then_ms, then), _], .. }| {
            let (fall, elapsed_ms) = (then.saturating_sub(unsettled(group)), self.now_ms.abs_diff(*then_ms));
            fall > 0 && fall.saturating_mul(CATCH_UP_MS) >= unsettled(group).saturating_mul(elapsed_ms)
        })
    }
}

fn name(topic: &TopicSnapshot, group: &GroupSnapshot) -> (TopicKind, String, String) {
    (topic.kind, topic.name.clone(), group.name.clone())
}

/// Includes the retries that are not due, because a failure is no progress.
fn unsettled(group: &GroupSnapshot) -> u64 {
    group.backlog.saturating_add(group.retrying.saturating_sub(group.overdue_retries))
}
