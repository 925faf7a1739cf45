//! The failed sends that a host has not learnt of, because it has stopped taking events.

use std::fmt::Write;

/// A tally for the report at exit.
#[derive(Default)]
pub(crate) struct Losses {
    failed: usize,
    first_cause: Option<String>,
    /// The client's report on confirmed sends that a failover may have lost.
    doubt: Option<String>,
}

impl Losses {
    pub(crate) fn failed(sends: usize, cause: &str) -> Self {
        Self { failed: sends, first_cause: Some(cause.into()), doubt: None }
    }

    pub(crate) fn doubted(report: String) -> Self {
        Self { doubt: Some(report), ..Self::default() }
    }

    pub(crate) fn add(&mut self, later: Self) {
        self.failed += later.failed;
        self.first_cause = self.first_cause.take().or(later.first_cause);
        self.doubt = self.doubt.take().or(later.doubt);
    }

    pub(crate) fn report(self) -> Option<String> {
        let Some(cause) = self.first_cause else { return self.doubt };
        let mut report =
            format!("{} send(s) failed while the program was exiting, the first with: {cause}", self.failed);
        self.doubt.iter().for_each(|doubt| _ = write!(report, "; {doubt}"));
        Some(report)
    }
}
