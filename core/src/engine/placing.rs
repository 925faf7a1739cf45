//! Finding brokers for what waits for one.

use super::Engine;
use crate::effect::Route;
use crate::machine::placement::News;
use crate::mutant::Mutant;
use crate::output::{Event, KeysMoved, Output, Warning};

impl Engine {
    /// Finds brokers for what waits for one.
    pub(super) fn place_waiting(&mut self) {
        let mut nobody = false;
        loop {
            if self.brokers.placement.has_news() || self.producer.has_free_keys() {
                self.follow_keys();
            }
            let Some((op, key)) = self.producer.next_waiting() else { break };
            let (placement, mut cx) = self.lend_placement();
            let Some(broker) = placement.pick(key, &mut cx) else {
                if key.is_some() {
                    // Other keys have other homes.
                    self.producer.hold(op);
                    continue;
                }
                nobody = true;
                break;
            };
            let (producer, mut cx) = self.lend_producer();
            // Not by way of an effect: this is what happens most.
            if let Some(command) = producer.place(op, broker, &mut cx) {
                // What the broker is to know before.
                self.route();
                let (links, mut cx) = self.lend_links();
                links.send(broker, command, Route::Op(op), &mut cx);
                let (producer, mut cx) = self.lend_producer();
                producer.on_gone_out(op, broker, &mut cx);
            }
            self.route();
            if self.config.is_mutant(Mutant::OnePerFlush) {
                break;
            }
        }
        if self.producer.take_held() || nobody {
            let (producer, mut cx) = self.lend_producer();
            producer.wait(&mut cx);
            // Some may have no time to wait at all.
            producer.on_deadline(&mut cx);
        }
    }

    /// Finds brokers for calls that wait for one.
    pub(super) fn place_calls(&mut self) {
        while self.caller.has_waiting() {
            self.brokers.placement.skip_for_call(|broker| self.caller.is_unreadable(broker, self.now.mono));
            let (placement, mut cx) = self.lend_placement();
            let Some(broker) = placement.pick_for_call(&mut cx) else { break };
            let (caller, mut cx) = self.lend_caller();
            caller.place(broker, &mut cx);
            self.route();
        }
        let (caller, mut cx) = self.lend_caller();
        caller.send(&mut cx);
        self.route();
    }

    /// Has messages of a key wait while it moves, and go on where they can.
    fn follow_keys(&mut self) {
        let news = self.brokers.placement.take_news();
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
        self.producer.call_lines(news.is_some_and(|news| news.opened), |key| placement.is_home_open(key));
    }

    /// One event for all keys of a broker.
    fn tell_of_moved_keys(&mut self, news: &News) {
        let placement = &self.brokers.placement;
        let left = news.left.iter().map(|left| {
            let waiting = self.producer.waiting_keys(|key| placement.was_home(key, *left));
            (left.0, KeysMoved::Away, waiting)
        });
        let joined = news.joined.iter().map(|joined| {
            let waiting = self.producer.waiting_keys(|key| placement.is_home(key, *joined));
            (*joined, KeysMoved::There, waiting)
        });
        for (broker, moved, (keys, messages)) in left.chain(joined) {
            if let Some(broker) = self.brokers.fleet.address(broker).cloned() {
                let warning = Warning::KeysMoved { broker, moved, keys, messages };
                self.out.push_back(Output::Event(Event::Warning(warning.into())));
            }
        }
    }
}
