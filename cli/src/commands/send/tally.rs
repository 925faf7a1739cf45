//! Counts the results of sends, and explains an early stop.
//!
//! Up to 256 lines per ready broker are unconfirmed at a time, and later lines do not wait for a slow broker's replies.
//! An early stop therefore reports how many later lines are stored, and how many more may be.

use std::collections::BTreeMap;
use std::time::Duration;

use flota_core::id::BrokerId;
use flota_core::op::{OpError, RejectReason, Stored};
use flota_tokio::{Error, ErrorKind, SendReport};
use serde::Serialize;

use super::bodies::Place;
use crate::error::Failure;
use crate::fleet::{Addresses, Fleet};
use crate::input::body_limit;
use crate::output;

/// The results so far. They can be counted in any order.
pub(super) struct Tally {
    addresses: Addresses,
    /// Whether each message is a line of standard input.
    lines: bool,
    sent: u64,
    failed: u64,
    by_broker: BTreeMap<String, u64>,
    /// Stored messages that `by_broker` does not include yet. Looking up an address for each would slow sending down.
    by_id: BTreeMap<BrokerId, u64>,
    /// For each error text: its count and its first line.
    errors: BTreeMap<String, (u64, u64)>,
    /// The first body that failed or was left unconfirmed.
    first_missing: Option<Place>,
    /// The highest line that has a result. Skipped blank lines have none.
    last_line: u64,
    /// How long the command waited for the fleet before it sent the first message.
    startup: Duration,
    /// How long the first message that found no broker waited for one.
    no_broker: Option<Duration>,
    stopped: bool,
    out_of_memory: bool,
    ambiguous: bool,
    /// Messages that were ambiguous or left unconfirmed.
    maybe_stored: u64,
    repeated: u64,
    possibly_lost: u64,
}

impl Tally {
    pub(super) fn new(fleet: &Fleet, lines: bool, startup: Duration) -> Self {
        Self {
            addresses: Addresses::of(&fleet.client),
            lines,
            sent: 0,
            failed: 0,
            by_broker: BTreeMap::new(),
            by_id: BTreeMap::new(),
            errors: BTreeMap::new(),
            first_missing: None,
            last_line: 0,
            startup,
            no_broker: None,
            stopped: false,
            out_of_memory: false,
            ambiguous: false,
            maybe_stored: 0,
            repeated: 0,
            possibly_lost: 0,
        }
    }

    /// Counts one result. Call [`resolve_addresses`](Self::resolve_addresses) soon after, while the broker is known.
    pub(super) fn count(&mut self, place: Place, result: Result<Stored, Error>) {
        self.last_line = self.last_line.max(place.line);
        match result {
            Ok(stored) => {
                self.sent += 1;
                *self.by_id.entry(stored.broker).or_default() += 1;
            }
            Err(error) => self.count_failed(place, 1, &error),
        }
    }

    pub(super) fn resolve_addresses(&mut self) {
        while let Some((broker, count)) = self.by_id.pop_first() {
            *self.by_broker.entry(self.addresses.of_broker(broker)).or_default() += count;
        }
    }

    pub(super) fn count_oversized(&mut self, first: Place, lines: u64) {
        self.count_failed(first, lines, &Error::Rejected(RejectReason::BodyTooLarge(body_limit())));
    }

    /// Records a body whose result the command does not wait for.
    pub(super) fn count_unconfirmed(&mut self, place: Place) {
        self.maybe_stored += 1;
        self.note_missing(place);
    }

    fn note_missing(&mut self, place: Place) {
        self.first_missing = Some(self.first_missing.map_or(place, |first| first.min(place)));
    }

    fn count_failed(&mut self, first: Place, messages: u64, error: &Error) {
        self.failed += messages;
        self.note_missing(first);
        // Unless the message itself is at fault, the following lines would fail too.
        self.stopped |= !matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::TooLarge);
        if error.may_have_taken_effect() {
            self.ambiguous = true;
            self.maybe_stored += messages;
        }
        self.out_of_memory |= error.kind() == ErrorKind::OutOfMemory;
        if error.kind() == ErrorKind::NoBroker {
            let startup = if self.sent == 0 { self.startup } else { Duration::ZERO };
            self.no_broker.get_or_insert_with(|| startup + first.taken.elapsed());
        } else {
            let (count, line) = self.errors.entry(describe(error)).or_insert((0, first.line));
            *count += messages;
            *line = first.line.min(*line);
        }
    }

    /// Whether a message has failed because no broker was ready or had free memory.
    pub(super) fn is_blocked(&self) -> bool {
        self.no_broker.is_some() || self.out_of_memory
    }

    /// Records how many of the confirmed messages may be stored twice or not at all.
    pub(super) fn set_report(&mut self, report: SendReport) {
        (self.repeated, self.possibly_lost) = (report.repeated(), report.possibly_lost());
    }

    /// Records that up to this many more confirmed messages may be lost.
    pub(super) fn count_lost(&mut self, messages: u64) {
        self.possibly_lost += messages.min(self.sent.saturating_sub(self.possibly_lost));
    }

    pub(super) fn sent(&self) -> u64 {
        self.sent
    }

    /// Records that the rest of the input will not be sent.
    pub(super) fn stop(&mut self) {
        self.stopped = true;
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// Adds the results so far to an input error.
    pub(super) fn before(&self, bad: Failure) -> Failure {
        match self.sent + self.failed {
            0 => bad,
            all => bad.detail(format!("sent before this error: {} of {all}", self.sent)),
        }
    }

    /// Explains the failed messages, if there are any.
    pub(super) async fn failure(&self, fleet: &Fleet, to: &str) -> Result<Option<Failure>, Failure> {
        if self.failed == 0 {
            return Ok(None);
        }
        let sum =
            format!("failed to send {} of {} to {to}", self.failed, output::count(self.failed + self.sent, "message"));
        let blocked = if self.is_blocked() { blocked(fleet, "not_sent", &sum).await? } else { None };
        let unwritten = self.failed - self.errors.values().map(|(count, _)| count).sum::<u64>();
        let blocked = super::replicas::explain(fleet, &sum, unwritten, self.ambiguous).await?.or(blocked);
        let mut failure = match (blocked, self.no_broker) {
            (Some(failure), _) => failure,
            (None, Some(waited)) if !self.out_of_memory => fleet.no_broker_error(waited).await?.detail(sum),
            (None, _) => Failure::new("not_sent", sum).hint("fix the cause, then send the failed messages again"),
        };
        for (error, (count, line)) in &self.errors {
            let place = if self.lines { format!(", first at line {line}") } else { String::new() };
            failure = failure.detail(format!("{}{place}: {error}", output::count(*count, "message")));
        }
        Ok(Some(failure))
    }

    /// Explains the confirmed messages that may be lost, if there are any.
    pub(super) fn loss(&self, to: &str) -> Option<Failure> {
        let lost = output::count(self.possibly_lost, "confirmed message");
        let failure = Failure::new("sends_possibly_lost", format!("a failover may have lost up to {lost} to {to}"));
        let hint = "send the input again; consumers may then receive messages twice";
        (self.possibly_lost > 0).then(|| failure.hint(hint))
    }

    /// How to resume after an early stop. `None` if the command stopped before it took a line.
    pub(super) fn resume(&self) -> Option<String> {
        let line = self.stopped_at_line().filter(|_| self.sent > 0 || self.first_missing.is_some())?;
        let rest = crate::input::command_from_line(line);
        let how = if line == 1 { "send the input again".to_string() } else { format!("resume with `{rest}`") };
        // Every body before the first missing one is stored.
        let repeats = match self.first_missing.map_or(0, |first| self.sent - first.index) {
            _ if self.possibly_lost > 0 => ", because a failover may have lost confirmed lines".to_string(),
            0 => String::new(),
            later => format!(", which duplicates {}", output::count(later, "stored line")),
        };
        let unknown = match self.maybe_stored {
            0 => String::new(),
            lines => format!("; {} may be stored too", output::count(lines, "unconfirmed line")),
        };
        Some(format!("stopped at line {line}: {how}{repeats}{unknown}"))
    }

    pub(super) fn summary(&self, json: bool) -> Result<(), Failure> {
        #[derive(Serialize)]
        struct Summary<'a> {
            sent: u64,
            failed: u64,
            by_broker: &'a BTreeMap<String, u64>,
            #[serde(skip_serializing_if = "Option::is_none")]
            stopped_at_line: Option<u64>,
            #[serde(skip_serializing_if = "Option::is_none")]
            resent: Option<u64>,
            #[serde(skip_serializing_if = "Option::is_none")]
            possibly_lost: Option<u64>,
        }
        let Self { sent, failed, ref by_broker, .. } = *self;
        if json {
            let [resent, possibly_lost] = self.doubts();
            let stopped_at_line = self.stopped_at_line();
            return output::json(&Summary { sent, failed, by_broker, stopped_at_line, resent, possibly_lost });
        }
        output::line(&self.summary_text())
    }

    /// Writes the summary to standard error, unless `--quiet` is set.
    pub(super) fn log_summary(&self) {
        if tracing::enabled!(tracing::Level::WARN) {
            output::show(format_args!("{}\n", self.summary_text()));
        }
    }

    fn summary_text(&self) -> String {
        let places: Vec<String> =
            self.by_broker.iter().map(|(address, count)| format!("{count} to {address}")).collect();
        let colon = if places.is_empty() { "" } else { ": " };
        let [resent, lost] = self.doubts();
        let resent = resent.map(|count| format!("; {count} sent again and possibly stored twice")).unwrap_or_default();
        let lost = lost.map(|count| format!("; up to {count} possibly lost in a failover")).unwrap_or_default();
        format!("sent {}{colon}{}{resent}{lost}", output::count(self.sent, "message"), places.join(", "))
    }

    /// The numbers of repeated and of possibly lost messages, unless they are zero.
    fn doubts(&self) -> [Option<u64>; 2] {
        [self.repeated, self.possibly_lost].map(|count| (count > 0).then_some(count))
    }

    /// Every line before this one is stored or skipped.
    fn stopped_at_line(&self) -> Option<u64> {
        let next = self.first_missing.map_or(self.last_line + 1, |first| first.line);
        // The client does not report which messages a failover may have lost.
        (self.lines && self.stopped).then_some(if self.possibly_lost > 0 { 1 } else { next })
    }
}

/// A replicated send can be ambiguous although its broker replied, so this text does not blame a missing reply.
fn describe(error: &Error) -> String {
    match error {
        Error::Op(OpError::Ambiguous(broker)) => {
            format!("ambiguous: not confirmed by {broker}; the message may have been stored")
        }
        error => error.to_string(),
    }
}

/// Explains why reachable brokers accept no messages: they are full or draining. `None` if that is not the case.
pub(crate) async fn blocked(fleet: &Fleet, code: &'static str, what: &str) -> Result<Option<Failure>, Failure> {
    let stalls = fleet.client.stalls().await?;
    let find = |code| stalls.iter().find(|stall| stall.code() == code);
    let draining = || find("no_broker").filter(|_| crate::fleet::any_ready(&fleet.client.fleet()));
    let Some(cause) = find("memory_full").or_else(draining) else { return Ok(None) };
    let details = stalls.iter().map(|stall| {
        let broker = stall.broker().map(|broker| format!("{broker}: ")).unwrap_or_default();
        broker + &output::one_line(stall.message())
    });
    let failure = details.fold(Failure::new(code, what), Failure::detail);
    Ok(Some(cause.remedy().into_iter().fold(failure, Failure::hint)))
}
