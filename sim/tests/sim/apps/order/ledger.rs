//! What was sent, handled and reported, and the oracles.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeFrom;
use std::sync::{Arc, Mutex, MutexGuard};

use flota_core::driver::app::Job;

use super::plan::Plan;

/// Within this time of a drain's mark, a producer may not have noticed it.
const UNNOTICED_MS: u64 = 12_000;

#[derive(Clone, Default)]
pub(super) struct Ledger(Arc<Mutex<Entries>>);

#[derive(Default)]
pub(super) struct Entries {
    /// In the order in which the sends began. The payload of the first is `m0`.
    pub(super) messages: Vec<Entry>,
    /// The time and the text of each `order_at_risk`.
    pub(super) reports: Vec<(u64, String)>,
    /// The brokers that were drained, and those that have stored a message.
    pub(super) drained: BTreeSet<u32>,
    pub(super) used: BTreeSet<String>,
    /// The earliest and the latest time at which each drain has marked its broker.
    pub(super) marks: Vec<(u64, u64)>,
    /// The message that blocks its key.
    pub(super) stuck: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Entry {
    pub(super) key: u64,
    /// The number of the producer, and when its process started.
    pub(super) producer: (u32, u64),
    pub(super) began_ms: u64,
    pub(super) confirmed_ms: Option<u64>,
    /// The hash of the store from which the first group got it, and the partition.
    pub(super) place: (u64, u32),
    /// When each ordered group first started the message, and first finished it.
    pub(super) started_ms: [Option<u64>; 2],
    pub(super) finished_ms: [Option<u64>; 2],
}

impl Entry {
    pub(super) fn start(&mut self, job: &Job, group: usize, now_ms: u64) {
        self.started_ms[group].get_or_insert(now_ms);
        if let Some(fence) = job.fence().filter(|_| group == 0) {
            let store =
                fence.scope.store.bytes().fold(0, |hash: u64, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
            self.place = (store, fence.partition);
        }
    }
}

impl Ledger {
    pub(super) fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap()
    }

    /// If this never holds, the run reaches its time limit.
    pub(super) fn is_finished(&self, plan: &Plan) -> bool {
        let entries = self.lock();
        let is_handled = |entry: &Entry| entry.finished_ms[..plan.ordered_groups()].iter().all(Option::is_some);
        entries.drained.len() == plan.drains.len() && confirmed(&entries).all(|(_, entry)| is_handled(entry))
    }

    /// The guarantee: until a risk is reported, a group finishes a message before it starts a later one of its key. A message
    /// is later if its send began after the other's was confirmed, or after it began in the same process.
    pub(super) fn check_order(&self, plan: &Plan) {
        let entries = self.lock();
        assert!(confirmed(&entries).count() > 200, "too few messages were sent");
        // A drain notices only at its next review that a group has read too far.
        let until_ms = entries.reports.first().map_or(u64::MAX, |(at_ms, _)| at_ms - 1_000);
        for (number, later) in confirmed(&entries).filter(|_| plan.is_ordered) {
            let is_unnoticed =
                entries.marks.iter().any(|(from_ms, at_ms)| (*from_ms..at_ms + UNNOTICED_MS).contains(&later.began_ms));
            let is_earlier = |entry: &Entry| {
                let is_confirmed = entry.confirmed_ms < Some(later.began_ms);
                entry.producer == later.producer
                    || (is_confirmed && (!is_unnoticed || entry.producer.0 == later.producer.0))
            };
            let of_key = confirmed(&entries).take_while(|(at, _)| *at < number).filter(|(_, of)| of.key == later.key);
            for (at, earlier) in of_key.filter(|(_, entry)| is_earlier(entry)) {
                for group in (0..plan.ordered_groups()).filter(|group| later.started_ms[*group] < Some(until_ms)) {
                    assert!(
                        earlier.finished_ms[group] <= later.started_ms[group],
                        "group {group} started m{number} when m{at} was not finished:\n{earlier:?}\n{later:?}\n{plan:?}"
                    );
                }
            }
        }
    }

    pub(super) fn check_no_reports(&self) {
        let reports = self.lock().reports.clone();
        assert!(reports.is_empty(), "order_at_risk was reported: {reports:?}");
    }

    /// A group with tenants waits for only a minute after the switch.
    pub(super) fn check_no_reports_but_of_tenants(&self, plan: &Plan) {
        let bound_ms =
            plan.joiners().map(|(at_ms, _)| at_ms + 72_000).min().filter(|_| plan.is_fair).unwrap_or(u64::MAX);
        self.lock().reports.retain(|(at_ms, text)| *at_ms < bound_ms || !text.contains("other tenants would wait"));
        self.check_no_reports();
    }

    pub(super) fn check_reported(&self, text: &str) {
        let reports = self.lock().reports.clone();
        assert!(reports.iter().any(|(_, report)| report.contains(text)), "{text:?} was not reported: {reports:?}");
    }

    /// Only a fleet that began with one broker is judged, because twelve keys can all miss one of several.
    pub(super) fn check_joiners_have_keys(&self, plan: &Plan) {
        let used = self.lock().used.len() as u32;
        assert!(plan.brokers > 1 || used > 1, "no joiner took a key in {plan:?}");
    }

    /// Every message that was stored in this period has started within `most_ms`.
    pub(super) fn check_waits(&self, period: RangeFrom<u64>, most_ms: u64) {
        let longest_ms = self.waits(period).into_iter().max().unwrap();
        assert!(longest_ms <= most_ms, "a message waited for {longest_ms} ms");
    }

    /// Each key has started its next message within `most_ms`.
    pub(super) fn check_pauses(&self, most_ms: u64) {
        let mut free_ms = BTreeMap::new();
        for (number, entry) in confirmed(&self.lock()) {
            let since_ms = free_ms.insert(entry.key, entry.finished_ms[0]).flatten().max(entry.confirmed_ms).unwrap();
            let pause_ms = entry.started_ms[0].unwrap().saturating_sub(since_ms);
            assert!(pause_ms <= most_ms, "key {} paused for {pause_ms} ms before {number}", entry.key);
        }
    }

    /// From `from_ms` on, each partition of each store has started one of its waiting messages every `most_ms`.
    pub(super) fn check_partitions_take_turns(&self, from_ms: u64, most_ms: u64) {
        let (entries, mut last_ms) = (self.lock(), BTreeMap::new());
        let mut starts: Vec<_> =
            confirmed(&entries).map(|(_, of)| (of.started_ms[0].unwrap(), of.confirmed_ms, of.place)).collect();
        starts.sort_unstable();
        for (at_ms, confirmed_ms, place) in starts {
            let since_ms = last_ms.insert(place, at_ms).max(confirmed_ms).unwrap().max(from_ms);
            assert!(at_ms <= since_ms + most_ms, "partition {place:?} was not read for {} ms", at_ms - since_ms);
        }
    }

    /// Each key but a blocked one has a message from this period that has started within `most_ms`.
    pub(super) fn check_some_start_within(&self, period: RangeFrom<u64>, most_ms: u64) {
        let entries = self.lock();
        let stuck_key = entries.stuck.map(|number| entries.messages[number].key);
        let recent = || confirmed(&entries).map(|(_, entry)| entry).filter(|entry| period.contains(&entry.began_ms));
        for key in recent().map(|entry| entry.key).filter(|key| Some(*key) != stuck_key).collect::<BTreeSet<_>>() {
            let wait_ms = recent().filter(|entry| entry.key == key).map(wait_ms).min().unwrap();
            assert!(wait_ms <= most_ms, "key {key} waited for {wait_ms} ms");
        }
    }

    fn waits(&self, period: RangeFrom<u64>) -> Vec<u64> {
        confirmed(&self.lock())
            .filter(|(_, entry)| period.contains(&entry.began_ms))
            .map(|(_, entry)| wait_ms(entry))
            .collect()
    }
}

fn confirmed(entries: &Entries) -> impl Iterator<Item = (usize, &Entry)> {
    entries.messages.iter().enumerate().filter(|(_, entry)| entry.confirmed_ms.is_some())
}

fn wait_ms(entry: &Entry) -> u64 {
    entry.started_ms[0].unwrap().saturating_sub(entry.confirmed_ms.unwrap())
}
