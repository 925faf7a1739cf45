//! Reports verdicts that a broker did not apply, if the application does not await their receipts.

use alloc::format;

use crate::config::Endpoint;
use crate::diagnostic::Diagnostic;
use crate::effect::Cx;
use crate::session::WarningLimit;

/// One subscription's verdicts on one broker that had no effect and are not reported yet.
#[derive(Debug, Default)]
pub(crate) struct Ignored {
    count: u64,
    warnings: WarningLimit<10>,
}

impl Ignored {
    pub(crate) fn add(&mut self, count: u64) {
        self.count = self.count.saturating_add(count);
    }

    /// Warns about the verdicts on messages of `source`, unless there are none or the last warning is recent.
    #[inline]
    pub(crate) fn report(&mut self, source: &str, broker: &Endpoint, cx: &mut Cx<'_>) {
        if self.count > 0 && self.warnings.admit(cx.now.mono) {
            self.warn(source, broker, cx);
        }
    }

    #[cold]
    fn warn(&mut self, source: &str, broker: &Endpoint, cx: &mut Cx<'_>) {
        let count = core::mem::take(&mut self.count);
        let message = format!(
            "{count} verdict(s) on messages of {source:?} had no effect: they were already settled, or another consumer \
             or a drain had taken them over"
        );
        let warning = Diagnostic::warning("verdict_ignored", message).with_broker(broker.clone());
        cx.report(
            warning.with_remedy("these messages may be handled twice; check for pauses of this process or its network"),
        );
    }
}
