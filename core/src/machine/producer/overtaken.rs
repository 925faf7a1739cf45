//! Notices when a message is stored ahead of an earlier one with the same key, which a broker has refused.
//!
//! A broker can refuse one command of a pipeline and accept the next, if it is nearly full or has lost its scripts. Only strict
//! placement prevents that, at the price of a round trip per message.

use alloc::collections::BTreeSet;

use super::Sending;
use crate::diagnostic::Diagnostic;
use crate::effect::Cx;
use crate::session::WarningLimit;

/// The keyed messages that were refused and are to be sent again.
#[derive(Debug, Default)]
pub(super) struct Overtaken {
    /// Their key hashes and positions in submission order.
    refused: BTreeSet<(u64, u64)>,
    warnings: WarningLimit<10>,
}

impl Overtaken {
    pub(super) fn on_refused(&mut self, sending: &Sending) {
        self.refused.extend(sending.key_hash.map(|key| (key, sending.sequence)));
    }

    pub(super) fn on_finished(&mut self, sending: &Sending, is_stored: bool, cx: &mut Cx<'_>) {
        let Some(key) = sending.key_hash.filter(|_| !self.refused.is_empty()) else { return };
        self.refused.remove(&(key, sending.sequence));
        let is_ahead = is_stored && self.refused.range((key, 0)..(key, sending.sequence)).next().is_some();
        if is_ahead && self.warnings.admit(cx.now.mono) {
            let message = "a message was stored before an earlier one with the same key, which its broker had refused";
            let remedy = "keep the brokers from filling up, and avoid SCRIPT FLUSH; to keep the order even then, await each send or use strict placement";
            cx.report(Diagnostic::warning("sends_reordered", message).with_remedy(remedy));
        }
    }
}
