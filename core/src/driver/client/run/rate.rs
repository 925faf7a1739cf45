//! The rate limit of one consumer: spaces the starts of handlers, and keeps prefetch to what starts soon.
//!
//! Handles have no clock, so a [`Pacer`] asks the driver for a timer after each *step*: one start, or several at rates
//! that are too high for a timer each. The driver measures from the time at which it receives the request, so a consumer
//! saves up no starts while it is idle or busy.

use core::fmt;
use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;

use crate::driver::message::{Completion, Mailbox, Promise, Queue, ToDriver};
use crate::op::Prefetch;
use crate::sync::Arc;
use crate::time::Mono;

/// Rates are counted in millionths of a message per second.
const ONE: u64 = 1_000_000;
/// Higher rates are reduced to this, which no consumer reaches.
const MAX_RATE: u64 = 1_000_000_000 * ONE;
/// The shortest step. Timers have a resolution of about a millisecond.
const MIN_STEP: Duration = Duration::from_millis(5);
/// Steps shorter than this make up for late timers. In longer ones the delay is negligible, and one extra start in a
/// second would not be.
const SHORT_STEP: Duration = Duration::from_millis(50);
/// The most delay that a short step makes up for.
const CATCH_UP: Duration = Duration::from_millis(10);
/// Messages are fetched this long before they may start, so that the time of a read does not lower the rate.
const LEAD: Duration = Duration::from_millis(100);

/// The error of [`Group::rate`](crate::driver::Group::rate): the rate is zero, negative, too small or not finite.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct InvalidRate(f64);

impl fmt::Display for InvalidRate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid rate {:?}: use a finite number of messages per second, at least 0.000001", self.0)
    }
}

impl core::error::Error for InvalidRate {}

/// A valid number of messages per second, in millionths.
#[derive(Clone, Copy, Debug)]
pub(in crate::driver) struct Rate(u64);

impl Rate {
    pub(in crate::driver) fn new(per_second: f64) -> Result<Self, InvalidRate> {
        let millionths = per_second * ONE as f64;
        if per_second.is_finite() && millionths >= 1.0 {
            Ok(Self((millionths.round() as u64).min(MAX_RATE)))
        } else {
            Err(InvalidRate(per_second))
        }
    }

    /// The largest batch size up to `max` at which whole batches add up to about one second's messages.
    pub(in crate::driver) fn batch_size(self, max: u32) -> u32 {
        let batches = self.0.div_ceil(u64::from(max) * ONE);
        saturate(self.0 / (batches * ONE)).max(1)
    }

    /// The pace of handlers that take up to `batch` messages each. A smaller batch counts as a full one, or a second
    /// could contain more messages than the rate allows.
    pub(in crate::driver) fn pace(self, batch: u32) -> Pace {
        let starts = if batch > 1 { (self.0 / (u64::from(batch) * ONE)).max(1) * ONE } else { self.0 };
        let starts_in = |time: Duration| (starts * time.as_millis() as u64).div_ceil(1_000 * ONE);
        let per_step = starts_in(MIN_STEP);
        Pace {
            starts: saturate(per_step),
            step: Duration::from_micros((per_step * ONE * 1_000_000).div_ceil(starts)),
            batch,
            ahead: saturate(starts_in(LEAD)).saturating_mul(batch),
        }
    }
}

/// A rate, divided into steps.
#[derive(Clone, Copy, Debug)]
pub(in crate::driver) struct Pace {
    /// Handler starts per step.
    starts: u32,
    step: Duration,
    /// The most messages per start.
    batch: u32,
    /// The messages that start within [`LEAD`], rounded up to whole starts.
    ahead: u32,
}

impl Pace {
    /// The prefetch settings of a consumer that has not started a handler.
    pub(in crate::driver) fn limit(self, prefetch: Prefetch) -> Prefetch {
        prefetch.paced(0, self.ahead)
    }
}

/// Decides when a consumer may start its next handler.
pub(in crate::driver) struct Pacer {
    pace: Pace,
    inbox: Arc<Mailbox>,
    /// The starts that remain in this step.
    permits: u32,
    /// The deadline of the last timer.
    since: Mono,
    /// Runs while there are no permits.
    timer: Option<Promise>,
    /// The timer ends [`LEAD`] before the next step, and nothing is fetched until then.
    pauses_fetch: bool,
}

impl Pacer {
    pub(in crate::driver) fn new(pace: Pace, inbox: &Arc<Mailbox>) -> Self {
        Self { pace, inbox: Arc::clone(inbox), permits: pace.starts, since: Mono(0), timer: None, pauses_fetch: false }
    }

    /// Resolves when a handler may start.
    pub(in crate::driver) fn poll_permit(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // At most two timers follow each other.
        while let Some(timer) = &mut self.timer {
            // The promise also resolves if the driver has stopped; the queue then ends the consumer.
            if let Ok(Completion::Timer(deadline)) = ready!(Pin::new(timer).poll(cx)) {
                self.since = deadline;
            }
            if core::mem::take(&mut self.pauses_fetch) {
                self.start_timer(LEAD, Duration::MAX);
            } else {
                (self.timer, self.permits) = (None, self.pace.starts);
            }
        }
        Poll::Ready(())
    }

    /// The messages that may start now. If there are none, the task is woken when there are.
    pub(in crate::driver) fn poll_room(&mut self, cx: &mut Context<'_>) -> usize {
        if self.poll_permit(cx).is_ready() { self.permits.saturating_mul(self.pace.batch) as usize } else { 0 }
    }

    /// Whether the last poll or start left no permit.
    pub(in crate::driver) fn is_waiting(&self) -> bool {
        self.timer.is_some()
    }

    /// Uses the permit that [`poll_permit`](Self::poll_permit) reported.
    pub(in crate::driver) fn on_start(&mut self) {
        self.permits = self.permits.saturating_sub(1);
        if self.permits == 0 {
            let step = self.pace.step;
            self.pauses_fetch = step > LEAD;
            let after = if self.pauses_fetch { step - LEAD } else { step };
            self.start_timer(after, if step < SHORT_STEP { CATCH_UP } else { Duration::ZERO });
        }
    }

    /// `prefetch`, limited to the messages of `handlers` running handlers and those that may start soon.
    pub(in crate::driver) fn limit(&self, prefetch: Prefetch, handlers: u32) -> Prefetch {
        prefetch.paced(handlers.saturating_mul(self.pace.batch), if self.pauses_fetch { 0 } else { self.pace.ahead })
    }

    fn start_timer(&mut self, after: Duration, catch_up: Duration) {
        let since = self.since;
        self.timer = Some(self.inbox.push_with_ticket(|ticket| ToDriver::WakeAfter { since, catch_up, after, ticket }));
    }
}

/// Replaces a subscription's `current` prefetch settings, and informs the driver if they differ.
pub(in crate::driver) fn update_prefetch(current: &mut Prefetch, prefetch: Prefetch, queue: &Queue, inbox: &Mailbox) {
    if prefetch != *current
        && let Some(sub) = queue.sub()
    {
        *current = prefetch;
        // If the driver is gone, the queue ends.
        let _ = inbox.push(ToDriver::Prefetch { sub, prefetch });
    }
}

fn saturate(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_positive_finite_rates_are_valid() {
        for bad in [0.0, -0.0, -1.0, 1e-7, f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            assert!(Rate::new(bad).is_err(), "{bad}");
        }
        for (rate, starts, step_us) in [
            (0.000_001, 1, 1_000_000_000_000),
            (0.5, 1, 2_000_000),
            (3.0, 1, 333_334),
            (200.0, 1, 5_000),
            (201.0, 2, 9_951),
            (f64::MAX, 5_000_000, 5_000),
        ] {
            let pace = Rate::new(rate).unwrap().pace(1);
            assert_eq!((pace.starts, pace.step.as_micros()), (starts, step_us), "{rate}");
        }
    }

    #[test]
    fn the_batches_of_one_second_stay_within_the_rate() {
        for per_second in [1u32, 2, 3, 10, 15, 99, 1_001, 50_000] {
            for max in [1, 2, 10, 500, u32::MAX] {
                let rate = Rate::new(per_second.into()).unwrap();
                let size = rate.batch_size(max);
                let pace = rate.pace(size);
                let messages = u128::from(size * pace.starts) * 1_000_000 / (pace.step.as_micros() - 1);
                let expected = u128::from(per_second) * 9 / 10..=u128::from(per_second) * 1_001 / 1_000;
                assert!(size <= max && expected.contains(&messages), "{per_second} {max}: {pace:?}");
            }
        }
    }
}
