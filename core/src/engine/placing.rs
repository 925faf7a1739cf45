//! Assigns waiting sends and calls to brokers.

use super::Engine;
use crate::config::Placement;
use crate::diagnostic::Diagnostic;
use crate::effect::Route;
use crate::id::{BrokerId, OpId};
use crate::machine::placement::KeyChanges;
use crate::mutant::Mutant;
use crate::output::{Event, KeysMoved, Output, Warning};

impl Engine {
    /// Sets where the rotation of sends starts. Otherwise processes that send one message would all choose the same broker.
    #[cfg(feature = "std")]
    pub(crate) fn start_rotations_at(&mut self, first: u16) {
        self.producer.start_rotations_at(first.into());
    }

    /// The number of brokers that take sends, or `None` if there is none or an operation is unfinished.
    #[cfg(feature = "std")]
    pub(crate) fn idle_brokers(&self) -> Option<core::num::NonZeroUsize> {
        self.brokers.placement.available().len().try_into().ok().filter(|_| self.producer.is_idle())
    }

    /// Assigns waiting sends to brokers and emits their commands.
    pub(super) fn place_waiting(&mut self) {
        let mut no_broker = false;
        loop {
            if self.brokers.placement.has_key_changes() || self.producer.has_free_keys() {
                self.follow_keys();
            }
            let Some((op, key)) = self.producer.next_waiting() else { break };
            let (placement, balancer, mut cx) = self.lend_placement_of_sends();
            let Some(broker) = placement.pick(key, balancer, &mut cx).or_else(|| self.substitute_home(op, key?)) else {
                if key.is_some() {
                    // Only this key is blocked. Other keys may belong to available brokers.
                    self.producer.hold(op);
                    continue;
                }
                no_broker = true;
                break;
            };
            let (producer, mut cx) = self.lend_producer();
            // Sends and their replies are the hot path, so the engine passes them on directly. Queueing them as effects
            // would add about 5 % to the cost of a send.
            if let Some(command) = producer.place(op, broker, &mut cx) {
                // Route first the commands that must precede this one, such as the topic's registration.
                self.route();
                let (links, mut cx) = self.lend_links();
                links.send(broker, command, Route::Op(op), &mut cx);
                let (producer, mut cx) = self.lend_producer();
                producer.on_sent(op, broker, &mut cx);
            }
            self.route();
            if self.config.is_mutant(Mutant::OnePerFlush) {
                break;
            }
        }
        if self.producer.take_held() || no_broker {
            let (producer, mut cx) = self.lend_producer();
            producer.wait(&mut cx);
            // Fail the operations whose wait time is zero.
            producer.on_deadline(&mut cx);
        }
    }

    /// The broker for a scheduled name whose home is unavailable. Under strict placement, a name waits like a key.
    #[cold]
    fn substitute_home(&self, op: OpId, hash: u64) -> Option<BrokerId> {
        let may_move = self.producer.is_placed_by_name(op) && self.config.placement != Placement::Strict;
        may_move.then(|| self.brokers.placement.next_home(hash))?
    }

    /// Assigns waiting service calls to brokers.
    pub(super) fn place_calls(&mut self) {
        while self.caller.has_waiting() {
            let (placement, caller, mut cx) = self.lend_placement_of_calls();
            let Some(broker) = caller.pick(placement.available(), &cx) else { break };
            placement.spend_any_probe(broker, &mut cx);
            caller.place(broker, &mut cx);
            self.route();
        }
        let (caller, mut cx) = self.lend_caller();
        caller.send(&mut cx);
        self.route();
    }

    /// Redials the unavailable members sooner if a send or a call has found no broker.
    #[cold]
    pub(super) fn hurry_dials(&mut self) {
        if self.producer.is_waiting() || self.caller.has_waiting() {
            let (links, fleet, mut cx) = self.lend_links_of_fleet();
            links.hurry(|broker| !fleet.is_leaving(broker), &mut cx);
        }
    }

    /// Holds back the messages of keys that are moving, and releases those whose broker is available.
    fn follow_keys(&mut self) {
        let news = self.brokers.placement.take_key_changes();
        if let Some(news) = &news {
            let placement = &self.brokers.placement;
            if !self.config.is_mutant(Mutant::MovedKeysOvertake) {
                self.producer.hold_moved(|key, from| placement.has_moved(key, from, news));
            }
            if placement.moves_keys(news) {
                self.tell_of_moved_keys(news);
            }
        }
        let placement = &self.brokers.placement;
        self.producer.release_keys(news.is_some_and(|news| news.opened), |key| placement.is_home_open(key));
    }

    /// Emits one `KeysMoved` warning per broker, covering all its keys.
    fn tell_of_moved_keys(&mut self, news: &KeyChanges) {
        let placement = &self.brokers.placement;
        let left = news.left.iter().map(|left| {
            let waiting = self.producer.waiting_keys(|key| placement.was_home(key, *left));
            (left.0, KeysMoved::Away, waiting)
        });
        let joined = news.joined.iter().map(|joined| {
            let waiting = self.producer.waiting_keys(|key| placement.is_home(key, *joined));
            (*joined, KeysMoved::There, waiting)
        });
        for (broker, moved, (keys, messages)) in left.chain(joined).filter(|(of, ..)| !news.handed_over.contains(of)) {
            if let Some(broker) = self.brokers.fleet.address(broker).cloned() {
                let warning = Warning::KeysMoved { broker, moved, keys, messages };
                self.out.push_back(Output::Event(Event::Warning(warning.into())));
            }
        }
        if let Some((broker, how)) = placement.unplanned_move(news, &self.config, self.now.mono) {
            let address = self.brokers.fleet.address(broker).cloned();
            let message =
                alloc::format!("keys have moved {how}, so ordered groups may handle their newer messages first");
            self.lend_placement().1.report(Diagnostic::order_at_risk(message).with_broker(address));
        }
    }
}
