//! Decides when an ordered group may begin to read one partition of a store that is younger than others.
//!
//! Keys move only from older stores to a younger one, at its [switch](crate::session::Birth). A partition has the same keys on every
//! store. So the partition opens once each older store has handled it up to that time. Waits point only to older stores, and
//! therefore form no cycle.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::time::Duration;

use crate::config::Endpoint;
use crate::session::millis;
use crate::time::Mono;
use crate::topic::progress::Unhandled;

/// How long a partition waits for a store that does not answer, or makes no progress.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

/// A partition that its owner may not read yet.
#[derive(Debug)]
pub(super) struct Gate {
    /// Earlier replies may predate a drain's move.
    acquired: Mono,
    /// The stores must have handled the entries that were stored until this time.
    cutoff_ms: i64,
    /// When the wait began or was last excused, and when an older store last made progress.
    began: Mono,
    progress_at: Mono,
    /// The older stores, by store id.
    older: BTreeMap<String, Older>,
}

#[derive(Debug)]
struct Older {
    address: Endpoint,
    /// When the last answered request was sent, and its result.
    last: Option<(Mono, Option<Unhandled>)>,
    /// Until this time the store was unknown or had passed the cutoff. It was not asked, so its silence does not count.
    unneeded_until: Mono,
    /// A drain has emptied the store, so it need not answer.
    is_drained: bool,
}

impl Older {
    /// Whether the group has handled the store's entries up to the cutoff.
    fn has_passed(&self, cutoff_ms: i64) -> bool {
        self.is_drained
            || self.last.is_some_and(|(asked, oldest)| {
                let is_newer = |entry: Unhandled| millis(asked) - entry.age_ms > cutoff_ms && !entry.precedes_move;
                millis(asked) >= cutoff_ms && oldest.is_none_or(is_newer)
            })
    }
}

/// The bounds of a wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) without_progress: Duration,
    pub(super) total: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum State<'a> {
    Open,
    /// The store at this address may have older messages. `Duration` is the time since the cutoff.
    Closed(&'a Endpoint, Duration),
    /// The wait for the store at this address has reached a bound, for this reason.
    Overdue(&'a Endpoint, &'static str),
}

impl Gate {
    pub(super) fn new(now: Mono) -> Self {
        Self { acquired: now, cutoff_ms: i64::MIN, began: now, progress_at: now, older: BTreeMap::new() }
    }

    /// Sets the stores that are known to be older. One that has left is still awaited unless it was last seen empty.
    ///
    /// The cutoff follows an estimate of the store's clock, so it can grow past a store that had only just passed it.
    pub(super) fn set_older(&mut self, stores: &[(&str, &Endpoint)], cutoff_ms: i64, now: Mono) {
        for older in self.older.values_mut().filter(|older| older.has_passed(self.cutoff_ms)) {
            older.unneeded_until = now;
        }
        self.cutoff_ms = self.cutoff_ms.max(cutoff_ms);
        self.older
            .retain(|id, older| stores.iter().any(|(store, _)| store == id) || !matches!(older.last, Some((_, None))));
        for (store, address) in stores {
            if !self.older.contains_key(*store) {
                let older = Older { address: (*address).clone(), last: None, unneeded_until: now, is_drained: false };
                self.older.insert((*store).into(), older);
            }
        }
    }

    /// Restarts the bounds, while the group is paused.
    pub(super) fn excuse(&mut self, now: Mono) {
        self.began = now;
    }

    pub(super) fn awaits(&self, store: &str) -> bool {
        self.older.get(store).is_some_and(|older| !older.has_passed(self.cutoff_ms))
    }

    pub(super) fn awaited(&self) -> impl Iterator<Item = &str> {
        self.older.iter().filter(|(_, older)| !older.has_passed(self.cutoff_ms)).map(|(store, _)| store.as_str())
    }

    pub(super) fn on_drained(&mut self, store: &str) {
        self.older.get_mut(store).into_iter().for_each(|older| older.is_drained = true);
    }

    /// Records the reply to a request that was sent to `store` at `asked`.
    pub(super) fn on_progress(&mut self, store: &str, asked: Mono, oldest: Option<Unhandled>) {
        if asked < self.acquired || !self.awaits(store) {
            return;
        }
        let Some(older) = self.older.get_mut(store) else { return };
        let id = |oldest: Option<Unhandled>| oldest.map(|entry| entry.id);
        if older.last.replace((asked, oldest)).is_some_and(|(_, before)| id(before) != id(oldest)) {
            self.progress_at = asked;
        }
    }

    pub(super) fn state(&self, now: Mono, limits: Limits) -> State<'_> {
        let began = self.began.max(crate::session::instant(self.cutoff_ms));
        let heard_at =
            |older: &&Older| older.last.map_or(began, |(asked, _)| asked.max(began)).max(older.unneeded_until);
        let awaited = self.older.values().filter(|older| !older.has_passed(self.cutoff_ms));
        let Some(older) = awaited.min_by_key(heard_at) else { return State::Open };
        if now.since(heard_at(&older)) >= PATIENCE {
            State::Overdue(&older.address, "does not answer")
        } else if now.since(self.progress_at.max(began)) >= limits.without_progress {
            State::Overdue(&older.address, "makes no progress with them")
        } else if now.since(began) >= limits.total {
            State::Overdue(&older.address, "has not finished them, and other tenants would wait")
        } else {
            State::Closed(&older.address, now.since(began))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::StreamId;

    const LIMITS: Limits = Limits { without_progress: Duration::from_secs(90), total: Duration::MAX };

    fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000)
    }

    /// A gate with one older store, `a`, and a cutoff at 12 s.
    fn gate() -> Gate {
        let mut gate = Gate::new(at(1));
        gate.set_older(&[("a", &"10.0.0.1:6379".parse().unwrap())], 12_000, at(1));
        gate
    }

    fn answer(gate: &mut Gate, now_s: u64, stored_s: Option<u64>, precedes_move: bool) {
        let entry =
            |s: u64| Unhandled { id: StreamId { ms: s, seq: 0 }, age_ms: (now_s - s) as i64 * 1_000, precedes_move };
        gate.on_progress("a", at(now_s), stored_s.map(entry));
    }

    fn state(gate: &Gate, now_s: u64) -> &'static str {
        match gate.state(at(now_s), LIMITS) {
            State::Open => "open",
            State::Closed(..) => "closed",
            State::Overdue(_, cause) => cause,
        }
    }

    #[test]
    fn a_partition_opens_once_the_older_store_has_passed_the_cutoff() {
        let mut gate = gate();
        for (now_s, stored_s, precedes_move, expected) in [
            (11, None, false, "closed"),
            (20, Some(12), false, "closed"),
            (21, Some(13), true, "closed"),
            (22, Some(14), false, "open"),
        ] {
            answer(&mut gate, now_s, stored_s, precedes_move);
            assert_eq!(state(&gate, now_s), expected, "at {now_s} s");
        }
    }

    #[test]
    fn progress_and_a_pause_restart_the_bound() {
        let mut gate = gate();
        answer(&mut gate, 13, Some(2), false);
        answer(&mut gate, 50, Some(3), false);
        answer(&mut gate, 139, Some(3), false);
        assert_eq!([state(&gate, 139), state(&gate, 140)], ["closed", "makes no progress with them"]);
        gate.excuse(at(140));
        assert_eq!([state(&gate, 199), state(&gate, 200)], ["closed", "does not answer"]);
    }

    /// Meanwhile the partition waits for the long backlog of store `b`.
    #[test]
    fn the_silence_of_a_store_counts_only_while_it_is_asked() {
        let address = "10.0.0.1:6379".parse().unwrap();
        for (known, later) in [(&["a", "b"], &["a", "b"][..]), (&["b", "b"], &["b", "c"])] {
            let stores = |ids: &[&'static str]| ids.iter().map(|id| (*id, &address)).collect::<alloc::vec::Vec<_>>();
            let mut gate = Gate::new(at(1));
            gate.set_older(&stores(known), 12_000, at(1));
            answer(&mut gate, 12, None, false);
            for now_s in 13..160 {
                let (ids, cutoff_ms) = if now_s < 100 { (&known[..], 12_000) } else { (later, 12_030) };
                let entry = Unhandled { id: StreamId { ms: now_s, seq: 0 }, age_ms: 200_000, precedes_move: false };
                gate.on_progress("b", at(now_s), Some(entry));
                gate.set_older(&stores(ids), cutoff_ms, at(now_s));
                assert_eq!(state(&gate, now_s), "closed", "at {now_s} s with {later:?}");
            }
            assert_eq!(state(&gate, 160), "does not answer");
        }
    }

    #[test]
    fn a_store_that_leaves_is_awaited_unless_it_was_empty() {
        for (stored_s, expected) in [(None, "open"), (Some(2), "closed")] {
            let mut gate = gate();
            answer(&mut gate, 5, stored_s, false);
            gate.set_older(&[], i64::MIN, at(6));
            assert_eq!(state(&gate, 13), expected);
        }
    }
}
