//! Limits the rate of the warnings that can occur for every message, such as `handler_failed` and `dead_lettered`.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::diagnostic::{Diagnostic, Subject};
use crate::time::Mono;

/// The warnings that were not reported individually are summarised this often.
const PERIOD: Duration = Duration::from_secs(10);
/// The warnings of one code and source that are reported individually per period.
const BURST: u32 = 20;
/// The first warning with each of this many reasons is always reported, so that a frequent error hides no rare one.
const DISTINCT: usize = 5;

/// The warnings of the current period, by their code and source.
#[derive(Default)]
pub(super) struct Failures {
    sources: BTreeMap<(&'static str, String), Recent>,
    deadline: Option<Mono>,
}

#[derive(Default)]
struct Recent {
    reported: u32,
    reasons: Vec<String>,
    suppressed: u64,
    last_reason: String,
}

impl Failures {
    /// Returns whether to report a diagnostic now. Otherwise the summary counts it.
    pub(super) fn admits(&mut self, diagnostic: &Diagnostic, now: Mono) -> bool {
        let Some(Subject { source, reason }) = diagnostic.subject() else { return true };
        self.deadline.get_or_insert(now + PERIOD);
        let recent = self.sources.entry((diagnostic.code(), source.clone())).or_default();
        if recent.reasons.len() < DISTINCT && !recent.reasons.contains(reason) {
            recent.reasons.push(reason.clone());
        } else if recent.reported >= BURST {
            recent.suppressed += 1;
            recent.last_reason.clone_from(reason);
            return false;
        }
        recent.reported += 1;
        true
    }

    /// When the period ends.
    pub(super) fn deadline(&self) -> Option<Mono> {
        self.deadline
    }

    /// Ends the period.
    pub(super) fn summarise(&mut self) -> impl Iterator<Item = Diagnostic> + use<> {
        let sources = core::mem::take(self).sources.into_iter().filter(|(_, recent)| recent.suppressed > 0);
        sources.map(|((code, source), Recent { suppressed, last_reason, .. })| {
            let summary = match code {
                "dead_lettered" => format!("{suppressed} more job(s) of {source} became dead letters"),
                "verdict_ignored" => format!("{suppressed} more verdict(s) on {source} had no effect"),
                "task_unknown" => format!("{suppressed} more {source} were postponed"),
                "result_not_stored" => format!("{suppressed} more {source} are done without their results"),
                _ => format!("handler of {source} failed {suppressed} more time(s)"),
            };
            Diagnostic::warning(code, format!("{summary}, last with: {last_reason}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failure_is_reported_or_counted() {
        let mut failures = Failures::default();
        let mut admits =
            |code, source, reason| failures.admits(&Diagnostic::per_message(code, source, "", reason), Mono(0));
        assert_eq!((0..100).filter(|_| admits("handler_failed", "a", "usual")).count(), BURST as usize);
        assert!(admits("handler_failed", "a", "rare"));
        assert!(admits("handler_failed", "b", "usual") && admits("dead_lettered", "a", "usual"));
        let summary: Vec<_> = failures.summarise().collect();
        assert_eq!(summary.len(), 1);
        assert_eq!(summary[0].message(), "handler of a failed 80 more time(s), last with: usual");
        assert_eq!(failures.deadline(), None);
    }
}
