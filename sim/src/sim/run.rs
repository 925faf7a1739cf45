//! The result of a simulation, and its failure report.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;

use super::notes::Line;
use crate::invariants;
use crate::oracle::{Class, Violation};
use crate::report::Report;
use crate::seen::Item;

/// The result of [`Sim::run`](super::Sim::run).
#[derive(Debug)]
pub struct Run<S> {
    /// The external state at the end of the run.
    pub state: S,
    /// The outcome of each message, in send order.
    pub messages: Vec<Message>,
    /// The simulator's full report, including the plan.
    pub report: Report,
    pub(super) story: Vec<Line>,
}

/// A message and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The topic that the message was sent to.
    pub topic: String,
    /// The message body.
    pub body: Bytes,
    /// The result reported to the producer. `None` if the client rejected the send immediately or never reported a
    /// result.
    pub sent: Option<Class>,
    /// The number of times the message was stored. It can exceed 1, because a producer resends a message if it gets no
    /// reply.
    pub stored: u32,
    /// The number of handler calls for the message.
    pub calls: u32,
    /// The number of handler calls that returned [`Verdict::Done`](super::Verdict::Done).
    pub done: u32,
    /// Whether the message was dead-lettered.
    pub dead: bool,
}

impl Message {
    /// Whether the producer received confirmation that the message was stored.
    #[must_use]
    pub fn is_stored(&self) -> bool {
        self.sent == Some(Class::Stored)
    }

    /// The message body as text. Invalid UTF-8 is replaced with U+FFFD.
    #[must_use]
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.body)
    }
}

impl<S> Run<S> {
    /// Whether all your checks and all of Flota's invariants passed.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.report.is_ok()
    }

    /// The first failure, if any. Its invariant is [`invariants::CHECK`] for your own checks, and [`invariants::PANIC`]
    /// for a panic in a handler or in Flota.
    #[must_use]
    pub fn failure(&self) -> Option<&Violation> {
        self.report.violations.first()
    }

    /// Returns the timeline of the messages whose bodies appear in the text `of`, one line per event. It includes the
    /// faults and host events that occurred meanwhile. If `of` contains no message body, it covers all messages.
    #[must_use]
    pub fn story(&self, of: &str) -> Vec<String> {
        let named: Vec<bool> = self.messages.iter().map(|message| names(of, &message.text())).collect();
        let all = !named.contains(&true);
        let is_named = |item: Item| all || named.get(item.0 as usize).copied().unwrap_or(false);
        let from = self.story.iter().find(|line| line.item.is_some_and(is_named)).map_or(0, |line| line.at);
        let to = self.story.iter().rfind(|line| line.item.is_some_and(is_named)).map_or(u64::MAX, |line| line.at);
        let lines = self.story.iter().filter(|line| (from..=to).contains(&line.at) && line.item.is_none_or(is_named));
        lines.map(|line| format!("{:>5}.{:06}  {}", line.at / 1_000_000, line.at % 1_000_000, line.text)).collect()
    }

    /// Asserts that the run passed, and returns it.
    ///
    /// # Panics
    ///
    /// If the run failed. The panic message contains the seed, the faults and the timeline.
    #[track_caller]
    pub fn expect_ok(self) -> Self {
        assert!(self.is_ok(), "{self}");
        self
    }
}

/// Whether `text` contains `name` with no letter or digit directly after it: `order 17` does not match `order 1`.
fn names(text: &str, name: &str) -> bool {
    let goes_on = |rest: &str| rest.chars().next().is_some_and(char::is_alphanumeric);
    !name.is_empty() && text.match_indices(name).any(|(at, _)| !goes_on(&text[at + name.len()..]))
}

/// Shows the result. For a failure, also shows the faults and the end of the timeline.
impl<S> fmt::Display for Run<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seed = self.report.seed;
        let Some(failure) = self.failure() else {
            return write!(f, "seed {seed}: all checks passed for {} messages", self.messages.len());
        };
        writeln!(f, "seed {seed}: {}: {}", invariants::title(failure.invariant), failure.text)?;
        match self.report.plan.faults.len() {
            0 => writeln!(f, "no faults were injected")?,
            faults => writeln!(f, "injected faults ({faults}), times in milliseconds:")?,
        }
        for fault in self.report.plan.faults.iter().take(LINES) {
            writeln!(f, "  {}..{}  {:?}", fault.at_ms, fault.until_ms(), fault.what)?;
        }
        writeln!(f, "timeline, in seconds:")?;
        let story = self.story(&failure.text);
        let skipped = story.len().saturating_sub(LINES);
        if skipped > 0 {
            writeln!(f, "  … {skipped} earlier lines omitted")?;
        }
        for line in story.iter().skip(skipped) {
            writeln!(f, "  {line}")?;
        }
        write!(f, "to reproduce, run the same `Sim` with seed {seed}")
    }
}

/// The most faults, and the most timeline lines, that a failure report shows.
const LINES: usize = 40;
