use alloc::vec;
use alloc::vec::Vec;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use super::{Alarm, Timer};
use crate::driver::net::Alarm as _;
use crate::time::Mono;

/// A timer that rings when the test says so.
#[derive(Default)]
struct Own {
    /// What it was set to, each time.
    set: Vec<Duration>,
    rings: bool,
}

impl Timer for Own {
    fn set(&mut self, after: Duration) {
        self.set.push(after);
        self.rings = false;
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<()> {
        if self.rings { Poll::Ready(()) } else { Poll::Pending }
    }
}

#[test]
fn a_timer_that_stalled_during_system_sleep_is_rearmed() {
    let mut alarm = Alarm::new(Own::default());
    let mut poll = |at: u64, now: u64, rings: bool| {
        alarm.timer.rings |= rings;
        let polled = alarm.poll_at(&mut Context::from_waker(Waker::noop()), Mono(at * 1_000), Mono(now * 1_000));
        (polled.is_ready(), alarm.timer.set.drain(..).map(|after| after.as_millis()).collect::<Vec<_>>())
    };
    assert_eq!(poll(15_000, 0, false), (false, vec![15_000]));
    assert_eq!(poll(18_000, 3_000, false), (false, vec![]), "it may be early");
    // An hour later by the driver's clock, and at once by the timer's.
    assert_eq!(poll(3_600_100, 3_600_000, false), (false, vec![100]));
    // Whoever looks at it late, and again and again, does not keep it from ringing.
    assert_eq!(poll(3_600_100, 3_600_400, false), (false, vec![]));
    assert_eq!(poll(3_600_100, 3_600_800, false), (false, vec![]));
    assert_eq!(poll(3_600_100, 3_600_800, true), (true, vec![]));
}
