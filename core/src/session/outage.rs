//! A broker's last outage, during which no consumer could renew its messages.

use core::time::Duration;

use crate::time::Mono;

/// The time to connect and renew, beyond the backoff.
const RECONNECT: Duration = Duration::from_secs(2);

/// What this process knows about the times at which a broker could not be used.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outage {
    /// When the broker became ready.
    ended: Mono,
    /// How long it had been unavailable to this process.
    length: Duration,
    /// How long the server had been running by then, if it says so. A process that starts later sees no other sign.
    uptime: Option<Duration>,
}

impl Outage {
    pub(crate) fn new(ended: Mono, down_since: Option<Mono>, uptime: Option<Duration>) -> Self {
        Self { ended, length: down_since.map_or(Duration::ZERO, |since| ended.since(since)), uptime }
    }

    /// Counts the outage from the time at which the store's previous connection was lost, possibly at another address.
    pub(super) fn began(self, since: Mono) -> Self {
        Self { length: self.ended.since(since), ..self }
    }

    /// Until when the silence of another consumer may be due to the outage, if consumers may be silent for `limit`.
    pub(super) fn excuses_until(&self, limit: Duration) -> Mono {
        let after_start = self.uptime.map_or(Duration::ZERO, |uptime| limit.saturating_sub(uptime));
        // The backoff of the other consumers has grown with the outage.
        let after_return = if self.length.is_zero() {
            Duration::ZERO
        } else {
            self.length.saturating_mul(2).saturating_add(RECONNECT)
        };
        self.ended + after_start.max(after_return.min(limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_excused_after_a_start_or_an_outage_and_at_most_for_the_limit() {
        let (at, seconds) = (|s: u64| Mono(s * 1_000_000), Duration::from_secs);
        let until = |down_since, uptime| Outage::new(at(100), down_since, uptime).excuses_until(seconds(30));
        assert_eq!(until(None, None), at(100));
        assert_eq!(until(None, Some(seconds(3_600))), at(100));
        assert_eq!(until(None, Some(seconds(10))), at(120));
        assert_eq!(until(Some(at(99)), Some(seconds(3_600))), at(104));
        assert_eq!(until(Some(at(0)), None), at(130));
    }
}
