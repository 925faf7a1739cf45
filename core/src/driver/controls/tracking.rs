//! Writes the records of tracked jobs.
//!
//! A record goes to the broker of its message, or to any other while that is unavailable. Lookups read every broker.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::Source;
use super::io::{Io, Tag};
use super::limiter::RETRY;
use super::script::{Fault, Lua, Response, numbers, word};
use crate::diagnostic::Diagnostic;
use crate::id::BrokerId;
use crate::key;
use crate::name::MessageId;
use crate::sync::Arc;
use crate::time::Mono;

static TRACK: Lua = Lua::new(concat!(
    include_str!("../../scripts/lib/namespace.lua"),
    include_str!("../../scripts/lib/memory.lua"),
    include_str!("scripts/track.lua")
));

static MARKED: Lua = Lua::new(include_str!("scripts/marked.lua"));

/// How often a running job's record is written again, which also finds its cancel mark.
pub(super) const REFRESH: Duration = Duration::from_secs(1);
/// The least lifetime of a running job's record, which must outlast a late refresh.
const RUNNING_LIFE: Duration = Duration::from_secs(10);
/// The most bytes of a result or an error in a record.
pub(in crate::driver) const MAX_TEXT: usize = 64 << 10;
/// The most records in one script.
pub(super) const BATCH: usize = 256;
/// The most final records with a result in one script, so that it stays below about 1 MiB.
const BATCH_BYTES: usize = 1 << 20;

/// One write of a job's record.
pub(super) struct Record {
    pub(super) source: Arc<Source>,
    pub(super) broker: BrokerId,
    pub(super) id: MessageId,
    pub(super) state: &'static str,
    pub(super) attempt: u32,
    pub(super) progress: Option<u8>,
    /// The result or the error.
    pub(super) text: Bytes,
}

/// Writes records of one subscription and one broker, which are all running or all final. Returns them if no broker is ready.
pub(super) fn write(
    records: Vec<Record>,
    tag: impl FnOnce(Vec<Record>) -> Tag,
    io: &mut Io<'_>,
) -> Result<(), Vec<Record>> {
    let Some(Record { source, broker, state, .. }) = records.first() else { return Ok(()) };
    let Some(broker) = io.brokers.or_other(io.engine, *broker) else { return Err(records) };
    let mut keys = alloc::vec![key::cancel_marks(source.topic())];
    keys.extend(records.iter().map(|record| key::job(source.topic(), record.id)));
    let least = if *state == "running" { RUNNING_LIFE } else { Duration::ZERO };
    let lifetime = source.settings.track.unwrap_or_default().max(least);
    let jobs = records.iter().flat_map(|record| {
        let figures = match record.progress {
            Some(percent) => format!("{} {percent}", record.attempt),
            None => format!("{} -", record.attempt),
        };
        [word(record.id), record.state.into(), figures.into(), record.text.clone()]
    });
    let call = TRACK.call(&keys, [word(source.group()), word(lifetime.as_millis())].into_iter().chain(jobs));
    io.send(broker, call, tag(records));
    Ok(())
}

/// Asks a second broker for the cancel marks of `records`, because a failover can lose those of their own. Returns whether
/// there is one.
pub(super) fn ask_for_marks(records: &[Record], tag: impl FnOnce() -> Tag, io: &mut Io<'_>) -> bool {
    let Some((first, broker)) = records.first().and_then(|of| Some((of, io.brokers.next_to(of.broker)?))) else {
        return false;
    };
    let args = [word(first.source.group())].into_iter().chain(records.iter().map(|record| word(record.id)));
    io.send(broker, MARKED.call(&[key::cancel_marks(first.source.topic())], args), tag());
    true
}

/// The positions of the cancelled jobs in a call. Warns if the broker did not store the records.
pub(super) fn cancelled(response: &Response, source: &Source, io: &mut Io<'_>) -> Option<Vec<usize>> {
    let reply = response.result.as_ref().map(numbers);
    let is_full = reply.as_ref().is_ok_and(|reply| reply.first() == Some(&1));
    if is_full || matches!(reply, Err(Fault::Refused(_))) {
        let broker = io.engine.fleet().find(|of| of.id == response.broker).map(|of| of.address.clone());
        io.warn(not_recorded(source, response).with_broker(broker));
    }
    Some(reply.ok()?.iter().skip(1).map(|position| position.saturating_sub(1) as usize).collect())
}

pub(super) fn not_recorded(source: &Source, response: &Response) -> Diagnostic {
    let (cause, remedy) = match &response.result {
        Err(Fault::Refused(refused)) => (refused.error.text(), "tracked jobs wait until it works; run `flota doctor`"),
        _ => {
            ("the broker's memory is full", "their status may be out of date; free memory or shorten the tracking time")
        }
    };
    let message = format!("cannot record the jobs of group {} of {}: {cause}", source.group(), source.topic());
    Diagnostic::warning("job_not_recorded", message).with_remedy(remedy)
}

/// The final records of jobs. Each is sent before its job's settlement, and again if its reply is lost.
#[derive(Default)]
pub(super) struct FinalRecords {
    queued: Vec<Record>,
    /// They wait for a broker.
    unsent: Vec<Record>,
    retry_at: Option<Mono>,
}

impl FinalRecords {
    pub(super) fn push(&mut self, record: Record) {
        self.queued.push(record);
    }

    pub(super) fn deadline(&self) -> Option<Mono> {
        self.retry_at
    }

    pub(super) fn flush(&mut self, io: &mut Io<'_>) {
        let is_due = self.retry_at.take_if(|at| *at <= io.now.mono).is_some();
        let mut batches: BTreeMap<_, (Vec<Record>, usize)> = BTreeMap::new();
        let mut full = Vec::new();
        for record in self.unsent.drain(..if is_due { self.unsent.len() } else { 0 }).chain(self.queued.drain(..)) {
            let (batch, bytes) = batches.entry((record.source.sub, record.broker)).or_default();
            *bytes += record.text.len();
            batch.push(record);
            if batch.len() >= BATCH || *bytes >= BATCH_BYTES {
                full.push(core::mem::take(batch));
                *bytes = 0;
            }
        }
        for batch in full.into_iter().chain(batches.into_values().map(|(batch, _)| batch)) {
            if let Err(records) = write(batch, Tag::Records, io) {
                self.keep(records, io.now.mono);
            }
        }
    }

    pub(super) fn on_response(&mut self, records: Vec<Record>, response: &Response, io: &mut Io<'_>) {
        match (&response.result, records.first()) {
            (Err(Fault::Unavailable), _) => self.keep(records, io.now.mono),
            (_, Some(record)) => drop(cancelled(response, &record.source, io)),
            (_, None) => {}
        }
    }

    /// Keeps the records after which no other consumer writes one. A late write of another state could replace a newer one.
    fn keep(&mut self, records: Vec<Record>, now: Mono) {
        self.unsent.extend(records.into_iter().filter(|record| record.state != "retrying"));
        self.retry_at = (!self.unsent.is_empty()).then(|| self.retry_at.unwrap_or(now + RETRY[0]));
    }
}
