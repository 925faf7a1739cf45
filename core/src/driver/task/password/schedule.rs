//! Decides when the credentials are read again.

use core::time::Duration;

use crate::time::Mono;

/// The range of the pause before an early read. It doubles, so that a crowd of refused clients spares the identity provider.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(16);

pub(super) struct Schedule {
    every: Duration,
    pause: Duration,
    last: Mono,
    next: Mono,
}

impl Schedule {
    /// The first read is due at once.
    pub(super) fn new(every: Duration) -> Self {
        Self {
            every: every.clamp(MIN_PAUSE, Duration::from_secs(86_400)),
            pause: Duration::ZERO,
            last: Mono(0),
            next: Mono(0),
        }
    }

    pub(super) fn next(&self) -> Mono {
        self.next
    }

    pub(super) fn on_read(&mut self, now: Mono) {
        let is_repeated = now.since(self.last) < self.every.min(4 * MAX_PAUSE);
        self.pause = if is_repeated { (2 * self.pause).clamp(MIN_PAUSE, MAX_PAUSE) } else { MIN_PAUSE };
        (self.last, self.next) = (now, now + self.every);
    }

    /// A read has failed, or a broker has refused its result.
    pub(super) fn hurry(&mut self) {
        self.next = self.next.min(self.last + self.pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_reads_back_off_until_the_failures_end() {
        let mut schedule = Schedule::new(Duration::from_secs(300));
        let waits = [true, true, true, true, true, true, false, true].map(|fails| {
            let now = schedule.next();
            schedule.on_read(now);
            if fails {
                schedule.hurry();
            }
            schedule.next().since(now).as_secs()
        });
        assert_eq!(waits, [1, 2, 4, 8, 16, 16, 300, 1]);
    }
}
