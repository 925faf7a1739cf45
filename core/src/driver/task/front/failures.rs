//! Rate limiting of the diagnostics `handler_failed` and `verdict_ignored`.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::diagnostic::Diagnostic;
use crate::time::Mono;

/// Failures that were not reported individually are summarised this often.
const PERIOD: Duration = Duration::from_secs(10);
/// Distinct errors of one source that are reported individually per period.
const DISTINCT: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Code {
    Failed,
    Ignored,
}

impl Code {
    fn warning(self, source: &str, rest: core::fmt::Arguments<'_>) -> Diagnostic {
        match self {
            Self::Failed => Diagnostic::warning("handler_failed", format!("handler of {source} failed{rest}")),
            Self::Ignored => {
                Diagnostic::warning("verdict_ignored", format!("a verdict on {source} had no effect{rest}"))
            }
        }
    }
}

/// Handler failures of the current period, by the description of their source.
#[derive(Default)]
pub(super) struct Failures {
    sources: BTreeMap<(Code, Arc<str>), Recent>,
    deadline: Option<Mono>,
}

#[derive(Default)]
struct Recent {
    reported: Vec<Arc<str>>,
    suppressed: u64,
    last: Arc<str>,
}

impl Failures {
    /// Records a failure. Returns its diagnostic, unless it is left to the summary.
    pub(super) fn note(&mut self, code: Code, source: &Arc<str>, reason: &Arc<str>, now: Mono) -> Option<Diagnostic> {
        self.deadline.get_or_insert(now + PERIOD);
        let recent = self.sources.entry((code, Arc::clone(source))).or_default();
        if recent.reported.len() >= DISTINCT || recent.reported.contains(reason) {
            recent.suppressed += 1;
            recent.last = Arc::clone(reason);
            return None;
        }
        recent.reported.push(Arc::clone(reason));
        Some(code.warning(source, format_args!(": {reason}")))
    }

    /// When the period ends.
    pub(super) fn deadline(&self) -> Option<Mono> {
        self.deadline
    }

    /// Ends the period.
    pub(super) fn summarise(&mut self) -> impl Iterator<Item = Diagnostic> + use<> {
        let sources = core::mem::take(self).sources.into_iter().filter(|(_, recent)| recent.suppressed > 0);
        sources.map(|((code, source), Recent { suppressed, last, .. })| {
            code.warning(&source, format_args!(" {suppressed} more time(s), last with: {last}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failure_is_reported_or_counted() {
        let mut failures = Failures::default();
        let mut note = |source: &str, n: u32| {
            failures.note(Code::Failed, &source.into(), &format!("e{n}").into(), Mono(0)).is_some()
        };
        assert_eq!((0..100).filter(|n| note("a", n / 2)).count(), DISTINCT);
        assert!(note("b", 0));
        let summary: Vec<_> = failures.summarise().collect();
        assert_eq!(summary.len(), 1);
        assert_eq!(summary[0].message(), "handler of a failed 95 more time(s), last with: e49");
        assert_eq!(failures.deadline(), None);
    }
}
