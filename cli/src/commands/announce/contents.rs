//! The number of messages on a broker, summed over its databases and namespaces.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

use flota_core::driver::{Coverage, Drained, LeftKind};

use crate::output::{count, total};

#[derive(Clone, Debug)]
pub(super) struct Contents {
    by_kind: BTreeMap<LeftKind, u64>,
    is_lower_bound: bool,
    retained: u64,
    unrecognized: Vec<String>,
    counted_at: Instant,
}

impl Contents {
    pub(super) fn new() -> Self {
        let counted_at = Instant::now();
        Self { by_kind: BTreeMap::new(), is_lower_bound: false, retained: 0, unrecognized: Vec::new(), counted_at }
    }

    /// Adds the contents of one key space.
    pub(super) fn add(&mut self, space: &Drained, coverage: &Coverage, unrecognized: Vec<String>) {
        for left in &space.left {
            let sum = self.by_kind.entry(left.kind).or_default();
            *sum = sum.saturating_add(left.messages);
            self.is_lower_bound |= coverage.lag_is_lower_bound(&left.topic, left.group.as_deref());
        }
        self.retained = self.retained.saturating_add(space.kept);
        self.unrecognized.extend(unrecognized);
    }

    /// Whether there is no unprocessed message.
    pub(super) fn is_empty(&self) -> bool {
        self.by_kind.is_empty()
    }

    /// The number of processed messages that retention keeps.
    pub(super) fn retained(&self) -> u64 {
        self.retained
    }

    /// The lists that are not recognized as queues.
    pub(super) fn unrecognized(&self) -> &[String] {
        &self.unrecognized
    }

    pub(super) fn counted_at(&self) -> Instant {
        self.counted_at
    }
}

/// `no messages`, or `at least 2010 messages (2000 in backlog, 10 dead letters)`.
impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("no messages");
        }
        let part = |(kind, number): (&LeftKind, &u64)| match kind {
            LeftKind::Backlog => format!("{number} in backlog"),
            LeftKind::Unclaimed => format!("{number} in topics without a group"),
            LeftKind::Retries => format!("{number} waiting for a retry"),
            LeftKind::Scheduled => format!("{number} scheduled"),
            LeftKind::Dead => count(*number, "dead letter"),
            LeftKind::Queue => format!("{number} in list queues"),
        };
        let parts: Vec<String> = self.by_kind.iter().map(part).collect();
        let at_least = if self.is_lower_bound { "at least " } else { "" };
        write!(f, "{at_least}{} ({})", count(total(self.by_kind.values().copied()), "message"), parts.join(", "))
    }
}
