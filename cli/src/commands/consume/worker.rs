//! `flota consume` with a handler: runs it for each message, and settles the message.
//!
//! When a message finds the application of `--post` down, the worker leaves the group until the application is back. Other
//! workers then get its prefetched messages, partitions and permits, and it resumes without a pause to wait out.

use std::sync::Arc;
use std::time::Duration;

use flota_core::driver::{Job, Receipt};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until, timeout};

use super::acks::Acks;
use super::handler::{Handled, Handler};
use super::topics::Topics;
use super::{Consumer, Line};
use crate::args::ConsumeArgs;
use crate::error::{End, Failure, Outcome};
use crate::exec::output_failure;
use crate::fleet::Fleet;
use crate::print_loop::next_unless_idle;
use crate::receipts::{Receipts, SETTLE};
use crate::signal::Signals;
use crate::sink::STDOUT;
use crate::verdict::Verdict;
use crate::{output, printer};

/// With `--idle` or `--max`, the worker exits if no handler could start for at least this long.
const GIVE_UP: Duration = Duration::from_secs(3);
/// Added to the grace period in an outage. Interrupted messages wait for the application, and are then posted again.
const OUTAGE_GRACE: Duration = Duration::from_secs(3_600);

/// The running handlers of one consumer.
pub(super) struct Worker<'a> {
    args: &'a ConsumeArgs,
    shared: Arc<Shared>,
    tasks: JoinSet<Finished>,
    acks: Acks,
    /// The subscriptions that are closing.
    leaving: JoinSet<()>,
}

impl<'a> Worker<'a> {
    pub(super) fn new(args: &'a ConsumeArgs, handler: Handler) -> Self {
        let &ConsumeArgs { max_deliveries, json, .. } = args;
        let shared = Arc::new(Shared { handler, max_deliveries, json, kill: watch::Sender::new(false) });
        Self { args, shared, tasks: JoinSet::new(), acks: Acks::new(), leaving: JoinSet::new() }
    }

    pub(super) async fn run(mut self, fleet: &Fleet, mut consumer: Consumer, signals: &mut Signals) -> Outcome {
        let outcome = self.work(fleet, &mut consumer, signals).await;
        let closed = self.close(fleet, consumer, signals).await;
        if outcome? == End::Interrupted { Ok(End::Interrupted) } else { closed }
    }

    async fn work(&mut self, fleet: &Fleet, consumer: &mut Consumer, signals: &mut Signals) -> Outcome {
        let mut wanted = self.args.max.unwrap_or(u64::MAX);
        let (shared, patience) = (Arc::clone(&self.shared), self.args.idle.map(|idle| idle.max(GIVE_UP)));
        let (handler, prints) = (&shared.handler, self.args.json || self.args.post.is_none());
        let closed = printer::closed();
        tokio::pin!(closed);
        // A new subscription starts its first message at once, which must not exceed `--rate`.
        let spacing = self.args.rate.map_or(Duration::ZERO, |rate| Duration::from_secs_f64(rate.recip()));
        // In an exclusive group, the old subscription keeps its partitions until its handlers have ended.
        let (mut rejoin_at, may_overlap) = (Instant::now(), !self.args.is_exclusive());
        while wanted > 0 || !self.tasks.is_empty() {
            let (is_member, is_busy) = (consumer.jobs.is_some(), !self.tasks.is_empty());
            let room = is_member && wanted > 0 && self.tasks.len() < self.args.concurrency as usize;
            let (idle, has_acks) = (self.args.idle.filter(|_| !is_busy), !self.acks.is_empty());
            tokio::select! {
                biased;
                end = signals.next() => return Ok(end),
                () = handler.until_down(), if is_member && is_busy => {
                    self.leave(consumer, self.args.handler_timeout.saturating_add(OUTAGE_GRACE));
                    rejoin_at = Instant::now() + spacing;
                }
                () = self.acks.due(), if has_acks => self.acks.flush(&mut consumer.receipts),
                Some(finished) = self.tasks.join_next() => {
                    let is_unhandled = self.record(finished, &mut consumer.receipts)?;
                    wanted = wanted.saturating_add(is_unhandled.into());
                    if self.args.idle.is_some() || self.args.max.is_some() {
                        handler.check_able(patience.unwrap_or(GIVE_UP))?;
                    }
                }
                // A reader may leave once it has the output of the last message.
                error = &mut closed, if prints => return if wanted > 0 { Err(output_failure(&error)) } else { Ok(End::Done) },
                up = may_rejoin(&mut self.leaving, handler, patience, rejoin_at, is_busy),
                    if !is_member && (may_overlap || !is_busy) => {
                    up?;
                    tokio::select! {
                        end = signals.next() => return Ok(end),
                        jobs = Topics::resubscribe(fleet, self.args) => consumer.jobs = Some(jobs?),
                    }
                }
                job = next_unless_idle(consumer, fleet, idle), if room => {
                    let Some(job) = job? else { return handler.check_at_end().await.map(|()| End::Done) };
                    if prints && STDOUT.is_closed() {
                        drop(job.release());
                        return Err(output_failure(&std::io::ErrorKind::BrokenPipe.into()));
                    }
                    wanted -= 1;
                    let broker = consumer.addresses.of_broker(job.broker());
                    self.tasks.spawn(Arc::clone(&shared).handle(job, broker));
                }
                // The next message may depend on the acknowledgements, for credit or for its turn in an order.
                () = std::future::ready(()), if has_acks && room => self.acks.flush(&mut consumer.receipts),
            }
        }
        Ok(End::Done)
    }

    /// Releases prefetched messages and lets running handlers finish. A further signal stops them.
    async fn close(mut self, fleet: &Fleet, mut consumer: Consumer, signals: &mut Signals) -> Outcome {
        // Only a command that waits for a stalled reader lasts this long.
        let grace = self.args.handler_timeout + SETTLE;
        let deadline = Instant::now() + grace;
        self.leave(&mut consumer, grace + SETTLE);
        let (mut receipts, mut end, mut result) = (consumer.receipts, End::Done, Ok(()));
        while !self.tasks.is_empty() {
            let killed = *self.shared.kill.borrow();
            tokio::select! {
                Some(finished) = self.tasks.join_next() => {
                    result = result.and(self.record(finished, &mut receipts).map(drop));
                    self.acks.flush(&mut receipts);
                }
                () = signals.next_deliberate() => {
                    end = End::Interrupted;
                    self.shared.kill.send_replace(true);
                }
                () = sleep_until(deadline), if !killed => {
                    self.shared.kill.send_replace(true);
                }
            }
        }
        if end == End::Done {
            end = crate::receipts::settled(left(&mut self.leaving), signals).await;
        }
        receipts.close(fleet).await;
        result.map(|()| end)
    }

    /// Starts to close the subscriptions. Running handlers can still settle their messages within `grace`.
    fn leave(&mut self, consumer: &mut Consumer, grace: Duration) {
        self.acks.flush(&mut consumer.receipts);
        if let Some(jobs) = consumer.jobs.take() {
            self.leaving.spawn(jobs.close(grace));
        }
    }

    /// Returns whether the handler could not run.
    fn record(&mut self, finished: Result<Finished, JoinError>, receipts: &mut Receipts) -> Result<bool, Failure> {
        let Finished { broker, id, state, is_unhandled, result } =
            finished.map_err(|error| Failure::new("internal", error.to_string()))?;
        match state {
            State::Done(job) => self.acks.push(job, broker, id),
            State::Settled(receipt) => receipts.track(broker, id, receipt),
        }
        result.map(|()| is_unhandled)
    }
}

/// Waits until `earliest` has passed and the application is up. Unless a handler still runs, the old subscriptions must also
/// have closed, or wait only for an unavailable broker.
async fn may_rejoin(
    leaving: &mut JoinSet<()>,
    handler: &Handler,
    patience: Option<Duration>,
    earliest: Instant,
    is_busy: bool,
) -> Result<(), Failure> {
    if !is_busy {
        let _ = timeout(SETTLE, left(leaving)).await;
    }
    sleep_until(earliest).await;
    handler.until_up(patience.filter(|_| !is_busy)).await
}

async fn left(leaving: &mut JoinSet<()>) {
    while leaving.join_next().await.is_some() {}
}

/// The state that the tasks of all messages share.
struct Shared {
    handler: Handler,
    max_deliveries: u32,
    json: bool,
    /// Set to stop the running handlers.
    kill: watch::Sender<bool>,
}

enum State {
    /// The application has handled the message, and its acknowledgement may wait for others.
    Done(Job),
    Settled(Receipt),
}

/// A message whose handler has ended.
struct Finished {
    broker: String,
    id: String,
    state: State,
    /// The handler could not run, so the message does not count towards `--max`.
    is_unhandled: bool,
    /// An error stops the worker.
    result: Result<(), Failure>,
}

impl Shared {
    async fn handle(self: Arc<Self>, job: Job, broker: String) -> Finished {
        let mut verdict = None;
        let run = async {
            let Handled { verdict: given, exit, status } = self.handler.run(&job, &broker).await?;
            let verdict = verdict.insert(given);
            // A message that only waits for the application gets no line.
            if self.json && (exit.is_some() || *verdict != Verdict::Release) {
                // Printed before the message is settled: a repeated line is better than a missing one.
                let line = output::to_json(&Line { exit, status, ..Line::new(&job, &broker) });
                STDOUT.write(line.into_bytes()).await.map_err(|error| output_failure(&error))?;
            }
            Ok(())
        };
        let mut kill = self.kill.subscribe();
        let result = tokio::select! {
            result = run => result,
            _ = kill.wait_for(|kill| *kill) => Ok(()),
            () = job.cancelled() => Ok(()),
        };
        let verdict = verdict.unwrap_or_else(|| match self.handler {
            // The application may have acted on the request, and a release would repeat it.
            Handler::Post(_) if self.max_deliveries == 1 => Verdict::Retry("the request was aborted".into()),
            _ => Verdict::Unfinished,
        });
        // Other programs may write entries without an id.
        let id = if job.id().is_empty() { format!("entry {}", job.entry()) } else { output::one_line(job.id()) };
        let is_unhandled = verdict.is_unhandled();
        Finished { broker, state: self.settle(job, &id, verdict), id, is_unhandled, result }
    }

    fn settle(&self, job: Job, id: &str, verdict: Verdict) -> State {
        let receipt = match verdict {
            Verdict::Done if matches!(self.handler, Handler::Post(_)) => return State::Done(job),
            Verdict::Done => job.done(),
            Verdict::Snooze(after) => {
                tracing::info!("{id} is snoozed for {}", humantime::format_duration(after));
                job.snooze(after)
            }
            // The client reports each dead letter.
            Verdict::Reject(reason) => job.reject(reason),
            Verdict::Retry(reason) if job.is_last_attempt() => job.retry(reason),
            // The client reports why. It acknowledges a cancelled job, and counts the attempt after a lost permit.
            Verdict::Retry(reason) if job.is_cancelled() => job.retry(reason),
            Verdict::Retry(reason) => {
                warn_of_retry(&job, id, &reason);
                job.retry(reason)
            }
            Verdict::RetryAfter(reason, delay) => {
                warn_of_retry(&job, id, &reason);
                job.retry_after(reason, delay)
            }
            Verdict::Pause(reason) => job.release_and_pause(reason),
            Verdict::Release => job.release(),
            Verdict::Requeue => job.snooze(Duration::ZERO),
            // The client reports why, and acknowledges the message if it was cancelled.
            Verdict::Unfinished if job.is_cancelled() => job.release(),
            // The message is not at fault, so this delivery does not count.
            Verdict::Unfinished => {
                tracing::warn!("{id} is unfinished and will be delivered again: the worker is stopping");
                job.release()
            }
        };
        State::Settled(receipt)
    }
}

fn warn_of_retry(job: &Job, id: &str, reason: &str) {
    let (topic, attempt) = (output::one_line(job.topic()), job.attempt());
    tracing::warn!(
        code = "handler_failed",
        "{id} of {topic} has failed attempt {attempt} and will be retried: {reason}"
    );
}
