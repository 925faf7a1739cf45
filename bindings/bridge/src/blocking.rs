//! Notices that the host does not begin the calls of a runner, as when its event loop is blocked.
//!
//! The runner then releases those messages and is suspended, until the host reaches the first of the calls. If it never
//! does, it counts as hung.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::Token;
use crate::diagnostics::{WARNING_PAUSE, report_stuck, warning};
use crate::events::Kind;
use crate::shared::Shared;

const PERIOD: Duration = Duration::from_millis(500);
const PATIENCE: Duration = Duration::from_secs(1);
/// Moving exclusive partitions takes seconds too.
const PATIENCE_WITH_PARTITIONS: Duration = Duration::from_secs(3);
const HUNG_AFTER: Duration = Duration::from_secs(30);
const LONG_HANDLER: Duration = Duration::from_secs(20);

/// The cause of `consumer_stuck` for a host that is hung.
pub(crate) const HUNG: &str = "the event loop has been blocked for 30 s, and not by a handler; restart the process, and find the \
    timer, callback or task that blocks it";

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

/// The oldest call that the host has ignored, and since when.
#[derive(Default)]
struct Neglect(Option<(u64, Duration)>);

impl Neglect {
    /// A long handler may be the cause, and has its own timeout. The time starts again at its end.
    fn is_hung(&mut self, ignored: Option<u64>, longest_run: Duration, now: Duration) -> bool {
        let earlier = self.0.filter(|_| longest_run < LONG_HANDLER);
        self.0 = ignored.map(|call| earlier.filter(|(same, _)| *same == call).unwrap_or((call, now)));
        self.0.is_some_and(|(_, since)| now - since >= HUNG_AFTER)
    }
}

pub(crate) async fn watch(shared: Arc<Shared>) {
    let (mut stalls, mut neglect) = (Stalls::default(), Neglect::default());
    let mut next_warning = Instant::now();
    // Not the clock, because the host is not to blame if the whole process was suspended.
    let mut now = Duration::ZERO;
    loop {
        sleep(PERIOD).await;
        now += PERIOD;
        let ignored = shared.handlers.oldest_ignored(&shared.runners);
        let is_hung = neglect.is_hung(ignored, ignored.map_or(Duration::ZERO, |_| shared.process.longest_run()), now);
        if !shared.is_hung.swap(is_hung, Ordering::Relaxed) && is_hung {
            let reported = Arc::clone(&shared);
            tokio::spawn(async move { report_stuck(&reported, HUNG).await });
        }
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
    fn a_host_is_hung_only_if_it_ignores_one_call_and_no_handler_explains_that() {
        let first_hung = |call_at: fn(u64) -> Option<u64>, run_at: fn(u64) -> u64| {
            let (mut neglect, seconds) = (Neglect::default(), Duration::from_secs);
            (0..200).find(|at| neglect.is_hung(call_at(*at), seconds(run_at(*at)), seconds(*at)))
        };
        assert_eq!(first_hung(|at| (at >= 10).then_some(1), |_| 0), Some(40));
        assert_eq!(first_hung(|_| Some(1), |at| at % 5), Some(30));
        assert_eq!(first_hung(|_| Some(1), |at| if at < 100 { at + 1 } else { 0 }), Some(129));
        assert_eq!(first_hung(|at| Some(at / 20), |_| 0), None);
    }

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
