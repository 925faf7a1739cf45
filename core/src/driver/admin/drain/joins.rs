//! Finds the first broker that a key has used after the draining one, if brokers have joined meanwhile.
//!
//! A key can go from the source to one broker, and from there to a younger one. Its backlog belongs on the first, because an
//! ordered group reads the younger broker only after the older ones.

use alloc::vec::Vec;

use crate::name::weigh;
use crate::session::{Birth, TOGETHER_MS};

/// The switches of the targets, by the source's clock.
#[derive(Debug)]
pub(super) struct Joins {
    source_seed: u64,
    marked_at_ms: i64,
    /// The seed and the switch of each target.
    switches: Vec<(u64, i64)>,
}

impl Joins {
    /// Returns `None` if all targets have had their keys equally long.
    pub(super) fn new((source_seed, source): (u64, Birth), targets: &[(u64, Birth)]) -> Option<Self> {
        let oldest = targets.iter().map(|(_, birth)| *birth).fold(source, Birth::min);
        let switches: Vec<_> = targets.iter().map(|(seed, birth)| (*seed, birth.switch_ms(oldest))).collect();
        let differ = switches.windows(2).any(|pair| pair[0].1 != pair[1].1);
        differ.then_some(Self { source_seed, marked_at_ms: i64::MAX, switches })
    }

    pub(super) fn marked_at(self, ms: Option<u64>) -> Self {
        Self { marked_at_ms: ms.and_then(|ms| ms.try_into().ok()).unwrap_or(i64::MAX), ..self }
    }

    /// The seed of the target for a key whose oldest message was stored at `stored_ms`.
    pub(super) fn first_home(&self, key: u64, stored_ms: u64) -> Option<u64> {
        let stored_ms = i64::try_from(stored_ms).ok()?;
        let takes_key = |(seed, switch_ms): &&(u64, i64)| {
            *switch_ms > stored_ms - TOGETHER_MS && weigh(*seed, key) > weigh(self.source_seed, key)
        };
        // The key left the source at the mark, or earlier for a broker that joined.
        let joins = self.switches.iter().filter(takes_key).map(|(_, ms)| *ms);
        let left_ms = joins.fold(self.marked_at_ms.max(stored_ms), i64::min);
        let left_ms = left_ms.max(self.switches.iter().map(|(_, ms)| *ms).min()?).saturating_add(TOGETHER_MS);
        let home_at = |at_ms: i64| {
            self.switches.iter().filter(|(_, ms)| *ms <= at_ms).max_by_key(|(seed, _)| weigh(*seed, key)).copied()
        };
        // The key skips a broker if its next one switches at almost the same time, and a group does not wait between such two.
        let mut home = home_at(left_ms)?;
        for _ in &self.switches {
            home = home_at(left_ms.max(home.1.saturating_add(TOGETHER_MS)))?;
        }
        Some(home.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_skips_a_broker_that_switches_just_before_its_next() {
        let key = (0..).find(|key| [1, 2, 3].map(|seed| weigh(seed, *key)).is_sorted()).unwrap();
        let home = |third_ms| {
            let switches = [(1, 28_300), (2, 28_700), (3, third_ms)].into();
            Joins { source_seed: 0, marked_at_ms: 22_000, switches }.first_home(key, 4_000)
        };
        assert_eq!([home(28_900), home(30_000)], [Some(3), Some(2)]);
    }
}
