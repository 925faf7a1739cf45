//! Detects that slow handlers hold so much of `in_flight` that the rest no longer covers every stream.
//!
//! Credit then counts as [scarce](super::credit). Otherwise the rest would stay unused, or reserved for empty streams, while
//! a free handler waits beside a backlog.

use core::time::Duration;

use super::{Consumer, Task};
use crate::effect::Cx;
use crate::mutant::Mutant;
use crate::time::Mono;

/// How long a shortage may last before the readers react. Fast handlers return their credit sooner.
const PATIENCE: Duration = Duration::from_millis(2);
/// How long credit stays scarce while it barely covers the streams, because each change costs commands on every broker.
const LINGER: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Shortage {
    state: State,
    /// The time of the last flush that was planned.
    wake_at: Mono,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    None,
    /// The shortage counts from this time on.
    Begun(Mono),
    /// Credit is scarce until this time at most.
    Lasting(Mono),
}

impl Shortage {
    pub(super) fn is_lasting(&self) -> bool {
        matches!(self.state, State::Lasting(_))
    }
}

impl Consumer {
    /// Updates the shortage before credit is allocated.
    pub(super) fn update_shortage(&mut self, cx: &mut Cx<'_>) {
        let (now, held, streams) = (cx.now.mono, self.credit.held(), self.dirty.streams);
        let left = self.spec.in_flight.saturating_sub(held);
        self.shortage.state = match self.shortage.state {
            State::Lasting(_) if left < streams => State::Lasting(now + LINGER),
            State::Lasting(until) if left / 2 < streams && now < until => State::Lasting(until),
            _ if left >= streams || held >= self.total_credit() || self.total_credit() < streams => State::None,
            _ if cx.mutant(Mutant::ShortageIgnored) => State::None,
            State::Begun(due) if due <= now => State::Lasting(now + LINGER),
            State::Begun(due) => State::Begun(due),
            State::None | State::Lasting(_) => State::Begun(now + PATIENCE),
        };
        if let State::Begun(due) = self.shortage.state
            && self.shortage.wake_at <= now
        {
            self.shortage.wake_at = due;
            self.plan(due, Task::Flush, cx);
        }
    }
}
