//! The number of messages on a broker, summed over its databases and namespaces.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

use flota_core::driver::on_stop::StopDrain;
use flota_core::driver::{Coverage, DrainPreview, Drained, KeySpace, LeftKind};

use crate::output::{count, total};

#[derive(Clone, Debug)]
pub(super) struct Contents {
    by_kind: BTreeMap<LeftKind, u64>,
    is_lower_bound: bool,
    has_list_queues: bool,
    retained: u64,
    unrecognized: Vec<String>,
    /// The key spaces that the user may not read.
    denied: Vec<String>,
    counted_at: Instant,
}

impl Contents {
    pub(super) fn new() -> Self {
        let (unrecognized, denied, counted_at) = (Vec::new(), Vec::new(), Instant::now());
        Self {
            by_kind: BTreeMap::new(),
            is_lower_bound: false,
            has_list_queues: false,
            retained: 0,
            unrecognized,
            denied,
            counted_at,
        }
    }

    /// What the last round of a drain found.
    pub(super) fn of(drain: &StopDrain) -> Self {
        let mut contents = Self::new();
        drain
            .counts()
            .for_each(|count| contents.add(&count.contents, &count.coverage, count.unrecognized_keys.clone()));
        contents
    }

    pub(super) fn add_preview(&mut self, found: &DrainPreview, coverage: &Coverage) {
        self.has_list_queues |= found.has_list_queues;
        self.add(&found.contents, coverage, found.unrecognized_keys.clone());
    }

    pub(super) fn has_list_queues(&self) -> bool {
        self.has_list_queues
    }

    /// Adds the contents of one key space.
    fn add(&mut self, space: &Drained, coverage: &Coverage, unrecognized: Vec<String>) {
        for left in &space.left {
            let sum = self.by_kind.entry(left.kind).or_default();
            *sum = sum.saturating_add(left.messages);
            self.is_lower_bound |= coverage.lag_is_lower_bound(&left.topic, left.group.as_deref());
        }
        self.retained = self.retained.saturating_add(space.kept);
        self.unrecognized.extend(unrecognized);
    }

    pub(super) fn add_denied(&mut self, space: &KeySpace) {
        let database = space.database.filter(|number| *number != 0).map(|number| format!(" of database {number}"));
        let name =
            space.namespace.as_ref().map_or("the keys without a namespace".into(), |name| format!("namespace {name}"));
        self.denied.push(name + &database.unwrap_or_default());
    }

    /// Whether there is certainly no unprocessed message.
    pub(super) fn is_empty(&self) -> bool {
        self.by_kind.is_empty() && self.denied.is_empty()
    }

    /// The number of unprocessed messages.
    pub(super) fn messages(&self) -> u64 {
        total(self.by_kind.values().copied())
    }

    /// The number of processed or moved messages that retention keeps.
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

/// `no messages`, or `at least 2010 messages (2000 in list queues, 10 scheduled)`.
impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<String> =
            self.by_kind.iter().map(|(kind, number)| format!("{number} {}", label(*kind))).collect();
        let at_least = if self.is_lower_bound { "at least " } else { "" };
        let messages = count(self.messages(), "message");
        match self.by_kind.first_key_value() {
            None => f.write_str("no messages")?,
            Some((kind, _)) if parts.len() == 1 => write!(f, "{at_least}{messages} ({})", label(*kind))?,
            Some(_) => write!(f, "{at_least}{messages} ({})", parts.join(", "))?,
        }
        if !self.denied.is_empty() {
            write!(f, ", and an unknown number in {}, which this user may not read", self.denied.join(", "))?;
        }
        Ok(())
    }
}

fn label(kind: LeftKind) -> &'static str {
    match kind {
        LeftKind::Backlog => "in backlog or in flight",
        LeftKind::Unclaimed => "in topics without a group",
        LeftKind::Retries => "waiting for a retry",
        LeftKind::Scheduled => "scheduled",
        LeftKind::Dead => "dead-lettered",
        LeftKind::Queue => "in list queues",
    }
}
