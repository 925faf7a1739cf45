//! The delay before the next dial.

use core::time::Duration;

use crate::config::Timing;
use crate::diagnostic::remedy;
use crate::output::{Unready, UnreadyReason};
use crate::rng::Rng;
use crate::time::Mono;

/// Exponential backoff with jitter. It resets only after a connection has stayed ready for `Timing::stable_after`, so
/// that a server that accepts and then drops connections is not dialled in a tight loop.
#[derive(Clone, Debug, Default)]
pub(super) struct Backoff {
    attempts: u32,
    ready_since: Option<Mono>,
}

/// The longest delay for a server that is loading or is a replica. It is known to be alive and can become usable at any
/// moment, so it is retried more often.
const ALIVE_CAP: Duration = Duration::from_secs(1);

/// While a send waits for a broker, the delay is between this and twice as much.
const HURRIED: Duration = Duration::from_millis(750);

/// The shorter delay that replaces `delay` while a send waits for a broker. It inherits the jitter of `delay`.
///
/// `None` if `delay` is no longer, or if another dial would fail again or add to the server's overload.
pub(super) fn hurried(delay: Duration, why: &Unready) -> Option<Duration> {
    let needs_operator = matches!(why.reason, UnreadyReason::Auth | UnreadyReason::Tls | UnreadyReason::NotRedis)
        || remedy::is_stranger(why);
    let jitter = Duration::from_micros(u64::try_from(delay.as_micros() % HURRIED.as_micros()).ok()?);
    (delay > 2 * HURRIED && !needs_operator && !remedy::is_maxclients(&why.detail)).then_some(HURRIED + jitter)
}

impl Backoff {
    pub(super) fn on_ready(&mut self, now: Mono) {
        self.ready_since = Some(now);
    }

    /// Returns the delay after a lost or failed connection: uniform in `[d/2, d]`, where `d = min(cap, base·2ⁿ)`.
    ///
    /// With a lower bound of zero, about one run in a hundred would dial a dead address more than twelve times in 30 s.
    /// Half the range is still enough to spread out clients that lost a broker at the same time.
    pub(super) fn after_loss(&mut self, why: UnreadyReason, now: Mono, timing: &Timing, rng: &mut Rng) -> Duration {
        if self.ready_since.take().is_some_and(|since| now.since(since) >= timing.stable_after) {
            self.attempts = 0;
        }
        let is_alive = matches!(why, UnreadyReason::Loading | UnreadyReason::Replica);
        let cap = if is_alive { timing.backoff_cap.min(ALIVE_CAP) } else { timing.backoff_cap };
        let grown = timing.backoff_base.saturating_mul(1u32.checked_shl(self.attempts).unwrap_or(u32::MAX));
        // Wrong credentials need an operator, and each attempt costs the server a handshake and a log line.
        let most = if why == UnreadyReason::Auth { cap } else { grown.min(cap) };
        // Stop growing while the server is alive, so that a long wait does not slow the redial after a later failure.
        if grown < cap || !is_alive {
            self.attempts = self.attempts.saturating_add(1).min(31);
        }
        let most_us = u64::try_from(most.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(rng.between(most_us / 2, most_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::{Purpose, Seed};
    use alloc::vec::Vec;

    fn dials_within(seed: u64, span: Duration) -> usize {
        let timing = Timing::default();
        let mut rng = Rng::new(Seed::from_u64(seed), Purpose::Backoff);
        let mut backoff = Backoff::default();
        let mut at = Duration::ZERO;
        let mut dials = 0;
        while at <= span {
            dials += 1;
            at += backoff.after_loss(UnreadyReason::Closed, Mono(0) + at, &timing, &mut rng);
        }
        dials
    }

    #[test]
    fn a_listener_that_closes_at_once_sees_at_most_twelve_dials_in_thirty_seconds() {
        let most = (0..1_000).map(|seed| dials_within(seed, Duration::from_secs(30))).max();
        assert!(most <= Some(12), "{most:?}");
    }

    #[test]
    fn delays_of_many_clients_do_not_align() {
        let timing = Timing::default();
        let third = |seed| {
            let mut rng = Rng::new(Seed::from_u64(seed), Purpose::Backoff);
            let mut backoff = Backoff::default();
            (0..3).map(|_| backoff.after_loss(UnreadyReason::Refused, Mono(0), &timing, &mut rng)).sum::<Duration>()
        };
        let mut at: Vec<_> = (0..20).map(third).collect();
        at.sort();
        at.dedup_by_key(|delay| delay.as_millis() / 5);
        assert!(at.len() >= 12, "20 clients at {} distinct times", at.len());
    }

    #[test]
    fn waiting_sends_spread_their_dials_and_spare_a_server_that_rejects_them() {
        let delay = |seed, reason, detail: &str| {
            let mut rng = Rng::new(Seed::from_u64(seed), Purpose::Backoff);
            let usual =
                Backoff { attempts: 31, ready_since: None }.after_loss(reason, Mono(0), &Timing::default(), &mut rng);
            hurried(usual, &Unready { reason, detail: detail.into() })
        };
        let mut tenths = [0; 10];
        for seed in 0..1_000 {
            let late = delay(seed, UnreadyReason::Refused, "").unwrap() - HURRIED;
            tenths[usize::try_from(late.as_micros() * 10 / HURRIED.as_micros()).unwrap()] += 1;
        }
        assert!(tenths.iter().all(|clients| *clients < 150), "{tenths:?}");
        assert_eq!(delay(1, UnreadyReason::Auth, ""), None);
        assert_eq!(delay(1, UnreadyReason::Closed, "ERR max number of clients reached"), None);
    }

    #[test]
    fn only_a_stable_connection_resets_the_backoff() {
        let timing = Timing::default();
        let mut rng = Rng::new(Seed::from_u64(1), Purpose::Backoff);
        let mut backoff = Backoff::default();
        for _ in 0..6 {
            backoff.after_loss(UnreadyReason::Closed, Mono(0), &timing, &mut rng);
        }
        backoff.on_ready(Mono(0));
        let short = backoff.after_loss(UnreadyReason::Closed, Mono(5_000_000), &timing, &mut rng);
        assert!(short >= Duration::from_secs(3), "{short:?}");
        backoff.on_ready(Mono(0));
        let stable = backoff.after_loss(UnreadyReason::Closed, Mono(10_000_000), &timing, &mut rng);
        assert!(stable <= Duration::from_millis(100), "{stable:?}");
    }

    #[test]
    fn a_long_loading_phase_does_not_lengthen_later_backoff() {
        let timing = Timing::default();
        let mut rng = Rng::new(Seed::from_u64(1), Purpose::Backoff);
        let mut backoff = Backoff::default();
        for _ in 0..60 {
            let delay = backoff.after_loss(UnreadyReason::Loading, Mono(0), &timing, &mut rng);
            assert!(delay <= ALIVE_CAP, "{delay:?}");
        }
        backoff.on_ready(Mono(0));
        let delay = backoff.after_loss(UnreadyReason::Closed, Mono(4_000_000), &timing, &mut rng);
        assert!(delay <= 2 * ALIVE_CAP, "{delay:?}");
    }

    #[test]
    fn a_promotion_is_noticed_within_a_second() {
        let mut rng = Rng::new(Seed::from_u64(1), Purpose::Backoff);
        let mut backoff = Backoff::default();
        for _ in 0..60 {
            let delay = backoff.after_loss(UnreadyReason::Replica, Mono(0), &Timing::default(), &mut rng);
            assert!(delay <= Duration::from_secs(1), "{delay:?}");
        }
    }

    #[test]
    fn wrong_credentials_get_a_long_backoff_from_the_first_failure() {
        let mut rng = Rng::new(Seed::from_u64(1), Purpose::Backoff);
        let delay = Backoff::default().after_loss(UnreadyReason::Auth, Mono(0), &Timing::default(), &mut rng);
        assert!(delay >= Duration::from_secs(15), "{delay:?}");
    }
}
