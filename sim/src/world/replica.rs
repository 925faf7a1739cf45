//! `WAIT`, and the replicas of the scenario `replicated`. Those at their own addresses are in [`failover`](super::failover).
//!
//! Such a replica is not a second model broker. Replication is ordered, so a replica holds a prefix of its primary's write
//! log, and the time at which each write arrives there decides both the reply to `WAIT` and what a failover keeps.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::broker::Value;
use crate::plan::Replication;
use crate::seen::Line;

/// The replica of one broker.
#[derive(Default)]
pub(super) struct Replica {
    /// The true time of each connection's last write. `WAIT` covers nothing else, as on Redis 7.2 and later.
    last_write: BTreeMap<Line, u64>,
    confirmed: u64,
}

impl Replica {
    pub(super) fn on_write(&mut self, line: Line, at: u64) {
        self.last_write.insert(line, at);
    }

    /// The true time of the last write that a `WAIT` has confirmed, or is going to confirm.
    pub(super) fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// If `words` are a `WAIT`, returns how many microseconds it blocks, and its reply. `arrivals` maps the time of a
    /// write to the times at which it reaches the replicas.
    pub(super) fn wait(
        &mut self,
        line: Line,
        words: &[Bytes],
        at: u64,
        arrivals: impl FnOnce(Option<u64>) -> Vec<u64>,
    ) -> Option<(u64, Value)> {
        let number = |word: &Bytes| std::str::from_utf8(word).ok()?.parse::<u64>().ok();
        let [name, wanted, timeout_ms] = words else { return None };
        let timeout_us = number(timeout_ms).filter(|ms| name.as_ref() == b"WAIT" && *ms > 0)? * 1_000;
        let written = self.last_write.get(&line).copied();
        let mut needs_us: Vec<u64> = arrivals(written).into_iter().map(|arrives| arrives.saturating_sub(at)).collect();
        needs_us.sort_unstable();
        let last = number(wanted)?.checked_sub(1);
        let blocks_us = last.map_or(0, |last| needs_us.get(last as usize).map_or(timeout_us, |us| timeout_us.min(*us)));
        let count = needs_us.partition_point(|us| *us <= blocks_us);
        self.confirmed = self.confirmed.max(written.filter(|_| count > 0).unwrap_or(0));
        Some((blocks_us, Value::Int(count as i64)))
    }
}

/// The argument of [`Replica::wait`] for a broker with one replica.
pub(super) fn arrivals(plan: &Replication, broker: u32, written: Option<u64>) -> Vec<u64> {
    vec![written.map_or(0, |written| arrival(plan, broker, written))]
}

/// The true time at which a write of `broker` reaches its replica. Later writes never arrive earlier.
pub(super) fn arrival(plan: &Replication, broker: u32, written: u64) -> u64 {
    let mut at = written + plan.lag_us;
    let freezes = || plan.freezes.iter().filter(|freeze| freeze.broker == broker);
    let periods = || freezes().map(|freeze| freeze.at_ms * 1_000..(freeze.at_ms + freeze.for_ms) * 1_000);
    // Each iteration skips one freeze.
    while let Some(period) = periods().find(|period| period.contains(&at)) {
        at = period.end;
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::ReplicaFreeze;

    #[test]
    fn wait_covers_only_the_writes_of_its_connection() {
        let plan = Replication { lag_us: 500, freezes: vec![ReplicaFreeze { broker: 0, at_ms: 10, for_ms: 5_000 }] };
        let words = ["WAIT", "1", "100"].map(Bytes::from);
        let mut replica = Replica::default();
        let arrivals = |written| arrivals(&plan, 0, written);
        replica.on_write(Line(1), 1_000);
        assert_eq!(replica.wait(Line(1), &words, 1_100, arrivals), Some((400, Value::Int(1))));
        replica.on_write(Line(1), 20_000);
        assert_eq!(replica.wait(Line(1), &words, 20_000, arrivals), Some((100_000, Value::Int(0))));
        assert_eq!(replica.wait(Line(2), &words, 20_000, arrivals), Some((0, Value::Int(1))));
    }
}
