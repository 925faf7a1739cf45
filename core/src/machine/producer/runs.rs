//! Numbers the [runs](crate::topic::run) that this process begins.

use alloc::string::ToString;
use alloc::sync::Arc;

use super::{Pending, Producer};
use crate::command::Extra;
use crate::id::{BrokerId, OpId};
use crate::reply::{Reply, View};
use crate::time::Mono;
use crate::topic::run::{self, Run};

impl Producer {
    /// The time on the fastest clock of the brokers, on which all processes agree.
    pub(crate) fn fleet_time(&self, now: Mono) -> Run {
        let offset_ms = self.brokers.iter().map(|(_, broker)| broker.clock_offset_ms).max();
        Run(now.0.saturating_add_signed(offset_ms.unwrap_or(0).saturating_mul(1_000)))
    }

    /// Returns the first of `count` consecutive new runs.
    pub(crate) fn begin_runs(&mut self, count: u64, now: Mono) -> Run {
        let first = self.last_run.next(self.fleet_time(now));
        self.last_run = Run(first.0.saturating_add(count.saturating_sub(1)));
        first
    }

    /// Takes a broker's time from the reply to a registration.
    pub(super) fn note_clock(&mut self, broker: BrokerId, reply: &Reply, now: Mono) {
        let server_ms = reply.view().items().and_then(|mut parts| parts.nth(5)).and_then(View::as_int);
        if let (Some(broker), Some(server_ms)) = (self.brokers.get_mut(broker), server_ms) {
            broker.clock_offset_ms = server_ms.saturating_sub_unsigned(now.0 / 1_000);
        }
    }

    /// Gives a message its run when it is first placed, because a broker's clock is known by then.
    #[cold]
    pub(super) fn add_run(&mut self, op: OpId, now: Mono) {
        let run = self.begin_runs(1, now);
        if let Some(Pending::Send(sending)) = self.ops.get_mut(op) {
            sending.needs_run = false;
            add_field(&mut sending.extra, run);
        }
    }
}

pub(super) fn add_field(extra: &mut Option<Arc<Extra>>, run: Run) {
    Arc::make_mut(extra.get_or_insert_default()).headers.push((run::SENT.into(), run.to_string().into()));
}
