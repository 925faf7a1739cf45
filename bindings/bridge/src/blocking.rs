//! Notices that the host does not begin the calls of a runner, as when its event loop is blocked.
//!
//! The runner then releases those messages and is suspended, until the host reaches the first of the calls.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::Token;
use crate::diagnostics::{WARNING_PAUSE, warning};
use crate::events::Kind;
use crate::shared::Shared;

const PERIOD: Duration = Duration::from_millis(500);
const PATIENCE: Duration = Duration::from_secs(1);
/// Moving exclusive partitions takes seconds too.
const PATIENCE_WITH_PARTITIONS: Duration = Duration::from_secs(3);

/// The oldest call of a runner that has not begun.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Oldest {
    pub(crate) call: u64,
    pub(crate) has_partitions: bool,
}

/// Since when each runner's oldest call has been the oldest.
#[derive(Default)]
struct Stalls(HashMap<Token, (Oldest, Duration)>);

impl Stalls {
    /// Returns the runners that have begun no call for too long.
    fn update(&mut self, waiting: HashMap<Token, Oldest>, now: Duration) -> Vec<Token> {
        self.0.retain(|runner, (oldest, _)| waiting.get(runner) == Some(oldest));
        let mut is_blocked = |(runner, oldest): &(Token, Oldest)| {
            let (_, since) = self.0.entry(*runner).or_insert((*oldest, now));
            now - *since >= if oldest.has_partitions { PATIENCE_WITH_PARTITIONS } else { PATIENCE }
        };
        waiting.into_iter().filter(&mut is_blocked).map(|(runner, _)| runner).collect()
    }
}

pub(crate) async fn watch(shared: Arc<Shared>) {
    let mut stalls = Stalls::default();
    let mut next_warning = Instant::now();
    // Not the clock, because the host is not to blame if the whole process was suspended.
    let mut now = Duration::ZERO;
    loop {
        sleep(PERIOD).await;
        now += PERIOD;
        let blocked = stalls.update(shared.handlers.oldest_waiting(), now).into_iter();
        let released: usize = blocked.map(|runner| shared.handlers.withdraw(runner, &shared.runners)).sum();
        if released > 0 && next_warning <= Instant::now() {
            next_warning = Instant::now() + WARNING_PAUSE;
            let message = format!(
                "this process was blocked, so it released {released} message(s) whose handlers had not begun; \
                 run handlers that compute in their own process, with concurrency 1"
            );
            shared.events.push(Kind::Log, Token(0), warning("worker_paused", &message), b"");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runner_is_blocked_only_while_its_oldest_call_stays_the_same() {
        let first_blocked = |call_at: fn(u64) -> u64, has_partitions| {
            let mut stalls = Stalls::default();
            (0..20).find(|tick| {
                let waiting = [(Token(1), Oldest { call: call_at((*tick).into()), has_partitions })];
                !stalls.update(waiting.into(), PERIOD * *tick).is_empty()
            })
        };
        assert_eq!(first_blocked(|tick| tick / 2, false), None);
        assert_eq!(first_blocked(|tick| tick.min(5), false), Some(7));
        assert_eq!(first_blocked(|_| 1, true), Some(6));
    }
}
