//! Counts the results of sends, and explains an early stop.

use std::collections::BTreeMap;
use std::time::Duration;

use flota_core::op::{NotSent, OpError, Stored};
use flota_core::reply::ErrorClass;
use flota_tokio::Error;
use serde::Serialize;

use crate::error::Failure;
use crate::fleet::{Addresses, Fleet};
use crate::output;

/// The results so far, counted in input order.
pub(super) struct Tally {
    addresses: Addresses,
    /// Whether each message is a line of standard input.
    lines: bool,
    sent: u64,
    failed: u64,
    by_broker: BTreeMap<String, u64>,
    /// For each error text: its count and its first line.
    errors: BTreeMap<String, (u64, u64)>,
    /// The first line that is not known to be stored, from 1.
    first_failed: Option<u64>,
    /// The line of the latest result. Skipped blank lines have no result.
    last_line: u64,
    /// The number of stored lines after `first_failed`.
    sent_after_failure: u64,
    stopped: bool,
    no_broker: bool,
    out_of_memory: bool,
}

impl Tally {
    pub(super) fn new(fleet: &Fleet, lines: bool) -> Self {
        Self {
            addresses: Addresses::of(&fleet.client),
            lines,
            sent: 0,
            failed: 0,
            by_broker: BTreeMap::new(),
            errors: BTreeMap::new(),
            first_failed: None,
            last_line: 0,
            sent_after_failure: 0,
            stopped: false,
            no_broker: false,
            out_of_memory: false,
        }
    }

    pub(super) fn count(&mut self, line: u64, result: Result<Stored, Error>) {
        self.last_line = line;
        let error = match result {
            Ok(stored) => {
                self.sent += 1;
                self.sent_after_failure += u64::from(self.first_failed.is_some());
                *self.by_broker.entry(self.addresses.of_broker(stored.broker)).or_default() += 1;
                return;
            }
            Err(error) => error,
        };
        self.failed += 1;
        self.first_failed.get_or_insert(line);
        // Unless the message itself is at fault, the following lines would fail too.
        self.stopped |= !matches!(error, Error::Rejected(_) | Error::Encode(_));
        self.out_of_memory |=
            matches!(&error, Error::Op(OpError::Refused(why)) if why.error.class() == ErrorClass::Oom);
        if error == Error::Op(OpError::NotSent(NotSent::NoBroker)) {
            self.no_broker = true;
        } else {
            self.errors.entry(error.to_string()).or_insert((0, line)).0 += 1;
        }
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
    pub(super) async fn failure(&self, fleet: &Fleet, to: &str, waited: Duration) -> Result<Option<Failure>, Failure> {
        if self.failed == 0 {
            return Ok(None);
        }
        let sum =
            format!("failed to send {} of {} to {to}", self.failed, output::count(self.failed + self.sent, "message"));
        let blocked = if self.no_broker || self.out_of_memory { blocked(fleet, "not_sent", &sum).await? } else { None };
        let mut failure = match blocked {
            Some(failure) => failure,
            None if self.no_broker && !self.out_of_memory => fleet.no_broker_error(waited).await?.detail(sum),
            None => Failure::new("not_sent", sum).hint("fix the cause, then send the failed messages again"),
        };
        for (error, (count, line)) in &self.errors {
            let place = if self.lines { format!(", first at line {line}") } else { String::new() };
            failure = failure.detail(format!("{}{place}: {error}", output::count(*count, "message")));
        }
        Ok(Some(failure))
    }

    /// How to resume after an early stop. `None` if no line was stored, because the same input can simply be sent again.
    pub(super) fn resume(&self) -> Option<String> {
        let line = self.stopped_at_line().filter(|_| self.sent > 0)?;
        let how = if line == 1 { "send the input again".to_string() } else { format!("resume with `tail -n +{line}`") };
        let repeats = match self.sent_after_failure {
            0 => String::new(),
            later => format!(", which duplicates {}", output::count(later, "stored line")),
        };
        Some(format!("stopped at line {line}: {how}{repeats}"))
    }

    pub(super) fn summary(&self, json: bool) -> Result<(), Failure> {
        #[derive(Serialize)]
        struct Summary<'a> {
            sent: u64,
            failed: u64,
            by_broker: &'a BTreeMap<String, u64>,
            #[serde(skip_serializing_if = "Option::is_none")]
            stopped_at_line: Option<u64>,
        }
        let Self { sent, failed, ref by_broker, .. } = *self;
        if json {
            return output::json(&Summary { sent, failed, by_broker, stopped_at_line: self.stopped_at_line() });
        }
        let places: Vec<String> = by_broker.iter().map(|(address, count)| format!("{count} to {address}")).collect();
        let colon = if places.is_empty() { "" } else { ": " };
        output::line(&format!("sent {}{colon}{}", output::count(sent, "message"), places.join(", ")))
    }

    /// Every line before this one is stored or skipped.
    fn stopped_at_line(&self) -> Option<u64> {
        (self.lines && self.stopped).then(|| self.first_failed.unwrap_or(self.last_line + 1))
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
