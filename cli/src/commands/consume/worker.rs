//! `flota consume --exec`: runs a command for each message.

use std::sync::Arc;
use std::time::Duration;

use flota_core::driver::{Job, Receipt};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};

use super::{Consumer, Line};
use crate::args::ConsumeArgs;
use crate::error::{End, Failure, Outcome};
use crate::exec::{Ending, Exec, Exit, output_failure};
use crate::fleet::Fleet;
use crate::print_loop::next_unless_idle;
use crate::receipts::{LastFailure, Receipts, SETTLE};
use crate::signal::Signals;
use crate::sink::STDOUT;
use crate::suggest;
use crate::{output, printer};

/// With `--idle` or `--max`, the worker exits if no command could start for at least this long.
const GIVE_UP: Duration = Duration::from_secs(3);

/// The running commands of one consumer.
pub(super) struct Worker<'a> {
    args: &'a ConsumeArgs,
    handler: Arc<Handler>,
    tasks: JoinSet<Handled>,
}

impl<'a> Worker<'a> {
    pub(super) fn new(args: &'a ConsumeArgs, exec: Exec) -> Self {
        let &ConsumeArgs { max_deliveries, snooze_exit, snooze_for, reject_exit, json, .. } = args;
        let (is_ordered, kill) = (args.order.is_some(), watch::Sender::new(false));
        let handler = Handler { exec, max_deliveries, snooze_exit, snooze_for, reject_exit, json, is_ordered, kill };
        Self { args, handler: Arc::new(handler), tasks: JoinSet::new() }
    }

    pub(super) async fn run(mut self, fleet: &Fleet, mut consumer: Consumer, signals: &mut Signals) -> Outcome {
        let outcome = self.work(fleet, &mut consumer, signals).await;
        let closed = self.close(fleet, consumer, signals).await;
        if outcome? == End::Interrupted { Ok(End::Interrupted) } else { closed }
    }

    async fn work(&mut self, fleet: &Fleet, consumer: &mut Consumer, signals: &mut Signals) -> Outcome {
        let mut wanted = self.args.max.unwrap_or(u64::MAX);
        let closed = printer::closed();
        tokio::pin!(closed);
        while wanted > 0 || !self.tasks.is_empty() {
            let room = wanted > 0 && self.tasks.len() < self.args.concurrency as usize;
            let idle = self.args.idle.filter(|_| self.tasks.is_empty());
            tokio::select! {
                biased;
                end = signals.next() => return Ok(end),
                Some(handled) = self.tasks.join_next() => {
                    let is_released = record(handled, &mut consumer.receipts)?;
                    wanted = wanted.saturating_add(is_released.into());
                    if self.args.idle.is_some() || self.args.max.is_some() {
                        self.handler.exec.check_able(GIVE_UP.max(self.args.idle.unwrap_or_default()))?;
                    }
                }
                // A reader may leave once it has the output of the last message.
                error = &mut closed => return if wanted > 0 { Err(output_failure(&error)) } else { Ok(End::Done) },
                job = next_unless_idle(consumer, fleet, idle), if room => {
                    let Some(job) = job? else { return self.handler.exec.check_able(Duration::ZERO).map(|()| End::Done) };
                    if STDOUT.is_closed() {
                        drop(job.release());
                        return Err(output_failure(&std::io::ErrorKind::BrokenPipe.into()));
                    }
                    wanted -= 1;
                    let broker = consumer.addresses.of_broker(job.broker());
                    self.tasks.spawn(Arc::clone(&self.handler).handle(job, broker));
                }
            }
        }
        Ok(End::Done)
    }

    /// Releases prefetched messages and lets running commands finish. A further signal kills them.
    async fn close(mut self, fleet: &Fleet, consumer: Consumer, signals: &mut Signals) -> Outcome {
        let Consumer { jobs, mut receipts, .. } = consumer;
        // Only a command that waits for a stalled reader lasts this long.
        let grace = self.args.handler_timeout + SETTLE;
        let deadline = Instant::now() + grace;
        let left_group = tokio::spawn(jobs.close(grace + SETTLE));
        let (mut end, mut result) = (End::Done, Ok(()));
        while !self.tasks.is_empty() {
            let killed = *self.handler.kill.borrow();
            tokio::select! {
                Some(handled) = self.tasks.join_next() => result = result.and(record(handled, &mut receipts).map(drop)),
                () = signals.next_deliberate() => {
                    end = End::Interrupted;
                    self.handler.kill.send_replace(true);
                }
                () = sleep_until(deadline), if !killed => {
                    self.handler.kill.send_replace(true);
                }
            }
        }
        if end == End::Done {
            end = crate::receipts::settled(left_group, signals).await;
        }
        receipts.close(fleet).await;
        result.map(|()| end)
    }
}

/// Returns whether the command could not start.
fn record(handled: Result<Handled, JoinError>, receipts: &mut Receipts) -> Result<bool, Failure> {
    let Handled { broker, id, receipt, last_failure, is_released, result } =
        handled.map_err(|error| Failure::new("internal", error.to_string()))?;
    receipts.track_failure(broker, id, receipt, last_failure);
    result.map(|()| is_released)
}

struct Handler {
    exec: Exec,
    max_deliveries: u32,
    snooze_exit: Option<u8>,
    snooze_for: Duration,
    reject_exit: Option<u8>,
    json: bool,
    is_ordered: bool,
    /// Set to kill the running commands.
    kill: watch::Sender<bool>,
}

/// A settled message.
struct Handled {
    broker: String,
    id: String,
    receipt: Receipt,
    last_failure: Option<LastFailure>,
    /// The command could not start, so the message does not count towards `--max`.
    is_released: bool,
    /// An error stops the worker.
    result: Result<(), Failure>,
}

impl Handler {
    async fn handle(self: Arc<Self>, job: Job, broker: String) -> Handled {
        let mut exit = None;
        let run = async {
            let code = exit.insert(self.exec.run(&job, &broker).await?).code();
            if self.json {
                // Printed before the message is settled: a repeated line is better than a missing one.
                let line = output::to_json(&Line { exit: code, ..Line::new(&job, &broker) });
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
        // Other programs may write entries without an id.
        let id = if job.id().is_empty() { format!("entry {}", job.entry()) } else { output::one_line(job.id()) };
        let is_released = matches!(exit, Some(Exit::Unable(_) | Exit::Suspect(_)));
        let (receipt, last_failure) = self.settle(job, &id, exit);
        Handled { broker, id, receipt, last_failure, is_released, result }
    }

    /// `exit` is `None` if the worker killed the command or lost its output.
    fn settle(&self, job: Job, id: &str, exit: Option<Exit>) -> (Receipt, Option<LastFailure>) {
        let has_code = |ending: &Ending, code: Option<u8>| code.is_some_and(|code| ending.code == Some(code.into()));
        let see = || match job.id() {
            "" => suggest::command("dlq list", &[job.topic()]),
            id => suggest::command("dlq show", &[job.topic(), id]),
        };
        let receipt = match exit {
            Some(Exit::Done) => job.done(),
            Some(Exit::Failed(ending) | Exit::Interrupted(ending)) if has_code(&ending, self.snooze_exit) => {
                let after = ending.duration().unwrap_or(self.snooze_for);
                tracing::info!("{id} is snoozed for {}", humantime::format_duration(after));
                job.snooze(after)
            }
            Some(Exit::Failed(ending) | Exit::Interrupted(ending)) if has_code(&ending, self.reject_exit) => {
                tracing::warn!(code = "dead_lettered", "{id} is rejected: {}; see {}", ending.reason, see());
                job.reject(ending.reason)
            }
            Some(Exit::Failed(Ending { reason, .. })) => {
                let (limit, if_retried) = (self.max_deliveries, format!("{id} will be retried: {reason}"));
                if job.attempt() >= limit {
                    let deliveries = if limit == 1 { "delivery" } else { "deliveries" };
                    let if_dead = format!("{id} is a dead letter after {limit} {deliveries}: {reason}; see {}", see());
                    return (job.retry(reason), Some(LastFailure { if_dead, if_retried }));
                }
                tracing::warn!(code = "handler_failed", "{if_retried}");
                job.retry(reason)
            }
            Some(Exit::Unable(ending)) => job.release_and_pause(ending.reason),
            Some(Exit::Suspect(_)) if self.is_ordered => job.release(),
            // A released message would come back before any other could show that the command still works.
            Some(Exit::Suspect(_)) => job.snooze(Duration::ZERO),
            // The client reports why, and acknowledges the message if it was cancelled.
            None if job.is_cancelled() => job.release(),
            // The message is not at fault, so this delivery does not count.
            Some(Exit::Interrupted(_)) | None => {
                tracing::warn!("{id} is unfinished and will be delivered again: the worker is stopping");
                job.release()
            }
        };
        (receipt, None)
    }
}
