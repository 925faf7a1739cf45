//! Tracks departed brokers, which receive no sends but are read for as long as they are reachable.
//!
//! A `down` can be forged, and announcements can be lost on the way to one host while producers still hear them. So a
//! departure only takes the broker out of the send rotation: it may slow sends, but must not stop consumption. A process
//! that reads nothing forgets the broker once it has been empty for `Timing::drain`.
//!
//! A server with another store id counts as unreachable, because it may belong to another fleet (`engine/admission.rs`).
//!
//! An unreachable broker is forgotten at once if it was empty, and after `Timing::forget` otherwise. But one that sent no
//! `down` and outlived its departure is probably just unheard, so it is redialled for `Timing::drain`.

use core::time::Duration;

use crate::effect::{Cx, Effect, Timer};
use crate::id::{BrokerId, Table};
use crate::mutant::Mutant;
use crate::time::Mono;
use crate::timers::TimerSlot;

/// How often a departed broker is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A broker that is connected this long after its departure did not depart by failing: that would have timed out.
const OUTLIVED: Duration = Duration::from_secs(15);

/// The departed brokers.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    brokers: Table<BrokerId, Departure>,
}

#[derive(Debug)]
struct Departure {
    timer: TimerSlot,
    since: Mono,
    /// The broker was still connected [`OUTLIVED`] after its departure.
    has_outlived: bool,
    /// The broker has outlived its departure, and was empty when it was last connected.
    is_idle: bool,
    /// Since when the broker has been empty.
    empty_since: Option<Mono>,
    /// Since when the broker has been unreachable.
    closed_since: Option<Mono>,
}

/// The state of a departed broker at one check.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct DepartureStatus {
    pub(crate) connected: bool,
    /// The broker has no unread messages, no in-flight messages and no unanswered commands.
    pub(crate) empty: bool,
    /// The process has a consumer, a responder or a listener.
    pub(crate) is_read: bool,
    /// The broker departed with a `down`, not by silence.
    pub(crate) has_withdrawn: bool,
}

impl Departures {
    pub(crate) fn leave(&mut self, broker: BrokerId, cx: &mut Cx<'_>) {
        if self.brokers.get(broker).is_none() {
            let timer = cx.timers.register(Timer::Departure(broker));
            cx.timers.arm(timer, cx.now.mono + CHECK_INTERVAL);
            let since = cx.now.mono;
            let departure =
                Departure { timer, since, has_outlived: false, is_idle: false, empty_since: None, closed_since: None };
            self.brokers.insert(broker, departure);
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

    /// Whether a broker was empty and reachable long after its departure. Losing it then needs no warning.
    pub(crate) fn is_idle(&self, broker: BrokerId) -> bool {
        self.brokers.get(broker).is_some_and(|departure| departure.is_idle)
    }

    /// Forgets the broker if that is due. Returns whether it has been empty for so long that it may be forgotten to make
    /// room for another.
    pub(crate) fn check(&mut self, broker: BrokerId, status: DepartureStatus, cx: &mut Cx<'_>) -> bool {
        let Some(departure) = self.brokers.get_mut(broker) else { return false };
        let now = cx.now.mono;
        cx.timers.arm(departure.timer, now + CHECK_INTERVAL);
        let timing = &cx.config.timing;
        let (done, is_spare) = if status.connected {
            departure.closed_since = None;
            departure.empty_since = status.empty.then(|| departure.empty_since.unwrap_or(now));
            departure.has_outlived = now.since(departure.since) >= OUTLIVED;
            departure.is_idle = status.empty && departure.has_outlived;
            let is_spare = departure.empty_since.is_some_and(|since| now.since(since) >= timing.drain);
            ((is_spare && !status.is_read) || (status.empty && cx.mutant(Mutant::EmptyForgotten)), is_spare)
        } else {
            // The last check may have coincided with a poll or a message that has ended since.
            departure.is_idle |= status.empty && departure.has_outlived;
            let patience = match (departure.is_idle, status.empty) {
                (true, _) if status.is_read && !status.has_withdrawn => timing.drain,
                (_, true) => Duration::ZERO,
                (_, false) => timing.forget,
            };
            // A withdrawn broker that is not empty after all deserves a warning.
            departure.is_idle &= status.empty || !status.has_withdrawn;
            (now.since(*departure.closed_since.get_or_insert(now)) >= patience, departure.is_idle)
        };
        if done {
            cx.effect(Effect::Forget(broker));
        }
        is_spare
    }
}
