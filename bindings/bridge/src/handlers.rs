//! The calls of the host's handlers. Each is a future of a runner, which lasts until the host reports an outcome.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flota_tokio::{Job, Stopping, Verdict};
use serde::Serialize;
use tokio::sync::oneshot;

use crate::blocking::Oldest;
use crate::events::Kind;
use crate::runners::Runners;
use crate::shared::Shared;
use crate::{Bridge, Token, lock};

/// How a handler has ended.
#[derive(Debug)]
pub enum Outcome {
    /// It returned. The bytes are a job's result, a reply, or the body of a tick.
    Done(Bytes),
    /// It failed for this reason, and may have chosen the delay of the retry.
    Retry(String, Option<Duration>),
    /// It refused the message for this reason.
    Reject(String),
    /// The host could not decode the body, for this reason.
    Undecodable(String),
    /// It does not know the task's name or arguments, for this reason.
    Unreadable(String),
    /// It postponed its job.
    Snooze(Duration),
    /// It will not finish, because its runner or its process is ending.
    Release {
        /// Whether it had begun. Its message then uses an attempt, because it may be what ends the process.
        has_begun: bool,
    },
    /// It had not begun at its timeout.
    Blocked,
}

impl Outcome {
    /// The verdict, apart from what only a job or only a request can do.
    pub(crate) fn verdict(self) -> Verdict {
        match self {
            Self::Done(_) => Verdict::Done,
            Self::Retry(reason, after) => Verdict::Retry { reason: reason.into(), after },
            Self::Reject(reason) | Self::Undecodable(reason) | Self::Unreadable(reason) => {
                Verdict::Reject { reason: reason.into() }
            }
            Self::Release { has_begun } => Verdict::Release { started: has_begun },
            Self::Snooze(_) | Self::Blocked => Verdict::Release { started: false },
        }
    }
}

/// Why a worker pauses after [`Outcome::Blocked`]. Without the pause, it would fetch the same message again.
pub(crate) const BLOCKED: &str = "the process was too busy to start a handler within its timeout";

const STUCK_MARGIN: Duration = Duration::from_secs(5);
const STOPPED: &str = "the worker has stopped, and the grace period is over";

impl Bridge {
    /// Claims the work of a [`Kind::Handle`] event, directly before the handler is called. If this returns `true`, the host must
    /// [settle](Self::settle) it. Otherwise it has waited too long or its runner is stopping, and another worker gets it.
    pub fn begin(&self, handler: Token) -> bool {
        let mut calls = lock(&self.shared.handlers.calls);
        let Some(call) = calls.get_mut(&handler).filter(|call| call.outcome.is_some()) else {
            if let Some(runner) = lock(&self.shared.handlers.withdrawn).remove(&handler) {
                self.shared.runners.set_suspended(runner, false);
            }
            return false;
        };
        call.begun_at = self.shared.runners.takes_work(call.runner).then(Instant::now);
        if !call.has_begun() {
            call.release();
        }
        call.has_begun()
    }

    /// Sets the progress of a running job. It takes effect without a flush, so also from a handler that never yields.
    pub fn progress(&self, handler: Token, percent: u8) {
        if let Some(call) = lock(&self.shared.handlers.calls).get_mut(&handler) {
            call.job.iter().for_each(|job| job.progress(percent));
            call.overdue.iter_mut().for_each(|overdue| overdue.since = Instant::now());
        }
    }
}

#[derive(Default)]
pub(crate) struct Handlers {
    calls: Mutex<HashMap<Token, Call>>,
    /// The runner of each call that was taken back from a blocked host, until the host tries to begin it.
    withdrawn: Mutex<HashMap<Token, Token>>,
}

struct Call {
    runner: Token,
    job: Option<Arc<Job>>,
    begun_at: Option<Instant>,
    overdue: Option<Overdue>,
    /// The grace period is over, so the end of the process is not this handler's fault.
    is_in_overtime: bool,
    /// Taken by the first outcome.
    outcome: Option<oneshot::Sender<Outcome>>,
}

/// A handler that has passed its `timeout`, and has neither ended nor reported progress `since`.
struct Overdue {
    timeout: Duration,
    since: Instant,
}

impl Call {
    fn has_begun(&self) -> bool {
        self.begun_at.is_some()
    }

    fn is_waiting(&self) -> bool {
        !self.has_begun() && self.outcome.is_some()
    }

    fn settle(&mut self, outcome: Outcome) {
        let outcome = match outcome {
            // A host reports an interrupted handler in this way. Unlike a snooze, a release keeps the order of its key.
            Outcome::Snooze(Duration::ZERO) if self.is_in_overtime => Outcome::Release { has_begun: false },
            outcome => outcome,
        };
        // The receiver is dropped together with this call.
        let _ = self.outcome.take().map(|sender| sender.send(outcome));
    }

    fn release(&mut self) {
        self.settle(Outcome::Release { has_begun: self.has_begun() && !self.is_in_overtime });
    }
}

impl Shared {
    /// Passes on the outcome of a handler that has ended `at` this time.
    pub(crate) fn settle(&self, handler: Token, outcome: Outcome, at: Instant) {
        let mut calls = lock(&self.handlers.calls);
        let Some(call) = calls.get_mut(&handler) else { return };
        if let Some(begun_at) =
            call.begun_at.filter(|_| !matches!(outcome, Outcome::Undecodable(_) | Outcome::Unreadable(_)))
        {
            self.process.on_attempt_ended();
            call.job.iter().filter(|_| self.outcomes.get().is_some()).for_each(|job| job.set_duration(at - begun_at));
        }
        call.settle(outcome);
    }
}

impl Handlers {
    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.calls).is_empty()
    }

    /// Whether a runner has calls, and each is what the client reports as `consumer_stuck`.
    pub(crate) fn are_all_stuck(&self, runner: Token, now: Instant) -> bool {
        let is_stuck = |overdue: &Overdue| now - overdue.since >= overdue.timeout + STUCK_MARGIN;
        let calls = lock(&self.calls);
        let mut own = calls.values().filter(|call| call.runner == runner).peekable();
        own.peek().is_some() && own.all(|call| call.overdue.as_ref().is_some_and(is_stuck))
    }

    /// The oldest call that was taken back from a runner that goes on, and that the host has still not reached.
    pub(crate) fn oldest_ignored(&self, runners: &Runners) -> Option<u64> {
        let mut withdrawn = lock(&self.withdrawn);
        withdrawn.retain(|_, runner| runners.takes_work(*runner));
        withdrawn.keys().map(|call| call.0).min()
    }

    /// The time for which the oldest handler has been running.
    pub(crate) fn longest_run(&self) -> Duration {
        lock(&self.calls).values().filter_map(|call| call.begun_at).min().map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// The oldest call of each runner that has not begun.
    pub(crate) fn oldest_waiting(&self) -> HashMap<Token, Oldest> {
        let mut all: HashMap<Token, Oldest> = HashMap::new();
        for (token, call) in lock(&self.calls).iter().filter(|(_, call)| call.is_waiting()) {
            let has_partitions = call.job.as_ref().is_some_and(|job| job.fence().is_some());
            let this = Oldest { call: token.0, has_partitions };
            all.entry(call.runner).and_modify(|oldest| *oldest = this.min(*oldest)).or_insert(this);
        }
        all
    }

    /// Suspends a runner, and releases the messages of its calls that have not begun. Returns their number.
    pub(crate) fn withdraw(&self, runner: Token, runners: &Runners) -> usize {
        let mut count = 0;
        // The lock keeps the host from resuming the runner before it is suspended.
        for (token, call) in lock(&self.calls).iter_mut().filter(|(_, call)| call.runner == runner && call.is_waiting())
        {
            if runners.set_suspended(runner, true) {
                lock(&self.withdrawn).insert(*token, runner);
                call.release();
                count += 1;
            }
        }
        count
    }

    /// Ends all calls, because the host will report no more outcomes.
    pub(crate) fn abandon(&self) {
        lock(&self.calls).values_mut().for_each(Call::release);
    }
}

/// A call that was offered to the host. Dropping it before its outcome tells the handler to stop.
pub(crate) struct Offer<'a> {
    shared: &'a Shared,
    token: Token,
    outcome: oneshot::Receiver<Outcome>,
    is_done: bool,
}

impl<'a> Offer<'a> {
    pub(crate) fn new(
        shared: &'a Shared,
        runner: Token,
        job: Option<Arc<Job>>,
        details: impl Serialize,
        body: &[u8],
    ) -> Self {
        let (token, (sender, outcome)) = (shared.token(), oneshot::channel());
        let call = Call { runner, job, begun_at: None, overdue: None, is_in_overtime: false, outcome: Some(sender) };
        lock(&shared.handlers.calls).insert(token, call);
        shared.events.push(Kind::Handle, token, (runner.0, details), body);
        Self { shared, token, outcome, is_done: false }
    }

    /// Waits for the handler, also after `stopping` has completed.
    pub(crate) async fn outcome(mut self, stopping: Option<Stopping>) -> Outcome {
        let stopping = async {
            let mut stopping = stopping?;
            (&mut stopping).await;
            Some(stopping.has_timed_out())
        };
        let outcome = tokio::select! {
            biased;
            outcome = &mut self.outcome => outcome,
            Some(has_timed_out) = stopping => {
                self.interrupt(has_timed_out);
                (&mut self.outcome).await
            }
        };
        self.is_done = matches!(outcome, Ok(Outcome::Done(_)));
        outcome.expect("the sender lives as long as the offer")
    }

    fn interrupt(&self, has_timed_out: bool) {
        let mut calls = lock(&self.shared.handlers.calls);
        let Some(call) = calls.get_mut(&self.token) else { return };
        match (call.has_begun(), call.job.as_ref().is_some_and(|job| job.is_cancelled())) {
            (false, false) if has_timed_out => {
                lock(&self.shared.handlers.withdrawn).insert(self.token, call.runner);
                call.settle(Outcome::Blocked);
            }
            (false, _) => call.release(),
            (true, true) => self.signal("cancelled", "the job was cancelled, or has lost its permit"),
            (true, false) if has_timed_out => {
                call.overdue = call.begun_at.map(|at| Overdue { timeout: at.elapsed(), since: Instant::now() });
                self.signal("handler_timeout", "the handler has timed out");
            }
            (true, false) => {
                call.is_in_overtime = true;
                self.signal("stopped", STOPPED);
                self.shared.runners.on_overtime(call.runner);
            }
        }
    }

    fn signal(&self, code: &str, message: &str) {
        self.shared.events.push(Kind::Interrupt, self.token, (code, message), b"");
    }
}

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        let Some(call) = lock(&self.shared.handlers.calls).remove(&self.token) else { return };
        let is_running = call.has_begun() && call.outcome.is_some();
        if is_running && self.shared.runners.is_running_scheduler(call.runner) {
            return self.signal("handler_timeout", "the handler has timed out");
        }
        if is_running {
            self.signal("stopped", STOPPED);
        }
        if is_running || (call.is_in_overtime && !self.is_done) {
            self.shared.interrupted.fetch_add(1, Ordering::Relaxed);
        }
    }
}
