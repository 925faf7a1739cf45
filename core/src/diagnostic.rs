//! [`Diagnostic`]: one type for everything that Flota reports to an operator.

mod commands;
mod convert;
mod queue;
pub(crate) mod remedy;
mod signatures;

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use core::fmt;

pub(crate) use commands::command;
pub(crate) use queue::Queue;
pub use signatures::{SignatureFault, SignatureRefusals};

use crate::config::Endpoint;

/// A report for an operator: a stall, a recovery, a failed handler, a change in the fleet.
///
/// Programs should match on [`code`](Self::code) and ignore codes that they do not know. `Display` gives one line with
/// broker, cause and remedy, in which control characters are escaped. The wording may change between releases.
///
/// A client yields diagnostics from `Client::diagnostics`. With a bare engine, use
/// [`Engine::poll_diagnostic`](crate::Engine::poll_diagnostic) and [`Diagnostic::from_event`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Diagnostic {
    level: Level,
    code: &'static str,
    broker: Option<Endpoint>,
    message: String,
    remedy: Option<String>,
    subject: Option<Box<Subject>>,
}

/// What a warning about a single message has in common with others, by which the driver limits their rate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subject {
    /// The topic and group, the list queue or the service.
    pub(crate) source: String,
    pub(crate) reason: String,
}

/// The severity of a [`Diagnostic`]. More severe levels compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Level {
    /// Normal operation, or a fault that may be brief.
    Info,
    /// Work is blocked or at risk. A recovery has this level too, so that it reaches the same log as its warning.
    Warn,
    /// Messages were lost.
    Error,
}

impl Diagnostic {
    /// The severity.
    #[must_use]
    pub fn level(&self) -> Level {
        self.level
    }

    /// A stable identifier such as `broker_unavailable`. `docs/diagnostics.md` lists all codes.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.code
    }

    /// The affected broker, if the report concerns one.
    #[must_use]
    pub fn broker(&self) -> Option<&Endpoint> {
        self.broker.as_ref()
    }

    /// The event and its cause.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// The suggested action, if one is needed.
    #[must_use]
    pub fn remedy(&self) -> Option<&str> {
        self.remedy.as_deref()
    }

    pub(crate) fn info(code: &'static str, message: impl AsRef<str>) -> Self {
        Self { level: Level::Info, code, broker: None, message: escape(message.as_ref()), remedy: None, subject: None }
    }

    pub(crate) fn warning(code: &'static str, message: impl AsRef<str>) -> Self {
        Self::info(code, message).with_level(Level::Warn)
    }

    /// The warning that messages of one key may be handled out of order.
    pub(crate) fn order_at_risk(message: impl AsRef<str>) -> Self {
        Self::warning("order_at_risk", message)
            .with_remedy("check the keys of that time if your handlers depend on their order")
    }

    pub(crate) fn error(code: &'static str, message: impl AsRef<str>) -> Self {
        Self::info(code, message).with_level(Level::Error)
    }

    /// A warning that can occur for every message of `source`. Its text is `summary`, a colon and `reason`.
    pub(crate) fn per_message(code: &'static str, source: &str, summary: &str, reason: &str) -> Self {
        let subject = Some(Box::new(Subject { source: source.into(), reason: reason.into() }));
        Self { subject, ..Self::warning(code, alloc::format!("{summary}: {reason}")) }
    }

    #[cfg(feature = "std")]
    pub(crate) fn subject(&self) -> Option<&Subject> {
        self.subject.as_deref()
    }

    pub(crate) fn with_level(self, level: Level) -> Self {
        Self { level, ..self }
    }

    pub(crate) fn with_broker(self, broker: impl Into<Option<Endpoint>>) -> Self {
        Self { broker: broker.into(), ..self }
    }

    pub(crate) fn with_remedy(self, remedy: impl AsRef<str>) -> Self {
        Self { remedy: Some(escape(remedy.as_ref())), ..self }
    }

    /// Stands in for diagnostics that a full queue discarded.
    pub(crate) fn skipped(count: u64) -> Self {
        Self::warning(
            "skipped",
            alloc::format!("{count} diagnostics were discarded because they were not read in time"),
        )
    }

    /// The warning that a grace period ended while handlers were running.
    #[cfg(feature = "std")]
    pub(crate) fn handlers_interrupted(messages: usize) -> Self {
        let message = alloc::format!("{messages} message(s) were still being handled when the grace period ended");
        Self::warning("handlers_interrupted", message)
            .with_remedy("they will be delivered again; use a longer grace period")
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_named = |broker: &Endpoint| self.message.split(' ').next() == Some(&broker.to_string());
        if let Some(broker) = self.broker.as_ref().filter(|broker| !is_named(broker)) {
            write!(f, "{broker}: ")?;
        }
        match &self.remedy {
            Some(remedy) => write!(f, "{}; {remedy}", self.message.trim_end_matches('.')),
            None => f.write_str(&self.message),
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        })
    }
}

/// Text from servers, datagrams and handlers must not forge log lines or control a terminal.
fn escape(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() {
            line.extend(c.escape_default());
        } else {
            line.push(c);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Event, Warning};
    use alloc::string::ToString;

    #[test]
    fn a_converted_warning_is_one_escaped_line() {
        let broker = "10.0.0.5:6379".parse().unwrap();
        let warning = Warning::Refused { broker, what: "reading", error: "ERR a\nb\x1b[2J".into() };
        let diagnostic = Diagnostic::from_event(&Event::Warning(warning.into())).unwrap();
        assert_eq!((diagnostic.level(), diagnostic.code()), (Level::Warn, "command_refused"));
        assert!(diagnostic.to_string().starts_with(r"10.0.0.5:6379: the broker refused reading: ERR a\nb\u{1b}[2J; "));
        assert_eq!(Diagnostic::from_event(&Event::Stopped), None);
    }
}
