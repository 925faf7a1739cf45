//! [`Finding`], and the order and limit of a list of them.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::fmt;

use crate::config::Endpoint;
use crate::diagnostic::{Diagnostic, Level};
use crate::driver::admin::{BrokerSnapshot, GroupSnapshot, TopicKind, TopicSnapshot};

/// The most findings of one code that are listed individually.
pub(super) const PER_CODE: usize = 20;

/// A problem of a fleet, with its fix. Returned by [`Doctor::examine`](super::Doctor::examine).
///
/// Programs should match on [`code`](Self::code) and ignore codes that they do not know. The message and the hint are
/// one line each, with control characters escaped, and their wording may change between releases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    diagnostic: Diagnostic,
    topic: Option<String>,
    kind: Option<TopicKind>,
    group: Option<String>,
    /// Orders the findings of one level and code, largest first. Usually a number of messages.
    weight: u64,
}

impl Finding {
    /// The severity. `Error`: messages are blocked or can be lost. `Warn`: action is needed soon. `Info`: no action may
    /// be needed.
    #[must_use]
    pub fn level(&self) -> Level {
        self.diagnostic.level()
    }

    /// A stable identifier such as `eviction_policy`. `docs/doctor.md` lists all codes.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.diagnostic.code()
    }

    /// The affected broker, if the finding concerns one. The message does not repeat it.
    #[must_use]
    pub fn broker(&self) -> Option<&Endpoint> {
        self.diagnostic.broker()
    }

    /// The affected topic, list queue or service, if any. Treat the name as untrusted text.
    #[must_use]
    pub fn topic(&self) -> Option<&str> {
        self.topic.as_deref()
    }

    /// The kind of the affected [`topic`](Self::topic). `None` for a service.
    #[must_use]
    pub fn topic_kind(&self) -> Option<TopicKind> {
        self.kind
    }

    /// The affected consumer group, if any. Treat the name as untrusted text.
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        self.group.as_deref()
    }

    /// The problem and its effect.
    #[must_use]
    pub fn message(&self) -> &str {
        self.diagnostic.message()
    }

    /// The fix. Commands are enclosed in backticks.
    #[must_use]
    pub fn hint(&self) -> &str {
        self.diagnostic.remedy().unwrap_or_default()
    }

    pub(super) fn new(level: Level, code: &'static str, message: impl AsRef<str>, hint: impl AsRef<str>) -> Self {
        let diagnostic = Diagnostic::info(code, message).with_level(level).with_remedy(hint);
        Self { diagnostic, topic: None, kind: None, group: None, weight: 0 }
    }

    /// Reports that `checks` could not be made.
    pub(super) fn skipped(checks: &str, cause: &str, hint: impl AsRef<str>) -> Self {
        Self::new(Level::Info, "check_skipped", format!("cannot check {checks}: {cause}"), hint)
    }

    pub(super) fn on(self, broker: &BrokerSnapshot) -> Self {
        Self { diagnostic: self.diagnostic.with_broker(broker.address.clone()), ..self }
    }

    pub(super) fn of(self, topic: &TopicSnapshot, group: Option<&GroupSnapshot>, weight: u64) -> Self {
        let group = group.map(|group| group.name.clone()).filter(|name| !name.is_empty());
        Self { topic: Some(topic.name.clone()), kind: Some(topic.kind), group, weight, ..self }
    }

    pub(super) fn of_service(self, name: &str, weight: u64) -> Self {
        Self { topic: Some(name.into()), weight, ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.diagnostic.fmt(f)
    }
}

/// Sorts by severity, and replaces the findings of a code beyond [`PER_CODE`] with one that counts them. Also
/// returns the replaced findings.
pub(super) fn rank(mut findings: Vec<Finding>) -> (Vec<Finding>, Vec<Finding>) {
    findings.sort_by_key(|finding| (Reverse(finding.level()), finding.code(), Reverse(finding.weight)));
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    findings.iter().for_each(|finding| *counts.entry(finding.code()).or_default() += 1);
    let (mut listed, mut unlisted, mut positions) = (Vec::new(), Vec::new(), BTreeMap::<&str, usize>::new());
    for finding in findings {
        let (code, position) = (finding.code(), positions.entry(finding.code()).or_default());
        *position += 1;
        if *position == PER_CODE + 1 {
            let rest = counts.get(code).map_or(0, |count| count - PER_CODE);
            let message = format!("{rest} more with the code {code}, not listed");
            listed.push(Finding::new(finding.level(), code, message, "fix the listed ones, then check again"));
        }
        if *position <= PER_CODE { &mut listed } else { &mut unlisted }.push(finding);
    }
    (listed, unlisted)
}
