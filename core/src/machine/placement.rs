//! Chooses the broker for each send and call.
//!
//! A broker is eligible if it is present, ready, neither draining nor on standby, and has free memory and pipeline
//! capacity. Messages without a key rotate over the eligible brokers; see [`Balancer`]. Messages with a key go to the
//! key's home; see `homes`.

mod homes;

use self::homes::Homes;
pub(crate) use self::homes::KeyChanges;
use alloc::sync::Arc;
use core::time::Duration;

use crate::command::Command;
use crate::config::Config;
use crate::effect::{Cx, Effect, Route, Timer};
use crate::id::{BrokerId, Table};
use crate::mutant::Mutant;
use crate::router::Router;
use crate::session::{Balancer, Birth, discovered_at, millis};
use crate::time::Mono;
use crate::timers::TimerSlot;

/// A broker that got a keyed message this long before it failed may still have had it. The time is shorter than that between a
/// producer's last send to a draining broker and the end of the drain.
const RECENT: Duration = Duration::from_secs(6);

/// The brokers that can take messages, and the state that decides which they are.
#[derive(Debug, Default)]
pub(crate) struct Placement {
    router: Router,
    /// The homes of keys. A keyed message goes to its home even if the pipeline there is full: that lasts only
    /// milliseconds, and using another broker would break the order.
    homes: Homes,
    /// Whether any message so far has had a key.
    keyed: bool,
    brokers: Table<BrokerId, BrokerState>,
}

#[derive(Debug)]
struct BrokerState {
    present: bool,
    ready: bool,
    room: bool,
    /// Too many messages are waiting for this broker's reply to a topic registration.
    crowded: bool,
    /// The broker is marked by `flota drain`.
    draining: bool,
    /// Another broker with the same store id is in use.
    standby: bool,
    memory: Memory,
    /// The store id.
    store: Arc<str>,
    /// When the last keyed message was placed on it.
    keyed_at: Option<Mono>,
    timer: Option<TimerSlot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Memory {
    Enough,
    /// The last send was refused with `OOM`.
    Full,
    /// One send may test whether memory is still full.
    Probe,
}

impl BrokerState {
    fn may_take_keys(&self) -> bool {
        self.present && self.ready && !self.draining && self.memory == Memory::Enough
    }

    fn may_take_more(&self) -> bool {
        self.present
            && self.ready
            && !self.draining
            && self.memory != Memory::Full
            && self.room
            && !self.crowded
            && !self.standby
    }
}

impl Placement {
    pub(crate) fn new(config: &Config, now: Mono) -> Self {
        let from = if config.is_mutant(Mutant::KeysBeforeDiscovery) { now } else { discovered_at(config, now) };
        Self { homes: Homes::new(from), ..Self::default() }
    }

    /// Adds a member with its address.
    pub(crate) fn join(&mut self, broker: BrokerId, address: &str, cx: &Cx<'_>) {
        let store = "".into();
        let state = BrokerState {
            present: true,
            ready: false,
            room: true,
            crowded: false,
            draining: false,
            standby: false,
            memory: Memory::Enough,
            store,
            keyed_at: None,
            timer: None,
        };
        self.brokers.insert(broker, state);
        self.homes.join(broker, address, cx);
    }

    pub(crate) fn set_present(&mut self, broker: BrokerId, present: bool, cx: &mut Cx<'_>) {
        self.change(broker, cx, |state| state.present = present);
        if !present {
            self.homes.on_failed(broker, cx);
        }
    }

    /// Records where a handshake has succeeded. Call it before [`Self::on_ready`].
    pub(crate) fn on_address(&mut self, broker: BrokerId, address: &str, store: &str, cx: &mut Cx<'_>) {
        self.homes.on_address(broker, address, store, cx);
    }

    /// Records that a broker is ready. `store` is its store id, which determines the keys that it owns.
    pub(crate) fn on_ready(&mut self, broker: BrokerId, store: &str, clock_offset_ms: i64, cx: &mut Cx<'_>) {
        self.homes.set_store_id(broker, store, Birth::of(store, clock_offset_ms, millis(cx.now.mono)), cx);
        self.change(broker, cx, |state| {
            state.ready = true;
            state.room = true;
            state.store = store.into();
        });
        self.schedule_memory_probe(broker, cx);
    }

    #[cfg(feature = "std")]
    pub(crate) fn store_id(&self, broker: BrokerId) -> Option<&str> {
        self.brokers.get(broker).map(|state| &*state.store)
    }

    pub(crate) fn on_unready(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.change(broker, cx, |state| state.ready = false);
        self.homes.on_failed(broker, cx);
    }

    pub(crate) fn on_room(&mut self, broker: BrokerId, room: bool, cx: &mut Cx<'_>) {
        self.change(broker, cx, |state| state.room = room);
    }

    pub(crate) fn on_crowded(&mut self, broker: BrokerId, crowded: bool, cx: &mut Cx<'_>) {
        self.change(broker, cx, |state| state.crowded = crowded);
    }

    pub(crate) fn on_draining(&mut self, broker: BrokerId, draining: bool, cx: &mut Cx<'_>) {
        self.change(broker, cx, |state| state.draining = draining);
    }

    pub(crate) fn set_standby(&mut self, broker: BrokerId, standby: bool, cx: &mut Cx<'_>) {
        self.change(broker, cx, |state| state.standby = standby);
    }

    /// Records that a send was refused with `OOM` (`full`), or that a write succeeded.
    pub(crate) fn on_memory(&mut self, broker: BrokerId, full: bool, cx: &mut Cx<'_>) {
        let Some(state) = self.brokers.get_mut(broker) else { return };
        if full {
            let slot = *state.timer.get_or_insert_with(|| cx.timers.register(Timer::Memory(broker)));
            cx.timers.arm(slot, cx.now.mono + cx.config.timing.oom_probe);
        }
        let memory = if full { Memory::Full } else { Memory::Enough };
        self.change(broker, cx, |state| state.memory = memory);
    }

    pub(crate) fn is_memory_full(&self, broker: BrokerId) -> bool {
        self.brokers.get(broker).is_some_and(|state| state.memory != Memory::Enough)
    }

    /// Lets one message probe whether a full broker has free memory again.
    ///
    /// A keyed message must not be the probe, because later messages would overtake it if it were refused. If keys are
    /// in use, a `SET … NX` of the existing store id probes instead: it changes nothing, but a full server refuses it.
    pub(crate) fn on_memory_timer(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(state) = self.brokers.get(broker).filter(|state| state.memory != Memory::Enough) else {
            return;
        };
        if self.keyed && state.ready {
            let command = Command::words(["SET", crate::key::STORE, &state.store, "NX"]);
            cx.effect(Effect::Command { broker, command, route: Route::Memory });
            self.schedule_memory_probe(broker, cx);
        }
        self.change(broker, cx, |state| state.memory = Memory::Probe);
    }

    /// Schedules the next memory probe if the broker is still considered full.
    fn schedule_memory_probe(&self, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(state) = self.brokers.get(broker)
            && state.memory != Memory::Enough
            && let Some(slot) = state.timer
        {
            cx.timers.arm(slot, cx.now.mono + cx.config.timing.oom_probe);
        }
    }

    pub(crate) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.router.remove(broker);
        self.homes.forget(broker, cx);
        if let Some(slot) = self.brokers.remove(broker).and_then(|state| state.timer) {
            cx.timers.remove(slot);
        }
    }

    pub(crate) fn on_home_timer(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.homes.on_timer(broker, cx);
    }

    /// Whether key ownership or availability has changed.
    pub(crate) fn has_key_changes(&self) -> bool {
        self.homes.has_key_changes()
    }

    /// Takes the changes to keys since the previous call.
    pub(crate) fn take_key_changes(&mut self) -> Option<KeyChanges> {
        self.homes.take_key_changes()
    }

    /// Whether keys are waiting for this broker to return. It must not be forgotten until they have moved.
    pub(crate) fn waits_with_keys(&self, broker: BrokerId) -> bool {
        self.keyed && self.homes.is_unavailable(broker)
    }

    /// Whether messages with this key can be sent now.
    pub(crate) fn is_home_open(&self, key: u64) -> bool {
        self.homes.pick(key).is_some()
    }

    /// The home that a key would have without the unavailable brokers.
    pub(crate) fn next_home(&self, key: u64) -> Option<BrokerId> {
        self.homes.pick_among_open(key)
    }

    /// Whether the changes have moved `key` away from its home `from`.
    pub(crate) fn has_moved(&self, key: u64, from: BrokerId, changes: &KeyChanges) -> bool {
        self.homes.has_moved(key, from, changes)
    }

    /// Whether the changes move keys that are in use, as opposed to assigning them for the first time.
    pub(crate) fn moves_keys(&self, changes: &KeyChanges) -> bool {
        self.keyed
            && (!changes.left.is_empty() || (self.homes.len() > changes.joined.len() && !changes.joined.is_empty()))
    }

    /// A broker whose keys have moved in a way that ordered groups do not wait for, and how. Drains and timely joins are safe.
    pub(crate) fn unplanned_move(
        &self,
        changes: &KeyChanges,
        config: &Config,
        now: Mono,
    ) -> Option<(BrokerId, &'static str)> {
        let recent = now - config.timing.rehome_after.saturating_add(RECENT);
        let was_used = |state: &BrokerState, since: Mono| state.keyed_at.is_some_and(|at| at > since.max(recent));
        let has_failed = |left: &&(BrokerId, u64)| {
            let state = self.brokers.get(left.0).filter(|_| !self.homes.was_replaced(**left));
            state.is_some_and(|state| !state.draining && was_used(state, recent))
        };
        let is_late = |joined: &&BrokerId| {
            let deadline = changes.switched.iter().find(|(broker, _)| broker == *joined).map_or(recent, |(_, at)| *at);
            self.brokers.iter().any(|(other, state)| other != **joined && was_used(state, deadline))
        };
        let left =
            changes.left.iter().filter(has_failed).map(|(broker, _)| (*broker, "away from this unavailable broker"));
        let joined = changes
            .joined
            .iter()
            .filter(is_late)
            .map(|broker| (*broker, "to this broker, which was unavailable, draining or found late"));
        left.chain(joined).find(|(broker, _)| !changes.handed_over.contains(broker))
    }

    /// Whether `broker` is the key's home, available or not.
    pub(crate) fn is_home(&self, key: u64, broker: BrokerId) -> bool {
        self.homes.home(key) == Some(broker)
    }

    /// Whether the broker in `left` was the key's home before it lost its keys.
    pub(crate) fn was_home(&self, key: u64, left: (BrokerId, u64)) -> bool {
        self.homes.was_home(key, left)
    }

    /// Picks the broker for a message: the key's home, or the next in the rotation if there is no key. Returns `None`
    /// if this message has to wait; messages with other keys may still be sendable.
    pub(crate) fn pick(&mut self, key: Option<u64>, balancer: &mut Balancer, cx: &mut Cx<'_>) -> Option<BrokerId> {
        if let Some(key) = key {
            if !core::mem::replace(&mut self.keyed, true) {
                self.brokers.iter().for_each(|(broker, _)| self.schedule_memory_probe(broker, cx));
            }
            balancer.update_threshold(self.router.ready());
            let home = self.homes.pick(key)?;
            self.brokers.get_mut(home).into_iter().for_each(|state| state.keyed_at = Some(cx.now.mono));
            return Some(home);
        }
        let broker =
            if cx.mutant(Mutant::UnkeyedByHash) { self.homes.pick(0) } else { balancer.pick(self.router.ready(), cx) }?;
        self.spend_any_probe(broker, cx);
        Some(broker)
    }

    /// Whether the fleet is large enough that messages flushed together go to one broker.
    #[cfg(feature = "std")]
    pub(crate) fn has_many_brokers(&self) -> bool {
        self.router.has_many()
    }

    /// The brokers that can take a message without a key.
    pub(crate) fn available(&self) -> &[BrokerId] {
        self.router.ready()
    }

    /// Records that a message was assigned to `broker`, which may use up its memory probe.
    pub(crate) fn spend_any_probe(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if self.brokers.get(broker).is_some_and(|state| state.memory == Memory::Probe) {
            self.spend_probe(broker, cx);
        }
    }

    /// Takes the broker out of the rotation again after one probe message. The next probe is scheduled without waiting
    /// for the reply, which may never arrive.
    fn spend_probe(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.change(broker, cx, |state| state.memory = Memory::Full);
        self.schedule_memory_probe(broker, cx);
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn owns_timer(&self, broker: BrokerId, slot: TimerSlot) -> bool {
        self.brokers.get(broker).is_some_and(|state| state.timer == Some(slot))
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn owns_home_timer(&self, broker: BrokerId, slot: TimerSlot) -> bool {
        self.homes.owns_timer(broker, slot)
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn brokers(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.brokers.iter().map(|(broker, _)| broker)
    }

    /// Checks the rotation and the homes of keys against each broker's state.
    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn audit(&self) -> Result<(), alloc::string::String> {
        for broker in self.router.ready() {
            let fits = self.brokers.get(*broker).is_some_and(BrokerState::may_take_more);
            crate::audit::holds("rotation", fits, || alloc::format!("{broker:?} takes messages, and may not"))?;
        }
        let able = self.brokers.iter().filter(|(_, state)| state.may_take_more()).count();
        crate::audit::same("rotation", "brokers that take messages", self.router.len(), able)?;
        self.homes.audit(|broker| self.brokers.get(broker).is_some_and(BrokerState::may_take_keys))
    }

    fn change(&mut self, broker: BrokerId, cx: &mut Cx<'_>, how: impl FnOnce(&mut BrokerState)) {
        let Some(state) = self.brokers.get_mut(broker) else { return };
        how(state);
        if state.may_take_more() {
            self.router.add(broker);
        } else {
            self.router.remove(broker);
        }
        // Under strict placement a key never leaves its address.
        if state.standby && cx.config.placement != crate::config::Placement::Strict {
            self.homes.exclude(broker, cx);
        } else {
            self.homes.set_available(broker, state.may_take_keys(), cx);
        }
    }
}

#[cfg(test)]
mod tests;
