//! Decides whether every send is being refused.
//!
//! A gateway that is not ready gets no requests, so no verdict may need a successful send to end. It either rests on the
//! latest [check](super::write_check) of the brokers, or expires.

use std::time::{Duration, Instant};

/// The refusals in a row that count without the check's confirmation, as for a key of the wrong type.
const STREAK: u32 = 3;
/// How long the latest refusal counts.
const REFUSAL_LASTS: Duration = Duration::from_secs(10);
/// How long a success shows that the refusals concern only some topics.
const SUCCESS_LASTS: Duration = Duration::from_secs(5);

/// Whether the brokers would store a message, best first, and why not.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Writes {
    #[default]
    Accepted,
    /// This counts only after a refused send, because a gateway that only makes calls needs no `XADD`.
    Forbidden(String),
    Blocked(String),
}

#[derive(Default)]
pub(super) struct Readiness {
    writes: Writes,
    succeeded: Option<Instant>,
    /// The refusals since the last success or recovery: their number, and the time and cause of the latest.
    refused: Option<(u32, Instant, String)>,
}

impl Readiness {
    pub(super) fn on_success(&mut self, now: Instant) {
        (self.succeeded, self.refused) = (Some(now), None);
    }

    pub(super) fn on_refusal(&mut self, cause: &str, now: Instant) {
        let count = self.refused.as_ref().map_or(1, |(count, ..)| count.saturating_add(1));
        self.refused = Some((count, now, cause.into()));
    }

    pub(super) fn on_check(&mut self, writes: Writes) {
        if writes == Writes::Accepted && self.writes != writes {
            self.refused = None;
        }
        self.writes = writes;
    }

    /// Why the gateway is not ready.
    pub(super) fn problem(&self, now: Instant) -> Option<&str> {
        match (&self.writes, &self.refused) {
            (Writes::Blocked(cause), _) | (Writes::Forbidden(cause), Some(_)) => Some(cause),
            _ if self.succeeded.is_some_and(|at| now - at < SUCCESS_LASTS) => None,
            (_, Some((STREAK.., at, cause))) if now - *at < REFUSAL_LASTS => Some(cause),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A success, a refusal, a pause of 4 s, and checks that find writes accepted, forbidden or blocked.
    const EVENTS: [char; 6] = ['s', 'r', '.', 'A', 'F', 'B'];

    /// Judges by the whole history instead of a state.
    fn is_refusing(history: &str) -> bool {
        let check = |until: usize| history[..until].chars().rfind(char::is_ascii_uppercase).unwrap_or('A');
        let pauses_since = |event| history.rfind(event).map_or(usize::MAX, |at| history[at..].matches('.').count());
        let reset = history.char_indices().rfind(|(at, event)| *event == 's' || (*event == 'A' && check(*at) != 'A'));
        let refusals = history[reset.map_or(0, |(at, _)| at)..].matches('r').count();
        match check(history.len()) {
            'B' => true,
            'F' => refusals > 0,
            _ => refusals >= 3 && pauses_since('r') <= 2 && pauses_since('s') >= 2,
        }
    }

    #[test]
    fn every_history_has_the_right_verdict_and_recovers_without_traffic() {
        for number in 0..EVENTS.len().pow(6) {
            let history: String = (0..6).map(|at| EVENTS[number / EVENTS.len().pow(at) % EVENTS.len()]).collect();
            let (mut readiness, mut now) = (Readiness::default(), Instant::now());
            for event in history.chars() {
                match event {
                    's' => readiness.on_success(now),
                    'r' => readiness.on_refusal("", now),
                    'A' => readiness.on_check(Writes::Accepted),
                    'F' => readiness.on_check(Writes::Forbidden(String::new())),
                    'B' => readiness.on_check(Writes::Blocked(String::new())),
                    _ => now += Duration::from_secs(4),
                }
            }
            assert_eq!(readiness.problem(now).is_some(), is_refusing(&history), "{history}");
            readiness.on_check(Writes::Accepted);
            assert_eq!(readiness.problem(now + REFUSAL_LASTS), None, "{history}");
        }
    }
}
