//! Which brokers may be sent to: ready, present, with room on the lane and in memory.

mod homes;

use self::homes::Homes;
pub(crate) use self::homes::News;
#[cfg(feature = "std")]
use alloc::sync::Arc;

use bytes::Bytes;

use crate::command::Command;
use crate::effect::{Cx, Effect, Route, Timer};
use crate::id::{BrokerId, Table};
use crate::mutant::Mutant;
use crate::router::Router;
use crate::timers::TimerSlot;

/// The router, and what keeps a broker out of it.
#[derive(Debug, Default)]
pub(crate) struct Placement {
    router: Router,
    /// Where keys have their homes: a full lane does not move them.
    homes: Homes,
    /// Where calls are in their rotation: whoever sends a message after each call would send all of them to one broker.
    next_call: usize,
    /// Some message had a key.
    keyed: bool,
    brokers: Table<BrokerId, Standing>,
}

#[derive(Debug)]
struct Standing {
    present: bool,
    ready: bool,
    room: bool,
    /// Enough messages wait for its word on their topic.
    crowded: bool,
    /// It is being emptied for good.
    draining: bool,
    /// Another broker with the same store id is in use.
    standby: bool,
    memory: Memory,
    /// The name of its data set.
    store: Arc<str>,
    timer: Option<TimerSlot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Memory {
    Enough,
    /// The last send was refused for lack of it.
    Full,
    /// One send may find out whether it still is.
    Probe,
}

impl Standing {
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
    /// A new member, by its address.
    pub(crate) fn join(&mut self, broker: BrokerId, address: &str, cx: &Cx<'_>) {
        let store = "".into();
        let standing = Standing {
            present: true,
            ready: false,
            room: true,
            crowded: false,
            draining: false,
            standby: false,
            memory: Memory::Enough,
            store,
            timer: None,
        };
        self.brokers.insert(broker, standing);
        self.homes.join(broker, address, cx);
    }

    pub(crate) fn set_present(&mut self, broker: BrokerId, present: bool, cx: &mut Cx<'_>) {
        self.change(broker, cx, |standing| standing.present = present);
        if !present {
            self.homes.on_failed(broker, cx);
        }
    }

    /// Records where a handshake has succeeded. Call it before [`Self::on_ready`].
    pub(crate) fn on_address(&mut self, broker: BrokerId, address: &str, store: &str, cx: &mut Cx<'_>) {
        self.homes.on_address(broker, address, store, cx);
    }

    /// `store` names the data set: the same one keeps its keys wherever it is reached.
    pub(crate) fn on_ready(&mut self, broker: BrokerId, store: &str, cx: &mut Cx<'_>) {
        self.homes.name(broker, store, cx);
        self.change(broker, cx, |standing| {
            standing.ready = true;
            standing.room = true;
            standing.store = store.into();
        });
        self.ask_for_memory(broker, cx);
    }

    pub(crate) fn on_unready(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.change(broker, cx, |standing| standing.ready = false);
        self.homes.on_failed(broker, cx);
    }

    pub(crate) fn on_room(&mut self, broker: BrokerId, room: bool, cx: &mut Cx<'_>) {
        self.change(broker, cx, |standing| standing.room = room);
    }

    pub(crate) fn on_crowded(&mut self, broker: BrokerId, crowded: bool, cx: &mut Cx<'_>) {
        self.change(broker, cx, |standing| standing.crowded = crowded);
    }

    pub(crate) fn on_draining(&mut self, broker: BrokerId, draining: bool, cx: &mut Cx<'_>) {
        self.change(broker, cx, |standing| standing.draining = draining);
    }

    pub(crate) fn set_standby(&mut self, broker: BrokerId, standby: bool, cx: &mut Cx<'_>) {
        self.change(broker, cx, |standing| standing.standby = standby);
    }

    /// A send was refused for lack of memory, or one went through.
    pub(crate) fn on_memory(&mut self, broker: BrokerId, full: bool, cx: &mut Cx<'_>) {
        let Some(standing) = self.brokers.get_mut(broker) else { return };
        if full {
            let slot = *standing.timer.get_or_insert_with(|| cx.timers.register(Timer::Memory(broker)));
            cx.timers.arm(slot, cx.now.mono + cx.config.timing.oom_probe);
        }
        let memory = if full { Memory::Full } else { Memory::Enough };
        self.change(broker, cx, |standing| standing.memory = memory);
    }

    pub(crate) fn is_memory_full(&self, broker: BrokerId) -> bool {
        self.brokers.get(broker).is_some_and(|standing| standing.memory != Memory::Enough)
    }

    /// One message may find out whether there is memory again. Messages with a key must not: the next ones would overtake
    /// it. So where there are any, a command that changes nothing is refused, or not, in their place.
    pub(crate) fn on_memory_timer(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        let Some(standing) = self.brokers.get(broker).filter(|standing| standing.memory != Memory::Enough) else {
            return;
        };
        if self.keyed && standing.ready {
            let words =
                ["SET", crate::key::STORE, &standing.store, "NX"].map(|word| Bytes::copy_from_slice(word.as_bytes()));
            cx.effect(Effect::Command { broker, command: Command::Raw(words.into()), route: Route::Memory });
            self.ask_for_memory(broker, cx);
        }
        self.change(broker, cx, |standing| standing.memory = Memory::Probe);
    }

    /// Looks after a moment whether a broker that was full still is.
    fn ask_for_memory(&self, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(standing) = self.brokers.get(broker)
            && standing.memory != Memory::Enough
            && let Some(slot) = standing.timer
        {
            cx.timers.arm(slot, cx.now.mono + cx.config.timing.oom_probe);
        }
    }

    pub(crate) fn forget(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.router.remove(broker);
        self.homes.forget(broker, cx);
        if let Some(slot) = self.brokers.remove(broker).and_then(|standing| standing.timer) {
            cx.timers.remove(slot);
        }
    }

    pub(crate) fn on_home_timer(&mut self, broker: BrokerId, cx: &Cx<'_>) {
        self.homes.on_timer(broker, cx);
    }

    /// Whether anything has changed for keys.
    pub(crate) fn has_news(&self) -> bool {
        self.homes.has_news()
    }

    /// What has changed for keys since this was last asked for.
    pub(crate) fn take_news(&mut self) -> Option<News> {
        self.homes.take_news()
    }

    /// Whether messages of its keys wait for a broker to come back: it must not be forgotten before they go elsewhere.
    pub(crate) fn waits_with_keys(&self, broker: BrokerId) -> bool {
        self.keyed && self.homes.is_away(broker)
    }

    /// Whether messages of this key can be sent now.
    pub(crate) fn is_home_open(&self, key: u64) -> bool {
        self.homes.pick(key).is_some()
    }

    /// Whether the key's home has moved from there with these changes.
    pub(crate) fn has_moved(&self, key: u64, from: BrokerId, news: &News) -> bool {
        self.homes.has_moved(key, from, news)
    }

    /// Whether these changes move keys of messages, and do not only say where they are at the beginning.
    pub(crate) fn moves_keys(&self, news: &News) -> bool {
        self.keyed && (!news.left.is_empty() || (self.homes.len() > news.joined.len() && !news.joined.is_empty()))
    }

    /// Whether the key's home is there, open or not.
    pub(crate) fn is_home(&self, key: u64, broker: BrokerId) -> bool {
        self.homes.home(key) == Some(broker)
    }

    /// Whether the key's home was there, before its keys went to others.
    pub(crate) fn was_home(&self, key: u64, left: (BrokerId, u64)) -> bool {
        self.homes.was_home(key, left)
    }

    /// The rotation begins anew: only a planted fault asks for it.
    pub(crate) fn restart(&mut self) {
        self.router.restart();
    }

    /// The broker for the next message: in turn, or the key's home. None while nobody can take it; other keys have other
    /// homes.
    pub(crate) fn pick(&mut self, key: Option<u64>, cx: &mut Cx<'_>) -> Option<BrokerId> {
        if let Some(key) = key {
            if !core::mem::replace(&mut self.keyed, true) {
                self.brokers.iter().for_each(|(broker, _)| self.ask_for_memory(broker, cx));
            }
            return self.homes.pick(key);
        }
        let broker = if cx.mutant(Mutant::UnkeyedByHash) {
            self.homes.pick(0)
        } else if cx.mutant(Mutant::RunForGood) {
            self.router.latest().or_else(|| self.router.pick())
        } else {
            self.router.pick()
        }?;
        self.spend_any_probe(broker, cx);
        Some(broker)
    }

    /// Whether one gets what leaves together, because there are many.
    #[cfg(feature = "std")]
    pub(crate) fn has_many_brokers(&self) -> bool {
        self.router.has_many()
    }

    /// What a broker was sent has left.
    pub(crate) fn on_written(&mut self, broker: BrokerId) {
        self.router.close(broker);
    }

    /// Advances the rotation of calls past the brokers to avoid. If all are to be avoided, it stays where it was.
    pub(crate) fn skip_for_call(&mut self, avoid: impl Fn(BrokerId) -> bool) {
        for _ in 0..self.router.len() {
            let mut next = self.next_call;
            if !self.router.pick_by(&mut next).is_some_and(&avoid) {
                return;
            }
            self.next_call = next;
        }
    }

    /// The broker for the next call, in turn.
    pub(crate) fn pick_for_call(&mut self, cx: &mut Cx<'_>) -> Option<BrokerId> {
        let broker = self.router.pick_by(&mut self.next_call)?;
        self.spend_any_probe(broker, cx);
        Some(broker)
    }

    fn spend_any_probe(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if self.brokers.get(broker).is_some_and(|standing| standing.memory == Memory::Probe) {
            self.spend_probe(broker, cx);
        }
    }

    /// A probe is a single message: until its answer, the broker stays out. The next probe does not wait for that
    /// answer, which may never come.
    fn spend_probe(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        self.change(broker, cx, |standing| standing.memory = Memory::Full);
        self.ask_for_memory(broker, cx);
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn owns_timer(&self, broker: BrokerId, slot: TimerSlot) -> bool {
        self.brokers.get(broker).is_some_and(|standing| standing.timer == Some(slot))
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn owns_home_timer(&self, broker: BrokerId, slot: TimerSlot) -> bool {
        self.homes.owns_timer(broker, slot)
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn brokers(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.brokers.iter().map(|(broker, _)| broker)
    }

    /// Compares the rotation and the homes of keys with what is known of each broker.
    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn audit(&self) -> Result<(), alloc::string::String> {
        for broker in self.router.ready() {
            let fits = self.brokers.get(*broker).is_some_and(Standing::may_take_more);
            crate::audit::holds("rotation", fits, || alloc::format!("{broker:?} takes messages, and may not"))?;
        }
        let able = self.brokers.iter().filter(|(_, standing)| standing.may_take_more()).count();
        crate::audit::same("rotation", "brokers that take messages", self.router.len(), able)?;
        self.homes.audit(|broker| self.brokers.get(broker).is_some_and(Standing::may_take_keys))
    }

    fn change(&mut self, broker: BrokerId, cx: &mut Cx<'_>, how: impl FnOnce(&mut Standing)) {
        let Some(standing) = self.brokers.get_mut(broker) else { return };
        how(standing);
        if standing.may_take_more() {
            self.router.add(broker);
        } else {
            self.router.remove(broker);
        }
        // Under strict placement a key never leaves its address.
        if standing.standby && cx.config.placement != crate::config::Placement::Strict {
            self.homes.exclude(broker, cx);
        } else {
            self.homes.set_able(broker, standing.may_take_keys(), cx);
        }
    }
}

#[cfg(test)]
mod tests;
