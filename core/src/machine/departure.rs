//! Tracks departed brokers, which receive no sends but are read until they are empty.
//!
//! A `down` can be forged and announcements can be lost, so a departure only takes the broker out of the send rotation:
//! it may slow sends, but must not stop consumption. The exception is a departed broker that is also unreachable and
//! whose store has appeared at another address. The engine does not wait for that broker to return.

use core::time::Duration;

use crate::effect::{Cx, Effect, Timer};
use crate::id::{BrokerId, Table};
use crate::time::Mono;
use crate::timers::TimerSlot;

/// How often a departed broker is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The departed brokers.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    brokers: Table<BrokerId, Departure>,
}

#[derive(Debug)]
struct Departure {
    timer: TimerSlot,
    /// Since when the broker has been empty.
    empty_since: Option<Mono>,
    /// Since when the broker has been unreachable while not empty.
    closed_since: Option<Mono>,
}

/// The state of a departed broker at one check.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DepartureStatus {
    pub(crate) connected: bool,
    /// The broker has no unread messages, no in-flight messages and no unanswered commands.
    pub(crate) empty: bool,
}

impl Departures {
    pub(crate) fn leave(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if self.brokers.get(broker).is_none() {
            let timer = cx.timers.register(Timer::Departure(broker));
            cx.timers.arm(timer, cx.now.mono + CHECK_INTERVAL);
            self.brokers.insert(broker, Departure { timer, empty_since: None, closed_since: None });
        }
    }

    pub(crate) fn remove_broker(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if let Some(departure) = self.brokers.remove(broker) {
            cx.timers.remove(departure.timer);
        }
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn owns_timer(&self, broker: BrokerId, slot: TimerSlot) -> bool {
        self.brokers.get(broker).is_some_and(|departure| departure.timer == slot)
    }

    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn brokers(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.brokers.iter().map(|(broker, _)| broker)
    }

    pub(crate) fn check(&mut self, broker: BrokerId, status: DepartureStatus, cx: &mut Cx<'_>) {
        let Some(departure) = self.brokers.get_mut(broker) else { return };
        let now = cx.now.mono;
        cx.timers.arm(departure.timer, now + CHECK_INTERVAL);
        let timing = &cx.config.timing;
        let done = match (status.connected, status.empty) {
            (true, true) => now.since(*departure.empty_since.get_or_insert(now)) >= timing.drain,
            (true, false) => {
                departure.empty_since = None;
                departure.closed_since = None;
                false
            }
            (false, true) => true,
            (false, false) => now.since(*departure.closed_since.get_or_insert(now)) >= timing.forget,
        };
        if done {
            cx.effect(Effect::Forget(broker));
        }
    }
}
