//! How fast the handlers of one member of a pool are.

use core::time::Duration;

use crate::time::Mono;

/// The samples are halved after this many jobs.
const SAMPLES: u64 = 512;
/// The samples are discarded after this long without a running job.
const MEMORY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Speed {
    running: u64,
    /// The jobs that have ended recently, and the time for which they and the running jobs have had their slots.
    ended: u64,
    slot_us: u64,
    /// The end of the time counted in `slot_us`.
    since: Mono,
}

impl Speed {
    pub(super) fn on_started(&mut self, now: Mono) {
        (self.running, self.since) = (self.running + 1, now);
    }

    /// Records that `running` of the started jobs have not ended.
    pub(super) fn update(&mut self, running: usize, now: Mono) {
        if self.running > 0 {
            self.slot_us = self.slot_us.saturating_add(self.running.saturating_mul(now.0.saturating_sub(self.since.0)));
            self.since = now;
        } else if now.since(self.since) > MEMORY {
            (self.ended, self.slot_us) = (0, 0);
        }
        self.ended += self.running.saturating_sub(running as u64);
        self.running = running as u64;
        if self.ended > SAMPLES {
            (self.ended, self.slot_us) = (self.ended / 2, self.slot_us / 2);
        }
    }

    pub(super) fn is_known(&self) -> bool {
        self.ended > 0
    }

    /// How many jobs end in this much `slot_time`. At most one per sample, so that a single fast job proves little.
    pub(super) fn jobs_in(&self, slot_time: Duration) -> u64 {
        let us = u64::try_from(slot_time.as_micros()).unwrap_or(u64::MAX);
        (self.ended.saturating_mul(us) / self.slot_us.max(1)).min(self.ended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_speed_follows_the_handlers_and_is_forgotten() {
        let (mut speed, mut now) = (Speed::default(), Mono(0));
        let mut run = |speed: &mut Speed, jobs, takes_ms| {
            for _ in 0..jobs {
                speed.on_started(now);
                now = now + Duration::from_millis(takes_ms);
                speed.update(0, now);
            }
            (speed.jobs_in(Duration::from_millis(100)), now)
        };
        assert_eq!(run(&mut speed, 2, 1).0, 2);
        assert_eq!(run(&mut speed, 200, 1).0, 100);
        assert_eq!(run(&mut speed, 1, 60_000).0, 0);
        let (jobs, now) = run(&mut speed, 5_000, 1);
        assert!(jobs > 90, "{jobs}");
        speed.update(0, now + 2 * MEMORY);
        assert!(!speed.is_known());
    }
}
