//! Assigns each message key to a broker, called the key's *home*.
//!
//! Rendezvous hashing spreads keys over the brokers that have been ready. The hash uses the store id, which survives
//! restarts and address changes and is the same in every process. Strict placement uses the configured address instead,
//! and never moves a key.
//!
//! Moving a key risks reordering, and most outages are short. An unavailable broker therefore keeps its keys for
//! [`Timing::rehome_after`](crate::config::Timing::rehome_after) (6 s by default), or longer if no other broker can
//! take them. It gets them back once it has been available for the same time.
//!
//! A new store gets its keys at its [switch](Birth), which is the same moment in every producer.

use alloc::vec::Vec;
use core::time::Duration;

use crate::config::Placement;
use crate::effect::{Cx, Timer};
use crate::id::{BrokerId, Table};
use crate::mutant::Mutant;
use crate::name::{fnv1a, weigh};
use crate::router::Router;
use crate::session::{Birth, instant, millis};
use crate::time::Mono;
use crate::timers::TimerSlot;

/// The brokers that keys are spread over.
#[derive(Debug, Default)]
pub(super) struct Homes {
    /// The brokers that own keys, whether or not they are available.
    owners: Router,
    brokers: Table<BrokerId, Home>,
    /// How many brokers are in each state.
    counts: [u32; State::COUNT],
    changes: KeyChanges,
    /// Until this time, a new client may not have heard every broker.
    discovered_at: Mono,
}

#[derive(Debug)]
struct Home {
    state: State,
    /// The broker's seed for rendezvous hashing.
    seed: u64,
    /// The hash of the address at which it joined or was last ready.
    address: u64,
    birth: Birth,
    timer: Option<TimerSlot>,
}

/// Changes in key ownership, for the code that holds keyed messages back.
#[derive(Debug, Default)]
pub(crate) struct KeyChanges {
    /// Brokers that have gained or regained keys.
    pub(crate) joined: Vec<BrokerId>,
    /// The new stores in `joined`, each with the time until which other stores could be used for its keys.
    pub(crate) switched: Vec<(BrokerId, Mono)>,
    /// Brokers that have lost their keys, each with the seed that it had.
    pub(crate) left: Vec<(BrokerId, u64)>,
    /// The brokers in `joined` and `left` whose keys have stayed with their store, at another address.
    pub(crate) handed_over: Vec<BrokerId>,
    /// Some keys that were blocked may now have an available home.
    pub(crate) opened: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The first connection attempt has neither succeeded nor failed yet.
    Untried,
    /// Owns no keys: it has never been ready, or is on standby.
    Unknown,
    /// Ready during a cold start, while other members are still untried. Keyed messages wait until all have answered or
    /// failed, for at most `Timing::connect` (2 s by default). Otherwise the first broker to answer would get all keys,
    /// and it would be a different one in each process. With discovery, they wait until all could be heard.
    First,
    /// A new store before its switch. It owns no keys yet.
    Joining,
    /// A new store in the pause before its switch. It owns keys, whose messages wait.
    Switching,
    /// Owns keys and accepts their messages.
    Open,
    /// Unavailable, but keeps its keys until `rehome_after` has passed.
    Unavailable,
    /// Unavailable, but keeps its keys because no other broker can take them or placement is strict.
    Overdue,
    /// Its keys have moved to other brokers.
    Rehomed,
    /// Available again after `Rehomed`. It regains its keys if it stays available for `rehome_after`.
    Returning,
}

impl State {
    const COUNT: usize = Self::Returning as usize + 1;

    fn has_keys(self) -> bool {
        matches!(self, Self::Switching | Self::Open | Self::Unavailable | Self::Overdue)
    }
}

impl Homes {
    pub(super) fn new(discovered_at: Mono) -> Self {
        Self { discovered_at, ..Self::default() }
    }

    /// Adds a member. Under strict placement it owns keys immediately, based on its address.
    pub(super) fn join(&mut self, broker: BrokerId, address: &str, cx: &Cx<'_>) {
        let strict = cx.config.placement == Placement::Strict;
        let state = if strict { State::Overdue } else { State::Untried };
        let address = fnv1a(address.as_bytes());
        self.brokers.insert(broker, Home { state, seed: address, address, birth: Birth::UNKNOWN, timer: None });
        self.count(state, 1);
        if strict {
            self.owners.add(broker);
        }
    }

    /// A member is ready at `address`. If a different store answers there and the previous address has just become a
    /// member of its own, the keys go on waiting for that member until their original deadline.
    pub(super) fn on_address(&mut self, broker: BrokerId, address: &str, store: &str, cx: &mut Cx<'_>) {
        let Some(home) = self.brokers.get_mut(broker) else { return };
        let previous = core::mem::replace(&mut home.address, fnv1a(address.as_bytes()));
        let (seed, birth) = (home.seed, home.birth);
        if home.state != State::Unavailable || home.address == previous || seed == fnv1a(store.as_bytes()) {
            return;
        }
        let Some((slot, deadline)) = home.timer.and_then(|slot| Some((slot, cx.timers.deadline(slot)?))) else {
            return;
        };
        let found = self.brokers.iter_mut().find(|(_, home)| home.state == State::Untried && home.address == previous);
        let Some((successor, home)) = found else { return };
        // The two swap states, so the counts stay correct and no key moves.
        (home.state, home.seed, home.birth) = (State::Unavailable, seed, birth);
        let timer = *home.timer.get_or_insert_with(|| cx.timers.register(Timer::Home(successor)));
        cx.timers.arm(timer, deadline);
        cx.timers.disarm(slot);
        self.owners.remove(broker);
        self.owners.add(successor);
        if let Some(home) = self.brokers.get_mut(broker) {
            home.state = State::Untried;
        }
    }

    /// Seeds a broker's hash with its store id, so that a store owns the same keys at any address.
    pub(super) fn set_store_id(&mut self, broker: BrokerId, store: &str, birth: Birth, cx: &Cx<'_>) {
        let Some(home) = self.brokers.get(broker).filter(|_| cx.config.placement != Placement::Strict) else {
            return;
        };
        let seed = fnv1a(store.as_bytes());
        if home.seed != seed && !matches!(home.state, State::Untried | State::First) {
            // Another store answers at the address, and joins like any new one.
            self.enter(broker, State::Unknown);
        }
        self.brokers.get_mut(broker).into_iter().for_each(|home| (home.seed, home.birth) = (seed, birth));
    }

    /// Records whether a broker can currently accept keyed messages.
    pub(super) fn set_available(&mut self, broker: BrokerId, available: bool, cx: &mut Cx<'_>) {
        let Some(home) = self.brokers.get(broker) else { return };
        let wait = cx.config.timing.rehome_after;
        let strict = cx.config.placement == Placement::Strict;
        let alone = self.count_in(State::Open) == 0;
        let (state, after) = match (home.state, available) {
            (State::Untried | State::Unknown, true) => {
                let others = self.count_in(State::Untried) - u32::from(home.state == State::Untried);
                let listens = self.discovered_at.since(cx.now.mono);
                if !self.owners.is_empty() || (others == 0 && listens.is_zero()) {
                    self.admit(broker, cx);
                    return self.propagate(cx);
                }
                (State::First, Some(if listens.is_zero() { cx.config.timing.connect } else { listens }))
            }
            (State::Unavailable | State::Overdue, true) => (State::Open, None),
            (State::Rehomed, true) if alone || self.predecessor(broker).is_some() => (State::Open, None),
            (State::Rehomed, true) => (State::Returning, Some(wait)),
            (State::First | State::Joining | State::Switching, false) => (State::Unknown, None),
            (State::Open, false) if strict => (State::Overdue, None),
            (State::Open, false) if cx.mutant(Mutant::KeysLeaveAtOnce) => (State::Overdue, None),
            (State::Open, false) => (State::Unavailable, Some(wait)),
            (State::Returning, false) => (State::Rehomed, None),
            _ => return,
        };
        self.enter_for(broker, state, after, cx);
        self.propagate(cx);
    }

    /// Gives a store that is new to this client its keys, or has it wait for its switch.
    fn admit(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(&Home { birth, state: before, .. }) = self.brokers.get(broker) else { return };
        let is_present = |home: &&Home| home.state.has_keys() || matches!(home.state, State::First | State::Joining);
        let births = self.brokers.iter().map(|(_, home)| home).filter(is_present).map(|home| home.birth);
        let (oldest, now_ms) = (births.fold(birth, Birth::min), millis(cx.now.mono));
        let (pause_ms, switch_ms) = (birth.pause_ms(oldest), birth.switch_ms(oldest));
        let pause_ms = if cx.mutant(Mutant::SwitchWithoutPause) { switch_ms } else { pause_ms };
        let (state, until_ms) = match now_ms {
            _ if now_ms >= switch_ms || cx.mutant(Mutant::SwitchOnDiscovery) => (State::Open, None),
            _ if now_ms >= pause_ms || before == State::Switching => (State::Switching, Some(switch_ms)),
            _ => (State::Joining, Some(pause_ms)),
        };
        if state != State::Joining && before != State::Switching {
            self.changes.switched.push((broker, instant(birth.deadline_ms(oldest))));
        }
        self.enter_for(broker, state, until_ms.map(|ms| instant(ms).since(cx.now.mono)), cx);
    }

    fn admit_all(&mut self, state: State, cx: &mut Cx<'_>) {
        self.all_in(state).into_iter().for_each(|broker| self.admit(broker, cx));
    }

    /// Enters a state, whose timer fires `after` this time.
    fn enter_for(&mut self, broker: BrokerId, state: State, after: Option<Duration>, cx: &mut Cx<'_>) {
        self.enter(broker, state);
        if state == State::Open
            && let Some(predecessor) = self.predecessor(broker)
        {
            self.enter(predecessor, State::Unknown);
            self.changes.handed_over.extend([predecessor, broker]);
        }
        let Some(home) = self.brokers.get_mut(broker) else { return };
        match (after, home.timer) {
            (Some(after), slot) => {
                let slot = slot.unwrap_or_else(|| cx.timers.register(Timer::Home(broker)));
                home.timer = Some(slot);
                cx.timers.arm(slot, cx.now.mono + after);
            }
            (None, Some(slot)) => {
                cx.timers.disarm(slot);
            }
            (None, None) => {}
        }
    }

    /// Removes a standby broker's keys immediately: the broker in use with the same store id owns exactly the same
    /// keys.
    pub(super) fn exclude(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.enter(broker, State::Unknown);
        self.propagate(cx);
    }

    /// Stops waiting for an untried broker that was unreachable or has departed.
    pub(super) fn on_failed(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if self.brokers.get(broker).is_some_and(|home| home.state == State::Untried) {
            self.enter(broker, State::Unknown);
            self.propagate(cx);
        }
    }

    pub(super) fn on_timer(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        match self.brokers.get(broker).map(|home| home.state) {
            Some(State::Unavailable) => self.enter(broker, State::Overdue),
            Some(State::Returning) => self.enter(broker, State::Open),
            Some(State::First) => self.admit_all(State::First, cx),
            Some(State::Joining | State::Switching) => self.admit(broker, cx),
            _ => return,
        }
        self.propagate(cx);
    }

    pub(super) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(home) = self.brokers.get(broker) else { return };
        let (state, slot) = (home.state, home.timer);
        if state.has_keys() {
            self.enter(broker, State::Rehomed);
        }
        if let Some(home) = self.brokers.remove(broker) {
            self.count(home.state, -1);
        }
        if let Some(slot) = slot {
            cx.timers.remove(slot);
        }
        self.propagate(cx);
    }

    /// Returns the key's home, if it can accept a message now.
    pub(super) fn pick(&self, key: u64) -> Option<BrokerId> {
        self.home(key).filter(|home| self.is_open(*home))
    }

    pub(super) fn pick_among_open(&self, key: u64) -> Option<BrokerId> {
        let open = self.owners.ready().iter().copied().filter(|broker| self.is_open(*broker));
        open.max_by_key(|broker| self.weight(*broker, key))
    }

    /// Returns the key's home, whether or not it is available.
    pub(super) fn home(&self, key: u64) -> Option<BrokerId> {
        self.owners.pick_highest(|broker| self.weight(broker, key))
    }

    /// Whether the broker is unavailable and its keys are waiting out `rehome_after`.
    pub(super) fn is_unavailable(&self, broker: BrokerId) -> bool {
        self.brokers.get(broker).is_some_and(|home| home.state == State::Unavailable)
    }

    /// The number of brokers that own keys.
    pub(super) fn len(&self) -> usize {
        self.owners.len()
    }

    /// Whether the changes have moved `key` away from its home `from`.
    pub(super) fn has_moved(&self, key: u64, from: BrokerId, changes: &KeyChanges) -> bool {
        // An equal weight means the same store at another address.
        let beats = |broker: &BrokerId| *broker != from && self.weight(*broker, key) >= self.weight(from, key);
        changes.left.iter().any(|(broker, _)| *broker == from) || changes.joined.iter().any(beats)
    }

    /// Whether the given broker was the key's home before it lost its keys.
    pub(super) fn was_home(&self, key: u64, (_, seed): (BrokerId, u64)) -> bool {
        self.home(key).is_none_or(|best| weigh(seed, key) > self.weight(best, key))
    }

    pub(super) fn has_key_changes(&self) -> bool {
        self.changes.opened || !self.changes.joined.is_empty() || !self.changes.left.is_empty()
    }

    pub(super) fn take_key_changes(&mut self) -> Option<KeyChanges> {
        self.has_key_changes().then(|| core::mem::take(&mut self.changes))
    }

    /// Whether the broker's keys were those of another store.
    pub(super) fn was_replaced(&self, (broker, seed): (BrokerId, u64)) -> bool {
        self.brokers.get(broker).is_some_and(|home| home.seed != seed)
    }

    fn weight(&self, broker: BrokerId, key: u64) -> u64 {
        self.brokers.get(broker).map_or(0, |home| weigh(home.seed, key))
    }

    fn is_open(&self, broker: BrokerId) -> bool {
        self.brokers.get(broker).is_some_and(|home| home.state == State::Open)
    }

    /// The unavailable broker that still owns the keys of `successor`'s store, as after a failover. Both have the same
    /// weight for every key, so the keys could keep waiting for the old address.
    fn predecessor(&self, successor: BrokerId) -> Option<BrokerId> {
        let is_any = self.count_in(State::Unavailable) + self.count_in(State::Overdue) > 0;
        let seed = self.brokers.get(successor).filter(|_| is_any)?.seed;
        let is_waiting = |home: &Home| matches!(home.state, State::Unavailable | State::Overdue);
        self.brokers.iter().find(|(_, home)| is_waiting(home) && home.seed == seed).map(|(broker, _)| broker)
    }

    /// Applies the transitions that one broker's state change causes for the others.
    fn propagate(&mut self, cx: &mut Cx<'_>) {
        let knows_all = self.count_in(State::Untried) == 0 && cx.now.mono >= self.discovered_at;
        if self.count_in(State::First) > 0 && (knows_all || self.count_in(State::Open) > 0) {
            self.admit_all(State::First, cx);
        }
        if self.count_in(State::Joining) > 0 && self.owners.is_empty() {
            // The older stores have left.
            self.admit_all(State::Joining, cx);
        }
        if self.count_in(State::Overdue) > 0
            && self.count_in(State::Open) > 0
            && cx.config.placement != Placement::Strict
        {
            self.all_in(State::Overdue).into_iter().for_each(|broker| self.enter(broker, State::Rehomed));
        }
    }

    fn all_in(&self, state: State) -> Vec<BrokerId> {
        self.brokers.iter().filter(|(_, home)| home.state == state).map(|(broker, _)| broker).collect()
    }

    fn enter(&mut self, broker: BrokerId, state: State) {
        let Some(home) = self.brokers.get_mut(broker) else { return };
        let before = core::mem::replace(&mut home.state, state);
        let seed = home.seed;
        self.count(before, -1);
        self.count(state, 1);
        self.changes.opened |= state == State::Open;
        match (before.has_keys(), state.has_keys()) {
            (false, true) => {
                self.owners.add(broker);
                self.changes.joined.push(broker);
            }
            (true, false) => {
                self.owners.remove(broker);
                self.changes.left.push((broker, seed));
                // The new home of its keys may be available.
                self.changes.opened = true;
            }
            _ => {}
        }
    }

    fn count_in(&self, state: State) -> u32 {
        self.counts.get(state as usize).copied().unwrap_or(0)
    }

    fn count(&mut self, state: State, by: i32) {
        if let Some(count) = self.counts.get_mut(state as usize) {
            *count = count.saturating_add_signed(by);
        }
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn owns_timer(&self, broker: BrokerId, slot: TimerSlot) -> bool {
        self.brokers.get(broker).is_some_and(|home| home.timer == Some(slot))
    }

    /// Checks the key owners and the count of open brokers against each broker's state.
    #[cfg(any(test, feature = "mutants"))]
    pub(super) fn audit(&self, available: impl Fn(BrokerId) -> bool) -> Result<(), alloc::string::String> {
        let with_keys = self.brokers.iter().filter(|(_, home)| home.state.has_keys()).count();
        crate::audit::same("rotation", "brokers that have keys", self.owners.len(), with_keys)?;
        for (broker, home) in self.brokers.iter() {
            let fits = home.state != State::Open || available(broker);
            crate::audit::holds("rotation", fits, || alloc::format!("{broker:?} takes keys, and cannot"))?;
        }
        let open = self.brokers.iter().filter(|(_, home)| home.state == State::Open).count();
        crate::audit::same("rotation", "brokers that take keys", self.count_in(State::Open) as usize, open)
    }
}
