//! Warns if no message has the key or header that names its tenant, which is usually misspelt then.
//!
//! Some messages may lack it on purpose, so the first one that has it ends the check. Tenants take turns, so such a message
//! arrives early even behind a backlog.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use super::GateSource;
use crate::diagnostic::Diagnostic;
use crate::driver::settings::{Limit, Per, Settings};
use crate::reply::StreamId;
use crate::time::Mono;

/// The time from the first message to the earliest warning, in which the brokers sort a backlog by tenant.
const PATIENCE: Duration = Duration::from_secs(5);
/// The messages that justify a warning.
const SAMPLE: usize = 20;
/// The messages that justify a warning while more wait. A limit may let few through.
const SAMPLE_OF_BACKLOG: usize = 2;

/// The check of one subscription.
pub(super) struct MissingTenant {
    /// The keys and headers that no message has had, and that have not been reported.
    unseen: BTreeSet<Per>,
    /// The first entries. One that waits for a limit is delivered repeatedly.
    sample: BTreeSet<StreamId>,
    due: Option<Mono>,
}

impl MissingTenant {
    pub(super) fn new(settings: &Settings) -> Self {
        let unseen = settings.limits.iter().filter_map(Limit::per).chain(&settings.fair).cloned().collect();
        Self { unseen, sample: BTreeSet::new(), due: None }
    }

    pub(super) fn on_delivery(&mut self, entry: StreamId, lacks: impl Fn(&Per) -> bool, now: Mono) {
        self.unseen.retain(lacks);
        if !self.unseen.is_empty() && self.sample.len() < SAMPLE {
            self.sample.insert(entry);
            self.due.get_or_insert(now + PATIENCE);
        }
    }

    /// The keys and headers to report now. Each is returned once.
    pub(super) fn poll(&mut self, has_backlog: bool, now: Mono) -> Vec<Per> {
        let needed = if has_backlog { SAMPLE_OF_BACKLOG } else { SAMPLE };
        let is_due = self.deadline().is_some_and(|due| due <= now) && self.sample.len() >= needed;
        if is_due { mem::take(&mut self.unseen).into_iter().collect() } else { Vec::new() }
    }

    pub(super) fn deadline(&self) -> Option<Mono> {
        self.due.filter(|_| !self.unseen.is_empty())
    }
}

pub(super) fn warning(per: &Per, source: &GateSource) -> Diagnostic {
    let (part, remedy) = match per {
        Per::Key => ("a key".into(), "send the messages with a key, or identify tenants by a header"),
        Per::Header(name) => {
            (format!("the header {name:?}"), "check that producers set it, with this spelling and case")
        }
    };
    let (topic, group) = (source.topic(), source.group());
    let message = format!(
        "no message of {topic} that this consumer of group {group} has received has {part}, so all count as one tenant"
    );
    Diagnostic::warning("tenant_missing", message).with_remedy(remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(entries: impl IntoIterator<Item = u64>) -> MissingTenant {
        let mut check = MissingTenant::new(&Settings { fair: Some(Per::Key), ..Settings::default() });
        entries.into_iter().for_each(|ms| check.on_delivery(StreamId { ms, seq: 0 }, |_| true, Mono(0)));
        check
    }

    #[test]
    fn a_warning_needs_time_and_a_backlog_or_many_messages() {
        let due = Mono(0) + PATIENCE;
        assert_eq!(after(0..20).poll(true, Mono(1)), []);
        assert_eq!(after(0..19).poll(false, due), []);
        assert_eq!(after([7; 20]).poll(true, due), []);
        assert_eq!(after(0..20).poll(false, due), [Per::Key]);
        assert_eq!(after(0..2).poll(true, due), [Per::Key]);
    }
}
