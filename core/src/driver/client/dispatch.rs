//! The dispatcher: calls the handler of each task under the [rules](crate::driver::settings::tasks) of that task.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use serde::de::IgnoredAny;

use crate::diagnostic::Diagnostic;
use crate::driver::client::group::Plan;
use crate::driver::client::job::{Job, Origin};
use crate::driver::client::run::{Cooperative, Each, Run, Stopper, Stopping};
use crate::driver::client::verdict::{overdue, panicked};
use crate::driver::message::{Completion, Decision, ToDriver, UNSTARTED};
use crate::driver::settings::tasks::{Rules, Table, UNREADABLE, hash_of, name_of, postponement};
use crate::id::DeliveryId;
use crate::machine::consumer::JobName;
use crate::op::Verdict;
use crate::sync::Arc;
use crate::topic::TASK_HEADER;
use crate::topic::stored::stored_ms;

/// The most characters of a sender's text in a reason.
const QUOTED: usize = 120;
const REMEDY: &str = "a newer worker can run it; if none is coming, declare the task or correct its sender";

pub(in crate::driver) type Handling = Pin<Box<dyn Future<Output = Verdict> + Send>>;

/// Returns the consumer of a set. `handler` gets only the tasks of its table, whose bodies begin as JSON objects do.
pub(in crate::driver) fn consumer(
    plan: Plan,
    mut handler: impl FnMut(Job, Stopping) -> Handling + Send + 'static,
) -> (Stopper, impl Future<Output = Result<(), crate::driver::Error>> + Send + 'static) {
    let longest = plan.source.as_ref().map_or(Duration::ZERO, |source| source.handler_timeout());
    let start = move |job: Job| {
        let rules = job.task_rules().copied();
        let attempt = rules.map(|rules| Attempt::of(&job, rules, longest));
        let handler = Cooperative::new(|stopping| -> Handling {
            match rules {
                Some(_) if job.body().trim_ascii_start().starts_with(b"{") => handler(job, stopping),
                _ => Box::pin(job.unreadable("this worker does not declare it".into())),
            }
        });
        Dispatched { handler, attempt }
    };
    let run = Run::new(plan, Each(start)).cancel_with(Dispatched::interrupt);
    (run.stopper(), run)
}

/// One call of a handler.
struct Dispatched {
    handler: Cooperative<dyn Future<Output = Verdict> + Send>,
    /// `None` for an unknown task.
    attempt: Option<Attempt>,
}

/// What the rules need of a job. It keeps no read buffer alive.
struct Attempt {
    origin: Arc<Origin>,
    delivery: DeliveryId,
    task: String,
    job: JobName,
    number: u32,
    hash: u64,
    rules: Rules,
    /// The engine's timeout is longer than the task's, and the driver has not been told.
    needs_timer: bool,
}

impl Dispatched {
    fn interrupt(&self, verdict: Verdict) {
        self.handler.interrupt(match (verdict, &self.attempt) {
            (Verdict::Retry { .. }, Some(attempt)) => overdue(attempt.rules.handler_timeout),
            (verdict, _) => verdict,
        });
    }
}

impl Future for Dispatched {
    type Output = Verdict;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Verdict> {
        let Self { handler, attempt } = &mut *self;
        // The runner catches panics too, but would apply the rules of the set.
        let polled = catch_unwind(AssertUnwindSafe(|| Pin::new(handler).poll(cx)));
        match (polled.unwrap_or_else(|payload| Poll::Ready(panicked(&*payload))), attempt) {
            (Poll::Ready(verdict), Some(attempt)) => Poll::Ready(attempt.finish(verdict)),
            (Poll::Pending, Some(attempt)) => {
                attempt.start_timer();
                Poll::Pending
            }
            (polled, None) => polled,
        }
    }
}

impl Attempt {
    fn of(job: &Job, rules: Rules, longest: Duration) -> Self {
        let delivery = job.delivery();
        Self {
            origin: Arc::clone(job.origin()),
            delivery: delivery.delivery,
            task: task_of(job).unwrap_or_default(),
            job: JobName::new(delivery.field(b"id"), delivery.entry()),
            number: delivery.attempt,
            hash: hash_of(delivery),
            rules,
            needs_timer: rules.handler_timeout < longest,
        }
    }

    fn start_timer(&mut self) {
        if core::mem::take(&mut self.needs_timer) {
            // If the driver has stopped, other consumers get the message.
            let _ = self.origin.inbox.push(ToDriver::TimeLimit(self.delivery, self.rules.handler_timeout));
        }
    }

    fn finish(&self, verdict: Verdict) -> Verdict {
        // A handler that chooses the delay has expected the failure.
        if let Verdict::Retry { reason, after: None } | Verdict::Reject { reason } = &verdict {
            let Self { origin, task, job, number, .. } = self;
            let source = format!("task {task:?} of {}", origin.topic);
            let summary = format!("{source} ({job}, attempt {number}) failed");
            origin.report(Diagnostic::per_message("handler_failed", &source, &summary, reason));
        }
        self.rules.review(verdict, self.number, || self.hash)
    }
}

impl Job {
    /// Leaves a task that this worker cannot read to a newer one, or rejects it if none can be expected to. Returns the
    /// handler's verdict. Only for the Node and Python packages.
    #[doc(hidden)]
    pub async fn unreadable(self, why: String) -> Verdict {
        let reject = |reason: String| Verdict::Reject { reason: reason.into() };
        let Some(task) = task_of(&self) else { return reject(format!("the message has no header {TASK_HEADER}")) };
        // The parser does not check the encoding of what it ignores.
        let Ok(json) = self.text() else { return reject(format!("the arguments of the task {task:?} are not UTF-8")) };
        match serde_json::from_str::<IgnoredAny>(json) {
            Ok(_) if json.trim_ascii_start().starts_with('{') => {}
            Ok(_) => return reject(format!("the arguments of the task {task:?} are not a JSON object")),
            Err(error) => return reject(format!("the arguments of the task {task:?} are not JSON: {error}")),
        }
        let origin = Arc::clone(self.origin());
        let time = |ticket| ToDriver::Read(|engine, now| Completion::Run(engine.fleet_time(now.mono)), ticket);
        let Ok(Completion::Run(now)) = origin.inbox.push_with_ticket(time).await else { return UNSTARTED };
        let (delivery, now_ms) = (self.delivery(), now.0 / 1_000);
        let age_ms =
            now_ms.saturating_sub(stored_ms(&delivery.batch, delivery.index as usize, delivery.writer(), now_ms));
        let reason = format!("{UNREADABLE} {task:?}: {why}");
        let Some(after) = postponement(Duration::from_millis(age_ms)) else {
            return reject(format!("{reason}; it is more than a day old"));
        };
        let source = format!("tasks of {}", origin.topic);
        let summary =
            format!("{} of {} is postponed", JobName::new(delivery.field(b"id"), delivery.entry()), origin.topic);
        origin.report(Diagnostic::per_message("task_unknown", &source, &summary, &reason).with_remedy(REMEDY));
        drop(self.decide(match origin.tasks().is_some_and(Table::charges_postponing) {
            true => Decision::Verdict(Verdict::Retry { reason: reason.into(), after: Some(after) }),
            false => Decision::Snooze { after, reason: reason.into() },
        }));
        UNSTARTED
    }

    /// Returns a function that stores the result after the job is gone, or reports why it cannot. The work is done by
    /// then, so a failure would invite an operator to repeat it.
    pub(in crate::driver) fn result_store(&self) -> impl FnOnce(Result<Bytes, String>) + Send + use<> {
        let (origin, delivery) = (Arc::clone(self.origin()), self.delivery().delivery);
        move |result| {
            if let Err(why) = result.and_then(|json| origin.set_result(delivery, json).map_err(|reject| reject.0)) {
                let source = format!("tasks of {}", origin.topic);
                let summary = format!("a task of {} is done without its result", origin.topic);
                origin.report(Diagnostic::per_message("result_not_stored", &source, &summary, &why));
            }
        }
    }
}

/// The start of the task's name. Django's older messages have it only in their bodies.
fn task_of(job: &Job) -> Option<String> {
    let quote = |name: &str| name.chars().take(QUOTED).collect();
    if let Some(name) = name_of(job.delivery()) {
        return Some(quote(&String::from_utf8_lossy(name)));
    }
    job.origin().tasks().filter(|table| !table.is_named())?;
    serde_json::from_slice::<serde_json::Value>(job.body()).ok()?.get("task")?.as_str().map(quote)
}
