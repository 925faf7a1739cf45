//! Writes the records of tracked jobs.
//!
//! A record goes to the broker of its message, or to any other while that is unavailable. Lookups read every broker.

mod final_records;
mod screen;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::{Display, Write};
use core::time::Duration;

use bytes::Bytes;

pub(super) use self::final_records::FinalRecords;
pub(super) use self::screen::Screen;
use super::GateSource;
use super::io::{Io, Tag};
use super::script::{Response, numbers, word};
use crate::command::{By, Command};
use crate::diagnostic::Diagnostic;
use crate::driver::message::{Decision, Fault};
use crate::id::{BrokerId, DeliveryId};
use crate::key;
use crate::mutant::Mutant;
use crate::name::MessageId;
use crate::op::Verdict;
use crate::output::Delivery;
use crate::reply::Reply;
use crate::script::Lua;
use crate::sync::Arc;
use crate::time::Mono;
use crate::topic::record::MAX_TEXT;
use crate::topic::record::TrackedState::{self, Cancelled, Dead, Done, Expired, Retrying, Running, Waiting};
use crate::topic::run::Run;

/// How often a running job's record is written again, which also finds its cancel mark.
pub(super) const REFRESH: Duration = Duration::from_secs(1);
/// The least lifetime of a running job's record, which must outlast a late refresh.
const RUNNING_LIFE: Duration = Duration::from_secs(10);
/// The key of a record outlives it by at least this long, so a job that succeeds sooner need not extend it.
const QUICK: Duration = Duration::from_millis(500);
/// The most records in one script.
pub(super) const BATCH: usize = 256;

/// One write of a job's [record](crate::topic::record).
#[derive(Clone)]
pub(super) struct Update {
    pub(super) source: Arc<GateSource>,
    pub(super) broker: BrokerId,
    pub(super) id: MessageId,
    pub(super) run: Run,
    pub(super) state: TrackedState,
    pub(super) attempt: u32,
    pub(super) progress: Option<u8>,
    /// The result or the error.
    pub(super) text: Bytes,
    /// The longest time until the job's next delivery, which the record must outlast.
    pub(super) wait: Duration,
    /// When the job was passed to the application.
    pub(super) started: Option<Mono>,
    /// Whether a replay began the run of a job that has started.
    pub(super) is_replay: bool,
}

impl Update {
    /// The record of a message that no handler has, if it is tracked.
    pub(super) fn of(source: &Arc<GateSource>, delivery: &Delivery, state: TrackedState) -> Option<Self> {
        let (id, run) = source.tracked(delivery)?;
        Some(Self {
            source: Arc::clone(source),
            broker: delivery.broker,
            id,
            run,
            state,
            attempt: delivery.attempt.saturating_sub(matches!(state, Waiting | Expired).into()),
            progress: None,
            text: Bytes::new(),
            wait: Duration::ZERO,
            started: None,
            is_replay: false,
        })
    }

    /// The record that a decision on a running job leaves.
    pub(super) fn after(self, decision: &Decision, result: &Bytes) -> Self {
        let text = |reason: &str| Bytes::copy_from_slice(&reason.as_bytes()[..reason.len().min(MAX_TEXT)]);
        let spec = &self.source.spec;
        match decision {
            Decision::Verdict(Verdict::Done | Verdict::Answer(_)) => Self { state: Done, text: result.clone(), ..self },
            Decision::Verdict(Verdict::Retry { reason, after }) if !spec.is_last_attempt(self.attempt) => {
                Self { state: Retrying, text: text(reason), wait: after.unwrap_or(spec.retry_cap), ..self }
            }
            Decision::Verdict(Verdict::Retry { reason, .. } | Verdict::Reject { reason }) => {
                Self { state: Dead, text: text(reason), ..self }
            }
            Decision::Verdict(Verdict::Release { .. }) => Self { state: Retrying, ..self },
            Decision::Pause(reason) => Self { state: Retrying, text: text(reason), ..self },
            Decision::Snooze { after, reason } => Self { state: Retrying, text: text(reason), wait: *after, ..self },
            Decision::Skip => Self { state: Cancelled, ..self },
        }
    }

    /// The state as `track.lua` takes it, which has its own words for three kinds of write.
    fn verb(&self, now: Mono) -> &'static str {
        match (self.state, self.started) {
            (Running, None) => "starting",
            (Running, _) if self.is_replay => "replaying",
            (Done, Some(at)) if now < at + QUICK => "quick",
            (state, _) => state.name(),
        }
    }
}

/// Writes records of one subscription and one broker. Returns the broker that gets them, if any is ready.
pub(super) fn write(records: &[Update], tag: Tag, io: &mut Io<'_>) -> Option<BrokerId> {
    let broker = io.brokers.or_other(io.engine, records.first()?.broker)?;
    io.send(broker, write_call(records, By::Sha1, io)?, tag);
    Some(broker)
}

/// The call that stores records of one subscription, which are all running or all final. `None` if there are none.
pub(super) fn write_call(records: &[Update], by: By, io: &Io<'_>) -> Option<Command> {
    let Update { source, state, .. } = records.first()?;
    let mut keys = alloc::vec![key::cancel_marks(source.topic())];
    keys.extend(records.iter().map(|record| key::job(source.topic(), record.id)));
    let least = if *state == Running { RUNNING_LIFE } else { Duration::ZERO };
    let lifetime = source.settings.track.unwrap_or_default().max(least);
    let (has_runs, mut last) = (!io.engine.is_mutant(Mutant::OldRecordKept), (None, Bytes::new()));
    let jobs = records.iter().flat_map(|record @ &Update { run, wait, attempt, progress, ref text, .. }| {
        let state = record.verb(io.now.mono);
        let facts = Some((run, wait, state, attempt, progress));
        if last.0 != facts {
            let (run, ms) =
                (if has_runs { run } else { Run::FIRST }, lifetime.saturating_add(wait).as_millis().min(1 << 50));
            let progress: &dyn Display = progress.as_ref().map_or(&"-", |percent| percent);
            last = (facts, format!("{run} {ms} {state} {attempt} {progress}").into());
        }
        [last.1.clone(), text.clone()]
    });
    let sent = io.engine.fleet_time(io.now.mono);
    let args = [word(source.group()), word(sent.ceiling()), word(io.brokers.len()), word(sent)];
    Some(Lua::Track.call_by(by, &keys, args.into_iter().chain(jobs)))
}

/// Asks a second broker for the cancel marks of `records`, because a failover can lose those of their own. Returns whether
/// there is one.
pub(super) fn ask_for_marks(records: &[Update], tag: impl FnOnce() -> Tag, io: &mut Io<'_>) -> bool {
    let Some((first, broker)) = records.first().and_then(|of| Some((of, io.brokers.next_to(of.broker)?))) else {
        return false;
    };
    if io.engine.is_mutant(Mutant::OneRecordBroker) {
        return false;
    }
    let jobs = records.iter().map(|record| (record.id, record.run));
    io.send(broker, find_cancelled(first.source.topic(), first.source.group(), jobs), tag());
    true
}

/// Groups the tracked ones of `deliveries` by broker, each group with the call that finds its cancel marks.
pub(super) fn mark_queries<'a>(
    source: &GateSource,
    deliveries: impl Iterator<Item = &'a Delivery>,
) -> Vec<(BrokerId, Vec<DeliveryId>, Command)> {
    let mut by_broker: BTreeMap<BrokerId, (Vec<_>, Vec<_>)> = BTreeMap::new();
    for (delivery, job) in deliveries.filter_map(|delivery| Some((delivery, source.tracked(delivery)?))) {
        by_broker.entry(delivery.broker).or_default().extend([(delivery.delivery, job)]);
    }
    let call = |jobs: Vec<_>| find_cancelled(source.topic(), source.group(), jobs.into_iter());
    by_broker.into_iter().map(|(broker, (deliveries, jobs))| (broker, deliveries, call(jobs))).collect()
}

/// The call that asks a broker which of these runs are cancelled.
pub(in crate::driver) fn find_cancelled(
    topic: &str,
    group: &str,
    jobs: impl Iterator<Item = (MessageId, Run)>,
) -> Command {
    let mut list = String::new();
    jobs.for_each(|(id, run)| _ = write!(list, "{id} {run} "));
    Lua::Marked.call(&[key::cancel_marks(topic)], [word(group), list.into()])
}

/// The positions of the cancelled jobs, from the reply to a write or to [`find_cancelled`].
pub(in crate::driver) fn cancelled_positions(reply: &Reply) -> Vec<usize> {
    numbers(reply).iter().skip(1).map(|position| position.saturating_sub(1) as usize).collect()
}

/// The positions of the cancelled jobs in a call. Warns if the broker did not store the records.
pub(super) fn cancelled(response: &Response, source: &GateSource, io: &mut Io<'_>) -> Vec<usize> {
    let reply = response.result.as_ref().map(numbers);
    let is_full = reply.as_ref().is_ok_and(|reply| reply.first() == Some(&1));
    if is_full || matches!(reply, Err(Fault::Refused(_))) {
        let broker = io.engine.fleet().find(|of| of.id == response.broker).map(|of| of.address.clone());
        io.warn(not_recorded(source, response).with_broker(broker));
    }
    let reply = response.result.as_ref().ok().filter(|_| !io.engine.is_mutant(Mutant::CancellationIgnored));
    reply.map(cancelled_positions).unwrap_or_default()
}

pub(super) fn not_recorded(source: &GateSource, response: &Response) -> Diagnostic {
    let (cause, remedy) = match &response.result {
        Err(Fault::Refused(refused)) => (refused.error.text(), "tracked jobs wait until it works; run `flota doctor`"),
        _ => {
            ("the broker's memory is full", "their status may be out of date; free memory or shorten the tracking time")
        }
    };
    let message = format!("cannot record the jobs of group {} of {}: {cause}", source.group(), source.topic());
    Diagnostic::warning("job_not_recorded", message).with_remedy(remedy)
}
