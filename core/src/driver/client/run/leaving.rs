//! The end of a runner.
//!
//! A handler that cannot be dropped is only asked to stop at the end of the grace period. If it goes on, it is in
//! *overtime*: it keeps its message until it returns or times out, so that no other worker runs the job beside it.

use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use super::{Error, POLL_BUDGET, Phase, Run};
use crate::diagnostic::Diagnostic;
use crate::driver::client::verdict::IntoVerdict;
use crate::driver::message::{Completion, Promise, ToDriver};

/// The time in which a task or thread that was asked to stop usually does so.
const RESPONSE: Duration = Duration::from_millis(250);

type Timer = Promise;

pub(super) struct Leaving {
    unsubscribed: Promise,
    result: Result<(), Error>,
    stage: Stage,
}

enum Stage {
    /// There is no overtime, and the driver ends the grace period.
    Plain,
    Grace(Timer),
    /// The handlers have been asked to stop.
    Asked(Timer),
    Overtime,
    /// The driver has been told to release the remaining messages.
    Over,
}

impl<W, F: Future<Output: IntoVerdict>> Run<W, F> {
    pub(super) fn leave(&mut self, result: Result<(), Error>) {
        self.release_waiting();
        self.flush();
        // A client that is closing sets the grace period itself.
        let (grace, stage) = if result.is_ok() && self.grace < self.handler_timeout && self.handlers.may_go_on() {
            (self.handler_timeout.saturating_add(RESPONSE), Stage::Grace(self.origin.inbox.timer(self.grace)))
        } else {
            (self.grace, Stage::Plain)
        };
        self.phase = match &mut self.feed {
            Some(feed) => Phase::Leaving(Leaving { unsubscribed: feed.begin_stop(grace), result, stage }),
            None => Phase::Done,
        };
    }

    /// Polls the handlers, and starts no new ones. Returns the runner's result at the end.
    pub(super) fn poll_leaving(&mut self, leaving: &mut Leaving, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if let Poll::Ready(completion) = Pin::new(&mut leaving.unsubscribed).poll(cx) {
            if !matches!(completion, Ok(Completion::Unsubscribed)) {
                return Poll::Ready(Err(Error::Stopped));
            }
            self.drop_handlers(leaving);
            return Poll::Ready(leaving.result.clone());
        }
        // The subscription ends only when the slowest broker has answered. Other workers may have the messages long before.
        if self.feed.as_ref().is_some_and(|feed| feed.queue().poll_grace_over(cx).is_ready()) {
            self.drop_handlers(leaving);
            return Poll::Pending;
        }
        let mut budget = POLL_BUDGET;
        self.poll_woken(cx, &mut budget);
        // Handlers still time out during shutdown. The queue registers the waker only once it has nothing to report.
        while self.poll_queue(cx, 0) == Poll::Ready(true) {
            self.drop_overdue();
        }
        if budget == 0 {
            cx.waker().wake_by_ref();
        }
        self.flush();
        let is_detached = self.advance(&mut leaving.stage, cx);
        self.flush();
        if is_detached { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    fn drop_handlers(&mut self, leaving: &Leaving) {
        // If the client is closing, it reports the interrupted handlers of all runners itself.
        if leaving.result.is_ok() && matches!(leaving.stage, Stage::Plain) {
            self.report_interrupted(|warning| warning);
            self.flush();
        }
        self.handlers.clear();
    }

    /// Returns whether the handlers go on without the runner.
    fn advance(&mut self, stage: &mut Stage, cx: &mut Context<'_>) -> bool {
        if let Stage::Grace(timer) = stage
            && Pin::new(timer).poll(cx).is_ready()
        {
            let remedy = "a handler that goes on keeps its message within `handler_timeout`, while the client is open; \
                          the others are delivered again, so consider a longer grace period";
            self.report_interrupted(|warning| warning.with_remedy(remedy));
            self.handlers.ask_all_to_stop();
            *stage = Stage::Asked(self.origin.inbox.timer(RESPONSE));
        }
        if matches!(stage, Stage::Asked(_) | Stage::Overtime) && !self.handlers.may_go_on() {
            self.outbox.extend(self.feed.as_ref().and_then(|feed| feed.queue().sub()).map(ToDriver::CutGrace));
            *stage = Stage::Over;
        }
        if let Stage::Asked(timer) = stage
            && Pin::new(timer).poll(cx).is_ready()
        {
            *stage = Stage::Overtime;
            return self.handlers.detach_all(&self.origin.inbox);
        }
        false
    }

    /// Warns about the handlers that are still running after the grace period.
    fn report_interrupted(&mut self, adapt: impl FnOnce(Diagnostic) -> Diagnostic) {
        let messages = self.handlers.deliveries().count();
        if messages > 0 {
            self.outbox.push(ToDriver::Report(adapt(Diagnostic::handlers_interrupted(messages)).into()));
        }
    }
}
